//! The state of the chain as a whole: its voting powers, its heights, and which blocks are final.

use std::collections::{BTreeSet, VecDeque};

use trialnet_model::quorum::NetworkModel;
use trialnet_model::record::{Header, Sample};
use trialnet_model::{Ms, Plan};

use crate::effects::{can_build_blocks, net_of};
use crate::view::nodes::answers::ReportedValidators;
use crate::view::nodes::{NodeId, NodeTrack, Nodes, to_indices};
use crate::view::quorum::Quorum;
use crate::view::run::Run;

/// How many earlier values of the quorum height are kept.
const RECENT_HEIGHTS: usize = 256;

/// What the responses of all nodes together show about the chain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chain {
    /// The plan's network with the current voting powers.
    net: NetworkModel,
    /// The nodes that sign with a key that has voting power. Only their heights can raise the quorum height.
    voters: Vec<NodeId>,
    /// The number of confirmations after which a block counts as final; 0 with instant finality.
    finality_depth: u64,
    /// The height that a quorum of nodes has reached.
    quorum_height: u64,
    /// When the quorum height last grew.
    quorum_grew: Ms,
    /// The first height that a quorum of nodes was observed to have reached; 0 until then.
    first_quorum_height: u64,
    /// The recent values of the quorum height, as (time reached, height). A delayed response is compared with the
    /// quorum height at the time of its request.
    recent_quorum_heights: VecDeque<(Ms, u64)>,
    /// The highest height that any node has reported.
    max_height: u64,
    /// When `max_height` last grew.
    max_grew: Ms,
    /// The highest finalized height that any node has reported; `None` if the chain reports none.
    finalized_height: Option<u64>,
    /// When `finalized_height` last grew.
    finalized_grew: Ms,
    /// The lowest height whose header any node has reported.
    lowest_header: Option<u64>,
    /// When a validator that the quorum needs last gained a block while it caught up after a fault.
    synced: Ms,
    /// The value of `max_grew` when a trailing validator last gained a block up to the quorum height. If a faster
    /// validator goes down, the quorum height stays the same until the trailing one has reached it, although the chain
    /// grows. Unlike `synced`, this needs no fault, and so counts as progress only while the highest height grows.
    grew_during_catch_up: Ms,
    /// By node index.
    branch_heights: Vec<BranchHeight>,
}

/// A node's progress on its current branch.
#[derive(Clone, Copy, Debug, Default)]
struct BranchHeight {
    /// The node's highest height since it last moved to a shorter branch.
    height: u64,
    /// Just after it did so; 0 if it never has.
    changed: Ms,
}

impl Chain {
    pub(super) fn new(plan: &Plan, nodes: &Nodes) -> Self {
        let mut chain = Self {
            net: net_of(plan),
            finality_depth: trialnet_model::quorum::effects::finality_depth(plan),
            branch_heights: vec![BranchHeight::default(); nodes.iter().len()],
            ..Self::default()
        };
        chain.voters = nodes.ids_where(|node| chain.key_power(node) > 0);
        chain
    }

    pub(crate) const fn net(&self) -> &NetworkModel {
        &self.net
    }

    pub(crate) const fn finality_depth(&self) -> u64 {
        self.finality_depth
    }

    pub(crate) const fn quorum_height(&self) -> u64 {
        self.quorum_height
    }

    pub(crate) const fn quorum_grew(&self) -> Ms {
        self.quorum_grew
    }

    pub(crate) const fn first_quorum_height(&self) -> u64 {
        self.first_quorum_height
    }

    pub(crate) const fn max_height(&self) -> u64 {
        self.max_height
    }

    pub(crate) const fn max_grew(&self) -> Ms {
        self.max_grew
    }

    pub(crate) const fn finalized_height(&self) -> Option<u64> {
        self.finalized_height
    }

    pub(crate) const fn finalized_grew(&self) -> Ms {
        self.finalized_grew
    }

    pub(crate) const fn lowest_header(&self) -> Option<u64> {
        self.lowest_header
    }

    pub(crate) const fn synced(&self) -> Ms {
        self.synced
    }

    /// Returns the voting power of `node`; 0 for a service.
    pub(crate) fn power(&self, nodes: &Nodes, node: NodeId) -> u64 {
        if nodes.is_service(node) {
            0
        } else {
            self.net.powers[node.index()]
        }
    }

