//! Helpers shared by the integration tests: an isolated `trialnet` command, seeds, prerequisites and verdict checks.
//!
//! `CONTRIBUTING.md` describes the test tiers.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use trialnet_host::env;
use trialnet_model::verdict::Verdict;
use trialnet_scenario::{Diagnostics, LoadedScenario, Options, load_all_text, single_run};
pub(crate) use trialnet_testutil::suite::{is_full_suite, one_in, repetitions, seed};

/// A shell script that exits on SIGTERM without waiting for its two children, one of which has its own session. Each
/// child prints `listening`, and `closed` a moment after SIGTERM.
pub(crate) const LAUNCHER: &str = r#"
    node='trap "sleep 0.3; echo closed; exit" TERM; echo listening; while :; do sleep 0.05; done'
    sh -c "$node" & setsid sh -c "$node" & wait"#;

/// The `trialnet` binary of this build.
pub(crate) fn exe() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_trialnet"))
}

/// The environment variable that makes an injector of [`instrumented_exe`] do nothing.
pub(crate) const TAMPER: &str = "TRIALNET_TAMPER";

/// The build of `tests/instrumented`: `trialnet` with the subcommand `testnode`, and with [`TAMPER`].
pub(crate) fn instrumented_exe() -> PathBuf {
    let path = exe().with_file_name("examples").join("trialnet-instrumented");
    assert!(
        path.is_file(),
        "{} is missing: run the tests without `--test`, so that cargo builds it",
        path.display()
    );
    path
}

/// A `trialnet` command that runs in `dir`, keeps its state in `dir/state` and cannot find the user's clusters.
///
/// It inherits no `TRIALNET_*` variable, and its seed is [`seed`]. `trialnet gc` also looks for clusters through
/// `kind`, so give that command an empty `PATH`.
pub(crate) fn trialnet(dir: &Path) -> Command {
    isolated_command(&exe(), dir)
}

/// Like [`trialnet`], for any build of it.
pub(crate) fn isolated_command(exe: &Path, dir: &Path) -> Command {
    let mut command = Command::new(exe);
    isolate(&mut command, dir).current_dir(dir);
    command
}

/// Gives `command` the environment of [`trialnet`]. Use it for a script or wrapper that starts trialnet.
pub(crate) fn isolate<'a>(command: &'a mut Command, dir: &Path) -> &'a mut Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("TRIALNET_") {
            command.env_remove(name);
        }
    }
    command
        .env_remove(env::GITHUB_ACTIONS)
        .env(env::STATE_DIR, dir.join("state"))
        .env(env::SEED, seed().to_string())
        .env("KUBECONFIG", dir.join("no-kubeconfig"))
}

/// Loads a scenario file like `trialnet::load_all`, but regardless of the chain versions that this host has.
pub(crate) fn load_file(
    path: &Path,
    backend: trialnet_model::BackendKind,
    seed: Option<u64>,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    trialnet_scenario::load_all(
        path,
        &Options {
            seed,
            backend,
            chains: &trialnet_chains::BUILTIN,
        },
    )
}

/// A random number generator that is seeded with [`seed`]. The seed is printed with the output of a failed test.
pub(crate) fn rng() -> ChaCha8Rng {
    println!("{}={}", env::SEED, seed());
    ChaCha8Rng::seed_from_u64(seed())
}

/// The path of a binary on `PATH`.
///
/// # Panics
/// If it is missing. A test with a prerequisite is `#[ignore]`d, so the test was selected explicitly and must not pass.
#[track_caller]
pub(crate) fn require_binary(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("this test needs `{name}` on PATH; see CONTRIBUTING.md"))
}

/// Replaces the time limits of a scenario with hang guards, so that a slow host cannot change its verdict.
pub(crate) fn with_hang_guards(scenario: &str) -> String {
    // Edited as text, because `toml::Table` sorts its keys and the order of a scenario's groups is significant.
    let mut tables: Vec<&str> = scenario.split("\n[").collect();
    tables.retain(|table| !table.starts_with("timeouts]") && !table.starts_with("invariants]"));
    let text = tables.join("\n[");
    let mut parts: Vec<&str> = text.split("within = \"").collect();
    for part in &mut parts[1..] {
        (_, *part) = part.split_once('"').unwrap();
    }
    parts.join("within = \"2m\"")
        + "\n[timeouts]\nstart = \"4m\"\nsettle = \"2m\"\n[invariants]\nmax_stall = \"2m\"\nmax_lag = 200\n"
        + scenario
            .split_inclusive('\n')
            .find(|line| line.starts_with("disabled = "))
            .unwrap_or_default()
}

/// Removes the `outcome` line of a scenario that is meant to fail, so that its exit code is that of its verdict.
pub(crate) fn without_outcome(scenario: &str) -> String {
    let lines = scenario.split_inclusive('\n');
    lines.filter(|line| !line.starts_with("outcome = ")).collect()
}

/// Asserts the `verdict` field of a `verdict.json`. `output` is what the run printed.
#[track_caller]
pub(crate) fn assert_verdict(report: &serde_json::Value, expected: Verdict, output: impl Display) {
    let actual: Verdict = serde_json::from_value(report["verdict"].clone()).unwrap();
    assert!(
        actual == expected,
        "unexpected verdict: {actual} (expected {expected})\n{output}"
    );
}

/// Returns whether tests update the generated files that they check.
pub(crate) fn is_blessing() -> bool {
    env::var(env::BLESS).as_deref() == Some("1")
}

/// Validates the text of a scenario that has a single run, and returns the plan of its first network. Warnings count as
/// errors.
pub(crate) fn load_text(name: &str, text: &str, options: &Options) -> Result<trialnet_model::Plan, Diagnostics> {
    let runs = load_all_text(name, text, options)?;
    let LoadedScenario { plan, warnings, .. } = single_run(name, runs)?;
    if !warnings.is_empty() {
        return Err(warnings);
    }
    Ok(plan.into_first())
}
