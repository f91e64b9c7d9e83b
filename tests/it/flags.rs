//! Gives each flag of each command a value, and requires an effect or a refusal.
//!
//! The tables in `fixtures/flags` have the cases, and [`table`] describes their syntax. A new flag needs a row there.

mod sandbox;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Mutex;

use clap::CommandFactory as _;
use itertools::Itertools as _;

use self::sandbox::{Observation, Sandbox};
use self::table::{Case, Effect, Table};

/// The tables that show what each flag does.
const TABLES: [&str; 6] = ["scenarios", "results", "clusters", "tools", "session", "networks"];
/// The flags that select the Kubernetes backend.
const CLUSTER_FLAGS: [&str; 9] = [
    "--allow-remote",
    "--cluster",
    "--cluster-file",
    "--context",
    "--create",
    "--kubeconfig",
    "--namespace",
    "--provider",
    "--wait",
];
/// How many scripts of a table run at a time, if each has its own project.
const CONCURRENCY: usize = 4;

/// The visible flags of each command, by its words after `trialnet`. A global flag belongs to the empty command.
type Flags = BTreeMap<String, BTreeSet<String>>;

fn list_flags() -> Flags {
    let mut flags = Flags::new();
    let mut pending = vec![(String::new(), trialnet_cli::commands::Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for subcommand in command.get_subcommands() {
            let path = format!("{path} {}", subcommand.get_name());
            pending.push((path.trim_start().to_owned(), subcommand.clone()));
        }
        let visible = command
            .get_arguments()
            .filter(|arg| !arg.is_positional() && !arg.is_hide_set());
        let names = visible.map(|arg| format!("--{}", arg.get_long().expect("each flag has a long name")));
        flags.insert(path, names.collect());
    }
    flags
}

/// Returns each flag, with its command, that `is_wanted` selects and that has none of the `cases`.
fn find_uncovered<'a>(cases: impl Iterator<Item = &'a Case>, is_wanted: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let covered: BTreeSet<_> = cases.map(|case| (&case.command, &case.flag)).collect();
    let mut uncovered = Vec::new();
    for (command, flags) in &list_flags() {
        let flags = flags
            .iter()
            .filter(|flag| is_wanted(command, flag) && !covered.contains(&(command, *flag)));
        uncovered.extend(flags.map(|flag| format!("{command} {flag}")));
    }
    uncovered
}

/// Returns what is wrong with the observations of a case; `None` if the flag had its effect.
fn find_problem(case: &Case, with: &Observation, without: &Observation) -> Option<&'static str> {
    let is_malformed = |seen: &Observation| {
        ["invalid value", "unexpected argument"]
            .iter()
            .any(|text| seen.has(text))
    };
    if is_malformed(with) || is_malformed(without) {
        Some("the command line is malformed")
    } else if !case.effect.is_in(with) {
        Some("the effect is missing with the flag")
    } else if case.effect.is_in(without) {
        Some("the effect is also there without the flag")
    } else {
        None
    }
}

/// Runs each script of a table once, and checks its cases: a quarter of them outside the full suite, unless they depend
/// on each other.
fn check_table(name: &str) {
    let table = Table::read(name, &list_flags());
    let sandbox = Sandbox::new(&table.programs, &table.setup);
    let cases = table
        .cases
        .iter()
        .filter(|case| !matches!(case.effect, Effect::ShownBy(_)));
    let cases = crate::support::one_in(if table.is_sequential { 1 } else { 4 }, cases).collect_vec();
    let scripts = cases.iter().flat_map(|case| [&case.without, &case.with]).unique();
    let pending = Mutex::new(scripts);
    let observations = Mutex::new(BTreeMap::new());
    let take_script = || pending.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..if table.is_sequential { 1 } else { CONCURRENCY } {
            scope.spawn(|| {
                while let Some(script) = take_script() {
                    let observation = sandbox.observe(script, table.is_sequential);
                    observations.lock().unwrap().insert(script, observation);
                }
            });
        }
    });
    let observations = observations.into_inner().unwrap();
    let mut failures = Vec::new();
    for case in cases {
        let (with, without) = (&observations[&case.with], &observations[&case.without]);
        if let Some(problem) = find_problem(case, with, without) {
            println!("{}: {problem}\n\n{with}\n{without}", case.origin);
            failures.push(format!("{}: {} {}: {problem}", case.origin, case.command, case.flag));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn each_flag_of_each_command_has_a_row() {
    let flags = list_flags();
    let cases = TABLES.iter().flat_map(|name| Table::read(name, &flags).cases);
    let cases = cases.collect_vec();
    let uncovered = find_uncovered(cases.iter(), |_, _| true);
    assert!(uncovered.is_empty(), "add rows to fixtures/flags for {uncovered:#?}");
    println!("{} flags", flags.values().flatten().count());

    let mut list = Command::new(std::env::current_exe().unwrap());
    let ignored = String::from_utf8(list.args(["--list", "--ignored"]).output().unwrap().stdout).unwrap();
    for case in &cases {
        if let Effect::ShownBy(test) = &case.effect {
            let exists = ignored.lines().any(|line| line.strip_suffix(": test") == Some(test));
            assert!(exists && test.starts_with("kubernetes::"), "{test} is no cluster test");
        }
    }
}

#[test]
fn the_flags_that_load_and_run_scenarios_have_effects() {
    check_table("scenarios");
}

#[test]
fn the_flags_that_read_results_have_effects() {
    check_table("results");
}

#[test]
fn the_flags_for_a_cluster_have_effects() {
    check_table("clusters");
}

#[test]
fn the_flags_of_the_tools_have_effects() {
    check_table("tools");
}

#[test]
#[ignore = "starts node processes"]
fn the_flags_that_control_a_session_have_effects() {
    check_table("session");
}

#[test]
#[ignore = "starts node processes"]
fn the_flags_that_need_a_network_have_effects() {
    check_table("networks");
}

/// These rows are apart from the others, because a refusal in one combination does not show that a flag ever works.
#[test]
fn a_flag_is_refused_where_it_would_have_no_effect() {
    check_table("conflicts");
}

#[test]
fn a_flag_for_a_cluster_selects_kubernetes_and_is_refused_on_the_local_backend() {
    let flags = list_flags();
    let is_wanted = |command: &str, flag: &str| flags[command].contains("--backend") && CLUSTER_FLAGS.contains(&flag);
    let cases = Table::read("backends", &flags).cases;
    let (refusals, selections): (Vec<_>, Vec<_>) =
        cases.iter().partition(|case| matches!(case.effect, Effect::Refused(_)));
    for cases in [refusals, selections] {
        let uncovered = find_uncovered(cases.into_iter(), is_wanted);
        assert!(uncovered.is_empty(), "add rows to backends.txt for {uncovered:#?}");
    }
    check_table("backends");
}