    /// Returns the voting power of the key that `node` signs with.
    fn key_power(&self, node: NodeId) -> u64 {
        self.net.key_power(node.index())
    }

    /// Returns when the chain last made progress: it committed a block, or a validator that it needs synced one.
    pub(crate) fn progressed(&self) -> Ms {
        self.quorum_grew.max(self.synced).max(self.grew_during_catch_up)
    }

    /// Returns the quorum height at the time `moment`, or the oldest stored one if `moment` is earlier than that.
    pub(crate) fn quorum_height_at(&self, moment: Ms) -> u64 {
        let recent = &self.recent_quorum_heights;
        let before = recent.iter().rev().find(|(at, _)| *at <= moment);
        before
            .or(recent.front())
            .map_or(self.quorum_height, |(_, height)| *height)
    }

    /// Returns the quorum height that was observed next after `height`, or else the following height.
    pub(crate) fn quorum_height_after(&self, height: u64) -> u64 {
        let observed = self.recent_quorum_heights.iter().map(|(_, height)| *height);
        let next = observed.skip_while(|other| *other != height).nth(1);
        next.unwrap_or(height.saturating_add(1))
    }

    pub(super) fn on_headers(&mut self, headers: &[Header]) {
        let heights = headers.iter().map(|header| header.height).filter(|height| *height > 0);
        self.lowest_header = heights.chain(self.lowest_header).min();
    }

    /// Applies the latest sample of `node`, which `nodes` already has.
    pub(super) fn on_sample(&mut self, run: &Run, nodes: &Nodes, quorum: &Quorum, node: NodeId, sample: &Sample) {
        if sample.finalized > self.finalized_height {
            self.finalized_height = sample.finalized;
            self.finalized_grew = sample.sent;
        }
        self.track_branch(run, quorum, node, sample);
        let polls = nodes[node].polls();
        // The rest applies only to a sample that has raised the node's highest height.
        if polls.grew() != sample.sent || polls.max_height() != sample.height {
            return;
        }
        if sample.height > self.max_height {
            self.max_height = sample.height;
            self.max_grew = sample.sent;
        }
        if self.key_power(node) == 0 {
            return;
        }
        if sample.height > self.quorum_height {
            self.update_quorum_height(nodes, quorum, sample.sent);
        } else {
            self.grew_during_catch_up = self.max_grew;
        }
    }

    /// Tracks progress of `node` below the quorum height. After a reorganization, or if the nodes of the longest
    /// branch are down, new blocks repeat earlier heights. After a fault, a validator may have to sync before it votes.
    fn track_branch(&mut self, run: &Run, quorum: &Quorum, node: NodeId, sample: &Sample) {
        let branch = &mut self.branch_heights[node.index()];
        // Heights may repeat only once per new block or fault, so that a head that alternates is not progress.
        let may_change_branch = branch.changed <= self.max_grew.max(quorum.liveness().since);
        if sample.height < branch.height && may_change_branch {
            branch.height = sample.height;
            branch.changed = run.now() + Ms(1);
        }
        if sample.height <= branch.height {
            return;
        }
        branch.height = sample.height;
        if self.net.consensus.builds_without_quorum() || self.net.consensus.can_diverge() {
            self.quorum_grew = self.quorum_grew.max(sample.sent);
        } else if quorum.liveness().needs_recovering_nodes
            && self.key_power(node) > 0
            && sample.height <= self.quorum_height
        {
            self.synced = sample.sent;
        }
    }

    /// Recomputes the highest height that a quorum of nodes has reached. A node that is down counts with its last
    /// height.
    fn update_quorum_height(&mut self, nodes: &Nodes, quorum: &Quorum, at: Ms) {
        let voters = self.voters.iter().map(|node| nodes[*node].polls().max_height());
        let Some(best) = self.find_higher_quorum_height(nodes, quorum, voters, |_| false) else {
            return;
        };
        if self.quorum_height == 0 {
            self.first_quorum_height = best;
        }
        self.quorum_height = best;
        self.quorum_grew = at;
        self.recent_quorum_heights.push_back((at, best));
        if self.recent_quorum_heights.len() > RECENT_HEIGHTS {
            self.recent_quorum_heights.pop_front();
        }
    }

