//! The scenario of a run in progress, which grows by the steps that are sent to it.
//!
//! A sent step has no validator of its own. It is appended to the text of the steps that have begun, and that text is
//! compiled like any file. So a step means the same from any source, and the text replays the run.

mod preparation;
mod settings;
mod step_text;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use trialnet_model::codes::scenario as code;
use trialnet_model::files::text::normalize;
use trialnet_model::plan::sent::SentStep;
use trialnet_model::{Ms, Plan};

use self::settings::Settings;
pub use self::settings::{PreparedNodes, PreparedResource};
use self::step_text::StepText;
use crate::diag::{Diagnostics, Problem, Severity};
use crate::document::standalone::to_standalone_text;
use crate::fault_type::FaultType;
use crate::source::read_source;
use crate::{LoadedScenario, Options, load_all_text, load_with_params, raw};

/// The source names that diagnostics show for a sent step, and for a scenario that this module has changed.
const STEP_NAME: &str = "the step";
const SCENARIO_NAME: &str = "the prepared scenario";
/// The precision of the pauses between replayed steps.
const DELAY_PRECISION: Ms = Ms(100);
/// The largest valid `timeouts.run`.
const MAX_RUN_TIME: Ms = Ms::secs(24 * 60 * 60);

/// Like [`load_with_params`], but also accepts a file with nodes that no step starts.
///
/// # Errors
/// All problems in the file, if it has any others.
pub fn load_for_session(
    path: &Path,
    assignments: &crate::Assignments,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let diagnostics = match load_with_params(path, assignments, options) {
        Ok(runs) => return Ok(runs),
        Err(diagnostics) => diagnostics,
    };
    let text = read_source(path).unwrap_or_default();
    let text = to_standalone_text(&path.display().to_string(), &text, assignments).unwrap_or(text);
    let (mut settings, steps) = Settings::split(&text);
    settings.allow_more_steps();
    load_all_text(SCENARIO_NAME, &settings.join(&steps), options).map_err(|_| diagnostics)
}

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
    Ok(load_all_text(SCENARIO_NAME, &settings.join([]), options)?.swap_remove(0))
}

/// The moment at which a step is sent.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// The number of the file's steps that have begun.
    pub planned_steps: usize,
    /// The time since a step last began or ended, or else since the network became ready.
    pub idle: Ms,
    /// The IDs of the faults whose revert has been verified, or that were skipped.
    pub ended_faults: BTreeSet<String>,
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
}

/// The text of a sent step, and its place among the file's steps.
#[derive(Clone, Debug)]
struct Entry {
    text: StepText,
    planned_steps: usize,
    is_replayed: bool,
    has_failed: bool,
    /// Whether the step has failed before its action, so that later steps must not count on its effect.
    was_skipped: bool,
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
        let reject = |problem: Problem| {
            Diagnostics::new(
                STEP_NAME,
                text.body(),
                vec![Problem {
                    span: 0..text.body().len(),
                    ..problem
                }],
            )
        };
        if let Some(id) = text.id().filter(|id| self.has_id(id)) {
            let problem = Problem::new(
                code::DUPLICATE_ID,
                &(0..0),
                format!("another step of this run has the ID `{id}`"),
            );
            return Err(reject(problem.label("duplicate ID").help("choose another ID, or none")));
        }

        // The quorum analysis of a step that has begun must not block the later ones.
        let begun = self.merge_steps(position.planned_steps, |entry| {
            (!entry.was_skipped).then(|| entry.text.clone())
        });
        let mut steps: Vec<_> = begun.iter().map(StepText::without_quorum_errors).collect();
        texts.push(text.clone());
        steps.extend(texts.clone());
        let index = steps.len() - 1;
        let scenario = self.settings.with_run_timeout(MAX_RUN_TIME).join(&steps);
        let to_step = |diagnostics: &Diagnostics| quote_step(diagnostics, &scenario, text.body());
        let compiled = load_all_text(SCENARIO_NAME, &scenario, options)
            .map_err(|errors| to_step(&errors))?
            .swap_remove(0);

