//! Generates the chaos schedule from the seed. The same seed always gives the same faults at the same times.
//!
//! The duration is divided into one equal slot for each requested fault. A fault is due at a random time in its slot,
//! and waits until the [`Budget`] has room for it. It reserves its nodes until they have had time to catch up after its
//! end. Faults are generated in start order, so it suffices to check the budget at each start. All arithmetic is in
//! integers, so the schedule does not depend on the platform or on library versions.

use std::collections::BTreeSet;

use trialnet_model::duration::format_exact;
use trialnet_model::quorum::effects::{effects_of, net_of};
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness, NetworkModel, evaluate};
use trialnet_model::random::SeededRng;
use trialnet_model::{Capability, Fault, FaultDuration, LinkSet, Ms, Plan, ScheduledFault};

use crate::fault_type::FaultType;
use crate::step::{FaultDraft, FaultSpec};

/// The kinds of a schedule without `kinds`. They need no privileges.
pub(crate) const DEFAULT_KINDS: [&str; 7] = ["kill", "pause", "stop", "restart", "isolate", "partition", "delay"];
/// The only kind that is not the keyword of a fault: a `partition` in one direction.
const ONE_WAY: &str = "one_way";

/// The resolution of the start times and durations of generated faults.
const TICK: Ms = Ms(10);
/// How long the schedule generator assumes that a `restart` fault keeps a node down.
const RESTART_TIME: Ms = Ms(1_500);
/// How long the schedule generator assumes that the kubelet takes to restart a container. The kubelet's back-off grows
/// with each restart, and would exceed this time after [`MAX_KUBELET_RESTARTS`] restarts.
const KUBELET_RESTART_TIME: Ms = Ms::secs(20);
pub(super) const MAX_KUBELET_RESTARTS: usize = 3;
/// On average, one in this many generated faults targets several nodes, if the [`Budget`] allows it.
const MULTI_NODE_ODDS: u64 = 4;

/// How many times longer a generated twin lasts than other faults, so that the partitions change while it runs.
const TWIN_DURATION_FACTOR: u64 = 5;

/// The parameters for generating a chaos schedule.
#[derive(Clone, Debug)]
pub(super) struct ScheduleParams {
    /// The latest start time of a fault, measured from network readiness.
    pub(super) duration: Ms,
    /// The mean interval between the starts of consecutive faults; `None` for [`Self::sustainable_interval`].
    pub(super) every: Option<Ms>,
    /// The minimum and maximum fault duration.
    pub(super) fault_duration: (Ms, Ms),
    /// The fault kinds to choose from, each with its relative probability (weight). At least one weight is nonzero.
    pub(super) kinds: Vec<(&'static str, u64)>,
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
}

impl ScheduleParams {
    /// Returns the number of faults that the scenario asks for; at least 1.
    pub(super) fn requested_faults(&self, plan: &Plan) -> usize {
        let every = self.every.unwrap_or_else(|| self.sustainable_interval(plan));
        (self.duration.0 / every.0).max(1) as usize
    }

    /// Returns the interval at which all faults fit with any seed, even if the budget allows only one at a time.
    pub(super) fn sustainable_interval(&self, plan: &Plan) -> Ms {
        let mut longest = TICK;
        for (kind, _) in &self.kinds {
            let time = match *kind {
                "kill" if !plan.all_nodes_have(Capability::Supervisor) => KUBELET_RESTART_TIME,
                "restart" => RESTART_TIME,
                // Faults of other kinds run during a twin.
                "twin" if self.kinds.len() == 1 => self.fault_duration.1 * TWIN_DURATION_FACTOR,
                _ => self.fault_duration.1,
            };
            longest = longest.max(time);
        }
        longest + self.margin
    }
}

/// The limits on how many nodes the faults of a chaos schedule may affect at the same time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// The maximum number of nodes that faults may target at the same time; `None` for no fixed limit.
    pub(super) max_nodes: Option<usize>,
    /// Whether concurrent faults are allowed to halt the chain by leaving it without a quorum.
    pub(super) allow_halt: bool,
}