    /// Returns the highest of `heights` above the quorum height that a quorum has reached. A node for which
    /// `has_every_block` is true counts at each of them.
    fn find_higher_quorum_height(
        &self,
        nodes: &Nodes,
        quorum: &Quorum,
        heights: impl Iterator<Item = u64>,
        has_every_block: impl Fn(&NodeTrack) -> bool,
    ) -> Option<u64> {
        let above: BTreeSet<u64> = heights.filter(|height| *height > self.quorum_height).collect();
        let mut best = None;
        for height in above {
            let reached = self.voters.iter().filter(|node| {
                let track = &nodes[**node];
                track.polls().max_height() >= height || has_every_block(track)
            });
            // No more nodes have reached any greater height.
            if !self.is_quorum(quorum, &to_indices::<Vec<_>>(reached)) {
                break;
            }
            best = Some(height);
        }
        best
    }

    /// Whether the nodes with these indices can build blocks, by the calculation or because a step declares so.
    fn is_quorum(&self, quorum: &Quorum, indices: &[usize]) -> bool {
        let mut declared = quorum.safety().declared_quorums.iter();
        can_build_blocks(&self.net, indices)
            || declared.any(|members| members.iter().all(|node| indices.contains(node)))
    }

    /// Updates the voting powers from the validator set that most nodes last reported.
    pub(super) fn update_powers(&mut self, run: &Run, nodes: &Nodes, quorum: &Quorum) {
        let Some(set) = find_prevailing_set(nodes) else {
            return;
        };
        let mut powers: Vec<u64> = nodes
            .chain_nodes()
            .iter()
            .map(|node| set.power_of(node.name()))
            .collect();
        // Keys that belong to no node count toward the total, as one further validator.
        let total = set.powers.values().copied().fold(0, u64::saturating_add);
        let of_nodes = powers.iter().copied().fold(0, u64::saturating_add);
        powers.push(total.saturating_sub(of_nodes));
        if powers != self.net.powers {
            self.net.powers = powers;
            self.voters = nodes.ids_where(|node| self.key_power(node) > 0);
            self.update_quorum_height(nodes, quorum, run.now());
        }
    }

    /// Whether startup is over, so that a process exit counts as a failure of the chain. Startup is over once the
    /// network is ready, or once the chain has a block and every started node has responded.
    pub(crate) fn is_past_startup(&self, run: &Run, nodes: &Nodes) -> bool {
        let responded = nodes
            .iter()
            .all(|node| !node.started() || node.polls().last().is_some());
        run.ready().is_some() || (self.quorum_height > 0 && responded)
    }

    /// Whether a newly started node at `height` has caught up.
    pub(super) fn has_joined(&self, run: &Run, height: u64) -> bool {
        height > 0 && self.quorum_height.saturating_sub(height) <= run.plan().invariants.max_lag
    }

    /// Returns the latest time at which the quorum height provably had not exceeded `height`; `None` if too few nodes
    /// were observed.
    ///
    /// The proof is a set of nodes, large enough to block a quorum, that were observed without a higher block. A node
    /// whose process has exited counts as observed now, and so does a paused one if no node has a higher block.
    pub(crate) fn height_confirmed_until(&self, run: &Run, nodes: &Nodes, quorum: &Quorum, height: u64) -> Option<Ms> {
        let confirmations: Vec<(NodeId, Option<Ms>)> = self
            .voters
            .iter()
            .map(|node| (*node, self.node_confirmed_until(run, quorum, &nodes[*node], height)))
            .collect();
        let mut times: Vec<Ms> = confirmations.iter().filter_map(|(_, until)| *until).collect();
        times.sort_unstable();
        // The later the time, the fewer nodes confirm it, so the proven times come first.
        let proven = times.partition_point(|time| {
            // Keys that belong to no node are not observed, so their votes cannot be relied on.
            let unconfirmed: Vec<usize> = confirmations
                .iter()
                .filter(|(node, until)| *until < Some(*time) && !nodes[*node].is_started_by_fault())
                .map(|(node, _)| node.index())
                .collect();
            !can_build_blocks(&self.net, &unconfirmed)
        });
        times[..proven].last().copied()
    }

