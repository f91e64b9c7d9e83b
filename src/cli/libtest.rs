//! Scenario files as tests: `cargo test` and nextest see one test for each file.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::verdict::{Finding, Report, StepEnd, Verdict};
use trialnet_model::{BackendKind, Kubernetes, Outcome, Plan, env};
use trialnet_report::summary::Context;
use trialnet_report::{folder, summary};
use trialnet_scenario::Loaded;

use crate::commands::files;
use crate::hidden;
use crate::run::{self, RunOptions};

/// The `main` of a test target that runs every scenario below these files and folders (relative to the working directory, which is the package's under
/// cargo), one test each; of a file with a `[matrix]`, one for each of its runs, called `FILE::RUN`.
///
/// ```no_run
/// // tests/scenarios.rs, with `harness = false` for this target in Cargo.toml
/// fn main() -> std::process::ExitCode {
///     trialnet::libtest_main(&["scenarios"])
/// }
/// ```
///
/// With `TRIALNET_BACKEND=kubernetes` they run on the cluster of the current context, and the tests are called `kubernetes::FILE`. Without a
/// local cluster in the kubeconfig they are ignored, unless `TRIALNET_REQUIRE` names `cluster`; so are those that
/// strike the cluster's machines, for which it needs several, unless it names `machines`.
///
/// A test passes when the verdict is `passed`, or what the file's `outcome` says. A scenario whose chain's program is not on this machine
/// is ignored, unless `TRIALNET_REQUIRE` names `chains`. Run folders go where `--run-dir` would put them, below `target/trialnet`.
///
/// This program is also what the networks' guards, shims and devnodes are started from, so nothing may happen before this call.
#[must_use]
pub fn libtest_main(paths: &[&str]) -> ExitCode {
    if let Some(code) = hidden::answer() {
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
    // Zero tests would be green, so what cannot be listed is a test that fails.
    let trials =
        listed().unwrap_or_else(|words| vec![Trial::test("scenarios are found", move || Err(Failed::from(words)))]);
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// The tests of one file: one, or one for each run that its `[matrix]` gives.
fn trials(file: &Path, backend: BackendKind, seed: Option<u64>) -> Vec<Trial> {
    let path = file.with_extension("").display().to_string().replace('\\', "/");
    let path = match backend {
        BackendKind::Kubernetes => format!("kubernetes::{path}"),
        BackendKind::Local | BackendKind::Memory => path,
    };
    let diagnostics = match run::load_all(file, backend, seed) {
        Ok(runs) => {
            let trial = |run: Loaded| {
                let name = match run.plan.matrix.is_empty() {
                    true => path.clone(),
                    false => format!("{path}::{}", run.plan.scenario),
                };
                let (ignored, needs) = needs(&run.plan, backend);
                let file = file.to_owned();
                Trial::test(name, move || check(&file, run))
                    .with_kind(needs)
                    .with_ignored_flag(ignored)
            };
            return runs.into_iter().map(trial).collect();
        }
        Err(diagnostics) => diagnostics.render(trialnet_scenario::Look::PLAIN),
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

/// What a run needs that not every machine has, as `needs …` or nothing, and whether it is ignored for want of it.
fn needs(plan: &Plan, backend: BackendKind) -> (bool, String) {
    if let Some(program) = missing_program(plan) {
        return (!env::requires("chains"), format!("needs {program}"));
    }
    if backend == BackendKind::Kubernetes && !has_cluster() {
        return (!env::requires("cluster"), "needs a cluster".to_owned());
    }
    // Where the cluster's machines are struck it needs several.
    if !plan.alone().is_empty() {
        return (!env::requires("machines"), "needs several machines".to_owned());
    }
    (false, String::new())
}

/// Whether the kubeconfig leads to a cluster of this machine; nothing is asked of it.
fn has_cluster() -> bool {
    static FOUND: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| provider::choose(&Kubernetes::default(), &Flags::default()).is_ok());
    *FOUND
}

/// A program of the versions that are used which is not on this machine.
fn missing_program(plan: &Plan) -> Option<String> {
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
    std::env::split_paths(&path).any(|folder| folder.join(binary).is_file())
}

/// Runs a scenario and compares with what its file says of it.
fn check(file: &Path, loaded: Loaded) -> Result<(), Failed> {
    let plan = loaded.plan.clone();
    let (report, folder) = execute(loaded)?;
    let Err(mismatch) = check_outcome(&plan, &report) else {
        return Ok(());
    };
    let logs = summary::logs(&report, &folder);
    let again = Some(summary::again(file, &report, Some(&plan)));
    let context = Context {
        plan: Some(&plan),
        folder: Some(&folder),
        again,
        logs: &logs,
    };
    let summary = summary::summary(&report, &context);
    let text = format!("{mismatch}\n{summary}");
    Err(Failed::from(anstream::adapter::strip_str(&text).to_string()))
}

fn execute(loaded: Loaded) -> Result<(Report, PathBuf), Failed> {
    let exe = std::env::current_exe().map_err(|error| format!("find this program: {error}"))?;
    let runtime = hidden::runtime().map_err(|error| format!("start a runtime: {error}"))?;
    let runs = env::target_dir().join("trialnet");
    // In a workspace this is below the package, where nobody expects what is built.
    folder::ignored(&runs).map_err(|error| format!("make {}: {error}", runs.display()))?;
    let folder = runs.join(format!("{}-{:08x}", loaded.plan.scenario, rand::random::<u32>()));
    let options = RunOptions {
        folder: Some(folder),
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
    Ok((done.report, done.folder))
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
    outcome.and_then(|outcome| differs(outcome, report)).map_or(Ok(()), Err)
}

/// The first difference between the findings and steps of a report and the scenario's `outcome`.
fn differs(outcome: &Outcome, report: &Report) -> Option<String> {
    let Outcome {
        verdict: _,
        code,
        node,
        says,
        also,
    } = outcome;
    let on_node = |finding: &Finding| node.is_none() || finding.node == *node;
    let fits = |finding: &Finding| on_node(finding) && code.as_ref().is_none_or(|code| finding.code == *code);
    let said = |finding: &Finding| fits(finding) && says.as_ref().is_none_or(|says| finding.seen.contains(says));
    if (code.is_some() || node.is_some() || says.is_some()) && !report.findings.iter().any(said) {
        let says = says.as_ref().map(|says| format!(" that says \"{says}\""));
        return Some(format!(
            "outcome: no finding with {} on {}{}",
            code.as_deref().unwrap_or("any code"),
            node.as_deref().unwrap_or("any node"),
            says.unwrap_or_default()
        ));
    }
    let also = also.as_ref()?;
    let allowed = |finding: &Finding| fits(finding) || (on_node(finding) && also.contains(&finding.code));
    if let Some(other) = report.findings.iter().find(|finding| !allowed(finding)) {
        let node = other.node.as_deref().unwrap_or("the network");
        return Some(format!("outcome: {} on {node} was found as well", other.code));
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
    fn an_outcome_may_ask_for_words_and_for_nothing_else() {
        let finding = |code, seen| {
            json!({
                "code": code, "class": "expectation-failed", "node": "a", "expected": "", "seen": seen, "since_ms": 0, "faults": [], "step": 0,
            })
        };
        let step = |index, state| json!({ "index": index, "title": "t", "state": state, "seen": "" });
        let mut report: Report = from_value(json!({
            "format": 1, "verdict": "expectation-failed", "scenario": "s", "seed": 1, "backend": "local",
            "coverage": { "compared": 1, "of": 1 }, "faults": [], "timings": {},
            "findings": [finding("first", "a panic"), finding("second", "silence")],
            "steps": [step(0, "failed"), step(1, "ok")],
        }))
        .unwrap();
        let wrong = |report: &Report, says: &str, also: Option<&[&str]>| {
            let outcome =
                json!({ "verdict": "expectation-failed", "code": "first", "node": "a", "says": says, "also": also });
            differs(&from_value(outcome).unwrap(), report).unwrap_or_default()
        };
        assert_eq!(wrong(&report, "panic", None), "");
        assert_eq!(wrong(&report, "panic", Some(&["second"])), "");
        assert!(wrong(&report, "silence", None).contains("that says"));
        assert!(wrong(&report, "panic", Some(&[])).contains("second on a"));
        report.steps[1].state = StepEnd::NotReached;
        assert!(wrong(&report, "panic", Some(&["second"])).contains("step 2"));
        report.findings[1].node = Some("b".to_owned());
        assert!(wrong(&report, "panic", Some(&["second"])).contains("second on b"));
    }
}
