//! Text formatting: counts, times, node lists, step descriptions and tables.

use std::fmt::Display;

use itertools::Itertools;
pub use trialnet_model::count;
use trialnet_model::duration::format_seconds;
use trialnet_model::kubernetes::objects::StepChange;
use trialnet_model::plan::command::Place;
use trialnet_model::plan::membership::ChangeMethod;
use trialnet_model::plan::upgrade::{KeyMove, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::verdict::{StepEnd, StepReport};
use trialnet_model::{
    Action, Call, Condition, Expect, Fault, FaultDuration, LinkSet, Ms, Network, NodeName, OnRestart, Plan, Snapshot,
    StartCondition, Step, Targets, TxBody, Window,
};

/// Approximate maximum width of a node list, in characters.
const NAMES_WIDTH: usize = 60;

/// Formats an optional value after a prefix, such as ` on validator-0`; empty for `None`.
#[must_use]
pub fn prefixed(prefix: &str, value: Option<impl Display>) -> String {
    value.map(|value| format!("{prefix}{value}")).unwrap_or_default()
}

/// Returns the name of an enum value as written in scenario files and JSON; empty if it is not serialized as a string.
#[must_use]
pub fn keyword(value: &impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(text)) => text,
        _ => String::new(),
    }
}

/// Formats milliseconds relative to when the network became ready: `12.3s after ready`, `0.4s before ready`.
#[must_use]
pub fn from_ready(ms: i64) -> String {
    let side = if ms < 0 { "before" } else { "after" };
    format!("{} {side} ready", format_seconds(Ms(ms.unsigned_abs())))
}

/// Returns the milliseconds between two instants; `None` unless both are known.
#[must_use]
pub fn elapsed(from: Option<i64>, to: Option<i64>) -> Option<u64> {
    Some(to?.saturating_sub(from?).max(0).unsigned_abs())
}

/// Formats node names with index ranges: `validator-0..3,7, full-0`. A long list is truncated and prefixed with its
/// count.
///
/// Prefixes appear in the order of their first node, and indices ascend. Ranges are inclusive.
#[must_use]
pub fn format_node_names<N: AsRef<str>>(nodes: &[N]) -> String {
    let mut groups: indexmap::IndexMap<&str, Vec<u64>> = indexmap::IndexMap::new();
    for node in nodes {
        let (prefix, index) = split_name(node.as_ref());
        groups.entry(prefix).or_default().extend(index);
    }
    let all = groups
        .into_iter()
        .map(|(prefix, indices)| format_group(prefix, indices))
        .join(", ");
    if all.chars().count() <= NAMES_WIDTH {
        return all;
    }
    format!("{} ({})", count(nodes.len(), "node"), ellipsize(&all, NAMES_WIDTH - 12))
}

/// Splits `validator-3` into `validator` and 3. Other names are returned whole, without an index.
fn split_name(name: &str) -> (&str, Option<u64>) {
    name.rsplit_once('-')
        .and_then(|(prefix, digits)| {
            let index: u64 = digits.parse().ok()?;
            // Otherwise `node-007` would be indistinguishable from `node-7`.
            (index.to_string() == digits).then_some((prefix, Some(index)))
        })
        .unwrap_or((name, None))
}

fn format_group(prefix: &str, mut indices: Vec<u64>) -> String {
    indices.sort_unstable();
    indices.dedup();
    let mut ranges = indices.chunk_by(|a, b| b - a == 1).map(|range| match range {
        [first, _, .., last] => format!("{first}..{last}"),
        few => few.iter().join(","),
    });
    prefix.to_owned() + &prefixed("-", (!indices.is_empty()).then(|| ranges.join(",")))
}