    /// Returns the latest time at which `node` provably had no block above `height`.
    fn node_confirmed_until(&self, run: &Run, quorum: &Quorum, node: &NodeTrack, height: u64) -> Option<Ms> {
        if node.polls().max_height() > height {
            return None;
        }
        let process = node.process();
        // A node that exited unobserved may have followed the chain until then.
        let may_have_followed = process
            .exited_unobserved()
            .is_some_and(|at| run.now().since(at) <= quorum.stall_limit(run));
        if process.has_exited() && !may_have_followed {
            return Some(run.now());
        }
        let is_paused = process.alive() == Some(true) && quorum.safety().stopped.contains(&node.id());
        if is_paused && height >= self.max_height {
            return Some(run.now());
        }
        node.polls().last().map(|sample| sample.sent)
    }

    /// Returns the quorum height under the assumption that the nodes that are down or do not respond have every block.
    /// Without them, the slowest of the other validators may determine the quorum height, and so would never lag.
    pub(crate) fn assumed_quorum_height(&self, nodes: &Nodes, quorum: &Quorum) -> u64 {
        let others = nodes.iter().filter(|node| !is_down_or_unreachable(node));
        let heights = others.map(|node| node.polls().max_height());
        self.find_higher_quorum_height(nodes, quorum, heights, is_down_or_unreachable)
            .unwrap_or(self.quorum_height)
    }

    /// Returns how many blocks a sample is behind the quorum height at the time of its request.
    pub(crate) fn lag(&self, run: &Run, sample: &Sample) -> u64 {
        self.blocks_behind(run, self.quorum_height_at(sample.sent), sample.height)
    }

    /// Returns how many blocks a node at `height` is behind `target`. Height 0 means that the node has no block yet, so
    /// the count then starts at the chain's initial height.
    pub(crate) fn blocks_behind(&self, run: &Run, target: u64, height: u64) -> u64 {
        if height > 0 {
            return target.saturating_sub(height);
        }

        let first = run.plan().network.initial_height.or(self.lowest_header);
        target.saturating_sub(first.unwrap_or(self.first_quorum_height).saturating_sub(1))
    }

    /// Returns an upper bound for any node's height, which may have grown since its last poll.
    pub(super) fn highest_possible_height(&self, run: &Run) -> u64 {
        self.max_height.saturating_add(run.plan().invariants.max_lag)
    }

    /// Returns the highest final height on a node whose tip is at `height`.
    pub(crate) const fn final_height(&self, height: u64) -> u64 {
        height.saturating_sub(self.finality_depth)
    }

    /// Returns the highest final height on `node`.
    pub(crate) fn final_height_of(&self, nodes: &Nodes, node: NodeId) -> u64 {
        let polls = nodes[node].polls();
        let by_depth = self.final_height(polls.max_height());
        polls.finalized().map_or(by_depth, |finalized| by_depth.min(finalized))
    }

    pub(crate) fn is_final(&self, nodes: &Nodes, node: NodeId, height: u64) -> bool {
        // With instant finality, a block is final even before a status poll has shown it.
        let has_instant_finality = self.finality_depth == 0 && nodes[node].polls().finalized().is_none();
        has_instant_finality || height <= self.final_height_of(nodes, node)
    }
}

/// Returns the validator set that most nodes last reported. In a tie, the one at the greater height prevails.
fn find_prevailing_set(nodes: &Nodes) -> Option<&ReportedValidators> {
    // The number of nodes that report each distinct set, and its report at the greatest height.
    let mut tally: Vec<(usize, &ReportedValidators)> = Vec::new();
    for set in nodes.permanent().filter_map(|node| node.answers().validators()) {
        match tally.iter_mut().find(|(_, known)| known.hash == set.hash) {
            Some((count, latest)) => {
                *count += 1;
                *latest = std::cmp::max_by_key(*latest, set, |set| set.height);
            }
            None => tally.push((1, set)),
        }
    }
    let (_, set) = tally.into_iter().max_by_key(|(count, set)| (*count, set.height))?;
    Some(set)
}

/// Whether `node` has exited, or fails its polls for a reason other than trialnet's connection to it.
fn is_down_or_unreachable(node: &NodeTrack) -> bool {
    node.process().has_exited() || (node.polls().rpc_failure().is_some() && !node.is_disconnected())
}
