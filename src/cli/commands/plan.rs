//! `trialnet plan`: shows a scenario's nodes, steps, fault targets and quorum analysis.

mod sizing;

use std::path::PathBuf;

use clap::{Args, ValueHint};
use itertools::Itertools;
use trialnet_host::env;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{
    Chaos, Keys, Network, Node, Outcome, Persistence, Plan, Role, ScenarioPlan, ScheduledFault, Start, Step, count,
};
use trialnet_report::describe::{describe_clusters, describe_fault, describe_step, describe_when, title};
use trialnet_report::exit;
use trialnet_report::node_names::format_node_names;
use trialnet_report::table::{table, table_with_header};
use trialnet_report::text::{keyword, prefixed, wrap_indented};
use trialnet_report::ui::{Ui, paint};

use super::context::print_json;
use super::options::Backend;
use super::scenarios::LoadArgs;
use crate::error::Result;

#[derive(Clone, Debug, Args)]
pub(crate) struct PlanArgs {
    /// The scenario file.
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,

    #[command(flatten)]
    load: LoadArgs,

    /// Seed for all random choices.
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The backend to plan for.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Print JSON in the format of plan.json, one document per run.
    #[arg(long)]
    json: bool,
}

/// Prints the plan of each run of a scenario.
pub(super) fn run(args: &PlanArgs, ui: &Ui) -> Result {
    let files = std::slice::from_ref(&args.file);
    let runs = args.load.load(files, args.backend.into(), args.seed, ui)?;
    let plans = runs.iter().map(|(_, run)| &run.plan);
    match args.json {
        true => plans.for_each(|plan| print_json(ui, &plan.document())),
        false => ui.out(&plans.flat_map(ScenarioPlan::networks).map(render_plan).join("\n\n")),
    }
    for warning in runs
        .iter()
        .flat_map(|(_, run)| sizing::check(&run.plan, sizing::Host::read()))
        .unique()
    {
        ui.err(&format!("{} {warning}", paint::warn("warning:")));
    }
    Ok(exit::PASSED)
}

/// Renders a plan as colored text, without a trailing newline.
#[must_use]
pub fn render_plan(plan: &Plan) -> String {
    let network = &plan.network;
    let description = plan.description.as_deref().map(|text| indent(text, 2));
    let links = network.attach.is_none().then(|| count(network.links.len(), "link"));
    let nodes = paint::bold(&format!("nodes ({})", network.nodes.len()));
    let mut sections = vec![
        paint::bold(&plan.title()) + &prefixed("\n", description),
        table("  ", &overview_rows(plan)),
        format!("{nodes}\n{}{}", node_table(network), prefixed("\n  ", links)),
    ];
    let services = plan.services.iter().map(|service| &service.name).join(", ");
    sections.extend((!services.is_empty()).then(|| format!("{}\n  {services}", paint::bold("services"))));
    sections.push(render_steps(plan));
    sections.extend(plan.chaos.as_ref().map(render_chaos));
    sections.extend(plan.outcome.as_ref().map(render_outcome));
    sections.join("\n\n")
}

