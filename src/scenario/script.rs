//! The scenario of a run in progress, which grows by the steps that are sent to it.
//!
//! A sent step has no validator of its own. It is appended to the steps that have begun, and that scenario is compiled
//! like any other. So a step means the same from any source, and the text of the scenario replays the run. Old steps
//! that have only observed the network count as the time that they took, so a test can poll as long as it likes.

mod preparation;
mod settings;
mod step_text;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_edit::Table;
use trialnet_files::text::normalize;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::sent::SentStep;
use trialnet_model::{Action, Condition, Ms, Plan, Step, StepId};

use self::settings::Settings;
pub use self::settings::{PreparedNodes, PreparedResource};
use self::step_text::StepText;
use crate::compile::{Compiled, LoadedScenario};
use crate::diag::{Diagnostics, Problem, Severity};
use crate::error_example::add_examples;
use crate::fault_type::FaultType;
use crate::options::Options;
use crate::raw;
use crate::source::Source;

/// The source names that diagnostics show for a sent step, and for a scenario that this module has changed.
const STEP_NAME: &str = "the step";
const SCENARIO_NAME: &str = "the prepared scenario";
/// The precision of the pauses between replayed steps.
const DELAY_PRECISION: Ms = Ms(100);
/// How many steps at the end of a sequence of observations are validated again with each sent step.
const KEPT_OBSERVATIONS: usize = 4;
/// The largest valid `timeouts.run`.
const MAX_RUN_TIME: Ms = Ms::secs(24 * 60 * 60);

/// Returns the scenario of a session: the networks of `loaded` without steps, chaos or load. They are prepared for the
/// steps of `loaded`, for transactions and metrics, and for `extra`.
///
/// # Errors
/// A network cannot be prepared for an element of `extra`.
pub fn to_session(
    loaded: &LoadedScenario,
    extra: &[PreparedNodes],
    options: &Options,
) -> Result<LoadedScenario, Diagnostics> {
    let (mut settings, _) = Settings::of_run(loaded);
    for plan in loaded.plan.networks() {
        settings.prepare_session(plan, extra);
    }
    settings.join(Vec::new()).load(SCENARIO_NAME, options)
}

/// The moment at which a step is sent.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// The number of the file's steps that have begun.
    pub planned_steps: usize,
    /// The time since a step last began or ended, or else since the network became ready.
    pub idle: Ms,
    /// The time since the run began.
    pub elapsed: Ms,
    /// The IDs of the faults whose revert has been verified, or that were skipped.
    pub ended_faults: BTreeSet<StepId>,
}

/// A valid step that the run has not accepted yet.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The position of the step's network in [`trialnet_model::ScenarioPlan::networks`].
    pub network: usize,
    /// The step, for the engine.
    pub step: SentStep,
    /// The warnings about the step.
    pub warnings: Diagnostics,
    /// The step, after any steps that stand for the events since the previous one.
    texts: Vec<StepText>,
    planned_steps: usize,
    /// The time since the run began at which the pause before the step began.
    since: Ms,
}

/// The text of a sent step, and its place among the file's steps.
#[derive(Clone, Debug)]
struct Entry {
    text: StepText,
    planned_steps: usize,
    /// The step in the replay, which is written again after every step; `None` if it is not replayed.
    section: Option<String>,
    /// Whether the step has failed before its action, so that later steps must not count on its effect.
    was_skipped: bool,
    /// Whether the run has refused the step, so that the corrected step can have its ID.
    was_refused: bool,
    /// If the step only observes the network, the time since the run began at which its pause began.
    observes_since: Option<Ms>,
}

/// A step of a script, by where it comes from.
enum Origin<'a> {
    File(&'a StepText),
    Sent(&'a Entry),
}

impl<'a> Origin<'a> {
    /// Returns the step's text, unless it has failed before its action.
    fn begun_text(&self) -> Option<&'a StepText> {
        match self {
            Self::File(planned) => Some(planned),
            Self::Sent(entry) => (!entry.was_skipped).then_some(&entry.text),
        }
    }

    fn observes_since(&self) -> Option<Ms> {
        match self {
            Self::File(_) => None,
            Self::Sent(entry) => entry.observes_since,
        }
    }
}

/// The scenario of a run in progress.
#[derive(Clone, Debug)]
pub struct Script {
    settings: Settings,
    /// The steps of the file.
    planned: Vec<StepText>,
    sent: Vec<Entry>,
    /// The plan of each network, with its sent steps.
    plans: Vec<Plan>,
}

