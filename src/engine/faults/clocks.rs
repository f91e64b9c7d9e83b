//! Ends a clock skew without moving back a time that the chain has adopted.
//!
//! A chain's time never decreases, and a correct node refuses, or waits for, a block from its future. If the chain's
//! time has followed clocks that are far ahead, setting them back would halt it. The revert then sets the other clocks
//! ahead instead, for the rest of the run.

use trialnet_model::quorum::effects::nets_of;
use trialnet_model::{Capability, Disruption, NodeName, StepId};

use super::state::{ActiveFault, State};

impl State {
    /// Returns by how many milliseconds the active `fault` has set its targets' clocks ahead at the Unix time `now_ms`,
    /// if the chain's time may have followed them too far for a revert.
    fn adopted_offset(&self, fault: &ActiveFault, now_ms: i64) -> Option<i64> {
        let plan = &self.plan;
        // A chain can wait this long for its clocks, and still make a block in time.
        let harmless = (plan.invariants.max_stall.min(plan.timeouts.settle).0 / 2).cast_signed();
        let mut offset = 0;
        for disruption in fault.fault.disruptions() {
            if let Disruption::Clock(skew) = disruption {
                offset += skew.at(now_ms - fault.injected_ms);
            }
        }
        if offset <= harmless {
            return None;
        }
        let desired = self.desired();
        let mut ahead = Vec::new();
        for (index, node) in plan.network.nodes.iter().enumerate() {
            if desired.node(&node.name).clock.at(now_ms) - self.clock_offset_ms > harmless {
                ahead.push(index);
            }
        }
        // Over a third of the voting power can be the majority of a commit, and so decide its median time.
        let all: Vec<usize> = (0..plan.network.nodes.len()).collect();
        let nets = nets_of(plan, plan.network.consensus);
        let decides_time = nets.iter().any(|net| net.power_of(&ahead) * 3 > net.power_of(&all));
        decides_time.then_some(offset)
    }

    /// Returns the nodes whose clocks trialnet can set.
    pub(super) fn nodes_with_clocks(&self) -> Vec<NodeName> {
        let names = self.plan.network.nodes.iter().map(|node| &node.name);
        let supervised = names.filter(|name| self.plan.node_has(name, Capability::Supervisor));
        supervised.cloned().collect()
    }

    /// Removes an active fault for its revert at the Unix time `now_ms`, like [`Self::remove`]. If the chain may have
    /// adopted its clock skew, that becomes the offset of all nodes.
    pub(super) fn remove_for_revert(&mut self, id: &StepId, now_ms: i64) -> Option<ActiveFault> {
        let adopted = self.adopted_offset(self.get(id)?, now_ms);
        self.clock_offset_ms += adopted.unwrap_or(0);
        let mut fault = self.remove(id)?;
        fault.adopted_offset_ms = adopted;
        Some(fault)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use trialnet_model::fault::clock::ClockSkew;
    use trialnet_model::{Fault, FaultDuration, Targets};

    use super::*;

    const DAY: i64 = 86_400_000;

    /// Injects skews as (targets, offset, drift) into four validators, and reverts them in order after a day. Returns
    /// the offset of each validator, and of a full node.
    fn offsets_after_reverts(skews: &[(&[usize], i64, i64)]) -> Vec<i64> {
        let plan = Arc::new(trialnet_samples::plan("devnode", 4, 1));
        let mut state = State::new(Arc::clone(&plan));
        for (id, &(targets, offset_ms, drift_ppm)) in skews.iter().enumerate() {
            let targets = plan.node_names(targets);
            let skew = vec![Disruption::Clock(ClockSkew { offset_ms, drift_ppm })];
            let nodes = Targets::Nodes(targets.clone());
            let fault = Fault::new(&id.to_string(), "clock_skew", skew, nodes, FaultDuration::UntilHealed);
            let mut fault = ActiveFault::new(&plan, fault, targets);
            fault.injected_ms = 0;
            state.active.push(fault);
        }
        for id in 0..skews.len() {
            state.remove_for_revert(&id.to_string().as_str().into(), DAY).unwrap();
        }
        let desired = state.desired();
        let nodes = state.nodes_with_clocks();
        nodes.iter().map(|node| desired.node(node).clock.at(2 * DAY)).collect()
    }

    #[test]
    fn clocks_that_the_chain_may_have_followed_are_not_set_back() {
        assert_eq!(offsets_after_reverts(&[(&[0, 1, 2, 3, 4], DAY, 0)]), [DAY; 5]);
        assert_eq!(offsets_after_reverts(&[(&[0, 1], DAY, 0)]), [DAY; 5]);
        assert_eq!(offsets_after_reverts(&[(&[0], DAY, 0), (&[1], DAY, 0)]), [DAY; 5]);
        assert_eq!(offsets_after_reverts(&[(&[0, 1], 0, 100_000)]), [DAY / 10; 5]);
    }

    #[test]
    fn other_clocks_return_to_the_true_time() {
        assert_eq!(offsets_after_reverts(&[(&[0, 4], DAY, 0)]), [0; 5], "a minority");
        assert_eq!(offsets_after_reverts(&[(&[0, 1, 2, 3], -DAY, 0)]), [0; 5], "behind");
        assert_eq!(
            offsets_after_reverts(&[(&[0, 1, 2, 3], 200, 0)]),
            [0; 5],
            "barely ahead"
        );
    }
}
