//! External deletions: once a pod or the namespace is gone, its consequences are not reported as separate findings.

use trialnet_model::Invariant;
use trialnet_model::exhaustion::EVICTED;
use trialnet_model::verdict::Class;

use super::Judge;
use super::findings::DraftFinding;

const POD_DELETED: &str = "infra/pod-deleted";

/// Infrastructure findings that would name a wrong cause after a deletion.
const CONSEQUENCES: [&str; 4] = [
    "infra/fault-exceeded-scope",
    "infra/fault-no-effect",
    "infra/revert-failed",
    "infra/exit-at-start",
];

/// The codes of errors that report an external deletion or eviction of a pod or the namespace.
const DELETIONS: [&str; 3] = [POD_DELETED, "infra/pod-evicted", "infra/namespace-gone"];

impl Judge {
    /// Whether an error with this code is an external deletion that ends the run.
    #[must_use]
    pub fn ends_with_deletion(&self, code: &str) -> bool {
        DELETIONS.contains(&code) && !self.accepts_deletion(code)
    }

    /// Whether the scenario accepts this error: it attaches to pods whose operator may replace them, and declares that
    /// by disabling the `restarts` invariant.
    pub(super) fn accepts_deletion(&self, code: &str) -> bool {
        code == POD_DELETED && self.plan.network.attach.is_some() && self.is_disabled(Invariant::Restarts)
    }

    /// Whether an earlier external deletion explains this finding. Forks are detected elsewhere and are never excused.
    pub(super) fn follows_from_deletion(&self, draft: &DraftFinding) -> bool {
        if CONSEQUENCES.contains(&&*draft.code) {
            // Failures of the chain after an eviction by the kubelet are attributed in `exhaustion`.
            return self.deleted_externally || self.findings.entries.iter().any(|entry| entry.draft.code == EVICTED);
        }
        self.deleted_externally && draft.class != Class::Infrastructure
    }
}