impl Script {
    /// Creates the script of a run that has not been sent any step.
    #[must_use]
    pub fn new(loaded: &LoadedScenario) -> Self {
        let (settings, planned) = Settings::of_run(loaded);
        Self {
            settings,
            planned,
            sent: Vec::new(),
            plans: loaded.plan.networks().to_vec(),
        }
    }

    /// Returns the plan of each network, with the steps that it has accepted.
    #[must_use]
    pub fn plans(&self) -> &[Plan] {
        &self.plans
    }

    /// Validates one step, written as in a file but without `[[steps]]`. If it sets no ID, it gets `id`, or else one
    /// like `kill-1` if later steps can refer to it.
    ///
    /// # Errors
    /// All problems in the step, or the reason why the running nodes cannot support it.
    pub fn compile(
        &self,
        text: &str,
        id: Option<&str>,
        position: &Position,
        options: &Options,
    ) -> Result<Draft, Diagnostics> {
        let text = &*normalize(text);
        let mut problems = Vec::new();
        if raw::parse_document(text, &mut problems).is_none() || !problems.is_empty() {
            return Err(Diagnostics::new(STEP_NAME, text, problems));
        }
        let mut text = StepText::parse(text, &self.settings.directory());
        if let Some(id) = id.map(str::to_owned).or_else(|| self.choose_id(&text)) {
            text.set_default("id", id);
        }
        let delay = round_delay(position.idle);
        let mut texts = if text.selects_targets() {
            self.heal_ended_faults(position)
        } else {
            Vec::new()
        };
        let is_delayed = delay > Ms(0) && texts.is_empty() && text.delay(delay);
        if delay > Ms(0) && !is_delayed {
            texts.insert(0, StepText::wait(delay));
        }
        if let Some(id) = text.id()
            && self.is_taken(id)
        {
            let message = format!("another step of this run has the ID `{id}`");
            let problem = Problem::new(code::DUPLICATE_ID, &(0..0), message).label("duplicate ID");
            return Err(reject_step(problem.help("choose another ID, or none"), &text));
        }

        // The quorum analysis of a step that has begun must not block the later ones.
        let mut earlier = self.earlier_tables(position);
        earlier.extend(texts.iter().map(StepText::to_table));
        let index = earlier.len();
        let compiled = self
            .compile_after(earlier, &text, options)
            .map_err(|errors| add_examples(quote_step(&errors, text.body()), Some("steps")))?;

        let mut networks = compiled.plans[0].networks().iter().enumerate();
        let owner = networks.find(|(_, plan)| plan.steps[index].remote().is_none());
        let (network, needed) = owner.expect("one network runs each step");
        let running = &self.plans[network];
        let mut step = extract_step(needed, index, running);
        if is_delayed {
            // The delay has already passed.
            step.step.when = None;
        }
        let chain = options.chains.by_name(&running.network.chain);
        preparation::check(chain, running, needed, &step, position.planned_steps)
            .map_err(|problem| reject_step(*problem, &text))?;
        let warnings = quote_step(&compiled.warnings, text.body());
        texts.push(text);
        Ok(Draft {
            network,
            step,
            warnings,
            texts,
            planned_steps: position.planned_steps,
            since: position.elapsed.since(position.idle),
        })
    }

    /// Validates the scenario that has the `earlier` steps and then `step`, whose text is a source file of its own.
    fn compile_after(&self, earlier: Vec<Table>, step: &StepText, options: &Options) -> Result<Compiled, Diagnostics> {
        let mut document = self.settings.with_run_timeout(MAX_RUN_TIME).join(earlier);
        document.push_step_keys(step.added_keys().clone());
        let source = document.source(SCENARIO_NAME);
        let mut root = document.read(&source)?;
        extend_last_step(&mut root, source.include_text(STEP_NAME, step.body()));
        document.compile(root, &source, options)
    }

    /// Appends a step that the run has accepted, and returns its number among the sent steps, from 0. `is_replayed` is
    /// `false` for a step that the command of another step has sent, because a replay runs that command again.
    pub fn commit(&mut self, draft: Draft, is_replayed: bool) -> usize {
        self.plans[draft.network].add_step(&draft.step);
        let observes_since = is_observation(&draft.step.step).then_some(draft.since);
        for text in draft.texts {
            let omitted = self
                .sent
                .iter()
                .filter(|entry| entry.section.is_none() && !entry.was_refused);
            let needs_omitted = omitted.filter_map(|entry| entry.text.id()).any(|id| text.refers_to(id));
            let mut section = None;
            if is_replayed && !needs_omitted {
                section = Some(text.to_section());
            }
            self.sent.push(Entry {
                text,
                planned_steps: draft.planned_steps,
                section,
                was_skipped: false,
                was_refused: false,
                observes_since,
            });
        }
        self.sent.len() - 1
    }

