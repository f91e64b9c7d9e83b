//! What the judge checks: expectations and invariants.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName};

/// The content of an `expect` step: a condition that must hold on some nodes within a time window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expect {
    /// What must be true of the nodes or the chain.
    pub condition: Condition,
    /// The nodes to check; `None` for all started nodes without a declared fault at evaluation time.
    pub nodes: Option<Vec<NodeName>>,
    /// When the condition must hold.
    pub window: Window,
}

/// The nodes that an expectation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectScope<'a> {
    /// The network as a whole.
    Network,
    /// The nodes that the expectation lists.
    Nodes(&'a [NodeName]),
    /// The started nodes without a declared fault at evaluation time.
    Unaffected,
}

impl Expect {
    /// Returns the scope that the judge evaluates. The quorum analysis checks that it is not empty.
    #[must_use]
    pub fn scope(&self) -> ExpectScope<'_> {
        match (&self.condition, &self.nodes) {
            (Condition::Progress { .. } | Condition::Halt { .. } | Condition::Recovery { .. }, _)
            | (Condition::Height(_), None) => ExpectScope::Network,
            (_, Some(nodes)) => ExpectScope::Nodes(nodes),
            (_, None) => ExpectScope::Unaffected,
        }
    }
}

/// When an expectation has to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Window {
    /// At the first complete observation after the step began.
    Now,
    /// At some moment before the timeout.
    Within(Ms),
    /// Continuously for this long.
    For(Ms),
    /// Never, until the end of the run.
    Never,
}

/// The expected range of a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The inclusive lower bound, if any.
    pub at_least: Option<u64>,
    /// The inclusive upper bound, if any.
    pub at_most: Option<u64>,
}

/// The condition of an expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Each listed node's height or, without `nodes`, the quorum height (the height that a quorum has reached).
    Height(Bounds),
    /// The quorum height grows by `blocks` from the step's start, before any fault that was then active ends.
    Progress {
        /// The number of new blocks required.
        blocks: u64,
    },
    /// No node makes progress; the scenario reference has the exact definition.
    Halt {
        /// The ID of the fault that causes the halt.
        of: String,
    },
    /// The targets of a fault have caught up.
    Recovery {
        /// The ID of the fault whose targets must catch up.
        of: String,
    },
    /// The number of blocks that a node is behind the quorum height.
    Lag(Bounds),
    /// Number of peers.
    Peers(Bounds),
    /// The version string that the node reports.
    Version {
        /// The exact version string that the node must report.
        is: String,
    },
    /// The validator set as the nodes report it.
    Validators {
        /// The expected number of validators; `None` for any.
        count: Option<u64>,
        /// Power by node name; the set may have other members unless `count` excludes that.
        powers: BTreeMap<NodeName, u64>,
    },
    /// A line of a node's log.
    Log {
        /// Text that the line contains.
        contains: String,
    },
    /// Restarts of the node's process that no step caused.
    Restarts(Bounds),
    /// The transaction of a `tx` step is committed, once, and on every node.
    Tx {
        /// The ID of the `tx` step that sent the transaction.
        of: String,
    },
    /// At one common block, the balances add up to the supply under the chain's rules, and to the same total on every
    /// node.
    Balances,
}

/// The settings of the invariants, which are checked throughout the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invariants {
    /// The longest time without growth of the quorum's height, outside declared faults.
    pub max_stall: Ms,
    /// The most blocks that a node may be behind the quorum's height, outside declared faults.
    pub max_lag: u64,
    /// Invariants that the scenario disabled or for which the chain exposes too little data; printed next to *passed*.
    pub disabled: BTreeSet<Invariant>,
}

/// An invariant, by the name that a scenario uses to disable it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Invariant {
    /// Safety: one hash at a height on all nodes.
    Fork,
    /// Safety: one application state at a height on all nodes.
    AppState,
    /// Safety: the hash that a node reported for a height never changes.
    HashChange,
    /// Safety: a node's height never decreases.
    HeightRegression,
    /// Safety: the parent of block h+1 is block h.
    ParentLink,
    /// Safety: a side without quorum makes no progress.
    Minority,
    /// Liveness: the chain never stalls for longer than `max_stall`.
    MaxStall,
    /// Liveness: no node is more than `max_lag` blocks behind the quorum height.
    MaxLag,
    /// Liveness: no exit or restart that no step caused.
    Restarts,
    /// Evidence: every height compared on two nodes or more.
    Coverage,
}
