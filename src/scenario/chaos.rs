//! Generates the chaos schedule from the seed. The same seed always gives the same faults at the same times.
//!
//! Start times follow a memoryless process with 10 ms ticks. All arithmetic is in integers, so the schedule does not
//! depend on the platform or on library versions. A fault reserves its nodes from its start until a margin after its
//! end, during which they catch up. Faults are generated in start order and the active set only shrinks between starts,
//! so checking the budget at each start is sufficient.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use sha2::{Digest, Sha256};
use trialnet_model::effects::net_of;
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::{Fault, FaultDuration, FaultKind, Ms, Plan, ScheduledFault, Targets};

use super::quorum_analysis::effects_of;

/// The resolution of start times.
const TICK: Ms = Ms(10);
/// The assumed duration of a restart.
const RESTART_TIME: Ms = Ms(1_500);
/// The assumed time for the kubelet to restart a container. Its back-off grows with each restart and would exceed this
/// after [`MAX_KUBELET_RESTARTS`] restarts.
const KUBELET_RESTART_TIME: Ms = Ms::secs(20);
const MAX_KUBELET_RESTARTS: usize = 3;
/// On average, one in this many faults targets several nodes, if the budget allows it.
const MULTI_NODE_ODDS: u64 = 4;

/// The parameters for generating a schedule.
#[derive(Clone, Debug)]
pub(super) struct ScheduleParams {
    /// The latest start time of a fault, measured from network readiness.
    pub(super) duration: Ms,
    /// The mean interval between fault starts; at least [`TICK`].
    pub(super) every: Ms,
    /// The minimum and maximum fault duration.
    pub(super) fault_duration: (Ms, Ms),
    /// The fault kinds with their weights, at least one of which is nonzero.
    pub(super) kinds: Vec<(Kind, u64)>,
    /// The indices of the nodes that may be targeted.
    pub(super) nodes: Vec<usize>,
    /// The minimum and maximum latency of a delay.
    pub(super) latency: (Ms, Ms),
    /// The minimum and maximum packet loss, in percent.
    pub(super) percent: (u64, u64),
    /// How long a node still counts as targeted after its fault ends.
    pub(super) margin: Ms,
    pub(super) budget: Budget,
}

/// Limits on concurrent faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// The maximum number of nodes targeted at once. `None` sets no limit on the count.
    pub(super) max_nodes: Option<usize>,
    /// Whether faults may halt the chain.
    pub(super) allow_halt: bool,
}

/// The fault kinds that a chaos schedule can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Kill,
    Pause,
    Stop,
    Restart,
    Isolate,
    Partition,
    Delay,
    Loss,
    OneWay,
}

/// The parameters of a link fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkParams {
    /// The latency that a delay adds.
    pub(super) latency: Ms,
    /// The percentage of packets that a loss drops.
    pub(super) percent: u64,
    /// Whether a one-way cut drops the targets' outbound traffic instead of their inbound traffic.
    pub(super) outbound: bool,
}

/// A fault's claim on its nodes during schedule generation.
struct Reservation {
    /// The reserved nodes.
    nodes: BTreeSet<usize>,
    effect: Option<Effect>,
    until: Ms,
}

/// Generates a schedule. A fault that does not fit the budget at its start time is skipped.
pub(super) fn generate_schedule(plan: &Plan, consensus: ConsensusModel, draw: &ScheduleParams) -> Vec<ScheduledFault> {
    let net = net_of(plan, consensus);
    let mut rng = ScheduleRng::new(plan.seed);
    let mut active: Vec<Reservation> = Vec::new();
    let mut schedule: Vec<ScheduledFault> = Vec::new();
    let mut at = Ms(0);
    while at < draw.duration {
        at = at + TICK;
        if rng.below(draw.every.0) >= TICK.0 {
            continue;
        }
        active.retain(|active| active.until > at);
        // A skipped fault consumes as many random numbers as a scheduled one, so later faults depend less on earlier
        // ones.
        let kind = rng.weighted(&draw.kinds);
        let duration = Ms(rng.between(draw.fault_duration.0.0, draw.fault_duration.1.0) / TICK.0 * TICK.0).max(TICK);
        let latency = Ms(rng.between(draw.latency.0.0, draw.latency.1.0));
        // Only these kinds consume extra random numbers, so schedules without them stay the same for existing seeds.
        let link_params = LinkParams {
            latency,
            percent: match kind {
                Kind::Loss => rng.between(draw.percent.0, draw.percent.1),
                _ => 0,
            },
            outbound: kind == Kind::OneWay && rng.below(2) == 0,
        };
        let several = rng.below(MULTI_NODE_ODDS) == 0;
        let target_count = if several { 2 + rng.below(len(&draw.nodes)) } else { 1 };
        let order = rng.shuffled(&draw.nodes);
        let id = format!("chaos-{}", schedule.len() + 1);
        let make = |nodes: &BTreeSet<usize>| build_fault(plan, &id, kind, nodes, (duration, link_params));
        let mut chosen = BTreeSet::new();
        for node in order {
            if len(&chosen) >= target_count {
                break;
            }
            if is_at_restart_limit(plan, &schedule, node) {
                continue;
            }
            let mut more = chosen.clone();
            more.insert(node);
            if fits_budget(plan, &net, draw.budget, &active, &more, &make(&more)) {
                chosen = more;
            }
        }
        if chosen.is_empty() {
            continue;
        }
        let fault = make(&chosen);
        active.push(Reservation {
            effect: quorum_effect(plan, &fault),
            nodes: chosen,
            until: at + active_time(&fault) + draw.margin,
        });
        schedule.push(ScheduledFault { at, fault });
    }
    schedule
}