    /// Notes that the sent step with this number has failed: in its action if it `has_begun`, and else in its `when`.
    pub fn mark_failed(&mut self, number: usize, has_begun: bool) {
        let entry = &mut self.sent[number];
        entry.was_skipped = !has_begun;
        if let Some(section) = &mut entry.section {
            let mut text = entry.text.clone();
            text.continue_on_failure();
            *section = text.to_section();
        }
    }

    /// Notes that the run has refused the sent step with this number. Later steps and the replay do not have it.
    pub fn mark_refused(&mut self, number: usize) {
        let (refused, later) = self.sent[number..].split_first_mut().expect("the step was committed");
        refused.was_refused = true;
        let id = refused.text.id().map(str::to_owned);
        // Another client may have referred to the step meanwhile.
        let dependents = later
            .iter_mut()
            .filter(|entry| id.as_ref().is_some_and(|id| entry.text.refers_to(id)));
        for entry in dependents.chain([refused]) {
            entry.was_skipped = true;
            entry.section = None;
        }
    }

    /// Returns the text of a scenario that replays the run, which has lasted for `elapsed`. The scenario continues for
    /// `tail` after the last step.
    #[must_use]
    pub fn replay(&self, elapsed: Ms, tail: Ms) -> String {
        let limit = self.plans[0].timeouts.run + Ms::secs((elapsed + tail).0 / 1000);
        let settings = self.settings.with_run_timeout(limit.min(MAX_RUN_TIME));
        let mut text = settings.join(Vec::new()).to_string();
        for step in self.merge_steps(self.planned.len()) {
            match step {
                Origin::File(planned) => text += &planned.to_section(),
                Origin::Sent(entry) => text += entry.section.as_deref().unwrap_or_default(),
            }
        }
        if tail >= DELAY_PRECISION {
            text += &StepText::wait(round_delay(tail)).to_section();
        }
        text
    }

    /// Returns the steps whose action has begun at `position`, in chronological order.
    fn begun_steps(&self, position: &Position) -> Vec<&StepText> {
        let steps = self.merge_steps(position.planned_steps);
        steps.iter().filter_map(Origin::begun_text).collect()
    }

    /// Returns the steps that precede a step which is sent at `position`. In a sequence of observations, one `wait`
    /// stands for all but the last few. The quorum analysis of a step that has begun must not block the later ones.
    fn earlier_tables(&self, position: &Position) -> Vec<Table> {
        let steps = self.merge_steps(position.planned_steps);
        let mut tables = Vec::new();
        for mut sequence in
            steps.chunk_by(|one, next| one.observes_since().is_some() && next.observes_since().is_some())
        {
            if sequence.len() > KEPT_OBSERVATIONS + 1 {
                let from = sequence[0].observes_since().unwrap_or_default();
                sequence = &sequence[sequence.len() - KEPT_OBSERVATIONS..];
                let time = sequence[0].observes_since().unwrap_or_default().since(from);
                tables.push(StepText::wait(round_delay(time).max(Ms(1))).to_table());
            }
            let begun = sequence.iter().filter_map(Origin::begun_text);
            tables.extend(begun.map(StepText::to_table_without_quorum_errors));
        }
        tables
    }

