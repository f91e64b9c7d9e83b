//! `trialnet status` and `env`: describe a running network.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use trialnet_control::RunHandle;
use trialnet_control::api::{NodeStatus, Stage, Status};
use trialnet_host::binary::find_program;
use trialnet_model::Ms;
use trialnet_model::definition::spec::Program;
use trialnet_model::duration::format_seconds;
use trialnet_report::layout::SCENARIO;
use trialnet_report::run_dir::relative_path;
use trialnet_report::stored_run::StoredRun;
use trialnet_report::table::table_with_header;
use trialnet_report::text::{keyword, strip_controls};
use trialnet_report::ui::Ui;
use trialnet_report::{exit, finding};

use super::context::{Context, print_json};
use crate::error::Result;

/// The maximum length of each part of a finding, in characters.
const FINDING_WIDTH: usize = 200;

#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Scenario name or run ID [default: the only running network].
    name: Option<String>,

    /// Print the response of the control API as JSON.
    #[arg(long)]
    json: bool,
}

/// Prints the nodes, active faults and findings of a run.
pub(super) async fn run(args: &StatusArgs, Context { ui, .. }: Context<'_>) -> Result {
    let status = RunHandle::find(args.name.as_deref()).await?.status().await?;
    match args.json {
        false => ui.out(&render(&status)),
        true => print_json(ui, &status),
    }
    Ok(exit::PASSED)
}

/// Prints the environment of a `run` step, for `eval "$(trialnet env)"`.
pub(super) async fn print_env(args: &StatusArgs, ui: &Ui) -> Result {
    let env = RunHandle::find(args.name.as_deref()).await?.env().await?;
    match args.json {
        false => {
            for (name, value) in &env {
                ui.data(&format!(
                    "export {name}={}",
                    shlex::try_quote(value).unwrap_or_default()
                ));
            }
        }
        true => print_json(ui, &env),
    }
    Ok(exit::PASSED)
}

/// Renders the status of a network that stays up, followed by the commands that work with it.
pub(super) fn render_with_commands(status: &Status) -> String {
    let run = &status.info.run;
    let node = status.nodes.first().map_or("NODE", |node| &node.name);
    let mut commands = vec![
        format!("status {run}"),
        format!("env {run}"),
        format!("logs {run} {node}"),
        format!("exec {run} {node} -- ls"),
    ];
    if status.state != Stage::Held {
        commands.push(match node.split_once('/') {
            Some((network, node)) => format!("inject {run} --network {network} 'pause = {{ nodes = [\"{node}\"] }}'"),
            None => format!("inject {run} 'pause = {{ nodes = [\"{node}\"] }}'"),
        });
        commands.push(format!("heal {run} --all"));
    }
    commands.push(format!("down {run}"));
    format!(
        "{}\nthe network runs until `trialnet down`; use these commands from any terminal:\n  trialnet {}",
        render(status),
        commands.join("\n  trialnet ")
    )
}

fn render(status: &Status) -> String {
    let info = &status.info;
    let header = ["NODE", "STATE", "PROCESS", "HEIGHT", "PEERS", "VERSION", "RPC"];
    let mut lines = vec![
        format!(
            "{} (run {}) is {}, {}",
            info.scenario,
            info.run,
            keyword(&status.state),
            relative_path(&info.run_dir).display()
        ),
        table_with_header("", header, status.nodes.iter().map(to_row)),
    ];
    for node in &status.nodes {
        lines.extend(node.reason.as_ref().map(|reason| format!("  {}: {reason}", node.name)));
    }
    if status.faults.is_empty() {
        lines.push("no active faults".to_owned());
    }
    for fault in &status.faults {
        let ends = fault
            .ends_in_ms
            .map(|time| format!(", ends in {}", format_seconds(Ms(time))))
            .unwrap_or_default();
        lines.push(format!(
            "fault {}: {}, active for {}{ends}",
            fault.id,
            fault.description,
            format_seconds(Ms(fault.age_ms))
        ));
    }
    for found in &status.findings {
        lines.push(format!("finding {}", finding::one_line(found, FINDING_WIDTH)));
    }
    for binary in find_newer_binaries(&info.run_dir) {
        let binary = relative_path(&binary);
        lines.push(format!(
            "{} is newer than this network; `trialnet up FILE --restart` runs it",
            binary.display()
        ));
    }
    lines.join("\n")
}

/// Returns the binaries of a run that have been written since it began.
fn find_newer_binaries(run_dir: &Path) -> BTreeSet<PathBuf> {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let mut newer = BTreeSet::new();
    // The scenario is the first file of a run.
    let (Ok(run), Some(began)) = (StoredRun::open(run_dir), modified(&run_dir.join(SCENARIO))) else {
        return newer;
    };
    for plan in run.plan.networks() {
        let versions = trialnet_chains::chain_by_name(&plan.network.chain).plan_programs(plan);
        for (_, program) in versions.into_iter().filter_map(|(_, programs)| programs.ok()).flatten() {
            if let Program::Chain {
                binary: Some(binary),
                download: None,
                ..
            } = program
                && let Ok(path) = find_program(&binary, None)
                && modified(&path) > Some(began)
            {
                newer.insert(path);
            }
        }
    }
    newer
}

fn to_row(node: &NodeStatus) -> [String; 7] {
    let pod = node.pod.as_ref().map(|uid| format!("{uid:.8}"));
    let cells = [
        Some(node.name.clone()),
        Some(keyword(&node.state)),
        pod.or(node.pid.map(|pid| pid.to_string())),
        node.height.map(|height| height.to_string()),
        node.peers.map(|peers| peers.to_string()),
        node.version.as_deref().map(strip_controls),
        node.rpc.clone(),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}
