//! Combines the faults into a [`LivenessView`] (all that may be in effect) and a [`SafetyView`] (all that certainly
//! are).

use std::collections::BTreeSet;

use trialnet_model::quorum::{Effect, ExpectedLiveness};
use trialnet_model::record::Sample;
use trialnet_model::{Ms, quorum};

use crate::effects::{Side, effects_of, grant_quorum, in_flight_blocks, sides};
use crate::overrules::{find_declared_halt, find_declared_quorum};
use crate::view::View;
use crate::view::nodes::NodeTrack;

/// The chain's height when a fault or a validator set change took effect, used to check that the chain then halts.
#[derive(Clone, Debug)]
pub(crate) struct CutBaseline {
    /// The end of the grace period after a loss of quorum, during which blocks already in progress may still be
    /// committed.
    pub(crate) from: Ms,
    /// The highest height that any node reported up to the end of the grace period (`from`).
    pub(crate) base: u64,
    /// The first observation of a block that a halted chain could not have committed, as (node index, height, time).
    pub(crate) growth: Option<(usize, u64, Ms)>,
}

impl CutBaseline {
    fn observe(&mut self, node: usize, height: u64, sent: Ms, slack: u64) {
        if sent <= self.from {
            self.base = self.base.max(height);
        } else if height > self.base.saturating_add(slack) && self.growth.is_none() {
            self.growth = Some((node, height, sent));
        }
    }
}

/// The combined effect of the faults that are active, or whose targets are still catching up.
#[derive(Clone, Debug, Default)]
pub(crate) struct LivenessView {
    pub(crate) set: Vec<usize>,
    /// The indices of the nodes that have not started, or that started late and are still catching up.
    absent: Vec<usize>,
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
    /// For each node, whether it is in a connected group of nodes that holds a quorum.
    pub(crate) quorum_side: Vec<bool>,
    /// The nodes that cannot be expected to follow the chain: the active faults disconnect them, or they are seed
    /// nodes.
    pub(crate) disconnected: BTreeSet<usize>,
    /// The extra time by which `max_stall` is extended while a fault delays network traffic or empties slots.
    pub(crate) delay_allowance: Ms,
    /// The index of the step that declares the quorum lost, whatever the calculation says.
    pub(crate) overruled_by: Option<usize>,
}

/// The combined effect of the faults that are certainly active. Nodes that they cut off from a quorum must not commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct SafetyView {
    pub(crate) set: Vec<usize>,
    absent: Vec<usize>,
    /// The voting powers at the last rebuild. A change triggers another rebuild.
    powers: Vec<u64>,
    pub(crate) cut: Option<CutBaseline>,
    /// For each node, whether it is running in a connected group of nodes that has no quorum.
    pub(crate) lacks_quorum: Vec<bool>,
    /// Whether no connected group of nodes has a quorum, so that the whole chain must halt.
    pub(crate) halted: bool,
    /// The index of the step that declares that a quorum remains, whatever the calculation says.
    pub(crate) overruled_by: Option<usize>,
    /// The validators of each group that counts as a quorum only because of that step.
    pub(crate) declared_quorums: Vec<Vec<usize>>,
}

impl View {
    /// Returns the baseline for checking that a fault that takes effect now halts the chain. Blocks in progress may
    /// still be committed for one block time plus a round trip over the link with the longest injected delay.
    pub(crate) fn cut_baseline(&self) -> CutBaseline {
        let delay = self.max_link_delay();
        CutBaseline {
            from: self.now + self.plan.network.block_time + delay + delay,
            base: self.heights.max,
            growth: None,
        }
    }

    fn max_link_delay(&self) -> Ms {
        let in_effect = self.faults.iter().filter(|tracked| tracked.may_be_in_effect(self.now));
        in_effect.map(|tracked| tracked.impact.max_delay).fold(Ms(0), Ms::max)
    }

    /// Returns the nodes that are not part of the network yet: not started, or started late and still catching up.
    pub(crate) fn absent(&self) -> Vec<usize> {
        self.nodes_where(|i| self.awaits_start(i) || self.nodes[i].join_by.is_some())
    }

    /// Whether node `i` waits for a `start` step. A twin does not: the effects of the faults say whether it runs.
    pub(crate) fn awaits_start(&self, i: usize) -> bool {
        !self.nodes[i].started && !self.plan.is_twin(i)
    }

