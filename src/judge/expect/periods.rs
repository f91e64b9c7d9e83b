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
            let value = readings.value(Some(node)).filter(|_| now.since(since) * 2 >= window);
            self.ended.extend(value.map(|value| (node, value.clone())));
        }
        for node in checked {
            self.current.entry(*node).or_insert_with(|| {
                if now > began {
                    readings.restart(Some(*node));
                }
                now
            });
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
        let test_part = |value: &Value| match (condition.statistic, condition.lower_bound()) {
            // The rest of the window might have added enough.
            (Statistic::Increase, Some(least)) if to_f64(value) < Some(least) => None,
            _ => Some(condition.test.test(value)),
        };
        let test_current = |(node, since): (&NodeId, &Ms)| {
            let result = match readings.value(Some(*node)) {
                value if Some(*since) == self.began => value.and_then(|value| condition.test.test(value)),
                _ if now.since(*since) * 2 < window => return None,
                Some(value) => test_part(value)?,
                None => None,
            };
            Some((*node, result))
        };
        let ended = self
            .ended
            .iter()
            .filter_map(|(node, value)| Some((*node, test_part(value)?)));
        ended.chain(self.current.iter().filter_map(test_current)).collect()
    }

    /// Returns the nodes whose period a fault has ended, with their statistic.
    pub(super) const fn ended(&self) -> &BTreeMap<NodeId, Value> {
        &self.ended
    }
}
