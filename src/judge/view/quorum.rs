//! Whether the chain must make progress or halt under the current faults. `quorum_calculator` computes that.

pub(super) mod inputs;

use std::collections::BTreeSet;

use trialnet_model::Ms;
use trialnet_model::record::Sample;

use crate::view::faults::FaultId;
use crate::view::nodes::NodeId;
use crate::view::run::Run;

/// The chain's height when a fault or a validator set change took effect, used to check that the chain then halts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HaltBaseline {
    /// The end of the grace period after a loss of quorum, during which blocks already in progress may still be
    /// committed.
    pub(crate) from: Ms,
    /// The highest height that any node reported up to the end of the grace period (`from`).
    pub(crate) base: u64,
    /// The first observation of a block that a halted chain could not have committed, as (node, height, time).
    pub(crate) growth: Option<(NodeId, u64, Ms)>,
}

impl HaltBaseline {
    /// Records the height of a node. `slack` is the number of blocks that may have been in progress.
    ///
    /// A response may reflect a later state than its send time, so it counts only if it arrived before the fault ended.
    pub(super) fn observe(&mut self, node: NodeId, sample: &Sample, slack: u64) {
        let &Sample { height, sent, .. } = sample;
        if sent <= self.from {
            self.base = self.base.max(height);
        } else if height > self.base.saturating_add(slack) && self.growth.is_none() {
            self.growth = Some((node, height, sent));
        }
    }
}

/// The combined effect of the faults that are active, or whose targets are still catching up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LivenessView {
    pub(crate) set: Vec<FaultId>,
    /// The nodes that have not started, or that started late and are still catching up.
    pub(super) absent: Vec<NodeId>,
    /// When the view was last rebuilt for other faults or nodes.
    pub(crate) since: Ms,
    /// Whether there is no quorum without the nodes that are still catching up after a revert or a start.
    pub(crate) needs_recovering_nodes: bool,
    /// The start of the current period in which the chain must make progress; `None` while the chain is allowed to
    /// halt.
    pub(crate) live_since: Option<Ms>,
    /// The start of the current period in which the chain must finalize blocks. It differs from `live_since` only on a
    /// chain that builds blocks without a quorum.
    pub(crate) finalizing_since: Option<Ms>,
    /// Whether a node must finalize a block to recover: the chain builds blocks without a quorum, and the faults that
    /// are not reverted yet leave it a quorum.
    pub(crate) recovery_needs_finality: bool,
    /// The nodes that are down, or in a connected group of nodes that holds no quorum.
    pub(crate) without_quorum: BTreeSet<NodeId>,
    /// The nodes that cannot be expected to follow the chain: the active faults disconnect them, or they are seed
    /// nodes.
    pub(crate) disconnected: BTreeSet<NodeId>,
    /// The extra time by which `max_stall` is extended while a fault delays network traffic or empties slots.
    pub(crate) delay_allowance: Ms,
    /// The index of the step that declares the quorum lost, whatever the calculation says.
    pub(crate) overruled_by: Option<usize>,
}

/// The combined effect of the faults that are certainly active. Nodes that they cut off from a quorum must not commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SafetyView {
    pub(crate) set: Vec<FaultId>,
    pub(super) absent: Vec<NodeId>,
    /// The voting powers at the last rebuild. A change triggers another rebuild.
    pub(super) powers: Vec<u64>,
    pub(crate) halt_baseline: Option<HaltBaseline>,
    /// The nodes that run in a connected group of nodes that has no quorum.
    pub(crate) minority: BTreeSet<NodeId>,
    /// The nodes whose processes are all stopped or paused.
    pub(crate) stopped: BTreeSet<NodeId>,
    /// Whether no connected group of nodes has a quorum, so that the whole chain must halt.
    pub(crate) halted: bool,
    /// The index of the step that declares that a quorum remains, whatever the calculation says.
    pub(crate) overruled_by: Option<usize>,
    /// The indices of the validators of each group that counts as a quorum only because of that step.
    pub(crate) declared_quorums: Vec<Vec<usize>>,
}

/// The two views of the faults, each with the assumption that favors the chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quorum {
    liveness: LivenessView,
    safety: SafetyView,
}

impl Quorum {
    pub(super) const fn new(liveness: LivenessView, safety: SafetyView) -> Self {
        Self { liveness, safety }
    }

    pub(crate) const fn liveness(&self) -> &LivenessView {
        &self.liveness
    }

    pub(crate) const fn safety(&self) -> &SafetyView {
        &self.safety
    }

    /// Whether `node` is connected to a quorum under all faults that may be in effect; always `true` for a service.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        !self.liveness.without_quorum.contains(&node)
    }

    /// Returns how long the chain may currently go without a block: `max_stall` plus an allowance for delayed links
    /// and empty slots.
    pub(crate) fn stall_limit(&self, run: &Run) -> Ms {
        run.plan().invariants.max_stall + self.liveness.delay_allowance
    }

    /// Counts a height from the current grace period as reached before the quorum was lost.
    pub(super) fn raise_halt_baseline(&mut self, sample: &Sample) {
        if let Some(baseline) = &mut self.safety.halt_baseline
            && sample.sent <= baseline.from
        {
            baseline.base = baseline.base.max(sample.height);
        }
    }
}
