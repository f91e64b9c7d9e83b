//! Quorum calculations, used by scenario validation, random target selection (`pick`), disruption budgets, upgrades
//! and the judge.
//!
//! All functions are pure: nodes are indices, voting powers are integers, and fault effects are sets. Nodes relay
//! messages, so a quorum is measured per *connected component*: a set of online nodes that reach each other over uncut
//! links, directly or through other nodes. A validator is a key: its power counts once in each component with a node
//! that signs with it. Unless nodes share a key, at most one component holds a quorum of a BFT, Clique or Raft chain.

pub mod effects;
mod fraction;
mod pick;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

pub use self::fraction::QuorumFraction;
pub use self::pick::{Pick, PickError, pick};
use crate::Ms;

/// The quorum rule of a chain's consensus protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConsensusModel {
    /// BFT: more than two thirds of the voting power.
    #[default]
    Bft,
    /// Clique (proof of authority): more than half of the sealers (the nodes with power above 0), with one vote each.
    Clique,
    /// Raft: a majority of the members, with one vote each. Members are the nodes with power above 0.
    Raft,
    /// Longest chain: a single block producer is enough to make progress.
    LongestChain {
        /// The number of confirmations after which a block is final.
        depth: u64,
    },
    /// Gasper (Ethereum's proof of stake), which has two thresholds. Any share of the stake builds blocks, in that
    /// share of the slots; finalizing them takes two thirds of the stake.
    ///
    /// The quorum is the one that finalizes. [`Self::for_blocks`] gives the rule for building blocks.
    Gasper {
        /// The length of an epoch, in slots of one block time. The finalized height grows once per epoch.
        slots_per_epoch: u64,
    },
    /// The scenario does not specify the consensus protocol.
    ///
    /// Progress is then required only while no fault affects a voting node or cuts a link. The greatest height of any
    /// node counts as the chain's height.
    Unknown,
}

impl ConsensusModel {
    /// Returns whether each voting node has one vote, regardless of its power.
    #[must_use]
    pub fn has_equal_votes(self) -> bool {
        !matches!(self, Self::Bft | Self::Gasper { .. })
    }

    /// Returns whether the chain keeps building blocks without a quorum, which it needs only to finalize them.
    #[must_use]
    pub const fn builds_without_quorum(self) -> bool {
        matches!(self, Self::Gasper { .. })
    }

    /// Returns whether separated nodes may build different branches of any length, as with proof of work.
    #[must_use]
    pub const fn can_diverge(self) -> bool {
        matches!(self, Self::LongestChain { depth: 1.. })
    }

    /// Returns the model whose quorum is enough to build blocks, whether or not they are finalized.
    #[must_use]
    pub const fn for_blocks(self) -> Self {
        match self {
            Self::Gasper { .. } => Self::LongestChain { depth: 0 },
            other => other,
        }
    }

    /// Returns the number of confirmations that make a block final; 0 if finality is instant or the nodes report it.
    /// `voting` is the number of voting nodes.
    ///
    /// Clique follows the heaviest branch, and a block weighs 2 if its sealer is in turn and otherwise 1 (EIP-225). Of
    /// n sealers, a minority can seal ⌊n/2⌋ blocks, which can replace twice as many of the majority. One more
    /// confirmation allows for the block that a sealer publishes while it changes its branch.
    #[must_use]
    pub fn finality_depth(self, voting: usize) -> u64 {
        match self {
            Self::Bft | Self::Raft | Self::Gasper { .. } | Self::Unknown => 0,
            Self::Clique => voting as u64 / 2 * 2 + 1,
            Self::LongestChain { depth } => depth,
        }
    }

    /// Returns by how many blocks a reorg can lower a node's height, on a chain with this [`Self::finality_depth`].
    #[must_use]
    pub const fn max_height_decrease(self, finality_depth: u64) -> u64 {
        match self {
            // One block replaces at most two.
            Self::Clique => finality_depth / 2,
            _ => finality_depth.saturating_sub(1),
        }
    }

    /// Returns how many blocks may still appear after the chain has lost its quorum. `voting` is the number of voting
    /// nodes.
    ///
    /// Such blocks result from votes that were already sent or, on Clique, are signed by the remaining minority.
    #[must_use]
    pub fn max_trailing_blocks(self, voting: usize) -> u64 {
        match self {
            Self::Bft | Self::Raft | Self::Gasper { .. } | Self::Unknown => 1,
            Self::Clique => voting as u64 / 2 + 1,
            Self::LongestChain { depth } => depth,
        }
    }
}

