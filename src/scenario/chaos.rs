//! Generates the chaos schedule from the seed. The same seed always gives the same faults at the same times.
//!
//! A fault starts in each 10 ms tick with a fixed probability. All arithmetic is in integers, so the schedule does not
//! depend on the platform or on library versions. A fault reserves its nodes until they have had time to catch up after
//! its end. Faults are generated in start order, so it suffices to check the [`Budget`] at each start.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::definition::Definition;
use trialnet_model::effects::{effects_of, linked_nodes, net_of};
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::{
    Disruption, Fault, FaultDuration, Impairment, LinkSet, Ms, Plan, ProcessAction, ScheduledFault, Targets,
};

use crate::fault_type::Lowered;
use crate::faults::{delay, packet_loss, partition, twin};
use crate::random::SeededRng;
use crate::raw::write_duration;

/// The resolution of the start times and durations of generated faults.
const TICK: Ms = Ms(10);
/// How long the schedule generator assumes that a `restart` fault keeps a node down.
const RESTART_TIME: Ms = Ms(1_500);
/// How long the schedule generator assumes that the kubelet takes to restart a container. The kubelet's back-off grows
/// with each restart, and would exceed this time after [`MAX_KUBELET_RESTARTS`] restarts.
const KUBELET_RESTART_TIME: Ms = Ms::secs(20);
const MAX_KUBELET_RESTARTS: usize = 3;
/// On average, one in this many generated faults targets several nodes, if the [`Budget`] allows it.
const MULTI_NODE_ODDS: u64 = 4;

/// How many times longer a generated twin lasts than other faults, so that the partitions change while it runs.
const TWIN_DURATION_FACTOR: u64 = 5;

/// The parameters for generating a chaos schedule.
#[derive(Clone, Debug)]
pub(super) struct ScheduleParams {
    /// The latest start time of a fault, measured from network readiness.
    pub(super) duration: Ms,
    /// The mean interval between the starts of consecutive faults; at least [`TICK`].
    pub(super) every: Ms,
    /// The minimum and maximum fault duration.
    pub(super) fault_duration: (Ms, Ms),
    /// The fault kinds to choose from, each with its relative probability (weight). At least one weight is nonzero.
    pub(super) kinds: Vec<(Kind, u64)>,
    /// The indices of the nodes that may be targeted.
    pub(super) nodes: Vec<usize>,
    /// The minimum and maximum latency that a `delay` fault adds.
    pub(super) latency: (Ms, Ms),
    /// The minimum and maximum packet loss, in percent.
    pub(super) percent: (u64, u64),
    /// How long a node still counts against the [`Budget`] after its fault ends, so that it can catch up.
    pub(super) margin: Ms,
    pub(super) budget: Budget,
    /// The indices of the validators that may get a twin.
    pub(super) twinned: BTreeSet<usize>,
    /// The chain's definition, which lists the files that a twin gets.
    pub(super) definition: Definition,
}

/// The limits on how many nodes the faults of a chaos schedule may affect at the same time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// The maximum number of nodes that faults may target at the same time; `None` for no fixed limit.
    pub(super) max_nodes: Option<usize>,
    /// Whether concurrent faults are allowed to halt the chain by leaving it without a quorum.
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
    Twin,
}

/// The randomly chosen parameters of one generated fault, except for its targets.
#[derive(Clone, Copy, Debug)]
struct Drawn {
    kind: Kind,
    duration: Ms,
    /// The latency to add if `kind` is a delay.
    latency: Ms,
    /// The percentage of packets that a `packet_loss` fault drops; 0 for other kinds.
    percent: u64,
    /// For a one-way partition: `true` drops the targets' outbound traffic, and `false` their inbound traffic.
    outbound: bool,
}

/// A generated fault that still counts against the [`Budget`], so that no other fault may target its nodes.
struct Reservation {
    /// The indices of the nodes that no other fault may target before `until`.
    nodes: BTreeSet<usize>,
    effects: Vec<Effect>,
    until: Ms,
}

