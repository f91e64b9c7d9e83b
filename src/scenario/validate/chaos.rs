//! Validates `[chaos]`: either the parameters of a generated schedule, or an explicit schedule.

use std::collections::BTreeSet;
use std::fmt::Display;

use trialnet_model::codes::scenario as code;
use trialnet_model::duration::format_exact;
use trialnet_model::random::SeededRng;
use trialnet_model::{Action, Capability, Chaos, Fault, FaultDuration, Ms, Plan, ScheduledFault, Targets};

use super::network::twins::{chaos_twin_validators, require_key_files, require_unsafe_double_sign};
use super::phase_results::{CheckedNetwork, Nodes};
use super::reporter::Reporter;
use super::steps::context::{CheckedSteps, StepContext};
use super::steps::fault::validate_fault;
use super::steps::references::{id_span, report_duplicate_id};
use super::steps::select::{Selectable, select_started};
use super::steps::timeline::Timeline;
use super::values::MAX_DURATION;
use crate::chaos;
use crate::chaos::{Budget, Drawn, Generated, MAX_KUBELET_RESTARTS, ScheduleParams};
use crate::compose::listing::Listing;
use crate::diag::{Problem, Span, did_you_mean};
use crate::fault_type::FaultType;
use crate::fault_type::{AnyFault, ParsedFault};
use crate::raw::{self, At, OptionalKey as _};
use crate::source::Source;
use crate::step::{FaultSpec, ScheduledSpec};

const DEFAULT_LATENCY: (Ms, Ms) = (Ms(20), Ms(200));
const DEFAULT_PERCENT: (u64, u64) = (5, 20);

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

/// The chaos phase: validates `[chaos]`. Its faults run concurrently with the steps, so their targets are resolved
/// against the state before the first step.
pub(super) fn validate_chaos(steps: &CheckedSteps<'_>, raw: &At<raw::Chaos>, out: &mut Reporter<'_>) -> Option<Chaos> {
    let net = &steps.net;
    if !net.nodes_known || net.chain.is_none() {
        return None;
    }
    let ctx = &steps.context(0, "chaos", &raw.key);
    let timeline = &Timeline::new(net);
    let found = out.error_count();
    let settle = net.plan.timeouts.settle;
    let recovery = out.duration_or(&raw.recovery, Ms::secs(1)..=Ms::secs(3600), settle);
    let mut chaos = Chaos {
        schedule: Vec::new(),
        recovery: recovery.unwrap_or(settle),
        allow_halt: raw.allow_halt.value() == Some(true),
        max_targets: None,
        margin: Ms(0),
    };
    let schedule = match &raw.schedule {
        Some(schedule) => validate_explicit_schedule(ctx, timeline, raw, schedule, &mut chaos, out),
        None => generated_schedule(ctx, timeline, raw, &mut chaos, out),
    };
    if out.error_count() != found {
        return None;
    }
    let schedule = schedule?;
    if schedule.is_empty() {
        let message = "the chaos schedule is empty: every fault would exceed `budget`";
        let help = "add validators, so that the chain tolerates a fault, or set `budget = 1` and \
                    `allow_halt = true`";
        return reject_chaos(&raw.key, message, help, out);
    }
    if let Some(step) = ctx.api_outage_step() {
        let message =
            format!("`[chaos]` needs the API server to maintain faults, but step {step} causes an API outage");
        return reject_chaos(&raw.key, &message, "move `[chaos]` to a separate scenario", out);
    }
    check_chaos_ids(ctx, raw, &schedule, out);
    let ends = schedule.iter().map(|timed| timed.at + chaos::active_time(&timed.fault));
    if let Some(end) = ends.max()
        && end > net.plan.timeouts.run
    {
        report_long_schedule(ctx, raw, end, out);
    }
    if !chaos.allow_halt
        && let Some((index, reason)) = chaos::first_quorum_risk(&net.plan, net.plan.network.consensus, &schedule)
    {
        let message = format!("fault `{}` may halt the chain: {reason}", schedule[index].fault.id);
        let help = "target fewer nodes at a time, or set `allow_halt = true` to allow a halt";
        let label = "exceeds the chain's fault tolerance";
        out.report(code::QUORUM_CHAOS, entry_span(raw, index), message, label, help);
    }
    Some(Chaos { schedule, ..chaos })
}

