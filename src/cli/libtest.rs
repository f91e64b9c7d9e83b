//! Scenario files as tests: `cargo test` and nextest see one test for each file.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::verdict::{Finding, Report, StepEnd, Verdict};
use trialnet_model::{BackendKind, Kubernetes, Outcome, Plan, env};
use trialnet_report::{run_dir, summary};
use trialnet_scenario::LoadedScenario;

use crate::commands::files;
use crate::process;
use crate::run::{self, RunOptions};

/// The `main` of a test target that runs each scenario under these files and directories as a test. Paths are relative
/// to the working directory, which under cargo is the package root. A file with a `[matrix]` gives one test per run,
/// named `FILE::RUN`.
///
/// With `TRIALNET_BACKEND=kubernetes`, the tests run on the cluster of the current context and are named
/// `kubernetes::FILE`. They are ignored if the kubeconfig has no local cluster, unless `TRIALNET_REQUIRE` lists
/// `cluster`. Tests that target cluster nodes are ignored unless it lists `multi-node`.
///
/// A test passes if the verdict is `passed`, or matches the file's `outcome`. A scenario whose chain binary is not
/// installed is ignored, unless `TRIALNET_REQUIRE` lists `chains`. Run directories are created under `target/trialnet`.
///
/// The test binary also runs the supervisors, reapers, shims and devnodes, so this must be the first call in `main`.
#[must_use]
pub fn libtest_main(paths: &[&str]) -> ExitCode {
    if let Some(code) = process::run_subcommand() {
        return code;
    }
    let mut arguments = Arguments::from_args();
    // A scenario mostly waits for its nodes.
    let threads = || std::thread::available_parallelism().map_or(1, |cores| 2 * cores.get() + 1);
    arguments.test_threads.get_or_insert_with(threads);
    let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
    let listed = || -> Result<Vec<Trial>, String> {
        let backend = env::backend().map_err(|error| error.to_string())?;
        let seed = env::seed().map_err(|error| error.to_string())?;
        let files = files::expand(&paths).map_err(|error| error.to_string())?;
        Ok(files.iter().flat_map(|file| trials(file, backend, seed)).collect())
    };
    // A run with zero tests would pass, so report a listing error as a failing test.
    let trials =
        listed().unwrap_or_else(|message| vec![Trial::test("scenarios are found", move || Err(Failed::from(message)))]);
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the tests of one file: one, or one per run of its `[matrix]`.
fn trials(file: &Path, backend: BackendKind, seed: Option<u64>) -> Vec<Trial> {
    let path = file.with_extension("").display().to_string().replace('\\', "/");
    let path = match backend {
        BackendKind::Kubernetes => format!("kubernetes::{path}"),
        BackendKind::Local | BackendKind::Memory => path,
    };
    let diagnostics = match run::load_all(file, backend, seed) {
        Ok(runs) => {
            let trial = |run: LoadedScenario| {
                let name = match run.plan.matrix.is_empty() {
                    true => path.clone(),
                    false => format!("{path}::{}", run.plan.scenario),
                };
                let (ignored, needs) = prerequisite(&run.plan, backend);
                let file = file.to_owned();
                Trial::test(name, move || check(&file, run))
                    .with_kind(needs)
                    .with_ignored_flag(ignored)
            };
            return runs.into_iter().map(trial).collect();
        }
        Err(diagnostics) => diagnostics.render(trialnet_scenario::RenderStyle::PLAIN),
    };
    let (other, needs) = match backend {
        BackendKind::Kubernetes => (BackendKind::Local, "needs local"),
        BackendKind::Local | BackendKind::Memory => (BackendKind::Kubernetes, "needs kubernetes"),
    };
    let elsewhere = run::load_all(file, other, seed).is_ok();
    let kind = if elsewhere { needs } else { "" };
    let wrong = Trial::test(path, move || Err(Failed::from(diagnostics)));
    vec![wrong.with_kind(kind).with_ignored_flag(elsewhere)]
}

/// Returns whether a test is ignored for lack of a prerequisite, and that prerequisite as `needs …` (empty if there is
/// none).
fn prerequisite(plan: &Plan, backend: BackendKind) -> (bool, String) {
    if let Some(binary) = missing_binary(plan) {
        return (!env::requires("chains"), format!("needs {binary}"));
    }
    if backend == BackendKind::Kubernetes && !has_cluster() {
        return (!env::requires("cluster"), "needs a cluster".to_owned());
    }
    // Targeting cluster nodes requires a multi-node cluster.
    if !plan.dedicated_nodes().is_empty() {
        return (!env::requires("multi-node"), "needs a multi-node cluster".to_owned());
    }
    (false, String::new())
}

/// Returns whether the kubeconfig points to a local cluster, without contacting it.
fn has_cluster() -> bool {
    static FOUND: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| provider::choose(&Kubernetes::default(), &Flags::default()).is_ok());
    *FOUND
}

