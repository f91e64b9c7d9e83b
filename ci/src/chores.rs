//! Checks and trials: each is a list of commands that have to succeed.

use std::process::Command;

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