/// Returns the names of the fault kinds that a schedule can contain. Their order determines the schedule of a seed.
pub(crate) fn kind_names() -> Vec<&'static str> {
    let first = [&DEFAULT_KINDS[..], &["packet_loss", ONE_WAY, "twin"]].concat();
    let others = FaultType::all().filter(|kind| kind.in_schedules && !first.contains(&kind.keyword));
    first.iter().copied().chain(others.map(|kind| kind.keyword)).collect()
}

/// One generated fault, except for its targets.
pub(super) struct Drawn {
    draft: FaultDraft,
    /// For a one-way partition: `true` drops the targets' outbound traffic, and `false` their inbound traffic.
    outbound: bool,
}

impl Drawn {
    /// Chooses the parameters of a fault of the kind with this `name`.
    pub(super) fn new(plan: &Plan, params: &ScheduleParams, name: &str, rng: &mut SeededRng) -> Self {
        let (shortest, longest) = params.fault_duration;
        let mut duration = Ms(rng.between(shortest.0, longest.0) / TICK.0 * TICK.0).max(TICK);
        let latency = Ms(rng.between(params.latency.0.0, params.latency.1.0));
        let kind = FaultType::find(if name == ONE_WAY { "partition" } else { name }).expect("the kind is a fault");
        let mut drafts = FaultDraft::all_of(kind);
        let mut draft = drafts[0].clone();
        // Only the supervisor can keep a process down.
        let kubelet_restarts = name == "kill" && !plan.all_nodes_have(Capability::Supervisor);
        match name {
            _ if kubelet_restarts => draft = draft.with("restart", "kubelet"),
            "delay" => draft = draft.with("latency", format_exact(latency)),
            "packet_loss" => draft = draft.with("percent", rng.between(params.percent.0, params.percent.1) as u32),
            ONE_WAY => draft = draft.with("direction", "one-way"),
            "twin" => duration = duration * TWIN_DURATION_FACTOR,
            _ if !kind.variants.is_empty() => draft = drafts.swap_remove(rng.below(drafts.len() as u64) as usize),
            _ => {}
        }
        if !kind.transient && !kubelet_restarts {
            draft.duration = Some(duration);
        }
        Self {
            draft,
            outbound: name == ONE_WAY && rng.one_in(2),
        }
    }

    /// Returns the fault that affects `nodes`.
    pub(super) fn aim(&self, plan: &Plan, nodes: &BTreeSet<usize>) -> FaultSpec {
        // Each twin is on the other side than its validator.
        let twins = plan
            .double_signers()
            .filter(|(_, validator)| self.draft.has_sides() && !nodes.contains(validator));
        let nodes: BTreeSet<usize> = twins.map(|(twin, _)| twin).chain(nodes.iter().copied()).collect();
        let others = &(0..plan.network.nodes.len()).collect::<BTreeSet<_>>() - &nodes;
        if self.outbound {
            self.draft.aim(&plan.node_names(&others), &plan.node_names(&nodes))
        } else {
            self.draft.aim(&plan.node_names(&nodes), &plan.node_names(&others))
        }
    }
}

/// A generated fault that still counts against the [`Budget`], so that no other fault may target its nodes.
struct Reservation {
    /// The indices of the nodes that no other fault may target before `until`.
    nodes: BTreeSet<usize>,
    effects: Vec<Effect>,
    until: Ms,
}

/// A generated chaos schedule.
pub(super) struct Generated {
    /// The faults in start order. There are fewer than requested if the others do not fit the [`Budget`].
    pub(super) faults: Vec<ScheduledFault>,
    /// The kinds of [`ScheduleParams::kinds`] that no fault has.
    pub(super) unused_kinds: Vec<&'static str>,
}

