//! Runs one candidate, and describes its result.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use tokio_util::sync::CancellationToken;
use trialnet_model::plan::explore::{CandidateResult, Failure};
use trialnet_model::plan::inputs::GeneratedTx;
use trialnet_model::record::assertions::{GOAL, REACHED};
use trialnet_model::record::input::InputEvent;
use trialnet_model::record::{Event, Phase, Record, StepState};
use trialnet_model::verdict::Finding;
use trialnet_report::finding::{blames_chain, message_rows};
use trialnet_report::layout::LOGS;
use trialnet_report::summary::format_leftovers;
use trialnet_scenario::LoadedScenario;

use super::signature::{LastStates, id_of};
use crate::candidate::Candidate;
use crate::error::{Result, SearchError};
use crate::generate::Generator;
use crate::trial::{Admission, ScenarioRunner, Trial, admit_trial, run_trial};

/// How many bytes at the end of a log can contribute to a signature.
const LOG_END_BYTES: u64 = 4 << 20;

/// Runs the candidates of a generator.
pub struct CandidateRunner {
    /// The source of the candidates.
    pub generator: Arc<Generator>,
    /// Runs the scenario of a candidate.
    pub scenarios: Arc<dyn ScenarioRunner>,
    /// Cancelling this interrupts the runs in progress, and ends the exploration.
    pub stop: CancellationToken,
}

/// A candidate whose run may start.
pub(super) struct AdmittedCandidate {
    candidate: Candidate,
    scenario: LoadedScenario,
    admission: Box<dyn Admission>,
}

/// What the records of a run show besides its report.
#[derive(Default)]
struct Observations {
    last_states: LastStates,
    begun_steps: BTreeSet<usize>,
    triggered_steps: BTreeSet<usize>,
    transactions: Vec<GeneratedTx>,
    is_tearing_down: bool,
}

impl Observations {
    fn observe(&mut self, _run_dir: &Path, event: &Event) {
        let Event::Record(timed) = event else { return };
        // The teardown stops all nodes, which would hide their last states.
        if self.is_tearing_down {
            return;
        }
        match &timed.record {
            Record::Phase(Phase::TearingDown) => self.is_tearing_down = true,
            Record::Step {
                step,
                state: StepState::Began,
            } => {
                self.begun_steps.insert(*step);
            }
            Record::Trigger { step, event: Some(_) } => {
                self.triggered_steps.insert(*step);
            }
            Record::Input {
                event: InputEvent::Sent { tx, .. },
                ..
            } => self.transactions.push(tx.clone()),
            record => self.last_states.observe(record),
        }
    }

    /// Returns the features of the settings, of the steps that began, and of the triggers that fired.
    fn used_features(&self, candidate: &Candidate) -> BTreeSet<String> {
        let mut features = BTreeSet::new();
        for setting in &candidate.settings {
            features.extend(setting.feature.clone());
        }
        for (index, step) in candidate.steps.iter().enumerate() {
            if self.begun_steps.contains(&index) {
                features.extend(step.feature.clone());
            }
            if let Some(trigger) = &step.trigger
                && self.triggered_steps.contains(&index)
            {
                features.insert(trigger.feature.clone());
            }
        }
        features
    }
}

impl CandidateRunner {
    /// Waits until there is room for the run of a candidate. Returns `None` if the exploration is interrupted first.
    pub(super) async fn admit(&self, candidate: Candidate) -> Result<Option<AdmittedCandidate>> {
        let seed = candidate.seed;
        let scenario = self.generator.base().load(&candidate, None);
        let scenario = scenario.map_err(|reason| SearchError::InvalidCandidate { seed, reason })?;
        let Some(admission) = admit_trial(&self.scenarios, &scenario, &self.stop).await else {
            return Ok(None);
        };
        Ok(Some(AdmittedCandidate {
            candidate,
            scenario,
            admission,
        }))
    }

    /// Runs a candidate in `run_dir` as soon as there is room. Returns `None` if the run was interrupted.
    pub(super) async fn run(&self, candidate: &Candidate, run_dir: &Path) -> Result<Option<CandidateResult>> {
        match self.admit(candidate.clone()).await? {
            Some(admitted) => self.run_admitted(admitted, run_dir).await,
            None => Ok(None),
        }
    }

