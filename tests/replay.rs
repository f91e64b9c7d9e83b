//! Judges a recorded run of each real-chain scenario again, so that the unit tier covers the judge with real data.
//!
//! `scenarios/NAME.toml` has two files in `fixtures/recordings`: `NAME.jsonl.gz` has the plan of one run in its first
//! line, followed by its `records.jsonl`, and `NAME.snap` is a snapshot of the report. A recording therefore stays
//! valid when its scenario is edited.
//!
//! `cargo xtask record` sets `TRIALNET_TEST_RECORD`, which makes each test run its scenario and replace the recording.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fs_err as fs;
use libtest_mimic::{Arguments, Failed, Trial};
use trialnet_host::env;
use trialnet_judge::Judge;
use trialnet_model::verdict::Report;
use trialnet_model::{BackendKind, Plan};
use trialnet_report::layout::{PLAN, RECORDS};
use trialnet_scenario::Options;

const SCENARIOS: &str = "scenarios";
const RECORDINGS: &str = "fixtures/recordings";
/// The flag of `ci/time-tests.sh`, which libtest has and `libtest_mimic` does not.
const REPORT_TIME: &str = "--report-time";

fn main() -> ExitCode {
    let trials = trials().unwrap_or_else(|error| vec![Trial::test("scenarios are found", || Err(error))]);
    let arguments = Arguments::from_iter(std::env::args().filter(|argument| argument != REPORT_TIME));
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// One test for each recording, named like its scenario without the extension. While recording, every scenario of a
/// single network other than the devnode has a test.
fn trials() -> Result<Vec<Trial>, Failed> {
    let mut trials = Vec::new();
    for file in trialnet_cli::commands::files::select(&[SCENARIOS.into()])?.files {
        let scenario: toml::Value = toml::from_str(&fs::read_to_string(&file)?)?;
        let is_real_chain = |network: &toml::Value| network["chain"].as_str() != Some("devnode");
        let is_recordable = is_recording() && scenario.get("network").is_some_and(is_real_chain);
        if is_recordable || recording_path(&file)?.is_file() {
            let name = file.with_extension("").display().to_string();
            trials.push(Trial::test(name.clone(), move || report_time(&name, || replay(&file))));
        }
    }
    Ok(trials)
}

#[expect(clippy::print_stdout, reason = "the harness does not print times")]
fn report_time(name: &str, test: impl FnOnce() -> Result<(), Failed>) -> Result<(), Failed> {
    let began = Instant::now();
    test()?;
    if std::env::args().any(|argument| argument == REPORT_TIME) {
        println!("\ntest {name} ... ok <{:.3}s>", began.elapsed().as_secs_f64());
    }
    Ok(())
}

fn is_recording() -> bool {
    env::var("TRIALNET_TEST_RECORD").is_some()
}

fn recording_path(scenario: &Path) -> Result<PathBuf, Failed> {
    let name = scenario.strip_prefix(SCENARIOS)?.with_extension("");
    Ok(Path::new(RECORDINGS).join(format!("{}.jsonl.gz", name.display())))
}

fn replay(scenario: &Path) -> Result<(), Failed> {
    let recording = recording_path(scenario)?;
    if is_recording() {
        record(scenario, &recording)?;
    }
    let report = judge(&decompress(&recording)?)?;

    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(std::path::absolute(recording.with_file_name(""))?);
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    let snapshot = scenario.file_stem().unwrap_or_default().display().to_string();
    let summary = summarize(&report)?;
    settings.bind(|| insta::assert_snapshot!(snapshot, summary));
    Ok(())
}

/// Judges a recording, and checks the report against the `outcome` of its plan.
fn judge(recording: &str) -> Result<Report, Failed> {
    let mut lines = recording.lines();
    let plan: Plan = serde_json::from_str(lines.next().ok_or("the recording is empty")?)?;
    let mut judge = Judge::new(&plan);
    for line in lines {
        judge.feed(&serde_json::from_str(line)?);
    }
    let report = judge.report();
    match trialnet_report::outcome::check_outcome(&plan.into(), &report) {
        Ok(()) => Ok(report),
        Err(mismatch) => Err(format!("{mismatch}\n{:#?}", report.findings).into()),
    }
}

/// The decisions in a report, without its messages: rewording a message must not change a snapshot.
fn summarize(report: &Report) -> Result<String, Failed> {
    let millis = |time: Option<i64>| time.map_or_else(|| "-".to_owned(), |time| format!("{time} ms"));
    let mut text = format!("verdict: {}\n", report.verdict);
    let coverage = report.coverage;
    writeln!(text, "heights compared: {} of {}", coverage.compared, coverage.total)?;
    writeln!(text, "application states compared: {}", coverage.app_states)?;
    for step in &report.steps {
        writeln!(
            text,
            "step {}: {:?} at {}",
            step.index + 1,
            step.state,
            millis(step.ended_ms)
        )?;
    }
    for fault in &report.faults {
        let recovery = millis(fault.recovery_ms.map(i64::try_from).transpose()?);
        let (id, targets, blocks) = (&fault.id, &fault.targets, fault.blocks.unwrap_or(0));
        writeln!(text, "fault {id} on {targets:?}: {blocks} blocks, recovery {recovery}")?;
    }
    for finding in &report.findings {
        let node = finding.node.as_deref().unwrap_or("the network");
        writeln!(text, "finding {} on {node} since {} ms", finding.code, finding.since_ms)?;
    }
    Ok(text)
}

/// Runs a scenario, or the first run of its `[matrix]`, and stores the plan and the records. A run with an unexpected
/// outcome leaves the old recording in place.
fn record(scenario: &Path, recording: &Path) -> Result<(), Failed> {
    let options = Options {
        seed: None,
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let local = trialnet_scenario::load_all(scenario, &options);
    let backend: &[&str] = if local.is_ok() {
        &["--backend", "local"]
    } else {
        let context = env::var("TRIALNET_TEST_CONTEXT")
            .ok_or("this scenario needs a cluster; set TRIALNET_TEST_CONTEXT (see CONTRIBUTING.md)")?;
        &["--backend", "kubernetes", &format!("--context={context}")]
    };
    let dir = tempfile::tempdir()?;
    let output = Command::new(env!("CARGO_BIN_EXE_trialnet"))
        .arg("run")
        .arg(scenario)
        .args(backend)
        .args(local.map(|runs| format!("--only={}", runs[0].plan.name())))
        .arg("--dir")
        .arg(dir.path().join("run"))
        .env(env::STATE_DIR, dir.path().join("state"))
        .output()?;
    let records = fs::read_to_string(dir.path().join("run").join(RECORDS))
        .map_err(|error| format!("{error}\n{}", String::from_utf8_lossy(&output.stderr)))?;
    let plan: serde_json::Value = serde_json::from_str(&fs::read_to_string(dir.path().join("run").join(PLAN))?)?;
    let text = redact_paths(format!("{plan}\n{records}"), dir.path())?;
    judge(&text)?;

    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(text.as_bytes())?;
    fs::create_dir_all(recording.with_file_name(""))?;
    Ok(fs::write(recording, encoder.finish()?)?)
}

/// Replaces this host's directories, which appear in the plan, in log lines and in probe details, with placeholders.
fn redact_paths(records: String, run_dir: &Path) -> Result<String, Failed> {
    let home = env::var("HOME").map(PathBuf::from);
    let dirs = [
        (Some(run_dir.to_owned()), "[RUN]/"),
        (Some(std::env::current_dir()?), "[REPOSITORY]/"),
        (home, "[HOME]/"),
    ];
    Ok(dirs.into_iter().fold(records, |records, (dir, placeholder)| match dir {
        Some(dir) => records.replace(&format!("{}/", dir.display()), placeholder),
        None => records,
    }))
}

fn decompress(recording: &Path) -> Result<String, Failed> {
    let mut records = String::new();
    GzDecoder::new(fs::File::open(recording)?).read_to_string(&mut records)?;
    Ok(records)
}
