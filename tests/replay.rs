//! Judges a recorded run of each real-chain scenario again, so that the unit tier covers the judge with real data.
//!
//! `scenarios/NAME.toml` has two files in `fixtures/recordings`: `NAME.jsonl.gz`, the `records.jsonl` of one run, and
//! `NAME.snap`, a snapshot of the report. The plan is not stored; it is built from the scenario and the recorded seed.
//! `cargo xtask record` sets `TRIALNET_TEST_RECORD`, which makes each test run its scenario and replace the recording.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fs_err as fs;
use libtest_mimic::{Arguments, Failed, Trial};
use trialnet_judge::Judge;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Phase, Record, TimedRecord};
use trialnet_model::verdict::{Finding, Report};
use trialnet_model::{BackendKind, env};
use trialnet_report::run_dir::RECORDS;
use trialnet_scenario::{LoadedScenario, Options, RenderStyle};

const SCENARIOS: &str = "scenarios";
const RECORDINGS: &str = "fixtures/recordings";

fn main() -> ExitCode {
    let trials = trials().unwrap_or_else(|error| vec![Trial::test("scenarios are found", || Err(error))]);
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// One test for each scenario of a chain other than the devnode, named like the file without its extension.
fn trials() -> Result<Vec<Trial>, Failed> {
    let mut trials = Vec::new();
    for file in trialnet_cli::commands::files::expand(&[SCENARIOS.into()])? {
        let scenario: toml::Value = toml::from_str(&fs::read_to_string(&file)?)?;
        // A recording holds the records of a single network.
        let Some(network) = scenario.get("network") else {
            continue;
        };
        if network["chain"].as_str() != Some("devnode") {
            let name = file.with_extension("").display().to_string();
            trials.push(Trial::test(name, move || replay(&file)));
        }
    }
    Ok(trials)
}

fn replay(scenario: &Path) -> Result<(), Failed> {
    let name = scenario.strip_prefix(SCENARIOS)?.with_extension("");
    let recording = Path::new(RECORDINGS).join(format!("{}.jsonl.gz", name.display()));
    if env::var("TRIALNET_TEST_RECORD").is_some() {
        record(scenario, &recording)?;
    }
    let report = decompress(&recording).and_then(|records| judge(scenario, &records));
    let report = report.map_err(|error| {
        format!(
            "{}\nhelp: if the scenario is new or has changed, run `cargo xtask record {}`",
            error.message().unwrap_or_default(),
            name.display()
        )
    })?;

    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(std::path::absolute(recording.with_file_name(""))?);
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    let snapshot = name.file_name().unwrap_or_default().display().to_string();
    let summary = summarize(&report)?;
    settings.bind(|| insta::assert_snapshot!(snapshot, summary));
    Ok(())
}

/// Loads the run that is recorded: of a `[matrix]`, the first.
fn load_first_run(scenario: &Path, backend: BackendKind, seed: Option<u64>) -> Result<LoadedScenario, Failed> {
    Ok(trialnet_scenario::load_all(scenario, &Options { seed, backend })
        .map_err(|errors| errors.render(RenderStyle::PLAIN))?
        .remove(0))
}

/// Judges `records` and checks the report against the scenario's `outcome`.
fn judge(scenario: &Path, records: &str) -> Result<Report, Failed> {
    let records: Vec<TimedRecord> = records.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let Some(&Record::Begin { seed, backend, .. }) = records.first().map(|first| &first.record) else {
        return Err("the recording does not start with a `begin` record".into());
    };
    let loaded = load_first_run(scenario, backend, Some(seed))?;
    let mut judge = Judge::new(loaded.plan.first());
    for record in &records {
        judge.feed(record);
    }
    let report = judge.report();
    // A recording from before the closing audit cannot prove a pass. It must still lack nothing but evidence.
    let has_phase = |phase| records.iter().any(|timed| timed.record == Record::Phase(phase));
    let predates_audit = has_phase(Phase::Settling) && !has_phase(Phase::Auditing);
    let lacks_records = |finding: &Finding| {
        matches!(
            finding.code,
            FindingCode::EvidenceNotEvaluated | FindingCode::EvidenceFaultEnded
        )
    };
    if predates_audit && loaded.plan.outcome().is_none() && report.findings.iter().all(lacks_records) {
        return Ok(report);
    }
    match trialnet_report::outcome::check_outcome(&loaded.plan, &report) {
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

/// Runs a scenario and stores its records. A run with an unexpected outcome leaves the old recording in place.
fn record(scenario: &Path, recording: &Path) -> Result<(), Failed> {
    let local = load_first_run(scenario, BackendKind::Local, None);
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
        .args(local.map(|run| format!("--only={}", run.plan.name())))
        .arg("--dir")
        .arg(dir.path().join("run"))
        .env(env::STATE_DIR, dir.path().join("state"))
        .output()?;
    let records = fs::read_to_string(dir.path().join("run").join(RECORDS))
        .map_err(|error| format!("{error}\n{}", String::from_utf8_lossy(&output.stderr)))?;
    let records = redact_paths(records, dir.path())?;
    judge(scenario, &records)?;

    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(records.as_bytes())?;
    fs::create_dir_all(recording.with_file_name(""))?;
    Ok(fs::write(recording, encoder.finish()?)?)
}

/// Replaces this host's directories, which appear in log lines and probe details, with placeholders.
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
