//! The state of the chain as a whole: its voting powers, its heights, and which blocks are final.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trialnet_model::quorum::NetworkModel;
use trialnet_model::record::Sample;
use trialnet_model::verdict::FinalityReport;
use trialnet_model::{Ms, Plan};

use crate::effects::{can_build_blocks, net_of};
use crate::view::nodes::{NodeTrack, Nodes, ReportedValidators};
use crate::view::quorum::Quorum;
use crate::view::run::Run;

/// The network's progress: the height that a quorum of nodes has reached, and the highest height on any node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heights {
    /// The height that a quorum of nodes has reached.
    pub(crate) quorum: u64,
    /// The first height that a quorum of nodes was observed to have reached; 0 until then.
    pub(crate) first_quorum: u64,
    /// The lowest height whose header any node has reported.
    pub(crate) lowest_header: Option<u64>,
    /// When a validator that the quorum needs last gained a block while it caught up after a fault.
    pub(crate) synced: Ms,
    /// The value of `max_grew` when a trailing validator last gained a block up to the quorum height. If a faster
    /// validator goes down, the quorum height stays the same until the trailing one has reached it, although the chain
    /// grows. Unlike `synced`, this needs no fault, and so counts as progress only while the highest height grows.
    pub(crate) grew_during_catch_up: Ms,
    /// When the quorum height last grew.
    pub(crate) quorum_grew: Ms,
    /// The recent values of the quorum height, as (time reached, height). A delayed response is compared with the
    /// quorum height at the time of its request.
    pub(crate) recent: VecDeque<(Ms, u64)>,
    /// The highest height that any node has reported.
    pub(crate) max: u64,
    /// When the highest height on any node last grew.
    pub(crate) max_grew: Ms,
}

impl Heights {
    /// Returns the quorum height at the time `moment`, or the oldest stored one if `moment` is earlier than that.
    pub(crate) fn quorum_at(&self, moment: Ms) -> u64 {
        let before = self.recent.iter().rev().find(|(at, _)| *at <= moment);
        before.or(self.recent.front()).map_or(self.quorum, |(_, q)| *q)
    }
}

/// The network's finalized height, and the reorganizations above it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalityTrack {
    /// The highest finalized height that any node has reported; `None` if the chain reports none.
    pub(crate) height: Option<u64>,
    /// When `height` last grew.
    pub(crate) grew: Ms,
    /// The number of reorganizations, summed over the nodes.
    pub(super) reorgs: u64,
}

impl FinalityTrack {
    /// Raises the network's finalized height to that of `sample`, if it is lower.
    pub(crate) fn advance(&mut self, sample: &Sample) {
        if sample.finalized > self.height {
            self.height = sample.finalized;
            self.grew = sample.sent;
        }
    }
}

/// What the responses of all nodes together show about the chain.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    /// The plan's network with the current voting powers.
    pub(crate) net: NetworkModel,
    pub(crate) heights: Heights,
    /// The number of confirmations after which a block counts as final; 0 with instant finality.
    pub(crate) finality_depth: u64,
    pub(crate) finality: FinalityTrack,
}

