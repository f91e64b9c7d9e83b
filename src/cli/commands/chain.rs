//! `trialnet chain check`: runs generated scenarios against a chain definition, and reports which of its queries and
//! which faults work.

mod advice;
mod queries;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, Subcommand, ValueHint};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::{Event, Record};
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Ms, Network, Plan, count};
use trialnet_report::run_dir::{default_path, relative_path};
use trialnet_report::text::wrap_indented;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{exit, finding};
use trialnet_scenario::{Diagnostics, LoadedScenario, Severity};
use trialnet_template::Variables;

use self::queries::QueryWatcher;
use super::context::Context;
use super::options::{Backend, ClusterArgs, ClusterFileArg, CreateArg};
use super::run::print_leftovers;
use super::scenarios::print_diagnostics;
use crate::error::{self, CommandError};

/// The default size of the network: the smallest in which a BFT chain tolerates a failed validator.
const DEFAULT_NODES: usize = 4;
const MAX_NODES: u8 = 20;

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

    /// Number of validators [default: 4 or a larger `min_validators`; 1 if the definition has no peer port].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_NODES)))]
    nodes: Option<u8>,

    /// Run only these checks, besides the queries.
    #[arg(long, value_name = "CHECKS", value_delimiter = ',', value_parser = CHECKS)]
    only: Vec<String>,

    /// How long the chain may take to make blocks or to recover [default: 30s plus 10 block times].
    #[arg(long, value_name = "DURATION", value_parser = trialnet_model::duration::parse)]
    within: Option<std::time::Duration>,

    #[command(flatten)]
    cluster_file: ClusterFileArg,

    #[command(flatten)]
    create: CreateArg,

    #[command(flatten)]
    cluster: ClusterArgs,
}

impl CheckArgs {
    fn within(&self, network: &Network) -> Ms {
        self.within.map_or(Ms::secs(30) + network.block_time * 10, Ms::from)
    }
}

/// The template of the checks' scenarios.
const SCENARIO: &str = include_str!("chain/scenario.toml.j2");
const QUERIES: &str = "queries";
const TX: &str = "tx";
/// The names of the checks, in order. Each starts a new network.
const CHECKS: [&str; 7] = [QUERIES, TX, "kill", "pause", "restart", "partition", "delay"];

/// The result of one check, with a text that explains it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Works(String),
    Fails(String),
    Skipped(String),
}

