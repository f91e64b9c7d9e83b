//! Derives the state of each check on each node from the [`Ledger`].

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::FindingCode;
use trialnet_model::verdict::{CheckReport, Class, ExemptionReport, ObligationReport, ObligationState};
use trialnet_model::{Invariant, Ms};

use crate::check::CheckId;
use crate::draft::DraftFinding;
use crate::findings::FindingEntry;
use crate::ledger::{Ledger, Subject, Tally};
use crate::view::View;
use crate::view::declared_quorum::describe_waiver;
use crate::view::exemptions::Exemption;
use crate::view::nodes::NodeId;

/// What a check says about one subject. No variant makes the obligation hold.
#[derive(Clone, Debug)]
pub(crate) enum Obligation {
    /// The subject's evaluations decide.
    Evaluated,
    /// Holds the reason, which names the step or setting that waives the obligation.
    Waived(String),
    /// Holds the finding that says which evidence is missing; `None` if the run ended before the evidence was due,
    /// which another finding reports.
    Unchecked(Option<Box<DraftFinding>>),
    /// A finding with this code, which the check has not written to the ledger, fails the obligation.
    Failed(FindingCode),
}

impl Obligation {
    pub(crate) fn unchecked(draft: DraftFinding) -> Self {
        Self::Unchecked(Some(Box::new(draft)))
    }

    pub(crate) fn waived(reason: impl Into<String>) -> Self {
        Self::Waived(reason.into())
    }

    /// An excused finding leaves its obligation unchecked.
    fn of_finding(entry: &FindingEntry) -> Self {
        if entry.class() < Class::Infrastructure {
            Self::Failed(entry.draft.code)
        } else {
            Self::unchecked(entry.draft.clone())
        }
    }
}

/// The obligations of one invariant or expectation.
#[derive(Clone, Debug)]
pub(crate) struct Obligations {
    check: CheckId,
    /// Whether the check is evaluated at every poll, so that its evaluations cover intervals.
    is_continuous: bool,
    is_inapplicable: bool,
    extent: String,
    list: Vec<(Subject, Obligation)>,
}

/// Returns one obligation for each node, except those that exist only as a part of a fault.
pub(crate) fn each_node(view: &View, obligation: impl Fn(NodeId) -> Obligation) -> Vec<(Subject, Obligation)> {
    let nodes = view.nodes.ids_where(|node| !view.nodes[node].is_started_by_fault());
    nodes.into_iter().map(|node| (Some(node), obligation(node))).collect()
}

/// Returns the obligations of a check of the whole network, whose evaluations decide unless evidence is `missing`.
pub(crate) fn whole_network(missing: Vec<DraftFinding>) -> Vec<(Subject, Obligation)> {
    if missing.is_empty() {
        return vec![(None, Obligation::Evaluated)];
    }
    missing
        .into_iter()
        .map(|draft| (draft.node, Obligation::unchecked(draft)))
        .collect()
}

/// Decides the obligations of all checks. An invariant that no check has listed is unchecked, so that none can be
/// missing from a verdict.
pub(crate) fn conclude_all(view: &View, ledger: &Ledger, mut all: Vec<Obligations>) -> Vec<Conclusion> {
    for (invariant, _) in Invariant::VARIANTS {
        let check = CheckId::Invariant(*invariant);
        if all.iter().all(|obligations| obligations.check != check) {
            all.push(Obligations::new(check, Vec::new()));
        }
    }
    all.into_iter().map(|one| one.conclude(view, ledger)).collect()
}

impl Obligations {
    pub(crate) const fn new(check: CheckId, list: Vec<(Subject, Obligation)>) -> Self {
        Self {
            check,
            is_continuous: false,
            is_inapplicable: false,
            extent: String::new(),
            list,
        }
    }

    /// Like [`Self::new`], for a check that is evaluated at every poll. A subject that is exempt from the first step to
    /// the last is then waived.
    pub(crate) fn continuous(check: CheckId, list: Vec<(Subject, Obligation)>) -> Self {
        Self {
            is_continuous: true,
            ..Self::new(check, list)
        }
    }

