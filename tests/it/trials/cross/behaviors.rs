//! The defects with the findings that are right for them, and the oddities of healthy chains.

use trialnet_model::quorum::ConsensusModel;
use trialnet_testkit::Quirk;

use super::cell::Exclusion;
use super::contexts::{Effect, Need, Onset, Span, Traffic};

/// When a behavior begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// With the network.
    Launch,
    /// At the cell's onset.
    Onset,
    /// At the first restart after the onset. Unless the event restarts the node, a later step does.
    Restart,
    /// After all other steps, so that the behavior's own steps are the last.
    End,
}

pub(super) struct Behavior {
    pub(super) name: &'static str,
    pub(super) quirk: Option<Quirk>,
    /// Whether only the cell's culprit has the quirk. A finding that names a node must then name that one.
    pub(super) is_of_one_node: bool,
    pub(super) start: Start,
    /// The run must have a finding with a code of one of these lists. Without any, it must pass.
    right: &'static [&'static [&'static str]],
    /// Steps that upgrade the culprit first, unless the event is an upgrade.
    pub(super) setup: &'static [&'static str],
    /// Steps that follow the onset. `{culprit}` stands for the node's selector, and `{until_final}` for a number of
    /// blocks after which the first blocks since the onset are final.
    pub(super) steps: &'static [&'static str],
    pub(super) exclusions: &'static [Exclusion],
}

impl Behavior {
    pub(super) fn is_healthy(&self) -> bool {
        self.right.is_empty()
    }

    pub(super) fn is_ordinary(&self) -> bool {
        self.quirk.is_none() && self.steps.is_empty()
    }

    pub(super) fn codes(&self) -> Vec<&'static str> {
        self.right.concat()
    }

    pub(super) fn violates_safety(&self) -> bool {
        self.codes().iter().any(|code| code.starts_with("safety/"))
    }

    const fn on_one_node(mut self) -> Self {
        self.is_of_one_node = true;
        self
    }

    const fn begins_at(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    const fn after(mut self, setup: &'static [&'static str]) -> Self {
        self.setup = setup;
        self
    }

    const fn then(mut self, steps: &'static [&'static str]) -> Self {
        self.steps = steps;
        self
    }

    const fn unless(mut self, exclusions: &'static [Exclusion]) -> Self {
        self.exclusions = exclusions;
        self
    }
}

const fn ordinary(name: &'static str) -> Behavior {
    Behavior {
        name,
        quirk: None,
        is_of_one_node: false,
        start: Start::Launch,
        right: &[],
        setup: &[],
        steps: &[],
        exclusions: &[],
    }
}

const fn healthy(name: &'static str, quirk: Quirk) -> Behavior {
    Behavior {
        quirk: Some(quirk),
        ..ordinary(name)
    }
}

const fn chain_defect(name: &'static str, quirk: Quirk, right: &'static [&'static [&'static str]]) -> Behavior {
    Behavior {
        start: Start::Onset,
        right,
        ..healthy(name, quirk)
    }
}

const fn node_defect(name: &'static str, quirk: Quirk, right: &'static [&'static [&'static str]]) -> Behavior {
    chain_defect(name, quirk, right).on_one_node()
}

const fn restart_defect(name: &'static str, quirk: Quirk, right: &'static [&'static [&'static str]]) -> Behavior {
    node_defect(name, quirk, right).begins_at(Start::Restart)
}

/// The first conflict ends the run: with another node, with the node's earlier answer, or with its next block.
const OTHER_HASH: &[&str] = &["safety/fork", "safety/hash-change", "safety/parent-link"];
const OTHER_STATE: &[&str] = &["safety/app-state"];
const OTHER_RESULT: &[&str] = &["safety/tx-result", "expect/tx"];
const LOST_HISTORY: &[&str] = &["safety/history-lost", "safety/tx-lost"];
/// A node that lacks all blocks below a height may have pruned them, so the run may also be inconclusive.
const UNPROVEN_PRUNING: &[&str] = &["evidence/coverage", "evidence/app-state"];
const UNCOMMITTED: &[&str] = &["expect/tx", "expect/load"];
/// The step or phase that first waits for the node's recovery.
const NOT_RECOVERED: &[&str] = &["expect/recovery", "upgrade/gate", "liveness/not-recovered"];
/// The steps that wait for blocks on every node, and may time out first.
const NO_PROGRESS: &[&str] = &["expect/tx", "upgrade/halt"];
/// Without a node, the others may lack a quorum during the event.
const STALL: &[&str] = &["liveness/stall"];