impl Chain {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            net: net_of(plan),
            heights: Heights::default(),
            finality_depth: trialnet_model::effects::finality_depth(plan),
            finality: FinalityTrack::default(),
        }
    }

    /// Tracks progress of node `i` below the quorum height. After a reorganization, or if the nodes of the longest
    /// branch are down, new blocks repeat earlier heights. After a fault, a validator may have to sync before it votes.
    pub(super) fn track_branch(&mut self, run: &Run, nodes: &mut Nodes, quorum: &Quorum, i: usize, sample: &Sample) {
        let node = &mut nodes[i];
        // Heights may repeat only once per new block or fault, so that a head that alternates is not progress.
        let may_change_branch = node.branch_changed <= self.heights.max_grew.max(quorum.liveness.since);
        if sample.height < node.branch_height && may_change_branch {
            node.branch_height = sample.height;
            node.branch_changed = run.now + Ms(1);
        }
        if sample.height <= node.branch_height {
            return;
        }
        node.branch_height = sample.height;
        if self.net.consensus.builds_without_quorum() || self.net.consensus.can_diverge() {
            self.heights.quorum_grew = self.heights.quorum_grew.max(sample.sent);
        } else if quorum.liveness.needs_recovering_nodes
            && self.net.key_power(i) > 0
            && sample.height <= self.heights.quorum
        {
            self.heights.synced = sample.sent;
        }
    }

    pub(super) fn update_heights(&mut self, nodes: &mut Nodes, quorum: &Quorum, i: usize, height: u64, sent: Ms) {
        if height <= nodes[i].max_height {
            return;
        }
        nodes[i].max_height = height;
        nodes[i].grew = sent;
        if height > self.heights.max {
            self.heights.max = height;
            self.heights.max_grew = sent;
        }
        if height > self.heights.quorum {
            self.update_quorum_height(nodes, quorum, sent);
        } else if self.net.key_power(i) > 0 {
            self.heights.grew_during_catch_up = self.heights.max_grew;
        }
    }

    /// Recomputes the highest height that a quorum of nodes has reached. A node that is down counts with its last
    /// height.
    fn update_quorum_height(&mut self, nodes: &Nodes, quorum: &Quorum, at: Ms) {
        let Some(best) = self.find_higher_quorum_height(nodes, quorum, |_| false) else {
            return;
        };
        if self.heights.quorum == 0 {
            self.heights.first_quorum = best;
        }
        self.heights.quorum = best;
        self.heights.quorum_grew = at;
        self.heights.recent.push_back((at, best));
        if self.heights.recent.len() > 256 {
            self.heights.recent.pop_front();
        }
    }

    /// Returns the highest height above the quorum height that a quorum has reached. A node for which `has_every_block`
    /// is true counts at each height that another node has reported.
    fn find_higher_quorum_height(
        &self,
        nodes: &Nodes,
        quorum: &Quorum,
        has_every_block: impl Fn(&NodeTrack) -> bool,
    ) -> Option<u64> {
        let others = nodes.iter().filter(|node| !has_every_block(node));
        let reported = others.map(|node| node.max_height);
        let above: BTreeSet<u64> = reported.filter(|height| *height > self.heights.quorum).collect();
        let has_quorum = |height: &u64| {
            let reached = nodes.indices_where(|i| nodes[i].max_height >= *height || has_every_block(&nodes[i]));
            let mut declared = quorum.safety.declared_quorums.iter();
            can_build_blocks(&self.net, &reached) || declared.any(|quorum| quorum.iter().all(|i| reached.contains(i)))
        };
        above.into_iter().take_while(has_quorum).last()
    }

    /// Stores the validator set that node `i` reported, and updates the voting powers. A set without any voting power
    /// is not stored, because it would freeze the quorum height.
    pub(super) fn on_validator_set(
        &mut self,
        run: &Run,
        nodes: &mut Nodes,
        quorum: &mut Quorum,
        i: usize,
        height: u64,
        powers: &BTreeMap<String, u64>,
    ) {
        nodes[i].zero_power = powers.values().all(|power| *power == 0);
        if nodes[i].zero_power {
            return;
        }
        nodes[i].validators = Some(ReportedValidators {
            height,
            powers: nodes.by_key_holder(powers),
            hash: trialnet_model::hash64(powers),
        });
        // If the mapping of keys to nodes is unknown, the scenario's voting powers apply.
        if run.plan.network.knows_keys() {
            self.update_powers(run, nodes, quorum);
        }
    }

    /// Updates the voting powers from the validator set that most nodes last reported.
    pub(super) fn update_powers(&mut self, run: &Run, nodes: &Nodes, quorum: &mut Quorum) {
        // The number of nodes that report each distinct set, and its report at the greatest height.
        let mut tally: Vec<(usize, &ReportedValidators)> = Vec::new();
        let reporters = nodes.indices_where(|i| !run.plan.is_twin(i));
        for set in reporters.iter().filter_map(|i| nodes[*i].validators.as_ref()) {
            match tally.iter_mut().find(|(_, known)| known.hash == set.hash) {
                Some((count, latest)) => {
                    *count += 1;
                    *latest = std::cmp::max_by_key(*latest, set, |set| set.height);
                }
                None => tally.push((1, set)),
            }
        }
        let Some((_, set)) = tally.into_iter().max_by_key(|(count, set)| (*count, set.height)) else {
            return;
        };
        let mut powers = Vec::from_iter(nodes.chain_nodes().iter().map(|node| set.power_of(&node.name)));
        let sum = |powers: &mut dyn Iterator<Item = &u64>| powers.fold(0, |sum: u64, power| sum.saturating_add(*power));
        let foreign = sum(&mut set.powers.values()).saturating_sub(sum(&mut powers.iter()));
        powers.push(foreign);
        if powers != self.net.powers {
            self.net.powers = powers;
            quorum.is_stale = true;
            self.update_quorum_height(nodes, quorum, run.now);
        }
    }

    /// Whether startup is over, so that a process exit counts as a failure of the chain. Startup is over once the
    /// network is ready, or once the chain has a block and every started node has responded.
    pub(crate) fn is_past_startup(&self, run: &Run, nodes: &Nodes) -> bool {
        let responded = nodes.iter().all(|node| !node.started || node.last.is_some());
        run.ready.is_some() || self.heights.quorum > 0 && responded
    }

    /// Whether a newly started node at `height` has caught up.
    pub(super) fn has_joined(&self, run: &Run, height: u64) -> bool {
        height > 0 && self.heights.quorum.saturating_sub(height) <= run.plan.invariants.max_lag
    }

    /// Returns the latest time at which the quorum height provably had not exceeded `height`; `None` if too few nodes
    /// were observed.
    ///
    /// The proof is a set of nodes, large enough to block a quorum, that were observed without a higher block. A node
    /// whose process has exited counts as observed now.
    pub(crate) fn height_confirmed_until(&self, run: &Run, nodes: &Nodes, quorum: &Quorum, height: u64) -> Option<Ms> {
        let unchanged_until = |(i, node): (usize, &NodeTrack)| {
            let last = node.last.as_ref().map(|observed| observed.sent);
            // A node that exited unobserved may have followed the chain until then.
            let is_recent = |at| run.now.since(at) <= quorum.stall_limit(run);
            let is_dead = node.alive == Some(false) && !node.exited_unobserved.is_some_and(is_recent);
            let until = if is_dead { Some(run.now) } else { last };
            until.filter(|_| self.net.key_power(i) > 0 && node.max_height <= height)
        };
        let by_node: Vec<Option<Ms>> = nodes.iter().enumerate().map(unchanged_until).collect();
        // Keys that belong to no node are not observed, so their votes cannot be relied on.
        let unproven = |until: Ms| nodes.indices_where(|i| by_node[i] < Some(until) && !run.plan.is_twin(i));
        let is_blocked = |until: &Ms| !can_build_blocks(&self.net, &unproven(*until));
        let mut times: Vec<Ms> = by_node.iter().flatten().copied().collect();
        times.sort_unstable();
        times[..times.partition_point(is_blocked)].last().copied()
    }

    /// Returns the quorum height under the assumption that the nodes that are down or do not respond have every block.
    /// Without them, the slowest of the other validators may determine the quorum height, and so would never lag.
    pub(crate) fn assumed_quorum_height(&self, nodes: &Nodes, quorum: &Quorum) -> u64 {
        let is_down_or_unreachable =
            |node: &NodeTrack| node.alive == Some(false) || node.rpc_failure.is_some() && !node.is_disconnected();
        self.find_higher_quorum_height(nodes, quorum, is_down_or_unreachable)
            .unwrap_or(self.heights.quorum)
    }

    /// Returns how many blocks a sample is behind the quorum height at the time of its request.
    pub(crate) fn lag(&self, run: &Run, sample: &Sample) -> u64 {
        self.blocks_behind(run, self.heights.quorum_at(sample.sent), sample.height)
    }

    /// Returns how many blocks a node at `height` is behind `target`. Height 0 means that the node has no block yet, so
    /// the count then starts at the chain's initial height.
    pub(crate) fn blocks_behind(&self, run: &Run, target: u64, height: u64) -> u64 {
        if height > 0 {
            return target.saturating_sub(height);
        }

        let first = run.plan.network.initial_height.or(self.heights.lowest_header);
        target.saturating_sub(first.unwrap_or(self.heights.first_quorum).saturating_sub(1))
    }

    /// Returns an upper bound for any node's height, which may have grown since its last poll.
    pub(super) fn highest_possible_height(&self, run: &Run) -> u64 {
        self.heights.max.saturating_add(run.plan.invariants.max_lag)
    }

    /// Returns the highest final height on a node whose tip is at `height`.
    pub(crate) const fn final_height(&self, height: u64) -> u64 {
        height.saturating_sub(self.finality_depth)
    }

    /// Returns the highest final height on node `i`.
    pub(crate) fn final_height_of(&self, nodes: &Nodes, i: usize) -> u64 {
        let node = &nodes[i];
        (self.final_height(node.max_height)).min(node.finalized.unwrap_or(u64::MAX))
    }

    pub(crate) fn is_final(&self, nodes: &Nodes, i: usize, height: u64) -> bool {
        (self.finality_depth == 0 && nodes[i].finalized.is_none()) || height <= self.final_height_of(nodes, i)
    }

    pub(crate) fn finality_report(&self, run: &Run, nodes: &Nodes) -> Option<FinalityReport> {
        let by_depth = run
            .plan
            .network
            .records_branches()
            .then(|| self.final_height(self.heights.max));
        let reorganized = nodes.iter().filter(|node| node.deepest_reorg > 0);
        Some(FinalityReport {
            head: self.heights.max,
            finalized: self.finality.height.or(by_depth)?,
            reorgs: self.finality.reorgs,
            max_reorg_depth: nodes.iter().map(|node| node.deepest_reorg).max().unwrap_or(0),
            reorg_depths: reorganized
                .map(|node| (node.name.clone(), node.deepest_reorg))
                .collect(),
        })
    }
}
