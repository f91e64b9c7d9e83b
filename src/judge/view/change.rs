//! The events that the view derives from records for the checks.

use crate::view::assumptions::{ExcessOutage, PowerMismatch};
use crate::view::nodes::NodeId;

/// An event that follows from a record and the state before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The node has answered a status poll, and no later poll was answered first.
    Sampled(NodeId),
    /// A process has exited by itself, and no fault accounts for that.
    UnexpectedExit(NodeId),
    /// A process has been started for this number of times, and no step or fault accounts for that.
    UnexpectedRestart(NodeId, u32),
    /// Trialnet has terminated a process of a node that no step targets.
    UntargetedStop(NodeId),
    /// The node no longer has a transaction that it had reported at this height.
    TxLost(NodeId, u64),
    /// The chain has committed its first evidence against a validator, whose node may be unknown.
    DoubleSign(Option<NodeId>, String),
    /// A rollout has made more nodes unavailable than its step allows.
    ExcessOutage(ExcessOutage),
    /// The chain's voting powers differ from the scenario's, for the first time.
    PowerMismatch(PowerMismatch),
}