/// Runs the checks, and prints each result as soon as it is known. The exit code is 0 unless a check failed.
pub(super) async fn run(ChainCommand::Check(args): &ChainCommand, context: Context<'_>) -> error::Result {
    let (ui, mut exit_code) = (context.ui, exit::PASSED);
    let plan = load_network(args).map_err(|errors| {
        print_diagnostics(&errors, ui);
        CommandError::already_printed(exit::SCENARIO_INVALID)
    })?;
    let directory = default_path(
        Path::new("."),
        "chain-check",
        SystemTime::now(),
        &trialnet_run::run_id(),
    )?;
    let flags = args.create.apply(args.cluster.flags(), &plan, ui).await?;
    let nodes = plan.network.nodes.len();
    ui.out(&format!("{} with {}\n", args.file.display(), count(nodes, "node")));
    let is_selected = |name: &&str| *name == QUERIES || args.only.is_empty() || args.only.contains(&(*name).into());
    for name in CHECKS.into_iter().filter(is_selected) {
        let loaded = match load(args, name, nodes, &plan.network) {
            Ok(loaded) => loaded,
            Err(errors) => {
                let error = errors.problems().iter().find(|one| one.severity == Severity::Error);
                let reason = error.map(|error| error.message.clone()).unwrap_or_default();
                print_row(name, &Outcome::Skipped(reason), ui);
                continue;
            }
        };
        let mut options = context.run_options(Some(directory.join(name)), flags.clone());
        options.cancel = context.cancel.child();
        let cancel = options.cancel.clone();
        let mut watcher = QueryWatcher::new(&plan, args.within(&plan.network));
        let watch = |_: &Path, event: &Event| {
            let Event::Record(timed) = event else { return };
            if let Record::Warning(text) = &timed.record {
                print_columns("", &paint::warn("warning"), text, ui);
            }
            if name == QUERIES && watcher.should_stop_after(timed) {
                cancel.stop("a query does not work");
            }
            if let Some(error) = watcher.take_hint(timed.at) {
                print_columns("height", &paint::dim("waiting"), &error, ui);
            }
        };
        let ran = Box::pin(trialnet_run::run(loaded, options, watch)).await;
        let ran = ran.map_err(CommandError::during_run)?;
        print_leftovers(&ran.leftovers, ui);
        if context.cancel.stop.is_cancelled() {
            return Ok(exit::INTERRUPTED);
        }
        for (query, outcome) in watcher.rows().into_iter().filter(|_| name == QUERIES) {
            print_row(query, &outcome, ui);
            if matches!(outcome, Outcome::Fails(_)) {
                print_advice(&advice::for_query(query, &plan.network), ui);
                exit_code = exit::SCENARIO_FAILED;
            }
        }
        // If the watcher stopped the run, its rows have stated the reason.
        if ran.report.verdict != Verdict::Interrupted {
            let row = if name == QUERIES { "progress" } else { name };
            print_row(row, &outcome_of(name, &plan, &ran.report), ui);
            if let Some(advice) = ran
                .report
                .findings
                .first()
                .and_then(|first| advice::for_finding(name, first, &plan.network))
            {
                print_advice(&advice, ui);
            }
            exit_code = exit::worst([exit_code, exit::for_report(&ran.report)]);
        }
        if name == QUERIES && exit_code != exit::PASSED {
            let logs = relative_path(&ran.run_dir.join("logs"));
            ui.out(&format!("\nthe nodes' output is in {}", logs.display()));
            ui.out("the transaction and the faults are checked once the rows above work");
            break;
        }
    }
    ui.out(&format!("\nrun directories: {}", relative_path(&directory).display()));
    Ok(exit_code)
}

/// Validates the definition, and returns a plan with the nodes to start.
fn load_network(args: &CheckArgs) -> Result<Plan, Diagnostics> {
    let plan_with = |nodes| load(args, QUERIES, nodes, &Network::default()).map(|loaded| loaded.plan.into_first());
    if let Some(nodes) = args.nodes {
        return plan_with(nodes.into());
    }
    if let Some(plan) = plan_with(1).ok().filter(|plan| plan.network.peer_ports.is_empty()) {
        return Ok(plan);
    }
    plan_with(DEFAULT_NODES).or_else(|errors| {
        let has_error = |code| errors.problems().iter().any(|problem| problem.code == code);
        // The definition may need more validators, or have the files of fewer.
        let more = (DEFAULT_NODES + 1..=MAX_NODES.into()).filter(|_| has_error(code::NO_NODES));
        let fewer = (1..DEFAULT_NODES).rev().filter(|_| has_error(code::UNREADABLE));
        let plan = more.chain(fewer).find_map(|nodes| plan_with(nodes).ok());
        plan.ok_or(errors)
    })
}

/// Generates and validates the scenario of a check. Its steps depend on the chain that `network` describes.
fn load(args: &CheckArgs, check: &str, nodes: usize, network: &Network) -> Result<LoadedScenario, Diagnostics> {
    // The quorum analysis knows whether the others can continue without the fault's target.
    let may_progress = nodes > 1 && network.consensus != ConsensusModel::Unknown;
    let with_progress = may_progress.then(|| load_variant(args, check, nodes, network, true).ok());
    match with_progress.flatten().filter(|loaded| loaded.warnings.is_empty()) {
        Some(loaded) => Ok(loaded),
        None => load_variant(args, check, nodes, network, false),
    }
}

