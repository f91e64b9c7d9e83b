//! Runs the steps of the GitHub action, and cancels them as GitHub's runner does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::RngExt as _;
use serde_json::Value;
use trialnet_kubernetes::api::Api;

use crate::kubernetes::harness::{RUN_TIMEOUT, Run};
use crate::kubernetes::opt_in::cluster;
use crate::support::{self, rng, with_hang_guards};
use crate::wait::wait_within;

/// The signals that the runner sends to a step's own process, each with how long it then waits for the exit.
const SIGNALS: [(Signal, Duration); 3] = [
    (Signal::SIGINT, Duration::from_millis(7500)),
    (Signal::SIGTERM, Duration::from_millis(2500)),
    (Signal::SIGKILL, RUN_TIMEOUT),
];
const MOMENTS: u32 = 20;
/// How many of them are counted from the start of a teardown, which is too short to be hit by chance.
const MOMENTS_IN_TEARDOWN: u32 = 4;

const CONCURRENT_JOBS: usize = 4;

const SCENARIO: &str = r#"
[network]
chain = "devnode"
groups.validator = { count = 2, power = [10, 1] }
[[steps]]
kill = { nodes = "validator-1", method = "delete" }
[[steps]]
heal = "all"
"#;

/// Returns the command of the action's step that runs `script`, for a job in `dir`.
fn step(script: &str, dir: &Path) -> Command {
    let action = Path::new(env!("CARGO_MANIFEST_DIR")).join("ci/action");
    let definition = fs::read_to_string(action.join("action.yml")).unwrap();
    let mut lines = definition.lines().filter_map(|line| line.trim().strip_prefix("run: "));
    let line = lines.find(|line| line.contains(script)).unwrap();
    // With a further command, bash does not replace itself with the script unless it is told to.
    fs::write(dir.join("step.sh"), format!("{}\nexit\n", line.trim_matches('\''))).unwrap();

    let mut command = support::isolated_command("bash".as_ref(), dir);
    match std::env::var_os("KUBECONFIG") {
        Some(path) => command.env("KUBECONFIG", path),
        None => command.env_remove("KUBECONFIG"),
    };
    let bin = support::exe().parent().unwrap().display().to_string();
    let log = fs::File::options()
        .create(true)
        .append(true)
        .open(dir.join("err"))
        .unwrap();
    command
        .args(["--noprofile", "--norc", "-eo", "pipefail", "step.sh"])
        .env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()))
        .env("GITHUB_ACTION_PATH", action)
        .env("RUNNER_TEMP", dir)
        .envs([("GITHUB_OUTPUT", "output"), ("GITHUB_STEP_SUMMARY", "summary")])
        .stdout(log.try_clone().unwrap())
        .stderr(log);
    command
}

/// A job that runs one scenario, or a suite of two.
struct Job {
    run: Run,
    is_suite: bool,
    artifact: PathBuf,
    state_dir: PathBuf,
}

impl Job {
    /// Returns as soon as the step has announced its artifact, which it does before it starts trialnet.
    async fn start(api: &Api, is_suite: bool) -> Self {
        let run = Run::start_with(api, &with_hang_guards(SCENARIO), |command, dir| {
            let text = fs::read_to_string(dir.join("scenario.toml")).unwrap();
            fs::write(dir.join("second.toml"), text.replacen("\"\n", "-b\"\n", 1)).unwrap();
            *command = step("run.sh", dir);
            let files = if is_suite {
                "scenario.toml second.toml"
            } else {
                "scenario.toml"
            };
            command.envs([("SCENARIOS", files), ("BACKEND", "kubernetes")]);
        });
        let read_output = |name: &str| {
            let outputs = fs::read_to_string(run.dir.path().join("output")).ok()?;
            outputs
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .map(PathBuf::from)
        };
        let read_both = async || read_output("run-dir=").zip(read_output("state-dir="));
        let (artifact, state_dir) = wait_within(RUN_TIMEOUT, "the step starts", read_both).await;
        Self {
            run,
            is_suite,
            artifact,
            state_dir,
        }
    }

