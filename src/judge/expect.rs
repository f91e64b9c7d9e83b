//! The checks of `expect`, `run` and `expect.resource` steps.
//!
//! A [`Source`](window::Source) turns records into timestamped observations, and `window` judges those of every source
//! by the same rules. Only `halt`, `recovery` and the goals of a load have rules of their own.

mod attempts;
mod balances;
mod checked_nodes;
mod conditions;
pub(crate) mod define;
pub(crate) mod halts;
mod load_goals;
mod metrics;
mod periods;
pub(crate) mod progress;
mod readings;
mod rule;
mod series;
mod service;
pub(crate) mod step_text;
mod whole_load;
pub(crate) mod window;

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::load::LoadGoal;
use trialnet_model::record::{Phase, Record, StepState};
use trialnet_model::verdict::{Class, MandatoryCheck};
use trialnet_model::{Action, Condition, Ms, Window};

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::excuses::Excuse;
use crate::expect::attempts::Attempts;
use crate::expect::checked_nodes::forbids_line;
use crate::expect::conditions::NodeCondition;
use crate::expect::halts::{HaltRule, RecoveryRule};
use crate::expect::load_goals::LoadRule;
use crate::expect::rule::{Decision, Rule};
use crate::expect::service::ServiceResponses;
use crate::expect::step_text::unfinished_step_draft;
use crate::expect::whole_load::WholeLoadRule;
use crate::expect::window::Evaluator;
use crate::ledger::{Evaluation, Ledger, Subject};
use crate::obligations::{Obligation, Obligations, whole_network};
use crate::view::View;
use crate::view::declared_quorum::expects_no_quorum;

/// The current outcome of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// The step is not decided yet. Holds the latest observation. A `never` expectation stays pending until the
    /// teardown.
    Pending(String),
    /// The step succeeded. Holds what was observed.
    Met(String),
    /// The step failed, and a finding refers to it. Holds what was observed.
    Failed(String),
    /// The step can be judged neither a success nor a failure. Holds the reason.
    Inconclusive(String),
}

/// Returns the rule that decides a step which has begun; `None` if the step expects nothing.
fn rule_of(view: &View, step: usize) -> Option<Box<dyn Rule>> {
    let began = view.steps.get(step)?.began()?;
    Some(match &view.run.plan().steps[step].action {
        Action::Expect(expect) => match (&expect.condition, expect.window) {
            (Condition::Halt { of }, window) => Box::new(HaltRule::new(view, of, began, window)),
            (Condition::Recovery { of }, window) => Box::new(RecoveryRule::new(of, began, window)),
            (Condition::Load { of, goal }, window) => match (*goal, window) {
                (LoadGoal::Committed(_), Window::Within(time)) => Box::new(WholeLoadRule::new(of, *goal, began, time)),
                (_, Window::Within(time)) => Box::new(LoadRule::within(view, of, *goal, began, time)),
                (_, Window::For(time)) => Box::new(LoadRule::new(of, *goal, began, time)),
                (_, Window::Now | Window::Never) => Box::new(WholeLoadRule::new(of, *goal, began, Ms(0))),
            },
            (Condition::Packet { state, .. }, window) => Box::new(Evaluator::new(
                Attempts::of_packet(step, expect, *state),
                step,
                began,
                window,
            )),
            (condition @ Condition::ServiceResponse(..), window) => Box::new(Evaluator::new(
                ServiceResponses::new(step, condition),
                step,
                began,
                window,
            )),
            (_, window) => Box::new(Evaluator::new(NodeCondition::new(step, expect), step, began, window)),
        },
        Action::Run(run) => Box::new(Evaluator::new(Attempts::of_command(step, run), step, began, run.window)),
        Action::Resource(check) => Box::new(Evaluator::new(
            Attempts::of_field(step, check),
            step,
            began,
            check.window,
        )),
        _ => return None,
    })
}

#[derive(Clone, Debug)]
struct Decided {
    at: Ms,
    check: CheckId,
    outcome: StepOutcome,
    /// The description of the condition, with its templates rendered.
    condition: String,
    /// The subjects on which the expectation was met; empty if it has a finding.
    subjects: Vec<Subject>,
}

/// The expectations that have begun, by step index.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expectations {
    open: BTreeMap<usize, Box<dyn Rule>>,
    decided: BTreeMap<usize, Decided>,
}