    /// Returns the first `planned_steps` of the file and the steps that were sent meanwhile, in chronological order.
    fn merge_steps(&self, planned_steps: usize) -> Vec<Origin<'_>> {
        let mut steps = Vec::new();
        for begun in 0..=planned_steps {
            let sent = self.sent.iter().filter(|entry| entry.planned_steps == begun);
            steps.extend(sent.map(Origin::Sent));
            if begun < planned_steps {
                steps.extend(self.planned.get(begun).map(Origin::File));
            }
        }
        steps
    }

    /// Returns a `heal` step for each fault that has ended without one. Validation has only a lower bound on the
    /// elapsed time, so it would still avoid the fault's targets.
    fn heal_ended_faults(&self, position: &Position) -> Vec<StepText> {
        let begun = self.begun_steps(position);
        let healed: BTreeSet<&str> = begun.into_iter().flat_map(StepText::healed_faults).collect();
        let mut heals = Vec::new();
        for plan in &self.plans {
            for (step, fault) in plan.faults() {
                let last_repeat = plan.repeats_of(step.index).last();
                let has_ended = position
                    .ended_faults
                    .contains(last_repeat.map_or(&fault.id, |repeat| &repeat.fault.id));
                let is_healable =
                    step.change.is_none() && FaultType::find(&fault.keyword).is_some_and(|kind| !kind.transient);
                if has_ended && is_healable && !healed.contains(fault.id.as_str()) {
                    heals.push(StepText::heal(&fault.id, plan.network_name.as_deref()));
                }
            }
        }
        heals
    }

    /// Returns the IDs of all steps.
    fn ids(&self) -> BTreeSet<&str> {
        let all = self.planned.iter().chain(self.sent.iter().map(|entry| &entry.text));
        all.filter_map(StepText::id).collect()
    }

    /// Returns whether a step that was not refused has this ID.
    fn is_taken(&self, id: &str) -> bool {
        let accepted = self.sent.iter().filter(|entry| !entry.was_refused);
        let mut all = self.planned.iter().chain(accepted.map(|entry| &entry.text));
        all.any(|text| text.id() == Some(id))
    }

    /// Returns the first unused ID of the form `kill-1`, `kill-2`, …; `None` if the step needs no ID.
    fn choose_id(&self, step: &StepText) -> Option<String> {
        let stem = step.action_with_id()?.replace('_', "-");
        let used = self.ids();
        let mut ids = (1..=usize::MAX).map(|number| format!("{stem}-{number}"));
        ids.find(|id| !used.contains(id.as_str()))
    }
}

/// Returns whether no later step depends on `step`, except on the time that it takes.
fn is_observation(step: &Step) -> bool {
    let only_reads = match &step.action {
        // Evidence of a double sign changes a validator's power.
        Action::Expect(expect) => !matches!(expect.condition, Condition::Evidence { .. }),
        Action::Wait(_) | Action::Resource(_) => true,
        _ => false,
    };
    only_reads && step.id.is_none() && !step.background
}

fn round_delay(delay: Ms) -> Ms {
    Ms(delay.min(MAX_RUN_TIME).0 / DELAY_PRECISION.0 * DELAY_PRECISION.0)
}

/// Returns the step of `compiled` with this index, together with the parts of that plan that `running` lacks for it.
fn extract_step(compiled: &Plan, index: usize, running: &Plan) -> SentStep {
    let mut versions = compiled.versions.clone();
    versions.retain(|name, _| !running.versions.contains_key(name));
    SentStep {
        step: compiled.steps[index].clone(),
        repeats: compiled.repeats_of(index).to_vec(),
        versions,
        quorum: compiled.quorum.iter().find(|quorum| quorum.step == index).cloned(),
    }
}

/// Adds the keys in `file` to the last step of `root`, which then has the span of that file.
fn extend_last_step<'a>(root: &mut DeTable<'a>, file: &'a Source) {
    let written = raw::parse_document(file.padded_text(), &mut Vec::new()).expect("the step is valid TOML");
    let Some(DeValue::Array(steps)) = root.get_mut("steps").map(Spanned::get_mut) else {
        unreachable!("the document has steps");
    };
    let last = steps.last_mut().expect("the document has steps");
    let mut keys = last.get_ref().as_table().cloned().unwrap_or_default();
    keys.extend(written);
    *last = Spanned::new(file.spanned_text().at, DeValue::Table(keys));
}

/// Returns the diagnostics in which `problem` points at the whole `step`.
fn reject_step(mut problem: Problem, step: &StepText) -> Diagnostics {
    problem.span = 0..step.body().len();
    Diagnostics::new(STEP_NAME, step.body(), vec![problem])
}

/// Makes the `diagnostics` of a scenario quote only its last `step`. An error elsewhere in the scenario is one that the
/// step has caused, so it points at the whole step. A warning elsewhere is dropped.
fn quote_step(diagnostics: &Diagnostics, step: &str) -> Diagnostics {
    let mut problems = Vec::new();
    for mut problem in diagnostics.problems().iter().cloned() {
        match diagnostics.file_of(&problem).0 {
            STEP_NAME => problem.file = None,
            _ if problem.severity == Severity::Warning => continue,
            SCENARIO_NAME => {
                problem.file = None;
                problem.span = 0..step.len();
                problem.related.clear();
            }
            // The error is in a file that the step names, such as a manifest.
            _ => {}
        }
        problems.push(problem);
    }
    Diagnostics::new(STEP_NAME, step, problems)
}