    /// Creates the obligations of a check that trialnet cannot make on this network.
    pub(crate) fn waived(check: CheckId, reason: &str) -> Self {
        Self::new(check, vec![(None, Obligation::waived(reason))])
    }

    /// Creates the obligations of a check that nothing in this network could violate.
    pub(crate) fn inapplicable(check: CheckId, reason: &str) -> Self {
        Self {
            is_inapplicable: true,
            ..Self::waived(check, reason)
        }
    }

    pub(crate) const fn check(&self) -> CheckId {
        self.check
    }

    /// Sets the text that says what the evidence covers.
    pub(crate) fn with_extent(self, extent: String) -> Self {
        Self { extent, ..self }
    }

    /// Fails the obligations that these findings are about.
    pub(crate) fn with_findings<'a>(mut self, entries: impl Iterator<Item = &'a FindingEntry>) -> Self {
        for entry in entries {
            let node = entry.draft.node;
            // The finding replaces what the check has said about its subject, unless that is another failure.
            self.list.retain(|(subject, obligation)| {
                let is_concerned = *subject == node || subject.is_none() || node.is_none();
                !is_concerned || matches!(obligation, Obligation::Failed(_))
            });
            self.list.push((node, Obligation::of_finding(entry)));
        }
        self
    }

    /// Decides each obligation by its evaluations and findings.
    pub(crate) fn conclude(mut self, view: &View, ledger: &Ledger) -> Conclusion {
        if let Some(invariant) = self.check.invariant()
            && view.run.is_disabled(invariant)
            && !self.is_inapplicable
        {
            let reason = explain_disabled(view, invariant);
            return Conclusion {
                obligations: Self::waived(self.check, reason),
                exemptions: BTreeMap::new(),
            };
        }
        let mut exemptions: BTreeMap<Exemption, BTreeMap<Subject, Ms>> = BTreeMap::new();
        let unevaluated = Tally::default();
        for (subject, obligation) in std::mem::take(&mut self.list) {
            let tally = ledger.tally(self.check, subject).unwrap_or(&unevaluated);
            let obligation = match obligation {
                Obligation::Evaluated => self.decide(view, subject, tally),
                other => other,
            };
            if matches!(obligation, Obligation::Evaluated) {
                for (exemption, time) in tally.exempt_times(view) {
                    // Only a continuous check measures time. For the others, an exemption counts however short it is.
                    if !self.is_continuous || time > Ms(0) {
                        exemptions.entry(exemption).or_default().insert(subject, time);
                    }
                }
            }
            self.list.push((subject, obligation));
        }
        // A step that overrules the calculation weakens the verdict, however short its faults are.
        for (exemption, _) in exemptions.extract_if(.., |exemption, _| matches!(exemption, Exemption::Overruled(_))) {
            self.list.push((None, waive(view, None, exemption)));
        }
        let check = self.check;
        let mut obligations = self.with_findings(ledger.findings_of(check));
        // A check that has listed nothing has not held.
        if obligations.list.is_empty() {
            obligations.list.push((None, Obligation::Unchecked(None)));
        }
        Conclusion {
            obligations,
            exemptions,
        }
    }

    /// Returns [`Obligation::Evaluated`] only if the evaluations in `tally` make the obligation hold.
    fn decide(&self, view: &View, subject: Subject, tally: &Tally) -> Obligation {
        // Fine evaluations before and after the steps say nothing about the scenario.
        if self.is_continuous
            && let Some(exemption) = tally.exempt_throughout()
        {
            return waive(view, subject, exemption);
        }
        if tally.was_fine() {
            return Obligation::Evaluated;
        }
        if let Some(exemption) = tally.exempt_times(view).into_keys().next() {
            return waive(view, subject, exemption);
        }
        if view.run.auditing().is_none() {
            return Obligation::Unchecked(None);
        }
        let draft = DraftFinding::not_evaluated(
            view,
            format!("evidence for the check `{}`", self.name()),
            "the check was never evaluated",
        );
        Obligation::unchecked(draft.on_node(subject))
    }

    const fn name(&self) -> &'static str {
        match self.check {
            CheckId::Invariant(invariant) => invariant.as_str(),
            CheckId::Mandatory(check) => check.as_str(),
            CheckId::Expectation(_, code) => code,
        }
    }
}

