//! Twins: second instances of validators (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021).
//!
//! A twin is a node of the plan. Code outside the `twin` fault does not ask whether a node is a twin, but for one of
//! the two properties that this module derives from it:
//!
//! | Property | Of a node | Of a fault |
//! |---|---|---|
//! | It runs only while a fault does. | [`Node::is_started_by_fault`] | [`Fault::started_nodes`] |
//! | It signs with a running validator's key. | [`Node::double_signs_as`] | [`Impact::starts_double_signers`] |
//!
//! [`Impact::starts_double_signers`]: crate::Impact::starts_double_signers

use super::{Disruption, Fault};
use crate::{Ms, Node, NodeName};

/// How long a `twin` fault waits for a twin to catch up with its validator.
pub const SYNC_TIMEOUT: Ms = Ms::secs(30);

impl Node {
    /// Returns the name of the twin of `validator`, such as `validator-0-twin`.
    #[must_use]
    pub fn twin_name(validator: &str) -> NodeName {
        format!("{validator}-twin").into()
    }

    /// Returns whether the node is a second instance of a validator.
    #[must_use]
    pub const fn is_twin(&self) -> bool {
        self.twin_of.is_some()
    }

    /// Returns whether only a fault starts the node, and its revert ends it. The node is then a part of that fault: its
    /// data is not kept, and no check expects anything of it.
    #[must_use]
    pub const fn is_started_by_fault(&self) -> bool {
        self.is_twin()
    }

    /// Returns the validator whose key this node signs with although that validator runs too, which makes both
    /// Byzantine. Unlike [`Self::signs_as`], it is `None` after a key has moved from one node to another.
    #[must_use]
    pub const fn double_signs_as(&self) -> Option<&NodeName> {
        self.twin_of.as_ref()
    }
}

impl Fault {
    /// Returns the names of the nodes that the fault starts, and that run only while it is active.
    #[must_use]
    pub fn started_nodes(&self) -> Vec<NodeName> {
        if !self.impact().starts_double_signers() {
            return Vec::new();
        }
        self.targets.nodes().iter().map(|name| Node::twin_name(name)).collect()
    }

    /// Returns the text of the error with which the [started nodes](Self::started_nodes) must exit; `None` if they must
    /// run.
    #[must_use]
    pub fn expected_refusal(&self) -> Option<&str> {
        self.disruptions.iter().find_map(|disruption| {
            let Disruption::Twin { refusal, .. } = disruption else {
                return None;
            };
            refusal.as_deref()
        })
    }
}
