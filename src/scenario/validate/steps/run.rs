//! Validates `run` steps, and provides the template variables with which steps are checked.

use trialnet_chain::definition::service::service_layout;
use trialnet_chain::template::Variables;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::command::{Place, Run};
use trialnet_model::{Action, Ms};

use super::context::StepContext;
use super::expect::window::validate_window;
use super::select::{require_started, resolve_node};
use super::timeline::Timeline;
use crate::raw::{self, At, Named};
use crate::validate::component::check_env;
use crate::validate::needs::require_of_network;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

pub(super) fn validate_run(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    run: &At<raw::Run>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let timeout =
        (run.timeout.as_ref()).map_or(Some(Ms::secs(60)), |timeout| ctx.check_timeout(timeline, timeout, out));
    let exit_code = out.number_or(&run.exit_code, "exit_code", 0..=255, 0);
    let window = validate_window(ctx, timeline, &run.window, out);
    let (node, place) = locate_command(ctx, timeline, run, out)?;
    let variables = ctx.step_variables(node)?;
    let command = run.command.as_ref()?;
    check_env(run.env.as_ref(), &variables, out);
    let lines = check_template(&command.at, variables.render_commands(command), out)?;
    // The lines are joined. One that does not start with an option may be meant as a second command, which never runs.
    let continues = |line: &Vec<String>| line.first().is_none_or(|word| word.starts_with('-'));
    if !matches!(&lines[..], [first, rest @ ..] if !first.is_empty() && rest.iter().all(continues)) {
        let message = "`run` takes exactly one command";
        let help = "end a line with `\\` to continue it; for several commands, use several steps or a script";
        return out.reject(code::TEMPLATE, &command.at, message, "not one command", help);
    }
    if matches!(place, Place::Node { .. }) {
        let check_templates = |variables: Variables, out: &mut Reporter<'_>| {
            check_env(run.env.as_ref(), &variables, out);
            check_template(&command.at, variables.render_commands(command), out);
        };
        ctx.require_reachable_networks(node, &command.at, check_templates, out)?;
    }
    let rpc_node = node.or(timeline.healthy_nodes().first().copied());
    Some(Action::Run(Run {
        command: command.value.clone(),
        env: Named::to_map(run.env.as_ref()),
        place,
        rpc_node: ctx.plan.network.nodes.get(rpc_node.unwrap_or(0))?.name.clone(),
        timeout: timeout?,
        exit_code: exit_code?.try_into().ok()?,
        window: window?,
    }))
}

/// Returns where a command runs, and the index of its node unless that is the host or a service.
fn locate_command(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    run: &raw::Run,
    out: &mut Reporter<'_>,
) -> Option<(Option<usize>, Place)> {
    let Some(name) = &run.node else {
        if let Some(component) = run.component.as_ref().filter(|_| !run.present.has("node")) {
            let message = "`component` requires `node`";
            let help = "add `node`, or remove `component`";
            return out.reject(code::NO_EFFECT, &component.key, message, "no effect", help);
        }
        let directory = ctx.steps.settings.directory.clone();
        return Some((None, Place::Host { directory }));
    };
    require_of_network(ctx.net, need::COMMAND, "`run` with `node`", &name.key, out)?;
    let service = ctx.plan.service(name).map(service_layout);
    let known_index = ctx.plan.target_indices::<Vec<_>>([&name.value]).pop();
    let index = known_index.or_else(|| resolve_node(ctx.net, name, out))?;
    require_started(ctx, timeline, &[index].into(), &name.at, out)?;
    let known = service.unwrap_or(ctx.net.chain?.layout(&ctx.plan.network)).components;
    let component = out.find_component(run.component.as_ref(), &known)?;
    let node = name.value.clone();
    Some((ctx.plan.node_index(name), Place::Node { node, component }))
}