/// The liveness expected of a chain under a set of fault effects, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExpectedLiveness {
    /// The chain cannot make progress.
    MustHalt,
    /// The chain may either make progress or halt.
    Undetermined,
    /// The chain must make progress.
    MustProgress,
}

/// The properties of a network that quorum calculations need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkModel {
    /// The quorum rule of the chain's consensus protocol.
    pub consensus: ConsensusModel,
    /// Voting power by node index; 0 for non-voting nodes. Nodes that are down still count toward the total.
    pub powers: Vec<u64>,
    /// The undirected peer links, as pairs of node indices with the lower first. Every online node relays messages.
    pub links: BTreeSet<(usize, usize)>,
    /// The validator whose key each [double signer](crate::Node::double_signs_as) has, by the double signer's index.
    /// Such a node is down except under [`Effect::DoubleSigning`].
    pub double_signers: BTreeMap<usize, usize>,
    /// The validator that each node with `signs_for` signs for, by node index. Such a node is honest.
    pub signs_for: BTreeMap<usize, usize>,
    /// The quorum, if it differs from the default of `consensus`.
    pub quorum: Option<QuorumFraction>,
}

impl NetworkModel {
    /// Returns the validator whose key `node` signs with. Most nodes sign for themselves.
    #[must_use]
    pub fn validator_of(&self, node: usize) -> usize {
        let other = self.double_signers.get(&node).or_else(|| self.signs_for.get(&node));
        other.copied().unwrap_or(node)
    }

    /// Returns the voting power of the key that `node` signs with.
    #[must_use]
    pub fn key_power(&self, node: usize) -> u64 {
        self.powers.get(self.validator_of(node)).copied().unwrap_or(0)
    }

    /// Returns the voting power that `nodes` can sign with together.
    #[must_use]
    pub fn power_of(&self, nodes: &[usize]) -> u128 {
        self.signers(nodes).map(|node| u128::from(self.key_power(node))).sum()
    }

    /// Returns the validators that `nodes` sign for, each once.
    pub fn signers<'a>(&'a self, nodes: &'a [usize]) -> impl Iterator<Item = usize> + 'a {
        let mut represented = BTreeSet::new();
        nodes.iter().filter_map(move |&node| {
            let validator = self.validator_of(node);
            let counts = validator == node || (!nodes.contains(&validator) && represented.insert(validator));
            counts.then_some(validator)
        })
    }

    /// Returns whether another node may sign with the same key as `node`.
    fn shares_key(&self, node: usize) -> bool {
        let mut shared = self.double_signers.values().chain(self.signs_for.values());
        shared.contains(&self.validator_of(node))
    }
}

/// The effect of a fault on the quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// These nodes are down or unresponsive.
    Down(BTreeSet<usize>),
    /// `count` of the nodes in `among` are down, but it is not known which: for example, a fault targets the leader.
    SomeDown {
        /// The candidate nodes.
        among: BTreeSet<usize>,
        /// The number of candidates that are down.
        count: usize,
    },
    /// These links (lower index first) drop all traffic.
    Cut(BTreeSet<(usize, usize)>),
    /// These nodes may behave arbitrarily and drop the messages that they should relay. Their votes cannot be relied
    /// on.
    Byzantine(BTreeSet<usize>),
    /// The double signers of these validators run. Both nodes with a key count as Byzantine, and each can vote on its
    /// own side of a partition.
    DoubleSigning(BTreeSet<usize>),
}

/// The result of a quorum calculation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumAnalysis {
    /// Whether the chain must make progress, must halt, or may do either.
    pub liveness: ExpectedLiveness,
    /// The calculation as text, for example `30 of 40 voting power online (27 needed)`.
    pub explanation: String,
}

