//! The four test tiers of the CI gate. `CONTRIBUTING.md` says what belongs in each.

use std::process::Command;

use crate::command::{self, cargo, run};
use crate::nextest::{self, Nextest};

/// Names the kubeconfig context that tests may use. Without it, nothing here contacts a cluster.
pub(crate) const CONTEXT: &str = "TRIALNET_TEST_CONTEXT";

/// Checks formatting, lints, documentation, licences, the features of a release, and that other platforms compile.
pub(crate) fn run_static() -> Result<(), String> {
    command::require_subcommand("deny")?;
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    check_release_features()?;
    // `--all-targets` leaves out the test targets that have `test = false`.
    for targets in ["--all-targets", "--test=*"] {
        run(cargo(&["clippy", "--workspace", targets, "--quiet"]).args(["--", "-D", "warnings"]))?;
    }
    run(cargo(&["doc", "--no-deps", "--workspace", "--quiet"]).env("RUSTDOCFLAGS", "-D warnings"))?;
    crate::agent::check_other_platforms()?;
    // Advisories are left out: they need the network and change without a commit.
    run(cargo(&["deny", "--all-features", "check"]).args(["bans", "licenses", "sources"]))
}

/// Checks that no released binary has the `test-support` feature, which can disable fault injection.
fn check_release_features() -> Result<(), String> {
    let mut command = cargo(&["tree", "--package=trialnet", "--package=trialnet-pod"]);
    let tree = command::read_output(command.args(["--edges=normal", "--prefix=none", "--format={lib} {f}"]))?;
    let has_feature = |line: &&str| line.starts_with("trialnet") && line.contains("test-support");
    match tree.lines().find(has_feature) {
        Some(line) => Err(format!(
            "a release build enables `test-support` ({line}); enable it only in [dev-dependencies]"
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
