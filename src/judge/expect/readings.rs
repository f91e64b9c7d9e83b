//! The values that the engine has polled for one `expect.metric` or `expect.rpc` step.

use std::collections::BTreeMap;

use trialnet_model::record::RpcFailure;
use trialnet_model::record::reading::{Increase, Reading, ValueSource, text_of};
use trialnet_model::{Condition, Ms, abbreviate};

use crate::condition_state::ConditionState;
use crate::expect::window::Observation;
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;

/// The latest reading of each node.
#[derive(Clone, Debug, Default)]
pub(super) struct Readings {
    /// For an increase, the reading holds the increase as its value. A failed request has no observation.
    last: BTreeMap<NodeId, (Reading, Option<Observation>)>,
    increases: BTreeMap<NodeId, Increase>,
}

impl Readings {
    /// Tests and stores a reading of `node`, which was requested at `sent` and has just been `received`.
    pub(super) fn add(&mut self, node: NodeId, condition: &Condition, reading: &Reading, sent: Ms, received: Ms) {
        let Condition::Value(source, predicate) = condition else {
            return;
        };
        let reading = match source {
            ValueSource::Increase(_) => self.increases.entry(node).or_default().advance(reading),
            _ => reading.clone(),
        };
        // Nodes return `null` or no text for data that they lack, which is no evidence that they agree.
        let needs_content = predicate.same && predicate.equals.is_none();
        let value = reading
            .value()
            .filter(|value| !needs_content || !value.is_null() && **value != "");
        let truth = value
            .and_then(|value| predicate.test(value))
            .map_or(ConditionState::NoValue, ConditionState::from);
        let observation = (!matches!(reading, Reading::Failed(..))).then_some(Observation { sent, received, truth });
        self.last.insert(node, (reading, observation));
    }

    pub(super) fn read(&self, node: NodeId) -> Option<Observation> {
        self.last.get(&node)?.1
    }

    /// Like [`Self::read`], but the value must also be that of most of `nodes`.
    pub(super) fn read_same(&self, now: Ms, node: NodeId, nodes: &[NodeId]) -> Option<Observation> {
        let observation = self.read(node)?;
        if observation.truth != ConditionState::Holds {
            return Some(observation);
        }
        let current = |node: &NodeId| self.last[node].0.value();
        let is_fresh = |node: &&NodeId| {
            self.read(**node)
                .is_some_and(|other| now.since(other.received) <= MAX_GAP)
        };
        let values: Vec<_> = nodes.iter().filter(is_fresh).filter_map(current).collect();
        let equal = values.iter().filter(|value| Some(**value) == current(&node)).count();
        let truth = (2 * equal > values.len()).into();
        (values.len() > 1).then_some(Observation { truth, ..observation })
    }

    /// Returns how the last request to `node` has failed, if it has.
    pub(super) fn failure(&self, node: NodeId) -> Option<(RpcFailure, &str)> {
        match &self.last.get(&node)?.0 {
            Reading::Failed(cause, detail) => Some((*cause, detail)),
            _ => None,
        }
    }

    /// Describes the latest readings. Nodes with the same reading are listed together.
    pub(super) fn describe(&self, view: &View, nodes: &[NodeId]) -> String {
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for node in nodes {
            let text = match self.last.get(node) {
                None => "not polled yet".to_owned(),
                Some((Reading::Missing(reason) | Reading::Failed(_, reason), _)) => reason.clone(),
                Some((reading, _)) => abbreviate(&reading.value().map(text_of).unwrap_or_default()),
            };
            groups.entry(text).or_default().push(view.nodes[*node].name().clone());
        }
        join_list(
            groups
                .into_iter()
                .map(|(text, names)| format!("{}: {text}", join_list(names))),
        )
    }
}