    /// Returns the directories of the runs that have started.
    fn run_dirs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.artifact).unwrap().map(|entry| entry.unwrap().path());
        let all = entries.chain([self.artifact.clone()]);
        all.filter(|dir| dir.join("plan.json").exists()).collect()
    }

    fn is_tearing_down(&self) -> bool {
        let read = |dir: &PathBuf| fs::read_to_string(dir.join("records.jsonl")).unwrap_or_default();
        self.run_dirs().iter().any(|dir| read(dir).contains("tearing-down"))
    }

    /// Stops a reaper, so that its teardown takes as long as the test wants. `None` if none is running.
    fn pause_reaper(&self) -> Option<Pid> {
        let pid = self.run.registry_entry()?["supervisor"]["pid"].as_i64().unwrap();
        let pid = Pid::from_raw(pid.try_into().unwrap());
        kill(pid, Signal::SIGSTOP).ok().map(|()| pid)
    }

    async fn cancel(&mut self) {
        let child = &mut self.run.child;
        for (signal, limit) in SIGNALS {
            if child.try_wait().unwrap().is_some() {
                return;
            }
            kill(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
            let sent = Instant::now();
            while child.try_wait().unwrap().is_none() && sent.elapsed() < limit {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Returns the verdicts in the artifact, or else what is wrong with it.
    fn check_artifact(&self) -> Result<Vec<String>, String> {
        let read = |dir: &Path, name| fs::read_to_string(dir.join(name)).map_err(|error| format!("{name}: {error}"));
        let junit = read(&self.artifact, "junit.xml")?;
        read(&self.artifact, if self.is_suite { "index.html" } else { "report.html" })?;
        let mut verdicts = Vec::new();
        for dir in self.run_dirs() {
            read(&dir, "junit.xml")?;
            read(&dir, "report.html")?;
            let report: Value = serde_json::from_str(&read(&dir, "verdict.json")?).unwrap();
            let verdict = report["verdict"].as_str().unwrap();
            let is_in_junit = junit.contains("run/interrupted") || junit.contains("run/incomplete");
            if verdict != "passed" && !(verdict == "interrupted" && is_in_junit) {
                return Err(format!("{report:#}\n{junit}"));
            }
            verdicts.push(verdict.to_owned());
        }
        Ok(verdicts)
    }
}

/// Starts the job with this `number`, cancels it, and runs the action's last step. `random` (0 to 1) places the moment
/// within the job's share of the `duration` of a whole run. Returns the job, and what was wrong with its artifact.
async fn cancel_job(api: &Api, number: u32, random: f64, duration: Duration) -> (Job, Option<String>) {
    let mut job = Job::start(api, number % 2 == 1).await;
    let started = Instant::now();
    let slots = MOMENTS - MOMENTS_IN_TEARDOWN;
    if number >= slots {
        wait_within(RUN_TIMEOUT, "the teardown begins", async || job.is_tearing_down()).await;
        tokio::time::sleep(Duration::from_millis(500).mul_f64(random)).await;
    } else if number >= 2 {
        // The square puts more moments into the start, whose stages are short.
        let fraction = (f64::from(number - 2) + random) / f64::from(slots - 2);
        tokio::time::sleep(duration.mul_f64(fraction.powi(2))).await;
    }
    let moment = started.elapsed();
    let paused = (number % 3 == 2).then(|| job.pause_reaper()).flatten();
    job.cancel().await;
    let (step_time, checked) = (started.elapsed().saturating_sub(moment), job.check_artifact());
    if let Some(reaper) = paused {
        // Trialnet kills a reaper that does not respond.
        _ = kill(reaper, Signal::SIGCONT);
    }
    println!("{number}: at {moment:.1?} of {duration:.1?}, paused {paused:?}, took {step_time:.1?}: {checked:?}");

    let dir = job.run.dir.path();
    let mut finish = tokio::process::Command::from(step("finish.sh", dir));
    let finished = finish.env("STATE_DIR", &job.state_dir).status().await;
    assert!(finished.unwrap().success(), "{}", job.run.output());
    let summary = fs::read_to_string(dir.join("summary")).unwrap();
    assert!(summary.contains(&job.run.name), "{summary}");
    if job.state_dir.join("cancelled").exists() {
        // The runner kills what still runs after the last step.
        assert_eq!(job.run.namespaces().await, [], "{}", job.run.output());
    }
    (job, checked.err())
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_job_that_is_cancelled_at_any_moment_leaves_its_reports_and_nothing_else() {
    let (api, mut rng) = (cluster().await, rng());
    let mut whole = Job::start(&api, false).await;
    let started = Instant::now();
    let code = whole.run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(0), "{}", whole.run.output());
    let duration = started.elapsed();

    let jobs = (0..MOMENTS).map(|number| Box::pin(cancel_job(&api, number, rng.random(), duration)));
    let ended: Vec<_> = futures::stream::iter(jobs)
        .buffer_unordered(CONCURRENT_JOBS)
        .collect()
        .await;
    whole.run.assert_cleaned_up().await;
    for (job, problem) in ended {
        assert_eq!(problem, None, "{}", job.run.output());
        job.run.assert_cleaned_up().await;
    }
}