/// Returns the distinct sets of effects that are active when a fault starts, which are the schedule's worst cases.
/// Omits faults that the quorum analysis does not model.
pub(super) fn peak_effects(plan: &Plan, schedule: &[ScheduledFault], margin: Ms) -> Vec<Vec<Effect>> {
    let mut moments: Vec<Vec<Effect>> = Vec::new();
    for now in schedule {
        let active =
            |timed: &&ScheduledFault| timed.at <= now.at && timed.at + active_time(&timed.fault) + margin > now.at;
        let active = schedule.iter().filter(active);
        let effects: Vec<Effect> = active.filter_map(|timed| quorum_effect(plan, &timed.fault)).collect();
        if !effects.is_empty() && !moments.contains(&effects) {
            moments.push(effects);
        }
    }
    moments
}

/// Returns the index of the first fault that may halt the chain, and the reason.
pub(super) fn first_quorum_risk(
    plan: &Plan,
    consensus: ConsensusModel,
    schedule: &[ScheduledFault],
) -> Option<(usize, String)> {
    let net = net_of(plan, consensus);
    (0..schedule.len()).find_map(|last| {
        let now = schedule[last].at;
        let is_active = |timed: &&ScheduledFault| timed.at + active_time(&timed.fault) > now;
        let effects: Vec<Effect> = (schedule[..=last].iter().filter(is_active))
            .filter_map(|timed| quorum_effect(plan, &timed.fault))
            .collect();
        let analysis = evaluate(&net, &effects);
        (!effects.is_empty() && analysis.liveness != ExpectedLiveness::MustProgress)
            .then_some((last, analysis.explanation))
    })
}

/// Returns how long a fault is active.
pub(super) fn active_time(fault: &Fault) -> Ms {
    match fault.duration {
        FaultDuration::For(time) => time,
        FaultDuration::UntilKubeletRestart => KUBELET_RESTART_TIME,
        _ => RESTART_TIME,
    }
}

fn quorum_effect(plan: &Plan, fault: &Fault) -> Option<Effect> {
    effects_of(plan, fault, fault.targets.nodes())
}

/// Whether the kubelet has restarted a node so often that its next back-off may be too long.
fn is_at_restart_limit(plan: &Plan, schedule: &[ScheduledFault], node: usize) -> bool {
    let name = &plan.network.nodes[node].name;
    let killed = |timed: &&ScheduledFault| {
        timed.fault.duration == FaultDuration::UntilKubeletRestart && timed.fault.targets.nodes().contains(name)
    };
    schedule.iter().filter(killed).count() >= MAX_KUBELET_RESTARTS
}

/// Whether `fault` may target `nodes` in addition to the active faults.
fn fits_budget(
    plan: &Plan,
    net: &NetworkModel,
    budget: Budget,
    active: &[Reservation],
    nodes: &BTreeSet<usize>,
    fault: &Fault,
) -> bool {
    if active.iter().any(|active| !active.nodes.is_disjoint(nodes)) {
        return false;
    }
    let targeted: usize = active.iter().map(|active| active.nodes.len()).sum();
    if budget.max_nodes.is_some_and(|most| targeted + nodes.len() > most) {
        return false;
    }
    // A link fault that affects no link would have no effect.
    let ineffective = match &fault.kind {
        // The chosen nodes must also be the side that is cut off, not the side that makes progress.
        FaultKind::Partition { .. } => fault.targets.nodes().is_empty() || plan.affected_nodes(fault) != *nodes,
        FaultKind::Isolate => !all_have_links(plan, nodes),
        FaultKind::Delay { links, .. } | FaultKind::PacketLoss { links, .. } => links.is_empty(),
        _ => false,
    };
    if ineffective {
        return false;
    }
    let effects: Vec<Effect> = active.iter().filter_map(|active| active.effect.clone()).collect();
    let effects: Vec<Effect> = effects.into_iter().chain(quorum_effect(plan, fault)).collect();
    budget.allow_halt || effects.is_empty() || evaluate(net, &effects).liveness == ExpectedLiveness::MustProgress
}

