//! The part of a `for` window over which each node's statistic is tested.
//!
//! By default, a step checks the nodes without a fault. A statistic across a restart, or of the last second alone, says
//! nothing about a node. So it covers the node's time without a fault, if that is at least half of the window.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::Ms;
use trialnet_model::series::{SeriesCondition, Statistic, to_f64};

use crate::expect::readings::Readings;
use crate::view::nodes::NodeId;

#[derive(Clone, Debug, Default)]
pub(super) struct Periods {
    /// When the first nodes were checked.
    began: Option<Ms>,
    /// Since when each of the checked nodes has been checked.
    current: BTreeMap<NodeId, Ms>,
    /// The statistic of each node whose long enough period a fault has ended.
    ended: BTreeMap<NodeId, Value>,
}

impl Periods {
    /// Notes the nodes that are `checked` now. The statistic of a returning node starts anew.
    pub(super) fn update(&mut self, now: Ms, window: Ms, checked: &[NodeId], readings: &mut Readings) {
        let began = *self.began.get_or_insert(now);
        for (node, since) in self.current.extract_if(.., |node, _| !checked.contains(node)) {
            if is_long_enough(now.since(since), window)
                && let Some(value) = readings.value(Some(node))
            {
                self.ended.insert(node, value.clone());
            }
        }
        for &node in checked {
            if self.current.contains_key(&node) {
                continue;
            }
            self.current.insert(node, now);
            if now > began {
                readings.restart(Some(node));
            }
        }
    }

    /// Returns whether each node with a long enough period meets `condition`; `None` if it lacks values.
    pub(super) fn test(
        &self,
        now: Ms,
        window: Ms,
        condition: &SeriesCondition,
        readings: &Readings,
    ) -> Vec<(NodeId, Option<bool>)> {
        let mut results = Vec::new();
        for (&node, value) in &self.ended {
            if !needs_whole_window(condition, value) {
                results.push((node, condition.test.test(value)));
            }
        }
        for (&node, &since) in &self.current {
            let value = readings.value(Some(node));
            let is_partial = Some(since) != self.began;
            if is_partial && !is_long_enough(now.since(since), window) {
                continue;
            }
            if is_partial && value.is_some_and(|value| needs_whole_window(condition, value)) {
                continue;
            }
            results.push((node, value.and_then(|value| condition.test.test(value))));
        }
        results
    }

    /// Returns the nodes whose period a fault has ended, with their statistic.
    pub(super) const fn ended(&self) -> &BTreeMap<NodeId, Value> {
        &self.ended
    }
}

fn is_long_enough(period: Ms, window: Ms) -> bool {
    period * 2 >= window
}

/// Whether `value`, from a part of the window, is an increase that the rest might have raised to its lower bound.
fn needs_whole_window(condition: &SeriesCondition, value: &Value) -> bool {
    condition.statistic == Statistic::Increase
        && condition
            .lower_bound()
            .is_some_and(|least| to_f64(value).is_none_or(|value| value < least))
}
