//! The stored state of a session (a network that `trialnet up` left running), which later commands read and update.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use trialnet_chain::{Chain, Registry};
use trialnet_engine::{FaultSet, RenderInputs, StoredFault};
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::{FORMAT, Ms, NodeName, Plan};
use trialnet_report::run_dir::write_atomically;

/// The persistent state of a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionState {
    /// The version of the stored format, which must equal [`FORMAT`].
    pub(super) format: u32,
    pub(super) run: String,
    /// The network's plan, without steps.
    pub(crate) plan: Plan,
    /// The node addresses and the outputs of the jobs that set up the chain. Later commands recompute each node's files
    /// and command line from these.
    pub(super) resources: RenderInputs,
    pub(super) faults: Vec<SessionFault>,
    /// The nodes that have been started at least once, with the network or by a later step.
    pub(super) present: BTreeSet<NodeName>,
    /// When the session expires, as Unix time in milliseconds.
    pub(super) until: u64,
}

/// An active fault and its timing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SessionFault {
    /// The fault's definition and its target nodes.
    #[serde(flatten)]
    pub(super) stored: StoredFault,
    /// When the fault was injected, as Unix time in milliseconds.
    pub(super) since: u64,
    /// When `trialnet inject` will revert the fault, as Unix time in milliseconds; `None` if it stays until healed.
    pub(super) ends: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StateError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(
        "the stored state has format {0}, but this version of trialnet reads format {FORMAT}; remove the network \
         with `trialnet down`"
    )]
    Format(u32),
    #[error("this build of trialnet does not include the chain `{0}`")]
    UnknownChain(String),
}

impl SessionState {
    pub(super) fn parse(text: &str) -> Result<Self, StateError> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }

        // Check the format first: another version may differ in any other field.
        let Header { format } = serde_json::from_str(text)?;
        if format != FORMAT {
            return Err(StateError::Format(format));
        }
        let state: Self = serde_json::from_str(text)?;
        match Registry::current().get(&state.plan.network.chain) {
            Some(_) => Ok(state),
            None => Err(StateError::UnknownChain(state.plan.network.chain)),
        }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all map keys in the session state are strings")
    }

    pub(super) fn save_file(&self, run_dir: &Path) -> Result<(), InfraError> {
        write_atomically(&run_dir.join(super::STATE_FILE), self.to_json().as_bytes())
            .context(InfraCode::SessionState, "cannot save the session state")
    }

    pub(crate) fn chain(&self) -> &'static dyn Chain {
        trialnet_chain::chain_by_name(&self.plan.network.chain)
    }

    pub(super) fn fault_set(&self) -> FaultSet {
        FaultSet {
            on: self.faults.iter().map(|fault| fault.stored.clone()).collect(),
            present: self.present.clone(),
        }
    }

    /// Stores the active faults (`on`) and the nodes that have been started (`present`). A fault that was not stored
    /// before is recorded as starting now and lasting for `duration`.
    pub(super) fn update(&mut self, FaultSet { on, present }: FaultSet, duration: Option<Ms>) {
        let with_timing = |stored: StoredFault| match self.faults.iter().find(|known| known.id() == stored.fault.id) {
            Some(known) => SessionFault { stored, ..*known },
            None => SessionFault::starting_now(stored, duration),
        };
        self.faults = on.into_iter().map(with_timing).collect();
        self.present = present;
    }
}

impl SessionFault {
    pub(super) fn starting_now(stored: StoredFault, duration: Option<Ms>) -> Self {
        let since = unix_now();
        let ends = duration.map(|duration| since + duration.0);
        Self { stored, since, ends }
    }

    pub(super) fn id(&self) -> &str {
        &self.stored.fault.id
    }

    /// Returns the nodes that the fault still affects: its targets, except for nodes that a later step has restarted.
    pub(super) fn remaining_targets(&self) -> Vec<NodeName> {
        let targets = self.stored.targets.iter();
        targets
            .filter(|node| !self.stored.started.contains(*node))
            .cloned()
            .collect()
    }
}

/// Returns the Unix time in milliseconds.
pub(super) fn unix_now() -> u64 {
    Ms::from(UNIX_EPOCH.elapsed().unwrap_or_default()).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_another_format_is_rejected() {
        let other = SessionState::parse(r#"{ "format": 1, "plan": "another shape" }"#);
        assert!(matches!(other, Err(StateError::Format(1))), "{other:?}");
        let damaged = SessionState::parse(&format!(r#"{{ "format": {FORMAT} }}"#));
        assert!(matches!(damaged, Err(StateError::Json(_))), "{damaged:?}");
    }
}