fn all_have_links(plan: &Plan, nodes: &BTreeSet<usize>) -> bool {
    let links = || plan.network.links.iter();
    nodes.iter().all(|node| links().any(|(a, b)| a == node || b == node))
}

/// Builds a fault of the given kind that targets `nodes`.
pub(super) fn build_fault(
    plan: &Plan,
    id: &str,
    kind: Kind,
    nodes: &BTreeSet<usize>,
    params: (Ms, LinkParams),
) -> Fault {
    let (duration, link_params) = params;
    let name = |node: &usize| plan.network.nodes[*node].name.clone();
    let names = |nodes: &mut dyn Iterator<Item = usize>| nodes.map(|node| name(&node)).collect::<Vec<_>>();
    let mut targets: Vec<String> = nodes.iter().map(name).collect();
    let all = 0..plan.network.nodes.len();
    let kind = match kind {
        Kind::Kill => FaultKind::Kill,
        Kind::Pause => FaultKind::Pause,
        Kind::Stop => FaultKind::Stop,
        Kind::Restart => FaultKind::Restart,
        Kind::Isolate => FaultKind::Isolate,
        Kind::Partition | Kind::OneWay => {
            let links = plan.network.links.iter();
            let cut = links.filter(|(a, b)| nodes.contains(a) != nodes.contains(b));
            let ends: BTreeSet<usize> = cut.flat_map(|&(a, b)| [a, b]).collect();
            let mut sides = vec![
                names(&mut all.filter(|node| !nodes.contains(node))),
                std::mem::take(&mut targets),
            ];
            targets = names(&mut ends.into_iter());
            if link_params.outbound {
                // A one-way cut drops traffic from the first side.
                sides.reverse();
            }
            FaultKind::Partition {
                sides,
                one_way: kind == Kind::OneWay,
            }
        }
        Kind::Delay | Kind::Loss => {
            let links = plan.fault_links().into_iter().map(|(a, b)| (a.min(b), a.max(b)));
            let affected: BTreeSet<(usize, usize)> =
                links.filter(|(a, b)| nodes.contains(a) || nodes.contains(b)).collect();
            let links = affected.iter().map(|(a, b)| (name(a), name(b))).collect();
            if kind == Kind::Loss {
                FaultKind::PacketLoss {
                    links,
                    percent: f64::from(u32::try_from(link_params.percent).unwrap_or(u32::MAX)),
                }
            } else {
                FaultKind::Delay {
                    links,
                    latency: link_params.latency,
                    jitter: Ms(0),
                    each: Vec::new(),
                }
            }
        }
    };
    Fault {
        id: id.to_owned(),
        duration: match kind {
            FaultKind::Restart => FaultDuration::Immediate,
            // Trialnet cannot keep a process down in an attached pod.
            FaultKind::Kill if plan.network.attach.is_some() => FaultDuration::UntilKubeletRestart,
            _ => FaultDuration::For(duration),
        },
        kind,
        targets: Targets::Nodes(targets),
        component: None,
        wipe: false,
        on_restart: trialnet_model::OnRestart::Reapply,
    }
}

/// A separate random stream, so that the steps' `pick`s do not affect the schedule.
struct ScheduleRng(ChaCha8Rng);

impl ScheduleRng {
    fn new(seed: u64) -> Self {
        let key: [u8; 32] = Sha256::new()
            .chain_update(seed.to_le_bytes())
            .chain_update(b"[chaos]")
            .finalize()
            .into();
        Self(ChaCha8Rng::from_seed(key))
    }

    /// Returns a number in `0..bound`. A bound of 0 is treated as 1.
    fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound.max(1)
    }

    /// Returns a number in `min..=max`.
    fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min).saturating_add(1))
    }

    fn weighted(&mut self, kinds: &[(Kind, u64)]) -> Kind {
        let total: u64 = kinds.iter().map(|(_, weight)| weight).sum();
        let mut left = self.below(total);
        for (kind, weight) in kinds {
            if left < *weight {
                return *kind;
            }
            left -= weight;
        }
        Kind::Kill
    }

    fn shuffled(&mut self, nodes: &[usize]) -> Vec<usize> {
        let mut order = nodes.to_vec();
        for last in (1..order.len()).rev() {
            let other = self.below(u64::try_from(last + 1).unwrap_or(u64::MAX));
            order.swap(last, usize::try_from(other).unwrap_or(last));
        }
        order
    }
}