    /// Like [`Self::run`], for a candidate that may start at once.
    pub(super) async fn run_admitted(
        &self,
        admitted: AdmittedCandidate,
        run_dir: &Path,
    ) -> Result<Option<CandidateResult>> {
        let base = self.generator.base();
        let candidate = &admitted.candidate;
        let seed = candidate.seed;
        let trial = Trial {
            scenario: admitted.scenario,
            run_dir: run_dir.to_owned(),
            stop: self.stop.clone(),
        };
        let begun = Instant::now();
        let (outcome, observations) =
            run_trial(&self.scenarios, admitted.admission, trial, Observations::observe).await?;
        // An exploration is resumable, and would otherwise leave more behind with each candidate.
        if let Some(leftovers) = format_leftovers(&outcome.leftovers) {
            return Err(SearchError::Leftovers(leftovers));
        }
        let report = outcome.report;
        if self.stop.is_cancelled() && !blames_chain(report.verdict) {
            return Ok(None);
        }
        let mut result = CandidateResult {
            seed,
            took: begun.elapsed().into(),
            features: observations.used_features(candidate),
            goals: BTreeMap::new(),
            failure: None,
        };
        if base.plan().invariants.assertions {
            result.goals = read_goals(run_dir);
        }
        if let Some(finding) = report.findings.first() {
            result.failure = Some(self.describe_failure(candidate, finding, observations, run_dir));
        }
        Ok(Some(result))
    }

    fn describe_failure(
        &self,
        candidate: &Candidate,
        finding: &Finding,
        observations: Observations,
        run_dir: &Path,
    ) -> Failure {
        let blames_chain = blames_chain(finding.class);
        let signature = if blames_chain {
            let logs = read_log_ends(run_dir, finding.node.as_deref());
            observations.last_states.signature(finding, &logs)
        } else {
            format!("{}: {}", finding.class, finding.code)
        };
        // An `[outcome]` can expect only a failure of the chain.
        let expected = if blames_chain { Some(finding) } else { None };
        let scenario = match self.generator.base().load(candidate, expected) {
            Ok(scenario) => scenario.text,
            Err(error) => format!("# {error}"),
        };
        Failure {
            id: id_of(&signature),
            signature,
            blames_chain,
            message: describe_finding(finding),
            candidate: candidate.to_stored(),
            scenario,
            transactions: observations.transactions,
        }
    }
}

fn describe_finding(finding: &Finding) -> String {
    let mut lines = vec![match &finding.node {
        Some(node) => format!("{} on {node}", finding.code),
        None => finding.code.to_string(),
    }];
    for (label, text) in message_rows(finding) {
        lines.push(format!("{label}: {text}"));
    }
    lines.extend(finding.diagnosis.clone());
    lines.join("\n")
}

/// Returns the sorted paths of the logs in a run directory.
fn list_logs(run_dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(run_dir.join(LOGS)) else {
        return Vec::new();
    };
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns the end of each log of `node`, or of all nodes. An unreadable log is left out.
fn read_log_ends(run_dir: &Path, node: Option<&str>) -> Vec<String> {
    let mut ends = Vec::new();
    for path in list_logs(run_dir) {
        if node.is_none_or(|node| path.file_prefix() == Some(node.as_ref())) {
            ends.extend(read_log_end(&path).ok());
        }
    }
    ends
}

fn read_log_end(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_END_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(anstream::adapter::strip_str(&String::from_utf8_lossy(&bytes)).to_string())
}

/// Returns whether the run has reached each assertion that its logs mention. An unreadable log has none.
fn read_goals(run_dir: &Path) -> BTreeMap<String, bool> {
    let mut goals = BTreeMap::new();
    for path in list_logs(run_dir) {
        let Ok(file) = File::open(path) else { continue };
        for line in BufReader::new(file).split(b'\n').map_while(io::Result::ok) {
            let line = String::from_utf8_lossy(&line);
            if let Some((_, message)) = line.split_once(GOAL) {
                goals.entry(message.to_owned()).or_insert(false);
            }
            if let Some((_, message)) = line.split_once(REACHED) {
                goals.insert(message.to_owned(), true);
            }
        }
    }
    goals
}