/// Evaluates the liveness of a network while all `effects` are active.
///
/// The chain must make progress if some connected group of honest nodes holds a quorum, whatever the Byzantine nodes do
/// and whichever candidates of an [`Effect::SomeDown`] are down. It must halt if no group can hold a quorum. If there
/// are too many combinations of failures to try (on a large, sparse graph), the result is approximated: it may then be
/// *undetermined* although an exact search would have decided it.
#[must_use]
pub fn evaluate(net: &NetworkModel, effects: &[Effect]) -> QuorumAnalysis {
    if net.consensus == ConsensusModel::Unknown {
        return evaluate_unknown(net, effects);
    }
    let rule = QuorumRule::new(net);
    let state = NetworkState::new(net, effects);
    let range = state.power_range(&rule);
    let liveness = range.liveness(&rule);
    QuorumAnalysis {
        liveness,
        explanation: explain(&rule, &state, range, liveness),
    }
}

/// Evaluates `effects` against the budget of a chaos schedule, which keeps a quorum of validators connected. A
/// validator counts even if it has a double signer, or no partition could show the two nodes to different honest
/// nodes.
#[must_use]
pub fn evaluate_budget(net: &NetworkModel, effects: &[Effect]) -> QuorumAnalysis {
    let others = effects
        .iter()
        .filter(|effect| !matches!(effect, Effect::DoubleSigning(_)));
    evaluate(net, &others.cloned().collect_vec())
}

/// Returns whether the consensus protocol guarantees safety although the validators `byzantine` sign conflicting votes.
#[must_use]
pub fn tolerates_byzantine(net: &NetworkModel, byzantine: &[usize]) -> bool {
    let rule = QuorumRule::new(net);
    rule.is_safe_with(rule.weight_of(byzantine))
}

/// Returns whether `nodes` together can sign with enough voting power for a quorum. Ignores the topology.
#[must_use]
pub fn holds_quorum(net: &NetworkModel, nodes: &[usize]) -> bool {
    let rule = QuorumRule::new(net);
    let weight = rule.weight_of(nodes);
    match net.consensus {
        // Exactly two thirds of the stake can finalize, although that cannot be required.
        ConsensusModel::Gasper { .. } => 3 * weight >= 2 * rule.total,
        ConsensusModel::Unknown => weight > 0,
        _ => weight >= rule.threshold,
    }
}

/// Returns the groups of nodes that are up and can reach one another while all `effects` are active.
#[must_use]
pub fn connected_components(net: &NetworkModel, effects: &[Effect]) -> Vec<Vec<usize>> {
    let state = NetworkState::new(net, effects);
    state.components(&|node| state.up[node])
}

/// Returns how long the chain needs for the blocks that take `time` with every validator online, while all `effects`
/// are active. It assumes that offline validators leave their slots empty. `None` if no validator may be left.
#[must_use]
pub fn time_at_reduced_pace(net: &NetworkModel, effects: &[Effect], time: Ms) -> Option<Ms> {
    let rule = QuorumRule::new(net);
    let online = NetworkState::new(net, effects).power_range(&rule).worst;
    let scaled = u128::from(time.0).saturating_mul(rule.total).checked_div(online)?;
    Some(Ms(u64::try_from(scaled).unwrap_or(u64::MAX)))
}

/// Evaluates a network whose consensus model is unknown.
fn evaluate_unknown(net: &NetworkModel, effects: &[Effect]) -> QuorumAnalysis {
    let vote = |nodes: &BTreeSet<usize>| nodes.iter().any(|node| net.key_power(*node) > 0);
    let harmless = |effect: &Effect| match effect {
        Effect::Down(nodes) | Effect::Byzantine(nodes) | Effect::DoubleSigning(nodes) => !vote(nodes),
        Effect::SomeDown { among, count } => *count == 0 || !vote(among),
        Effect::Cut(links) => links.is_empty(),
    };
    let (liveness, explanation) = match effects.iter().all(harmless) {
        true => (ExpectedLiveness::MustProgress, "all voting nodes online".to_owned()),
        false => (ExpectedLiveness::Undetermined, UNKNOWN_MODEL.to_owned()),
    };
    QuorumAnalysis { liveness, explanation }
}

/// The explanation for a network whose consensus model is unknown.
const UNKNOWN_MODEL: &str = "the chain's consensus model is not specified";

/// Returns how many of the nodes in `present` can fail at once, in the worst case (highest power first), while the rest
/// still hold a quorum of the whole network. Returns `None` if `present` holds no quorum. Ignores the topology.
#[must_use]
pub fn fault_tolerance(net: &NetworkModel, present: &[usize]) -> Option<usize> {
    let rule = QuorumRule::new(net);
    let spare = rule.weight_of(present).checked_sub(rule.threshold)?;
    let weights = net.signers(present).map(|node| u128::from(rule.weights[node]));
    let strongest_first = weights.filter(|weight| *weight > 0).sorted().rev();
    let failures = strongest_first.scan(spare, |spare, weight| {
        *spare = spare.checked_sub(weight)?;
        Some(())
    });
    Some(failures.count())
}