/// Returns a binary that the plan uses and that is not installed on this host.
fn missing_binary(plan: &Plan) -> Option<String> {
    let used = |name: &String| {
        let at_first = plan.network.version == *name || plan.network.nodes.iter().any(|node| node.version == *name);
        at_first || plan.upgrades().any(|(_, upgrade)| upgrade.to == *name)
    };
    let binaries = plan
        .versions
        .iter()
        .filter(|(name, _)| used(name))
        .filter_map(|(_, version)| version.binary.clone());
    let app = plan.network.app.iter().filter_map(|app| app.binary.clone());
    binaries.chain(app).find(|binary| !on_path(binary))
}

fn on_path(binary: &str) -> bool {
    if binary.contains('/') {
        return Path::new(binary).is_file();
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(binary).is_file())
}

/// Runs a scenario and checks the result against its `outcome`.
fn check(file: &Path, loaded: LoadedScenario) -> Result<(), Failed> {
    let plan = loaded.plan.clone();
    let (report, run_dir) = execute(loaded)?;
    let Err(mismatch) = check_outcome(&plan, &report) else {
        return Ok(());
    };
    let summary = summary::summary(&report, &plan, file, &run_dir);
    let text = format!("{mismatch}\n{summary}");
    Err(Failed::from(anstream::adapter::strip_str(&text).to_string()))
}

fn execute(loaded: LoadedScenario) -> Result<(Report, PathBuf), Failed> {
    let exe = std::env::current_exe().map_err(|error| format!("could not find the current executable: {error}"))?;
    let runtime = process::runtime().map_err(|error| format!("could not start the runtime: {error}"))?;
    let runs = env::target_dir().join("trialnet");
    // In a workspace this is inside the package, where build output is not usually git-ignored.
    run_dir::create_git_ignored(&runs).map_err(|error| format!("could not create {}: {error}", runs.display()))?;
    let run_dir = runs.join(format!("{}-{:08x}", loaded.plan.scenario, rand::random::<u32>()));
    let options = RunOptions {
        run_dir: Some(run_dir),
        keep: Keep::Never,
        exe,
        cluster: Flags::default(),
        cancel: Cancel::default(),
    };
    let done = runtime
        .block_on(Box::pin(run::run(loaded, options, |_, _| {})))
        .map_err(|error| error.to_string())?;
    if !done.leftovers.is_empty() {
        return Err(format!("left behind: {}", done.leftovers.join("; ")).into());
    }
    Ok((done.report, done.run_dir))
}

/// Checks a report against the scenario's `outcome`. A scenario without an `outcome` has to pass.
///
/// # Errors
/// The first difference, as one line. A different verdict reads `unexpected verdict: ACTUAL (expected EXPECTED)`.
pub fn check_outcome(plan: &Plan, report: &Report) -> Result<(), String> {
    let (actual, outcome) = (report.verdict, plan.outcome.as_ref());
    let expected = outcome.map_or(Verdict::Passed, |outcome| outcome.verdict);
    if actual != expected {
        return Err(format!("unexpected verdict: {actual} (expected {expected})"));
    }
    outcome
        .and_then(|outcome| find_mismatch(outcome, report))
        .map_or(Ok(()), Err)
}

