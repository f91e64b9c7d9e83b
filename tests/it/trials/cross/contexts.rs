//! The dimensions of a context: the kind of chain, the load, the fault or upgrade, and when and where a defect begins.

use trialnet_model::quorum::ConsensusModel;

/// The node that a fault targets, and the last one that an upgrade replaces.
pub(super) const TARGET: &str = "validator-3";

/// The number of dimensions.
pub(super) const DIMENSIONS: usize = 7;
/// The position of [`EVENTS`] among them.
pub(super) const EVENT_DIMENSION: usize = 4;

/// Returns the names of each dimension's values, in the order of a cell's name.
pub(super) fn dimensions() -> [Vec<&'static str>; DIMENSIONS] {
    [
        CONSENSUS.iter().map(|row| row.name).collect(),
        FINALITY.iter().map(|row| row.0).collect(),
        BLOCKS.iter().map(|row| row.0).collect(),
        LOADS.iter().map(|row| row.name).collect(),
        EVENTS.iter().map(|row| row.name).collect(),
        ONSETS.iter().map(|row| row.0).collect(),
        CULPRITS.iter().map(|row| row.0).collect(),
    ]
}

pub(super) struct Consensus {
    /// The value of the definition's `consensus`.
    pub(super) name: &'static str,
    pub(super) model: ConsensusModel,
    pub(super) has_signers: bool,
}

const fn consensus(name: &'static str, model: ConsensusModel, has_signers: bool) -> Consensus {
    Consensus {
        name,
        model,
        has_signers,
    }
}

pub(super) const CONSENSUS: &[Consensus] = &[
    consensus("bft", ConsensusModel::Bft, true),
    consensus("raft", ConsensusModel::Raft, false),
    consensus("clique", ConsensusModel::Clique, false),
    consensus("longest-chain", ConsensusModel::LongestChain { depth: 3 }, false),
    consensus("gasper", ConsensusModel::Gasper { slots_per_epoch: 3 }, true),
    consensus("none", ConsensusModel::Unknown, true),
];

/// Whether the finalized height trails the head, and has a query.
pub(super) const FINALITY: &[(&str, bool)] = &[("no-lag", false), ("lag", true)];

/// Whether the chain makes no empty blocks.
pub(super) const BLOCKS: &[(&str, bool)] = &[("steady", false), ("idle", true)];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    None,
    /// A `tx` step before, during and after the event.
    Steps,
    /// The same, each with an `expect.tx`.
    ExpectedSteps,
    /// A constant rate during all steps.
    Constant,
    /// A background step with the ID `ramp`.
    Ramp,
}

pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) traffic: Traffic,
    /// The scenario's `load`, or that of its first step.
    pub(super) table: &'static str,
}

const fn load(name: &'static str, traffic: Traffic, table: &'static str) -> Load {
    Load { name, traffic, table }
}

pub(super) const LOADS: &[Load] = &[
    load("no-load", Traffic::None, ""),
    load("tx", Traffic::Steps, ""),
    load("expect-tx", Traffic::ExpectedSteps, ""),
    load("plain", Traffic::Constant, "{ rate = 5 }"),
    load("checked", Traffic::Constant, "{ rate = 5, checked = true }"),
    load(
        "ramp",
        Traffic::Ramp,
        "{ rate = { from = 3, to = 6, step = 3 }, for = '3s' }",
    ),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Span {
    /// Nothing happens.
    None,
    /// A fault that lasts until it is healed.
    UntilHealed,
    /// A fault that ends by itself.
    Brief,
    /// An upgrade of all nodes to the version `2.0`.
    Upgrade,
}

/// What an event does to [`TARGET`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The node goes on following the chain.
    Hinders,
    /// The node goes on following the chain, without one of its links.
    CutsLink,
    /// The node takes no blocks, but its process remains.
    Suspends,
    /// No side has a majority.
    Splits,
    /// The process ends, and another one starts on its data.
    Restarts,
    /// The process ends, and another one starts on changed data.
    ChangesData,
}

impl Effect {
    /// Returns whether all nodes go on following the chain.
    pub(super) const fn is_mild(self) -> bool {
        matches!(self, Self::Hinders | Self::CutsLink)
    }
}

/// What an event needs besides a chain definition on the local backend.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    Pods,
    /// Pods with in-memory volumes.
    SmallVolumes,
    /// The built-in devnode.
    Devnode,
}

/// A fault or an upgrade.
pub(super) struct Event {
    pub(super) name: &'static str,
    pub(super) span: Span,
    pub(super) effect: Effect,
    pub(super) need: Need,
    /// The first step is the fault or the upgrade. `{target}` stands for the selector of [`TARGET`], and `{height}` for
    /// a height that the chain reaches soon.
    pub(super) steps: &'static [&'static str],
    /// Steps that run before any defect begins.
    pub(super) setup: &'static [&'static str],
}