/// Generates a chaos schedule from the plan's seed. Skips a fault that would exceed the [`Budget`] at its start time.
pub(super) fn generate_schedule(plan: &Plan, consensus: ConsensusModel, draw: &ScheduleParams) -> Vec<ScheduledFault> {
    let net = net_of(plan, consensus);
    // A separate stream, so that the steps' `pick`s do not affect the schedule.
    let mut rng = SeededRng::new(plan.seed, "[chaos]");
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
        let kind = rng.weighted(&draw.kinds).unwrap_or(Kind::Kill);
        let duration = Ms(rng.between(draw.fault_duration.0.0, draw.fault_duration.1.0) / TICK.0 * TICK.0).max(TICK);
        let latency = Ms(rng.between(draw.latency.0.0, draw.latency.1.0));
        // Only these kinds consume extra random numbers, so schedules without them stay the same for existing seeds.
        let drawn = Drawn {
            kind,
            duration,
            latency,
            percent: match kind {
                Kind::Loss => rng.between(draw.percent.0, draw.percent.1),
                _ => 0,
            },
            outbound: kind == Kind::OneWay && rng.below(2) == 0,
        };
        let several = rng.below(MULTI_NODE_ODDS) == 0;
        let target_count = if several {
            2 + rng.below(draw.nodes.len() as u64)
        } else {
            1
        };
        let order = rng.shuffled(&draw.nodes);
        let id = format!("chaos-{}", schedule.len() + 1);
        let make = |nodes: &BTreeSet<usize>| build_fault(plan, &draw.definition, &id, nodes, drawn);
        let mut chosen = BTreeSet::new();
        for node in order {
            if chosen.len() as u64 >= target_count {
                break;
            }
            if is_at_restart_limit(plan, &schedule, node) || kind == Kind::Twin && !draw.twinned.contains(&node) {
                continue;
            }
            let mut more = chosen.clone();
            more.insert(node);
            let fault = make(&more);
            if fits_budget(
                plan,
                &net,
                draw.budget,
                &active,
                &reserved_nodes(plan, &fault, &more),
                &fault,
            ) {
                chosen = more;
            }
        }
        if chosen.is_empty() {
            continue;
        }
        let fault = make(&chosen);
        active.push(Reservation {
            effects: quorum_effects(plan, &fault),
            nodes: reserved_nodes(plan, &fault, &chosen),
            until: at + active_time(&fault) + draw.margin,
        });
        schedule.push(ScheduledFault { at, fault });
    }
    schedule
}

/// Returns the worst moments of a chaos schedule, each as the combined effects of its faults on the quorum.
///
/// There is one moment for the start of each fault. It includes every fault that is active then or ended less than
/// `margin` earlier. Moments without effects and duplicates are omitted.
pub(super) fn peak_effects(plan: &Plan, schedule: &[ScheduledFault], margin: Ms) -> Vec<Vec<Effect>> {
    let mut moments: Vec<Vec<Effect>> = Vec::new();
    for now in schedule {
        let active =
            |timed: &&ScheduledFault| timed.at <= now.at && timed.at + active_time(&timed.fault) + margin > now.at;
        let active = schedule.iter().filter(active);
        let effects: Vec<Effect> = active.flat_map(|timed| quorum_effects(plan, &timed.fault)).collect();
        if !effects.is_empty() && !moments.contains(&effects) {
            moments.push(effects);
        }
    }
    moments
}

/// Returns the index of the first scheduled fault that may halt the chain, and the reason; `None` if no fault may.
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
            .flat_map(|timed| quorum_effects(plan, &timed.fault))
            .collect();
        let analysis = evaluate(&net, &effects);
        (!effects.is_empty() && analysis.liveness != ExpectedLiveness::MustProgress)
            .then_some((last, analysis.explanation))
    })
}

/// Returns how long a scheduled fault is active: its duration, or else the assumed time for a restart.
pub(super) fn active_time(fault: &Fault) -> Ms {
    match fault.duration {
        FaultDuration::For(time) => time,
        FaultDuration::UntilKubeletRestart => KUBELET_RESTART_TIME,
        _ => RESTART_TIME,
    }
}

/// Returns the nodes that a fault on the `chosen` nodes reserves. A validator with a twin can still get other faults.
fn reserved_nodes(plan: &Plan, fault: &Fault, chosen: &BTreeSet<usize>) -> BTreeSet<usize> {
    if fault.impact().twins {
        plan.affected_nodes(fault)
    } else {
        chosen.clone()
    }
}

/// Returns the effects of a fault that count against the budget; see [`trialnet_model::quorum::evaluate_budget`].
fn quorum_effects(plan: &Plan, fault: &Fault) -> Vec<Effect> {
    if fault.impact().twins {
        return Vec::new();
    }
    effects_of(plan, fault, &plan.target_indices::<Vec<_>>(fault.targets.nodes()))
}

/// Returns whether the schedule already has the maximum number of kubelet restarts for `node`. After one more, the
/// kubelet's growing back-off could keep the node down for longer than the schedule assumes.
fn is_at_restart_limit(plan: &Plan, schedule: &[ScheduledFault], node: usize) -> bool {
    let name = &plan.network.nodes[node].name;
    let killed = |timed: &&ScheduledFault| {
        timed.fault.duration == FaultDuration::UntilKubeletRestart && timed.fault.targets.nodes().contains(name)
    };
    schedule.iter().filter(killed).count() >= MAX_KUBELET_RESTARTS
}

