//! Describes steps, faults and expectations, in terms close to the scenario language.

use itertools::Itertools;
use trialnet_model::kubernetes::objects::StepChange;
use trialnet_model::plan::command::Place;
use trialnet_model::plan::governance::Propose;
use trialnet_model::plan::membership::ChangeMethod;
use trialnet_model::plan::upgrade::{KeyMove, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::verdict::{StepEnd, StepReport};
use trialnet_model::{
    Action, Call, Condition, Expect, Fault, FaultDuration, LinkSet, Network, NodeName, OnRestart, Plan, Snapshot,
    StartCondition, Step, Targets, Tx, TxBody, Window, count,
};

use crate::node_names::{NAMES_WIDTH, format_node_names};
use crate::text::{ellipsize, prefixed};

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

fn describe_tx(tx: &Tx) -> String {
    let node = &tx.node;
    match &tx.body {
        TxBody::Raw(text) => format!("send `{}` to {node}", ellipsize(text, 40)),
        TxBody::Power { validator, power: 0 } => format!("remove validator {validator} with a transaction to {node}"),
        TxBody::Power { validator, power } => {
            format!("give {validator} voting power {power} with a transaction to {node}")
        }
        TxBody::Transfer(transfer) => format!(
            "transfer {}{} from {} to {}/{}",
            transfer.amount, transfer.denom, transfer.from, transfer.network, transfer.to
        ),
        TxBody::Payment { to, amount } => format!("pay {amount}{} to {to}", prefixed(" from ", tx.from.as_ref())),
        TxBody::Messages(messages) => format!("send {} from {}", name_messages(&messages.template), messages.from),
        TxBody::Code(code) => format!("deploy a contract of {} bytes through {node}", code.len() / 2),
        TxBody::Call(Call { contract, input: _ }) => format!("call the contract of step {contract} through {node}"),
    }
}

/// Describes a proposal: `propose staking.max_validators = 150`, or `propose MsgSetSendEnabled`.
fn describe_proposal(propose: &Propose) -> String {
    let mut parts = Vec::from_iter(propose.message.as_ref().map(name_messages));
    let mut pending = Vec::from_iter(propose.params.iter().map(|params| (String::new(), params)));
    while let Some((path, value)) = pending.pop() {
        match value.as_object() {
            Some(table) => pending.extend(table.iter().rev().map(|(key, inner)| (format!("{path}.{key}"), inner))),
            None => parts.push(format!(
                "{} = {}",
                path.trim_prefix('.'),
                ellipsize(&value.to_string(), 40)
            )),
        }
    }
    format!("propose {}", parts.join(", "))
}

/// Names the types of the messages in a template without their packages, such as `MsgSend`.
fn name_messages(template: &serde_json::Value) -> String {
    let list = template
        .as_array()
        .map_or(std::slice::from_ref(template), Vec::as_slice);
    let names: Vec<&str> = (list.iter())
        .filter_map(|message| message["@type"].as_str()?.rsplit('.').next())
        .collect();
    if names.is_empty() {
        "a message".to_owned()
    } else {
        names.join(", ")
    }
}

fn describe_failure(fails: Option<&str>) -> String {
    fails.map_or_default(|text| format!(", which fails with \"{}\"", ellipsize(text, 40)))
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
            let recipients = match &load.service {
                Some(service) => format!("through {service}"),
                None => format!("on {}", format_node_names(&load.nodes)),
            };
            format!(
                "load of {} {subject} {duration} {recipients}",
                load.describe_rate().trim_end_matches(" tx/s"),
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
        Action::Tx(tx) => describe_tx(tx) + &describe_failure(tx.fails.as_deref()),
        Action::Propose(propose) => describe_proposal(propose) + &describe_failure(propose.fails.as_deref()),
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
            let bytes = count(corrupt.bytes, "byte");
            let nodes = format_node_names(&corrupt.nodes);
            format!("corrupt {bytes} of {} on {nodes}", corrupt.file)
        }
        Action::Snapshot(Snapshot { id, nodes, restore, .. }) => match restore {
            true => format!("restore the data of {} from {id}", format_node_names(nodes)),
            false => format!("snapshot the data of {}", format_node_names(nodes)),
        },
        Action::Mine { node, blocks } => format!("mine {} on {node}", count(*blocks, "block")),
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
    if contexts.is_empty() {
        return Vec::new();
    }
    let mut clusters: indexmap::IndexMap<&str, Vec<&NodeName>> = indexmap::IndexMap::new();
    for node in &plan.network.nodes {
        let context = contexts.get(&node.name).map_or("the default cluster", String::as_str);
        clusters.entry(context).or_default().push(&node.name);
    }
    clusters
        .iter()
        .map(|(context, nodes)| format!("{context}: {}", format_node_names(nodes)))
        .collect()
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
    if let Some(KeyMove { from, to, .. }) = &upgrade.keys {
        return format!("{to} replaces {from}, taking over its key");
    }
    let nodes = format_node_names(&upgrade.nodes().collect_vec());
    let subject = match (&upgrade.undoes, upgrade.component()) {
        (Some(of), _) => format!("roll back {of}: {nodes}"),
        (None, Some(component)) => format!("upgrade {component} of {nodes}"),
        (None, None) => format!("upgrade {nodes}"),
    };
    let settings = describe_settings(&upgrade.settings);
    let rollout = describe_rollout(upgrade);
    let on_failure = match upgrade.on_failure {
        OnFailure::Stop => "",
        OnFailure::Rollback => ", roll back on failure",
        OnFailure::Restore => ", roll back and restore data on failure",
    };
    format!("{subject} to {}{settings}, {rollout}{on_failure}", upgrade.to)
}

/// Describes the settings that an upgrade changes: ` with a = 1, B=2, --flag`; empty if there are none.
fn describe_settings(settings: &Settings) -> String {
    if settings.is_empty() {
        return String::new();
    }
    let Settings { config, env, args } = settings;
    let config = config.iter().map(|(key, value)| format!("{key} = {value}"));
    let env = env.iter().map(|(name, value)| format!("{name}={value}"));
    let all = config.chain(env).chain(args.iter().cloned()).join(", ");
    format!(" with {}", ellipsize(&all, NAMES_WIDTH))
}

/// Describes when the nodes of an upgrade move, or how many at once.
fn describe_rollout(upgrade: &Upgrade) -> String {
    if let Some(proposal @ Proposal { plan, expedited, .. }) = &upgrade.proposal {
        let kind = if *expedited { "expedited " } else { "" };
        let height = proposal.format_height();
        return format!("after {kind}upgrade plan {plan} halts them at height {height}");
    }
    if let Some(height) = upgrade.halt {
        return format!("after they halt at height {height}");
    }
    let batch_size = upgrade.max_batch_size();
    match upgrade.strategy {
        Strategy::Batch => format!("{batch_size} at once"),
        Strategy::Canary if batch_size > 1 => format!("canary, then {batch_size} at once"),
        other => other.as_str().to_owned(),
    }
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
    if alone.len() <= 2 {
        return sides.iter().map(|side| format_node_names(side)).join(" | ");
    }
    let mut parts: Vec<String> = sides
        .iter()
        .filter(|side| side.len() > 1)
        .map(|side| format_node_names(side))
        .collect();
    parts.push(format!("each of {} alone", format_node_names(&alone)));
    parts.join(" | ")
}

fn describe_expectation(expect: &Expect) -> String {
    let subject = describe_condition(&expect.condition);
    let nodes = prefixed(" on ", expect.nodes.as_deref().map(format_node_names));
    match expect.window {
        Window::Now if let Condition::Load { of, .. } = &expect.condition => {
            format!("expect {subject} over all of {of}")
        }
        Window::Now if expect.covers_run() => format!("expect {subject}{nodes} so far"),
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
        Condition::Version(test) => match test.only_text() {
            Some(version) => format!("version {version}"),
            None => format!("version {}", ellipsize(&test.to_string(), 60)),
        },
        Condition::Validators { count: number, powers } => {
            let number = number.map(|number| format!("{} in total", number.to_short_string()));
            let powers = powers.iter().map(|(node, power)| format!("{node} with {power}"));
            let parts = number.into_iter().chain(powers).join(", ");
            format!("validators {}", ellipsize(&parts, NAMES_WIDTH))
        }
        Condition::Log(pattern) => format!("log line with `{}`", ellipsize(&pattern.to_string(), 40)),
        Condition::Response(query, predicate) => format!("{query} {}", ellipsize(&predicate.to_string(), 60)),
        Condition::ServiceResponse(service, query, predicate) => {
            format!("{query} {} through {service}", ellipsize(&predicate.to_string(), 60))
        }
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
    use trialnet_model::Ms;
    use trialnet_testutil::sample;

    use super::*;

    fn nodes(prefix: &str, indices: impl IntoIterator<Item = u32>) -> Vec<NodeName> {
        indices
            .into_iter()
            .map(|index| format!("{prefix}-{index}").into())
            .collect()
    }

    #[test]
    fn describes_faults() {
        let split = |parts: Vec<Vec<NodeName>>| {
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
}
