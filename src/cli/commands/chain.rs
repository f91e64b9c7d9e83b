//! `trialnet chain check`: runs generated scenarios against a chain definition, and reports which of its queries and
//! which faults work.

mod queries;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, Subcommand, ValueHint};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::Event;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Ms, Plan};
use trialnet_report::describe::{count, wrap_indented};
use trialnet_report::finding;
use trialnet_report::run_dir::{default_path, relative_path};
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::{Diagnostics, LoadedScenario, Severity};

use self::queries::QueryWatcher;
use super::Context;
use super::load::print_diagnostics;
use super::options::{Backend, ClusterArgs};
use super::run::print_leftovers;
use crate::error::{CommandError, Result, UsageContext as _};
use crate::{exit, run};

/// The default size of the network: the smallest in which a BFT chain tolerates a failed validator.
const DEFAULT_NODES: u64 = 4;

/// A subcommand of `trialnet chain`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ChainCommand {
    /// Start small networks from a chain definition, and report which queries and faults work.
    ///
    /// Each check is an ordinary run of a generated scenario, which its run directory keeps as scenario.toml.
    Check(CheckArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// The chain definition.
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,

    /// Where the networks run.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Number of validators [default: 4, or 1 if the definition has no peer port].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=20))]
    nodes: Option<u64>,

    /// Run only these checks, besides the queries.
    #[arg(long, value_name = "CHECKS", value_delimiter = ',', value_parser = CHECKS)]
    only: Vec<String>,

    /// How long the chain may take to make blocks or to recover [default: 30s plus 10 block times].
    #[arg(long, value_name = "DURATION", value_parser = trialnet_model::duration::parse)]
    within: Option<std::time::Duration>,

    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The names of the checks, in order. Each starts a new network.
const CHECKS: [&str; 7] = ["queries", "tx", "kill", "pause", "restart", "partition", "delay"];

/// The result of one check, with a text that explains it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Works(String),
    Fails(String),
    Skipped(String),
}

/// Runs the checks, and prints each result as soon as it is known. The exit code is 0 unless a check failed.
pub(super) async fn run(ChainCommand::Check(args): &ChainCommand, context: Context<'_>) -> Result {
    let ui = context.ui;
    let (nodes, plan) = choose_size(args, ui)?;
    let delay = plan
        .network
        .definition
        .as_ref()
        .map(|definition| definition.genesis_delay);
    let within = args
        .within
        .map_or(Ms::secs(30) + plan.network.block_time * 10, Ms::from);
    let directory = default_path(Path::new("."), "chain-check", SystemTime::now(), &run::run_id())?;
    ui.err(&format!(
        "checking {} with {}",
        args.file.display(),
        count(nodes, "node")
    ));
    let mut exit_code = exit::PASSED;
    let is_selected = |name: &&str| *name == "queries" || args.only.is_empty() || args.only.contains(&(*name).into());
    for name in CHECKS.into_iter().filter(is_selected) {
        let steps = steps_of(name, &plan, within).map_err(str::to_owned);
        let loaded =
            match steps.and_then(|steps| load(args, name, nodes, &steps).map_err(|errors| first_error(&errors))) {
                Ok(loaded) => loaded,
                Err(reason) => {
                    print_row(name, &Outcome::Skipped(reason), ui);
                    continue;
                }
            };
        let mut options = context.run_options(Some(directory.join(name)), args.cluster.flags());
        options.cancel = context.cancel.child();
        let cancel = options.cancel.clone();
        let mut watcher = QueryWatcher::new(&plan, within + delay.unwrap_or_default());
        let watch = |_: &Path, event: &Event| {
            if let Event::Record(record) = event
                && name == "queries"
                && watcher.should_stop_after(record)
            {
                cancel.stop("a query does not work");
            }
        };
        let ran = Box::pin(run::run(loaded, options, watch)).await;
        let ran = ran.map_err(CommandError::during_run)?;
        print_leftovers(&ran.leftovers, ui);
        if context.cancel.stop.is_cancelled() {
            return Ok(exit::INTERRUPTED);
        }
        let mut rows = watcher.rows();
        // If the watcher stopped the run, its rows state the reason.
        if ran.report.verdict != Verdict::Interrupted {
            rows.push((
                if name == "queries" { "progress" } else { name },
                outcome_of(&ran.report),
            ));
            exit_code = exit::worst([exit_code, exit::for_report(&ran.report)]);
        }
        rows.iter().for_each(|(name, outcome)| print_row(name, outcome, ui));
        if name == "queries" && rows.iter().any(|(_, outcome)| matches!(outcome, Outcome::Fails(_))) {
            ui.out("\nThe transaction and the faults are checked once the rows above work.");
            exit_code = if exit_code == exit::PASSED {
                exit::SCENARIO_FAILED
            } else {
                exit_code
            };
            break;
        }
    }
    ui.out(&format!(
        "\nscenarios, logs and reports: {}",
        relative_path(&directory).display()
    ));
    Ok(exit_code)
}