impl fmt::Display for ExpectedLiveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::MustProgress => "must make progress",
            Self::MustHalt => "must halt",
            Self::Undetermined => "undetermined",
        })
    }
}

/// The voting weight of each node, and the total weight that a quorum needs. Sums are `u128` to avoid overflow.
struct QuorumRule<'a> {
    net: &'a NetworkModel,
    consensus: ConsensusModel,
    /// The vote weight of each node.
    weights: Vec<u64>,
    /// The voting weight of all nodes together.
    total: u128,
    /// The smallest total weight that is a quorum.
    threshold: u128,
}

impl<'a> QuorumRule<'a> {
    fn new(net: &'a NetworkModel) -> Self {
        let one_each = net.consensus.has_equal_votes();
        let weights: Vec<u64> = net
            .powers
            .iter()
            .map(|power| if one_each { (*power).min(1) } else { *power })
            .collect();
        let total: u128 = weights.iter().map(|weight| u128::from(*weight)).sum();
        let threshold = match net.consensus {
            ConsensusModel::Bft | ConsensusModel::Gasper { .. } => 2 * total / 3 + 1,
            ConsensusModel::Clique | ConsensusModel::Raft => total / 2 + 1,
            ConsensusModel::LongestChain { .. } => 1,
            ConsensusModel::Unknown => total,
        };
        Self {
            net,
            consensus: net.consensus,
            weights,
            total,
            threshold: net.quorum.map_or(threshold, |fraction| fraction.threshold(total)),
        }
    }

    fn weight_of(&self, nodes: &[usize]) -> u128 {
        let weights = self.net.signers(nodes).filter_map(|node| self.weights.get(node));
        weights.map(|weight| u128::from(*weight)).sum()
    }

    /// Returns the weight of the key that `node` signs with.
    fn key_weight(&self, node: usize) -> u128 {
        self.weights[self.net.validator_of(node)].into()
    }

    /// Returns the least weight that any two quorums have in common.
    const fn overlap(&self) -> u128 {
        (2 * self.threshold).saturating_sub(self.total)
    }

    /// Returns whether any two quorums share an honest validator, if validators of this weight are Byzantine.
    const fn is_safe_with(&self, byzantine: u128) -> bool {
        let is_below_limit = match self.net.quorum {
            Some(_) => byzantine < self.overlap(),
            None => 3 * byzantine < self.total,
        };
        matches!(self.consensus, ConsensusModel::Bft | ConsensusModel::Gasper { .. }) && is_below_limit
    }

    /// Names the Byzantine weight from which safety is no longer guaranteed.
    const fn safety_limit_name(&self) -> &'static str {
        match self.net.quorum {
            Some(_) => "the overlap of two quorums",
            None => "one third",
        }
    }

    /// Describes `sum` relative to the quorum threshold, for example `30 of 40 voting power online (27 needed)`.
    fn describe(&self, sum: u128) -> String {
        let Self { total, threshold, .. } = self;
        let unit = match self.consensus {
            _ if *total == 0 => return "no voting nodes".into(),
            ConsensusModel::Bft => "voting power",
            ConsensusModel::Clique => "sealers",
            ConsensusModel::Raft => "members",
            ConsensusModel::LongestChain { .. } => "block producers",
            ConsensusModel::Gasper { .. } => {
                return format!("{sum} of {total} stake online ({threshold} needed to finalize)");
            }
            ConsensusModel::Unknown => return UNKNOWN_MODEL.into(),
        };
        format!("{sum} of {total} {unit} online ({threshold} needed)")
    }
}

/// Formats `number / 3` with at most one decimal.
fn format_third(number: u128) -> String {
    let whole = number / 3;
    match number % 3 {
        0 => whole.to_string(),
        1 => format!("{whole}.3"),
        _ => format!("{whole}.7"),
    }
}

/// The nodes and links of a network that remain usable under a set of fault [`Effect`]s.
struct NetworkState {
    neighbors: Vec<Vec<usize>>,
    up: Vec<bool>,
    byzantine: Vec<bool>,
    /// For each [`Effect::SomeDown`], the nodes that may be down, and how many of them are.
    uncertain: Vec<(Vec<usize>, usize)>,
    weights: Vec<u64>,
}

