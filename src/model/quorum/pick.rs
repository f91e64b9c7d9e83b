//! Selects nodes relative to the quorum, for `pick`.

use super::{
    ConsensusModel, Effect, ExpectedLiveness, NetworkModel, NetworkState, QuorumAnalysis, QuorumRule, SEARCH_BUDGET,
    UNKNOWN_MODEL, combinations, connected_components, evaluate, subsets,
};
use crate::count;

/// Why no set of nodes satisfies a [`Pick`]. A `String` field holds a [`QuorumAnalysis::explanation`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PickError {
    #[error("at least one node must be picked")]
    Zero,
    #[error("{0} nodes were requested from {candidates}", candidates = count(*.1, "candidate"))]
    TooMany(usize, usize),
    #[error("half of {} rounds down to zero", count(*.0, "candidate"))]
    HalfOfOne(usize),
    #[error("no candidate is an online voting node")]
    NoVoters,
    #[error("{UNKNOWN_MODEL}")]
    UnknownModel,
    #[error("the chain cannot tolerate a node failure: {0}")]
    NoQuorum(String),
    #[error("the chain cannot tolerate a node failure: losing any candidate leaves at best {0}")]
    NoTolerance(String),
    #[error("the chain is already halted: {0}")]
    AlreadyHalted(String),
    #[error("losing all {all} does not halt the chain: {1}", all = count(*.0, "candidate"))]
    CannotHalt(usize, String),
    #[error("no candidate has less than half of the voting power: the smallest has {0} of {1}")]
    NoMinority(u64, u128),
}

/// How many nodes a scenario's `pick` key selects at random as a fault's targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// This many nodes.
    Count(usize),
    /// Half of the candidates, rounded down.
    Half,
    /// As many nodes as can fail, on top of existing failures, without halting the chain. Each candidate, in order, is
    /// selected if the remaining nodes still hold a quorum.
    F,
    /// The smallest set whose loss halts the chain. Ties go to the first such set in candidate order.
    FPlusOne,
    /// Nodes that together hold less than half of the voting power. Each candidate, in order, is selected if the total
    /// stays below half.
    Minority,
}

/// Selects a fault's targets from the candidates in `order`, preferring earlier ones. `effects` are the effects of the
/// faults that are already active.
///
/// [`Pick::F`], [`Pick::FPlusOne`] and [`Pick::Minority`] select only voting nodes that are online.
///
/// # Errors
/// If no set of candidates satisfies `pick`.
pub fn pick(net: &NetworkModel, effects: &[Effect], order: &[usize], pick: Pick) -> Result<Vec<usize>, PickError> {
    let state = NetworkState::new(net, effects);
    let voters: Vec<usize> = order
        .iter()
        .copied()
        .filter(|node| state.up[*node] && net.key_power(*node) > 0)
        .collect();
    match pick {
        Pick::Count(0) => Err(PickError::Zero),
        Pick::Count(count) if count > order.len() => Err(PickError::TooMany(count, order.len())),
        Pick::Count(count) => Ok(order[..count].to_vec()),
        Pick::Half if order.len() < 2 => Err(PickError::HalfOfOne(order.len())),
        Pick::Half => Ok(order[..order.len() / 2].to_vec()),
        Pick::F | Pick::FPlusOne | Pick::Minority if voters.is_empty() => Err(PickError::NoVoters),
        Pick::F | Pick::FPlusOne if net.consensus == ConsensusModel::Unknown => Err(PickError::UnknownModel),
        Pick::F => pick_f(net, effects, &voters),
        Pick::FPlusOne => pick_f_plus_one(net, effects, &voters),
        Pick::Minority => pick_minority(net, &voters),
    }
}

/// Selects a maximal set of `voters` that can fail without halting the chain. An additional failure never restores a
/// quorum, so one greedy pass is enough.
fn pick_f(net: &NetworkModel, effects: &[Effect], voters: &[usize]) -> Result<Vec<usize>, PickError> {
    let now = evaluate(net, effects);
    if now.liveness != ExpectedLiveness::MustProgress {
        return Err(PickError::NoQuorum(now.explanation));
    }
    let is_tolerated = |lost: &[usize]| evaluate_without(net, effects, lost).liveness == ExpectedLiveness::MustProgress;
    let chosen = pick_greedily(voters, is_tolerated);
    if !chosen.is_empty() {
        return Ok(chosen);
    }
    let least = voters.iter().copied().min_by_key(|node| net.key_power(*node));
    let loss = evaluate_without(net, effects, least.as_slice());
    Err(PickError::NoTolerance(loss.explanation))
}

