//! The readings of an `expect` step: tests and describes its condition on each node.

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::load::LoadGoal;
use trialnet_model::record::{BalancesResult, Record, RpcFailure};
use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Condition, Expect, ExpectScope, Ms, NodeName, SyncMode, Window, quorum};

use crate::condition_state::ConditionState;
use crate::expect::metrics::Comparison;
use crate::expect::periods::Periods;
use crate::expect::readings::{Occurrence, Readings, predicate_of, tested_at_end};
use crate::expect::rule::Decision;
use crate::expect::series::{self, SeriesFeed};
use crate::expect::window::{Missing, Observation, Source, find_stall_in_scope, met_after_fault};
use crate::findings::{DraftFinding, Symptom};
use crate::ledger::Subject;
use crate::text::join_list;
use crate::view::View;
use crate::view::fault_scope::FaultScope;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, NodeTrack};

/// How long before a deadline a node may last have been polled for the result to count as its state at the deadline.
const POLL_TOLERANCE: Ms = Ms(600);

/// Returns the finding code to use if this condition is not met, and a description of the condition.
pub(crate) fn define(condition: &Condition) -> (FindingCode, String) {
    match condition {
        Condition::Progress { blocks } => (FindingCode::ExpectProgress, format!("{blocks} more blocks")),
        Condition::Finality(finality) => (FindingCode::ExpectFinality, finality.to_string()),
        Condition::Halt { of } => (FindingCode::ExpectHalt, format!("no new blocks during \"{of}\"")),
        Condition::Recovery { of } => (FindingCode::ExpectRecovery, format!("recovery from \"{of}\"")),
        Condition::Log(pattern) => (FindingCode::ExpectLog, format!("a log line with \"{pattern}\"")),
        Condition::Response(query, test) => (FindingCode::ExpectRpc, format!("{query} {test}")),
        Condition::Series(condition) => (series::finding_code(condition), condition.to_string()),
        Condition::Tx { of } => (
            FindingCode::ExpectTx,
            format!("transaction \"{of}\" committed on every node"),
        ),
        Condition::Evidence { against } => (
            FindingCode::ExpectEvidence,
            format!("evidence against {}", against.join(", ")),
        ),
        Condition::Load {
            goal: goal @ LoadGoal::Throughput(_),
            ..
        } => (FindingCode::ExpectThroughput, goal.to_string()),
        Condition::Load { goal, .. } => (FindingCode::ExpectLatency, goal.to_string()),
        Condition::Packet { of, state } => (
            FindingCode::ExpectPacket,
            format!("the packet of \"{of}\" is {}", state.as_str()),
        ),
        Condition::Balances => (
            FindingCode::ExpectBalances,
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

#[derive(Clone, Debug)]
pub(super) struct NodeCondition {
    step: usize,
    /// The expectation, with its templates rendered once the engine has recorded them.
    expect: Expect,
    readings: Readings,
    periods: Periods,
    /// The source of the readings of a built-in series. The engine polls the others.
    feed: Option<SeriesFeed>,
    /// For an `expect.balances`, by node: the height that was read, and the sum of balances and total supply.
    balances: BTreeMap<NodeId, (u64, BalancesResult)>,
}

impl Source for NodeCondition {
    fn observe(&mut self, view: &View, record: &Record) {
        if let Some(feed) = &mut self.feed {
            feed.observe(view, record, &self.expect, &mut self.readings);
        }
        self.readings.observe_exit(view, &self.expect, record);
        match record {
            Record::Condition { step, condition } if *step == self.step => self.expect.condition = condition.clone(),
            Record::Reading {
                step,
                node,
                reading,
                took,
            } if *step == self.step => {
                let occurrence = Occurrence {
                    sent: view.run.now().since(*took),
                    received: view.run.now(),
                    count: 1,
                };
                if let Some(node_id) = view.nodes.id_of(node) {
                    self.readings.add(Some(node_id), &self.expect, reading, occurrence);
                }
            }
            Record::Balances {
                step,
                node,
                height,
                result,
            } if *step == self.step => {
                self.balances.extend(
                    view.nodes
                        .id_of(node)
                        .map(|node_id| (node_id, (*height, result.clone()))),
                );
            }
            Record::Step { .. } | Record::Fault { .. } | Record::Tick
                if let (Some(_), Window::For(window)) = (tested_at_end(&self.expect), self.expect.window) =>
            {
                let checked = checked_nodes(view, &self.expect);
                self.periods
                    .update(view.run.now(), window, &checked, &mut self.readings);
            }
            _ => {}
        }
    }

    fn subjects(&self, view: &View) -> Vec<Subject> {
        let nodes = match (self.expect.scope(), self.expect.window) {
            // A condition of the network holds over time only if every node that must respond was observed.
            (ExpectScope::Network, Window::For(_)) => {
                view.nodes.ids_where(|node| view.exemptions().of_rpc(node).is_none())
            }
            (ExpectScope::Network, _) => return vec![None],
            _ if self.expect.any_node => return vec![None],
            _ => checked_nodes(view, &self.expect),
        };
        nodes.into_iter().map(Some).collect()
    }

    fn read(&self, view: &View, subject: Subject) -> Option<Observation> {
        match subject {
            _ if self.expect.scope() == ExpectScope::Network => self.read_network(view, subject),
            Some(node) => self.read_node(view, node),
            None => {
                let all: Vec<_> = checked_nodes(view, &self.expect)
                    .into_iter()
                    .map(|node| self.read_node(view, node))
                    .collect();
                let holding = all
                    .iter()
                    .flatten()
                    .find(|observation| observation.truth == ConditionState::Holds);
                holding
                    .copied()
                    .or_else(|| all.into_iter().collect::<Option<Vec<_>>>()?.pop())
            }
        }
    }

    fn explain_missing(&self, view: &View, subject: Subject) -> Missing {
        let nodes = subject.map_or_else(
            || view.nodes.ids_where(|node_id| view.nodes[node_id].started()),
            |node_id| vec![node_id],
        );
        if self.is_history() {
            let gap = self.log_gaps(view).and_then(|gaps| {
                nodes
                    .iter()
                    .find_map(|node_id| gaps.get_key_value(view.nodes[*node_id].name()))
            });
            let reason = match gap {
                Some((node, reason)) => format!("the log of {node} is incomplete: {reason}"),
                None => "the logs were not read to their end".to_owned(),
            };
            return Missing::Explained(Decision::Unobserved(subject, reason));
        }
        if let Some(node_id) = nodes.into_iter().find(|node_id| view.nodes[*node_id].is_disconnected()) {
            return Missing::Explained(Decision::Disconnected(node_id));
        }
        let Some(node_id) = subject else {
            return Missing::Unexplained;
        };
        let began = view.steps.began(&view.run, self.step);
        match self.readings.failure(node_id) {
            Some((RpcFailure::PortForward | RpcFailure::Opening, _)) => {
                Missing::Explained(Decision::Disconnected(node_id))
            }
            // `InvalidResponse` marks one of trialnet's limits here; a wrong response is `Reading::Missing`.
            Some((RpcFailure::NotSent | RpcFailure::InvalidResponse, detail)) => {
                let draft = DraftFinding::new(
                    FindingCode::Infra(InfraCode::Rpc),
                    began,
                    "trialnet reads the value",
                    detail,
                );
                Missing::Explained(Decision::Other(Box::new(draft.on_node(node_id))))
            }
            // Missing reports do not show that funds were lost.
            _ if self.expect.condition == Condition::Balances => Missing::Unexplained,
            _ if view.nodes[node_id].polls().rpc_failure().is_some() && view.nodes[node_id].was_polled_since(began) => {
                Missing::OwnFailure
            }
            _ => Missing::Unexplained,
        }
    }

    fn define(&self) -> (FindingCode, String) {
        define(&self.expect.condition)
    }

    fn describe(&self, view: &View) -> String {
        let expect = &self.expect;
        let step = self.step;
        let nodes = checked_nodes(view, expect);
        let each = |text: &dyn Fn(&NodeTrack, NodeId) -> String| {
            if nodes.is_empty() {
                return "no node to check: all are under a fault or not started; set `nodes` to choose them".to_owned();
            }
            join_list(nodes.iter().map(|node_id| text(&view.nodes[*node_id], *node_id)))
        };
        match &expect.condition {
            Condition::Height(_) if expect.nodes.is_none() => {
                format!(
                    "quorum height is {}; {}",
                    view.chain.quorum_height(),
                    view.nodes.describe_heights()
                )
            }
            Condition::Height(_) => each(&|node, _| node.describe()),
            Condition::Finality(_) => describe_finality(view, step, &nodes),
            Condition::Progress { .. } if expect.nodes.is_some() => each(&|node, node_id| {
                let start = view.steps[step]
                    .start_height_of(node_id)
                    .unwrap_or(node.polls().max_height());
                format!("{} (from {start})", node.describe())
            }),
            Condition::Progress { .. } => {
                let (track, quorum) = (&view.steps[step], view.chain.quorum_height());
                let growth = match view.scopes.get(step) {
                    Some(scope) => describe_scoped_progress(view, scope),
                    None => format!("quorum height went from {} to {quorum}", track.start_height()),
                };
                format!("{growth}; {}", view.nodes.describe_heights())
            }

            Condition::Evidence { against } => view.double_signs.describe(&view.run, &view.chain, against),

            Condition::Log(pattern) => view
                .logs
                .describe(&view.run, &view.nodes, &view.steps, pattern, step, &nodes),
            Condition::Series(_) if expect.scope() == ExpectScope::Network => {
                self.readings.describe(&expect.condition, None)
            }
            Condition::Series(_) | Condition::Response(..) if !nodes.is_empty() => {
                let invalid = nodes.iter().find_map(|node| {
                    let detail =
                        (view.nodes[*node].answers().invalid_responses()).get(&expect.condition.tested_query()?)?;
                    Some(format!(
                        "; invalid response from {}: {detail}",
                        view.nodes[*node].name()
                    ))
                });
                let ended = self.periods.ended().iter().filter_map(|(node, value)| {
                    let value = tested_at_end(expect)?.format_value(value);
                    Some(format!("; {} until its fault: {value}", view.nodes[*node].name()))
                });
                let remarks: String = ended.chain(invalid).collect();
                self.readings.describe_nodes(view, &expect.condition, &nodes) + &remarks
            }
            Condition::Tx { of } => view.txs.describe(&view.nodes, of, &nodes),
            Condition::Balances => each(&|node, node_id| {
                let balance = match self.balances.get(&node_id) {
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
                format!("{}: {balance}", node.name())
            }),
            other => each(&|_, node_id| Comparison::of(other).map_or_default(|of| of.metric.describe(view, node_id))),
        }
    }

    fn is_history(&self) -> bool {
        matches!(self.expect.condition, Condition::Log(_))
    }

    fn may_pause(&self, view: &View, subject: Subject) -> bool {
        // The nodes that a `for` step names must respond throughout, even under a fault.
        let must_respond = self.is_history() || self.expect.nodes.is_some() && self.expect.window != Window::Never;
        let all_are_down = || {
            view.nodes
                .ids_where(|node| view.exemptions().of_rpc(node).is_none())
                .is_empty()
        };
        !must_respond && subject.map_or_else(all_are_down, |node| view.exemptions().of_rpc(node).is_some())
    }

    fn conclude(&mut self, view: &View, when: String) -> Decision {
        if let Some(feed) = &self.feed {
            feed.add_unfinished_interval(view, &self.expect, &mut self.readings);
        }
        let (Some(condition), Window::For(window)) = (tested_at_end(&self.expect), self.expect.window) else {
            return Decision::Met;
        };
        let results = match self.expect.scope() {
            ExpectScope::Network => vec![(
                None,
                self.readings.value(None).and_then(|value| condition.test.test(value)),
            )],
            _ => {
                let of_nodes = self.periods.test(view.run.now(), window, condition, &self.readings);
                of_nodes
                    .into_iter()
                    .map(|(node, result)| (Some(node), result))
                    .collect()
            }
        };
        if results.is_empty() {
            return Decision::Unobserved(None, "no node was without a fault for long enough".to_owned());
        }
        let find = |wanted| {
            results
                .iter()
                .find(|(_, result)| *result == wanted)
                .map(|(subject, _)| *subject)
        };
        match (find(Some(false)), find(None)) {
            (Some(subject), _) => self.fail(view, subject, when, Symptom::WrongValue),
            (None, Some(subject)) => Decision::Unobserved(subject, "the series has too few values".to_owned()),
            (None, None) => Decision::Met,
        }
    }

    fn fail(&self, view: &View, subject: Subject, when: String, symptom: Symptom) -> Decision {
        let is_network = self.expect.scope() == ExpectScope::Network;
        if let Symptom::MissedDeadline { since, timeout } = symptom
            && is_network
        {
            // The reachable nodes may be enough to prove a stall, if there is no quorum without them.
            let is_proven = view
                .stall_confirmed_until()
                .is_some_and(|until| until + POLL_TOLERANCE >= since + timeout);
            if !is_proven && let Some(node) = view.nodes.iter().find(|node| node.is_disconnected()) {
                return Decision::Disconnected(node.id());
            }
            let track = &view.steps[self.step];
            if let Condition::Progress { blocks } = self.expect.condition
                && view.scopes.get(self.step).is_some()
                && find_stall_in_scope(view, self.step).is_none()
                && view.chain.quorum_height() >= track.start_height().saturating_add(blocks)
            {
                return met_after_fault(&when);
            }
        }
        // An exit is not a value that the node reports, so an exhausted host can account for it.
        let is_exit = matches!(self.expect.condition, Condition::Restarts(_)) && symptom == Symptom::WrongValue;
        // Nor are the pace of the blocks and the timing of the votes, which suffer on a starved host.
        let is_timing = self.expect.condition.builtin_series().is_some_and(|series| {
            series.is_participation() || matches!(series, BuiltinSeries::BlockTime | BuiltinSeries::Round)
        });
        let symptom = match symptom {
            _ if is_exit => Symptom::Error,
            Symptom::WrongValue if is_timing => Symptom::TooSlow {
                since: view.steps.began(&view.run, self.step),
            },
            other => other,
        };
        // If nodes must agree and no value has the majority, no single node can be blamed.
        let condition = &self.expect.condition;
        let must_agree = predicate_of(condition).map_or(*condition == Condition::Balances, |predicate| predicate.same);
        let is_wrong = |node_id: NodeId| {
            self.read_node(view, node_id)
                .is_some_and(|observation| observation.truth != ConditionState::Holds)
        };
        let is_shared = is_network || must_agree && checked_nodes(view, &self.expect).into_iter().all(is_wrong);
        Decision::Failed {
            node: subject.filter(|_| !is_shared),
            when,
            symptom,
        }
    }
}

impl NodeCondition {
    pub(super) fn new(step: usize, expect: &Expect) -> Self {
        Self {
            step,
            expect: expect.clone(),
            readings: Readings::default(),
            periods: Periods::default(),
            feed: (expect.condition.builtin_series()).map(|series| SeriesFeed::new(series, step)),
            balances: BTreeMap::new(),
        }
    }

    /// Tests a condition of the network. It is as fresh as the last sample of `witness`, or of any node.
    fn read_network(&self, view: &View, witness: Subject) -> Option<Observation> {
        let track = &view.steps[self.step];
        let holds = match &self.expect.condition {
            Condition::Height(bounds) => bounds.contains(view.chain.quorum_height()),
            Condition::Progress { blocks } => match view.scopes.get(self.step) {
                Some(scope) => scope.blocks() >= *blocks,
                None => view.chain.quorum_height() >= track.start_height().saturating_add(*blocks),
            },
            Condition::Finality(finality) => view.steps.meets_finality(
                &view.run,
                &view.nodes,
                *finality,
                self.step,
                view.chain.finalized_height(),
            ),
            Condition::Evidence { against } => against
                .iter()
                .all(|name| view.double_signs.has_evidence_against(&view.run, name)),
            // The series has a value only with each block, so it cannot fail in between.
            Condition::Series(_) => (self.readings.read(None)).is_none_or(|last| last.truth == ConditionState::Holds),
            _ => return None,
        };
        let nodes = witness.map_or(view.nodes.chain_nodes(), |node_id| {
            std::slice::from_ref(&view.nodes[node_id])
        });
        let samples = nodes
            .iter()
            .filter_map(|node| node.sample_since(view.steps.began(&view.run, self.step)));
        Some(Observation::of_sample(samples.max_by_key(|sample| sample.sent)?, holds))
    }

    fn read_node(&self, view: &View, node: NodeId) -> Option<Observation> {
        let began = view.steps.began(&view.run, self.step);
        let sample = view.nodes[node].sample_since(began);
        // The engine records each change of a commit, and the balances of one fixed height.
        let current = |truth| Observation {
            sent: view.run.now(),
            received: view.run.now(),
            truth,
        };
        match &self.expect.condition {
            Condition::Progress { blocks } => {
                let start = view.steps[self.step].start_height_of(node).unwrap_or(0);
                sample.map(|last| Observation::of_sample(last, last.height.saturating_sub(start) >= *blocks))
            }
            Condition::Finality(finality) => sample.map(|last| {
                Observation::of_sample(
                    last,
                    view.steps
                        .meets_finality(&view.run, &view.nodes, *finality, self.step, last.finalized),
                )
            }),
            Condition::Series(condition) if let Some(feed) = &self.feed => {
                feed.read(view, condition, node, &self.readings)
            }
            polled if let Some(predicate) = predicate_of(polled) => match predicate.same {
                true => (self.readings).read_same(view.run.now(), node, &checked_nodes(view, &self.expect)),
                false => self.readings.read(Some(node)),
            },
            Condition::Log(pattern) if view.logs.line(&view.steps, pattern, self.step, node).is_some() => {
                Some(Observation {
                    sent: began,
                    ..current(ConditionState::Holds)
                })
            }
            Condition::Log(_) => {
                (!self.log_gaps(view)?.contains_key(view.nodes[node].name())).then(|| current(ConditionState::Fails))
            }
            Condition::Tx { of } => view
                .txs
                .check(of, node)
                .map(|truth| self.backdate(view, current(truth))),
            Condition::Balances => self
                .check_balances(view, node)
                .map(|truth| self.backdate(view, current(truth))),
            other => Comparison::of(other)?.read(view, &view.nodes[node], began),
        }
    }

    /// Dates a result that has no request time of its own no later than the step's deadline.
    fn backdate(&self, view: &View, mut observation: Observation) -> Observation {
        if let Window::Within(timeout) = self.expect.window {
            observation.sent = observation.sent.min(view.steps.began(&view.run, self.step) + timeout);
        }
        observation
    }

    /// Returns the logs that could not be searched to the end of the window; `None` until the search has ended.
    fn log_gaps<'a>(&self, view: &'a View) -> Option<&'a BTreeMap<NodeName, String>> {
        let step = (self.expect.window != Window::Never).then_some(self.step);
        view.logs.reads().get(&step)
    }

    /// Checks that the node's sum of balances equals both the total supply and the sum on most nodes. A wrong supply is
    /// final at once; a deviating sum is final once a majority agrees or all nodes have reported.
    fn check_balances(&self, view: &View, node: NodeId) -> Option<ConditionState> {
        let known = |node: &NodeId| match self.balances.get(node)? {
            (_, BalancesResult::Known { sum, supply }) => Some((sum, supply)),
            (_, BalancesResult::Unknown { .. }) => None,
        };
        let checked = checked_nodes(view, &self.expect);
        let sums: Vec<&String> = checked.iter().filter_map(known).map(|(sum, _)| sum).collect();
        let alike = |sum: &String| sums.iter().filter(|other| **other == sum).count();
        let is_majority = |sum: &String| 2 * alike(sum) > checked.len();
        match known(&node) {
            Some((sum, supply)) if sum != supply => Some(ConditionState::Impossible),
            Some((sum, _)) if alike(sum) == sums.len() || is_majority(sum) => Some(ConditionState::Holds),
            Some(_) if sums.len() == checked.len() || sums.iter().any(|sum| is_majority(sum)) => {
                Some(ConditionState::Impossible)
            }
            _ => None,
        }
    }
}

/// Returns the nodes that an expectation checks; empty if it is about the network as a whole.
fn checked_nodes(view: &View, expect: &Expect) -> Vec<NodeId> {
    match expect.scope() {
        ExpectScope::Network => Vec::new(),
        ExpectScope::Nodes(names) => view.nodes.ids_of(names),
        ExpectScope::Unaffected => {
            // A node that state-synced does not have earlier transactions, and only validators vote.
            let applies_to = |node: &NodeId| match &expect.condition {
                Condition::Tx { of } if view.run.plan().network.nodes[node.index()].sync == SyncMode::State => view
                    .txs
                    .by_id()
                    .get(of)
                    .is_none_or(|tx| !tx.late_nodes().contains(node)),
                other if other.builtin_series().is_some_and(BuiltinSeries::is_participation) => {
                    view.chain.power(&view.nodes, *node) > 0
                }
                _ => true,
            };
            let started = || {
                view.nodes
                    .ids_where(|node| view.nodes[node].started())
                    .into_iter()
                    .filter(applies_to)
            };
            // A forbidden line may be read only after its node has been stopped permanently.
            if matches!(expect.condition, Condition::Log(_)) && expect.window == Window::Never {
                return started().collect();
            }
            let free: Vec<NodeId> = started()
                .filter(|node| !view.faults.is_under_fault(&view.quorum, *node))
                .collect();
            // Nodes that are only slowed down are checked too, except for lag when unaffected nodes exist.
            if expect.condition.builtin_series() == Some(BuiltinSeries::Lag) && !free.is_empty() {
                return free;
            }
            started()
                .filter(|node| !view.faults.is_taken_out(&view.quorum, *node))
                .collect()
        }
    }
}

/// Describes the finalized height of `nodes`, or of all started nodes if there are none, for an `expect.finality`.
pub(crate) fn describe_finality(view: &View, step: usize, nodes: &[NodeId]) -> String {
    let describe = |node: &NodeTrack| match node.polls().last().and_then(|last| last.finalized) {
        Some(finalized) if node.polls().rpc_failure().is_none() => format!("{} {finalized}", node.name()),
        _ => node.describe(),
    };
    let listed = view
        .nodes
        .ids_where(|node_id| view.nodes[node_id].started() && (nodes.is_empty() || nodes.contains(&node_id)));
    let heights = join_list(listed.into_iter().map(|node_id| describe(&view.nodes[node_id])));
    let (start, head) = (
        view.steps.start_head(&view.run, &view.nodes, step),
        view.chain.max_height(),
    );
    format!("head went from {start} to {head}; finalized: {heights}")
}

/// Describes the progress under a step's faults, for example `5 blocks were committed during "victim"`.
fn describe_scoped_progress(view: &View, scope: &FaultScope) -> String {
    let names = join_list(scope.ids().iter().map(|id| format!("\"{id}\"")));
    match scope.blocks() {
        0 => {}
        1 => return format!("1 block was committed during {names}"),
        blocks => return format!("{blocks} blocks were committed during {names}"),
    }
    // Of each fault, the last repetition that was injected.
    let latest = |id: &String| {
        view.faults
            .ids_where(|tracked| tracked.matches_id(id) && tracked.verified().is_some())
            .pop()
    };
    let set: Vec<FaultId> = scope.ids().iter().filter_map(latest).collect();
    let repetitions = || set.iter().map(|fault| &view.faults[*fault]);
    let from = repetitions().filter_map(|tracked| tracked.verified()).max();
    let until = repetitions()
        .filter_map(FaultTrack::active_until)
        .fold(view.run.now(), Ms::min);
    let duration = format_duration(until.since(from.unwrap_or(view.run.now())));
    let mut text = format!("no block was committed during {names} ({duration})");
    if repetitions().all(|tracked| tracked.commits().is_some_and(|commits| commits.blocks() > 0)) {
        text += ", except blocks that preceded this step or were already in progress";
    }
    let analysis = quorum::evaluate(
        view.chain.net(),
        &view.faults.effects(&view.run, &set, &view.nodes.absent()),
    );
    if analysis.liveness == ExpectedLiveness::MustProgress {
        text = format!("{text}, although a quorum was online: {}", analysis.explanation);
    }
    text
}