/// Like [`load`]. `tolerates_fault` says whether the chain must make blocks during the fault.
fn load_variant(
    args: &CheckArgs,
    check: &str,
    nodes: usize,
    network: &Network,
    tolerates_fault: bool,
) -> Result<LoadedScenario, Diagnostics> {
    let path = std::path::absolute(&args.file).unwrap_or_else(|_| args.file.clone());
    let variables = Variables::default()
        .with("check", &check.into())
        .with("nodes", &nodes.into())
        .with(
            "chain",
            &toml::Value::from(path.display().to_string()).to_string().into(),
        )
        .with("within", &args.within(network).to_string().into())
        .with(
            "can_look_up_tx",
            &network.queries().is_none_or(Queries::can_find_tx).into(),
        )
        .with("tolerates_fault", &tolerates_fault.into())
        .with(
            "on_demand",
            &network.definition.as_ref().is_some_and(|chain| chain.on_demand).into(),
        )
        .with("depth", &network.consensus.finality_depth(nodes).into());
    let text = variables
        .render(SCENARIO)
        .expect("the template has all of its variables");
    let options = trialnet_run::validation_options(args.backend.into(), None);
    let name = "the generated scenario";
    let inputs = trialnet_run::host_inputs(args.cluster_file.path.clone());
    Ok(trialnet_scenario::load_text_with(name, &text, &inputs, &options)?.remove(0))
}

fn outcome_of(check: &str, plan: &Plan, report: &Report) -> Outcome {
    if let Some(first) = report.findings.first() {
        return Outcome::Fails(finding::one_line(first, 1_000));
    }
    Outcome::Works(describe_agreement(
        check,
        plan.network.nodes.len(),
        report.coverage.compared,
    ))
}

/// Describes how many blocks a check compared. Only the first check says if there were none; all share the reason.
fn describe_agreement(check: &str, nodes: usize, compared: u64) -> String {
    match compared {
        0 if check == QUERIES && nodes == 1 => "the node makes blocks".to_owned(),
        0 if check == QUERIES => "the nodes make blocks; without `queries.block`, a fork goes unnoticed".to_owned(),
        0 => String::new(),
        _ => format!("the nodes agree on {}", count(compared, "block")),
    }
}

fn print_advice(advice: &str, ui: &Ui) {
    print_columns("", &paint::warn("fix    "), advice, ui);
}

fn print_row(name: &str, outcome: &Outcome, ui: &Ui) {
    let (result, text) = match outcome {
        Outcome::Works(text) => (paint::good("ok     "), text),
        Outcome::Fails(text) => (paint::bad("FAILED "), text),
        Outcome::Skipped(text) => (paint::dim("skipped"), text),
    };
    print_columns(name, &result, text, ui);
}

fn print_columns(name: &str, result: &str, text: &str, ui: &Ui) {
    const INDENT: usize = 21;
    let text = wrap_indented(text, INDENT, ui.width(), 20).join("\n");
    ui.out(format!("{name:<10}  {result}  {}", text.trim_start()).trim_end());
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::{Cli, Command};

    #[test]
    fn every_check_is_valid_for_a_shipped_definition() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/chains/simd.toml");
        let Command::Chain(ChainCommand::Check(args)) = Cli::parse_from(["trialnet", "chain", "check", file]).command
        else {
            panic!("not a check")
        };
        let network = load_network(&args).unwrap().network;
        assert_eq!(network.nodes.len(), DEFAULT_NODES);
        for check in CHECKS {
            load(&args, check, DEFAULT_NODES, &network).unwrap();
        }
    }

    #[test]
    fn only_the_first_check_says_that_no_blocks_were_compared() {
        let texts = CHECKS.map(|check| describe_agreement(check, 4, 0));
        assert_eq!(
            texts.concat(),
            "the nodes make blocks; without `queries.block`, a fork goes unnoticed"
        );
        assert_eq!(describe_agreement("kill", 4, 2), "the nodes agree on 2 blocks");
    }
}
