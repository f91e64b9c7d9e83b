//! Suggestions for a key that a table does not have.

use trialnet_model::codes::scenario as code;
use trialnet_model::series::Statistic;

use super::read::Input;
use crate::diag::{Problem, Span, list, nearest};

/// The most keys that a hint lists.
const MAX_LISTED: usize = 13;

/// The keys that a hint lists for the tables that have too many, by title.
const COMMON_KEYS: [(&str, &str); 6] = [
    (
        "`rpc`",
        "request, params, grpc, body, port, equals, at_least, at_most, contains, matches, same, nodes, within, for",
    ),
    (
        "a group",
        "count, role, power, version, config, start, sync, peers, args, env",
    ),
    (
        "a step",
        "kill, stop, restart, partition, delay, heal, tx, load, upgrade, run, wait, expect",
    ),
    (
        "`expect`",
        "progress, height, halt, recovery, lag, peers, log, rpc, tx, throughput",
    ),
    (
        "`network`",
        "chain, validators, groups, binary, version, block_time, config, accounts",
    ),
    ("`upgrade`", "to, config, nodes, strategy, height, plan"),
];

/// Words that are often guessed, and the key that is meant. An entry applies only in a table that has the key.
const GUESSES: &[(&[&str], &str)] = &[
    (
        &["kill_pod", "pod_kill", "pod_delete", "restart_pod", "delete"],
        "delete_pod",
    ),
    (&["evict_pod", "eviction"], "evict"),
    (&["crash"], "kill"),
    (&["shutdown"], "stop"),
    (&["reboot"], "restart"),
    (&["freeze", "suspend", "hang"], "pause"),
    (&["split"], "partition"),
    (&["disconnect"], "isolate"),
    (&["resume", "unpause", "reconnect", "revert", "recover", "undo"], "heal"),
    (&["latency", "slow"], "delay"),
    (&["loss"], "packet_loss"),
    (&["clock"], "clock_skew"),
    (&["disk"], "disk_delay"),
    (&["proposal", "gov", "governance", "vote"], "propose"),
    (&["send", "transaction", "transfer", "pay"], "tx"),
    (&["error", "rejected", "fails_with"], "fails"),
    (&["messages", "msg", "msgs"], "message"),
    (&["sleep"], "wait"),
    (&["exec", "command", "script", "shell"], "run"),
    (&["assert", "check"], "expect"),
    (&["liveness", "blocks", "healthy", "alive"], "progress"),
    (
        &["catch_up", "catchup", "caught_up", "sync", "synced", "recovered"],
        "recovery",
    ),
    (&["usage", "round", "rounds"], "series"),
    (&["disk", "disk_usage"], "data_size"),
    (&["query", "value", "http"], "rpc"),
    (&["stat", "aggregate"], "statistic"),
    (&["includes", "has"], "contains"),
    (&["regex", "pattern"], "matches"),
    (&["websocket", "subscribe", "events"], "subscription"),
    (&["load"], "of"),
    (&["stall", "no_progress", "stopped"], "halt"),
    (&["transactions", "tps"], "throughput"),
    (&["target", "targets"], "nodes"),
    (&["duration", "down"], "for"),
    (&["timeout"], "within"),
    (&["tps"], "rate"),
    (&["delay"], "latency"),
    (&["faults"], "kinds"),
    (&["groups"], "sides"),
    (&["full", "full_nodes", "fulls", "sentries"], "groups"),
    (&["validator", "type", "kind"], "role"),
    (&["min"], "at_least"),
    (&["max"], "at_most"),
    (&["is", "value", "count"], "equals"),
    (&["nodes", "count", "size"], "validators"),
];

/// The keys of a step that are often written inside its action.
const STEP_KEYS: [&str; 6] = ["id", "name", "when", "during", "continue", "background"];
/// The keys of an action that are often written beside it.
const ACTION_KEYS: [&str; 5] = ["nodes", "for", "within", "timeout", "pick"];
/// The expectations that are often written without `expect`.
const CONDITIONS: [&str; 6] = [
    "expect.progress",
    "expect.height",
    "expect.halt",
    "expect.recovery",
    "expect.log",
    "expect.rpc",
];

/// The help for any other way to say that a transaction must fail.
pub(crate) const EXPECT_REJECTION: &str =
    "to expect a rejection, give the `tx` step a part of the error: `tx.fails = \"insufficient funds\"`";

const ONE_BALANCE: &str = "`expect.balances` checks the total supply; for one account, write `expect.rpc = { request = \
    \"/cosmos/bank/v1beta1/balances/{{ accounts.bob.address }}#/balances/0/amount\", equals = 15, within = \"10s\" }`";
const JAILING: &str = "the step `validators = { jailed = \"validator-3\" }` waits until the chain jails a validator \
    that is down, and `unjail = \"validator-3\"` unjails it";