/// The final state of one check.
#[derive(Clone, Debug)]
pub(crate) struct Conclusion {
    /// The obligations that remain [`Obligation::Evaluated`] have held.
    obligations: Obligations,
    /// For how long each exemption applied to each subject that has held.
    exemptions: BTreeMap<Exemption, BTreeMap<Subject, Ms>>,
}

impl Conclusion {
    /// Returns the findings that say which evidence is missing.
    pub(crate) fn into_missing_evidence(self) -> impl Iterator<Item = DraftFinding> {
        (self.obligations.list.into_iter()).filter_map(|(_, obligation)| match obligation {
            Obligation::Unchecked(draft) => draft.map(|draft| *draft),
            _ => None,
        })
    }

    pub(crate) fn into_report(self, view: &View) -> CheckReport {
        let name = self.obligations.name().to_owned();
        let Obligations {
            check,
            is_continuous,
            is_inapplicable,
            extent,
            list,
        } = self.obligations;
        let mut groups: BTreeMap<(ObligationState, String), BTreeSet<NodeId>> = BTreeMap::new();
        for (subject, obligation) in list {
            let key = match obligation {
                Obligation::Evaluated => (ObligationState::Held, String::new()),
                Obligation::Failed(code) => (ObligationState::Failed, code.to_string()),
                Obligation::Waived(reason) => (ObligationState::Waived, reason),
                Obligation::Unchecked(Some(draft)) => (ObligationState::Unchecked, draft.observed),
                Obligation::Unchecked(None) => (ObligationState::Unchecked, "the run ended early".to_owned()),
            };
            groups.entry(key).or_default().extend(subject);
        }
        let obligations = groups.into_iter().map(|((state, reason), nodes)| ObligationReport {
            state,
            nodes: view.nodes.names(&nodes),
            reason,
        });
        let end = view.run.closed().unwrap_or(view.run.now());
        let total = end.since(view.run.ready().unwrap_or(end));
        let mut exemptions = Vec::new();
        for (exemption, times) in self.exemptions {
            let duration_ms = match times.values().max() {
                Some(longest) if is_continuous => Some((longest.0, total.0)),
                _ => None,
            };
            exemptions.push(ExemptionReport {
                nodes: view.nodes.names(times.keys().flatten()),
                cause: describe_exemption(view, exemption),
                duration_ms,
            });
        }
        CheckReport {
            name,
            step: match check {
                CheckId::Expectation(step, _) => Some(step),
                CheckId::Invariant(_) | CheckId::Mandatory(_) => None,
            },
            extent,
            inapplicable: is_inapplicable,
            obligations: obligations.collect(),
            exemptions,
        }
    }
}

/// Returns the reason with which a disabled invariant is waived.
fn explain_disabled(view: &View, invariant: Invariant) -> &'static str {
    if !view.run.plan().network.uncheckable_invariants().contains(&invariant) {
        "by `invariants.disabled`"
    } else if invariant == Invariant::MaxStall {
        "only steps make blocks"
    } else {
        "the chain's definition does not provide the data"
    }
}

/// Returns the waiver for a subject that had this exemption instead of evaluations.
fn waive(view: &View, subject: Subject, exemption: Exemption) -> Obligation {
    let left_down = subject.and_then(|node| view.faults.why_left_down(&view.nodes, node));
    Obligation::Waived(match exemption {
        Exemption::Overruled(step) => describe_waiver(&view.run.plan().steps[step]),
        _ if let Some(reason) = left_down => reason,
        _ => format!("exempt throughout, because of {}", describe_exemption(view, exemption)),
    })
}

fn describe_exemption(view: &View, exemption: Exemption) -> String {
    match exemption {
        Exemption::Fault(fault) => {
            let tracked = &view.faults[fault];
            format!("{} `{}`", tracked.fault().keyword(), tracked.fault().id)
        }
        Exemption::Step(step) | Exemption::Overruled(step) => format!("step {}", step + 1),
        Exemption::LateStart => "a late start".to_owned(),
        Exemption::Topology => "the topology".to_owned(),
        Exemption::Crash => "an unexpected exit".to_owned(),
        Exemption::InfraError => "an infrastructure error".to_owned(),
    }
}
