//! Scenario files as tests: `cargo test` and nextest see one test for each file.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;

use libtest_mimic::{Arguments, Failed, Trial};
use trialnet_host::binary::find_program;
use trialnet_host::env;
use trialnet_kubernetes::provider::{self, Flags};
use trialnet_model::definition::spec::Program;
use trialnet_model::{BackendKind, Capability, Kubernetes, Plan, ScenarioPlan};
use trialnet_report::outcome::check_outcome;
use trialnet_report::run_dir;
use trialnet_report::summary::{Layout, summary};
use trialnet_report::text::strip_controls;
use trialnet_report::ui::{Color, Ui, printable};
use trialnet_run::scheduler::{Demand, MAX_RUNS, Scheduler};
use trialnet_run::{RunOptions, RunOutcome};
use trialnet_scenario::{Assignments, LoadedScenario};
use trialnet_secrets as secrets;

use crate::commands::files;
use crate::process;

/// Runs each scenario in `paths` (files and directories) as a test. Call it as the `main` of a test target. Paths are
/// relative to the working directory, which under cargo is the package root. A file with a `[matrix]` gives one test
/// per run, named `FILE::RUN`.
///
/// With `TRIALNET_BACKEND=kubernetes`, the tests run on the cluster of the current context and are named
/// `kubernetes::FILE`.
///
/// A test passes if the verdict is `passed`, or matches the file's `outcome`. It fails if its chain binary or a local
/// cluster is missing, unless `TRIALNET_SKIP` lists `chains` or `cluster`; it is then ignored. Tests that target
/// cluster nodes are ignored if that lists `multi-node`. A scenario with a `skip` is ignored, with its reason. Run
/// directories are created under `target/trialnet`.
///
/// Trialnet starts its helper processes from the test binary, so this must be the first call in `main`.
pub fn libtest_main(paths: &[&str]) -> ExitCode {
    if let Some(code) = process::run_subcommand() {
        return code;
    }
    let mut arguments = Arguments::from_args();
    // The scheduler decides how many of the threads run a network.
    arguments.test_threads.get_or_insert(MAX_RUNS);
    let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
    let list = || -> Result<Vec<Trial>, Failed> {
        let (backend, seed) = (env::backend()?, env::seed()?);
        let files::Selection { mut files, skipped, .. } = files::select(&paths)?;
        if !arguments.list && !arguments.exact {
            for (path, reason) in skipped {
                Ui::new(Color::Never).err(&format!("{}: skipped ({reason})", path.display()));
            }
        }
        // Nextest starts a process for each test, which must not validate all the other files again.
        if let (true, Some(selected)) = (arguments.exact, &arguments.filter) {
            files.retain(|file| selected.contains(&test_name(file, backend)));
        }
        Ok(files.iter().flat_map(|file| trials(file, backend, seed)).collect())
    };
    // A run with zero tests would pass, so report a listing error as a failing test.
    let trials = list().unwrap_or_else(|error| vec![Trial::test("list the scenario files", move || Err(error))]);
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the name of a scenario file's test. The tests of a `[matrix]` add the name of their run.
fn test_name(file: &Path, backend: BackendKind) -> String {
    let path = file.with_extension("").display().to_string().replace('\\', "/");
    match backend == BackendKind::default() {
        true => path,
        false => format!("{}::{path}", backend.as_str()),
    }
}

/// Returns the test of a scenario file, or one test per run if the file has a `[matrix]`.
fn trials(file: &Path, backend: BackendKind, seed: Option<u64>) -> Vec<Trial> {
    let path = test_name(file, backend);
    let cluster_file = env::var(env::CLUSTER_FILE).map(PathBuf::from);
    let inputs = trialnet_run::host_inputs(cluster_file);
    let diagnostics =
        match trialnet_scenario::load_file_with(file, &inputs, &trialnet_run::validation_options(backend, seed)) {
            Ok(runs) => {
                let trial = |run: LoadedScenario| {
                    let name = match run.plan.has_matrix() {
                        true => format!("{path}::{}", run.plan.name()),
                        false => path.clone(),
                    };
                    let (ignored, needs) = prerequisite(&run.plan, backend);
                    let file = file.to_owned();
                    Trial::test(name, move || check(&file, run))
                        .with_kind(if ignored { needs } else { String::new() })
                        .with_ignored_flag(ignored)
                };
                return runs.into_iter().map(trial).collect();
            }
            Err(diagnostics) => printable(&diagnostics.render(trialnet_scenario::RenderStyle::PLAIN)),
        };
    // A problem of the cluster file is no reason to ignore the test.
    let is_valid_alone = inputs.cluster_file.is_some() && trialnet_run::load_all(file, backend, seed).is_ok();
    let mut others = BackendKind::selectable().filter(|other| !is_valid_alone && *other != backend);
    let valid_on = others.find(|other| trialnet_run::load_all(file, *other, seed).is_ok());
    let kind = find_skip_label(file, seed).or(valid_on.map(|other| format!("needs {}", other.as_str())));
    let invalid = Trial::test(path, move || Err(Failed::from(diagnostics)));
    vec![
        invalid
            .with_ignored_flag(kind.is_some())
            .with_kind(kind.unwrap_or_default()),
    ]
}

/// Returns the label of a file whose runs are all skipped. As with `trialnet run`, it need not be valid.
fn find_skip_label(file: &Path, seed: Option<u64>) -> Option<String> {
    let text = trialnet_scenario::read_source(file).ok()?;
    let runs = trialnet_scenario::outline(file, &text, &Assignments::new(), seed)?;
    let reasons: Vec<String> = runs.into_iter().map(|run| run.skip).collect::<Option<_>>()?;
    Some(skip_label(reasons.first()?))
}

fn skip_label(reason: &str) -> String {
    format!("skipped: {}", strip_controls(reason))
}

/// Returns whether to mark a scenario's test as ignored, and a label for what this host lacks, such as
/// `needs a cluster`, or for its `skip`. The label is empty if nothing is missing.
fn prerequisite(plan: &ScenarioPlan, backend: BackendKind) -> (bool, String) {
    if let Some(reason) = &plan.first().skip {
        return (true, skip_label(reason));
    }
    if let Some(binary) = plan.networks().iter().find_map(missing_binary) {
        return (env::skips("chains"), format!("needs {binary}"));
    }
    if backend.has(Capability::Pod) && !has_cluster() {
        return (env::skips("cluster"), "needs a cluster".to_owned());
    }
    // Targeting cluster nodes requires a multi-node cluster.
    if plan
        .networks()
        .iter()
        .any(|network| !network.dedicated_nodes().is_empty())
    {
        return (env::skips("multi-node"), "needs a multi-node cluster".to_owned());
    }
    (false, String::new())
}

/// Returns whether the kubeconfig points to a local cluster, without contacting it.
fn has_cluster() -> bool {
    static FOUND: LazyLock<bool> = LazyLock::new(|| {
        provider::choose(&Kubernetes::default(), &Flags::default())
            .is_ok_and(|cluster| cluster.context != provider::IN_CLUSTER)
    });
    *FOUND
}

/// Returns a binary that the plan uses and that is neither installed on this host nor downloaded by the run.
fn missing_binary(plan: &Plan) -> Option<String> {
    let versions = trialnet_chains::chain_by_name(&plan.network.chain).plan_programs(plan);
    let mut programs = versions.into_iter().flat_map(|(_, programs)| programs).flatten();
    programs.find_map(|(_, program)| match program {
        Program::Chain {
            binary, download: None, ..
        } => binary.filter(|binary| find_program(binary, None).is_err()),
        Program::Chain { .. } | Program::Trialnet | Program::Attached => None,
    })
}

/// Runs a scenario and checks the result against its `outcome`.
fn check(file: &Path, loaded: LoadedScenario) -> Result<(), Failed> {
    let plan = secrets::mask_plan(&loaded.plan);
    let runs = env::target_dir().join("trialnet");
    // In a workspace this is inside the package, where build output is not usually git-ignored.
    run_dir::create_git_ignored(&runs)?;
    let runtime = process::runtime()?;
    let outcome = runtime.block_on(Box::pin(run_when_admitted(&loaded, &runs)))?;
    if !outcome.leftovers.is_empty() {
        return Err(format!("left behind: {}", outcome.leftovers.join("; ")).into());
    }
    check_outcome(&plan, &outcome.report).map_err(|mismatch| {
        let summary = summary(&outcome.report, &plan, file, &outcome.run_dir, Layout::FULL);
        printable(&format!("{mismatch}\n{}", anstream::adapter::strip_str(&summary))).into()
    })
}

/// Runs a scenario in a new directory below `runs`, and again alone if other tests have starved it.
async fn run_when_admitted(loaded: &LoadedScenario, runs: &Path) -> Result<RunOutcome, Failed> {
    static SCHEDULER: LazyLock<Scheduler> = LazyLock::new(|| Scheduler::new(None, Flags::default()));
    let mut demand = Demand::of(&loaded.plan);
    loop {
        let slot = SCHEDULER.admit(&loaded.plan, demand.clone()).await;
        let options = RunOptions {
            run_dir: Some(runs.join(format!("{}-{}", loaded.plan.name(), trialnet_run::run_id()))),
            ..RunOptions::new()?
        };
        let current = trialnet_run::reload_saved_states(loaded.clone());
        let outcome = trialnet_run::run(current, options, |_, event| slot.observe(event)).await?;
        if !outcome.leftovers.is_empty() || !slot.was_starved(&loaded.plan, &outcome.report) {
            return Ok(outcome);
        }
        demand.require_host_alone();
    }
}
