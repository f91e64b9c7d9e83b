//! What the judge checks: expectations and invariants.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName};

/// An expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expect {
    /// The condition.
    pub condition: Condition,
    /// The nodes to check; `None` for all started nodes without a declared fault at evaluation time.
    pub nodes: Option<Vec<NodeName>>,
    /// When the condition must hold.
    pub window: Window,
}

/// The scope of an expectation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectScope<'a> {
    /// The network as a whole.
    Network,
    /// These nodes.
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
    /// Inclusive.
    pub at_least: Option<u64>,
    /// Inclusive.
    pub at_most: Option<u64>,
}

/// The condition of an expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Each node's height; without `nodes`, the quorum's height Q.
    Height(Bounds),
    /// Q grows by this many blocks from the step's start, while the faults that were active then are still active.
    Progress {
        /// The number of blocks.
        blocks: u64,
    },
    /// No node makes progress; the scenario reference has the exact definition.
    Halt {
        /// The fault that causes it.
        of: String,
    },
    /// The targets of a fault have caught up.
    Recovery {
        /// The fault.
        of: String,
    },
    /// Blocks behind Q.
    Lag(Bounds),
    /// Number of peers.
    Peers(Bounds),
    /// The version string that the node reports.
    Version {
        /// The exact string.
        is: String,
    },
    /// The validator set as the nodes report it.
    Validators {
        /// The number of validators.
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
        /// The `tx` step.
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
    /// Liveness: `max_stall`.
    MaxStall,
    /// Liveness: `max_lag`.
    MaxLag,
    /// Liveness: no exit or restart that no step caused.
    Restarts,
    /// Evidence: every height compared on two nodes or more.
    Coverage,
}