/// Returns the `[name, value]` rows of a plan's overview table. Omits the settings that the scenario does not use.
fn overview_rows(plan: &Plan) -> Vec<[String; 2]> {
    let (network, limits, invariants) = (&plan.network, &plan.timeouts, &plan.invariants);
    let persistence = match network.persistence {
        Persistence::Volume => "data survives restarts",
        Persistence::Memory => "data is lost with the pod",
        Persistence::Ephemeral => "data is lost with the process",
    };
    let chain = format!(
        "{} {}, block time {}",
        network.chain_name(),
        network.version,
        network.block_time
    );
    let timeouts = format!(
        "start {}, whole run {}, recovery (settle) {}",
        limits.start, limits.run, limits.settle
    );
    let (max_stall, max_lag) = (invariants.max_stall, count(invariants.max_lag, "block"));
    let finality = prefixed("; finality stalls for at most ", invariants.max_finality_stall);
    let mut rows = vec![
        ("matrix", format_settings(&plan.matrix)),
        ("chain", chain),
        ("backend", format!("{}; {persistence}", keyword(&plan.backend))),
        ("seed", plan.seed.to_string()),
        ("timeouts", timeouts),
        (
            "invariants",
            format!("the chain stalls for at most {max_stall}; a node lags by at most {max_lag}{finality}"),
        ),
        ("disabled", invariants.disabled.iter().map(keyword).join(", ")),
    ];
    for (name, version) in &plan.versions {
        let parts = [
            prefixed("binary ", version.binary.as_ref()),
            prefixed(
                "downloaded from ",
                version.download.as_ref().map(|download| &download.url),
            ),
            prefixed("image ", version.image.as_ref()),
            prefixed("reported version ", version.reported_version.as_ref()),
        ];
        let parts = parts.iter().filter(|part| !part.is_empty()).join(", ");
        rows.extend((!parts.is_empty()).then(|| ("version", format!("{name}: {parts}"))));
    }
    rows.extend(network.latency.iter().map(|delay| ("latency", describe_fault(delay))));
    let initial_height = network.initial_height.filter(|height| *height > 1);
    rows.push(("first block", prefixed("height ", initial_height)));
    if let Some(attach) = &network.attach {
        let matching = |selector: &str| prefixed(" matching ", Some(selector).filter(|text| !text.is_empty()));
        let (pods, port) = (matching(&attach.selector), prefixed(", RPC port ", attach.rpc_port));
        rows.push(("nodes", format!("attached: pods in {}{pods}{port}", attach.namespace)));
        for part in &attach.parts {
            let (nodes, pods) = (part.nodes.join(", "), matching(&part.selector));
            rows.push(("nodes", format!("{nodes}: pods{pods}")));
        }
    }
    for group in &plan.kubernetes.deployed {
        let nodes = format_node_names(&group.nodes);
        rows.push(("nodes", format!("{nodes}: your own pods matching {}", group.selector)));
    }
    rows.extend(describe_clusters(plan).into_iter().map(|text| ("cluster", text)));
    if let Some(app) = &network.app {
        let own = &app.executable;
        let program = own.binary.as_deref().or(own.program.as_deref()).unwrap_or_default();
        let image = prefixed(" from ", own.image.as_ref());
        rows.push(("app", format!("{program}{image} {}", app.args)));
    }
    if let Some(definition) = network.stored_definition().filter(|_| !network.is_plain_adapter()) {
        let components = definition.components.iter();
        rows.extend(components.map(|component| ("component", format!("{}: {}", component.name, component.args))));
        rows.push(("jobs", definition.jobs.iter().map(|job| &job.name).join(", ")));
    }
    match network.keys {
        Keys::Random => {}
        Keys::Seed => rows.push(("keys", "derived from the seed, and not secret".to_owned())),
        Keys::InPlace => rows.push(("keys", "each node generates its own key".to_owned())),
    }
    let overrides = &network.overrides;
    rows.push(("chain ID", overrides.chain_id.clone().unwrap_or_default()));
    let mut accounts = overrides
        .accounts
        .iter()
        .map(|(name, balance)| format!("{name} = {balance}"));
    rows.push(("accounts", accounts.join(", ")));
    rows.push(("genesis", format_settings(&overrides.genesis_fields)));
    rows.push(("config", format_settings(&network.config)));
    rows.retain(|(_, value)| !value.is_empty());
    rows.into_iter().map(|(name, value)| [name.to_owned(), value]).collect()
}

/// Formats settings as `key = value, …`.
fn format_settings<'a>(settings: impl IntoIterator<Item = (&'a String, &'a serde_json::Value)>) -> String {
    let settings = settings.into_iter();
    settings.map(|(key, value)| format!("{key} = {value}")).join(", ")
}

/// Renders the node table. Consecutive nodes that differ only by name share a row.
fn node_table(network: &Network) -> String {
    let key = |node: &Node| (node.group.clone(), node.role, node.power, node.start);
    let is_similar = |a: &Node, b: &Node| key(a) == key(b) && a.version == b.version && a.config == b.config;
    let rows = network.nodes.chunk_by(is_similar).map(|nodes| {
        let first = &nodes[0];
        let role = match first.role {
            _ if first.is_twin() => "twin",
            Role::Validator => "validator",
            Role::Full => "full node",
        };
        let starts = match first.start {
            _ if first.is_started_by_fault() => "by a fault",
            Start::Auto => "with the network",
            Start::Manual => "by a step",
        };
        [
            format_node_names(&nodes.iter().map(|node| &node.name).collect_vec()),
            role.to_owned(),
            first.power.to_string(),
            first.version.clone(),
            starts.to_owned(),
            format_settings(&first.config),
        ]
    });
    let has_config = network.nodes.iter().any(|node| !node.config.is_empty());
    let config = if has_config { "config" } else { "" };
    table_with_header("  ", ["name", "role", "power", "version", "starts", config], rows)
}

