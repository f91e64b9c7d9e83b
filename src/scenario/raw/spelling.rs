//! Suggestions for a key that a table does not have.

use trialnet_model::codes::scenario as code;

use super::read::Input;
use crate::diag::{Problem, list, nearest};

/// The most keys that a hint lists.
const MAX_LISTED: usize = 13;

/// The keys that a hint lists for the tables that have too many, by title.
const COMMON_KEYS: [(&str, &str); 6] = [
    (
        "`rpc`",
        "request, params, grpc, body, headers, port, equals, at_least, at_most, matches, same, nodes, within, for",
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
    (&["kill_pod", "delete_pod", "pod_kill", "delete", "crash"], "kill"),
    (&["wipe", "shutdown"], "stop"),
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
    (
        &["usage", "memory", "cpu", "disk", "data_size", "round", "rounds"],
        "series",
    ),
    (&["query", "value", "http"], "rpc"),
    (&["statistic", "stat", "percentile"], "of"),
    (&["stall", "no_progress", "stopped"], "halt"),
    (&["transactions", "tps"], "throughput"),
    (&["p50", "p90", "p95", "p99"], "percentile"),
    (&["node", "target", "targets"], "nodes"),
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
const GROUP_PEERS: &str =
    "each group lists its own peers, as in `groups.hidden = { role = \"validator\", peers = [\"group:sentry\"] }`";
const JAILING: &str = "the step `validators = { jailed = \"validator-3\" }` waits until the chain jails a \
 validator that \
    is down, and `validators = { unjail = \"validator-3\" }` unjails it";
const ALL_COMMITTED: &str = "a run fails by itself if the chain drops the transactions that it has accepted; to bound \
    their rate, write `expect.throughput = { at_least = 40, for = \"10s\" }`";

/// Keys that belong elsewhere, as (title of the table, key, advice). An empty key stands for any.
const MISPLACED: &[(&str, &str, &str)] = &[
    (
        "a step",
        "chaos",
        "chaos runs beside the steps and needs none: write a top-level `[chaos]` table, for example with \
         `duration = \"30s\"` and `kinds = [\"kill\", \"pause\"]`",
    ),
    (
        "`log`",
        "for",
        "a line has no duration: use `within` if it must appear, or `never = true` if not",
    ),
    (
        "`recovery`",
        "nodes",
        "write `expect.recovery = {}`: it waits for the targets of the latest fault, or of the step whose `id` \
         is in `of`",
    ),
    ("`network`", "peers", GROUP_PEERS),
    ("`network`", "topology", GROUP_PEERS),
    (
        "`tx`",
        "fee",
        "trialnet pays the fee that the nodes require; `gas_price` in `[network.config]` sets its price",
    ),
    (
        "`halt`",
        "nodes",
        "a halt is that of the whole chain; for one node, write `expect.lag = { nodes = \"validator-3\", at_least = 3, \
         within = \"30s\" }`",
    ),
    (
        "`block_time`",
        "at_least",
        "for a lower bound, write `expect.series = { name = \"block_time\", of = \"p50\", at_least = \"1s\", \
         for = \"10s\" }`",
    ),
    ("`tx`", "unjail", JAILING),
    ("a step", "unjail", JAILING),
    ("a step", "jail", JAILING),
    ("`expect`", "jailed", JAILING),
    ("`expect`", "balance", ONE_BALANCE),
    ("`balances`", "", ONE_BALANCE),
    ("`expect`", "committed", ALL_COMMITTED),
    ("`expect.tx`", "at_least", ALL_COMMITTED),
    ("`expect.tx`", "fails", EXPECT_REJECTION),
    ("`expect.tx`", "code", EXPECT_REJECTION),
    ("`expect.tx`", "error", EXPECT_REJECTION),
    (
        "`restart`",
        "for",
        "a restart starts the nodes again at once: to keep them down for a time, write `stop` with the same keys",
    ),
];

/// Returns the error for a key that is not one of `known`, which are (key, documentation) pairs.
pub(super) fn unknown_key(entry: &Input<'_, '_>, title: &str, known: &[(&'static str, &str)]) -> Problem {
    let name = entry.name;
    let message = format!("unknown key `{name}` in {title}");
    let mut problem = Problem::new(code::UNKNOWN_KEY, &entry.key, message).label("unknown key");
    let is_misplaced = |(table, key, _): &&(&str, &str, &str)| *table == title && (key.is_empty() || *key == name);
    if let Some((.., advice)) = MISPLACED.iter().find(is_misplaced) {
        return problem.help(*advice);
    }
    if title == "a step" && ACTION_KEYS.contains(&name) {
        problem.meant_key = Some(if name == "within" { "expect.progress" } else { "kill" });
        return problem.help(format!(
            "`{name}` is a key of the step's action: put it inside the action's braces"
        ));
    }
    let keys: Vec<&'static str> = known.iter().map(|(key, _)| *key).collect();
    let is_action = known
        .iter()
        .any(|(key, _)| ["nodes", "for", "within", "timeout", "node"].contains(key));
    if is_action && STEP_KEYS.contains(&name) {
        return problem.help(format!("`{name}` is a key of the step: put it on a line of its own"));
    }
    let mut guesses = GUESSES.iter().filter(|(guesses, _)| guesses.contains(&name));
    let guessed = guesses.find(|(_, key)| keys.contains(key)).map(|(_, key)| *key);
    let mut conditions = CONDITIONS.into_iter().filter(|_| title == "a step");
    let condition = conditions.find(|key| key.trim_prefix("expect.") == name.trim_prefix("expect_"));
    let part = name
        .rsplit('_')
        .find_map(|word| keys.iter().copied().find(|key| *key == word));
    let mut candidates = Vec::from_iter(guessed.or(condition).or_else(|| nearest(name, &keys)).or(part));
    // The list of a small table says more than a guess.
    for related in find_related(name, known)
        .into_iter()
        .filter(|_| keys.len() > MAX_LISTED)
    {
        if candidates.len() < 3 && !candidates.contains(&related) {
            candidates.push(related);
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

/// Returns the keys whose documentation has the words of `name`, unless so many have them that they say nothing.
fn find_related(name: &str, known: &[(&'static str, &str)]) -> Vec<&'static str> {
    let phrase = format!(" {}", name.to_lowercase().replace(['_', '-'], " "));
    let mentions = known
        .iter()
        .filter(|(_, doc)| name.len() > 3 && doc.to_lowercase().contains(&phrase));
    let related: Vec<&str> = mentions.map(|(key, _)| *key).collect();
    if related.len() > 3 { Vec::new() } else { related }
}
