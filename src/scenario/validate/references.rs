//! Step IDs, and the references from one step to another.

use std::collections::BTreeMap;

use trialnet_model::codes::scenario as code;

use super::Checker;
use super::steps::ACTIONS;
use crate::diag::{Problem, Span, did_you_mean};
use crate::fault_type::FaultType;
use crate::raw::{self, At, OptionalKey as _};

/// A step with an ID by which other steps can refer to it.
#[derive(Clone, Debug)]
pub(super) struct NamedStep {
    pub(super) id: String,
    /// The byte range of the step's `id` value, or of its action key if the step has no `id`.
    pub(super) at: Span,
    pub(super) index: usize,
    /// The TOML key of the step's action, such as `kill` or `expect`.
    pub(super) action: String,
    pub(super) background: bool,
    /// Whether the step is a `never` expectation, which lasts until the end of the run.
    pub(super) never: bool,
}

/// The kind of step that a reference must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefKind {
    Fault,
    /// A step that can halt the chain: a fault or a validator set change.
    HaltCause,
    /// A fault that stays active after its step, so that a `heal` step can end it.
    Healable,
    Tx,
    Background,
    /// An `upgrade` step with `background = true`.
    BackgroundUpgrade,
    /// An `upgrade` step, with or without `background = true`.
    AnyUpgrade,
    Snapshot,
}

impl Checker<'_> {
    /// Collects all step IDs up front, to distinguish forward references from unknown IDs.
    pub(super) fn collect_ids(&mut self, steps: &[At<raw::Step>]) {
        for (index, step) in steps.iter().enumerate() {
            let Some(&(keyword, key)) = step.present.among(&ACTIONS).first() else {
                continue;
            };
            let never = step
                .expect
                .as_ref()
                .is_some_and(|expect| super::expect::is_never(expect));
            let referable = FaultType::find(keyword).is_some()
                || ["load", "tx", "upgrade", "rollback", "validators", "snapshot", "scale"].contains(&keyword);
            let (id, at) = match &step.id {
                Some(id) => {
                    self.check_name("ID", id, 40);
                    (id.value.clone(), id.at.clone())
                }
                None if referable => (format!("step-{}", index + 1), key.clone()),
                None => continue,
            };
            let background = step.background.value() == Some(true);
            if let Some(first) = self.ids.iter().find(|other| other.id == id) {
                let problem = Problem::new(code::DUPLICATE_ID, &at, format!("duplicate step ID `{id}`"))
                    .label("redefined here")
                    .related(&first.at, "first defined here")
                    .help("give one of them a different `id`");
                self.problems.push(problem);
            }
            self.ids.push(NamedStep {
                id,
                at,
                index,
                action: keyword.to_owned(),
                background,
                never,
            });
        }
    }

    /// Resolves an ID to the index of an earlier step of the required kind.
    pub(crate) fn resolve_ref(&mut self, id: &At<String>, expected: RefKind) -> Option<usize> {
        let current = self.current;
        let what = match expected {
            RefKind::Fault => "a fault",
            RefKind::HaltCause => "a fault, a voting power change or an upgrade plan without `to`",
            RefKind::Healable => "a fault that can be healed",
            RefKind::Tx => "a `tx` step",
            RefKind::Background => "a step with `background = true`",
            RefKind::BackgroundUpgrade => "an `upgrade` with `background = true`",
            RefKind::AnyUpgrade => "an `upgrade`",
            RefKind::Snapshot => "a `snapshot`",
        };
        let is_fault = |id: &str| self.plan.faults().any(|(_, fault)| fault.id == id);
        let kind = |known: &NamedStep| FaultType::find(&known.action);
        let fits = |known: &NamedStep| match expected {
            // `scale` is a fault only if it stops nodes.
            RefKind::Fault | RefKind::Healable if known.action == "scale" => is_fault(&known.id),
            RefKind::Fault => kind(known).is_some(),
            // Moving a key does not change voting power.
            RefKind::HaltCause if self.plan.upgrades().any(|(_, upgrade)| upgrade.id == known.id) => false,
            RefKind::HaltCause => kind(known).is_some() || known.action == "validators" || is_fault(&known.id),
            RefKind::Healable => kind(known).is_some_and(|kind| !kind.transient),
            RefKind::Tx => known.action == "tx",
            RefKind::Background => known.background,
            RefKind::BackgroundUpgrade => known.background && known.action == "upgrade",
            RefKind::AnyUpgrade => known.action == "upgrade",
            RefKind::Snapshot => known.action == "snapshot",
        };
        let earlier: BTreeMap<usize, &str> = self
            .ids
            .iter()
            .filter(|known| fits(known) && known.index < current)
            .map(|known| (known.index, known.id.as_str()))
            .collect();
        let help = if earlier.is_empty() {
            format!("no earlier step is {what}")
        } else {
            did_you_mean(&id.value, earlier.values().copied())
        };
        let problem = match self.ids.iter().find(|known| known.id == id.value) {
            None => Problem::new(
                code::UNKNOWN_ID,
                &id.at,
                format!("unknown step ID `{id}`: expected {what}"),
            )
            .label("not found")
            .help(help),
            Some(known) if known.index >= current => Problem::new(
                code::LATE_REFERENCE,
                &id.at,
                format!("step `{id}` does not run before this step"),
            )
            .label("refers to a later step")
            .related(&known.at, "defined here")
            .help("reorder the steps; they run in file order"),
            Some(known) if !fits(known) => Problem::new(
                code::WRONG_KIND,
                &id.at,
                format!(
                    "step `{id}` is {} `{}`, but {what} is required",
                    article(&known.action),
                    known.action
                ),
            )
            .label(if expected == RefKind::Healable && kind(known).is_some() {
                format!("a {} ends on its own", known.action)
            } else {
                "wrong kind of step".into()
            })
            .related(&known.at, format!("`{}`", known.id))
            .help(help),
            Some(known) => return Some(known.index),
        };
        self.problems.push(problem);
        None
    }
}

/// Returns "a" or "an", whichever goes before `keyword`.
fn article(keyword: &str) -> &'static str {
    if keyword.starts_with(['a', 'e', 'i', 'o', 'u']) {
        "an"
    } else {
        "a"
    }
}