    pub(crate) fn effects(&self, set: &[usize], absent: &[usize]) -> Vec<Effect> {
        let of = |&at: &usize| {
            let tracked = &self.faults[at];
            let targets = tracked
                .targets
                .iter()
                .copied()
                .filter(|i| !tracked.released.contains(i));
            effects_of(&self.plan, &tracked.fault, &targets.collect::<Vec<_>>())
        };
        let mut effects: Vec<Effect> = set.iter().flat_map(of).collect();
        if !absent.is_empty() {
            effects.push(Effect::Down(absent.iter().copied().collect()));
        }
        effects
    }

    /// Returns whether the chain must make progress if only the faults in `set` are active, and for each node whether
    /// it is then connected to a quorum.
    pub(crate) fn analyze_faults(&self, set: &[usize]) -> (ExpectedLiveness, Vec<bool>) {
        self.analyze_faults_without(set, &self.absent())
    }

    /// Like [`Self::analyze_faults`], for a network that lacks exactly the nodes `absent`.
    pub(crate) fn analyze_faults_without(&self, set: &[usize], absent: &[usize]) -> (ExpectedLiveness, Vec<bool>) {
        let mut effects = self.effects(set, absent);
        let is_overruled = self.find_declared_halt(set).is_some();
        if effects.is_empty() && !is_overruled {
            let seeds = self.plan.network.discovery.seed_nodes();
            let follows = (0..self.nodes.len()).map(|i| !seeds.contains(&i));
            return (ExpectedLiveness::MustProgress, follows.collect());
        }
        let liveness = |effects: &[Effect]| quorum::evaluate(&self.net, effects).liveness;
        let mut required = liveness(&effects);
        effects.push(Effect::Down(self.weakly_connected()));
        if required == ExpectedLiveness::MustProgress
            && (is_overruled || self.may_lack_links() || liveness(&effects) != required)
        {
            required = ExpectedLiveness::Undetermined;
        }
        (required, self.members(&sides(&self.net, &effects), true))
    }

    /// Returns the index of a step that declares the quorum lost under the faults in `set` and the current validators.
    fn find_declared_halt(&self, set: &[usize]) -> Option<usize> {
        find_declared_halt(&self.plan, |id| match self.fault_index(id) {
            Some(_) => set.iter().any(|at| self.faults[*at].matches_id(id)),
            None => self.cut_of(id).is_some_and(|(_, until)| until.is_none()),
        })
    }

    /// Returns one flag per node: whether the node belongs to one of the `sides` whose `has_quorum` equals
    /// `with_quorum`.
    fn members(&self, sides: &[Side], with_quorum: bool) -> Vec<bool> {
        let sides = sides.iter().filter(|side| side.has_quorum == with_quorum);
        let members: BTreeSet<&usize> = sides.flat_map(|side| &side.nodes).collect();
        (0..self.nodes.len()).map(|i| members.contains(&i)).collect()
    }

    /// Whether an attached pod has never had as many peers as the quorum analysis assumes. Such a network may split
    /// under a fault that the analysis considers harmless.
    fn may_lack_links(&self) -> bool {
        let lacks_links = |i: usize| {
            let links = self.net.links.iter().filter(|(a, b)| *a == i || *b == i);
            let peers = links.filter(|(a, b)| self.nodes[*a].started && self.nodes[*b].started);
            self.nodes[i].max_peers < Some(peers.count() as u64)
        };
        let is_attached = |i: usize| self.nodes[i].started && self.plan.is_attached(&self.nodes[i].name);
        (0..self.chain_nodes().len()).any(|i| is_attached(i) && lacks_links(i))
    }

