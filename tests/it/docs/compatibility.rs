//! Generates the book's compatibility tables from the capabilities of the nodes.

use std::fmt::Write as _;

use itertools::Itertools as _;
use trialnet_model::BackendKind;
use trialnet_model::capability::{Need, NodeKind, need};
use trialnet_scenario::fault_text;

/// The columns of the tables. Attached pods differ from deployed ones in only a few cells.
const KINDS: [(NodeKind, &str); 3] = [
    (NodeKind::Own(BackendKind::Local), "local process"),
    (NodeKind::Own(BackendKind::Kubernetes), "trialnet's pod"),
    (NodeKind::DeployedPod, "[your pod](../manifests.md)"),
];

const INTRODUCTION: &str = "
The way in which a node is created determines its capabilities. `trialnet validate` rejects a feature whose nodes lack a
capability that it needs. One network can have both trialnet's pods and groups with `deploy`. The column for local
processes applies to Linux on x86-64.

[Sessions](../sessions.md), [several networks](networks.md) and [several clusters](kubernetes.md)
change no capability. They combine with each other, with `deploy` and with services; their pages list the limits.
";

pub(super) fn render() -> String {
    let mut page = INTRODUCTION.to_owned();
    page += &render_header("Faults", "example");
    for (example, fault) in fault_text::examples(&trialnet_chains::BUILTIN) {
        let cell = |kind: NodeKind| match kind.check(&fault.needs()) {
            Ok(()) => "yes".to_owned(),
            Err(unmet) => format!("no: needs {}", unmet.need.capability.describe()),
        };
        writeln!(page, "| `{example}` | {} |", render_cells(cell)).unwrap();
    }

    let capabilities = need::ALL.iter().map(|need| need.capability).unique().collect_vec();
    page += &render_header("Capabilities", "capability");
    for &capability in &capabilities {
        let cell = |kind: NodeKind| {
            kind.explain_lack(capability)
                .map_or_else(|| "yes".to_owned(), |reason| format!("no: {reason}"))
        };
        writeln!(page, "| {} | {} |", capability.describe(), render_cells(cell)).unwrap();
    }

    page += "\n## What needs each capability\n\n| capability | needed to | without it |\n|---|---|---|\n";
    for Need {
        capability,
        purpose,
        alternative,
    } in need::ALL
    {
        writeln!(page, "| {} | {purpose} | {alternative} |", capability.describe()).unwrap();
    }
    page
}

fn render_cells(cell: impl Fn(NodeKind) -> String) -> String {
    let of_column = |(kind, _)| match (cell(kind), cell(NodeKind::AttachedPod)) {
        (deployed, attached) if kind == NodeKind::DeployedPod && deployed != attached => {
            format!("with `deploy`, {deployed}; with `attach`, {attached}")
        }
        (text, _) => text,
    };
    KINDS.map(of_column).join(" | ")
}

fn render_header(title: &str, first_column: &str) -> String {
    let kinds = KINDS.map(|(_, name)| name).join(" | ");
    format!(
        "\n## {title}\n\n| {first_column} | {kinds} |\n|---|{}\n",
        "---|".repeat(KINDS.len())
    )
}