/// Validates the definition, and returns the number of nodes to start, with a plan that has them.
fn choose_size(args: &CheckArgs, ui: &Ui) -> Result<(u64, Plan)> {
    fs_err::metadata(&args.file).usage_error("pass the path of a chain definition")?;
    let plan_with = |nodes| load(args, "queries", nodes, &["wait = \"1s\"".into()]).map(|loaded| loaded.plan);
    let is_standalone = |plan: &Plan| plan.network.peer_ports.is_empty();
    if args.nodes.is_none()
        && let Some(plan) = plan_with(1).ok().filter(is_standalone)
    {
        return Ok((1, plan));
    }
    let nodes = args.nodes.unwrap_or(DEFAULT_NODES);
    plan_with(nodes).map(|plan| (nodes, plan)).map_err(|errors| {
        print_diagnostics(&errors, ui);
        CommandError::already_printed(exit::SCENARIO_INVALID)
    })
}

/// Returns the steps of the check `name`, each as TOML, or the reason why the check does not apply to the network.
fn steps_of(name: &str, plan: &Plan, within: Ms) -> std::result::Result<Vec<String>, &'static str> {
    let network = &plan.network;
    let target = format!("node-{}", network.nodes.len() - 1);
    let progress = format!("expect.progress = {{ blocks = 3, within = \"{within}\" }}");
    let wait = "wait = \"3s\"".to_owned();
    let fault = match name {
        "queries" => return Ok(vec![progress, wait]),
        "tx" => {
            let send = "id = \"tx\"\ntx = { value = \"trialnet=check\" }".to_owned();
            let can_look_up =
                (network.queries()).is_some_and(|queries| queries.tx.is_some() || queries.client.is_some());
            let committed = format!("expect.tx = {{ of = \"tx\", within = \"{within}\" }}");
            return Ok(vec![send, if can_look_up { committed } else { progress }]);
        }
        "partition" | "delay" if network.links.is_empty() => return Err("the nodes have no links"),
        "partition" => format!("partition = {{ sides = [[\"all\", \"!{target}\"], [\"{target}\"]] }}"),
        "delay" => format!("delay = {{ nodes = [\"{target}\"], latency = \"100ms\" }}"),
        _ => format!("{name} = {{ nodes = [\"{target}\"] }}"),
    };
    let mut steps = vec![progress.clone(), format!("id = \"fault\"\n{fault}")];
    // A restart ends by itself.
    if name != "restart" {
        let has_quorum = network.nodes.len() as u64 >= DEFAULT_NODES && network.consensus != ConsensusModel::Unknown;
        steps.extend([
            if has_quorum { progress.clone() } else { wait },
            "heal = [\"fault\"]".into(),
        ]);
    }
    steps.extend([
        format!("expect.recovery = {{ of = \"fault\", within = \"{within}\" }}"),
        progress,
    ]);
    Ok(steps)
}

/// Generates and validates the scenario of the check `name`.
fn load(
    args: &CheckArgs,
    name: &str,
    nodes: u64,
    steps: &[String],
) -> std::result::Result<LoadedScenario, Diagnostics> {
    let path = std::path::absolute(&args.file).unwrap_or_else(|_| args.file.clone());
    let (chain, steps) = (
        toml::Value::from(path.display().to_string()),
        steps.join("\n\n[[steps]]\n"),
    );
    let text = format!(
        "format = 2\nname = \"check-{name}\"\n\n[network]\nchain = {chain}\n\
         groups.node = {{ role = \"validator\", count = {nodes} }}\n\n[[steps]]\n{steps}\n"
    );
    let options = run::options(args.backend.into(), None);
    let runs = trialnet_scenario::load_all_text("the generated scenario", &text, &options);
    runs.map(|mut runs| runs.remove(0))
}

fn first_error(diagnostics: &Diagnostics) -> String {
    let mut problems = diagnostics.problems().iter();
    let error = problems.find(|problem| problem.severity == Severity::Error);
    error.map(|problem| problem.message.clone()).unwrap_or_default()
}

fn outcome_of(report: &Report) -> Outcome {
    if let Some(first) = report.findings.first() {
        return Outcome::Fails(finding::one_line(first, 1_000));
    }
    let compared = report.coverage.compared;
    Outcome::Works(match compared {
        0 => "no blocks were compared between nodes".to_owned(),
        _ => format!("the nodes agree on {}", count(compared, "block")),
    })
}

fn print_row(name: &str, outcome: &Outcome, ui: &Ui) {
    const INDENT: usize = 21;
    let (result, text) = match outcome {
        Outcome::Works(text) => (paint::good("ok     "), text),
        Outcome::Fails(text) => (paint::bad("FAILED "), text),
        Outcome::Skipped(text) => (paint::dim("skipped"), text),
    };
    let text = wrap_indented(text, INDENT, 120, 20).join("\n");
    ui.out(&format!("{name:<10}  {result}  {}", text.trim_start()));
}
