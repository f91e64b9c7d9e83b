//! External deletions: once a pod or the namespace is gone, its consequences are not reported as separate findings.

use trialnet_model::Invariant;
use trialnet_model::exhaustion::EVICTED;
use trialnet_model::verdict::Class;

use super::Judge;
use super::notes::Draft;

const POD_DELETED: &str = "infra/pod-deleted";

/// Infrastructure findings that would name a wrong cause after a deletion.
const CONSEQUENCES: [&str; 4] = [
    "infra/fault-stronger",
    "infra/fault-no-effect",
    "infra/revert-failed",
    "infra/exit-at-start",
];

/// The errors that say that a pod or the namespace was deleted or evicted externally.
const DELETIONS: [&str; 3] = [POD_DELETED, "infra/pod-evicted", "infra/namespace-gone"];

impl Judge {
    /// Whether an error with this code is an external deletion that ends the run.
    #[must_use]
    pub fn ends_with_deletion(&self, code: &str) -> bool {
        DELETIONS.contains(&code) && !self.accepts_deletion(code)
    }

    /// Whether the scenario accepts this error: it attaches to pods whose operator may replace them, and says so by
    /// disabling the `restarts` invariant.
    pub(super) fn accepts_deletion(&self, code: &str) -> bool {
        code == POD_DELETED && self.plan.network.attach.is_some() && self.off(Invariant::Restarts)
    }

    /// Whether an earlier external deletion explains this finding. Forks are found elsewhere and are never excused.
    pub(super) fn follows_from_deletion(&self, draft: &Draft) -> bool {
        if CONSEQUENCES.contains(&&*draft.code) {
            // Failures of the chain after an eviction by the kubelet are attributed in `exhaustion`.
            return self.deleted_externally || self.notes.list.iter().any(|note| note.draft.code == EVICTED);
        }
        self.deleted_externally && draft.class != Class::Infrastructure
    }
}