/// Generates a chaos schedule from the plan's seed. `validate` gets the ID and the keys of a fault, and returns the
/// fault if it is valid.
pub(super) fn generate_schedule(
    plan: &Plan,
    params: &ScheduleParams,
    validate: impl Fn(&str, FaultSpec) -> Option<Fault>,
) -> Generated {
    let generate = |allows_several_targets| {
        let generator = Generator {
            plan,
            params,
            validate: &validate,
            allows_several_targets,
            net: net_of(plan, plan.network.consensus),
            // A separate stream, so that the steps' `pick`s do not affect the schedule.
            rng: SeededRng::new(plan.seed, "[chaos]"),
            reservations: Vec::new(),
            restarts: vec![0; plan.network.nodes.len()],
            schedule: Generated {
                faults: Vec::new(),
                unused_kinds: params.kinds.iter().map(|(kind, _)| *kind).collect(),
            },
        };
        generator.run()
    };
    let requested = params.requested_faults(plan);
    let schedule = generate(true);
    if schedule.faults.len() == requested {
        return schedule;
    }
    // Faults with several targets may have taken the room of the missing ones.
    let simpler = generate(false);
    if simpler.faults.len() == requested {
        simpler
    } else {
        schedule
    }
}

/// The state while a schedule is generated.
struct Generator<'a> {
    plan: &'a Plan,
    params: &'a ScheduleParams,
    validate: &'a dyn Fn(&str, FaultSpec) -> Option<Fault>,
    allows_several_targets: bool,
    net: NetworkModel,
    rng: SeededRng,
    /// The reservations that have not expired, ordered by their end.
    reservations: Vec<Reservation>,
    /// The number of restarts by the kubelet that the schedule has for each node.
    restarts: Vec<usize>,
    schedule: Generated,
}

/// A fault that fits the budget at its start time.
struct Placement {
    kind: &'static str,
    targets: BTreeSet<usize>,
    scheduled: ScheduledFault,
}