const NO_TXS: Exclusion = Exclusion("the scenario sends no transactions", |cell| {
    cell.load.traffic == Traffic::None
});
const NO_RATE: Exclusion = Exclusion("the scenario has no load", |cell| {
    !matches!(cell.load.traffic, Traffic::Constant | Traffic::Ramp)
});
const RAMP: Exclusion = Exclusion("a ramp measures what the chain does not commit", |cell| {
    cell.load.traffic == Traffic::Ramp
});
const NO_SIGNERS: Exclusion = Exclusion("the chain does not show its signers", |cell| {
    !cell.consensus.has_signers
});
const NO_FINALIZED: Exclusion = Exclusion("the chain reports no finalized height", |cell| !cell.reports_finalized);
const INSTANT_FINALITY: Exclusion = Exclusion("every block is final", |cell| cell.finality_lag() == 0);
const DATA_CHANGED: Exclusion = Exclusion("the event withdraws what the node has said", |cell| {
    cell.event.effect == Effect::ChangesData && cell.is_on_target() && cell.onset != Onset::After
});
const FINALITY_SUSPENDED: Exclusion = Exclusion("no block is final while miners may be separated", |cell| {
    cell.consensus.model.can_diverge() && cell.onset == Onset::During && cell.event.effect != Effect::Hinders
});
const SHORT_HISTORY: Exclusion = Exclusion(
    "after a reorg, the observer reads more blocks than the simulated miners keep; real ones keep hundreds",
    |cell| cell.consensus.model.can_diverge() && matches!(cell.event.effect, Effect::Suspends | Effect::Splits),
);
const HALTED: Exclusion = Exclusion("no side can make final blocks", |cell| {
    cell.onset == Onset::During && cell.event.effect == Effect::Splits
});
const DURING_EVENT: Exclusion = Exclusion("the event may account for it", |cell| cell.onset == Onset::During);
const EARLY_HALT: Exclusion = Exclusion("the chain reaches the halt height during the wait", |cell| {
    cell.event.name == "at-height" && cell.onset == Onset::Before
});
const NO_BLOCKS: Exclusion = Exclusion("the node gets no blocks", |cell| {
    let is_held = cell.onset == Onset::During && cell.event.span == Span::UntilHealed;
    is_held && cell.is_on_target() && !cell.event.effect.is_mild()
});

/// Lets the first blocks become old enough to be pruned.
const AWAIT_OLD: &str = "expect.progress = { blocks = 10, within = '20s' }";
const AWAIT_FINAL: &str = "expect.progress = { blocks = {until_final}, within = '20s' }";
const AWAIT_REPAIR: &str = "expect.recovery = { of = 'repair', within = '10s' }";

