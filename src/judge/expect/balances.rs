//! The sums of balances that the nodes report for an `expect.balances`.

use std::collections::BTreeMap;

use trialnet_model::record::BalancesResult;

use crate::condition_state::ConditionState;
use crate::view::nodes::{NodeId, NodeTrack};

/// By node: the height that was read, and the sum of balances and the total supply there.
#[derive(Clone, Debug, Default)]
pub(super) struct Balances(BTreeMap<NodeId, (u64, BalancesResult)>);

impl Balances {
    pub(super) fn add(&mut self, node: NodeId, height: u64, result: BalancesResult) {
        self.0.insert(node, (height, result));
    }

    /// Checks that the sum on `node` equals both the total supply and the sum on most of the `checked` nodes. Returns
    /// `None` while that depends on missing reports.
    pub(super) fn check(&self, node: NodeId, checked: &[NodeId]) -> Option<ConditionState> {
        let (_, BalancesResult::Known { sum, supply }) = self.0.get(&node)? else {
            return None;
        };
        if sum != supply {
            return Some(ConditionState::Impossible);
        }
        let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
        for other in checked {
            if let Some((_, BalancesResult::Known { sum, .. })) = self.0.get(other) {
                *counts.entry(sum).or_default() += 1;
            }
        }
        let reported: usize = counts.values().sum();
        let agreeing = counts.get(sum).copied().unwrap_or(0);
        let majority = checked.len() / 2 + 1;
        if agreeing == reported || agreeing >= majority {
            return Some(ConditionState::Holds);
        }
        // A deviating sum is final once no further report can give it the majority.
        if reported == checked.len() || counts.values().any(|count| *count >= majority) {
            return Some(ConditionState::Impossible);
        }
        None
    }

    /// Describes the report of one node: `validator-0: 400 at height 12`.
    pub(super) fn describe(&self, node: &NodeTrack) -> String {
        let balance = match self.0.get(&node.id()) {
            Some((height, BalancesResult::Known { sum, supply })) if sum == supply => {
                format!("{sum} at height {height}")
            }
            Some((height, BalancesResult::Known { sum, supply })) => {
                format!("{sum} at height {height}, but the total supply is {supply}")
            }
            Some((height, BalancesResult::Unknown { reason })) => format!("unavailable at height {height}: {reason}"),
            None => "not reported yet".to_owned(),
        };
        format!("{}: {balance}", node.name())
    }
}
