//! What the judge checks: expectations and invariants.

mod traits;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::traits::{Traits, Violation};
use crate::plan::clients::KubeService;
use crate::record::assertions::{OUTPUT_PLACEHOLDER, OUTPUT_VARIABLE};
use crate::record::reading::Predicate;
use crate::series::{BuiltinSeries, SeriesCondition};
use crate::{Bounds, Ms, NodeName, StepId, definition};

/// The content of an `expect` step: a condition that must hold on some nodes within a time window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expect {
    /// What must be true of the nodes or the chain.
    pub condition: Condition,
    /// The nodes to check; `None` for all started nodes that no fault targets when the expectation is evaluated.
    pub nodes: Option<Vec<NodeName>>,
    /// When the condition must hold.
    pub window: Window,
    /// Whether it is enough that the condition holds on one of the nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_node: bool,
}

/// The nodes that an expectation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectScope<'a> {
    /// The network as a whole.
    Network,
    /// The nodes that the expectation lists.
    Nodes(&'a [NodeName]),
    /// All started nodes that no fault targets when the expectation is evaluated.
    Unaffected,
}

impl Expect {
    /// Returns an expectation that names no nodes.
    #[must_use]
    pub const fn of_network(condition: Condition, window: Window) -> Self {
        Self {
            condition,
            nodes: None,
            window,
            any_node: false,
        }
    }

    /// Returns whether later templates can read the tested value, if the step has an ID.
    #[must_use]
    pub fn keeps_value(&self) -> bool {
        matches!(self.condition, Condition::Response(..) | Condition::ServiceResponse(..))
            && self.window != Window::Never
    }

    /// Returns whether the expectation tests a statistic that [covers the run so far](SeriesCondition::covers_run).
    #[must_use]
    pub fn covers_run(&self) -> bool {
        matches!(&self.condition, Condition::Series(tested) if tested.covers_run(self.window))
    }

    /// Returns the nodes on which the judge evaluates the expectation.
    #[must_use]
    pub fn scope(&self) -> ExpectScope<'_> {
        match (&self.condition, &self.nodes) {
            _ if self.condition.builtin_series() == Some(BuiltinSeries::BlockTime) => ExpectScope::Network,
            (
                Condition::Halt { .. }
                | Condition::Recovery { .. }
                | Condition::Evidence { .. }
                | Condition::Packet { .. }
                | Condition::ServiceResponse(..)
                | Condition::Load { .. },
                _,
            )
            | (Condition::Height(_) | Condition::Progress { .. } | Condition::Finality(Finality::Stalls), None) => {
                ExpectScope::Network
            }
            (_, Some(nodes)) => ExpectScope::Nodes(nodes),
            (_, None) => ExpectScope::Unaffected,
        }
    }
}

/// When an expectation has to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Window {
    /// The condition must hold the first time that all checked nodes are observed after the step began.
    Now,
    /// The condition must hold at some moment before this timeout expires.
    Within(Ms),
    /// The condition must hold continuously for this long.
    For(Ms),
    /// The condition must not hold at any time until the end of the run.
    Never,
}

/// The source of an expectation's values, and their test. Several keywords of the language can lower to one source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Each listed node's height or, without `nodes`, the quorum height (the height that a quorum has reached).
    Height(Bounds),
    /// The chain commits `blocks` new blocks after the step begins, and before any fault ends that was active when the
    /// step began. With `nodes`, each listed node gains that many blocks.
    Progress {
        /// The number of new blocks required.
        blocks: u64,
    },
    /// Whether nodes finalize blocks that are built after the step begins.
    Finality(Finality),
    /// The chain commits no new blocks while a fault is active.
    Halt {
        /// The ID of the fault that causes the halt.
        of: StepId,
    },
    /// The targets of a fault have caught up with the chain after the fault was reverted.
    Recovery {
        /// The ID of the fault whose targets must catch up.
        of: StepId,
    },
    /// A statistic of a series. Those of a load are [`Self::Load`].
    Series(Box<SeriesCondition>),
    /// The version string that the node reports.
    /// `equals` may also be the name of a version of the scenario.
    Version(Box<Predicate>),
    /// The validator set as the nodes report it.
    Validators {
        /// The expected number of validators; `None` for any.
        count: Option<Bounds>,
        /// The expected voting power by node name. Other validators are allowed, unless `count` rules them out.
        powers: BTreeMap<NodeName, u64>,
    },
    /// A line that appears in a node's log.
    Log(LogPattern),
    /// A part of the response to a request that the engine sends to each node.
    Response(Box<definition::query::Query>, Box<Predicate>),
    /// A part of the response to a request that the engine sends through a Kubernetes Service.
    ServiceResponse(KubeService, Box<definition::query::Query>, Box<Predicate>),
    /// Restarts of the node's process that no step caused.
    Restarts(Bounds),
    /// The number of blocks that the node has abandoned in its deepest reorganization so far.
    Reorg(Bounds),
    /// The transaction of a `tx` step is committed, once, and on every node.
    Tx {
        /// The ID of the `tx` step that sent the transaction.
        of: StepId,
    },
    /// The packet of a transfer is in this state.
    Packet {
        /// The ID of the `tx` step that sent the transfer.
        of: StepId,
        /// The required state.
        state: crate::plan::ibc::PacketState,
    },
    /// A goal of a load: over a `for` window, over five block times `within` a timeout, or else over the whole load.
    /// For the committed share, `within` is the time that the last transactions may take.
    Load {
        /// The ID of the load.
        of: StepId,
        /// What the load must achieve.
        goal: crate::record::load::LoadGoal,
    },
    /// The sum of all account balances equals the chain's total supply, and every node reports the same sum for the
    /// same block.
    Balances,
    /// A block holds evidence that each of these validators signed conflicting votes. On a chain that jails validators,
    /// each is also tombstoned (jailed forever).
    Evidence {
        /// The validators that double-signed.
        against: Vec<NodeName>,
    },
}

