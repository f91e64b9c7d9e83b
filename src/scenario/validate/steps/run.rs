//! Validates `run` steps, and provides the template variables with which steps are checked.

use std::collections::BTreeMap;

use trialnet_chain::definition::service::service_layout;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::command::{CommandLine, Place, Run};
use trialnet_model::plan::inputs::OperationKind;
use trialnet_model::{Action, Ms, NodeName, Window};
use trialnet_template::Variables;

use super::context::StepContext;
use super::data::require_down;
use super::expect::window::validate_window;
use super::generated::find_operation;
use super::select::{require_started, resolve_node};
use super::timeline::Timeline;
use crate::diag::Problem;
use crate::raw::{At, Named, OptionalKey as _, WindowKeys, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::component::check_env;
use crate::validate::needs::require_of_network;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

tables! {
    /// Runs a command on the host or inside a node, and expects it to exit with `exit_code`. With `within`, `for` or
    /// `never`, the command is repeated every half second.
    RunTable "`run`" = "command" {
        /// Template of the program and its arguments, as a list or a string. No shell runs it.
        command: CommandLine,
        /// Instead of `command`: the name of one of the `operations` in the chain's definition, which runs in `node`.
        operation: String,
        /// If true, the step succeeds whatever the result is. Default: false.
        optional: bool,
        /// The node in whose home directory and environment the command runs. Default: the command runs on the host.
        node: String,
        /// The component of `node` whose container, binary and environment the command uses. Default: the first.
        component: String,
        /// Templates of additional environment variables.
        env: Named<String>,
        /// Time after which one execution of the command is killed. Default: 1m.
        timeout: Ms,
        /// The expected exit code. Default: 0.
        exit_code: u64,
        /// If true, the command changes the data of `node`, which must be down. The node may then start at a lower
        /// height, as after `restore`.
        changes_data: bool,
        ..window: WindowKeys,
    }
}

register_step! {
    /// Runs a command on the host or inside a node, and checks its exit code.
    "run": RunTable => validate_run,
    StepTraits {
        has_default_id: false,
        can_run_in_background: true,
        on_failure: OnFailure::CanContinue,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
run = { command = "./smoke-test.sh", timeout = "2m" }
"#),
    ],
}

/// The programs that pass their arguments to a shell.
const SHELLS: [&str; 5] = ["sh", "bash", "dash", "zsh", "ssh"];
/// How the names of the usual environment variables begin. Any other `$` may belong to a program such as `awk`.
const VARIABLES: [&str; 5] = ["TRIALNET_", "HOME", "PATH", "PWD", "USER"];

fn validate_run(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    run: &At<RunTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let timeout = match &run.timeout {
        Some(timeout) => ctx.check_timeout(timeline, timeout, out),
        None => Some(Ms::secs(60)),
    };
    let exit_code = out.number_or(&run.exit_code, "exit_code", 0..=255, 0);
    let window = validate_window(ctx, timeline, &run.window, out);
    let (node, place) = locate_command(ctx, timeline, run, out)?;
    let (command, kind) = match &run.operation {
        Some(name) => (
            CommandLine::Text(name.value.clone()),
            Some(validate_operation(ctx, run, name, out)?),
        ),
        None => (validate_command(ctx, run, node, &place, out)?, None),
    };
    let optional = run.optional.as_ref().filter(|key| key.value);
    if let Some(key) = optional
        && (window != Some(Window::Now) || run.exit_code.is_some())
    {
        let message = "an optional command runs once, and its result is not tested";
        return out.reject(
            code::NO_EFFECT,
            &key.key,
            message,
            "conflicts with a test",
            "remove `optional`",
        );
    }
    let changes_data = match &run.changes_data {
        Some(key) if key.value => Some(&key.key),
        _ if kind == Some(OperationKind::Offline) => run.operation.key_span(),
        _ => None,
    };
    if let Some(key) = changes_data {
        let Some(node) = node else {
            let message = "`changes_data` requires `node`";
            let help = "add the node whose data the command changes";
            return out.reject(code::NO_EFFECT, key, message, "no effect", help);
        };
        let rejected = (code::SNAPSHOT, "change the data");
        require_down(ctx, timeline, &[node].into(), key, rejected, out)?;
    }
    let rpc_node = node.or(timeline.healthy_nodes().first().copied());
    Some(Action::Run(Run {
        command,
        env: Named::to_map(run.env.as_ref()),
        place,
        rpc_node: ctx.plan.network.nodes.get(rpc_node.unwrap_or(0))?.name.clone(),
        timeout: timeout?,
        exit_code: exit_code?.try_into().ok()?,
        window: window?,
        changes_data: changes_data.is_some(),
        operation: run.operation.value(),
        optional: optional.is_some(),
    }))
}

/// Validates a step that runs the operation `name`, and returns the operation's kind.
fn validate_operation(
    ctx: &StepContext<'_>,
    run: &RunTable,
    name: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<OperationKind> {
    if let Some((other, at)) = run.present.among(&["command", "env", "component"]).first() {
        let message = "the chain's definition says how an operation runs";
        return out.reject(code::NO_EFFECT, at, message, "no effect", format!("remove `{other}`"));
    }
    if run.node.as_ref().is_none_or(|node| ctx.plan.service(node).is_some()) {
        let help = "add `node` with the name of a node";
        return out.reject(
            code::MISSING_KEY,
            &name.key,
            "an operation runs in a node",
            "needs a node",
            help,
        );
    }
    find_operation(ctx.net, name, out)
}

/// Validates the `command` and the `env` of a step. `node` is the index of the node in which the command runs.
fn validate_command(
    ctx: &StepContext<'_>,
    run: &At<RunTable>,
    node: Option<usize>,
    place: &Place,
    out: &mut Reporter<'_>,
) -> Option<CommandLine> {
    if !run.present.has("command") && !ctx.has_parse_error {
        let help = "add `command`: the program and its arguments, as a list or a string";
        return out.reject(
            code::MISSING_KEY,
            &run.key,
            "missing key `command` in `run`",
            "`command` is missing",
            help,
        );
    }
    let variables = ctx.step_variables(node)?;
    let command = run.command.as_ref()?;
    check_env(run.env.as_ref(), &variables, out);
    let lines = check_template(&command.at, variables.render_commands(command), out)?;
    if !is_one_command(&lines) {
        let message = "`run` takes exactly one command";
        let help = "end a line with `\\` to continue it; for several commands, use several steps or a script";
        return out.reject(code::TEMPLATE, &command.at, message, "not one command", help);
    }
    if let Some(word) = find_shell_syntax(&lines.concat(), &Named::to_map(run.env.as_ref())) {
        let message = format!("no shell runs this command, so its program gets `{word}` as it is written");
        let help = "to use a shell, write the command as a list, `[\"sh\", \"-c\", \"COMMAND\"]`; a template such as \
                    `{{ nodes[0].rpc }}` needs none";
        out.warn(
            Problem::new(code::NO_SHELL, &command.at, message)
                .label("needs a shell")
                .help(help),
        );
    }
    if matches!(place, Place::Node { .. }) {
        let check_templates = |variables: Variables, out: &mut Reporter<'_>| {
            check_env(run.env.as_ref(), &variables, out);
            check_template(&command.at, variables.render_commands(command), out);
        };
        ctx.require_reachable_networks(node, &command.at, check_templates, out)?;
    }
    Some(command.value.clone())
}

/// Returns whether the `lines` of words, which are joined, form one command. A later line that does not start with an
/// option may be meant as a second command, which would never run.
fn is_one_command(lines: &[Vec<String>]) -> bool {
    let [first, rest @ ..] = lines else { return false };
    !first.is_empty()
        && rest
            .iter()
            .filter_map(|line| line.first())
            .all(|word| word.starts_with('-'))
}

/// Returns the first of a command's `words` that only a shell would understand: an operator, or one with a variable that
/// the command's environment has. `env` is the step's own part of that.
fn find_shell_syntax<'w>(words: &'w [String], env: &BTreeMap<String, String>) -> Option<&'w str> {
    let variables: Vec<&str> = VARIABLES.into_iter().chain(env.keys().map(String::as_str)).collect();
    for word in words {
        // A shell interprets the words that follow its name.
        if SHELLS.contains(&word.rsplit('/').next().unwrap_or_default()) {
            break;
        }
        let mut expansions = word.split('$').skip(1).map(|rest| rest.trim_prefix('{'));
        let has_variable = expansions.any(|rest| variables.iter().any(|name| rest.starts_with(name)));
        if has_variable || ["|", "||", "&&", ">", ">>", "2>&1"].contains(&word.as_str()) {
            return Some(word);
        }
    }
    None
}

