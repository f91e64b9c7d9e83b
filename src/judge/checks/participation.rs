//! `participation`: every validator that follows the chain also signs blocks, unless a fault can keep it from that.
//!
//! After the last step, the run waits until each validator has signed again, or has missed enough blocks for a finding.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Phase, Record};
use trialnet_model::{Invariant, Ms, count};

use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::nodes::NodeId;

const PARTICIPATION: CheckId = CheckId::Invariant(Invariant::Participation);
/// The number of consecutive blocks without a validator's signature that is a finding.
const MAX_UNSIGNED_BLOCKS: u64 = 20;
/// The same number after the last step, if the validator has signed nothing.
const MIN_BLOCKS_OF_RUN: u64 = 10;
/// How long those blocks must take. On a very fast chain, a short delay of the host costs many votes.
const MIN_DURATION: Ms = Ms::secs(4);
/// How long after a block its signers must have been read.
const MAX_READ_DELAY: Ms = Ms::secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct Participation {
    /// The validators that have signed a block, were exempt from one, or have a finding.
    evaluated: BTreeSet<NodeId>,
    /// The obligations of the validators that still owed a signature when the wait for it ended.
    undecided: BTreeMap<NodeId, Obligation>,
    /// The validators whose latest blocks lack their signature.
    silences: BTreeMap<NodeId, Silence>,
}

/// The blocks since a validator's last signature that it should have signed.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Ms,
    first_height: u64,
    last_height: u64,
    blocks: u64,
}

impl Check for Participation {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::Participation { height, .. } if view.participation.shows_signers() => {
                for node in view.nodes.ids_where(|node| view.chain.power(&view.nodes, node) > 0) {
                    if let Some(evaluation) = self.evaluate(view, node, *height) {
                        ledger.record(view, PARTICIPATION, Some(node), evaluation);
                    }
                }
            }
            Record::Phase(Phase::Auditing) => self.conclude(view, ledger),
            _ => {}
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        if !view.participation.shows_signers() {
            return vec![Obligations::waived(
                PARTICIPATION,
                "the signers of the blocks are unknown",
            )];
        }
        let blocks = view.participation.blocks();
        let mut list = Vec::new();
        for node in view.nodes.ids_where(|_| true) {
            let obligation = match self.undecided.get(&node) {
                Some(undecided) => undecided.clone(),
                None if self.evaluated.contains(&node) => Obligation::Evaluated,
                None if view.chain.power(&view.nodes, node) == 0 => continue,
                None if view.run.auditing().is_none() => Obligation::Unchecked(None),
                None => Obligation::waived("the chain made too few blocks that it could sign"),
            };
            list.push((Some(node), obligation));
        }
        if has_unread_blocks(view) {
            list.push((None, unread_signers(view)));
        }
        vec![Obligations::new(PARTICIPATION, list).with_extent(count(blocks, "block"))]
    }
}

/// Whether the chain is so far ahead of the blocks whose signers were read that a silence could go unnoticed.
fn has_unread_blocks(view: &View) -> bool {
    let end = view.run.auditing().unwrap_or(view.run.now());
    if view.participation.blocks() == 0 {
        return view.chain.quorum_height_at(end) > view.run.ready_height().saturating_add(MIN_BLOCKS_OF_RUN);
    }
    let due = view.chain.quorum_height_at(end.since(MAX_READ_DELAY));
    due > view.participation.read_height().saturating_add(MAX_UNSIGNED_BLOCKS)
}

fn unread_signers(view: &View) -> Obligation {
    let observed = "no node returned those of the last blocks";
    Obligation::unchecked(DraftFinding::not_evaluated(view, "the signers of the blocks", observed))
}

impl Participation {
    /// Judges the silences that last until the closing audit.
    fn conclude(&mut self, view: &View, ledger: &mut Ledger) {
        for (&node, silence) in &self.silences {
            if silence.is_too_long(view, node) {
                ledger.report(view, PARTICIPATION, silence.to_draft(view, node));
            }
        }
        let goal = view.settle.goal().unwrap_or(0);
        let deadline = view.run.settling().unwrap_or_default() + view.run.plan().timeouts.settle;
        for node in view.list_owed_signatures() {
            let obligation = if view.participation.unread_above(&view.run, &view.chain).is_some() {
                unread_signers(view)
            } else if view.run.now() > deadline {
                let observed = "it signed none of the last blocks, and there were too few to tell why";
                let expected = "a signature after the last step";
                let draft = DraftFinding::not_evaluated(view, expected, observed);
                Obligation::unchecked(draft.on_node(node))
            } else if view.participation.is_silent_above(node, goal.saturating_sub(1)) {
                Obligation::waived("the run ended before it had signed again")
            } else {
                // It has missed a block only after the wait.
                continue;
            };
            self.undecided.insert(node, obligation);
        }
    }

    /// Evaluates the block at `height` for a validator; `None` if the block alone proves nothing.
    fn evaluate(&mut self, view: &View, node: NodeId, height: u64) -> Option<Evaluation> {
        let has_signed = !view.participation.is_silent_above(node, height.saturating_sub(1));
        if has_signed {
            self.silences.remove(&node);
            self.evaluated.insert(node);
            return Some(Evaluation::Fine);
        }
        if let Some(exemption) = view.exemptions().of_signature(node) {
            self.evaluated.insert(node);
            return Some(Evaluation::Exempt(exemption));
        }
        // Other checks report a node that is down or behind.
        if !view.recovery().follows_quorum(node) {
            return None;
        }
        let silence = self.silences.entry(node).or_insert(Silence {
            since: view.run.now(),
            first_height: height,
            last_height: height,
            blocks: 0,
        });
        silence.last_height = height;
        silence.blocks += 1;
        if !silence.is_too_long(view, node) {
            return None;
        }
        self.evaluated.insert(node);
        // Start a new count, so that one silence gives one finding.
        let silence = self.silences.remove(&node)?;
        Some(silence.to_draft(view, node).into())
    }
}

impl Silence {
    fn is_too_long(&self, view: &View, node: NodeId) -> bool {
        let blocks = match view.run.settling() {
            Some(_) if view.participation.is_silent_above(node, 0) => MIN_BLOCKS_OF_RUN,
            _ => MAX_UNSIGNED_BLOCKS,
        };
        // With epochs, a validator votes only once in each.
        let network = &view.run.plan().network;
        let two_epochs = network
            .epoch()
            .map_or(0, |epoch| 2 * epoch.0 / network.block_time.0.max(1));
        self.blocks >= blocks.max(two_epochs) && view.run.now().since(self.since) >= MIN_DURATION
    }

    fn to_draft(self, view: &View, node: NodeId) -> DraftFinding {
        let observed = format!(
            "{} follows the chain with voting power {}, but signed none of {} from height {} to {}",
            view.nodes[node].name(),
            view.chain.power(&view.nodes, node),
            count(self.blocks, "block"),
            self.first_height,
            self.last_height,
        );
        let expected = "every validator without a fault signs blocks";
        DraftFinding::new(FindingCode::LivenessParticipation, self.since, expected, observed)
            .with_symptom(Symptom::TooSlow { since: self.since })
            .on_node(node)
            .at_height(self.first_height)
    }
}