    /// Updates `liveness_view` (the faults that may be in effect) and `safety_view` (the faults that certainly are).
    pub(crate) fn refresh_views(&mut self) {
        let now = self.now;
        // Nodes that are still catching up are among the absent ones.
        for at in 0..self.liveness_view.absent.len() {
            let node = &mut self.nodes[self.liveness_view.absent[at]];
            if node.join_by.is_some_and(|by| now > by) {
                node.join_by = None;
                self.views_stale = true;
            }
        }
        let in_effect = |at: &usize| self.faults[*at].may_be_in_effect(now);
        let is_certain = |at: &usize| self.faults[*at].is_certain(now);
        let all = 0..self.faults.len();
        let same = all.clone().filter(in_effect).eq(self.liveness_view.set.iter().copied())
            && all.clone().filter(is_certain).eq(self.safety_view.set.iter().copied());
        if !self.views_stale && same {
            return;
        }
        let set: Vec<usize> = all.clone().filter(in_effect).collect();
        let certain: Vec<usize> = all.filter(is_certain).collect();
        self.views_stale = false;
        let absent = self.absent();
        // Nodes that are still catching up may already vote.
        let not_started = self.nodes_where(|i| self.awaits_start(i));
        let ids: Vec<&str> = certain.iter().map(|at| self.faults[*at].first_id()).collect();
        let overruled_by = find_declared_quorum(&self.plan, &ids);
        let view = &self.safety_view;
        if certain != view.set
            || not_started != view.absent
            || self.net.powers != view.powers
            || overruled_by != view.overruled_by
        {
            self.rebuild_safety_view(certain, &not_started, overruled_by);
        }
        let (while_recovering, quorum_side) = self.analyze_faults(&set);
        // A reverted fault lets its targets lag for a while, but no longer lets the chain halt.
        let active = Vec::from_iter(set.iter().copied().filter(|at| self.faults[*at].is_declared()));
        let has_not_responded =
            |node: &NodeTrack| node.join_by.is_some() && node.sample_since(node.process_started).is_none();
        let offline = self.nodes_where(|i| {
            self.awaits_start(i) || has_not_responded(&self.nodes[i]) || self.nodes[i].is_unsupervised()
        });
        let (mut required, _) = self.analyze_faults_without(&active, &offline);
        let finalizes = required == ExpectedLiveness::MustProgress;
        let disconnected = self.track_disconnected(&not_started);
        // A block takes three sequential messages, and several rounds if the consensus timeouts are shorter than the
        // link delay.
        let mut allowance = Ms(self.max_link_delay().0.saturating_mul(10));
        let mut recovery_needs_finality = false;
        if self.net.consensus.builds_without_quorum() {
            let max_stall = self.plan.invariants.max_stall;
            if let Some(limit) = quorum::time_at_reduced_pace(&self.net, &self.effects(&set, &absent), max_stall) {
                (required, allowance) = (ExpectedLiveness::MustProgress, allowance + limit.since(max_stall));
            }
            let mut remaining = set.clone();
            remaining.retain(|at| self.faults[*at].revert_verified.is_none());
            recovery_needs_finality = self.analyze_faults(&remaining).0 == ExpectedLiveness::MustProgress;
        }
        let overruled_by = self.find_declared_halt(&active);
        if overruled_by.is_some_and(|step| self.plan.steps[step].expected_halt().is_some()) {
            required = ExpectedLiveness::Undetermined;
        }
        let view = &self.liveness_view;
        let same = set == view.set && absent == view.absent;
        let live_since = (required == ExpectedLiveness::MustProgress).then(|| view.live_since.unwrap_or(now));
        self.liveness_view = LivenessView {
            since: if same { view.since } else { now },
            live_since,
            finalizing_since: finalizes.then(|| view.finalizing_since.unwrap_or(now)),
            recovery_needs_finality,
            set,
            absent,
            needs_recovering_nodes: while_recovering != ExpectedLiveness::MustProgress,
            quorum_side,
            disconnected,
            delay_allowance: allowance,
            overruled_by,
        };
    }

    fn rebuild_safety_view(&mut self, set: Vec<usize>, absent: &[usize], overruled_by: Option<usize>) {
        let effects = self.effects(&set, absent);
        let mut sides = sides(&self.net, &effects);
        let declared_quorums = match overruled_by {
            Some(_) => grant_quorum(&self.net, &mut sides),
            None => Vec::new(),
        };
        let lacks_quorum = self.members(&sides, false);
        self.safety_view = SafetyView {
            cut: (!set.is_empty()).then(|| self.cut_baseline()),
            halted: !sides.iter().any(|side| side.has_quorum),
            set,
            absent: absent.to_vec(),
            powers: self.net.powers.clone(),
            lacks_quorum,
            overruled_by,
            declared_quorums,
        };
    }

    /// Records the height of node `i` in the baselines of the faults that may halt the chain.
    pub(crate) fn track_cut_growth(&mut self, i: usize, sample: &Sample) {
        let (height, sent) = (sample.height, sample.sent);
        let slack = in_flight_blocks(&self.net);
        let now = self.now;
        let faults = self
            .faults
            .iter_mut()
            .map(|tracked| (tracked.certain_until(), &mut tracked.cut));
        let changes = self
            .memberships
            .values_mut()
            .map(|change| (change.until, &mut change.cut));
        for (until, cut) in faults.chain(changes) {
            // A response may reflect a later state than its send time, so it counts only if it arrived before the fault
            // ended.
            if let Some(cut) = cut.as_mut().filter(|_| until.is_none_or(|until| now < until)) {
                cut.observe(i, height, sent, slack);
            }
        }
        if let Some(cut) = &mut self.safety_view.cut
            && sent <= cut.from
        {
            cut.base = cut.base.max(height);
        }
    }
}
