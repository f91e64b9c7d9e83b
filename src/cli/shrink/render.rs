//! Renders a shrunk schedule as a scenario file.

use std::collections::BTreeMap;

use trialnet_model::verdict::Class;
use trialnet_model::{
    Fault, FaultDuration, FaultKind, Ms, NodeName, OnRestart, Plan, ScheduledFault, Stress, format_rate,
};

/// The metadata of the generated scenario.
#[derive(Clone, Debug)]
pub(super) struct ScenarioHeader<'a> {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) seed: u64,
    pub(super) class: Class,
    pub(super) code: &'a str,
}

/// Renders the faults as ordinary steps. `verified` has each fault's verification time, because the next step starts
/// only after that.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed as a step.
pub(super) fn as_steps(
    head: &ScenarioHeader<'_>,
    original: &str,
    plan: &Plan,
    schedule: &[ScheduledFault],
    verified: &BTreeMap<String, Ms>,
) -> Result<String, String> {
    let mut steps = Vec::new();
    let (mut now, mut end) = (Ms(0), Ms(0));
    for ScheduledFault { at, fault } in schedule {
        let mut lines = vec!["[[steps]]".to_owned(), format!("id = {}", quoted(&fault.id))];
        let wait = Ms(at.since(now).0 / 10 * 10);
        if wait > Ms(0) {
            lines.push(format!("when = {{ after = {} }}", duration(wait)));
        }
        lines.push(action(plan, fault).ok_or("a fault cannot be expressed as a step")?);
        if fault.kind == FaultKind::Restart {
            lines.push("background = true".to_owned());
        }
        steps.push(lines.join("\n"));
        now = now.max(*at);
        if fault.kind != FaultKind::Restart {
            now = now + verified.get(&fault.id).copied().unwrap_or_default();
        }
        if let FaultDuration::For(length) = fault.duration {
            end = end.max(now + length);
        }
    }
    // All faults are reverted after the last step, so wait until the last one has expired.
    let wait = Ms(end.since(now).0 + 1_000);
    steps.push(format!("[[steps]]\nwait = {}", duration(wait)));
    Ok(format!("{}\n{}\n", preamble(head, original)?, steps.join("\n\n")))
}

/// Renders the faults as a chaos schedule, with the original steps if `steps` is set.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed in a schedule.
pub(super) fn as_schedule(
    head: &ScenarioHeader<'_>,
    original: &str,
    plan: &Plan,
    schedule: &[ScheduledFault],
    steps: bool,
) -> Result<String, String> {
    let chaos = plan.chaos.as_ref().ok_or("the scenario has no [chaos]")?;
    let mut lines = vec!["[chaos]".to_owned(), format!("recovery = {}", duration(chaos.recovery))];
    if chaos.allow_halt {
        lines.push("allow_halt = true".to_owned());
        if let Some(budget) = chaos.max_targets {
            lines.push(format!("budget = \"{budget}\""));
        }
    }
    let mut parts = vec![lines.join("\n")];
    for ScheduledFault { at, fault } in schedule {
        let action = action(plan, fault).ok_or("a fault cannot be expressed in a chaos schedule")?;
        let (at, id) = (duration(*at), quoted(&fault.id));
        parts.push(format!("[[chaos.schedule]]\nat = {at}\nid = {id}\n{action}"));
    }
    if steps {
        let mut table = parse_toml(original)?;
        table.retain(|key, _| key == "steps");
        parts.push(toml::to_string(&table).map_err(|error| error.to_string())?);
    } else {
        parts.push("[[steps]]\nwait = \"1s\"\n".to_owned());
    }
    Ok(format!("{}\n{}", preamble(head, original)?, parts.join("\n\n")))
}

/// Renders everything before the steps: the header and the unchanged tables of the original.
fn preamble(head: &ScenarioHeader<'_>, original: &str) -> Result<String, String> {
    let ScenarioHeader {
        name,
        description,
        seed,
        class,
        code,
    } = head;
    let mut table = parse_toml(original)?;
    for key in ["format", "name", "description", "seed", "outcome", "chaos", "steps"] {
        table.remove(key);
    }
    let rest = toml::to_string(&table).map_err(|error| error.to_string())?;
    let verdict = class.to_string().replace(' ', "-");
    Ok(format!(
        "format = 2\nname = {}\ndescription = {}\nseed = {seed}\noutcome = {{ verdict = {}, code = {} }}\n\n{rest}",
        quoted(name),
        quoted(description),
        quoted(&verdict),
        quoted(code)
    ))
}

fn parse_toml(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| error.to_string())
}