/// Returns where a command runs, and the index of its node unless that is the host or a service.
fn locate_command(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    run: &RunTable,
    out: &mut Reporter<'_>,
) -> Option<(Option<usize>, Place)> {
    let Some(name) = &run.node else {
        if let Some(component) = &run.component
            && !run.present.has("node")
        {
            let message = "`component` requires `node`";
            let help = "add `node`, or remove `component`";
            return out.reject(code::NO_EFFECT, &component.key, message, "no effect", help);
        }
        let directory = ctx.steps.settings.directory.clone();
        return Some((None, Place::Host { directory }));
    };
    require_of_network(ctx.net, need::COMMAND, "`run` with `node`", &name.key, out)?;
    let service = ctx.plan.service(name).map(service_layout);
    let node = NodeName::from(name.as_str());
    let known_index = ctx.plan.target_indices::<Vec<_>>([&node]).pop();
    let index = known_index.or_else(|| resolve_node(ctx.net, name, out))?;
    require_started(ctx, timeline, &[index].into(), &name.at, out)?;
    let known = service.unwrap_or(ctx.net.chain?.layout(&ctx.plan.network)).components;
    let component = out.find_component(run.component.as_ref(), &known)?;
    Some((ctx.plan.node_index(name), Place::Node { node, component }))
}
