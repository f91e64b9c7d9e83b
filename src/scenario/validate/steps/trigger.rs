//! Validates a `when` that waits for an event.

use trialnet_model::LogPattern;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::trigger::{Trigger, TriggerEvent};

use super::context::StepContext;
use super::expect::readings::{check_regex, validate_metric_event};
use super::select::{Selectable, select};
use super::timeline::Timeline;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::needs::require_of_nodes;
use crate::validate::reporter::Reporter;

/// The keys of `when` that name an event.
pub(super) const EVENTS: [&str; 5] = ["log", "metric", "catching_up", "halted", "fsync"];

pub(super) fn validate_trigger(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    when: &At<raw::When>,
    out: &mut Reporter<'_>,
) -> Option<Trigger> {
    let &[(keyword, key)] = when.present.among(&EVENTS).as_slice() else {
        return reject(when, &format!("expected exactly one event: {}", EVENTS.join(", ")), out);
    };
    if let Some((other, _)) = when
        .present
        .among(&["height", "after", "progress_of", "nodes_done"])
        .first()
    {
        return reject(when, &format!("`{keyword}` and `{other}` are mutually exclusive"), out);
    }
    let within = ctx.timeout_or_default(timeline, &when.within, 0, out)?;
    let selectable = Selectable {
        fault_nodes: false,
        services: matches!(keyword, "log" | "metric"),
    };
    let nodes = match &when.nodes {
        Some(selectors) => select(ctx, timeline, selectors, selectable, out)?,
        None => ctx.net.all_nodes(),
    };
    let nodes = ctx.net.names(&nodes);
    let event = match keyword {
        "log" => TriggerEvent::Log(LogPattern::Matches(check_regex(when.log.as_ref()?, out)?)),
        "metric" => validate_metric_event(ctx, when.metric.as_ref()?, when.nodes.as_ref(), out)?,
        "catching_up" if when.catching_up.value()? => TriggerEvent::CatchingUp,
        "catching_up" => return reject(when, "`catching_up` must be true", out),
        "halted" if when.nodes.is_some() => return reject(when, "`nodes` has no effect on `halted`", out),
        "halted" if when.halted.value()? >= within => return reject(when, "`halted` must be less than `within`", out),
        "halted" => TriggerEvent::Halted(out.positive_duration(&when.halted)?),
        _ if nodes.len() != 1 => return reject(when, "`fsync` requires exactly one node in `nodes`", out),
        _ => {
            require_of_nodes(ctx.net, &nodes, &[need::FUSE, need::MOUNT], "`when.fsync`", key, out)?;
            TriggerEvent::Fsync(out.number_in_range(&when.fsync, "fsync", 1, 1_000_000)?)
        }
    };
    Some(Trigger {
        event,
        nodes,
        within,
        optional: when.optional.value().unwrap_or_default(),
    })
}

fn reject<T>(when: &At<raw::When>, message: &str, out: &mut Reporter<'_>) -> Option<T> {
    let help = r#"for example `when = { fsync = 3, nodes = ["validator-0"], within = "30s" }`"#;
    out.reject(code::WINDOW, &when.key, message, "in this `when`", help)
}