/// The voting power of the strongest group of connected nodes, in the worst and the best case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PowerRange {
    worst: u128,
    best: u128,
    /// Whether the consensus protocol tolerates the Byzantine nodes that are online; Raft tolerates none.
    tolerated: bool,
}

impl PowerRange {
    fn liveness(self, rule: &QuorumRule<'_>) -> ExpectedLiveness {
        // Exactly two thirds of the stake can finalize, but only in an epoch in which no vote is late.
        let is_borderline = rule.consensus.builds_without_quorum() && self.best > 0 && 3 * self.best == 2 * rule.total;
        if self.best < rule.threshold && !is_borderline {
            ExpectedLiveness::MustHalt
        } else if self.worst >= rule.threshold && self.tolerated {
            ExpectedLiveness::MustProgress
        } else {
            ExpectedLiveness::Undetermined
        }
    }
}

/// The most nodes and links that may be visited to try every combination of node failures. If more would be needed, the
/// quorum analysis computes bounds instead of an exact result.
const SEARCH_BUDGET: usize = 20_000_000;

impl NetworkState {
    fn new(net: &NetworkModel, effects: &[Effect]) -> Self {
        let nodes = net.powers.len();
        let mut state = Self {
            neighbors: vec![Vec::new(); nodes],
            up: vec![true; nodes],
            byzantine: vec![false; nodes],
            uncertain: Vec::new(),
            weights: QuorumRule::new(net).weights,
        };
        for (&signer, validator) in &net.double_signers {
            state.byzantine[signer] = true;
            state.up[signer] = effects
                .iter()
                .any(|effect| matches!(effect, Effect::DoubleSigning(set) if set.contains(validator)));
        }
        let mut cuts = Vec::new();
        for effect in effects {
            match effect {
                Effect::Down(set) => set.iter().for_each(|node| state.up[*node] = false),
                Effect::Byzantine(set) | Effect::DoubleSigning(set) => {
                    set.iter().for_each(|node| state.byzantine[*node] = true)
                }
                Effect::Cut(links) => cuts.push(links),
                Effect::SomeDown { among, count } => {
                    let among: Vec<usize> = among.iter().copied().collect();
                    let count = (*count).min(among.len());
                    state.uncertain.push((among, count));
                }
            }
        }
        for link in &net.links {
            let (a, b) = *link;
            if !cuts.iter().any(|cut| cut.contains(link)) {
                state.neighbors[a].push(b);
                state.neighbors[b].push(a);
            }
        }
        state
    }

    /// Returns the connected components of the nodes for which `include` is true.
    fn components(&self, include: &dyn Fn(usize) -> bool) -> Vec<Vec<usize>> {
        let mut visited = vec![false; self.up.len()];
        let mut components = Vec::new();
        for start in 0..self.up.len() {
            if visited[start] || !include(start) {
                continue;
            }
            visited[start] = true;
            let mut component = vec![start];
            let mut next = 0;
            while let Some(&node) = component.get(next) {
                next += 1;
                for &other in &self.neighbors[node] {
                    if !visited[other] && include(other) {
                        visited[other] = true;
                        component.push(other);
                    }
                }
            }
            components.push(component);
        }
        components
    }

    fn power_range(&self, rule: &QuorumRule<'_>) -> PowerRange {
        if self.uncertain.is_empty() {
            return self.exact_range(rule, &self.mask(&[]));
        }
        let bounds = self.bounds(rule);
        let decided = bounds.liveness(rule) != ExpectedLiveness::Undetermined;
        let possibilities = self
            .uncertain
            .iter()
            .map(|(among, count)| combinations(among.len(), *count));
        let work = possibilities.fold(self.cost(), usize::saturating_mul);
        if decided || work > SEARCH_BUDGET {
            return bounds;
        }
        let mut range = PowerRange {
            worst: u128::MAX,
            best: 0,
            tolerated: true,
        };
        let choices = self.uncertain.iter().map(|(among, count)| subsets(among, *count));
        for lost in choices.multi_cartesian_product() {
            let exact = self.exact_range(rule, &self.mask(&lost.concat()));
            range.worst = range.worst.min(exact.worst);
            range.best = range.best.max(exact.best);
            range.tolerated &= exact.tolerated;
        }
        range
    }

