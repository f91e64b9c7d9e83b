//! Checks and describes the condition of an expectation at one moment.

use trialnet_model::load::LoadGoal;
use trialnet_model::reading::ValueSource;
use trialnet_model::record::BalancesResult;
use trialnet_model::{Condition, Expect, ExpectScope, SyncMode, Window};

use crate::expect::metrics::{Comparison, SLOW_READ, in_bounds};
use crate::nodes::NodeTrack;
use crate::{Judge, join_list};

/// The result of checking an expectation's condition against the observations so far. Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    Holds,
    /// There are not enough observations to tell whether the condition holds.
    Unobserved,
    Fails,
    /// The condition can no longer become true.
    Impossible,
}

impl From<Option<bool>> for Check {
    fn from(holds: Option<bool>) -> Self {
        match holds {
            Some(true) => Self::Holds,
            Some(false) => Self::Fails,
            None => Self::Unobserved,
        }
    }
}

/// Returns the finding code to use if this condition is not met, and a description of the condition.
pub(crate) fn define(condition: &Condition) -> (&'static str, String) {
    match condition {
        Condition::Progress { blocks } => ("expect/progress", format!("{blocks} more blocks")),
        Condition::Finality(finality) => ("expect/finality", finality.to_string()),
        Condition::Halt { of } => ("expect/halt", format!("no new blocks during \"{of}\"")),
        Condition::Recovery { of } => ("expect/recovery", format!("recovery from \"{of}\"")),
        Condition::Log(pattern) => ("expect/log", format!("a log line with \"{pattern}\"")),
        Condition::Value(source @ ValueSource::Response(_), test) => ("expect/rpc", format!("{source} {test}")),
        Condition::Value(source, test) => ("expect/metric", format!("{source} {test}")),
        Condition::Tx { of } => ("expect/tx", format!("transaction \"{of}\" committed on every node")),
        Condition::Evidence { against } => ("expect/evidence", format!("evidence against {}", against.join(", "))),
        Condition::Load {
            goal: goal @ LoadGoal::Throughput(_),
            ..
        } => ("expect/throughput", goal.to_string()),
        Condition::Load { goal, .. } => ("expect/latency", goal.to_string()),
        Condition::Balances => (
            "expect/balances",
            "balances sum to the total supply on every node".into(),
        ),
        _ => {
            let comparison = Comparison::of(condition).expect("all other conditions are comparisons");
            (comparison.metric.code, comparison.describe())
        }
    }
}

/// Describes the condition of an expectation.
pub(crate) fn describe_condition(expect: &Expect) -> String {
    define(&expect.condition).1
}

impl Judge {
    /// Returns the nodes that an expectation checks; empty if it is about the network as a whole.
    pub(crate) fn checked_nodes(&self, expect: &Expect) -> Vec<usize> {
        match expect.scope() {
            ExpectScope::Network => Vec::new(),
            ExpectScope::Nodes(names) => self.node_indices(names),
            ExpectScope::Unaffected => {
                // A node that state-synced does not have earlier transactions.
                let knows = |i: &usize| match &expect.condition {
                    Condition::Tx { of } if self.plan.network.nodes[*i].sync == SyncMode::State => {
                        self.txs.get(of).is_none_or(|tx| !tx.late_nodes.contains(i))
                    }
                    _ => true,
                };
                let started = || (0..self.nodes.len()).filter(|i| self.nodes[*i].started).filter(knows);
                // A forbidden line may be read only after its node has been stopped permanently.
                if matches!(expect.condition, Condition::Log(_)) && expect.window == Window::Never {
                    return started().collect();
                }
                let free: Vec<usize> = started().filter(|i| !self.is_under_fault(*i)).collect();
                // Nodes that are only slowed down are checked too, except for lag when unaffected nodes exist.
                if matches!(expect.condition, Condition::Lag(_)) && !free.is_empty() {
                    return free;
                }
                started().filter(|i| !self.is_taken_out(*i)).collect()
            }
        }
    }