/// Keys that belong elsewhere, as (title of the table, key, advice). An empty key stands for any.
const MISPLACED: &[(&str, &str, &str)] = &[
    (
        "a step",
        "chaos",
        "chaos runs beside the steps and needs none: write a top-level `[chaos]` table, for example with \
         `duration = \"30s\"` and `kinds = [\"kill\", \"pause\"]`",
    ),
    (
        "`tx`",
        "fee",
        "trialnet pays the fee that the nodes require; `gas_price` in `[network.config]` sets its price",
    ),
    ("`tx`", "unjail", JAILING),
    (
        "a step",
        "wipe",
        "`wipe` is a key of a fault that takes nodes down: `restart = { nodes = \"validator-3\", wipe = true }`",
    ),
    ("a step", "jail", JAILING),
    ("`expect`", "jailed", JAILING),
    ("`expect`", "balance", ONE_BALANCE),
    ("`balances`", "", ONE_BALANCE),
    (
        "`restart`",
        "for",
        "a restart starts the nodes again at once: to keep them down for a time, write `stop` with the same keys",
    ),
];

/// Returns the error for a key of the grammar that has no meaning for `subject`, such as "`halt`".
pub(crate) fn meaningless_key(key: &str, span: &Span, subject: &str, reason: &str) -> Problem {
    let problem = Problem::new(code::NO_EFFECT, span, format!("`{key}` has no meaning for {subject}"));
    problem.label("no meaning here").help(reason)
}

/// Returns the statistic that a key such as `average` or `p95` was meant to choose.
fn statistic_named_by(key: &str) -> Option<Statistic> {
    match key {
        "average" | "avg" => Some(Statistic::Mean),
        "median" => Some(Statistic::Percentile(50)),
        // These are more often meant as bounds.
        "min" | "max" | "first" => None,
        _ => key.parse().ok(),
    }
}

/// Returns the error for a key that is not one of `known`, which are (key, documentation) pairs.
pub(super) fn unknown_key(entry: &Input<'_, '_>, title: &str, known: &[(&'static str, &str)]) -> Problem {
    let name = entry.name;
    let message = format!("unknown key `{name}` in {title}");
    let mut problem = Problem::new(code::UNKNOWN_KEY, &entry.key, message).label("unknown key");
    for (table, key, advice) in MISPLACED {
        if *table == title && (key.is_empty() || *key == name) {
            return problem.help(*advice);
        }
    }
    let keys: Vec<&'static str> = known.iter().map(|(key, _)| *key).collect();
    if keys.contains(&"statistic")
        && let Some(statistic) = statistic_named_by(name)
    {
        problem.meant_key = Some("statistic");
        return problem.help(format!(
            "write `statistic = \"{statistic}\"`, and give its bound in `at_most` or `at_least`"
        ));
    }
    // This is `expect.tx`, whose title is that of the step.
    if title == "`tx`" && keys.contains(&"of") && ["fails", "code", "error"].contains(&name) {
        return problem.help(EXPECT_REJECTION);
    }
    if title == "a step" && ACTION_KEYS.contains(&name) {
        problem.meant_key = Some(if name == "within" { "expect.progress" } else { "kill" });
        return problem.help(format!(
            "`{name}` is a key of the step's action: put it inside the action's braces"
        ));
    }
    let is_action = keys
        .iter()
        .any(|key| ["nodes", "for", "within", "timeout", "node"].contains(key));
    if is_action && STEP_KEYS.contains(&name) {
        return problem.help(format!("`{name}` is a key of the step: put it on a line of its own"));
    }
    let mut candidates = Vec::from_iter(guess_key(name, title, &keys));
    // The list of a small table says more than a guess.
    if keys.len() > MAX_LISTED {
        for related in find_related(name, known) {
            if candidates.len() < 3 && !candidates.contains(&related) {
                candidates.push(related);
            }
        }
    }
    problem.meant_key = candidates.first().copied();
    let listed = match COMMON_KEYS.iter().find(|(table, _)| *table == title) {
        Some((_, common)) => format!("common keys: {common}"),
        None => format!("known: {}", list(&keys, MAX_LISTED)),
    };
    problem.help(match &candidates[..] {
        [] => listed,
        [only] => format!("did you mean `{only}`?"),
        [first, others @ ..] => format!("did you mean `{first}`? See also `{}`", others.join("` and `")),
    })
}

/// Returns the key that the unknown key `name` most likely means, in the table with this `title` and these `keys`.
fn guess_key(name: &str, title: &str, keys: &[&'static str]) -> Option<&'static str> {
    if let Some((_, key)) = GUESSES
        .iter()
        .find(|(guesses, key)| guesses.contains(&name) && keys.contains(key))
    {
        return Some(key);
    }
    if title == "a step"
        && let Some(condition) = CONDITIONS
            .into_iter()
            .find(|key| key.trim_prefix("expect.") == name.trim_prefix("expect_"))
    {
        return Some(condition);
    }
    if let Some(key) = nearest(name, keys) {
        return Some(key);
    }
    name.rsplit('_')
        .find_map(|word| keys.iter().copied().find(|key| *key == word))
}

/// Returns the keys whose documentation has the words of `name`, unless so many have them that they say nothing.
fn find_related(name: &str, known: &[(&'static str, &str)]) -> Vec<&'static str> {
    let phrase = format!(" {}", name.to_lowercase().replace(['_', '-'], " "));
    let mentions = known
        .iter()
        .filter(|(_, doc)| name.len() > 3 && doc.to_lowercase().contains(&phrase));
    let related: Vec<&str> = mentions.map(|(key, _)| *key).collect();
    if related.len() > 3 { Vec::new() } else { related }
}