    /// Returns the voting power of the strongest group of connected nodes if the nodes flagged in `lost` are also down.
    fn exact_range(&self, rule: &QuorumRule<'_>, lost: &[bool]) -> PowerRange {
        let greatest = |in_play: &dyn Fn(usize) -> bool| {
            let components = self.components(in_play);
            components.iter().map(|nodes| rule.weight_of(nodes)).max().unwrap_or(0)
        };
        PowerRange {
            worst: greatest(&|node| self.up[node] && !lost[node] && !self.byzantine[node]),
            best: greatest(&|node| self.up[node] && !lost[node]),
            tolerated: rule.consensus != ConsensusModel::Raft || self.byzantine_power(lost) == 0,
        }
    }

    /// Estimates the voting power of the strongest group of connected nodes without trying every combination of
    /// failures.
    ///
    /// The worst case assumes that the strongest candidates of each [`Effect::SomeDown`] fail; the best case, the
    /// weakest.
    fn bounds(&self, rule: &QuorumRule<'_>) -> PowerRange {
        let uncertain: usize = self.uncertain.iter().map(|(_, count)| *count).sum();
        let at_worst = self
            .components(&|node| self.up[node] && !self.byzantine[node])
            .into_iter()
            .map(|component| {
                if !self.component_stays_connected(&component, uncertain) {
                    return 0;
                }
                let losses = self.uncertain.iter().map(|(among, count)| {
                    let inside = self.sorted_weights(&component, among, |node| rule.key_weight(node));
                    inside.iter().rev().take(*count).sum::<u128>()
                });
                let loss: u128 = losses.sum();
                rule.weight_of(&component).saturating_sub(loss)
            });
        // The loss of a node may cost nothing if another node signs with the same key.
        let certain_loss = |node| match rule.net.shares_key(node) {
            true => 0,
            false => rule.key_weight(node),
        };
        let at_best = self.components(&|node| self.up[node]).into_iter().map(|component| {
            let losses = self.uncertain.iter().map(|(among, count)| {
                let inside = self.sorted_weights(&component, among, certain_loss);
                let outside = among.len() - inside.len();
                inside.iter().take(count.saturating_sub(outside)).sum::<u128>()
            });
            rule.weight_of(&component) - losses.max().unwrap_or(0)
        });
        PowerRange {
            worst: at_worst.max().unwrap_or(0),
            best: at_best.max().unwrap_or(0),
            tolerated: rule.consensus != ConsensusModel::Raft || self.byzantine_power(&self.mask(&[])) == 0,
        }
    }

    /// Returns the `weight` of each node that is in both `component` and `among`, in ascending order.
    fn sorted_weights(&self, component: &[usize], among: &[usize], weight: impl Fn(usize) -> u128) -> Vec<u128> {
        let component = self.mask(component);
        let inside = among.iter().copied().filter(|node| component[*node]);
        inside.map(weight).sorted().collect()
    }

    /// Returns whether no group of connected nodes can be split by `losses` node failures; `false` if unsure.
    fn stays_connected(&self, losses: usize) -> bool {
        let components = self.components(&|node| self.up[node]);
        components
            .iter()
            .all(|component| self.component_stays_connected(component, losses))
    }

    /// Returns whether `component` is guaranteed to stay connected after any `losses` node failures.
    ///
    /// A graph of n nodes with minimum degree at least (n + k − 2)/2 is k-connected (Chartrand and Harary, 1968), so it
    /// survives k − 1 failures.
    fn component_stays_connected(&self, component: &[usize], losses: usize) -> bool {
        let losses = losses.min(component.len().saturating_sub(1));
        let inside = self.mask(component);
        let neighbours = |node: &usize| self.neighbors[*node].iter().filter(|other| inside[**other]).count();
        let fewest = component.iter().map(neighbours).min();
        fewest.is_none_or(|fewest| 2 * fewest + 1 >= component.len() + losses)
    }

    /// Converts a list of nodes to one flag per node index.
    fn mask(&self, nodes: &[usize]) -> Vec<bool> {
        let mut mask = vec![false; self.up.len()];
        nodes.iter().for_each(|node| mask[*node] = true);
        mask
    }

