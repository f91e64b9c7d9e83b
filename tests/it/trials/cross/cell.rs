//! One behavior in one context, and the combinations that cannot exist.

use std::fmt;

use trialnet_model::quorum::ConsensusModel;
use trialnet_testkit::FINALITY_LAG;

use super::behaviors::{Behavior, Start};
use super::contexts::{
    BLOCKS, CONSENSUS, CULPRITS, Consensus, DIMENSIONS, EVENTS, Event, FINALITY, LOADS, Load, Need, ONSETS, Onset,
    Span, TARGET, dimensions,
};

/// The number of nodes, all of which are validators.
pub(super) const VALIDATORS: usize = 4;

/// The index of a value in each dimension.
pub(super) type Values = [usize; DIMENSIONS];

#[derive(Clone, Copy)]
pub(super) struct Cell {
    pub(super) behavior: &'static Behavior,
    pub(super) values: Values,
    pub(super) consensus: &'static Consensus,
    pub(super) reports_finalized: bool,
    pub(super) is_idle: bool,
    pub(super) load: &'static Load,
    pub(super) event: &'static Event,
    pub(super) onset: Onset,
    pub(super) culprit: &'static str,
}

/// A reason why a cell cannot exist or has no right verdict, and the test for such a cell.
pub(super) struct Exclusion(
    #[expect(dead_code, reason = "it documents the table")] pub(super) &'static str,
    pub(super) fn(&Cell) -> bool,
);

/// The exclusions of all behaviors.
const EXCLUSIONS: &[Exclusion] = &[
    Exclusion("Gasper needs a `finalized` query, and fills every slot", |cell| {
        cell.has_epochs() && (!cell.reports_finalized || cell.is_idle)
    }),
    Exclusion("confirmations make the blocks of this chain final", |cell| {
        cell.confirmations() > 0 && cell.reports_finalized
    }),
    Exclusion("the devnode is a steady BFT chain without checked loads", |cell| {
        let is_plain = cell.consensus.model == ConsensusModel::Bft && !cell.reports_finalized && !cell.is_idle;
        cell.event.need == Need::Devnode && (!is_plain || cell.load.name == "checked")
    }),
    Exclusion("without an event, all times and nodes are alike", |cell| {
        cell.event.span == Span::None && (cell.onset != Onset::Before || !cell.is_on_target())
    }),
    Exclusion("the behavior has no onset", |cell| {
        matches!(cell.behavior.start, Start::Launch | Start::End) && cell.onset != Onset::Before
    }),
    Exclusion("all nodes have the behavior", |cell| {
        !cell.behavior.is_of_one_node && !cell.is_on_target()
    }),
];

impl Cell {
    /// Returns the cell, unless it is excluded.
    pub(super) fn new(behavior: &'static Behavior, values: Values) -> Option<Self> {
        let [consensus, finality, blocks, load, event, onset, culprit] = values;
        let cell = Self {
            behavior,
            values,
            consensus: &CONSENSUS[consensus],
            reports_finalized: FINALITY[finality].1,
            is_idle: BLOCKS[blocks].1,
            load: &LOADS[load],
            event: &EVENTS[event],
            onset: ONSETS[onset].1,
            culprit: CULPRITS[culprit].1,
        };
        let mut exclusions = EXCLUSIONS.iter().chain(behavior.exclusions);
        (!exclusions.any(|exclusion| exclusion.1(&cell))).then_some(cell)
    }

    pub(super) fn is_on_target(&self) -> bool {
        self.culprit == TARGET
    }

    pub(super) fn has_epochs(&self) -> bool {
        self.consensus.model.builds_without_quorum()
    }

    fn confirmations(&self) -> u64 {
        self.consensus.model.finality_depth(VALIDATORS)
    }

    /// Returns after how many further blocks, at most, a block is final.
    pub(super) fn finality_lag(&self) -> u64 {
        match self.consensus.model {
            ConsensusModel::Gasper { slots_per_epoch } => 2 * slots_per_epoch,
            _ if self.reports_finalized => FINALITY_LAG,
            _ => self.confirmations(),
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.behavior.name)?;
        for (names, value) in dimensions().iter().zip(self.values) {
            write!(f, "/{}", names[value])?;
        }
        Ok(())
    }
}