/// Renders a fault as the action line of a step.
fn action(plan: &Plan, fault: &Fault) -> Option<String> {
    let nodes = list(fault.targets.nodes());
    let dropped = match fault.on_restart {
        OnRestart::Reapply => "",
        OnRestart::Drop => ", on_restart = \"drop\"",
    };
    let duration_field = |key: &str| match fault.duration {
        FaultDuration::For(time) => format!(", {key} = {}{dropped}", duration(time)),
        _ => dropped.to_owned(),
    };
    let mut wipe = String::new();
    if fault.wipe {
        wipe.push_str(", wipe = true, unsafe_double_sign = true");
    }
    Some(match &fault.kind {
        FaultKind::Kill => {
            let component = fault.component.as_ref();
            let component = component.map(|name| format!(", component = {}", quoted(name)));
            let component = component.unwrap_or_default();
            format!(
                "kill = {{ nodes = {nodes}{}{component}{wipe} }}",
                duration_field("down")
            )
        }
        FaultKind::Pause => format!("pause = {{ nodes = {nodes}{} }}", duration_field("for")),
        FaultKind::Stop => format!("stop = {{ nodes = {nodes}{}{wipe} }}", duration_field("for")),
        FaultKind::Restart => format!("restart = {{ nodes = {nodes}{wipe} }}"),
        FaultKind::Isolate => format!("isolate = {{ nodes = {nodes}{} }}", duration_field("for")),
        FaultKind::Partition { sides, one_way } => {
            let sides: Vec<String> = sides.iter().map(|side| list(side)).collect();
            let sides = sides.join(", ");
            let direction = if *one_way { ", direction = \"one-way\"" } else { "" };
            format!(
                "partition = {{ sides = [{sides}]{}{direction} }}",
                duration_field("for")
            )
        }
        FaultKind::PacketLoss { links, percent } => {
            let selection = link_selection(plan, fault.targets.nodes(), links)?;
            format!(
                "packet_loss = {{ {selection}, percent = {percent}{} }}",
                duration_field("for")
            )
        }
        FaultKind::Bandwidth { links, rate } => {
            let (selection, rate) = (link_selection(plan, fault.targets.nodes(), links)?, format_rate(*rate));
            format!(
                "bandwidth = {{ {selection}, rate = \"{rate}\"{} }}",
                duration_field("for")
            )
        }
        FaultKind::DiskReadOnly => format!("disk_read_only = {{ nodes = {nodes}{} }}", duration_field("for")),
        FaultKind::DiskFill(fill) => format!(
            "disk_fill = {{ nodes = {nodes}, percent = {}{} }}",
            fill.percent,
            duration_field("for")
        ),
        FaultKind::Stress(Stress { cpu, memory, .. }) => {
            let field = |name: &str, value: u64, quote: &str| match value {
                0 => String::new(),
                _ => format!(", {name} = {quote}{value}{quote}"),
            };
            let (cpu, memory) = (field("cpu", u64::from(*cpu), ""), field("memory", *memory, "\""));
            format!("stress = {{ nodes = {nodes}{cpu}{memory}{} }}", duration_field("for"))
        }
        // A schedule has no regions.
        FaultKind::Delay {
            links,
            latency,
            jitter,
            each: _,
        } => {
            let selection = link_selection(plan, fault.targets.nodes(), links)?;
            let jitter = if *jitter == Ms(0) {
                String::new()
            } else {
                format!(", jitter = {}", duration(*jitter))
            };
            format!(
                "delay = {{ {selection}, latency = {}{jitter}{} }}",
                duration(*latency),
                duration_field("for")
            )
        }
        FaultKind::Remove(_)
        | FaultKind::Drain
        | FaultKind::Cordon
        | FaultKind::NodeFailure(_)
        | FaultKind::Upgrade
        | FaultKind::Halt(_)
        | FaultKind::Misbehave { .. } => return None,
    })
}

/// Renders the link selection of a fault: all links of some nodes, or the link between one pair.
fn link_selection(plan: &Plan, targets: &[NodeName], links: &[(NodeName, NodeName)]) -> Option<String> {
    let name = |node: usize| &plan.network.nodes[node].name;
    let of_targets = |(a, b): &&(usize, usize)| targets.contains(name(*a)) || targets.contains(name(*b));
    let all = plan.network.links.iter().filter(of_targets).count();
    match links {
        _ if links.len() == all => Some(format!("nodes = {}", list(targets))),
        [(a, b)] => Some(format!("between = [[{}], [{}]]", quoted(a), quoted(b))),
        _ => None,
    }
}

fn list(names: &[NodeName]) -> String {
    let names: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    format!("[{}]", names.join(", "))
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Renders a duration in the scenario syntax.
fn duration(time: Ms) -> String {
    if time.0.is_multiple_of(1000) {
        format!("\"{}s\"", time.0 / 1000)
    } else {
        format!("\"{}ms\"", time.0)
    }
}