/// What an `expect.finality` requires. Only blocks above the highest head at the start of the step count, because the
/// votes that were cast before can still finalize older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Finality {
    /// Each node finalizes this many new blocks.
    Advances(u64),
    /// No node finalizes a new block.
    Stalls,
}

impl fmt::Display for Finality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Advances(blocks) => write!(f, "finality of {}", crate::count(*blocks, "new block")),
            Self::Stalls => f.write_str("no finality of new blocks"),
        }
    }
}

/// What an `expect.log` searches for in each line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogPattern {
    /// Text that the line contains.
    Contains(String),
    /// A regular expression that matches a part of the line.
    Matches(String),
}

/// Formats the pattern as [`Record::Log`](crate::record::Record::Log) names it: the text, or `/EXPRESSION/`.
impl fmt::Display for LogPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Contains(text) => f.write_str(text),
            Self::Matches(expression) => write!(f, "/{expression}/"),
        }
    }
}

/// The settings of the invariants, which are checked throughout the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invariants {
    /// How long the chain may go without a new block, unless a fault explains the stall.
    pub max_stall: Ms,
    /// How many blocks a node may trail the height that a quorum has reached, unless a fault explains the lag.
    pub max_lag: u64,
    /// How long the finalized height may stand still while a quorum is online; `None` if the chain reports no
    /// finalized height, or may be idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_finality_stall: Option<Ms>,
    /// The invariants that are not checked, because the scenario disables them or the chain exposes too little data.
    pub disabled: BTreeSet<Invariant>,
    /// Whether nodes and services report [assertions](crate::record::assertions), which must hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assertions: bool,
    /// Whether the steps continue after an invariant has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continue_on_failure: bool,
}

impl Invariants {
    /// Returns the name and value of the environment variable with which a process reports assertions, if it does.
    #[must_use]
    pub fn assertion_variable(&self) -> Option<(String, String)> {
        self.assertions
            .then(|| (OUTPUT_VARIABLE.to_owned(), OUTPUT_PLACEHOLDER.to_owned()))
    }
}

crate::keywords! {
    /// An invariant, by the name that a scenario uses to disable it.
    pub enum Invariant {
        /// Safety: all nodes report the same block hash for a height.
        Fork = "fork",
        /// Safety: all nodes report the same application state for a height.
        AppState = "app-state",
        /// Safety: the hash that a node reported for a height never changes.
        HashChange = "hash-change",
        /// Safety: a node's height never decreases.
        HeightRegression = "height-regression",
        /// Safety: the parent of block h+1 is block h.
        ParentLink = "parent-link",
        /// Safety: the side of a partition that has no quorum commits no blocks.
        Minority = "minority",
        /// Safety: the chain commits evidence of a double sign only if a step allows that validator to double-sign.
        DoubleSign = "double-sign",
        /// Safety: at the end, no IBC packet is pending, and each channel's escrow equals its vouchers.
        Escrow = "escrow",
        /// Liveness: the chain never stalls for longer than `max_stall`.
        MaxStall = "max-stall",
        /// Liveness: the finalized height never stands still for longer than `max_finality_stall`.
        MaxFinalityStall = "max-finality-stall",
        /// Liveness: no node is more than `max_lag` blocks behind the height that a quorum has reached.
        MaxLag = "max-lag",
        /// Liveness: every validator without a fault signs blocks.
        Participation = "participation",
        /// Liveness: a node's process exits, restarts or logs a fatal error only if a step causes it.
        Restarts = "restarts",
        /// Liveness: a node neither crashes nor exits with an error code after SIGTERM.
        CleanShutdown = "clean-shutdown",
        /// Evidence: every node reports each height of the run, so that a fork would be noticed.
        Coverage = "coverage",
    }
}
