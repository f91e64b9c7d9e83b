//! The state of each check on each node.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Invariant;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::verdict::{CheckReport, ObligationReport, ObligationState};

use crate::findings::{DraftFinding, FindingEntry};
use crate::overrules::describe_waiver;
use crate::view::View;

/// The state of one obligation.
#[derive(Clone, Debug)]
pub(crate) enum State {
    Held,
    Failed(FindingCode),
    /// Holds the reason, which names the step or setting that waives the obligation.
    Waived(String),
    /// Holds the finding that says which evidence is missing; `None` if the run ended before the evidence was due,
    /// which another finding reports.
    Unchecked(Option<Box<DraftFinding>>),
}

impl State {
    pub(crate) fn unchecked(draft: DraftFinding) -> Self {
        Self::Unchecked(Some(Box::new(draft)))
    }

    pub(crate) fn waived(reason: impl Into<String>) -> Self {
        Self::Waived(reason.into())
    }

    fn describe(self) -> (ObligationState, String) {
        match self {
            Self::Held => (ObligationState::Held, String::new()),
            Self::Failed(code) => (ObligationState::Failed, code.to_string()),
            Self::Waived(reason) => (ObligationState::Waived, reason),
            Self::Unchecked(Some(draft)) => (ObligationState::Unchecked, draft.observed),
            Self::Unchecked(None) => (ObligationState::Unchecked, "the run ended early".to_owned()),
        }
    }
}

/// The node that an obligation is about, by index; `None` for the network as a whole.
pub(crate) type Subject = Option<usize>;

/// The obligations of one invariant or expectation.
#[derive(Clone, Debug)]
pub(crate) struct Proof {
    name: &'static str,
    invariant: Option<Invariant>,
    /// The codes of the findings that fail an obligation.
    codes: &'static [FindingCode],
    step: Option<usize>,
    extent: String,
    pub(crate) obligations: Vec<(Subject, State)>,
}

/// Returns the codes of the findings that violate an invariant.
pub(crate) const fn violations_of(invariant: Invariant) -> &'static [FindingCode] {
    match invariant {
        Invariant::Fork => &[FindingCode::SafetyFork],
        Invariant::AppState => &[FindingCode::SafetyAppState],
        Invariant::HashChange => &[FindingCode::SafetyHashChange],
        Invariant::HeightRegression => &[FindingCode::SafetyHeightRegression],
        Invariant::ParentLink => &[FindingCode::SafetyParentLink],
        Invariant::Minority => &[FindingCode::SafetyMinorityGrowth, FindingCode::SafetyGrewWithoutQuorum],
        Invariant::DoubleSign => &[FindingCode::SafetyDoubleSign],
        Invariant::Escrow => &[FindingCode::SafetyEscrow, FindingCode::LivenessPacket],
        Invariant::MaxStall => &[FindingCode::LivenessStall],
        Invariant::MaxFinalityStall => &[FindingCode::LivenessFinality],
        Invariant::MaxLag => &[FindingCode::LivenessLag],
        Invariant::Restarts => &[
            FindingCode::LivenessExit,
            FindingCode::LivenessRestart,
            FindingCode::LivenessFatalError,
            FindingCode::Infra(InfraCode::ExitAtStart),
            FindingCode::Infra(InfraCode::ServiceExited),
        ],
        Invariant::CleanShutdown => &[FindingCode::LivenessShutdown],
        Invariant::Coverage => &[],
    }
}

/// Returns one obligation for each node other than a twin, which exists only as a part of a fault.
pub(crate) fn each_node(view: &View, state: impl Fn(usize) -> State) -> Vec<(Subject, State)> {
    let nodes = view.nodes.indices_where(|i| !view.run.plan.is_twin(i));
    nodes.into_iter().map(|i| (Some(i), state(i))).collect()
}

/// Returns the obligations of a check of the whole network, which holds unless some evidence is `missing`.
pub(crate) fn held_unless(missing: Vec<DraftFinding>) -> Vec<(Subject, State)> {
    if missing.is_empty() {
        return vec![(None, State::Held)];
    }
    missing
        .into_iter()
        .map(|draft| (draft.node, State::unchecked(draft)))
        .collect()
}

impl Proof {
    /// Creates the proof of a check that a scenario cannot disable. Findings with one of `codes` fail it.
    pub(crate) fn new(name: &'static str, codes: &'static [FindingCode], obligations: Vec<(Subject, State)>) -> Self {
        Self {
            name,
            invariant: None,
            codes,
            step: None,
            extent: String::new(),
            obligations,
        }
    }

    pub(crate) fn of(invariant: Invariant, obligations: Vec<(Subject, State)>) -> Self {
        Self {
            invariant: Some(invariant),
            ..Self::new(invariant.as_str(), violations_of(invariant), obligations)
        }
    }

    /// Creates the proof of an invariant that does not apply to this network.
    pub(crate) fn waived(invariant: Invariant, reason: &str) -> Self {
        Self::of(invariant, vec![(None, State::waived(reason))])
    }

    /// Lists the invariant as waived for each of these steps, which have overruled the quorum calculation.
    pub(crate) fn waived_for(mut self, view: &View, steps: &BTreeSet<usize>) -> Self {
        let waivers = steps
            .iter()
            .map(|step| (None, State::Waived(describe_waiver(&view.run.plan.steps[*step]))));
        self.obligations.extend(waivers);
        self
    }

    /// Sets the text that says what the evidence covers.
    pub(crate) fn with_extent(self, extent: String) -> Self {
        Self { extent, ..self }
    }

    pub(crate) fn in_step(self, step: usize) -> Self {
        Self {
            step: Some(step),
            ..self
        }
    }

    /// Waives a disabled invariant, and applies the findings. An excused finding leaves its obligation unchecked.
    pub(crate) fn conclude(mut self, view: &View, entries: &[FindingEntry]) -> Self {
        if let Some(invariant) = self.invariant.filter(|invariant| view.run.is_disabled(*invariant)) {
            return match view.run.plan.network.uncheckable_invariants().contains(&invariant) {
                true if invariant == Invariant::MaxStall => Self::waived(invariant, "only steps make blocks"),
                true => Self::waived(invariant, "the chain's definition does not provide the data"),
                false => Self::waived(invariant, "by `invariants.disabled`"),
            };
        }
        for entry in entries.iter().filter(|entry| self.codes.contains(&entry.draft.code)) {
            let node = entry.draft.node;
            let is_replaced = |subject: Subject, state: &State| {
                (subject == node || subject.is_none() || node.is_none()) && !matches!(state, State::Failed(_))
            };
            self.obligations
                .retain(|(subject, state)| !is_replaced(*subject, state));
            self.obligations.push((node, entry.state()));
        }
        if self.obligations.is_empty() {
            self.obligations.push((None, State::Unchecked(None)));
        }
        self
    }

    pub(crate) fn into_report(self, view: &View) -> CheckReport {
        let mut groups: BTreeMap<(ObligationState, String), BTreeSet<usize>> = BTreeMap::new();
        for (subject, state) in self.obligations {
            groups.entry(state.describe()).or_default().extend(subject);
        }
        let obligations = groups.into_iter().map(|((state, reason), nodes)| ObligationReport {
            state,
            nodes: nodes.into_iter().map(|i| view.nodes[i].name.clone()).collect(),
            reason,
        });
        CheckReport {
            name: self.name.to_owned(),
            step: self.step,
            extent: self.extent,
            obligations: obligations.collect(),
        }
    }
}
