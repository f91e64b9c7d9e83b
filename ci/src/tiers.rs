//! The test tiers. `.config/nextest.toml` selects their tests; this module adds the flags and environment variables,
//! which a nextest profile cannot set.

use std::hash::{BuildHasher as _, RandomState};
use std::process::Command;

use crate::command::{self, cargo, run};

/// Fails on any warning of rustc, clippy, rustdoc or cargo, such as that for an unused dependency.
const DENY_WARNINGS: &str = "--config=build.warnings='deny'";

/// Checks formatting, lints, documentation, licences, the features of the release, and that other platforms compile.
pub(crate) fn run_static() -> Result<(), String> {
    command::require_subcommand("deny")?;
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    check_release_features()?;
    // `--all-targets` leaves out the test targets that have `test = false`. The second pass checks only those.
    for targets in ["--all-targets", "--test=*"] {
        run(&mut cargo(&[
            "clippy",
            "--workspace",
            targets,
            "--quiet",
            DENY_WARNINGS,
        ]))?;
    }
    check_documentation()?;
    crate::agent::check_other_platforms()?;
    // Advisories are left out: they need the network and change without a commit.
    run(cargo(&["deny", "--all-features", "check"]).args(["bans", "licenses", "sources"]))
}

/// Checks that the release does not have tokio's `test-util`, which the tests enable.
fn check_release_features() -> Result<(), String> {
    let mut tree = cargo(&["tree", "--package=trialnet", "--edges=normal", "--format={f}"]);
    if command::read_output(&mut tree)?.contains("test-util") {
        return Err("the release has the feature `test-util`; enable it only in [dev-dependencies]".to_owned());
    }
    Ok(())
}

/// Builds the documentation of the libraries from the crates that clippy has just checked.
///
/// Cargo reuses those only with clippy's wrapper and features. `--examples` enables the features of dev-dependencies.
fn check_documentation() -> Result<(), String> {
    let sysroot = command::read_output(Command::new("rustc").arg("--print=sysroot"))?;
    let mut doc = cargo(&["doc", "--no-deps", "--workspace", "--lib", "--examples"]);
    run(doc
        .args(["--quiet", DENY_WARNINGS])
        .env(
            "RUSTC_WORKSPACE_WRAPPER",
            format!("{}/bin/clippy-driver", sysroot.trim()),
        )
        .env("CLIPPY_ARGS", ""))
}

/// Runs the tests that are not `#[ignore]`d.
pub(crate) fn run_unit(arguments: &[&str]) -> Result<(), String> {
    run_nextest("unit", &[], &[], arguments)
}

/// Runs the `#[ignore]`d tests that a profile of the gate lists.
pub(crate) fn run_ignored(profile: &str, arguments: &[&str]) -> Result<(), String> {
    run_nextest(profile, &["--run-ignored=only"], &[], arguments)
}

/// Runs a profile of the full suite.
pub(crate) fn run_full(profile: &str, arguments: &[&str]) -> Result<(), String> {
    if profile.ends_with("-scenarios") {
        return run_scenarios(profile, arguments);
    }
    let flags: &[&str] = match profile {
        // Overflow checks only in the crates that calculate verdicts, so that a release build's dependencies are
        // reused.
        "seeded" => &[
            "--release",
            "--config=profile.release.package.trialnet-model.overflow-checks=true",
            "--config=profile.release.package.trialnet-judge.overflow-checks=true",
            "--config=profile.release.package.trialnet-engine.overflow-checks=true",
            "--config=profile.release.package.trialnet-scenario.overflow-checks=true",
            "--config=profile.release.package.trialnet-chain.overflow-checks=true",
            "--config=profile.release.package.trialnet-chains.overflow-checks=true",
            "--config=profile.release.package.trialnet-observer.overflow-checks=true",
            "--config=profile.release.package.trialnet-rpc.overflow-checks=true",
        ],
        _ => &["--run-ignored=only"],
    };
    let random_seed = |_| (RandomState::new().hash_one(()) % 1_000_000_000).to_string();
    let seed = std::env::var("TRIALNET_SEED").unwrap_or_else(random_seed);
    println!("TRIALNET_SEED={seed}");
    let env = [
        ("TRIALNET_TEST_FULL", "1"),
        ("TRIALNET_SEED", &seed),
        ("PROPTEST_RNG_SEED", &seed),
    ];
    run_nextest(profile, flags, &env, arguments).map_err(|error| format!("{error}, with TRIALNET_SEED={seed}"))
}

/// Runs scenario files, each with its own seed. One that lacks a binary fails, unless `TRIALNET_SKIP` is `chains`.
fn run_scenarios(profile: &str, arguments: &[&str]) -> Result<(), String> {
    let backend = match profile {
        "local-scenarios" => "local",
        _ => "kubernetes",
    };
    let env = [
        ("TRIALNET_BACKEND", backend),
        // This would replace the `seed` in a file, on which its expectations may depend.
        ("TRIALNET_SEED", ""),
    ];
    run_nextest(profile, &["--test=scenarios"], &env, arguments)
}

/// Replaces the recordings and snapshots of `tests/replay.rs`.
pub(crate) fn record(arguments: &[&str]) -> Result<(), String> {
    let env = [("TRIALNET_TEST_RECORD", "1"), ("INSTA_UPDATE", "always")];
    run_nextest("record", &["--test=replay"], &env, arguments)
}

/// Runs a nextest profile with the task's `flags` and `env`, and the user's `arguments`.
fn run_nextest(profile: &str, flags: &[&str], env: &[(&str, &str)], arguments: &[&str]) -> Result<(), String> {
    command::require_subcommand("nextest")?;
    // Tests that call the library register their networks here instead of in the user's state directory.
    let state = tempfile::tempdir().map_err(|error| format!("create a state directory: {error}"))?;
    run(cargo(&["nextest", "run", "--workspace", "--profile", profile])
        .args(flags)
        .args(arguments)
        .envs(env.iter().copied())
        .env("TRIALNET_STATE_DIR", state.path()))
}