    /// Returns the total power of the Byzantine nodes that are online and not in `lost`.
    fn byzantine_power(&self, lost: &[bool]) -> u128 {
        let byzantine = (0..self.up.len()).filter(|node| self.up[*node] && !lost[*node] && self.byzantine[*node]);
        byzantine.map(|node| u128::from(self.weights[node])).sum()
    }

    /// Estimates how many nodes and links one search for the groups of connected nodes visits.
    fn cost(&self) -> usize {
        self.up.len() + self.neighbors.iter().map(Vec::len).sum::<usize>() + 1
    }
}

fn explain(rule: &QuorumRule<'_>, state: &NetworkState, range: PowerRange, liveness: ExpectedLiveness) -> String {
    let components = state.components(&|node| state.up[node]);
    let voting = components
        .iter()
        .filter(|component| rule.weight_of(component) > 0)
        .count();
    let misbehaving = state.byzantine_power(&state.mask(&[]));
    let mut parts = vec![match liveness {
        ExpectedLiveness::MustProgress => rule.describe(range.worst),
        ExpectedLiveness::MustHalt => rule.describe(range.best),
        ExpectedLiveness::Undetermined if range.worst >= rule.threshold || range.worst == range.best => {
            rule.describe(range.worst)
        }
        ExpectedLiveness::Undetermined => format!(
            "at worst {}, at best {}",
            rule.describe(range.worst),
            rule.describe(range.best)
        ),
    }];
    if voting > 1 && !matches!(rule.consensus, ConsensusModel::LongestChain { .. }) {
        parts.push(format!(", in the largest of {voting} partitions"));
    }
    if state.uncertain.iter().any(|(_, count)| *count > 0) {
        parts.push(match liveness {
            ExpectedLiveness::Undetermined => ", depending on which nodes fail".into(),
            ExpectedLiveness::MustProgress | ExpectedLiveness::MustHalt => ", whichever nodes fail".into(),
        });
    }
    if misbehaving > 0 {
        parts.push(match liveness {
            ExpectedLiveness::MustProgress => format!(", excluding {misbehaving} that may misbehave"),
            ExpectedLiveness::MustHalt => format!(", including {misbehaving} that may misbehave"),
            ExpectedLiveness::Undetermined if rule.consensus == ConsensusModel::Raft => {
                format!(", but {misbehaving} may misbehave, which Raft does not tolerate")
            }
            ExpectedLiveness::Undetermined => format!(", depending on the {misbehaving} that may misbehave"),
        });
    }
    if rule.net.double_signers.keys().any(|signer| state.up[*signer]) {
        parts.push(explain_safety(rule, state));
    } else if rule.consensus == ConsensusModel::Bft && misbehaving > 0 && !rule.is_safe_with(misbehaving) {
        let name = rule.safety_limit_name();
        let limit = match rule.net.quorum {
            Some(_) => rule.overlap().to_string(),
            None => format_third(rule.total),
        };
        parts.push(format!(
            "; faulty power {misbehaving} is at least {name} ({limit}), so safety is not guaranteed either"
        ));
    }
    parts.concat()
}

/// States whether the chain may fork while validators double-sign.
fn explain_safety(rule: &QuorumRule<'_>, state: &NetworkState) -> String {
    let byzantine = (0..state.up.len()).filter(|node| state.up[*node] && state.byzantine[*node]);
    let (power, total) = (rule.weight_of(&byzantine.collect_vec()), rule.total);
    let limit = rule.safety_limit_name();
    if rule.is_safe_with(power) {
        format!("; safety must hold: Byzantine power {power} of {total} is below {limit}")
    } else if rule.is_safe_with(0) {
        format!("; safety is not guaranteed: Byzantine power {power} of {total} is at least {limit}")
    } else {
        "; safety is not guaranteed: this consensus protocol does not tolerate double signing".to_owned()
    }
}

/// Iterates over all subsets of `size` items, in lexicographic order of position.
fn subsets(items: &[usize], size: usize) -> impl Iterator<Item = Vec<usize>> + Clone {
    items.iter().copied().combinations(size)
}

/// Returns the binomial coefficient, saturating on overflow.
fn combinations(items: usize, size: usize) -> usize {
    let size = size.min(items.saturating_sub(size));
    (0..size)
        .try_fold(1_usize, |product, step| {
            product.checked_mul(items - step).map(|product| product / (step + 1))
        })
        .unwrap_or(usize::MAX)
}
