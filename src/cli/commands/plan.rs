//! Text output of `trialnet plan`.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::verdict::Verdict;
use trialnet_model::{Chaos, Keys, Network, Node, Outcome, Persistence, Plan, Role, ScheduledFault, Step};
use trialnet_report::describe;
use trialnet_report::describe::{count, format_node_names, invariant_keyword, table, title, wrap};
use trialnet_report::ui::paint;

const WIDTH: usize = 100;

/// Renders a plan as colored text, without a trailing newline.
#[must_use]
pub fn render_plan(plan: &Plan) -> String {
    let mut text = vec![paint::bold(&plan.scenario)];
    if let Some(description) = &plan.description {
        text.extend(indented(description));
    }
    text.push(String::new());
    text.push(table("  ", &overview_rows(plan)));
    text.push(String::new());
    text.push(paint::bold(&format!("nodes ({})", plan.network.nodes.len())));
    text.push(node_table(&plan.network));
    if plan.network.attach.is_none() {
        text.push(format!("  {}", count(plan.network.links.len(), "link")));
    }
    text.push(String::new());
    text.push(paint::bold(&format!("steps ({})", plan.steps.len())));
    text.extend(step_lines(plan));
    if let Some(chaos) = &plan.chaos {
        text.push(String::new());
        text.extend(chaos_lines(chaos));
    }
    if let Some(outcome) = &plan.outcome {
        text.push(String::new());
        text.extend(indented(&format_outcome(outcome)));
    }
    text.join("\n")
}

fn overview_rows(plan: &Plan) -> Vec<[String; 2]> {
    let network = &plan.network;
    let persistence = match network.persistence {
        Persistence::Volume => "data survives restarts",
        Persistence::Memory => "data is lost with the pod",
        Persistence::Ephemeral => "data is lost with the process",
    };
    let limits = &plan.timeouts;
    let invariants = &plan.invariants;
    let mut facts: Vec<[String; 2]> = format_settings(&plan.matrix)
        .map(|values| overview_row("matrix", values))
        .into_iter()
        .collect();
    facts.extend([
        overview_row(
            "chain",
            format!(
                "{} {}, block time {}",
                network.chain, network.version, network.block_time
            ),
        ),
        overview_row("backend", format!("{}; {persistence}", keyword(plan.backend))),
        overview_row("seed", plan.seed.to_string()),
        overview_row(
            "timeouts",
            format!("start {}, run {}, settle {}", limits.start, limits.run, limits.settle),
        ),
        overview_row(
            "invariants",
            format!(
                "stall at most {}, lag at most {}",
                invariants.max_stall,
                blocks(invariants.max_lag)
            ),
        ),
    ]);
    if !invariants.disabled.is_empty() {
        let disabled: Vec<&str> = invariants.disabled.iter().copied().map(invariant_keyword).collect();
        facts.push(overview_row("disabled", disabled.join(", ")));
    }
    for (name, version) in &plan.versions {
        let is = [
            ("binary", &version.binary),
            ("image", &version.image),
            ("reported version", &version.reported_version),
        ];
        let is: Vec<String> = is
            .into_iter()
            .filter_map(|(what, is)| Some(format!("{what} {}", is.as_ref()?)))
            .collect();
        if !is.is_empty() {
            facts.push(overview_row("version", format!("{name}: {}", is.join(", "))));
        }
    }
    facts.extend(optional_rows(network));
    facts.extend(format_settings(&network.config).map(|config| overview_row("config", config)));
    facts
}

/// Returns the rows for optional network settings.
fn optional_rows(network: &Network) -> Vec<[String; 2]> {
    let mut facts = Vec::new();
    if let Some(height @ 2..) = network.initial_height {
        facts.push(overview_row("first block", format!("height {height}")));
    }
    if let Some(attach) = &network.attach {
        let port = attach
            .rpc_port
            .map(|port| format!(", RPC port {port}"))
            .unwrap_or_default();
        let with = |selector: &str| match selector {
            "" => String::new(),
            selector => format!(" matching {selector}"),
        };
        let pods = format!("attached: pods in {}{}{port}", attach.namespace, with(&attach.selector));
        facts.push(overview_row("nodes", pods));
        for part in &attach.parts {
            facts.push(overview_row(
                "nodes",
                format!("{}: pods{}", part.nodes.join(", "), with(&part.selector)),
            ));
        }
    }
    if let Some(app) = &network.app {
        let program = app.binary.as_ref().or(app.program.as_ref());
        let image = app
            .image
            .as_ref()
            .map(|image| format!(" from {image}"))
            .unwrap_or_default();
        let program = program.map(String::as_str).unwrap_or_default();
        facts.push(overview_row("app", format!("{program}{image} {}", app.args.join(" "))));
    }
    if let Some(custom) = &network.custom {
        facts.push(overview_row("args", custom.args.join(" ")));
    }
    if network.keys == Keys::InPlace {
        facts.push(overview_row("keys", "generated where the nodes run".to_owned()));
    }
    facts
}

fn overview_row(name: &str, value: String) -> [String; 2] {
    [name.to_owned(), value]
}

fn blocks(number: u64) -> String {
    count(usize::try_from(number).unwrap_or(usize::MAX), "block")
}

/// Returns a value's keyword in the scenario language.
fn keyword(value: impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        other => format!("{other:?}"),
    }
}

/// Formats settings as `key = value, …`; `None` if there are none.
fn format_settings<'a>(of: impl IntoIterator<Item = (&'a String, &'a serde_json::Value)>) -> Option<String> {
    let keys: Vec<String> = of.into_iter().map(|(key, value)| format!("{key} = {value}")).collect();
    (!keys.is_empty()).then(|| keys.join(", "))
}

