//! Validates `[chaos]`: either the parameters of a generated schedule, or an explicit schedule.

use std::fmt::Display;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Chaos, Fault, FaultDuration, Ms, ScheduledFault, Targets};

use super::{Checker, MAX_DURATION, StepContext};
use crate::chaos::{Budget, Kind, ScheduleParams};
use crate::diag::Span;
use crate::fault_type::{AnyFault, ParsedFault};
use crate::raw::{At, OptionalKey as _};
use crate::select::Timeline;
use crate::{chaos, raw};

/// Default minimum and maximum duration of a generated fault.
const DEFAULT_DURATION: (Ms, Ms) = (Ms(500), Ms(3_000));
const DEFAULT_LATENCY: (Ms, Ms) = (Ms(20), Ms(200));
const DEFAULT_PERCENT: (u64, u64) = (5, 20);
/// The default of `chaos.margin`: how long after a fault ends its targets still count against `chaos.budget`.
const DEFAULT_MARGIN: Ms = Ms(3_000);

/// The keys of `[chaos]` that apply only to a generated schedule, and so cannot be combined with `schedule`.
const GENERATOR_KEYS: [&str; 9] = [
    "unsafe_double_sign",
    "duration",
    "every",
    "for",
    "kinds",
    "nodes",
    "latency",
    "percent",
    "margin",
];