/// Returns whether the schedule can take `fault` on `nodes`: the fault must have an effect, and must not exceed
/// `budget` when added to the `active` faults.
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
    if budget.max_nodes.is_some_and(|max| targeted + nodes.len() > max) {
        return false;
    }
    // A link fault that affects no link would have no effect.
    let has_links = |node: &usize| plan.network.links.iter().any(|(a, b)| a == node || b == node);
    let is_effective = |(links, _): (&LinkSet, Impairment)| match links {
        // The chosen nodes must also be the side that is cut off, not the side that makes progress.
        LinkSet::Between(_) => !fault.targets.nodes().is_empty() && plan.affected_nodes(fault) == *nodes,
        LinkSet::OfTargets => nodes.iter().all(has_links),
        LinkSet::Pairs(pairs) => !pairs.is_empty(),
    };
    if !fault.link_impairments().all(is_effective) {
        return false;
    }
    let effects = active.iter().flat_map(|active| active.effects.clone());
    let effects: Vec<Effect> = effects.chain(quorum_effects(plan, fault)).collect();
    budget.allow_halt || effects.is_empty() || evaluate(net, &effects).liveness == ExpectedLiveness::MustProgress
}

/// Builds a fault that affects `nodes`.
fn build_fault(plan: &Plan, definition: &Definition, id: &str, nodes: &BTreeSet<usize>, drawn: Drawn) -> Fault {
    let on_targets =
        |keyword: &'static str, disruption| (keyword, Lowered::new(disruption, format!("{keyword} {{targets}}")));
    let mut duration = FaultDuration::For(drawn.duration);
    let mut settings = BTreeMap::new();
    let mut targets = nodes.clone();
    let (keyword, lowered) = match drawn.kind {
        Kind::Kill => {
            // Trialnet cannot keep a process down in an attached pod.
            if plan.has_attached_nodes() {
                settings.insert("restart".to_owned(), "kubelet".into());
                duration = FaultDuration::UntilKubeletRestart;
            }
            on_targets("kill", Disruption::Process(ProcessAction::Kill))
        }
        Kind::Pause => on_targets("pause", Disruption::Process(ProcessAction::Pause)),
        Kind::Stop => on_targets("stop", Disruption::Process(ProcessAction::Stop)),
        Kind::Restart => {
            duration = FaultDuration::Immediate;
            on_targets("restart", Disruption::Process(ProcessAction::Restart))
        }
        Kind::Isolate => on_targets("isolate", Disruption::Link(LinkSet::OfTargets, Impairment::Cut)),
        Kind::Twin => {
            settings.insert("unsafe_double_sign".to_owned(), true.into());
            duration = FaultDuration::For(drawn.duration * TWIN_DURATION_FACTOR);
            ("twin", twin::lower(definition, None))
        }
        Kind::Partition | Kind::OneWay => {
            // Each twin is on the other side than its validator.
            let twins = plan.twins().filter(|(_, validator)| !nodes.contains(validator));
            let nodes = &twins.map(|(twin, _)| twin).chain(nodes.iter().copied()).collect();
            let others = &(0..plan.network.nodes.len()).collect::<BTreeSet<_>>() - nodes;
            // A one-way cut drops traffic from the first side.
            let sides = if drawn.outbound {
                [nodes, &others]
            } else {
                [&others, nodes]
            };
            let links = LinkSet::Between(sides.map(|side| plan.node_names(side)).into());
            targets = linked_nodes(plan, &links);
            if drawn.kind == Kind::OneWay {
                settings.insert("direction".to_owned(), "one-way".into());
            }
            ("partition", partition::lower(links, drawn.kind == Kind::OneWay))
        }
        Kind::Delay => {
            settings.insert("latency".to_owned(), write_duration(drawn.latency).into());
            let links = LinkSet::Pairs(plan.links_of(nodes));
            ("delay", delay::lower(links, drawn.latency, Ms(0)))
        }
        Kind::Loss => {
            settings.insert("percent".to_owned(), drawn.percent.into());
            let links = LinkSet::Pairs(plan.links_of(nodes));
            ("packet_loss", packet_loss::lower(links, drawn.percent as f64))
        }
    };
    let targets = Targets::Nodes(plan.node_names(&targets));
    Fault {
        description: lowered.description,
        settings,
        ..Fault::new(id, keyword, lowered.disruptions, targets, duration)
    }
}

#[cfg(test)]
mod tests;
