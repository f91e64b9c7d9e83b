//! The test tiers. `.config/nextest.toml` selects their tests; this module adds the flags and environment variables,
//! which a nextest profile cannot set.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};

use crate::command::{self, cargo, run};

/// Fails on any warning of rustc, clippy, rustdoc or cargo, such as that for an unused dependency.
const DENY_WARNINGS: &str = "--config=build.warnings='deny'";

/// Overflow checks only in the crates that calculate verdicts, so that a release build's dependencies are reused.
const SEEDED_FLAGS: &[&str] = &[
    "--release",
    "--config=profile.release.package.trialnet-model.overflow-checks=true",
    "--config=profile.release.package.trialnet-judge.overflow-checks=true",
    "--config=profile.release.package.trialnet-engine.overflow-checks=true",
    "--config=profile.release.package.trialnet-scenario.overflow-checks=true",
    "--config=profile.release.package.trialnet-chain.overflow-checks=true",
    "--config=profile.release.package.trialnet-chains.overflow-checks=true",
    "--config=profile.release.package.trialnet-observer.overflow-checks=true",
    "--config=profile.release.package.trialnet-rpc.overflow-checks=true",
];

/// Checks formatting, lints, licences, and the features of the libraries.
pub(crate) fn run_static() -> Result<(), String> {
    command::require_subcommand("deny")?;
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    check_release_features()?;
    check_shared_build()?;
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
    // Advisories are left out: they need the network and change without a commit.
    run(cargo(&["deny", "--all-features", "check"]).args(["bans", "licenses", "sources"]))
}

/// Checks the documentation of the libraries, and that the other platforms compile.
pub(crate) fn run_portability() -> Result<(), String> {
    run(cargo(&["doc", "--no-deps", "--workspace", "--lib"]).args(["--quiet", DENY_WARNINGS]))?;
    crate::agent::check_other_platforms()
}

/// Checks that the release does not have tokio's `test-util`, which the tests enable.
fn check_release_features() -> Result<(), String> {
    let mut tree = cargo(&["tree", "--package=trialnet", "--edges=normal", "--format={f}"]);
    if command::read_output(&mut tree)?.contains("test-util") {
        return Err("the release has the feature `test-util`; enable it only for tests".to_owned());
    }
    Ok(())
}

/// Checks that the tests add no feature to a library of `cargo run`, which they would then compile again.
fn check_shared_build() -> Result<(), String> {
    // The second view leaves out the libraries of macros and build scripts, which have their own features.
    for edges in ["normal,build", "normal,no-proc-macro"] {
        let built = list_libraries(&["--edges", edges])?;
        let tested = list_libraries(&["--workspace", "--edges", edges, "--edges=dev"])?;
        if let Some(library) = built.difference(&tested).next() {
            return Err(format!(
                "the tests have more features than `{library}`; add them to tests/features/Cargo.toml"
            ));
        }
    }
    Ok(())
}

/// Returns the name, the version and the features of each package that `cargo tree` shows with these `flags`.
fn list_libraries(flags: &[&str]) -> Result<BTreeSet<String>, String> {
    let tree = command::read_output(cargo(&["tree", "--prefix=none", "--format={p} {f}"]).args(flags))?;
    Ok(tree.lines().map(|line| line.replace(" (*)", "")).collect())
}

/// Runs the tests that are not `#[ignore]`d.
pub(crate) fn run_unit(arguments: &[&str]) -> Result<(), String> {
    run_nextest("unit", &[], &[], arguments)
}

/// Runs the `#[ignore]`d tests that a profile of the gate selects.
pub(crate) fn run_ignored(profile: &str, arguments: &[&str]) -> Result<(), String> {
    run_nextest(profile, &["--run-ignored=only"], &[], arguments)
}

/// Returns whether a profile of the full suite selects among the `#[ignore]`d tests.
pub(crate) fn runs_ignored_tests(profile: &str) -> bool {
    profile != "seeded" && !profile.ends_with("-scenarios")
}

/// Runs a profile of the full suite.
pub(crate) fn run_full(profile: &str, arguments: &[&str]) -> Result<(), String> {
    if profile.ends_with("-scenarios") {
        return run_scenarios(profile, arguments);
    }
    let flags = if runs_ignored_tests(profile) {
        &["--run-ignored=only"]
    } else {
        SEEDED_FLAGS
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