impl Checker<'_> {
    /// Validates `[chaos]`. Must be called after the steps are validated. `begin` is the network's state before the
    /// first step, against which the targets are resolved.
    pub(super) fn chaos(&mut self, raw: &At<raw::Chaos>, begin: Timeline) -> Option<Chaos> {
        if !self.nodes_known || self.chain.is_none() {
            return None;
        }
        let after = std::mem::replace(&mut self.timeline, begin);
        let found = self.problems.len();
        let settle = self.plan.timeouts.settle;
        let recovery = self.duration_or(&raw.recovery, Ms::secs(1)..=Ms::secs(3600), settle);
        let mut chaos = Chaos {
            schedule: Vec::new(),
            recovery: recovery.unwrap_or(settle),
            allow_halt: raw.allow_halt.value() == Some(true),
            max_targets: None,
            margin: Ms(0),
        };
        let schedule = match &raw.schedule {
            Some(schedule) => self.explicit_schedule(raw, schedule, &mut chaos),
            None => self.generated_schedule(raw, &mut chaos),
        };
        self.timeline = after;
        let schedule = schedule.filter(|_| self.problems.len() == found)?;
        if schedule.is_empty() {
            let message = "the chaos schedule is empty: this seed generates no fault that `budget` allows";
            let help = "increase `duration`, reduce `every`, or add nodes; the budget only allows faults that the \
                        chain tolerates";
            return self.reject_chaos(&raw.key, message, help);
        }
        if let Some(step) = self.api_outage_step() {
            let message =
                format!("`[chaos]` needs the API server to maintain faults, but step {step} causes an API outage");
            return self.reject_chaos(&raw.key, &message, "move `[chaos]` to a separate scenario");
        }
        self.check_chaos_ids(raw, &schedule);
        let end_of = |timed: &ScheduledFault| timed.at + chaos::active_time(&timed.fault);
        let end = schedule.iter().map(end_of).max();
        if let Some(end) = end.filter(|end| *end > self.plan.timeouts.run) {
            let subject = format!("the chaos schedule takes {end}");
            let help = "increase `run` under [timeouts], or shorten the schedule";
            self.problems.push(self.run_timeout_problem(&raw.key, &subject, help));
        }
        if !chaos.allow_halt
            && let Some((index, reason)) = chaos::first_quorum_risk(&self.plan, self.plan.network.consensus, &schedule)
        {
            let message = format!("fault `{}` may halt the chain: {reason}", schedule[index].fault.id);
            let help = "target fewer nodes at a time, or set `allow_halt = true` to allow a halt";
            let label = "exceeds the chain's fault tolerance";
            self.report(code::QUORUM_CHAOS, entry_span(raw, index), message, label, help);
        }
        Some(Chaos { schedule, ..chaos })
    }

    /// Generates the chaos schedule from the `[chaos]` table `raw`. Also stores the table's `budget` and `margin` in
    /// `chaos`.
    fn generated_schedule(&mut self, raw: &At<raw::Chaos>, chaos: &mut Chaos) -> Option<Vec<ScheduledFault>> {
        for (key, example) in [("duration", "duration = \"30s\""), ("every", "every = \"2s\"")] {
            if !raw.present.has(key) {
                let message = format!("missing key `{key}` in `chaos`");
                let help = format!("add, for example, `{example}`, or provide an explicit `schedule`");
                let label = format!("`{key}` is missing");
                self.report(code::MISSING_KEY, &raw.key, message, &label, help);
            }
        }
        let duration = self.duration_in_range(raw.duration.as_ref(), Ms::secs(1), MAX_DURATION);
        let every = self.duration_in_range(raw.every.as_ref(), Ms(50), MAX_DURATION);
        let lasts = self.range(raw.r#for.as_ref(), (Ms(100), Ms::secs(3600)), DEFAULT_DURATION);
        let latency = self.range(raw.latency.as_ref(), (Ms(1), Ms::secs(60)), DEFAULT_LATENCY);
        let percent = self.range(raw.percent.as_ref(), (1, 90), DEFAULT_PERCENT);
        let margin = self.duration_or(&raw.margin, Ms(0)..=Ms::secs(600), DEFAULT_MARGIN);
        let kinds = self.weighted_kinds(raw);
        let twinned = self.check_generated_twins(raw);
        let budget = self.budget(raw, chaos.allow_halt);
        let nodes = match &raw.nodes {
            Some(selectors) => self.select_started(selectors),
            None => Some(self.timeline.started.clone()),
        };
        let draw = ScheduleParams {
            duration: duration?,
            every: every?,
            fault_duration: lasts?,
            kinds: kinds?,
            nodes: nodes?.into_iter().collect(),
            latency: latency?,
            percent: percent?,
            margin: margin?,
            twinned: twinned?,
            definition: self.chain?.definition(&self.plan.network),
            budget: budget?,
        };
        (chaos.max_targets, chaos.margin) = (draw.budget.max_nodes, draw.margin);
        Some(chaos::generate_schedule(&self.plan, self.plan.network.consensus, &draw))
    }

    /// Validates `kinds.twin` and `unsafe_double_sign`, and returns the validators that the schedule may twin.
    fn check_generated_twins(&mut self, raw: &At<raw::Chaos>) -> Option<crate::select::Nodes> {
        let validators = self.chaos_twin_validators(raw);
        let weight = raw.kinds.as_ref().and_then(|kinds| kinds.twin.as_ref());
        let Some(At { key, .. }) = weight.filter(|weight| weight.value > 0) else {
            let Some(key) = raw.unsafe_double_sign.key_span() else {
                return Some(validators);
            };
            return self.reject_chaos(key, "`unsafe_double_sign` has no effect", "add `twin = 1` to `kinds`");
        };
        self.require_unsafe_double_sign(raw.unsafe_double_sign.value() == Some(true), key)?;
        self.require_key_files(key)?;
        let changes_validators = self.plan.upgrades().next().is_some() || self.plan.power_changes().next().is_some();
        let message = if self.plan.has_attached_nodes() {
            "cannot generate twins of pods that trialnet does not create"
        } else if validators.is_empty() {
            "the chain does not tolerate a twin of any validator that `[chaos]` may target"
        } else if changes_validators || self.plan.faults().any(|(_, fault)| fault.impact().twins) {
            "cannot generate twins while steps start twins, upgrade nodes or change the validator set"
        } else {
            return Some(validators);
        };
        self.reject_chaos(
            key,
            message,
            "remove this kind, and start twins in steps or in `schedule`",
        )
    }

    /// Validates a `[min, max]` pair within `limits`. Returns `default` if it is absent.
    fn range<T: Copy + PartialOrd + Display>(
        &mut self,
        range: Option<&At<Vec<At<T>>>>,
        limits: (T, T),
        default: (T, T),
    ) -> Option<(T, T)> {
        let Some(range) = range else { return Some(default) };
        let name = self.text(&range.key);
        let [least, most] = range.as_slice() else {
            let message = format!("expected two values in `{name}`, found {}", range.len());
            let help = format!(
                "list the minimum and the maximum; the defaults are {} and {}",
                default.0, default.1
            );
            return self.reject_chaos(&range.at, &message, &help);
        };
        let min = self.in_range(least, name, limits.0, limits.1)?;
        let max = self.in_range(most, name, limits.0, limits.1)?;
        if min > max {
            let message = format!("the minimum {min} is greater than the maximum {max}");
            return self.reject_chaos(&range.at, &message, "put the smaller value first");
        }
        Some((min, max))
    }

    /// Returns the enabled fault kinds with their weights.
    fn weighted_kinds(&mut self, raw: &At<raw::Chaos>) -> Option<Vec<(Kind, u64)>> {
        let no_weights = raw::Kinds::default();
        let of = raw.kinds.as_deref().unwrap_or(&no_weights);
        let kinds = [
            (Kind::Kill, of.kill.as_ref()),
            (Kind::Pause, of.pause.as_ref()),
            (Kind::Stop, of.stop.as_ref()),
            (Kind::Restart, of.restart.as_ref()),
            (Kind::Isolate, of.isolate.as_ref()),
            (Kind::Partition, of.partition.as_ref()),
            (Kind::Delay, of.delay.as_ref()),
            (Kind::Loss, of.packet_loss.as_ref()),
            (Kind::OneWay, of.one_way.as_ref()),
            (Kind::Twin, of.twin.as_ref()),
        ];
        let attached = self.plan.has_attached_nodes();
        let mut weighted = Vec::new();
        for (kind, weight) in kinds {
            let unsupported = attached && matches!(kind, Kind::Stop | Kind::Restart);
            if let Some(weight) = weight.filter(|weight| unsupported && weight.value > 0) {
                self.require_supervisor("a chaos schedule with `stop` or `restart`", &weight.key)?;
                let message = "a generated schedule cannot have `stop` or `restart` if a group has `deploy`";
                return self.reject_chaos(
                    &weight.key,
                    message,
                    "remove this kind, or list the faults in `schedule`",
                );
            }
            let needs = match kind {
                Kind::Loss => Some(("loss", "packet_loss")),
                Kind::OneWay => Some(("one-way", "direction = \"one-way\"")),
                _ => None,
            };
            if let (Some((capability, shown)), Some(weight)) = (needs, weight) {
                self.require_capability(capability, shown, &weight.key)?;
            }
            // Kinds with extra requirements on the cluster are opt-in.
            let opt_in = needs.is_some() || kind == Kind::Twin || unsupported || attached && kind == Kind::Kill;
            let weight = match weight {
                Some(weight) => self.number_in_range(weight, "weight", 0, 1_000_000)?,
                None => u64::from(raw.kinds.is_none() && !opt_in),
            };
            if weight > 0 {
                weighted.push((kind, weight));
            }
        }
        let at = raw.kinds.as_ref().map_or(&raw.key, |kinds| &kinds.at);
        if weighted.is_empty() {
            let message = "no fault kind has a weight above 0";
            return self.reject_chaos(at, message, "for example `kinds = { kill = 1 }`");
        }
        let loses = |kind: &Kind| matches!(kind, Kind::Kill | Kind::Stop | Kind::Restart);
        let ephemeral = self.plan.network.persistence.is_lost(false);
        if ephemeral && weighted.iter().any(|(kind, _)| loses(kind)) {
            let message =
                "`kill`, `stop` and `restart` would delete the nodes' data with `persistence = \"ephemeral\"`";
            let help = "use `persistence = \"volume\"`, or only kinds that keep the processes alive: pause, isolate, \
                 partition, delay";
            return self.reject_chaos(at, message, help);
        }
        Some(weighted)
    }

    /// Validates `chaos.budget`. Its default, "f", allows as many concurrent targets as consensus tolerates.
    fn budget(&mut self, raw: &At<raw::Chaos>, allow_halt: bool) -> Option<Budget> {
        let at = raw.budget.as_ref().map_or(&raw.key, |budget| &budget.at);
        let budget = raw.budget.as_ref().map_or("f", |budget| budget.as_str());
        let max_nodes = budget.parse::<usize>().ok().filter(|count| *count > 0);
        if max_nodes.is_none() && budget != "f" {
            let message = format!("invalid value \"{budget}\" for `budget`");
            return self.reject_chaos(at, &message, "write \"f\", or a number of nodes such as \"1\"");
        }
        if allow_halt && max_nodes.is_none() {
            let message = "`allow_halt = true` requires a numeric `budget`, because \"f\" never halts the chain";
            let help = "set the maximum number of concurrent targets: `budget = \"3\"`";
            return self.reject_chaos(at, message, help);
        }
        Some(Budget { max_nodes, allow_halt })
    }

    /// Validates `chaos.schedule` and returns its faults. If `[chaos]` sets `budget`, stores that node limit in
    /// `chaos`.
    fn explicit_schedule(
        &mut self,
        raw: &At<raw::Chaos>,
        given: &At<Vec<At<raw::Scheduled>>>,
        chaos: &mut Chaos,
    ) -> Option<Vec<ScheduledFault>> {
        for (key, at) in raw.present.among(&GENERATOR_KEYS) {
            let message = format!("`{key}` cannot be combined with `schedule`: it only applies to generated schedules");
            self.reject_chaos::<()>(at, &message, "remove one of the two keys");
        }
        if raw.budget.is_some() {
            chaos.max_targets = self.budget(raw, chaos.allow_halt)?.max_nodes;
        }
        let mut schedule = Vec::new();
        let initial = self.timeline.clone();
        for (index, entry) in given.iter().enumerate() {
            schedule.extend(self.scheduled_fault(index, entry).map(|timed| (timed, &entry.at)));
            // Resolve each entry's selectors independently of the earlier entries.
            self.timeline = initial.clone();
        }
        if given.is_empty() {
            let help = "add faults, or remove `schedule` to generate one";
            return self.reject_chaos(&given.at, "`chaos.schedule` lists no faults", help);
        }
        if let Some([(_, late), (_, early)]) = schedule.windows(2).find(|pair| pair[1].0.at < pair[0].0.at) {
            let message = "this fault starts before the previous entry";
            let help = "list the faults in order of `at`";
            let problem = self.report(code::CHAOS, early, message, "out of order", help);
            problem.add_related(late, "starts later");
        }
        (schedule.len() == given.len()).then(|| schedule.into_iter().map(|(timed, _)| timed).collect())
    }

    fn scheduled_fault(&mut self, index: usize, raw: &At<raw::Scheduled>) -> Option<ScheduledFault> {
        let faults = raw::keys_of::<AnyFault<true>>();
        let found = raw.present.among(&faults);
        let &[(keyword, key)] = found.as_slice() else {
            let message = match found.len() {
                0 => "this schedule entry has no fault".to_owned(),
                count => format!("expected one fault in this schedule entry, found {count}"),
            };
            let help = format!("use exactly one of: {}", faults.join(", "));
            return self.reject_chaos(&raw.at, &message, &help);
        };
        if let Some(id) = &raw.id {
            self.check_name("ID", id, 40);
        }
        let id = raw.id.value().unwrap_or_else(|| format!("chaos-{}", index + 1));
        let ctx = StepContext {
            no_repeat_reason: Some("a schedule needs a separate entry for each injection"),
            ..StepContext::new(id, keyword, key)
        };
        let at = self.duration_in_range(raw.value.at.as_ref(), Ms(0), MAX_DURATION);
        let parsed = raw.fault.0.as_ref()?;
        let Action::Fault(fault) = self.fault(&ctx, parsed)? else {
            let message = "`expect_blocked` cannot be scheduled, because a blocked eviction injects no fault";
            return self.reject_chaos(key, message, "remove `expect_blocked`, or move this entry to a step");
        };
        self.require_own_targets(keyword, key, &fault)?;
        self.require_schedule_support(key, parsed, &fault)?;
        Some(ScheduledFault { at: at?, fault })
    }

    /// Checks that a `chaos.schedule` entry ends on its own, has targets that are known before the run, and does not
    /// use `regions`, which `trialnet shrink` cannot handle.
    fn require_schedule_support(&mut self, key: &Span, parsed: &ParsedFault, fault: &Fault) -> Option<()> {
        let ends = match fault.duration {
            FaultDuration::For(_) | FaultDuration::Immediate => true,
            // Kubernetes restarts the container of an attached pod.
            FaultDuration::UntilKubeletRestart => fault.impact().keeps_dead && self.plan.has_attached_nodes(),
            FaultDuration::UntilHealed => false,
        };
        if parsed.shared.present.has("regions") {
            let help = "move this `delay` to a step; scheduled delays then add to the latency between regions";
            self.reject_chaos(key, "`regions` is not supported in a schedule", help)
        } else if matches!(fault.targets, Targets::Leader { .. }) {
            let message = "a scheduled fault cannot target the leader: its targets must be known before the run";
            self.reject_chaos(key, message, "pick a number of nodes, or list them in `nodes`")
        } else if !ends {
            let help = format!("set a duration: `{} = \"2s\"`", parsed.kind.duration_key);
            let message = "a scheduled fault needs a duration, because no step can heal it";
            self.reject_chaos(key, message, &help)
        } else {
            Some(())
        }
    }

    /// Checks that no scheduled fault has the same ID as another scheduled fault or as a step.
    fn check_chaos_ids(&mut self, raw: &At<raw::Chaos>, schedule: &[ScheduledFault]) {
        for (index, timed) in schedule.iter().enumerate() {
            let id = &timed.fault.id;
            let step = self.id_span(id);
            if step.is_some() || schedule[..index].iter().any(|other| other.fault.id == *id) {
                self.report_duplicate_id(entry_span(raw, index), format!("duplicate fault ID `{id}`"), step);
            }
        }
    }

    fn reject_chaos<T>(&mut self, at: &Span, message: &str, help: &str) -> Option<T> {
        self.reject(code::CHAOS, at, message, "invalid chaos setting", help)
    }
}

/// Returns the location of the schedule's fault at `index`, or that of `[chaos]` if the schedule is generated.
fn entry_span(raw: &At<raw::Chaos>, index: usize) -> &Span {
    let entry = raw.schedule.as_ref().and_then(|entries| entries.get(index));
    entry.map_or(&raw.key, |entry| &entry.at)
}