fn pick_f_plus_one(net: &NetworkModel, effects: &[Effect], voters: &[usize]) -> Result<Vec<usize>, PickError> {
    let halts = |chosen: &[usize]| evaluate_without(net, effects, chosen).liveness == ExpectedLiveness::MustHalt;
    if halts(&[]) {
        return Err(PickError::AlreadyHalted(evaluate(net, effects).explanation));
    }
    if !halts(voters) {
        let left = evaluate_without(net, effects, voters);
        return Err(PickError::CannotHalt(voters.len(), left.explanation));
    }
    let by_power = fewest_by_power(net, effects, voters, &halts);
    // Nodes also relay messages, so losing fewer of them may partition the network. And a key that several nodes
    // sign with costs more than one failure.
    let state = NetworkState::new(net, effects);
    if state.uncertain.is_empty()
        && net.signs_for.is_empty()
        && net.double_signers.is_empty()
        && state.stays_connected(by_power.len())
    {
        return Ok(by_power);
    }
    let mut budget = SEARCH_BUDGET / state.cost();
    for size in 1..=by_power.len() {
        budget = budget.saturating_sub(combinations(voters.len(), size));
        if budget == 0 {
            break;
        }
        if let Some(set) = subsets(voters, size).find(|set| halts(set)) {
            return Ok(set);
        }
    }
    Ok(by_power)
}

/// Returns the smallest set of voters whose loss halts the chain by voting power alone, ignoring partitions that the
/// loss may cause. Ties go to the first such set in candidate order.
fn fewest_by_power(
    net: &NetworkModel,
    effects: &[Effect],
    voters: &[usize],
    halts: &dyn Fn(&[usize]) -> bool,
) -> Vec<usize> {
    let rule = QuorumRule::new(net);
    let components = connected_components(net, effects);
    // Only failures in a component that holds a quorum contribute to a halt.
    let helps = |node: usize| {
        let component = components.iter().find(|component| component.contains(&node));
        component.is_some_and(|component| rule.weight_of(component) >= rule.threshold)
    };
    let mut greatest: Vec<usize> = voters.to_vec();
    greatest.sort_by_key(|node| (!helps(*node), std::cmp::Reverse(rule.key_weight(*node))));
    let enough = (1..=greatest.len())
        .find(|size| halts(&greatest[..*size]))
        .unwrap_or(greatest.len());
    // A set fits if the strongest of the other voters complete it to `enough` nodes that halt the chain.
    pick_greedily(voters, |set| {
        let rest = greatest.iter().filter(|other| !set.contains(other));
        set.len() <= enough && halts(&set.iter().chain(rest).take(enough).copied().collect::<Vec<_>>())
    })
}

/// Adds each of `voters` to a set, in order, if the set still `fits` afterwards.
fn pick_greedily(voters: &[usize], fits: impl Fn(&[usize]) -> bool) -> Vec<usize> {
    let mut chosen = Vec::new();
    for &node in voters {
        chosen.push(node);
        if !fits(&chosen) {
            chosen.pop();
        }
    }
    chosen
}

fn pick_minority(net: &NetworkModel, voters: &[usize]) -> Result<Vec<usize>, PickError> {
    let rule = QuorumRule::new(net);
    let chosen = pick_greedily(voters, |set| 2 * rule.weight_of(set) < rule.total);
    if chosen.is_empty() {
        let least = voters
            .iter()
            .map(|node| rule.weights[net.validator_of(*node)])
            .min()
            .unwrap_or(0);
        return Err(PickError::NoMinority(least, rule.total));
    }
    Ok(chosen)
}

fn evaluate_without(net: &NetworkModel, effects: &[Effect], lost: &[usize]) -> QuorumAnalysis {
    let mut effects = effects.to_vec();
    effects.push(Effect::Down(lost.iter().copied().collect()));
    evaluate(net, &effects)
}