        let mut networks = compiled.plan.networks().iter().enumerate();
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
            .map_err(|problem| reject(*problem))?;
        Ok(Draft {
            network,
            step,
            warnings: to_step(&compiled.warnings),
            texts,
            planned_steps: position.planned_steps,
        })
    }

    /// Appends a step that the run has accepted, and returns its number among the sent steps, from 0. `is_replayed` is
    /// `false` for a step that the command of another step has sent, because a replay runs that command again.
    pub fn commit(&mut self, draft: Draft, is_replayed: bool) -> usize {
        self.plans[draft.network].add_step(&draft.step);
        for text in draft.texts {
            let omitted = self.sent.iter().filter(|entry| !entry.is_replayed);
            let needs_omitted = omitted.filter_map(|entry| entry.text.id()).any(|id| text.refers_to(id));
            self.sent.push(Entry {
                text,
                planned_steps: draft.planned_steps,
                is_replayed: is_replayed && !needs_omitted,
                has_failed: false,
                was_skipped: false,
            });
        }
        self.sent.len() - 1
    }

    /// Notes that the sent step with this number has failed: in its action if it `has_begun`, and else in its `when`.
    pub fn mark_failed(&mut self, number: usize, has_begun: bool) {
        self.sent[number].has_failed = true;
        self.sent[number].was_skipped = !has_begun;
    }

    /// Returns the text of a scenario that replays the run, which has lasted for `elapsed`. The scenario continues for
    /// `tail` after the last step.
    #[must_use]
    pub fn replay(&self, elapsed: Ms, tail: Ms) -> String {
        let limit = self.plans[0].timeouts.run + Ms::secs((elapsed + tail).0 / 1000);
        let mut steps = self.merge_steps(self.planned.len(), |entry| {
            let mut text = entry.text.clone();
            if entry.has_failed {
                text.continue_on_failure();
            }
            entry.is_replayed.then_some(text)
        });
        if tail >= DELAY_PRECISION {
            steps.push(StepText::wait(round_delay(tail)));
        }
        self.settings.with_run_timeout(limit.min(MAX_RUN_TIME)).join(&steps)
    }

    /// Returns the first `planned_steps` of the file and the sent steps that have a text, in chronological order.
    fn merge_steps(&self, planned_steps: usize, text_of: impl Fn(&Entry) -> Option<StepText>) -> Vec<StepText> {
        let mut steps = Vec::new();
        for begun in 0..=planned_steps {
            let sent = self.sent.iter().filter(|entry| entry.planned_steps == begun);
            steps.extend(sent.filter_map(&text_of));
            if begun < planned_steps {
                steps.extend(self.planned.get(begun).cloned());
            }
        }
        steps
    }

    /// Returns a `heal` step for each fault that has ended without one. Validation has only a lower bound on the
    /// elapsed time, so it would still avoid the fault's targets.
    fn heal_ended_faults(&self, position: &Position) -> Vec<StepText> {
        let begun = self.merge_steps(position.planned_steps, |entry| {
            (!entry.was_skipped).then(|| entry.text.clone())
        });
        let mut heals = Vec::new();
        for plan in &self.plans {
            for (step, fault) in plan.faults() {
                let last_repeat = plan.repeats.iter().rfind(|repeat| repeat.step == step.index);
                let has_ended = position
                    .ended_faults
                    .contains(last_repeat.map_or(&fault.id, |repeat| &repeat.fault.id));
                let is_healable =
                    step.change.is_none() && FaultType::find(&fault.keyword).is_some_and(|kind| !kind.transient);
                if has_ended && is_healable && !begun.iter().any(|text| text.heals(&fault.id)) {
                    heals.push(StepText::heal(&fault.id, plan.network_name.as_deref()));
                }
            }
        }
        heals
    }

    fn has_id(&self, id: &str) -> bool {
        let mut all = self.planned.iter().chain(self.sent.iter().map(|entry| &entry.text));
        all.any(|step| step.id() == Some(id))
    }

    /// Returns the first unused ID of the form `kill-1`, `kill-2`, …; `None` if the step needs no ID.
    fn choose_id(&self, step: &StepText) -> Option<String> {
        let stem = step.action_with_id()?.replace('_', "-");
        let mut ids = (1..=usize::MAX).map(|number| format!("{stem}-{number}"));
        ids.find(|id| !self.has_id(id))
    }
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
        repeats: compiled
            .repeats
            .iter()
            .filter(|repeat| repeat.step == index)
            .cloned()
            .collect(),
        versions,
        quorum: compiled.quorum.iter().find(|quorum| quorum.step == index).cloned(),
    }
}

/// Makes the diagnostics of `scenario` quote only `step`, with which that text ends. An error elsewhere is one that the
/// step has caused, so it points at the whole step. A warning elsewhere is dropped.
fn quote_step(diagnostics: &Diagnostics, scenario: &str, step: &str) -> Diagnostics {
    let start = scenario.trim_end().len().saturating_sub(step.len());
    let shift =
        |span: &std::ops::Range<usize>| Some(span.start.checked_sub(start)?..(span.end - start).min(step.len()));
    let mut problems = Vec::new();
    for mut problem in diagnostics.problems().iter().cloned() {
        let span = shift(&problem.span).filter(|_| problem.file.is_none());
        if span.is_none() && problem.severity == Severity::Warning {
            continue;
        }
        if problem.file.is_none() {
            problem.span = span.unwrap_or(0..step.len());
            let related = problem.related.into_iter();
            problem.related = related
                .filter_map(|(span, label)| Some((shift(&span)?, label)))
                .collect();
        }
        problems.push(problem);
    }
    Diagnostics::new(STEP_NAME, step, problems)
}