/// Truncates text to `width` characters, marking the cut with `…`. Removes escape sequences and control characters, so
/// that node output cannot corrupt the terminal.
#[must_use]
pub fn ellipsize(text: &str, width: usize) -> String {
    let text = strip_controls(text);
    if text.chars().count() <= width {
        return text;
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.truncate(short.trim_end().len());
    short.push('…');
    short
}

/// Removes escape sequences, and replaces control characters (including newlines) with spaces.
#[must_use]
pub fn strip_controls(text: &str) -> String {
    let text = anstream::adapter::strip_str(text).to_string();
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Wraps text to at most `lines` lines of `width` characters, at spaces where possible. Marks truncation with `…`.
#[must_use]
pub fn wrap(text: &str, width: usize, lines: usize) -> Vec<String> {
    // A word longer than a line, such as a hash or a path, is split anywhere, but others are not split at hyphens.
    let options = textwrap::Options::new(width)
        .word_separator(textwrap::WordSeparator::AsciiSpace)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .wrap_algorithm(textwrap::WrapAlgorithm::FirstFit);
    let paragraphs = text
        .lines()
        .map(|line| strip_controls(line).split_whitespace().join(" "));
    let text = paragraphs.filter(|paragraph| !paragraph.is_empty()).join("\n");
    let mut wrapped = textwrap::wrap(&text, options).into_iter().map(String::from);
    let mut shown = wrapped.by_ref().take(lines).collect_vec();
    if let (Some(last), Some(_)) = (shown.last_mut(), wrapped.next()) {
        while last.chars().count() + 2 > width
            && let Some(space) = last.rfind(' ')
        {
            last.truncate(space);
        }
        *last = ellipsize(&format!("{last} …"), width);
    }
    shown
}

/// Formats left-aligned columns, two spaces apart, with `indent` before each line. The last column is not padded.
#[must_use]
pub fn table<const N: usize>(indent: &str, rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    // `format!` panics at a width above 65,535.
    let pad = |(cell, width): (&String, usize)| cell.clone() + &" ".repeat(width - cell.chars().count());
    let line = |row: &[String; N]| format!("{indent}{}", row.iter().zip(widths).map(pad).join("  "));
    rows.iter().map(|row| line(row).trim_end().to_owned()).join("\n")
}

/// Formats a [`table`] with column headings.
#[must_use]
pub fn table_with_header<const N: usize>(
    indent: &str,
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    table(indent, &rows)
}

/// Wraps text like [`wrap`], with `indent` spaces before each line. `width` includes the indentation.
#[must_use]
pub fn wrap_indented(text: &str, indent: usize, width: usize, lines: usize) -> Vec<String> {
    let lines = wrap(text, width - indent, lines).into_iter();
    lines.map(|line| format!("{:indent$}{line}", "")).collect()
}

/// Returns a step's title: its name, or else its ID and a description of its action.
#[must_use]
pub fn title(step: &Step) -> String {
    match (&step.name, &step.id) {
        (Some(name), _) => name.clone(),
        (None, Some(id)) => format!("{id}: {}", describe_step(step)),
        (None, None) => describe_step(step),
    }
}

/// Describes a step's action or, for an `apply` or `patch` step, its change and the effect on the nodes.
#[must_use]
pub fn describe_step(step: &Step) -> String {
    let Some(StepChange { change, .. }) = &step.change else {
        return describe_action(&step.action);
    };
    match &step.action {
        Action::Fault(fault) => {
            let targets = format_node_names(fault.targets.nodes());
            format!("{change}, for {}", fault.description.replace("{targets}", &targets))
        }
        Action::Start { nodes } => format!("{change}, to add {}", format_node_names(nodes)),
        _ => change.to_string(),
    }
}

/// Returns the label for a step's result.
#[must_use]
pub const fn step_result(step: &StepReport) -> &'static str {
    match step.state {
        StepEnd::Ok => "ok",
        StepEnd::Failed => "FAILED",
        StepEnd::Inconclusive => "inconclusive",
        StepEnd::NotReached if step.began_ms.is_some() => "incomplete",
        StepEnd::NotReached => "not run",
    }
}

/// Describes a step's start condition: `at height 40 (within 1m)`, `after 10s`.
#[must_use]
pub fn describe_when(when: &StartCondition) -> String {
    match when {
        StartCondition::Height { height, within } => format!("at height {height} (within {within})"),
        StartCondition::Trigger(trigger) => format!("when {trigger} (within {})", trigger.within),
        StartCondition::After(duration) => format!("after {duration}"),
        StartCondition::Moved { of, nodes, within } => {
            format!("when {of} has upgraded {} (within {within})", count(*nodes, "node"))
        }
    }
}

/// Describes a step's action briefly, in terms close to the scenario language.
#[must_use]
pub fn describe_action(action: &Action) -> String {
    match action {
        Action::Fault(fault) => describe_fault(fault),
        Action::Start { nodes } => format!("start {}", format_node_names(nodes)),
        Action::Heal { faults } => format!("heal {}", faults.join(", ")),
        Action::Remote(remote) => format!("`{}` in the network {}", remote.keyword, remote.network),
        Action::Wait(duration) => format!("wait {duration}"),
        Action::Load(load) => {
            let subject = match &load.call {
                Some(call) => format!("calls per second to the contract of step {}", call.contract),
                None if load.generation.is_some() => "generated transactions per second".to_owned(),
                None if load.checked => format!("checked operations per second ({} bytes each)", load.size),
                None => format!("transactions per second ({} bytes each)", load.size),
            };
            let duration = load
                .duration
                .map_or("until the steps end".to_owned(), |duration| format!("for {duration}"));
            format!(
                "load of {} {subject} {duration} on {}",
                load.describe_rate().trim_end_matches(" tx/s"),
                format_node_names(&load.nodes)
            )
        }
        Action::Run(run) => {
            let place = match &run.place {
                Place::Host { .. } => "on the host".to_owned(),
                Place::Node { node, .. } => format!("in {node}"),
            };
            format!(
                "run `{}` {place}: {}",
                ellipsize(&run.command.to_string().replace('\n', " "), 60),
                run.describe_outcome()
            )
        }
        Action::Resource(check) => format!("expect that {}", ellipsize(&check.to_string(), 2 * NAMES_WIDTH)),
        Action::Tx(tx) => match &tx.body {
            TxBody::Raw(text) => format!("send `{}` to {}", ellipsize(text, 40), tx.node),
            TxBody::Power { validator, power: 0 } => {
                format!("remove validator {validator} with a transaction to {}", tx.node)
            }
            TxBody::Power { validator, power } => format!(
                "give {validator} voting power {power} with a transaction to {}",
                tx.node
            ),
            TxBody::Transfer(transfer) => format!(
                "transfer {}{} from {} to {}/{}",
                transfer.amount, transfer.denom, transfer.from, transfer.network, transfer.to
            ),
            TxBody::Messages(messages) => format!("send a message from {} to {}", messages.from, tx.node),
            TxBody::Code(code) => format!("deploy a contract of {} bytes through {}", code.len() / 2, tx.node),
            TxBody::Call(Call { contract, input: _ }) => {
                format!("call the contract of step {contract} through {}", tx.node)
            }
        },
        Action::Join { id, within } => format!("wait up to {within} for background step {id} to end"),
        Action::Evict { nodes, drain } => {
            let action = if *drain {
                "draining the cluster node"
            } else {
                "eviction"
            };
            format!("expect {action} of {} to be blocked", format_node_names(nodes))
        }
        Action::CorruptFiles(corrupt) => {
            let (bytes, nodes) = (count(corrupt.bytes, "byte"), format_node_names(&corrupt.nodes));
            format!("corrupt {bytes} of {} on {nodes}", corrupt.file)
        }
        Action::Snapshot(Snapshot { id, nodes, restore, .. }) => match restore {
            true => format!("restore the data of {} from {id}", format_node_names(nodes)),
            false => format!("snapshot the data of {}", format_node_names(nodes)),
        },
        Action::Mine { node, blocks } => format!("mine {} on {node}", trialnet_model::count(*blocks, "block")),
        Action::ApiOutage(time) => format!("API server outage for {time}"),
        Action::Upgrade(upgrade) => describe_upgrade(upgrade),
        Action::Membership(membership) => {
            let mut changes = membership
                .changes
                .iter()
                .map(|change| describe_power(&change.validator, change.power));
            let how = match membership.by {
                ChangeMethod::Request => "",
                ChangeMethod::Jail => "jailed, ",
                ChangeMethod::Unjail => "unjailed, ",
            };
            format!("validators: {how}{}", ellipsize(&changes.join(", "), 2 * NAMES_WIDTH))
        }
        Action::Expect(expect) => describe_expectation(expect),
    }
}

/// Describes which nodes are in which cluster: `kind-east: a-0,1`. Empty if no group names a cluster.
#[must_use]
pub fn describe_clusters(plan: &Plan) -> Vec<String> {
    let contexts = &plan.kubernetes.contexts;
    let mut clusters: indexmap::IndexMap<&str, Vec<&NodeName>> = indexmap::IndexMap::new();
    for node in plan.network.nodes.iter().filter(|_| !contexts.is_empty()) {
        let context = contexts.get(&node.name).map_or("the default cluster", String::as_str);
        clusters.entry(context).or_default().push(&node.name);
    }
    let describe = |(context, nodes): (&&str, &Vec<&NodeName>)| format!("{context}: {}", format_node_names(nodes));
    clusters.iter().map(describe).collect()
}

/// Describes a change of a validator's voting power: `full-0 with power 10`, `validator-3 removed`.
#[must_use]
pub fn describe_power(validator: &str, power: u64) -> String {
    match power {
        0 => format!("{validator} removed"),
        _ => format!("{validator} with power {power}"),
    }
}

/// Describes an upgrade: its target nodes, new version and rollout strategy.
fn describe_upgrade(upgrade: &Upgrade) -> String {
    let nodes: Vec<&NodeName> = upgrade.nodes().collect();
    let how = match (upgrade.strategy, upgrade.halt) {
        _ if let Some(proposal @ Proposal { plan, expedited, .. }) = &upgrade.proposal => {
            let (kind, height) = (if *expedited { "expedited " } else { "" }, proposal.format_height());
            format!("after {kind}upgrade plan {plan} halts them at height {height}")
        }
        (_, Some(height)) => format!("after they halt at height {height}"),
        (Strategy::Batch, _) => format!("{} at once", upgrade.max_batch_size()),
        (Strategy::Canary, _) if upgrade.max_batch_size() > 1 => {
            format!("canary, then {} at once", upgrade.max_batch_size())
        }
        (other, _) => other.as_str().to_owned(),
    };
    let failed = match upgrade.on_failure {
        OnFailure::Stop => "",
        OnFailure::Rollback => ", roll back on failure",
        OnFailure::Restore => ", roll back and restore data on failure",
    };
    let Settings { config, env, args } = &upgrade.settings;
    let config = config.iter().map(|(key, value)| format!("{key} = {value}"));
    let env = env.iter().map(|(name, value)| format!("{name}={value}"));
    let settings = ellipsize(&config.chain(env).chain(args.iter().cloned()).join(", "), NAMES_WIDTH);
    let settings = prefixed(" with ", (!upgrade.settings.is_empty()).then_some(settings));
    if let Some(KeyMove { from, to, .. }) = &upgrade.keys {
        return format!("{to} replaces {from}, taking over its key");
    }
    let subject = match &upgrade.undoes {
        Some(of) => format!("roll back {of}: {}", format_node_names(&nodes)),
        None => {
            let part = upgrade.component().map(|name| format!("{name} of "));
            format!("upgrade {}{}", part.unwrap_or_default(), format_node_names(&nodes))
        }
    };
    format!("{subject} to {}{settings}, {how}{failed}", upgrade.to)
}

/// Describes a fault: its kind, targets and duration.
#[must_use]
pub fn describe_fault(fault: &Fault) -> String {
    let targets = match &fault.targets {
        Targets::Nodes(nodes) => format_node_names(nodes),
        Targets::Leader { among } => format!("the proposer among {}", format_node_names(among)),
    };
    let subject = (fault.description.replace("{targets}", &targets)).replace("{links}", &describe_links(fault));
    let wiped = if fault.wipe { ", wiping data" } else { "" };
    let until = match fault.duration {
        FaultDuration::UntilKubeletRestart if fault.impact().removes_pods() => String::new(),
        FaultDuration::For(duration) => format!(" for {duration}"),
        // No binary for the upgrade is available, so the halt never ends.
        FaultDuration::UntilHealed if fault.impact().halts_for_upgrade() => String::new(),
        FaultDuration::UntilHealed if fault.id == Network::LATENCY_ID => String::new(),
        FaultDuration::UntilHealed => " until healed".to_owned(),
        FaultDuration::UntilKubeletRestart => ", restarted by the kubelet".to_owned(),
        FaultDuration::Immediate => String::new(),
    };
    let dropped = match fault.on_restart {
        OnRestart::Reapply => "",
        OnRestart::Drop => ", not reapplied if a node's pod or container is replaced",
    };
    format!("{subject}{until}{wiped}{dropped}")
}

/// Describes the links of a fault: `the link from a to b`, `6 links`, `a | b`.
fn describe_links(fault: &Fault) -> String {
    let mut pairs = Vec::new();
    for (links, _) in fault.link_impairments() {
        match links {
            LinkSet::Between(sides) => return describe_sides(sides),
            LinkSet::OfTargets => return "all links".to_owned(),
            LinkSet::Pairs(more) => pairs.extend(more),
        }
    }
    match pairs[..] {
        [(a, b)] => format!("the link from {a} to {b}"),
        _ => count(pairs.len(), "link"),
    }
}

/// Describes the sides of a partition: `validator-0,1 | validator-2,3`. Three or more isolated nodes are written as
/// `each of validator-0..2 alone`.
fn describe_sides(sides: &[Vec<NodeName>]) -> String {
    let alone: Vec<&NodeName> = sides.iter().filter(|side| side.len() == 1).flatten().collect();
    let group_singles = alone.len() > 2;
    let listed = sides.iter().filter(|side| side.len() > 1 || !group_singles);
    let singles = group_singles.then(|| format!("each of {} alone", format_node_names(&alone)));
    listed.map(|side| format_node_names(side)).chain(singles).join(" | ")
}

fn describe_expectation(expect: &Expect) -> String {
    let subject = describe_condition(&expect.condition);
    let nodes = prefixed(" on ", expect.nodes.as_deref().map(format_node_names));
    match expect.window {
        Window::Now => format!("expect {subject}{nodes} now"),
        Window::Within(limit) => format!("expect {subject}{nodes} within {limit}"),
        Window::For(duration) => format!("expect {subject}{nodes} for {duration}"),
        Window::Never => format!("expect never {subject}{nodes}"),
    }
}

/// Describes what an expectation requires, without its nodes and its window.
pub(crate) fn describe_condition(condition: &Condition) -> String {
    match condition {
        Condition::Height(bounds) => format!("height {bounds}"),
        Condition::Progress { blocks } => count(blocks, "more block"),
        Condition::Finality(finality) => finality.to_string(),
        Condition::Halt { of } => format!("halt caused by {of}"),
        Condition::Recovery { of } => format!("recovery from {of}"),
        Condition::Series(tested) => ellipsize(&tested.to_string(), 120),
        Condition::Version { is } => format!("version {is}"),
        Condition::Validators { count: number, powers } => {
            let number = number.map(|number| format!("{number} in total"));
            let powers = powers.iter().map(|(node, power)| format!("{node} with {power}"));
            let parts = number.into_iter().chain(powers).join(", ");
            format!("validators {}", ellipsize(&parts, NAMES_WIDTH))
        }
        Condition::Log(pattern) => format!("log line with `{}`", ellipsize(&pattern.to_string(), 40)),
        Condition::Response(query, predicate) => format!("{query} {}", ellipsize(&predicate.to_string(), 60)),
        Condition::Packet { of, state } => format!("the packet of {of} {}", state.as_str()),
        Condition::Reorg(bounds) => format!("reorg depth {bounds}"),
        Condition::Restarts(bounds) => format!("restarts {bounds}"),
        Condition::Tx { of } => format!("transaction {of} committed on every node"),
        Condition::Evidence { against } => format!("evidence against {}", format_node_names(against)),
        Condition::Load { goal, .. } => goal.to_string(),
        Condition::Balances => "consistent balances on every node".to_owned(),
    }
}

/// Describes the exit status of a process: `with code 1`, `on signal 9`.
pub(crate) fn describe_exit(code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("on signal {signal}"),
        (Some(code), None) => format!("with code {code}"),
        (None, None) => "with unknown status".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::sample;

    use super::*;

    fn nodes(prefix: &str, indices: impl IntoIterator<Item = u32>) -> Vec<String> {
        indices.into_iter().map(|index| format!("{prefix}-{index}")).collect()
    }

    #[test]
    fn node_names_collapse_into_ranges() {
        assert_eq!(format_node_names(&nodes("validator", 0..4)), "validator-0..3");
        assert_eq!(format_node_names(&nodes("validator", [3, 0, 1])), "validator-0,1,3");
        assert_eq!(
            format_node_names(&["validator-0", "full-0", "validator-1", "validator-2"]),
            "validator-0..2, full-0"
        );
        assert_eq!(format_node_names(&["validator-0"]), "validator-0");
        assert_eq!(format_node_names::<&str>(&[]), "");
        assert_eq!(
            format_node_names(&["alone", "node-007", "node-7"]),
            "alone, node-007, node-7"
        );
        let mut many = nodes("validator", 0..10);
        many.extend(nodes("full", 0..90));
        assert_eq!(format_node_names(&many), "validator-0..9, full-0..89");
        let odd = format_node_names(&nodes("validator", (0..100).step_by(2)));
        assert!(
            odd.starts_with("50 nodes (validator-0,2,4,") && odd.ends_with("…)"),
            "{odd}"
        );
        assert!(odd.chars().count() <= NAMES_WIDTH + 2, "{odd}");
    }

    #[test]
    fn formats_counts_and_times() {
        assert_eq!(count(1, "step"), "1 step");
        assert_eq!(count(0, "step"), "0 steps");
        assert_eq!(from_ready(12_399), "12.3s after ready");
        assert_eq!(from_ready(-400), "0.4s before ready");
        assert_eq!(elapsed(Some(100), Some(5_250)), Some(5_150));
        assert_eq!(elapsed(None, Some(1)), None);
    }

    #[test]
    fn truncates_wraps_and_sanitizes_text() {
        assert_eq!(ellipsize("abcdef", 4), "abc…");
        assert_eq!(ellipsize("a\u{1b}[31mb\u{1b}[0m\tc\n", 9), "ab c ");
        assert_eq!(wrap("one two three", 7, 5), ["one two", "three"]);
        assert_eq!(wrap("one two three four", 7, 2), ["one two", "three …"]);
        assert_eq!(wrap("x 0123456789", 4, 9), ["x", "0123", "4567", "89"]);
        assert_eq!(wrap("first\nsecond", 20, 5), ["first", "second"]);
        assert_eq!(wrap("", 20, 5), [""]);
    }

    #[test]
    fn describes_faults() {
        let split = |parts: Vec<Vec<String>>| {
            describe_fault(&sample::fault(
                "split",
                sample::partition(parts.clone()),
                Targets::Nodes(parts.concat()),
                FaultDuration::UntilHealed,
            ))
        };
        assert_eq!(
            split(vec![nodes("v", 0..2), nodes("v", 2..4)]),
            "partition v-0,1 | v-2,3 until healed"
        );
        let alone = nodes("full", 0..90).into_iter().map(|node| vec![node]);
        assert_eq!(
            split(std::iter::once(nodes("v", 0..4)).chain(alone).collect()),
            "partition v-0..3 | each of full-0..89 alone until healed"
        );
        let leader = sample::fault(
            "gone",
            sample::PAUSE,
            Targets::Leader {
                among: nodes("v", 0..4),
            },
            FaultDuration::For(Ms::secs(5)),
        );
        assert_eq!(describe_fault(&leader), "pause the proposer among v-0..3 for 5s");
    }

    #[test]
    fn a_table_is_aligned_without_trailing_spaces() {
        let rows = [["a", "b", ""], ["long", "c", "d"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(" ", &rows), " a     b\n long  c  d");
    }
}