fn len<'a, T: 'a>(items: impl IntoIterator<Item = &'a T>) -> u64 {
    u64::try_from(items.into_iter().count()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use trialnet_chain::sample::plan;

    use super::*;

    fn default_kinds() -> Vec<(Kind, u64)> {
        [
            Kind::Kill,
            Kind::Pause,
            Kind::Stop,
            Kind::Restart,
            Kind::Isolate,
            Kind::Partition,
            Kind::Delay,
        ]
        .map(|kind| (kind, 1))
        .to_vec()
    }

    /// The default kinds plus the opt-in kinds.
    fn all_kinds() -> Vec<(Kind, u64)> {
        [default_kinds(), vec![(Kind::Loss, 2), (Kind::OneWay, 2)]].concat()
    }

    fn default_params(nodes: usize) -> ScheduleParams {
        ScheduleParams {
            duration: Ms::secs(60),
            every: Ms(500),
            fault_duration: (Ms(200), Ms(4_000)),
            kinds: default_kinds(),
            nodes: (0..nodes).collect(),
            latency: (Ms(20), Ms(200)),
            percent: (5, 20),
            margin: Ms(2_000),
            budget: Budget {
                max_nodes: None,
                allow_halt: false,
            },
        }
    }

    fn seeded_plan(seed: u64, powers: &[u64]) -> Plan {
        let mut plan = plan("devnode", powers.len(), 2);
        plan.seed = seed;
        for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
            node.power = *power;
        }
        plan
    }

    #[test]
    fn kills_of_attached_pods_rely_on_the_kubelet_and_are_limited() {
        let mut plan = seeded_plan(7, &[10; 4]);
        plan.network.attach = Some(trialnet_model::Attach {
            namespace: "chain".to_owned(),
            selector: String::new(),
            rpc_port: None,
            parts: Vec::new(),
        });
        let settings = ScheduleParams {
            duration: Ms::secs(3_000),
            kinds: vec![(Kind::Kill, 1)],
            ..default_params(4)
        };
        let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
        assert!(
            schedule
                .iter()
                .all(|timed| timed.fault.duration == FaultDuration::UntilKubeletRestart)
        );
        assert_eq!(
            schedule.len(),
            4 * MAX_KUBELET_RESTARTS,
            "each node should be killed up to the restart limit"
        );
        let apart = |pair: &[ScheduledFault]| pair[1].at >= pair[0].at + KUBELET_RESTART_TIME + settings.margin;
        assert!(schedule.windows(2).all(apart));
    }

    /// Returns the faults active at a given time, recomputed from the schedule alone.
    fn active_at(schedule: &[ScheduledFault], at: Ms, margin: Ms) -> Vec<&Fault> {
        let is_active = |timed: &&ScheduledFault| timed.at <= at && at < timed.at + active_time(&timed.fault) + margin;
        schedule.iter().filter(is_active).map(|timed| &timed.fault).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// The nodes that are down or cut off, margins included, never exceed the fault tolerance of the consensus.
        #[test]
        fn the_budget_is_never_exceeded(
            seed in any::<u64>(),
            powers in prop::collection::vec(1_u64..30, 1..9),
            every in 100_u64..3_000,
            longest in 200_u64..8_000,
            margin in 0_u64..4_000,
            most in prop::option::of(1_usize..5),
        ) {
            let plan = seeded_plan(seed, &powers);
            let net = net_of(&plan, ConsensusModel::Bft);
            let settings = ScheduleParams {
                every: Ms(every),
                fault_duration: (Ms(200), Ms(longest)),
                margin: Ms(margin),
                kinds: all_kinds(),
                budget: Budget { max_nodes: most, allow_halt: false },
                ..default_params(powers.len())
            };
            let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
            prop_assert!(schedule.is_sorted_by_key(|timed| timed.at));
            prop_assert!(schedule.iter().all(|timed| timed.at <= settings.duration));
            // Check at and around the start and end of every fault.
            let turns = schedule.iter().flat_map(|timed| {
                let end = timed.at + active_time(&timed.fault) + settings.margin;
                [timed.at, timed.at + Ms(1), Ms(end.0 - 1), end]
            });
            for at in turns {
                let on = active_at(&schedule, at, settings.margin);
                let effects: Vec<Effect> = on.iter().filter_map(|fault| quorum_effect(&plan, fault)).collect();
                let analysis = evaluate(&net, &effects);
                prop_assert!(
                    effects.is_empty() || analysis.liveness == ExpectedLiveness::MustProgress,
                    "at {at}: {}", analysis.explanation
                );
                let mut targeted = BTreeSet::new();
                for fault in &on {
                    for node in plan.affected_nodes(fault) {
                        prop_assert!(targeted.insert(node), "node {node} is targeted twice at {at}");
                    }
                }
                prop_assert!(most.is_none_or(|most| targeted.len() <= most), "at {at}: {targeted:?}");
            }
            prop_assert_eq!(first_quorum_risk(&plan, ConsensusModel::Bft, &schedule), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        /// The same seed gives the same schedule.
        #[test]
        fn the_schedule_is_deterministic(seed in any::<u64>()) {
            let plan = seeded_plan(seed, &[10; 7]);
            prop_assert_eq!(generate_schedule(&plan, ConsensusModel::Bft, &default_params(7)), generate_schedule(&plan, ConsensusModel::Bft, &default_params(7)));
        }
    }

    #[test]
    fn the_schedule_of_a_seed_never_changes() {
        // If this fails, previously printed seeds no longer reproduce their chaos runs.
        let plan = seeded_plan(1, &[10; 7]);
        let schedule = generate_schedule(
            &plan,
            ConsensusModel::Bft,
            &ScheduleParams {
                duration: Ms::secs(4),
                ..default_params(7)
            },
        );
        let lines: Vec<String> = schedule
            .iter()
            .map(|ScheduledFault { at, fault }| {
                let nodes: Vec<String> = plan.affected_nodes(fault).iter().map(usize::to_string).collect();
                format!(
                    "{at} {} {} {}",
                    fault.kind.keyword(),
                    nodes.join("+"),
                    active_time(fault)
                )
            })
            .collect();
        insta::assert_debug_snapshot!(lines);
    }

    #[test]
    fn the_schedule_uses_the_full_budget_and_every_kind() {
        let plan = seeded_plan(3, &[10; 7]);
        let schedule = generate_schedule(&plan, ConsensusModel::Bft, &default_params(7));
        let kinds: BTreeSet<&str> = schedule.iter().map(|timed| timed.fault.kind.keyword()).collect();
        assert_eq!(kinds.len(), 7, "{kinds:?}");
        let at_once = schedule.iter().map(|timed| active_at(&schedule, timed.at, Ms(0)).len());
        assert!(at_once.max() >= Some(2), "seven validators tolerate two faults");
    }

    #[test]
    fn loss_rates_vary_and_one_way_cuts_use_both_directions() {
        let settings = ScheduleParams {
            kinds: vec![(Kind::Loss, 1), (Kind::OneWay, 1)],
            ..default_params(7)
        };
        let schedule = generate_schedule(&seeded_plan(3, &[10; 7]), ConsensusModel::Bft, &settings);
        let (mut deaf, mut mute, mut shares) = (0, 0, BTreeSet::new());
        for timed in &schedule {
            match &timed.fault.kind {
                FaultKind::PacketLoss { links, percent } => {
                    assert!(!links.is_empty() && (5.0..=20.0).contains(percent), "{timed:?}");
                    shares.insert(percent.to_string());
                }
                FaultKind::Partition { sides, one_way, .. } => {
                    assert!(*one_way && sides.len() == 2, "{timed:?}");
                    *(if sides[0].len() > sides[1].len() {
                        &mut deaf
                    } else {
                        &mut mute
                    }) += 1;
                }
                other => panic!("{other:?}"),
            }
        }
        assert!(deaf > 0 && mute > 0 && shares.len() > 2, "{deaf} {mute} {shares:?}");
    }

    #[test]
    fn a_halt_can_be_allowed() {
        let plan = seeded_plan(3, &[10; 4]);
        let settings = ScheduleParams {
            kinds: vec![(Kind::Kill, 1)],
            budget: Budget {
                max_nodes: Some(3),
                allow_halt: true,
            },
            ..default_params(4)
        };
        let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
        assert!(first_quorum_risk(&plan, ConsensusModel::Bft, &schedule).is_some());
        assert!(!peak_effects(&plan, &schedule, Ms(0)).is_empty());
    }

    #[test]
    fn no_faults_are_scheduled_without_fault_tolerance() {
        let plan = seeded_plan(3, &[10; 3]);
        let settings = ScheduleParams {
            kinds: vec![(Kind::Kill, 1), (Kind::Isolate, 1)],
            ..default_params(3)
        };
        assert_eq!(generate_schedule(&plan, ConsensusModel::Bft, &settings), []);
    }
}