#[rustfmt::skip]
pub(super) const BEHAVIORS: &[Behavior] = &[
    ordinary("healthy"),
    healthy("speculative-head", Quirk::Speculates).unless(&[NO_FINALIZED]),
    healthy("shallow-reorgs", Quirk::ReplacesTip).unless(&[INSTANT_FINALITY]),
    healthy("pruning", Quirk::Prunes).then(&[AWAIT_OLD]).unless(&[SHORT_HISTORY]),
    healthy("one-prunes-with-errors", Quirk::PrunesWithErrors).on_one_node()
        .then(&[AWAIT_OLD])
        .unless(&[SHORT_HISTORY]),
    healthy("expiring-index", Quirk::ExpiresIndex).then(&[AWAIT_OLD]).unless(&[NO_TXS]),
    healthy("skipped-heights", Quirk::SkipsHeights).unless(&[
        Exclusion("miners number their blocks consecutively", |cell| cell.consensus.model.can_diverge()),
    ]),
    healthy("overload", Quirk::HasSmallBlocks).unless(&[
        NO_RATE,
        Exclusion("the requests for blocks leave no room for the ramp's first stage", |cell| {
            cell.is_idle && cell.load.traffic == Traffic::Ramp
        }),
    ]),
    healthy("lost-mempool", Quirk::GossipsLate).unless(&[NO_TXS]),
    ordinary("rest").begins_at(Start::Onset).then(&["wait = '7s'"]).unless(&[
        Exclusion("the chain never rests", |cell| !cell.is_idle || cell.load.traffic == Traffic::Constant),
    ]),

    node_defect("fork", Quirk::Forks, &[OTHER_HASH]),
    chain_defect("deep-reorg", Quirk::ReplacesFinalBlocks, &[OTHER_HASH, OTHER_STATE]).unless(&[FINALITY_SUSPENDED]),
    chain_defect("deep-reorg-of-new-blocks", Quirk::ReplacesNewFinalBlocks, &[OTHER_HASH, OTHER_STATE])
        .then(&[AWAIT_FINAL])
        .unless(&[HALTED, FINALITY_SUSPENDED]),
    chain_defect("no-quorum-needed", Quirk::IgnoresQuorum, &[
        OTHER_HASH, OTHER_STATE, &["safety/minority-growth", "safety/grew-without-quorum"],
    ]).unless(&[
        Exclusion("the chain has a quorum", |cell| cell.event.effect != Effect::Splits || cell.onset == Onset::After),
        Exclusion("the model lets a minority build blocks", |cell| {
            !matches!(cell.consensus.model, ConsensusModel::Bft | ConsensusModel::Raft)
        }),
    ]),
    node_defect("diverged-state", Quirk::Diverges, &[OTHER_STATE]),
    node_defect("state-repaired-by-restart", Quirk::DivergesUntilRestart, &[OTHER_STATE])
        .then(&[AWAIT_FINAL, "id = 'repair', restart = { {culprit} }", AWAIT_REPAIR])
        .unless(&[HALTED, NO_BLOCKS, FINALITY_SUSPENDED]),
    node_defect("state-repaired-by-wipe", Quirk::DivergesUntilRestart, &[OTHER_STATE])
        .then(&[
            AWAIT_FINAL,
            "id = 'repair', restart = { {culprit}, wipe = true, unsafe_double_sign = true }",
            AWAIT_REPAIR,
        ])
        .unless(&[HALTED, NO_BLOCKS, FINALITY_SUSPENDED]),
    restart_defect("hash-changes", Quirk::RewritesHashes, &[OTHER_HASH]).unless(&[DATA_CHANGED]),
    restart_defect("state-changes", Quirk::RewritesStates, &[OTHER_STATE]).unless(&[DATA_CHANGED]),
    node_defect("height-regression", Quirk::Regresses, &[&["safety/height-regression", "safety/tx-lost"]]).unless(&[
        Exclusion("the heights of Gasper are not checked", |cell| cell.has_epochs()),
        DATA_CHANGED,
        FINALITY_SUSPENDED,
    ]),
    restart_defect("hole", Quirk::LosesSomeBlocks, &[LOST_HISTORY]).unless(&[DATA_CHANGED]),
    restart_defect("corrupt-history", Quirk::CorruptsHistory, &[LOST_HISTORY, UNPROVEN_PRUNING])
        .unless(&[DATA_CHANGED]),
    restart_defect("forgotten-history", Quirk::ForgetsHistory, &[LOST_HISTORY, UNPROVEN_PRUNING])
        .unless(&[DATA_CHANGED]),

    node_defect("lost-txs", Quirk::LosesTxs, &[&["safety/tx-lost", "expect/tx"]]).unless(&[NO_TXS]),
    node_defect("tx-fails-on-one-node", Quirk::FailsTxs, &[OTHER_RESULT]).unless(&[
        NO_TXS,
        Exclusion("the ramp may be over", |cell| cell.load.traffic == Traffic::Ramp && cell.onset != Onset::Before),
    ]),
    restart_defect("tx-result-changes", Quirk::RewritesTxResults, &[OTHER_RESULT]).unless(&[NO_TXS, DATA_CHANGED]),
    restart_defect("tx-succeeds-twice", Quirk::RepeatsTxs, &[OTHER_RESULT]).unless(&[NO_TXS, DATA_CHANGED]),
    chain_defect("commits-no-txs", Quirk::DropsTxs, &[UNCOMMITTED]).unless(&[NO_TXS, RAMP]),
    chain_defect("drops-most-txs", Quirk::DropsMostTxs, &[UNCOMMITTED]).unless(&[NO_RATE, RAMP]),
    chain_defect("drops-some-txs", Quirk::DropsSomeTxs, &[UNCOMMITTED]).then(&["wait = '12s'"]).unless(&[
        NO_RATE,
        RAMP,
        DURING_EVENT,
        EARLY_HALT,
    ]),

    node_defect("version-falls-back", Quirk::FallsBack, &[&["upgrade/version"]])
        .after(&["upgrade = { {version}, {culprit} }"])
        .unless(&[Exclusion("an upgrade needs persistent volumes", |cell| cell.event.need == Need::SmallVolumes)]),
    node_defect("never-signs", Quirk::StopsSigning, &[&["liveness/participation"], NOT_RECOVERED])
        .begins_at(Start::Launch)
        .unless(&[NO_SIGNERS]),
    node_defect("stops-signing", Quirk::StopsSigning, &[&["liveness/participation"], NOT_RECOVERED])
        .unless(&[NO_SIGNERS]),
    node_defect("syncs-forever", Quirk::StaysSyncing, &[NOT_RECOVERED]),
    node_defect("syncs-until-repaired", Quirk::SyncsUntilRestart, &[NOT_RECOVERED])
        .then(&["wait = '8s'", "id = 'repair', restart = { {culprit} }", AWAIT_REPAIR])
        .unless(&[DURING_EVENT, EARLY_HALT]),
    node_defect("no-peers", Quirk::HasNoPeers, &[NOT_RECOVERED]),
    node_defect("lag", Quirk::Lags, &[&["liveness/lag"], NOT_RECOVERED, NO_PROGRESS, STALL]),
    node_defect("hang", Quirk::Hangs, &[&["liveness/hang", "upgrade/unreachable"], NOT_RECOVERED]).unless(&[
        Exclusion("the halt ends the process before its hang is long enough", |cell| {
            cell.event.name == "at-height" && cell.onset == Onset::Before
        }),
    ]),
    node_defect("crash", Quirk::Crashes, &[&["liveness/exit", "upgrade/exited"], NOT_RECOVERED]),
    chain_defect("stall", Quirk::Stalls, &[STALL, NOT_RECOVERED, NO_PROGRESS]),
    chain_defect("halts-at-last-tx", Quirk::HaltsAfterTx, &[STALL, NOT_RECOVERED, NO_PROGRESS])
        .begins_at(Start::End)
        .then(&["tx = 'last=1'"]),
    chain_defect("finality-stall", Quirk::StopsFinalizing, &[&["liveness/finality"], NOT_RECOVERED, NO_PROGRESS])
        .unless(&[NO_FINALIZED]),
];
