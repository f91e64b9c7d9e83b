//! The four test tiers of the CI gate. `CONTRIBUTING.md` says what belongs in each.

use std::collections::HashSet;
use std::process::Command;

use crate::command::{self, cargo, run};
use crate::nextest::{self, Nextest};

/// Names the kubeconfig context that tests may use. Without it, nothing here contacts a cluster.
pub(crate) const CONTEXT: &str = "TRIALNET_TEST_CONTEXT";

/// Checks formatting, lints, documentation, licences, the features of dependencies, and that other platforms compile.
pub(crate) fn run_static() -> Result<(), String> {
    command::require_subcommand("deny")?;
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    check_shared_features()?;
    // `--all-targets` leaves out the test targets that have `test = false`.
    for targets in ["--all-targets", "--test=*"] {
        run(cargo(&["clippy", "--workspace", targets, "--quiet"]).args(["--", "-D", "warnings"]))?;
    }
    run(cargo(&["doc", "--no-deps", "--workspace", "--quiet"]).env("RUSTDOCFLAGS", "-D warnings"))?;
    crate::agent::check_other_platforms()?;
    // Advisories are left out: they need the network and change without a commit.
    run(cargo(&["deny", "--all-features", "check"]).args(["bans", "licenses", "sources"]))
}

/// Checks that the tests use each crate of the binary with the same features, so that `cargo test` compiles none again.
fn check_shared_features() -> Result<(), String> {
    let list_crates = |selection: [&str; 2]| {
        let tree = command::read_output(cargo(&["tree", "--prefix=none", "--format={p} {f}"]).args(selection));
        // Cargo marks a crate that it has listed before.
        tree.map(|tree| tree.replace(" (*)", ""))
    };
    let of_binary = list_crates(["--package=trialnet", "--edges=normal,build"])?;
    let of_tests = list_crates(["--workspace", "--edges=normal,build,dev"])?;
    let of_tests: HashSet<&str> = of_tests.lines().collect();
    match of_binary.lines().find(|line| !of_tests.contains(line)) {
        Some(line) => Err(format!(
            "the tests add features to `{line}`; enable them in the [dependencies] of the root package too"
        )),
        None => Ok(()),
    }
}

/// Runs the tests that are not `#[ignore]`d.
pub(crate) fn run_unit(filters: &[&str]) -> Result<(), String> {
    nextest::require_success(&Nextest::new("unit").args(filters).run()?)
}

/// Validates the filtersets of the full suite, and runs the gate's tests on real processes.
pub(crate) fn run_process(filters: &[&str]) -> Result<(), String> {
    crate::full::validate_filtersets()?;
    run_listed("process", filters)
}

/// Runs the gate's tests on the cluster that [`CONTEXT`] names.
pub(crate) fn run_cluster(filters: &[&str]) -> Result<(), String> {
    require_cluster()?;
    run_listed("cluster", filters)
}

/// Runs the tests that a profile lists by name, with one retry for a verdict that the host can cause.
fn run_listed(profile: &'static str, filters: &[&str]) -> Result<(), String> {
    let profile = Nextest::new(profile).args(&["--run-ignored=only"]).args(filters);
    let mut results = profile.run()?;
    profile.retry(&mut results)?;
    nextest::require_success(&results)?;
    if filters.is_empty() {
        profile.check_listed_tests_ran(&results)?;
    }
    Ok(())
}

/// Checks that the user has opted in to tests on the current context of the kubeconfig.
pub(crate) fn require_cluster() -> Result<(), String> {
    let allowed = std::env::var(CONTEXT).map_err(|_| {
        format!("these tests modify a cluster; set {CONTEXT} to the context of a disposable cluster to allow it")
    })?;
    let output = command::read_output(Command::new("kubectl").args(["config", "current-context"]))?;
    let current = output.trim();
    if current != allowed {
        return Err(format!(
            "{CONTEXT} is `{allowed}`, but the current context is `{current}`; run `kubectl config use-context \
             {allowed}`"
        ));
    }
    Ok(())
}