    pub(crate) fn check_all(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Check {
        if expect.scope() == ExpectScope::Network {
            return self.check_network(expect, step);
        }
        let mut checks = nodes.iter().map(|i| self.check_node(expect, step, *i));
        match (&expect.condition, &expect.nodes) {
            // Without `nodes`, a log line on one node is enough.
            (Condition::Log(_), None) => Some(checks.any(|check| check == Check::Holds)).into(),
            _ => checks.max().unwrap_or(Check::Unobserved),
        }
    }

    /// Returns the node to blame for a failed expectation, preferring a node that can never meet the condition over one
    /// that has not met it yet. `None` if no single node can be blamed.
    pub(crate) fn failing_node(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Option<usize> {
        let check = |i: &usize| self.check_node(expect, step, *i);
        // Every node is wrong, or no sum has a majority, so no single node can be named.
        if expect.condition == Condition::Balances && nodes.iter().all(|i| check(i) == Check::Impossible) {
            return None;
        }
        let impossible = nodes.iter().copied().find(|i| check(i) == Check::Impossible);
        impossible.or_else(|| nodes.iter().copied().find(|i| check(i) != Check::Holds))
    }

    /// Checks a `never` expectation: `None` if the condition has not occurred, `Some(Some(node))` if it has on a node,
    /// and `Some(None)` if it has on the network as a whole.
    pub(crate) fn violator(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Option<Option<usize>> {
        if expect.scope() == ExpectScope::Network {
            return (self.check_network(expect, step) == Check::Holds).then_some(None);
        }
        let holds = |i: &&usize| self.check_node(expect, step, **i) == Check::Holds;
        nodes.iter().find(holds).map(|i| Some(*i))
    }

    fn check_network(&self, expect: &Expect, step: usize) -> Check {
        let track = &self.steps[step];

        let holds = match &expect.condition {
            Condition::Height(bounds) => in_bounds(*bounds, self.heights.quorum),
            Condition::Progress { blocks } => match &track.scope {
                Some(scope) => scope.blocks >= *blocks,
                None => self.heights.quorum >= track.start_height.saturating_add(*blocks),
            },
            Condition::Finality(finality) => self.meets_finality(*finality, step, self.finality.height),
            Condition::Evidence { against } => against.iter().all(|name| self.has_evidence_against(name)),
            _ => return Check::Unobserved,
        };
        self.has_sample_since(self.began(step)).then_some(holds).into()
    }

    pub(crate) fn check_node(&self, expect: &Expect, step: usize, i: usize) -> Check {
        let began = self.began(step);
        let sample = self.nodes[i].sample_since(began);
        match &expect.condition {
            Condition::Progress { blocks } => {
                let start = self.steps[step].start_heights.get(i).copied().unwrap_or(0);
                sample.map(|last| last.height.saturating_sub(start) >= *blocks).into()
            }
            Condition::Finality(finality) => sample
                .map(|last| self.meets_finality(*finality, step, last.finalized))
                .into(),
            Condition::Value(_, predicate) => self.check_reading(expect, step, i, predicate.same).into(),
            Condition::Log(pattern) => {
                let found = self.log_line(pattern, step, i).is_some();
                (found || self.now >= began + SLOW_READ).then_some(found).into()
            }
            Condition::Tx { of } => self.check_tx(of, i),
            Condition::Balances => self.check_balances(expect, step, i),
            other => {
                let holds = |comparison: Comparison<'_>| comparison.holds(self, &self.nodes[i], began);
                Comparison::of(other).and_then(holds).into()
            }
        }
    }

    /// Checks that the node's sum of balances equals both the total supply and the sum on most nodes. A wrong supply is
    /// final at once; a deviating sum is final once a majority agrees or all nodes have reported.
    fn check_balances(&self, expect: &Expect, step: usize, i: usize) -> Check {
        let known = |i: &usize| match self.steps[step].balances.get(i)? {
            (_, BalancesResult::Known { sum, supply }) => Some((sum, supply)),
            (_, BalancesResult::Unknown { .. }) => None,
        };
        let checked = self.checked_nodes(expect);
        let sums: Vec<&String> = checked.iter().filter_map(known).map(|(sum, _)| sum).collect();
        let alike = |sum: &String| sums.iter().filter(|other| **other == sum).count();
        let is_majority = |sum: &String| 2 * alike(sum) > checked.len();
        match known(&i) {
            Some((sum, supply)) if sum != supply => Check::Impossible,
            Some((sum, _)) if alike(sum) == sums.len() || is_majority(sum) => Check::Holds,
            Some(_) if sums.len() == checked.len() || sums.iter().any(|sum| is_majority(sum)) => Check::Impossible,
            _ => Check::Unobserved,
        }
    }

    /// Describes the latest observation that is relevant to an expectation.
    pub(crate) fn describe(&self, expect: &Expect, step: usize) -> String {
        let nodes = self.checked_nodes(expect);
        let each = |text: &dyn Fn(&NodeTrack, usize) -> String| {
            if nodes.is_empty() {
                return "no node to check: all are under a fault or not started; set `nodes` to choose them".to_owned();
            }
            join_list(nodes.iter().map(|i| text(&self.nodes[*i], *i)))
        };
        match &expect.condition {
            Condition::Height(_) if expect.nodes.is_none() => {
                format!("quorum height is {}; {}", self.heights.quorum, self.describe_heights())
            }
            Condition::Height(_) => each(&|node, _| node.describe()),
            Condition::Finality(_) => self.describe_finality(step, &nodes),
            Condition::Progress { .. } if expect.nodes.is_some() => each(&|node, i| {
                let start = self.steps[step].start_heights.get(i).unwrap_or(&node.max_height);
                format!("{} (from {start})", node.describe())
            }),
            Condition::Progress { .. } => {
                let (track, quorum) = (&self.steps[step], self.heights.quorum);
                let growth = match &track.scope {
                    Some(scope) => self.describe_scoped_progress(scope),
                    None => format!("quorum height went from {} to {quorum}", track.start_height),
                };
                format!("{growth}; {}", self.describe_heights())
            }
            Condition::Halt { of } => self.describe_halt(of),
            Condition::Load { of, goal } => self.describe_load_goal(step, expect, of, *goal).unwrap_or_default(),
            Condition::Evidence { against } => self.describe_double_signs(against),
            Condition::Recovery { of } => self.describe_recovery(of),
            Condition::Log(pattern) => self.describe_log(pattern, step, &nodes),
            Condition::Value(..) if !nodes.is_empty() => self.describe_readings(step, &nodes),
            Condition::Tx { of } => self.describe_tx(of, &nodes),
            Condition::Balances => each(&|node, i| {
                let balance = match self.steps[step].balances.get(&i) {
                    Some((height, BalancesResult::Known { sum, supply })) if sum == supply => {
                        format!("{sum} at height {height}")
                    }
                    Some((height, BalancesResult::Known { sum, supply })) => {
                        format!("{sum} at height {height}, but the total supply is {supply}")
                    }
                    Some((height, BalancesResult::Unknown { reason })) => {
                        format!("unavailable at height {height}: {reason}")
                    }
                    None => "not reported yet".to_owned(),
                };
                format!("{}: {balance}", node.name)
            }),
            other => {
                each(&|node, _| Comparison::of(other).map_or_else(String::new, |of| of.metric.describe(self, node)))
            }
        }
    }
}
