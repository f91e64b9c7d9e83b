//! The ledger of facts: what each node has said about final blocks, final transactions and its own version.
//!
//! One rule, [`Facts::add`], compares a reading with the node's earlier ones and with those of the other nodes. Callers
//! pass only final readings, so that nothing is accused while it may still change.
//!
//! A step that wipes a node or rolls it back changes which heights the node must have, but not their values: the node
//! must get the same blocks again, and what it has said before remains evidence.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::tx::TxResult;
use trialnet_model::record::{Header, Query};
use trialnet_model::{Invariant, StepId};

use crate::check::CheckId;
use crate::checks::agreement::conflicts::Disputes;
use crate::checks::agreement::table::{AgreementTable, HashMatch};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::view::View;
use crate::view::nodes::NodeId;

/// What a fact is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The hash of the block at a height.
    Block,
    /// The application state after a height.
    State,
    /// The height and the result code of a transaction.
    Transaction,
    /// The version of one node after its upgrade by the step with this index.
    Version(usize),
}

impl Kind {
    /// Returns the check and the code for nodes that contradict each other.
    pub(super) const fn conflict(self) -> (CheckId, FindingCode) {
        match self {
            Self::Block => (CheckId::Invariant(Invariant::Fork), FindingCode::SafetyFork),
            Self::State => (CheckId::Invariant(Invariant::AppState), FindingCode::SafetyAppState),
            Self::Transaction => (CheckId::TRANSACTIONS, FindingCode::SafetyTxResult),
            Self::Version(_) => (CheckId::STEPS, FindingCode::UpgradeVersion),
        }
    }

    /// Returns the check and the code for a node that contradicts itself.
    const fn change(self) -> (CheckId, FindingCode) {
        match self {
            Self::Block => (CheckId::Invariant(Invariant::HashChange), FindingCode::SafetyHashChange),
            other => other.conflict(),
        }
    }
}

/// One reading from one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fact<'a> {
    pub(super) kind: Kind,
    /// Readings of one kind with the same key must have the same value.
    pub(super) key: u64,
    /// The height that a finding names.
    pub(super) height: u64,
    /// The words before the value in a message, such as "hash".
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    /// The header of a block, as evidence for a fork.
    pub(super) header: Option<&'a Header>,
}

impl<'a> Fact<'a> {
    pub(super) const fn block(height: u64, hash: &'a str, header: Option<&'a Header>) -> Self {
        Self {
            kind: Kind::Block,
            key: height,
            height,
            name: "hash",
            value: hash,
            header,
        }
    }

    pub(super) const fn state(height: u64, hash: &'a str) -> Self {
        Self {
            kind: Kind::State,
            name: "application state",
            ..Self::block(height, hash, None)
        }
    }
}

/// The final facts of all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) blocks: AgreementTable,
    pub(crate) states: AgreementTable,
    /// By a digest of the transaction's hash.
    pub(super) transactions: AgreementTable,
    /// By the number of the upgrade. Each row has only the upgraded node.
    versions: AgreementTable,
    /// The name and the height of each transaction that has a conflict, by its key.
    pub(super) disputed_txs: BTreeMap<u64, (String, u64)>,
    pub(super) disputes: Disputes,
}

impl Facts {
    /// Returns the table of the application states or of the block hashes.
    pub(super) fn table(&self, query: Query) -> &AgreementTable {
        if query == Query::AppState {
            &self.states
        } else {
            &self.blocks
        }
    }

    /// Compares a reading of `node` with that node's earlier ones, and with those of the other nodes. A change is
    /// reported at once. A conflict between nodes waits until it shows which of them is wrong.
    pub(super) fn add(&mut self, view: &View, node: NodeId, fact: Fact<'_>, ledger: &mut Ledger) -> HashMatch {
        let table = match fact.kind {
            Kind::Block => &mut self.blocks,
            Kind::State => &mut self.states,
            Kind::Transaction => &mut self.transactions,
            Kind::Version(_) => &mut self.versions,
        };
        let result = table.insert(node, fact.key, fact.value, fact.header, view.run.now());
        if let Some(conflict) = table.conflicts.get_mut(&fact.key)
            && result != HashMatch::Agrees
        {
            // The finding is derived later, when these faults may have ended.
            conflict.faults.get_or_insert_with(|| view.faults.active_ids());
            self.disputes.mark_changed();
        }
        if let HashMatch::Changed { previous } = &result {
            let (check, code) = fact.kind.change();
            let expected = format!("{} {previous}, as this node reported before", fact.name);
            let observed = format!("{} {}", fact.name, fact.value);
            let mut draft = DraftFinding::new(code, view.run.now(), expected, observed);
            if let Kind::Version(step) = fact.kind {
                draft = draft.in_step(step);
            }
            ledger.report(view, check, draft.on_node(node).at_height(fact.height));
        } else if fact.kind == Kind::Block {
            let (check, _) = fact.kind.change();
            ledger.record(view, check, Some(node), Evaluation::Fine);
        }
        // The checks of the other kinds hold on evidence of their own.
        if result == HashMatch::Agrees && matches!(fact.kind, Kind::Block | Kind::State) {
            let (check, _) = fact.kind.conflict();
            ledger.record(view, check, Some(node), Evaluation::Fine);
        }
        result
    }

    /// Adds the final result that `node` has reported for a transaction of the step `id`.
    pub(super) fn add_tx(&mut self, view: &View, node: NodeId, id: &StepId, tx: &TxResult, ledger: &mut Ledger) {
        let name = format!("transaction {} of \"{id}\"", trialnet_model::abbreviate(&tx.hash));
        let fact = Fact {
            kind: Kind::Transaction,
            key: trialnet_model::hash64(&tx.hash),
            height: tx.height,
            name: &name,
            value: &format!("at height {} with code {}", tx.height, tx.code),
            header: None,
        };
        self.add(view, node, fact, ledger);
        if self.transactions.conflicts.contains_key(&fact.key) {
            self.disputed_txs.entry(fact.key).or_insert((name.clone(), tx.height));
        }
    }

    /// Discards what `node` has reported from `height` on, as far as a finding with `code` explains it. Another block
    /// leads to other states and results, but those justify no other block.
    pub(super) fn forget(&mut self, node: NodeId, height: u64, code: FindingCode) {
        // Transactions are keyed by their hash, not by a height, so all of them are discarded.
        self.transactions.forget(node, 0);
        self.disputed_txs
            .retain(|key, _| self.transactions.conflicts.contains_key(key));
        self.states.forget(node, height);
        if !matches!(code, FindingCode::SafetyAppState | FindingCode::SafetyTxResult) {
            self.blocks.forget(node, height);
            self.disputes.forget_parents(node);
        }
    }
}
