//! The readings of an `expect` step: tests and describes its condition on each node.

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::plan::expect::Violation;
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::series::{BuiltinSeries, Counter, Series};
use trialnet_model::{Condition, Expect, ExpectScope, LogPattern, Ms, NodeName, Window};

use crate::condition_state::ConditionState;
use crate::draft::{DraftFinding, Symptom};
use crate::expect::balances::Balances;
use crate::expect::checked_nodes::{are_links_cut, checked_nodes};
use crate::expect::define::define;
use crate::expect::metrics::Comparison;
use crate::expect::periods::Periods;
use crate::expect::progress::{describe_finality, describe_progress};
use crate::expect::readings::{Occurrence, Readings, predicate_of, tested_at_end};
use crate::expect::rule::Decision;
use crate::expect::series::{SeriesFeed, find_gap_in_run};
use crate::expect::window::{Missing, Observation, Source, find_stall_in_scope, met_after_fault};
use crate::ledger::Subject;
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::{NodeId, NodeTrack};

/// How long before a deadline a node may last have been polled for the result to count as its state at the deadline.
const POLL_TOLERANCE: Ms = Ms(600);

#[derive(Clone, Debug)]
pub(super) struct NodeCondition {
    step: usize,
    /// The expectation, with its templates rendered once the engine has recorded them.
    expect: Expect,
    readings: Readings,
    periods: Periods,
    /// The source of the readings of a built-in series. The engine polls the others.
    feed: Option<SeriesFeed>,
    balances: Balances,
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
                if let Some(node_id) = view.nodes.id_of(node) {
                    self.balances.add(node_id, *height, result.clone());
                }
            }
            // These records can change which nodes are under a fault.
            Record::Step { .. } | Record::Fault { .. } | Record::Tick
                if tested_at_end(&self.expect).is_some()
                    && let Window::For(window) = self.expect.window =>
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
        if self.expect.scope() == ExpectScope::Network {
            return self.read_network(view, subject);
        }
        match subject {
            Some(node) => self.read_node(view, node),
            None => self.read_any_node(view),
        }
    }

    fn explain_missing(&self, view: &View, subject: Subject) -> Missing {
        let nodes = match subject {
            Some(node_id) => vec![node_id],
            None => view.nodes.ids_where(|node_id| view.nodes[node_id].started()),
        };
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
        if let Some(gap) = find_gap_in_run(view, &self.expect, node_id) {
            let name = view.nodes[node_id].name();
            let reason = format!("{name} was not measured for {} of the run", format_duration(gap));
            return Missing::Explained(Decision::Unobserved(subject, reason));
        }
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
            // The source does not depend on the node's RPC, so that is not the cause.
            Some((_, detail)) if !self.expect.condition.traits().needs_running_nodes => {
                Missing::Explained(Decision::Unobserved(subject, detail.to_owned()))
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
        match &expect.condition {
            Condition::Height(_) if expect.nodes.is_none() => {
                format!(
                    "quorum height is {}; {}",
                    view.chain.quorum_height(),
                    view.nodes.describe_heights()
                )
            }
            Condition::Height(_) => describe_each(view, &nodes, NodeTrack::describe),
            Condition::Finality(_) => describe_finality(view, step, &nodes),
            Condition::Progress { .. } if expect.nodes.is_some() => describe_each(view, &nodes, |node| {
                let start = view.steps[step]
                    .start_height_of(node.id())
                    .unwrap_or(node.polls().max_height());
                format!("{} (from {start})", node.describe())
            }),
            Condition::Progress { .. } => describe_progress(view, step),
            Condition::Evidence { against } => view.double_signs.describe(&view.run, &view.chain, against),
            Condition::Log(pattern) => view
                .logs
                .describe(&view.run, &view.nodes, &view.steps, pattern, step, &nodes),
            Condition::Series(_) if expect.scope() == ExpectScope::Network => {
                self.readings.describe(&expect.condition, None)
            }
            Condition::Series(_) | Condition::Response(..) if !nodes.is_empty() => self.describe_readings(view, &nodes),
            Condition::Tx { of } => view.txs.describe(&view.nodes, of, &nodes),
            Condition::Balances => describe_each(view, &nodes, |node| self.balances.describe(node)),
            other => describe_each(view, &nodes, |node| {
                Comparison::of(other).map_or_default(|comparison| comparison.metric.describe(view, node.id()))
            }),
        }
    }

    fn is_history(&self) -> bool {
        matches!(self.expect.condition, Condition::Log(_))
    }

    fn may_pause(&self, view: &View, subject: Subject) -> bool {
        // The nodes that a `for` step names must respond throughout, even under a fault.
        let names_nodes = self.expect.nodes.is_some() && self.expect.window != Window::Never;
        if self.is_history() || names_nodes {
            return false;
        }
        match subject {
            Some(node) => view.exemptions().of_rpc(node).is_some(),
            // Any node that responds could show the condition.
            None => view
                .nodes
                .ids_where(|node| view.exemptions().of_rpc(node).is_none())
                .is_empty(),
        }
    }

    fn conclude(&mut self, view: &View, when: String) -> Decision {
        if let Some(feed) = &self.feed {
            feed.add_unfinished_interval(view, &self.expect, &mut self.readings);
        }
        // Any other condition has been tested at each reading.
        let Some(condition) = tested_at_end(&self.expect) else {
            return Decision::Met;
        };
        let Window::For(window) = self.expect.window else {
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
        // A violation on one node counts, even if another lacks values.
        if let Some((subject, _)) = results.iter().find(|(_, result)| *result == Some(false)) {
            return self.fail(view, *subject, when, Symptom::WrongValue);
        }
        if let Some((subject, _)) = results.iter().find(|(_, result)| result.is_none()) {
            return Decision::Unobserved(*subject, "the series has too few values".to_owned());
        }
        Decision::Met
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
            // The blocks exist, but nothing shows whether they came before or after the end of the faults.
            let track = &view.steps[self.step];
            if let Condition::Progress { blocks } = self.expect.condition
                && view.scopes.get(self.step).is_some()
                && find_stall_in_scope(view, self.step).is_none()
                && view.chain.quorum_height() >= track.start_height().saturating_add(blocks)
            {
                return met_after_fault(&when);
            }
        }
        let node = if is_network || self.lacks_majority(view) {
            None
        } else {
            subject
        };
        Decision::Failed {
            node,
            when: self.explain_window(view, when),
            symptom: self.refine_symptom(view, symptom),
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
            balances: Balances::default(),
        }
    }

    /// Adds to the text of the window, `when`, what a reader would not expect of the condition's source.
    fn explain_window(&self, view: &View, when: String) -> String {
        let Condition::Series(tested) = &self.expect.condition else {
            return when;
        };
        match tested.series {
            _ if self.expect.covers_run() => "since the network became ready".to_owned(),
            Series::Counter(Counter::LogLines(_)) if self.expect.window != Window::Never => {
                format!("{when}, counted since the last step that is not an expectation began")
            }
            Series::Builtin(BuiltinSeries::Peers) if tested.upper_bound().is_some() && are_links_cut(view) => {
                format!("{when}; a cut link is silent, so a node counts the peer until its own timeout has expired")
            }
            _ => when,
        }
    }

    /// Returns the symptom of a failure, which depends on the condition if the window has only seen a wrong value.
    fn refine_symptom(&self, view: &View, symptom: Symptom) -> Symptom {
        if symptom != Symptom::WrongValue {
            return symptom;
        }
        match self.expect.condition.traits().violation {
            Violation::WrongValue => symptom,
            Violation::Error => Symptom::Error,
            Violation::TooSlow => Symptom::TooSlow {
                since: view.steps.began(&view.run, self.step),
            },
        }
    }

    /// Whether the nodes must agree on a value and none meets the condition, so that no single node can be blamed.
    fn lacks_majority(&self, view: &View) -> bool {
        let must_agree = match predicate_of(&self.expect.condition) {
            Some(predicate) => predicate.same,
            None if let Condition::Version(test) = &self.expect.condition => test.same,
            None => self.expect.condition == Condition::Balances,
        };
        must_agree
            && checked_nodes(view, &self.expect).into_iter().all(|node| {
                self.read_node(view, node)
                    .is_some_and(|observation| observation.truth != ConditionState::Holds)
            })
    }

    /// Describes the values of `nodes`, those of the nodes that a fault has taken out, and the first invalid response.
    fn describe_readings(&self, view: &View, nodes: &[NodeId]) -> String {
        let mut parts = vec![self.readings.describe_nodes(view, &self.expect.condition, nodes)];
        if let Some(condition) = tested_at_end(&self.expect) {
            for (node, value) in self.periods.ended() {
                let value = condition.format_value(value);
                parts.push(format!("{} until its fault: {value}", view.nodes[*node].name()));
            }
        }
        if let Some(query) = self.expect.condition.traits().query {
            for node in nodes.iter().map(|node| &view.nodes[*node]) {
                if let Some(detail) = node.answers().invalid_responses().get(&query) {
                    parts.push(format!("invalid response from {}: {detail}", node.name()));
                    break;
                }
            }
        }
        parts.join("; ")
    }

    /// Tests a condition that need hold on only one node. It fails only if every checked node was observed.
    fn read_any_node(&self, view: &View) -> Option<Observation> {
        let mut last = None;
        let mut is_complete = true;
        for node in checked_nodes(view, &self.expect) {
            match self.read_node(view, node) {
                Some(observation) if observation.truth == ConditionState::Holds => return Some(observation),
                Some(observation) => last = Some(observation),
                None => is_complete = false,
            }
        }
        if is_complete { last } else { None }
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
        let nodes = match witness {
            Some(node_id) => std::slice::from_ref(&view.nodes[node_id]),
            None => view.nodes.chain_nodes(),
        };
        let samples = nodes
            .iter()
            .filter_map(|node| node.sample_since(view.steps.began(&view.run, self.step)));
        Some(Observation::of_sample(samples.max_by_key(|sample| sample.sent)?, holds))
    }

    fn read_node(&self, view: &View, node: NodeId) -> Option<Observation> {
        let began = view.steps.began(&view.run, self.step);
        let sample = view.nodes[node].sample_since(began);

        match &self.expect.condition {
            Condition::Progress { blocks } => {
                let start = view.steps[self.step].start_height_of(node).unwrap_or(0);
                sample.map(|last| Observation::of_sample(last, last.height.saturating_sub(start) >= *blocks))
            }
            Condition::Finality(finality) => {
                let last = sample?;
                let holds = view
                    .steps
                    .meets_finality(&view.run, &view.nodes, *finality, self.step, last.finalized);
                Some(Observation::of_sample(last, holds))
            }
            Condition::Series(condition) if let Some(feed) = &self.feed => {
                let observation = feed.read(view, condition, node, &self.readings)?;
                if observation.truth == ConditionState::Holds && find_gap_in_run(view, &self.expect, node).is_some() {
                    return None;
                }
                if !condition.test.same {
                    return Some(observation);
                }
                (self.readings).read_same(view.run.now(), node, &checked_nodes(view, &self.expect))
            }
            polled if let Some(predicate) = predicate_of(polled) => {
                if predicate.same {
                    (self.readings).read_same(view.run.now(), node, &checked_nodes(view, &self.expect))
                } else {
                    self.readings.read(Some(node))
                }
            }
            Condition::Log(pattern) => self.read_log(view, pattern, node),
            // The engine records each change of a commit, and the balances of one fixed height.
            Condition::Tx { of } => Some(self.observe_now(view, view.txs.check(of, node)?)),
            Condition::Balances => {
                let truth = self.balances.check(node, &checked_nodes(view, &self.expect))?;
                Some(self.observe_now(view, truth))
            }
            other => Comparison::of(other)?.read(view, node, &checked_nodes(view, &self.expect), began),
        }
    }

    /// Tests whether `node` has logged a line with `pattern`; `None` while an unread part of its log may have one.
    fn read_log(&self, view: &View, pattern: &LogPattern, node: NodeId) -> Option<Observation> {
        let received = view.run.now();
        // A line counts as in time, however late it is read.
        if view.logs.line(&view.steps, pattern, self.step, node).is_some() {
            let sent = view.steps.began(&view.run, self.step);
            return Some(Observation {
                sent,
                received,
                truth: ConditionState::Holds,
            });
        }
        if self.log_gaps(view)?.contains_key(view.nodes[node].name()) {
            return None;
        }
        Some(Observation {
            sent: received,
            received,
            truth: ConditionState::Fails,
        })
    }

    /// Dates a result that has no request time of its own: now, but no later than the step's deadline.
    fn observe_now(&self, view: &View, truth: ConditionState) -> Observation {
        let received = view.run.now();
        let sent = match self.expect.window {
            Window::Within(timeout) => received.min(view.steps.began(&view.run, self.step) + timeout),
            _ => received,
        };
        Observation { sent, received, truth }
    }

    /// Returns the logs that could not be searched to the end of the window; `None` until the search has ended.
    fn log_gaps<'a>(&self, view: &'a View) -> Option<&'a BTreeMap<NodeName, String>> {
        // The search at the end of the run belongs to no step.
        let step = match self.expect.window {
            Window::Never => None,
            _ => Some(self.step),
        };
        view.logs.reads().get(&step)
    }
}

/// Lists the text that `describe` gives for each of `nodes`.
fn describe_each(view: &View, nodes: &[NodeId], describe: impl Fn(&NodeTrack) -> String) -> String {
    if nodes.is_empty() {
        return "no node to check: all are under a fault or not started; set `nodes` to choose them".to_owned();
    }
    join_list(nodes.iter().map(|node| describe(&view.nodes[*node])))
}