impl Event {
    const fn new(name: &'static str, span: Span, effect: Effect, steps: &'static [&'static str]) -> Self {
        Self {
            name,
            span,
            effect,
            need: Need::Nothing,
            steps,
            setup: &[],
        }
    }

    /// Returns whether both are upgrades, or both are other events with a similar effect.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let are_alike = self.effect == other.effect || self.effect.is_mild() && other.effect.is_mild();
        are_alike && (self.span == Span::Upgrade) == (other.span == Span::Upgrade)
    }

    const fn on(self, need: Need) -> Self {
        Self { need, ..self }
    }

    const fn after(self, setup: &'static [&'static str]) -> Self {
        Self { setup, ..self }
    }
}

const fn held(name: &'static str, effect: Effect, steps: &'static [&'static str]) -> Event {
    Event::new(name, Span::UntilHealed, effect, steps)
}

const fn brief(name: &'static str, effect: Effect, steps: &'static [&'static str]) -> Event {
    Event::new(name, Span::Brief, effect, steps)
}

const fn upgrade(name: &'static str, steps: &'static [&'static str]) -> Event {
    Event::new(name, Span::Upgrade, Effect::Restarts, steps)
}

#[rustfmt::skip]
pub(super) const EVENTS: &[Event] = {
    use Effect::{ChangesData, CutsLink, Hinders, Restarts, Splits, Suspends};
    use Need::{Devnode, Pods, SmallVolumes};
    &[
        Event::new("no-event", Span::None, Hinders, &[]),
        held("kill", Restarts, &["kill = { {target} }"]),
        held("stop", Restarts, &["stop = { {target} }"]),
        brief("restart", Restarts, &["restart = { {target} }"]),
        held("pause", Suspends, &["pause = { {target} }"]),
        held("isolate", Suspends, &["isolate = { {target} }"]),
        held("partition", Splits, &[
            "partition = { sides = [['validator-0', 'validator-1'], ['validator-2', 'validator-3']] }",
        ]),
        held("cut-link", CutsLink, &["cut_link = { between = [['validator-0'], ['validator-3']] }"]),
        held("delay", Hinders, &["delay = { {target}, latency = '50ms' }"]),
        held("bandwidth", Hinders, &["bandwidth = { {target}, rate = '2mbit' }"]),
        held("misbehave", Suspends, &["misbehave = { {target}, behavior = 'hang' }"]).on(Devnode),
        brief("wipe", ChangesData, &["restart = { {target}, wipe = true, unsafe_double_sign = true }"]),
        held("corrupt-files", ChangesData, &[
            "kill = { {target} }",
            "corrupt_files = { {target}, file = 'blocks', bytes = 3 }",
        ]),
        held("restore", ChangesData, &["kill = { {target} }", "restore = { unsafe_double_sign = true }"]).after(&[
            "id = 'backup', stop = { {target} }",
            "snapshot = { {target} }",
            "heal = 'backup'",
            "expect.recovery = { of = 'backup', within = '10s' }",
        ]),
        brief("delete-pod", Restarts, &["kill = { {target}, method = 'delete' }"]).on(Pods),
        held("drain", Restarts, &["drain = { {target} }"]).on(Pods),
        held("cordon", Hinders, &["cordon = { {target} }"]).on(Pods),
        held("node-failure", Restarts, &["node_failure = { {target}, method = 'stop' }"]).on(Pods),
        held("packet-loss", Hinders, &["packet_loss = { {target}, percent = 20 }"]).on(Pods),
        held("stress", Hinders, &["stress = { {target}, cpu = 2 }"]).on(Pods),
        held("disk-read-only", Restarts, &["disk_read_only = { {target} }"]).on(Pods),
        held("disk-fill", Restarts, &["disk_fill = { {target}, percent = 100 }"]).on(SmallVolumes),
        upgrade("rolling", &["upgrade = { {version}, strategy = 'rolling' }"]),
        upgrade("batch", &["upgrade = { {version}, strategy = 'batch', batch = 1 }"]),
        upgrade("canary", &["upgrade = { {version}, strategy = 'canary', batch = 1 }"]),
        upgrade("all-at-once", &["upgrade = { {version}, strategy = 'all-at-once' }"]),
        upgrade("at-height", &["upgrade = { {version}, strategy = 'at-height', height = {height} }"]).on(Devnode),
    ]
};

/// The faults that the simulated backend cannot inject or probe.
pub(super) const UNSIMULATED_FAULTS: &[&str] = &[
    "clock_skew",
    "disk_delay",
    "disk_errors",
    "dns",
    "packet_corrupt",
    "packet_duplicate",
    "packet_reorder",
    "power_loss",
    "twin",
];

/// When a defect begins, relative to the event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Onset {
    /// A few blocks before its step.
    Before,
    /// When its effect is verified.
    During,
    /// When the nodes have recovered.
    After,
}

pub(super) const ONSETS: &[(&str, Onset)] = &[
    ("before", Onset::Before),
    ("during", Onset::During),
    ("after", Onset::After),
];

/// The node that has the behavior, unless all have it.
pub(super) const CULPRITS: &[(&str, &str)] = &[("target", TARGET), ("bystander", "validator-1")];
