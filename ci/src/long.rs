//! `long`: what takes too long for every change. On two processors that is hours, so a part that fails does not keep the others from running, and
//! each can be asked for by itself.

use std::process::Command;
use std::time::Instant;

use crate::chores::{self, run};
use crate::mutants;

type Part = (&'static str, fn() -> Result<(), String>);

/// The parts that need only this machine and the chains' programs.
const HERE: [Part; 4] = [
    ("portable", chores::portable),
    ("mutants", || mutants::run(&[])),
    ("verdicts", verdicts),
    ("trials", trials),
];
/// Those that need the cluster which `KUBECONFIG` names.
const THERE: [Part; 3] = [
    ("kubernetes-scenarios", kubernetes_scenarios),
    ("kubernetes-kills", kubernetes_kills),
    ("kubernetes-leases", kubernetes_leases),
];

/// Runs the named parts; without names all, those of a cluster where there is one.
pub(crate) fn run_parts(names: &[&str]) -> Result<(), String> {
    let all = || HERE.iter().chain(&THERE);
    let named = |name: &&str| {
        all().find(|(known, _)| known == name).ok_or_else(|| {
            let known: Vec<&str> = all().map(|(known, _)| *known).collect();
            format!("there is no part {name}; there are {}", known.join(", "))
        })
    };
    let parts: Vec<&Part> = match names {
        [] if std::env::var_os("KUBECONFIG").is_some() => all().collect(),
        [] => {
            println!("without KUBECONFIG the parts on a cluster are left out");
            HERE.iter().collect()
        }
        _ => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let mut failed = Vec::new();
    for (name, part) in parts {
        let begun = Instant::now();
        let done = part();
        let ended = if done.is_ok() { "passed" } else { "FAILED" };
        println!("=== {name}: {ended} in {} s", begun.elapsed().as_secs());
        failed.extend(done.err().map(|error| format!("{name}: {error}")));
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(failed.join("\n"))
    }
}

/// Ten thousand scenarios whose truth is known.
fn verdicts() -> Result<(), String> {
    run(&mut in_full(&["trials::"]))
}

/// Broken input, liars, rehearsals and kills on this machine, and the objects of every shipped scenario.
fn trials() -> Result<(), String> {
    let tests = [
        "hostile::",
        "killed::",
        "liars::",
        "rehearsal::",
        "kills_at_random_moments",
        "keeps_to_the_policy",
    ];
    run(in_full(&tests)
        .arg("--skip=kubernetes::killed::")
        .env("TRIALNET_REQUIRE", "chains"))
}

/// The shipped scenarios of real chains, those that only a cluster can run, and those that have to fail.
fn kubernetes_scenarios() -> Result<(), String> {
    let paths = [
        "upgrades",
        "cosmos-sdk",
        "kuberneteth",
        "caught",
        "cometbft",
        "mintnet",
        "observer",
        "packets",
        "stress",
        "cita-cloud/kubernetes-chaos-test.toml",
        // No image is made of an interpreter and its library, which the third one there needs.
        "custom/geth-dev.toml",
        "custom/anvil.toml",
    ];
    run(optimised("scenarios")
        .arg("--test-threads=4")
        .env(
            "TRIALNET_SCENARIOS",
            paths.map(|path| format!("scenarios/{path}")).join(":"),
        )
        .env("TRIALNET_BACKEND", "kubernetes")
        .env("TRIALNET_REQUIRE", "chains,cluster"))
}

/// Nothing is left on the cluster, whenever trialnet is killed.
fn kubernetes_kills() -> Result<(), String> {
    run(in_full(&["kubernetes::killed::"])
        .arg("--test-threads=3")
        .env("TRIALNET_REQUIRE", "chains,cluster"))
}

/// One by one: they say to a few seconds how soon something is known or over.
fn kubernetes_leases() -> Result<(), String> {
    let tests = [
        "kubernetes::leases::",
        "kubernetes::lost_agent::",
        "kubernetes::fail_fast::",
        "after_sigkill",
    ];
    run(in_full(&tests)
        .args(["--skip=kubernetes::killed::", "--test-threads=1"])
        .env("TRIALNET_REQUIRE", "chains,cluster"))
}

/// These tests at their full count.
fn in_full(tests: &[&str]) -> Command {
    let mut command = optimised("it");
    command
        .args(tests)
        .args(["--nocapture", "--include-ignored"])
        .env("TRIALNET_TRIALS", "100");
    command
}

/// A test program, to which arguments can be added; unoptimised, the trials alone would take hours. An overflow panics as in any other test.
fn optimised(target: &str) -> Command {
    let mut command = Command::new("cargo");
    let checked = "profile.release.package.trialnet.overflow-checks=true";
    command.args(["test", "--release", "--config", checked, "--test", target, "--"]);
    command
}
