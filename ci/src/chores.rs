//! Checks and trials: each is a list of commands that have to succeed.

use std::process::Command;

use crate::mutants;

/// Format, lints, documentation and licences.
pub(crate) fn check() -> Result<(), String> {
    cargo(&["fmt", "--all", "--check"])?;
    cargo(&[
        "clippy",
        "--workspace",
        "--all-targets",
        "--quiet",
        "--",
        "-D",
        "warnings",
    ])?;
    run(Command::new("cargo")
        .args(["doc", "--no-deps", "--workspace", "--quiet"])
        .env("RUSTDOCFLAGS", "-D warnings"))?;
    // Advisories need a network; licences, sources and bans do not.
    cargo(&["deny", "--all-features", "check", "bans", "licenses", "sources"])
}

/// Every scenario of a folder through the test runner, which honours each file's `outcome`.
pub(crate) fn scenarios(folder: &str) -> Result<(), String> {
    run(Command::new("cargo")
        .args(["test", "--release", "--test", "scenarios"])
        .env("TRIALNET_SCENARIOS", folder))
}

/// The table of misbehaviours: what each is found as, on real devnodes.
pub(crate) fn liars() -> Result<(), String> {
    cargo(&[
        "test",
        "--workspace",
        "--test",
        "it",
        "--",
        "liars::",
        "--nocapture",
        "--include-ignored",
    ])
}

/// What is not for Linux alone compiles elsewhere too. Nothing is linked, so that any compiler does for the parts in C.
pub(crate) fn portable() -> Result<(), String> {
    let target = "x86_64-unknown-freebsd";
    run(Command::new("rustup").args(["target", "add", target]))?;
    run(Command::new("cargo")
        .args(["check", "--bin", "trialnet", "--target", target])
        .env("CC_x86_64_unknown_freebsd", "cc")
        .env("AR_x86_64_unknown_freebsd", "ar"))
}

/// The tests of machines that are drained or fail, one after the other, on the cluster that `KUBECONFIG` names: it needs three that take pods.
pub(crate) fn machines() -> Result<(), String> {
    run(Command::new("cargo")
        .args(["test", "--workspace", "--test", "it", "--"])
        .args(["kubernetes::machines", "--test-threads", "1", "--nocapture"])
        .env("TRIALNET_REQUIRE", "cluster,chains,machines"))
}

/// That, the shipped scenarios of real chains on the cluster that `KUBECONFIG` names, every mutant, and the random trials at their full count.
pub(crate) fn long() -> Result<(), String> {
    portable()?;
    if std::env::var_os("KUBECONFIG").is_some() {
        // Those that are meant to fail, through the test runner, which honours their `outcome`.
        run(Command::new("cargo")
            .args(["test", "--release", "--test", "scenarios", "--", "--test-threads", "2"])
            .env("TRIALNET_SCENARIOS", "scenarios/caught")
            .env("TRIALNET_BACKEND", "kubernetes")
            .env("TRIALNET_REQUIRE", "chains,cluster"))?;
        // Beside what the tests keep there.
        let folder = format!("target/trialnet/long-{}", std::process::id());
        run(Command::new("cargo").args(["build", "--release", "--bin", "trialnet"]))?;
        run(Command::new("ci/trialnet.sh")
            .args(["--backend", "kubernetes", "--run-dir"])
            .arg(folder)
            .args(
                [
                    "cometbft",
                    "cosmos-sdk",
                    "upgrades",
                    "kuberneteth",
                    "mintnet",
                    "observer",
                    "packets",
                    "stress",
                    "cita-cloud/kubernetes-chaos-test.toml",
                    // No image is made of an interpreter and its library, which the other one there needs.
                    "custom/geth-dev.toml",
                ]
                .map(|path| format!("scenarios/{path}")),
            )
            .env("TRIALNET", "target/release/trialnet"))?;
    }
    mutants::run(&[])?;
    // So many that an unoptimised build would take hours.
    run(Command::new("cargo")
        .args(["test", "--release", "--test", "it", "--", "trials::", "--nocapture"])
        .env("TRIALNET_TRIALS", "100"))?;
    let here = [
        "hostile::",
        "killed::",
        "liars::",
        "rehearsal::",
        "kills_at_random_moments",
        "--skip",
        "kubernetes::",
    ];
    all_trials(&here, "chains")?;
    if std::env::var_os("KUBECONFIG").is_none() {
        return Ok(());
    }
    // One by one: they say how soon something is known or over.
    let there = [
        "kubernetes::killed::",
        "kubernetes::leases::",
        "kubernetes::lost_agent::",
        "kubernetes::fail_fast::",
        "after_sigkill",
        "--test-threads",
        "1",
    ];
    all_trials(&there, "chains,cluster")
}

fn all_trials(tests: &[&str], required: &str) -> Result<(), String> {
    run(Command::new("cargo")
        .args(["test", "--workspace", "--test", "it", "--"])
        .args(tests)
        .args(["--nocapture", "--include-ignored"])
        .env("TRIALNET_TRIALS", "100")
        .env("TRIALNET_REQUIRE", required))
}

fn cargo(arguments: &[&str]) -> Result<(), String> {
    run(Command::new("cargo").args(arguments))
}

/// Runs a command to its end; an error unless it succeeds.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    println!("+ {command:?}");
    outside(command);
    let status = command
        .status()
        .map_err(|error| format!("start {command:?}: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{command:?} ended with {status}"))
    }
}

/// Takes from a command what `cargo xtask` was told of its own package: a build script that looks at it (ring's does) would run anew, and all
/// that is built on it, at each turn between `cargo` and `cargo xtask`.
pub(crate) fn outside(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let word = name.to_string_lossy();
        if word.starts_with("CARGO_PKG_") || word.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