fn render_steps(plan: &Plan) -> String {
    let mut lines = vec![paint::bold(&format!("steps ({})", plan.steps.len()))];
    // Show the quorum analysis only where it changes.
    let analysis = plan.quorum.iter();
    let changes = analysis
        .dedup_by(|a, b| a.liveness == b.liveness && a.reason == b.reason)
        .collect_vec();
    for step in &plan.steps {
        lines.push(format!("  {:>2}. {}", step.index + 1, title(step)));
        lines.extend(step_details(plan, step).map(|detail| indent(&detail, 6)));
        if let Some(quorum) = changes.iter().find(|quorum| quorum.step == step.index) {
            let color = match quorum.liveness {
                ExpectedLiveness::MustProgress => paint::good,
                ExpectedLiveness::MustHalt | ExpectedLiveness::Undetermined => paint::warn,
            };
            let liveness = quorum.liveness.to_string();
            let text = indent(&format!("{liveness}: {}", quorum.reason), 6);
            lines.push(text.replacen(&liveness, &color(&liveness), 1));
        }
    }
    lines.join("\n")
}

/// Returns the lines printed below a step's title, such as its start condition and its repetitions.
fn step_details(plan: &Plan, step: &Step) -> impl Iterator<Item = String> {
    let action = step.name.as_ref().map(|name| match &step.id {
        Some(id) if id != name => format!("{id}: {}", describe_step(step)),
        _ => describe_step(step),
    });
    let next = plan.repeats.iter().find(|repeat| repeat.step == step.index);
    let repetitions = plan.repetitions(step.index).zip(next).map(|((more, last), next)| {
        let (times, every) = (more + 1, next.after);
        format!("{times} times, every {every}; the last starts {last} after the first")
    });
    let details = [
        action,
        step.when.as_ref().map(describe_when),
        repetitions,
        step.background.then(|| "runs in the background".to_owned()),
        step.fails_with.map(|code| format!("must fail with {code}")),
        step.continue_on_failure
            .then(|| "the run continues if this step fails".to_owned()),
    ];
    details.into_iter().flatten()
}

fn render_chaos(chaos: &Chaos) -> String {
    let budget = match (chaos.max_targets, chaos.allow_halt) {
        (None, _) => "as many nodes as the chain tolerates".to_owned(),
        (Some(max), true) => format!("{}, and the chain may halt", count(max, "node")),
        (Some(max), false) => format!("{}, within what the chain tolerates", count(max, "node")),
    };
    let heading = paint::bold(&format!("chaos schedule ({})", count(chaos.schedule.len(), "fault")));
    let rules = format!(
        "runs alongside the steps, with times measured from when the network is ready; affects at most {budget}; \
         nodes must recover within {}",
        chaos.recovery
    );
    [heading, indent(&rules, 2), schedule_table(&chaos.schedule)].join("\n")
}

/// Renders a table with the start time, ID and description of each fault in a chaos schedule.
pub(super) fn schedule_table(schedule: &[ScheduledFault]) -> String {
    let row =
        |ScheduledFault { at, fault }: &ScheduledFault| [at.to_string(), fault.id.to_string(), describe_fault(fault)];
    table("  ", &schedule.iter().map(row).collect_vec())
}

fn render_outcome(outcome: &Outcome) -> String {
    let code = prefixed(" with ", outcome.code.as_ref());
    let node = prefixed(" on ", outcome.node.as_ref());
    let message = outcome.message_contains.as_ref().map(|text| format!("\"{text}\""));
    let message = prefixed(", message containing ", message);
    let others = match outcome.allowed_codes.as_deref() {
        None => String::new(),
        Some([]) => ", and no other findings".to_owned(),
        Some(codes) => format!(", and no other findings except {}", codes.join(", ")),
    };
    let verdict = outcome.verdict;
    indent(
        &format!("Expected outcome when run as a test: {verdict}{code}{node}{message}{others}."),
        2,
    )
}

/// Wraps a paragraph to 100 columns, indented by `spaces`.
fn indent(text: &str, spaces: usize) -> String {
    wrap_indented(text, spaces, 100, 9).join("\n")
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    fn plain(plan: &Plan) -> String {
        anstream::adapter::strip_str(&render_plan(plan)).to_string()
    }

    #[test]
    fn renders_plan_as_text() {
        insta::assert_snapshot!(plain(&sample::plan()));
    }

    #[test]
    fn similar_nodes_share_a_row() {
        let text = plain(&sample::wide_plan());
        let nodes = text.split("nodes (100)").nth(1).unwrap().split("steps").next().unwrap();
        insta::assert_snapshot!(nodes);
    }
}
