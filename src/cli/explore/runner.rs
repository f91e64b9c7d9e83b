//! Runs one candidate, and describes its result.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use itertools::Itertools as _;
use trialnet_model::plan::explore::{Candidate, CandidateResult, Failure};
use trialnet_model::plan::inputs::GeneratedTx;
use trialnet_model::record::assertions::{GOAL, REACHED};
use trialnet_model::record::input::InputEvent;
use trialnet_model::record::{Event, Phase, Record, StepState};
use trialnet_model::verdict::Finding;
use trialnet_report::exit;
use trialnet_report::finding::{blames_chain, message_rows};
use trialnet_report::run_dir::LOGS;
use trialnet_report::summary::format_leftovers;
use trialnet_scenario::explore::Generator;

use super::signature::{LastStates, id_of};
use crate::error::{CommandError, Result};
use crate::run::RunOptions;
use crate::shrink::trials::run_trial;

/// How many bytes at the end of a log can contribute to a signature.
const LOG_END_BYTES: u64 = 4 << 20;

pub(crate) struct Runner {
    pub(crate) generator: Arc<Generator>,
    pub(crate) options: RunOptions,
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
        match &timed.record {
            _ if self.is_tearing_down => {}
            Record::Phase(Phase::TearingDown) => self.is_tearing_down = true,
            Record::Step {
                step,
                state: StepState::Began,
            } => _ = self.begun_steps.insert(*step),
            Record::Trigger { step, event: Some(_) } => _ = self.triggered_steps.insert(*step),
            Record::Input {
                event: InputEvent::Sent { tx, .. },
                ..
            } => self.transactions.push(tx.clone()),
            record => self.last_states.observe(record),
        }
    }

    fn used_features(&self, candidate: &Candidate) -> BTreeSet<String> {
        let settings = candidate.settings.iter().filter_map(|setting| setting.feature.clone());
        let actions = self
            .begun_steps
            .iter()
            .filter_map(|step| candidate.steps.get(*step)?.feature.clone());
        let triggers = self
            .triggered_steps
            .iter()
            .filter_map(|step| Some(candidate.steps.get(*step)?.trigger.clone()?.0));
        settings.chain(actions).chain(triggers).collect()
    }
}

impl Runner {
    pub(super) fn is_cancelled(&self) -> bool {
        self.options.cancel.stop.is_cancelled()
    }

    /// Runs a candidate in `run_dir`. Returns `None` if the run was interrupted.
    pub(super) async fn run(&self, candidate: &Candidate, run_dir: &Path) -> Result<Option<CandidateResult>> {
        let base = self.generator.base();
        let scenario = base.load(candidate, None).map_err(|reason| {
            CommandError::new(
                exit::SCENARIO_INVALID,
                format!("the candidate {} is invalid: {reason}", candidate.seed),
            )
            .with_help("if a file of the base has changed, restore it and resume")
        })?;
        let options = RunOptions {
            run_dir: Some(run_dir.to_owned()),
            ..self.options.clone()
        };
        let begun = Instant::now();
        let (outcome, observations) = run_trial(scenario, options, Observations::observe).await?;
        // An exploration is resumable, and would otherwise leave more behind with each candidate.
        if let Some(leftovers) = format_leftovers(&outcome.leftovers) {
            return Err(CommandError::new(exit::INFRASTRUCTURE, leftovers));
        }
        let report = outcome.report;
        if self.is_cancelled() && !blames_chain(report.verdict) {
            return Ok(None);
        }
        let to_failure = |finding| self.describe_failure(candidate, finding, &observations, run_dir);
        Ok(Some(CandidateResult {
            seed: candidate.seed,
            took: begun.elapsed().into(),
            features: observations.used_features(candidate),
            goals: if base.plan().invariants.assertions {
                read_goals(run_dir)
            } else {
                BTreeMap::new()
            },
            failure: report.findings.first().map(to_failure),
        }))
    }

    fn describe_failure(
        &self,
        candidate: &Candidate,
        finding: &Finding,
        observations: &Observations,
        run_dir: &Path,
    ) -> Failure {
        let blames_chain = blames_chain(finding.class);
        let signature = match blames_chain {
            true => observations
                .last_states
                .signature(finding, &read_log_ends(run_dir, finding.node.as_deref())),
            false => format!("{}: {}", finding.class, finding.code),
        };
        let subject = [finding.code.to_string()]
            .into_iter()
            .chain(finding.node.clone())
            .join(" on ");
        let rows = message_rows(finding)
            .into_iter()
            .map(|(label, text)| format!("{label}: {text}"));
        let scenario = self.generator.base().load(candidate, blames_chain.then_some(finding));
        Failure {
            id: id_of(&signature),
            signature,
            blames_chain,
            message: [subject]
                .into_iter()
                .chain(rows)
                .chain(finding.diagnosis.clone())
                .join("\n"),
            candidate: candidate.clone(),
            scenario: scenario.map_or_else(|error| format!("# {error}"), |scenario| scenario.text),
            transactions: observations.transactions.clone(),
        }
    }
}

/// Returns the end of each log of `node`, or of all nodes. An unreadable log is left out.
fn read_log_ends(run_dir: &Path, node: Option<&str>) -> Vec<String> {
    let entries = std::fs::read_dir(run_dir.join(LOGS)).into_iter().flatten().flatten();
    let is_wanted = |name: &str| node.is_none_or(|node| name.split('.').next() == Some(node));
    let paths = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    let read_end = |path| {
        let (mut file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_END_BYTES)))?;
        file.read_to_end(&mut bytes)?;
        std::io::Result::Ok(anstream::adapter::strip_str(&String::from_utf8_lossy(&bytes)).to_string())
    };
    paths.map(|entry| entry.path()).sorted().flat_map(read_end).collect()
}

/// Returns whether the run has reached each assertion that its logs mention. An unreadable log has none.
fn read_goals(run_dir: &Path) -> BTreeMap<String, bool> {
    let entries = std::fs::read_dir(run_dir.join(LOGS)).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| std::fs::File::open(entry.path()).ok());
    let mut goals = BTreeMap::new();
    for line in files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(std::io::Result::ok)) {
        for prefix in [GOAL, REACHED] {
            if let Some((_, message)) = String::from_utf8_lossy(&line).split_once(prefix) {
                *goals.entry(message.to_owned()).or_default() |= prefix == REACHED;
            }
        }
    }
    goals
}