impl Check for Expectations {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::Step {
                step,
                state: StepState::Began,
            } if !self.decided.contains_key(step) && !self.open.contains_key(step) => {
                if let Some(rule) = rule_of(view, *step) {
                    self.open.insert(*step, rule);
                }
            }
            // The engine could not run the step, which `steps` reports.
            Record::Step {
                step,
                state: StepState::Failed { .. },
            } => {
                self.open.remove(step);
            }
            // These are frequent, and no expectation reads them.
            Record::Headers { .. } | Record::AppState { .. } => return,
            _ => {}
        }
        if view.run.infra_lost() {
            return;
        }
        // The record that begins the teardown still goes to every rule, because it ends a `never` window.
        let closes = *record == Record::Phase(Phase::TearingDown) && view.run.closed() == Some(view.run.now());
        let is_teardown = view.run.closed().is_some() && !closes;
        for (&step, rule) in &mut self.open {
            // A node may still write a forbidden line while it shuts down.
            if is_teardown && !view.run.expectation(step).is_some_and(forbids_line) {
                continue;
            }
            if let Some(decision) = rule.evaluate(view, record, ledger.findings()) {
                self.decided
                    .insert(step, conclude(view, step, rule.as_ref(), decision, ledger));
            }
        }
        self.open.retain(|step, _| !self.decided.contains_key(step));
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn deadlines(&self, view: &View, _: &Ledger) -> Vec<Ms> {
        self.open.values().flat_map(|rule| rule.deadlines(view)).collect()
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let steps = &view.run.plan().steps;
        let mut all = Vec::new();
        for (&step, decided) in &self.decided {
            // The obligation of a step with `fails_with` is its failure.
            if steps[step].fails_with.is_some() {
                continue;
            }
            // Under a fault that did not work, the list stays empty, which leaves the check unchecked.
            let mut list = Vec::new();
            if self.find_failed_fault(view, step).is_none() {
                list.extend(decided.subjects.iter().map(|subject| (*subject, Obligation::Evaluated)));
            }
            all.push(Obligations::new(decided.check, list));
        }
        for (&step, rule) in &self.open {
            let (code, _) = rule.define();
            let missing = vec![unfinished_step_draft(view, &steps[step])];
            all.push(Obligations::new(
                CheckId::Expectation(step, code.as_str()),
                whole_network(missing),
            ));
        }
        all.extend(self.require_activity(view));
        all
    }
}

impl Expectations {
    /// Returns the outcome of a step; `None` if it has no expectation that has begun.
    pub(crate) fn outcome(&self, view: &View, step: usize) -> Option<StepOutcome> {
        let outcome = match (self.decided.get(&step), self.open.get(&step)) {
            (Some(decided), _) => decided.outcome.clone(),
            (None, Some(_)) if view.run.infra_lost() => {
                StepOutcome::Inconclusive("the infrastructure that ran the nodes is gone".to_owned())
            }
            (None, Some(rule)) => StepOutcome::Pending(rule.describe(view)),
            (None, None) => return None,
        };
        if let Some(excuse) = self.find_failed_fault(view, step) {
            return Some(StepOutcome::Inconclusive(excuse.description));
        }
        Some(outcome)
    }

    /// Returns the indices of the steps whose expectation has begun, and is not decided yet.
    pub(crate) fn open_steps(&self) -> impl Iterator<Item = usize> {
        self.open.keys().copied()
    }

    /// Describes what a step has tested, if the description has templates before the engine has rendered them.
    pub(crate) fn rendered(&self, view: &View, step: usize) -> Option<String> {
        let rendered = match self.decided.get(&step) {
            Some(decided) => decided.condition.clone(),
            None => self.open.get(&step)?.define().1,
        };
        let (_, planned) = rule_of(view, step)?.define();
        (planned != rendered && (planned.contains("{{") || planned.contains("{%"))).then_some(rendered)
    }

    pub(crate) fn decided_at(&self, step: usize) -> Option<Ms> {
        self.decided.get(&step).map(|decided| decided.at)
    }

    pub(crate) fn awaits_final_readings(&self, view: &View) -> bool {
        self.open.values().any(|rule| rule.awaits_final_reading(view))
    }

    /// Returns a fault that did not work as declared during `step`. Even an expectation that was met is then invalid.
    fn find_failed_fault(&self, view: &View, step: usize) -> Option<Excuse> {
        let until = self.decided_at(step).or(view.run.closed()).unwrap_or(view.run.now());
        let mut failed = view.faults.invalid().filter_map(|fault| Excuse::of_fault(view, fault));
        failed.find(|excuse| excuse.overlaps(view.steps.began(&view.run, step), until))
    }

