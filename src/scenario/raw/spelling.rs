//! Suggestions for a key that a table does not have.

use trialnet_model::codes::scenario as code;

use super::read::Input;
use crate::diag::{Problem, nearest};

/// Words that are often guessed, as (guesses, the key that is meant, an example of it). An entry applies only in a
/// table that has the key.
const GUESSES: &[(&[&str], &str, &str)] = &[
    (
        &["kill_pod", "delete_pod", "pod_kill", "delete"],
        "kill",
        r#"kill = { nodes = "validator-1", method = "delete" }"#,
    ),
    (&["crash"], "kill", r#"kill = { nodes = "validator-1", for = "5s" }"#),
    (&["wipe"], "stop", r#"stop = { nodes = "full-0", wipe = true }"#),
    (&["latency", "slow"], "delay", r#"delay = { latency = "200ms" }"#),
    (&["loss"], "packet_loss", "packet_loss = { percent = 10 }"),
    (&["clock"], "clock_skew", ""),
    (&["disk"], "disk_delay", ""),
    (
        &["proposal", "gov", "governance", "vote"],
        "propose",
        "propose.params.staking.max_validators = 150",
    ),
    (
        &["error", "rejected", "fails_with"],
        "fails",
        r#"fails = "insufficient funds""#,
    ),
    (&["messages", "msg", "msgs"], "message", ""),
    (&["sleep"], "wait", r#"wait = "5s""#),
    (&["exec", "command"], "run", r#"run = { command = "./check.sh" }"#),
    (&["assert", "check"], "expect", "expect.progress = { blocks = 10 }"),
    (
        &["liveness", "blocks"],
        "progress",
        r#"expect.progress = { blocks = 10, within = "30s" }"#,
    ),
    (
        &["usage", "memory", "cpu", "disk", "data_size", "round", "rounds"],
        "series",
        r#"expect.series = { name = "memory", of = "slope", at_most = "1MiB/s", for = "1m" }"#,
    ),
    (&["statistic", "stat", "percentile"], "of", r#"of = "p99""#),
    (&["stall"], "halt", r#"expect.halt = { for = "5s" }"#),
    (
        &["transactions", "tps"],
        "throughput",
        r#"expect.throughput = { at_least = 10, for = "10s" }` or `expect.latency = { at_most = "2s", for = "10s" }"#,
    ),
    (
        &["p50", "p90", "p95", "p99"],
        "percentile",
        r#"expect.latency = { percentile = 95, at_most = "2s", for = "10s" }"#,
    ),
    (&["node", "target", "targets"], "nodes", ""),
    (&["duration", "down"], "for", ""),
    (&["timeout"], "within", ""),
    (&["tps"], "rate", ""),
    (&["delay"], "latency", ""),
    (&["faults"], "kinds", ""),
    (&["groups"], "sides", ""),
    (
        &["full", "full_nodes", "fulls", "sentries"],
        "groups",
        "groups.full = { count = 2 }",
    ),
    (&["min"], "at_least", ""),
    (&["max"], "at_most", ""),
    (&["is", "value", "count"], "equals", ""),
    (&["nodes", "count", "size"], "validators", ""),
];

/// The help for any other way to say that a transaction must fail.
pub(crate) const EXPECT_REJECTION: &str =
    "to expect a rejection, give the `tx` step a part of the error: `tx.fails = \"insufficient funds\"`";

/// Keys that belong elsewhere, as (title of the table, key, advice). An empty title stands for any table.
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
        "write `expect.recovery = {}`: it waits for the targets of the latest fault, or of the step whose `id` is in `of`",
    ),
    ("`expect.tx`", "fails", EXPECT_REJECTION),
    ("`expect.tx`", "code", EXPECT_REJECTION),
    ("`expect.tx`", "error", EXPECT_REJECTION),
    (
        "`restart`",
        "for",
        "a restart starts the nodes again at once: to keep them down for a time, write `stop` with the same keys",
    ),
    (
        "",
        "during",
        "`during` is a key of the step: put it on a line of its own",
    ),
];

/// Returns the error for a key that is not one of `known`, and the key that was probably meant.
pub(super) fn unknown_key<'k>(entry: &Input<'_, '_>, title: &str, known: &[&'k str]) -> (Problem, Option<&'k str>) {
    let name = entry.name;
    let problem = Problem::new(
        code::UNKNOWN_KEY,
        &entry.key,
        format!("unknown key `{name}` in {title}"),
    );
    let problem = problem.label("unknown key");
    let is_misplaced = |(table, key, _): &&(&str, &str, &str)| *key == name && (table.is_empty() || *table == title);
    if let Some((.., advice)) = MISPLACED.iter().find(is_misplaced) {
        return (problem.help(*advice), None);
    }
    let mut guesses = GUESSES.iter().filter(|(guesses, ..)| guesses.contains(&name));
    let guessed = guesses.find_map(|(_, key, example)| Some((*known.iter().find(|known| *known == key)?, *example)));
    let suggestion = guessed.or_else(|| Some((nearest(name, known)?, "")));
    let all = known.join(", ");
    let help = match suggestion {
        Some((key, "")) => format!("did you mean `{key}`? (known: {all})"),
        Some((key, example)) => format!("did you mean `{key}`? For example: `{example}`"),
        None => format!("known: {all}"),
    };
    (problem.help(help), suggestion.map(|(key, _)| key))
}
