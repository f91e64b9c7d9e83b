//! The events that the view derives from records for the checks.

/// An event that follows from a record and the state before it. Nodes are given by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The node has answered a status poll, and no later poll was answered first.
    Sampled(usize),
    /// A status poll of the node has failed, and no later poll was answered first.
    PollFailed(usize),
    /// A process has exited by itself, and no fault accounts for that.
    UnexpectedExit(usize),
    /// A process has been started for this number of times, and no step or fault accounts for that.
    UnexpectedRestart(usize, u32),
    /// Trialnet has terminated a process of a node that no step targets.
    UntargetedStop(usize),
    /// The node no longer has a transaction that it had reported at this height.
    TxLost(usize, u64),
    /// The chain has committed its first evidence against a validator, whose node may be unknown.
    DoubleSign(Option<usize>, String),
}