    /// Returns an unchecked obligation for a run in which nothing has happened that could have failed.
    fn require_activity(&self, view: &View) -> Option<Obligations> {
        // Other checks report a network that never became ready, or never responded.
        let ready = view.run.ready()?;
        if view.nodes.iter().all(|node| node.polls().last().is_none()) {
            return None;
        }
        let is_any_met = self
            .decided
            .values()
            .any(|decided| matches!(decided.outcome, StepOutcome::Met(_)));
        if is_any_met || view.chain.quorum_height() > view.run.ready_height() {
            return None;
        }
        let expected = "at least one expectation is met or one block is committed";
        let observed = format!(
            "no expectation was met and no block was committed; {}",
            view.nodes.describe_heights()
        );
        let draft = DraftFinding::new(FindingCode::EvidenceNoProgress, ready, expected, observed)
            .at_height(view.chain.quorum_height());
        Some(Obligations::new(
            CheckId::Mandatory(MandatoryCheck::Progress),
            whole_network(vec![draft]),
        ))
    }
}

/// Whether `step` expects a halt, although its nodes have had a quorum ever since it began. That happens if a fault
/// expires early. A chain that stalls then must not pass.
fn is_unexplained_halt(view: &View, step: usize) -> bool {
    let planned = &view.run.plan().steps[step];
    if !expects_no_quorum(planned)
        || planned.overrules_quorum()
        || view.chain.net().consensus == ConsensusModel::Unknown
    {
        return false;
    }
    let liveness = view.quorum.liveness();
    let quorum_since = match planned.expected_halt() {
        Some(_) => liveness.live_since,
        None => liveness.finalizing_since,
    };
    let is_connected = match view.run.expectation(step).and_then(|expect| expect.nodes.as_ref()) {
        Some(names) => view
            .nodes
            .ids_of(names)
            .iter()
            .any(|node| view.quorum.is_connected(*node)),
        None => true,
    };
    is_connected && quorum_since.is_some_and(|since| since <= view.steps.began(&view.run, step))
}

/// Writes a decision to the ledger, and returns the step's outcome.
fn conclude(view: &View, step: usize, rule: &dyn Rule, decision: Decision, ledger: &mut Ledger) -> Decided {
    let (code, condition) = rule.define();
    let observed = rule.describe(view);
    let began = view.steps.began(&view.run, step);
    let check = CheckId::Expectation(step, code.as_str());
    let at = view.run.now();
    let draft = match decision {
        Decision::Met if is_unexplained_halt(view, step) => {
            let expected = format!("the faults leave no quorum while the expectation is checked ({condition})");
            let observed = format!("a quorum was online throughout, so no fault explains the halt; {observed}");
            DraftFinding::new(FindingCode::EvidenceFaultEnded, began, expected, observed)
        }
        Decision::Met => {
            let mut subjects = rule.subjects(view);
            if subjects.is_empty() {
                subjects.push(None);
            }
            for subject in &subjects {
                ledger.record(view, check, *subject, Evaluation::Fine);
            }
            return Decided {
                at,
                check,
                outcome: StepOutcome::Met(observed),
                condition,
                subjects,
            };
        }
        Decision::Failed { node, when, symptom } => {
            let height = match node {
                // A command or a Kubernetes object has no height.
                _ if !view.run.is_expect(step) => None,
                Some(node) => view.nodes[node].height(),
                None => Some(view.chain.quorum_height()),
            };
            let draft = DraftFinding::new(code, began, format!("{condition} {when}").trim_end(), &observed);
            draft.on_node(node).at_height(height).with_symptom(symptom)
        }
        Decision::Unobserved(node, reason) => {
            let expected = format!("enough observations to check the expectation ({condition})");
            DraftFinding::new(
                FindingCode::EvidenceNotEvaluated,
                began,
                expected,
                format!("{reason}; {observed}"),
            )
            .on_node(node)
        }
        Decision::Disconnected(node) => {
            let expected = format!("a connection from trialnet to the node, to check the expectation ({condition})");
            DraftFinding::new(FindingCode::Infra(InfraCode::PortForward), began, expected, &observed).on_node(node)
        }
        Decision::Other(draft) => *draft,
    };
    let outcome = match ledger.report_for_step(view, check, draft.clone().in_step(step)) {
        Some(excuse) => StepOutcome::Inconclusive(format!("{}; {observed}", excuse.description)),
        None if draft.class < Class::Infrastructure => StepOutcome::Failed(observed),
        None => StepOutcome::Inconclusive(draft.observed),
    };
    Decided {
        at,
        check,
        outcome,
        condition,
        subjects: Vec::new(),
    }
}