/// Returns the first difference between a report's findings and steps and the scenario's `outcome`.
fn find_mismatch(outcome: &Outcome, report: &Report) -> Option<String> {
    let Outcome {
        verdict: _,
        code,
        node,
        message_contains,
        allowed_codes,
    } = outcome;
    let on_node = |finding: &Finding| node.is_none() || finding.node == *node;
    let fits = |finding: &Finding| on_node(finding) && code.as_ref().is_none_or(|code| finding.code == *code);
    let has_message = |finding: &Finding| {
        fits(finding)
            && message_contains
                .as_ref()
                .is_none_or(|message_contains| finding.observed.contains(message_contains))
    };
    if (code.is_some() || node.is_some() || message_contains.is_some()) && !report.findings.iter().any(has_message) {
        let message_contains = message_contains
            .as_ref()
            .map(|message_contains| format!(" whose message contains \"{message_contains}\""));
        return Some(format!(
            "outcome: no finding with {} on {}{}",
            code.as_deref().unwrap_or("any code"),
            node.as_deref().unwrap_or("any node"),
            message_contains.unwrap_or_default()
        ));
    }
    let allowed_codes = allowed_codes.as_ref()?;
    let allowed = |finding: &Finding| fits(finding) || (on_node(finding) && allowed_codes.contains(&finding.code));
    if let Some(other) = report.findings.iter().find(|finding| !allowed(finding)) {
        let node = other.node.as_deref().unwrap_or("the network");
        return Some(format!(
            "outcome: unexpected additional finding {} on {node}",
            other.code
        ));
    }
    let found = |step| report.findings.iter().any(|finding| finding.step == Some(step));
    let mut steps = report.steps.iter();
    let step = steps.find(|step| step.state != StepEnd::Ok && !found(step.index))?;
    Some(format!(
        "outcome: step {} ({}) did not succeed",
        step.index + 1,
        step.title
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn outcome_checks_message_and_allowed_codes() {
        let finding = |code, observed| {
            json!({
                "code": code, "class": "expectation-failed", "node": "a", "expected": "", "observed": observed, "since_ms": 0, "faults": [], "step": 0,
            })
        };
        let step = |index, state| json!({ "index": index, "title": "t", "state": state, "observed": "" });
        let mut report: Report = from_value(json!({
            "format": 2, "verdict": "expectation-failed", "scenario": "s", "seed": 1, "backend": "local",
            "coverage": { "compared": 1, "total": 1 }, "faults": [], "timings": {},
            "findings": [finding("first", "a panic"), finding("second", "silence")],
            "steps": [step(0, "failed"), step(1, "ok")],
        }))
        .unwrap();
        let wrong = |report: &Report, message_contains: &str, allowed_codes: Option<&[&str]>| {
            let outcome = json!({ "verdict": "expectation-failed", "code": "first", "node": "a", "message_contains": message_contains, "allowed_codes": allowed_codes });
            find_mismatch(&from_value(outcome).unwrap(), report).unwrap_or_default()
        };
        assert_eq!(wrong(&report, "panic", None), "");
        assert_eq!(wrong(&report, "panic", Some(&["second"])), "");
        assert!(wrong(&report, "silence", None).contains("whose message contains"));
        assert!(wrong(&report, "panic", Some(&[])).contains("second on a"));
        report.steps[1].state = StepEnd::NotReached;
        assert!(wrong(&report, "panic", Some(&["second"])).contains("step 2"));
        report.findings[1].node = Some("b".to_owned());
        assert!(wrong(&report, "panic", Some(&["second"])).contains("second on b"));
    }
}