fn report_long_schedule(ctx: &StepContext<'_>, raw: &At<raw::Chaos>, length: Ms, out: &mut Reporter<'_>) {
    let subject = format!("the chaos schedule takes {length}");
    let help = "increase `run` under [timeouts], or shorten the schedule";
    out.push(ctx.run_timeout_problem(&raw.key, &subject, help));
}

/// Generates the chaos schedule from the `[chaos]` table `raw`. Also stores the table's `budget` and `margin` in
/// `chaos`.
fn generated_schedule(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &At<raw::Chaos>,
    chaos: &mut Chaos,
    out: &mut Reporter<'_>,
) -> Option<Vec<ScheduledFault>> {
    if !raw.present.has("duration") {
        let help = "add, for example, `duration = \"1m\"`, or provide an explicit `schedule`";
        let message = "missing key `duration` in `chaos`";
        out.report(code::MISSING_KEY, &raw.key, message, "`duration` is missing", help);
    }
    let duration = out.duration_in_range(raw.duration.as_ref(), Ms::secs(1), MAX_DURATION);
    let every = out.duration_in_range(raw.every.as_ref(), Ms(50), MAX_DURATION);
    // A failed proposer costs a BFT chain about five block times, and the fault must outlast that to see a block.
    let blocks = |count, at_least| (ctx.plan.network.block_time * count).max(Ms::secs(at_least));
    let default_duration = (blocks(6, 2), blocks(10, 3));
    let lasts = validate_range(raw.r#for.as_ref(), (Ms(100), Ms::secs(3600)), default_duration, out);
    let latency = validate_range(raw.latency.as_ref(), (Ms(1), Ms::secs(60)), DEFAULT_LATENCY, out);
    let percent = validate_range(raw.percent.as_ref(), (1, 90), DEFAULT_PERCENT, out);
    let margin = out.duration_or(&raw.margin, Ms(0)..=Ms::secs(600), blocks(3, 3));
    let twinned = check_generated_twins(ctx.net, raw, out);
    let budget = validate_budget(raw, chaos.allow_halt, out);
    let nodes = match &raw.nodes {
        Some(selectors) => select_started(ctx, timeline, selectors, Selectable::NODES, out),
        None => Some(timeline.started.clone()),
    };
    let mut draw = ScheduleParams {
        duration: duration?,
        every,
        fault_duration: lasts?,
        kinds: Vec::new(),
        nodes: nodes?.into_iter().collect(),
        latency: latency?,
        percent: percent?,
        margin: margin?,
        twinned: twinned?,
        budget: budget?,
    };
    if every.is_none() && raw.present.has("every") {
        return None;
    }
    // Checked first, because generating a long schedule takes time.
    if draw.duration > ctx.plan.timeouts.run {
        report_long_schedule(ctx, raw, draw.duration, out);
        return None;
    }
    chaos.max_targets = draw.budget.max_nodes;
    chaos.margin = draw.margin;
    draw.kinds = weighted_kinds(ctx, timeline, raw, &draw, out)?;
    warn_of_unused_keys(raw, &draw, out);
    let schedule = chaos::generate_schedule(ctx.plan, &draw, |id, fault| {
        // The generator then tries other targets, and a schedule with too few faults gets a warning.
        validate_generated(ctx, timeline, id, fault, out).ok()
    });
    if !schedule.faults.is_empty() {
        warn_of_missing_faults(ctx.plan, raw, &draw, &schedule, out);
        warn_of_unused_kinds(ctx.plan, raw, &draw, &schedule, out);
    }
    Some(schedule.faults)
}

/// Warns of the keys that set a parameter which none of the kinds has.
fn warn_of_unused_keys(raw: &raw::Chaos, draw: &ScheduleParams, out: &mut Reporter<'_>) {
    let kinds: Vec<&str> = draw.kinds.iter().map(|(name, _)| *name).collect();
    let has_duration = kinds
        .iter()
        .any(|name| FaultType::find(name).is_none_or(|kind| !kind.transient));
    for (key, is_used) in [
        (raw.r#for.key_span(), has_duration),
        (raw.latency.key_span(), kinds.contains(&"delay")),
        (raw.percent.key_span(), kinds.contains(&"packet_loss")),
    ] {
        if !is_used && let Some(at) = key {
            let name = out.text(at);
            let problem = Problem::new(code::NO_EFFECT, at, format!("none of the `kinds` uses `{name}`"));
            out.warn(
                problem
                    .label("no effect")
                    .help(format!("remove `{name}`, or add a kind that uses it")),
            );
        }
    }
}

/// Warns if the schedule has fewer faults than `duration` and `every` ask for.
fn warn_of_missing_faults(
    plan: &Plan,
    raw: &At<raw::Chaos>,
    draw: &ScheduleParams,
    schedule: &Generated,
    out: &mut Reporter<'_>,
) {
    let (requested, generated) = (draw.requested_faults(plan), schedule.faults.len());
    if generated == requested {
        return;
    }
    let sustainable = draw.sustainable_interval(plan);
    let help = if draw.every.is_some_and(|every| every < sustainable) {
        format!(
            "a fault occupies its targets for up to {sustainable}, including a `margin` of {} to catch up; write \
             `every = \"{}\"`, shorten `for`, or add validators",
            draw.margin,
            format_exact(sustainable)
        )
    } else if !plan.all_nodes_have(Capability::Supervisor) {
        format!("an attached pod is killed at most {MAX_KUBELET_RESTARTS} times; shorten `duration`, or add `kinds`")
    } else {
        "increase `every` or `budget`".to_owned()
    };
    let message = format!(
        "`[chaos]` asks for {requested} faults in {}, but the budget has room for only {generated}",
        draw.duration
    );
    let at = raw.every.as_ref().map_or(&raw.key, |every| &every.at);
    out.warn(Problem::new(code::CHAOS, at, message).label("too frequent").help(help));
}

/// Warns of the kinds that the schedule lacks. A short schedule need not have all of the default kinds.
fn warn_of_unused_kinds(
    plan: &Plan,
    raw: &At<raw::Chaos>,
    draw: &ScheduleParams,
    schedule: &Generated,
    out: &mut Reporter<'_>,
) {
    let (generated, kinds) = (schedule.faults.len(), draw.kinds.len());
    let is_short = generated < kinds.max(draw.requested_faults(plan));
    if schedule.unused_kinds.is_empty() || is_short && raw.kinds.is_none() {
        return;
    }
    let help = if is_short {
        let enough = draw.sustainable_interval(plan).max(draw.every.unwrap_or_default()) * kinds as u64;
        let enough = format_exact(enough);
        format!("the schedule is too short for {kinds} kinds; they all fit in `duration = \"{enough}\"`")
    } else {
        "such a fault would exceed the budget on every target; add validators, or list only the other `kinds`"
            .to_owned()
    };
    let message = format!(
        "the chaos schedule never injects `{}`",
        schedule.unused_kinds.join("`, `")
    );
    let at = raw.kinds.as_ref().map_or(&raw.key, |kinds| &kinds.at);
    out.warn(Problem::new(code::CHAOS, at, message).label("unused kinds").help(help));
}

/// Validates a generated fault. The problems have no location in the scenario, so they are not reported.
fn validate_generated(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    id: &str,
    fault: FaultSpec,
    out: &Reporter<'_>,
) -> Result<Fault, Vec<Problem>> {
    let spec = ScheduledSpec {
        at: Ms(0),
        id: id.to_owned(),
        fault,
    };
    let source = Source::new("the chaos schedule", "");
    let mut listing = Listing::after(&source);
    let keys = listing.add_table(&spec.to_table());
    listing.include_in(&source, "a generated fault");
    let mut problems = Vec::new();
    let entry = match raw::read(keys.into_inner(), &mut problems) {
        Some(entry) if problems.is_empty() => At::new(&(0..0), entry),
        _ => return Err(problems),
    };
    let mut unreported = Reporter::new(&source, out.options);
    let scheduled = validate_scheduled_fault(ctx, timeline, 0, &entry, &mut unreported);
    scheduled
        .map(|scheduled| scheduled.fault)
        .ok_or_else(|| unreported.into_problems())
}

/// Validates `kinds.twin` and `unsafe_double_sign`, and returns the validators that the schedule may twin.
fn check_generated_twins(net: &CheckedNetwork, raw: &At<raw::Chaos>, out: &mut Reporter<'_>) -> Option<Nodes> {
    let validators = chaos_twin_validators(net, raw, out);
    let weight = raw.weight_of("twin");
    let Some(At { key, .. }) = weight.filter(|weight| weight.value > 0) else {
        let Some(key) = raw.unsafe_double_sign.key_span() else {
            return Some(validators);
        };
        return reject_chaos(key, "`unsafe_double_sign` has no effect", "add `twin` to `kinds`", out);
    };
    require_unsafe_double_sign(raw.unsafe_double_sign.value() == Some(true), key, out)?;
    require_key_files(net, key, out)?;
    let changes_validators = net.plan.upgrades().next().is_some() || net.plan.power_changes().next().is_some();
    let message = if validators.is_empty() {
        "the chain does not tolerate a twin of any validator that `[chaos]` may target"
    } else if changes_validators
        || net
            .plan
            .faults()
            .any(|(_, fault)| fault.impact().starts_double_signers())
    {
        "cannot generate twins while steps start twins, upgrade nodes or change the validator set"
    } else {
        return Some(validators);
    };
    reject_chaos(
        key,
        message,
        "remove this kind, and start twins in steps or in `schedule`",
        out,
    )
}

/// Validates a `[min, max]` pair within `limits`, or one value that is both. Returns `default` if it is absent.
fn validate_range<T: Copy + PartialOrd + Display>(
    range: Option<&At<Vec<At<T>>>>,
    limits: (T, T),
    default: (T, T),
    out: &mut Reporter<'_>,
) -> Option<(T, T)> {
    let Some(range) = range else { return Some(default) };
    let name = out.text(&range.key);
    let ([least, most] | [least @ most]) = range.as_slice() else {
        let message = format!("expected one or two values in `{name}`, found {}", range.len());
        let help = format!(
            "list the minimum and the maximum; the defaults are {} and {}",
            default.0, default.1
        );
        return reject_chaos(&range.at, &message, &help, out);
    };
    let min = out.in_range(least, name, limits.0, limits.1)?;
    let max = out.in_range(most, name, limits.0, limits.1)?;
    if min > max {
        let message = format!("the minimum {min} is greater than the maximum {max}");
        return reject_chaos(&range.at, &message, "put the smaller value first", out);
    }
    Some((min, max))
}

/// Returns the enabled fault kinds with their weights. A default kind that the nodes do not support is left out.
fn weighted_kinds(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &At<raw::Chaos>,
    draw: &ScheduleParams,
    out: &mut Reporter<'_>,
) -> Option<Vec<(&'static str, u64)>> {
    let known = chaos::kind_names();
    let mut names = raw.kinds.iter().flat_map(|kinds| &kinds.value.0).map(|(name, _)| name);
    if let Some(name) = names.find(|name| !known.contains(&name.as_str())) {
        let message = format!("`{name}` is not a fault that `[chaos]` can generate");
        return out.reject(
            code::UNKNOWN_KEY,
            &name.at,
            message,
            "unknown kind",
            did_you_mean(name, known),
        );
    }
    let mut weighted = Vec::new();
    for kind in known {
        let given = raw.weight_of(kind);
        // The kubelet may take minutes to restart the container of an attached pod.
        let opt_in =
            !chaos::DEFAULT_KINDS.contains(&kind) || !ctx.plan.all_nodes_have(Capability::Supervisor) && kind == "kill";
        let weight = match given {
            Some(weight) => out.number_in_range(weight, "weight", 0, 1_000_000)?,
            None => u64::from(raw.kinds.is_none() && !opt_in),
        };
        if weight == 0 {
            continue;
        }
        match (find_unsupported(ctx, timeline, draw, kind, out), given) {
            (None, _) => weighted.push((kind, weight)),
            (Some(mut problem), Some(given)) => {
                problem.span = given.key.clone();
                problem.related.clear();
                out.push(problem);
                return None;
            }
            (Some(_), None) => {}
        }
    }
    let at = raw.kinds.as_ref().map_or(&raw.key, |kinds| &kinds.at);
    if weighted.is_empty() {
        let message = "no fault kind has a weight above 0";
        return reject_chaos(at, message, "for example `kinds = { kill = 1 }`", out);
    }
    let ends_processes = weighted
        .iter()
        .any(|(kind, _)| matches!(*kind, "kill" | "stop" | "restart" | "power_loss"));
    if ends_processes && ctx.plan.network.persistence.is_lost(false) {
        let message = "`kill`, `stop` and `restart` would delete the nodes' data with `persistence = \"ephemeral\"`";
        let help = "use `persistence = \"volume\"`, or only kinds that keep the processes alive: pause, isolate, \
             partition, delay";
        return reject_chaos(at, message, help, out);
    }
    Some(weighted)
}

/// Returns the reason why one of the possible targets does not support the fault `kind`, if there is one.
fn find_unsupported(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    draw: &ScheduleParams,
    kind: &str,
    out: &Reporter<'_>,
) -> Option<Problem> {
    let drawn = Drawn::new(ctx.plan, draw, kind, &mut SeededRng::new(0, kind));
    let mut one_per_group = draw.nodes.clone();
    one_per_group.dedup_by_key(|node| &ctx.plan.network.nodes[*node].group);
    for node in one_per_group {
        let fault = drawn.aim(ctx.plan, &[node].into());
        if let Err(problems) = validate_generated(ctx, timeline, "chaos", fault, out)
            && let Some(problem) = problems.into_iter().find(|problem| problem.code == code::UNSUPPORTED)
        {
            return Some(problem);
        }
    }
    None
}

/// Validates `chaos.budget`. Its default, "f", allows as many concurrent targets as consensus tolerates.
fn validate_budget(raw: &At<raw::Chaos>, allow_halt: bool, out: &mut Reporter<'_>) -> Option<Budget> {
    let at = raw.budget.as_ref().map_or(&raw.key, |budget| &budget.at);
    let budget = raw.budget.as_ref().map_or("f", |budget| budget.as_str());
    let max_nodes = budget.parse::<usize>().ok().filter(|count| *count > 0);
    if max_nodes.is_none() && budget != "f" {
        let message = format!("invalid value \"{budget}\" for `budget`");
        return reject_chaos(at, &message, "write \"f\", or a number of nodes such as \"1\"", out);
    }
    if allow_halt && max_nodes.is_none() {
        let message = "`allow_halt = true` requires a numeric `budget`, because \"f\" never halts the chain";
        let help = "set the maximum number of concurrent targets: `budget = 3`";
        return reject_chaos(at, message, help, out);
    }
    Some(Budget { max_nodes, allow_halt })
}

/// Validates `chaos.schedule` and returns its faults. If `[chaos]` sets `budget`, stores that node limit in
/// `chaos`.
fn validate_explicit_schedule(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &At<raw::Chaos>,
    given: &At<Vec<At<raw::Scheduled>>>,
    chaos: &mut Chaos,
    out: &mut Reporter<'_>,
) -> Option<Vec<ScheduledFault>> {
    for (key, at) in raw.present.among(&GENERATOR_KEYS) {
        let message = format!("`{key}` cannot be combined with `schedule`: it only applies to generated schedules");
        reject_chaos::<()>(at, &message, "remove one of the two keys", out);
    }
    if raw.budget.is_some() {
        chaos.max_targets = validate_budget(raw, chaos.allow_halt, out)?.max_nodes;
    }
    let mut schedule = Vec::new();
    for (index, entry) in given.iter().enumerate() {
        schedule.extend(validate_scheduled_fault(ctx, timeline, index, entry, out).map(|timed| (timed, &entry.at)));
    }
    if given.is_empty() {
        let help = "add faults, or remove `schedule` to generate one";
        return reject_chaos(&given.at, "`chaos.schedule` lists no faults", help, out);
    }
    if let Some([(_, late), (_, early)]) = schedule.windows(2).find(|pair| pair[1].0.at < pair[0].0.at) {
        let message = "this fault starts before the previous entry";
        let help = "list the faults in order of `at`";
        let problem = out.report(code::CHAOS, early, message, "out of order", help);
        problem.add_related(late, "starts later");
    }
    (schedule.len() == given.len()).then(|| schedule.into_iter().map(|(timed, _)| timed).collect())
}

fn validate_scheduled_fault(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    index: usize,
    raw: &At<raw::Scheduled>,
    out: &mut Reporter<'_>,
) -> Option<ScheduledFault> {
    let faults = raw::keys_of::<AnyFault<true>>();
    let found = raw.present.among(&faults);
    let &[(keyword, key)] = found.as_slice() else {
        let message = match found.len() {
            0 => "this schedule entry has no fault".to_owned(),
            count => format!("expected one fault in this schedule entry, found {count}"),
        };
        let help = format!("use exactly one of: {}", faults.join(", "));
        return reject_chaos(&raw.at, &message, &help, out);
    };
    if let Some(id) = &raw.id {
        out.check_name("ID", id, 40);
    }
    let id = raw.id.value().unwrap_or_else(|| format!("chaos-{}", index + 1));
    let ctx = StepContext {
        id: id.into(),
        no_repeat_reason: Some("a schedule needs a separate entry for each injection"),
        ..ctx.steps.context(0, keyword, key)
    };
    let at = out.duration_in_range(raw.value.at.as_ref(), Ms(0), MAX_DURATION);
    let parsed = raw.fault.0.as_ref()?;
    // Each entry's selectors are resolved independently of the other entries.
    let Action::Fault(fault) = validate_fault(&ctx, &mut timeline.clone(), parsed, out)? else {
        let message = "`expect_blocked` cannot be scheduled, because a blocked eviction injects no fault";
        return reject_chaos(
            key,
            message,
            "remove `expect_blocked`, or move this entry to a step",
            out,
        );
    };
    require_schedule_support(ctx.net, key, parsed, &fault, out)?;
    Some(ScheduledFault { at: at?, fault })
}

/// Checks that a `chaos.schedule` entry ends on its own, has targets that are known before the run, and does not
/// use `regions`, which `trialnet shrink` cannot handle.
fn require_schedule_support(
    net: &CheckedNetwork,
    key: &Span,
    parsed: &ParsedFault,
    fault: &Fault,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let ends = match fault.duration {
        FaultDuration::For(_) | FaultDuration::Immediate => true,
        // Kubernetes restarts the container of an attached pod.
        FaultDuration::UntilKubeletRestart => {
            fault.impact().keeps_dead() && !net.plan.all_nodes_have(Capability::Supervisor)
        }
        FaultDuration::UntilHealed => false,
    };
    if parsed.shared.present.has("regions") {
        let help = "move `regions` and `latency` to `[network]`; scheduled delays then add to that latency";
        reject_chaos(key, "`regions` is not supported in a schedule", help, out)
    } else if matches!(fault.targets, Targets::Leader { .. }) {
        let message = "a scheduled fault cannot target the leader: its targets must be known before the run";
        reject_chaos(key, message, "pick a number of nodes, or list them in `nodes`", out)
    } else if !ends {
        let help = "set a duration: `for = \"2s\"`";
        let message = "a scheduled fault needs a duration, because no step can heal it";
        reject_chaos(key, message, help, out)
    } else {
        Some(())
    }
}

/// Checks that no scheduled fault has the same ID as another scheduled fault or as a step.
fn check_chaos_ids(ctx: &StepContext<'_>, raw: &At<raw::Chaos>, schedule: &[ScheduledFault], out: &mut Reporter<'_>) {
    let mut seen = BTreeSet::new();
    for (index, timed) in schedule.iter().enumerate() {
        let id = &timed.fault.id;
        let step = id_span(&ctx.steps.ids, id);
        if step.is_some() || !seen.insert(id) {
            report_duplicate_id(entry_span(raw, index), format!("duplicate fault ID `{id}`"), step, out);
        }
    }
}

fn reject_chaos<T>(span: &Span, message: &str, help: &str, out: &mut Reporter<'_>) -> Option<T> {
    out.reject(code::CHAOS, span, message, "invalid chaos setting", help)
}

/// Returns the location of the schedule's fault at `index`, or that of `[chaos]` if the schedule is generated.
fn entry_span(raw: &At<raw::Chaos>, index: usize) -> &Span {
    let entry = raw.schedule.as_ref().and_then(|entries| entries.get(index));
    entry.map_or(&raw.key, |entry| &entry.at)
}
