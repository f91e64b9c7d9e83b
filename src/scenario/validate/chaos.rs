//! Validates `[chaos]`: either the parameters of a generated schedule, or an explicit schedule.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Chaos, Fault, FaultDuration, Ms, ScheduledFault, Targets};

use super::{Checker, MAX_DURATION, StepContext};
use crate::chaos::{Budget, Kind, ScheduleParams};
use crate::diag::{Problem, Span};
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
const GENERATOR_KEYS: [&str; 8] = [
    "duration", "every", "for", "kinds", "nodes", "latency", "percent", "margin",
];

impl Checker<'_> {
    /// Validates `[chaos]`. Must be called after the steps are validated; `begin` is the state before the first step.
    pub(super) fn chaos(&mut self, raw: &At<raw::Chaos>, begin: Timeline) -> Option<Chaos> {
        if !self.nodes_known || self.chain.is_none() {
            return None;
        }
        let after = std::mem::replace(&mut self.timeline, begin);
        let found = self.problems.len();
        let settle = self.plan.timeouts.settle;
        let recovery = self.duration_or(&raw.recovery, Ms::secs(1)..=Ms::secs(3600), settle);
        let allow_halt = raw.allow_halt.value() == Some(true);
        let generated = match &raw.schedule {
            Some(schedule) => self.explicit_schedule(raw, schedule, allow_halt),
            None => self.generated_schedule(raw, allow_halt),
        };
        self.timeline = after;
        let (recovery, (schedule, most, margin)) = recovery.zip(generated).filter(|_| self.problems.len() == found)?;
        if schedule.is_empty() {
            let message = "the chaos schedule is empty: no fault fits the budget with this seed";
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
        let end = schedule
            .iter()
            .map(|timed| timed.at + chaos::active_time(&timed.fault))
            .max();
        if let Some(end) = end.filter(|end| *end > self.plan.timeouts.run) {
            let subject = format!("the chaos schedule takes {end}");
            let help = "increase `run` under [timeouts], or shorten the schedule";
            self.problems.push(self.run_timeout_problem(&raw.key, &subject, help));
        }
        if !allow_halt
            && let Some((at, reason)) = chaos::first_quorum_risk(&self.plan, self.plan.network.consensus, &schedule)
        {
            let place = raw.schedule.as_ref().and_then(|given| given.get(at));
            let message = format!("fault `{}` may halt the chain: {reason}", schedule[at].fault.id);
            let help = "target fewer nodes at a time, or set `allow_halt = true` to allow a halt";
            let label = "exceeds the chain's fault tolerance";
            self.report(
                code::QUORUM_CHAOS,
                place.map_or(&raw.key, |place| &place.at),
                message,
                label,
                help,
            );
        }
        Some(Chaos {
            schedule,
            recovery,
            allow_halt,
            max_targets: most,
            margin,
        })
    }

    /// Generates the faults of `[chaos]`. Also returns the maximum number of concurrent targets if `budget` is a count,
    /// and the catch-up time (`margin`).
    fn generated_schedule(
        &mut self,
        raw: &At<raw::Chaos>,
        allow_halt: bool,
    ) -> Option<(Vec<ScheduledFault>, Option<usize>, Ms)> {
        for (key, example) in [("duration", "duration = \"30s\""), ("every", "every = \"2s\"")] {
            if !raw.present.has(key) {
                let message = format!("missing key `{key}` in `chaos`");
                let help = format!("add, for example, `{example}`, or provide an explicit `schedule`");
                self.report(
                    code::MISSING_KEY,
                    &raw.key,
                    message,
                    &format!("`{key}` is missing"),
                    help,
                );
            }
        }
        let duration = self.duration_in_range(raw.duration.as_ref(), Ms::secs(1), MAX_DURATION);
        let every = self.duration_in_range(raw.every.as_ref(), Ms(50), MAX_DURATION);
        let lasts = self.duration_range(raw.r#for.as_ref(), "for", (Ms(100), Ms::secs(3600)), DEFAULT_DURATION);
        let latency = self.duration_range(raw.latency.as_ref(), "latency", (Ms(1), Ms::secs(60)), DEFAULT_LATENCY);
        let percent = self.percent_range(raw.percent.as_ref());
        let margin = self.duration_or(&raw.margin, Ms(0)..=Ms::secs(600), DEFAULT_MARGIN);
        let kinds = self.weighted_kinds(raw);
        let most = self.budget(raw, allow_halt);
        let nodes = match &raw.nodes {
            Some(selectors) => self.select_started(selectors),
            None => Some(self.timeline.started.clone()),
        };
        let most = most?;
        let draw = ScheduleParams {
            duration: duration?,
            every: every?,
            fault_duration: lasts?,
            kinds: kinds?,
            nodes: nodes?.into_iter().collect(),
            latency: latency?,
            percent: percent?,
            margin: margin?,
            budget: Budget {
                max_nodes: most,
                allow_halt,
            },
        };
        let consensus = self.plan.network.consensus;
        Some((
            chaos::generate_schedule(&self.plan, consensus, &draw),
            most,
            draw.margin,
        ))
    }

    /// Validates a `[min, max]` pair of durations.
    fn duration_range(
        &mut self,
        range: Option<&At<Vec<At<Ms>>>>,
        name: &str,
        limits: (Ms, Ms),
        default: (Ms, Ms),
    ) -> Option<(Ms, Ms)> {
        let Some(range) = range else { return Some(default) };
        let [least, most] = range.as_slice() else {
            let message = format!("expected two durations in `{name}`, found {}", range.len());
            let help = format!(
                "give the minimum and the maximum: `{name} = [\"{}\", \"{}\"]`",
                default.0, default.1
            );
            return self.reject_chaos(&range.at, &message, &help);
        };
        let min = self.in_range(least, name, limits.0, limits.1)?;
        let max = self.in_range(most, name, limits.0, limits.1)?;
        if min > max {
            let message = format!("the minimum {min} is greater than the maximum {max}");
            return self.reject_chaos(&range.at, &message, "put the shorter duration first");
        }
        Some((min, max))
    }

    /// Validates the `[min, max]` range of packet loss.
    fn percent_range(&mut self, range: Option<&At<Vec<At<u64>>>>) -> Option<(u64, u64)> {
        let Some(range) = range else {
            return Some(DEFAULT_PERCENT);
        };
        match range.as_slice() {
            [least, most] if 1 <= least.value && least.value <= most.value && most.value <= 90 => {
                Some((least.value, most.value))
            }
            _ => {
                let message = "`percent` must be a minimum and a maximum, each between 1 and 90";
                self.reject_chaos(&range.at, message, "for example `percent = [5, 20]`")
            }
        }
    }

    /// Returns the enabled fault kinds with their weights.
    fn weighted_kinds(&mut self, raw: &At<raw::Chaos>) -> Option<Vec<(Kind, u64)>> {
        let weights = raw.kinds.as_ref().map(|kinds| &kinds.value);
        let all = raw::Kinds::default();
        let of = weights.unwrap_or(&all);
        let kinds: Vec<(Kind, Option<&At<u64>>)> = vec![
            (Kind::Kill, of.kill.as_ref()),
            (Kind::Pause, of.pause.as_ref()),
            (Kind::Stop, of.stop.as_ref()),
            (Kind::Restart, of.restart.as_ref()),
            (Kind::Isolate, of.isolate.as_ref()),
            (Kind::Partition, of.partition.as_ref()),
            (Kind::Delay, of.delay.as_ref()),
            (Kind::Loss, of.packet_loss.as_ref()),
            (Kind::OneWay, of.one_way.as_ref()),
        ];
        let attached = self.plan.network.attach.is_some();
        let mut weighted = Vec::new();
        for (kind, weight) in kinds {
            let unsupported = attached && matches!(kind, Kind::Stop | Kind::Restart);
            if let Some(weight) = weight.filter(|weight| unsupported && weight.value > 0) {
                self.require_supervisor("a chaos schedule with `stop` or `restart`", &weight.key)?;
            }
            let needs = match kind {
                Kind::Loss => Some(("loss", "packet_loss")),
                Kind::OneWay => Some(("one-way", "direction = \"one-way\"")),
                _ => None,
            };
            if let (Some((capability, shown)), Some(weight)) = (needs, weight) {
                self.require_capability(capability, shown, &weight.key)?;
            }
            let weight = match (weights, weight) {
                // These kinds have extra requirements on the cluster, so they are opt-in.
                (None, _) if needs.is_some() || unsupported || attached && kind == Kind::Kill => 0,
                (None, _) => 1,
                (Some(_), None) => 0,
                (Some(_), Some(weight)) => self.number_in_range(Some(weight), "weight", 0, 1_000_000)?,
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

    /// Validates `chaos.budget`, and returns the maximum number of concurrent targets: `Some(None)` for "f" (as many as
    /// consensus tolerates), and `None` if the value is invalid.
    #[expect(
        clippy::option_option,
        reason = "`None` is an invalid budget, and `Some(None)` is a budget without a node count"
    )]
    fn budget(&mut self, raw: &At<raw::Chaos>, allow_halt: bool) -> Option<Option<usize>> {
        let (at, most) = match &raw.budget {
            None => (&raw.key, None),
            Some(budget) if budget.value == "f" => (&budget.at, None),
            Some(budget) => match budget.parse::<usize>() {
                Ok(most) if most > 0 => (&budget.at, Some(most)),
                _ => {
                    let message = format!("invalid value \"{budget}\" for `budget`");
                    return self.reject_chaos(&budget.at, &message, "write \"f\", or a number of nodes such as \"1\"");
                }
            },
        };
        if allow_halt && most.is_none() {
            let message = "`allow_halt = true` requires a numeric `budget`, because \"f\" never halts the chain";
            let help = "set the maximum number of concurrent targets: `budget = \"3\"`";
            return self.reject_chaos(at, message, help);
        }
        Some(most)
    }

    /// Validates `chaos.schedule`. Returns its faults, the maximum number of concurrent targets if `budget` sets one,
    /// and the catch-up time (`margin`), which is zero for an explicit schedule.
    fn explicit_schedule(
        &mut self,
        raw: &At<raw::Chaos>,
        given: &At<Vec<At<raw::Scheduled>>>,
        allow_halt: bool,
    ) -> Option<(Vec<ScheduledFault>, Option<usize>, Ms)> {
        for (key, at) in raw.present.among(&GENERATOR_KEYS) {
            let message = format!("`{key}` cannot be combined with `schedule`: it only applies to generated schedules");
            self.reject_chaos::<()>(at, &message, "remove one of the two keys");
        }
        let most = match &raw.budget {
            Some(_) => self.budget(raw, allow_halt)?,
            None => None,
        };
        let mut schedule = Vec::new();
        let initial = self.timeline.clone();
        for (index, scheduled) in given.iter().enumerate() {
            if let Some(timed) = self.scheduled_fault(index, scheduled) {
                schedule.push(timed);
            }
            // Resolve each entry's selectors independently of the earlier entries.
            self.timeline = initial.clone();
        }
        if given.is_empty() {
            let help = "add faults, or remove `schedule` to generate one";
            return self.reject_chaos(&given.at, "`chaos.schedule` lists no faults", help);
        }
        if let Some(early) = schedule.windows(2).position(|pair| pair[1].at < pair[0].at) {
            let (late, early) = (&given[early], &given[early + 1]);
            let problem = Problem::new(code::CHAOS, &early.at, "this fault starts before the previous entry")
                .label("out of order")
                .related(&late.at, "starts later")
                .help("list the faults in order of `at`");
            self.problems.push(problem);
        }
        (schedule.len() == given.len()).then_some((schedule, most, Ms(0)))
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
        let here = StepContext {
            no_repeat_reason: Some("a schedule needs a separate entry for each injection"),
            ..StepContext::new(id, keyword, key)
        };
        let at = self.duration_in_range(raw.value.at.as_ref(), Ms(0), MAX_DURATION);
        let parsed = raw.fault.0.as_ref()?;
        let Action::Fault(fault) = self.fault(&here, parsed)? else {
            let message = "`expect_blocked` cannot be scheduled, because a blocked eviction injects no fault";
            return self.reject_chaos(key, message, "remove `expect_blocked`, or move this entry to a step");
        };
        self.require_schedule_support(key, parsed, &fault)?;
        Some(ScheduledFault { at: at?, fault })
    }

    /// Checks that a scheduled fault has statically known targets, ends on its own, and works with `trialnet shrink`.
    fn require_schedule_support(&mut self, key: &Span, parsed: &ParsedFault, fault: &Fault) -> Option<()> {
        let ends = match fault.duration {
            FaultDuration::For(_) | FaultDuration::Immediate => true,
            // Kubernetes restarts the container of an attached pod.
            FaultDuration::UntilKubeletRestart => fault.impact().keeps_dead && self.plan.network.attach.is_some(),
            FaultDuration::UntilHealed => false,
        };
        if parsed.shared.present.has("regions") {
            let help = "move this `delay` to a step; scheduled delays add to the latency that it sets";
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

    /// Checks that the schedule's IDs are unique, including among the steps.
    fn check_chaos_ids(&mut self, raw: &At<raw::Chaos>, schedule: &[ScheduledFault]) {
        for (index, timed) in schedule.iter().enumerate() {
            let id = &timed.fault.id;
            let given = raw.schedule.as_ref().and_then(|given| given.get(index));
            let at = given.map_or(&raw.key, |given| &given.at).clone();
            let step = self.ids.iter().find(|step| step.id == *id).map(|step| step.at.clone());
            let duplicate = schedule[..index].iter().any(|other| other.fault.id == *id);
            if step.is_none() && !duplicate {
                continue;
            }
            let mut problem = Problem::new(code::DUPLICATE_ID, &at, format!("duplicate fault ID `{id}`"))
                .label("redefined here")
                .help("give one of them a different `id`");
            if let Some(step) = step {
                problem = problem.related(&step, "first defined here");
            }
            self.problems.push(problem);
        }
    }

    fn reject_chaos<T>(&mut self, at: &Span, message: &str, help: &str) -> Option<T> {
        self.reject(code::CHAOS, at, message, "invalid chaos setting", help)
    }
}