/// Renders the node table. Consecutive nodes that differ only by name share a row.
fn node_table(network: &Network) -> String {
    let mut rows = vec![["name", "role", "power", "version", "starts", "config"].map(str::to_owned)];
    let same = |a: &Node, b: &Node| {
        let key = |node: &Node| {
            (
                node.group.clone(),
                node.role,
                node.power,
                node.version.clone(),
                node.start,
            )
        };
        key(a) == key(b) && a.config == b.config
    };
    for nodes in network.nodes.chunk_by(same) {
        let first = &nodes[0];
        let all: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        let role = match first.role {
            Role::Validator => "validator",
            Role::Full => "full node",
        };
        rows.push([
            format_node_names(&all),
            role.to_owned(),
            first.power.to_string(),
            first.version.clone(),
            describe::describe_start(first.start).to_owned(),
            format_settings(&first.config).unwrap_or_default(),
        ]);
    }
    if rows.iter().skip(1).all(|row| row[5].is_empty()) {
        rows[0][5].clear();
    }
    table("  ", &rows)
}

fn step_lines(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    let mut previous = None;
    for step in &plan.steps {
        lines.push(format!("  {:>2}. {}", step.index + 1, title(step)));
        let details = step_details(plan, step);
        lines.extend(details.into_iter().flat_map(|detail| detail_lines(&detail)));
        let quorum = plan
            .quorum
            .iter()
            .find(|quorum| quorum.step == step.index)
            .map(|quorum| (quorum.liveness, quorum.reason.as_str()));
        // Show the quorum analysis only where it changes.
        if let Some((liveness, reason)) = quorum.filter(|quorum| previous != Some(*quorum)) {
            let painted = match liveness {
                ExpectedLiveness::MustProgress => paint::good,
                ExpectedLiveness::MustHalt | ExpectedLiveness::Undetermined => paint::warn,
            };
            let mut quorum = detail_lines(&format!("{liveness}: {reason}"));
            if let Some(first) = quorum.first_mut() {
                *first = first.replacen(&liveness.to_string(), &painted(&liveness.to_string()), 1);
            }
            lines.extend(quorum);
        }
        previous = quorum.or(previous);
    }
    lines
}

/// Renders the chaos schedule.
fn chaos_lines(chaos: &Chaos) -> Vec<String> {
    let budget = match (chaos.max_targets, chaos.allow_halt) {
        (None, _) => "as many nodes as the chain tolerates".to_owned(),
        (Some(max), true) => format!("{}, and the chain may halt", count(max, "node")),
        (Some(max), false) => format!("{}, within what the chain tolerates", count(max, "node")),
    };
    let mut lines = vec![paint::bold(&format!(
        "chaos schedule ({})",
        count(chaos.schedule.len(), "fault")
    ))];
    lines.extend(indented(&format!(
        "runs alongside the steps, timed from ready; affects at most {budget}; nodes must recover within {}",
        chaos.recovery
    )));
    let row = |timed: &ScheduledFault| {
        [
            timed.at.to_string(),
            timed.fault.id.clone(),
            describe::describe_fault(&timed.fault),
        ]
    };
    let rows: Vec<[String; 3]> = chaos.schedule.iter().map(row).collect();
    lines.push(table("  ", &rows));
    lines
}

/// Returns the details of a step that its title omits.
fn step_details(plan: &Plan, step: &Step) -> Vec<String> {
    let mut details = Vec::new();
    if let Some(name) = &step.name {
        let id = step
            .id
            .as_ref()
            .filter(|id| *id != name)
            .map(|id| format!("{id}: "))
            .unwrap_or_default();
        details.push(format!("{id}{}", describe::describe_action(&step.action)));
    }
    details.extend(step.when.as_ref().map(describe::describe_when));
    let repetition = plan
        .repetitions(step.index)
        .zip(plan.repeats.iter().find(|repeat| repeat.step == step.index));
    details.extend(repetition.map(|((more, last), next)| {
        let every = next.after;
        format!(
            "{} times, every {every}; the last starts {last} after the first",
            more + 1
        )
    }));
    if step.background {
        details.push("in the background".to_owned());
    }
    if step.continue_on_failure {
        details.push("continues on failure".to_owned());
    }
    details
}

fn format_outcome(outcome: &Outcome) -> String {
    let code = outcome
        .code
        .as_ref()
        .map(|code| format!(" with {code}"))
        .unwrap_or_default();
    let node = outcome
        .node
        .as_ref()
        .map(|node| format!(" on {node}"))
        .unwrap_or_default();
    let verdict: Verdict = outcome.verdict;
    let message_contains = outcome
        .message_contains
        .as_ref()
        .map(|message_contains| format!(", message containing \"{message_contains}\""));
    let message_contains = message_contains.unwrap_or_default();
    let allowed_codes = match outcome.allowed_codes.as_deref() {
        None => String::new(),
        Some([]) => ", and no other findings".to_owned(),
        Some(codes) => format!(", and no other findings except {}", codes.join(", ")),
    };
    format!("Test runners expect: {verdict}{code}{node}{message_contains}{allowed_codes}.")
}

fn indented(text: &str) -> Vec<String> {
    wrap(text, WIDTH - 2, 9)
        .into_iter()
        .map(|line| format!("  {line}"))
        .collect()
}

fn detail_lines(text: &str) -> Vec<String> {
    wrap(text, WIDTH - 6, 9)
        .into_iter()
        .map(|line| format!("      {line}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use trialnet_report::sample;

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