impl Generator<'_> {
    fn run(mut self) -> Generated {
        let count = self.params.requested_faults(self.plan);
        let slot = self.params.duration.0 / count as u64;
        for index in 0..count {
            let due = Ms((slot * index as u64 + self.rng.below(slot)) / TICK.0 * TICK.0);
            let earliest = self.schedule.faults.last().map_or(due, |last| due.max(last.at));
            self.reservations.retain(|reservation| reservation.until > earliest);
            let mut kinds = self.draw_kinds(count - index).into_iter();
            match kinds.find_map(|kind| self.place(kind, earliest)) {
                Some(placement) if placement.scheduled.at <= self.params.duration => self.add(placement),
                _ => break,
            }
        }
        self.schedule
    }

    /// Returns all kinds in the order in which to try them for the next of the `remaining` faults.
    fn draw_kinds(&mut self, remaining: usize) -> Vec<&'static str> {
        let mut weights = self.params.kinds.clone();
        let mut kinds = Vec::new();
        while let Some(kind) = self.rng.weighted(&weights) {
            weights.retain(|(other, _)| *other != kind);
            kinds.push(kind);
        }
        let unused = &self.schedule.unused_kinds;
        if remaining <= unused.len() {
            kinds.sort_by_key(|kind| !unused.contains(kind));
        }
        // Waiting for the end of a twin would hold up the faults that are meant to run during it.
        let mut twins = self.plan.double_signers();
        if twins.all(|(twin, validator)| self.is_reserved(twin) || !self.params.twinned.contains(&validator)) {
            kinds.sort_by_key(|kind| *kind == "twin");
        }
        kinds
    }

    fn is_reserved(&self, node: usize) -> bool {
        self.reservations.iter().any(|held| held.nodes.contains(&node))
    }

    /// Draws a fault of this `kind`, and finds its first possible start from `earliest` on. Returns `None` if it does
    /// not fit the budget even without other faults.
    fn place(&mut self, kind: &'static str, earliest: Ms) -> Option<Placement> {
        let Self { plan, params, .. } = *self;
        let drawn = Drawn::new(plan, params, kind, &mut self.rng);
        let mut target_count = 1;
        if self.allows_several_targets && self.rng.one_in(MULTI_NODE_ODDS) {
            target_count = 2 + self.rng.below(params.nodes.len() as u64) as usize;
        }
        let mut candidates = self.rng.shuffled(&params.nodes);
        candidates.retain(|node| self.restarts[*node] < MAX_KUBELET_RESTARTS);
        candidates.retain(|node| kind != "twin" || params.twinned.contains(node));
        let id = format!("chaos-{}", self.schedule.faults.len() + 1);
        let ends = self.reservations.iter().map(|reservation| reservation.until);
        for at in std::iter::once(earliest).chain(ends) {
            let active = &self.reservations[self.reservations.partition_point(|held| held.until <= at)..];
            let mut targets = BTreeSet::new();
            let mut largest = None;
            for node in &candidates {
                if targets.len() == target_count {
                    break;
                }
                let more = &targets | &[*node].into();
                let Some(fault) = (self.validate)(&id, drawn.aim(plan, &more)) else {
                    continue;
                };
                let nodes = reserved_nodes(plan, &fault, &more);
                if fits_budget(plan, &self.net, params.budget, active, &nodes, &fault) {
                    targets = more;
                    largest = Some(fault);
                }
            }
            if let Some(fault) = largest {
                let scheduled = ScheduledFault { at, fault };
                return Some(Placement {
                    kind,
                    targets,
                    scheduled,
                });
            }
        }
        None
    }

    fn add(&mut self, placement: Placement) {
        let ScheduledFault { at, fault } = &placement.scheduled;
        if fault.duration == FaultDuration::UntilKubeletRestart {
            for node in &placement.targets {
                self.restarts[*node] += 1;
            }
        }
        self.reservations.push(Reservation {
            effects: quorum_effects(self.plan, fault),
            nodes: reserved_nodes(self.plan, fault, &placement.targets),
            until: *at + active_time(fault) + self.params.margin,
        });
        self.reservations.sort_by_key(|reservation| reservation.until);
        self.schedule.unused_kinds.retain(|kind| *kind != placement.kind);
        self.schedule.faults.push(placement.scheduled);
    }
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
    for (index, latest) in schedule.iter().enumerate() {
        let effects: Vec<Effect> = schedule[..=index]
            .iter()
            .filter(|timed| timed.at + active_time(&timed.fault) > latest.at)
            .flat_map(|timed| quorum_effects(plan, &timed.fault))
            .collect();
        let analysis = evaluate(&net, &effects);
        if !effects.is_empty() && analysis.liveness != ExpectedLiveness::MustProgress {
            return Some((index, analysis.explanation));
        }
    }
    None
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
    if fault.impact().starts_double_signers() {
        plan.affected_nodes(fault)
    } else {
        chosen.clone()
    }
}

/// Returns the effects of a fault that count against the budget; see [`trialnet_model::quorum::evaluate_budget`].
fn quorum_effects(plan: &Plan, fault: &Fault) -> Vec<Effect> {
    if fault.impact().starts_double_signers() {
        return Vec::new();
    }
    effects_of(plan, fault, &plan.target_indices::<Vec<_>>(fault.targets.nodes()))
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
    for (links, _) in fault.link_impairments() {
        let is_effective = match links {
            // The chosen nodes must also be the side that is cut off, not the side that makes progress.
            LinkSet::Between(_) => !fault.targets.nodes().is_empty() && plan.affected_nodes(fault) == *nodes,
            LinkSet::OfTargets => nodes
                .iter()
                .all(|node| plan.network.links.iter().any(|(a, b)| a == node || b == node)),
            LinkSet::Pairs(pairs) => !pairs.is_empty(),
        };
        if !is_effective {
            return false;
        }
    }
    let effects = active.iter().flat_map(|active| active.effects.clone());
    let effects: Vec<Effect> = effects.chain(quorum_effects(plan, fault)).collect();
    budget.allow_halt || effects.is_empty() || evaluate(net, &effects).liveness == ExpectedLiveness::MustProgress
}

#[cfg(test)]
mod tests;
