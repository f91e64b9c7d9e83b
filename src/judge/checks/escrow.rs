//! `escrow`: at the end of a run, no IBC packet is pending, and the escrowed tokens equal the minted vouchers.

use std::collections::BTreeMap;

use trialnet_model::Invariant;
use trialnet_model::codes::FindingCode;
use trialnet_model::ibc::{ChannelEscrow, EscrowedToken};
use trialnet_model::record::Record;

use crate::check::Check;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::{Proof, State};
use crate::view::View;

/// The totals that the closing audit has read, by counterparty.
#[derive(Clone, Debug, Default)]
pub(super) struct Escrow(BTreeMap<String, Result<Vec<ChannelEscrow>, String>>);

impl Check for Escrow {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        let Record::Escrow { counterparty, channels } = record else {
            return;
        };
        self.0.insert(counterparty.clone(), channels.clone());
        for escrow in channels.iter().flatten() {
            if let Some(EscrowedToken {
                denom,
                escrowed,
                minted,
            }) = escrow.find_mismatch()
            {
                let expected = format!("the escrow of {} equals its vouchers on {counterparty}", escrow.channel);
                let observed = format!("{escrowed}{denom} escrowed, but {minted} minted");
                findings.add(
                    view,
                    DraftFinding::new(FindingCode::SafetyEscrow, view.run.now, expected, observed),
                );
            }
            if !escrow.pending.is_empty() {
                let timeout = view.run.plan.timeouts.settle;
                let expected =
                    format!("every packet is acknowledged or times out within {timeout} after the last step");
                let observed = format!(
                    "still pending: {}; the relayer's log may show why",
                    trialnet_model::list(&Vec::from_iter(&escrow.pending), 3)
                );
                let draft = DraftFinding::new(
                    FindingCode::LivenessPacket,
                    view.run.now.since(timeout),
                    expected,
                    observed,
                );
                findings.add(view, draft.after_timeout(timeout));
            }
        }
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let counterparties = view.run.plan.counterparties();
        if counterparties.is_empty() {
            return Vec::new();
        }
        let obligations = counterparties.iter().map(|name| (None, self.state_of(view, name)));
        let mut totals = Vec::new();
        for escrow in self.0.values().flatten().flatten() {
            let tokens = Vec::from_iter(
                escrow
                    .tokens
                    .iter()
                    .map(|token| format!("{}{}", token.escrowed, token.denom)),
            );
            let tokens = if tokens.is_empty() {
                "nothing".to_owned()
            } else {
                tokens.join(", ")
            };
            totals.push(format!("{tokens} on {}", escrow.channel));
        }
        vec![Proof::of(Invariant::Escrow, obligations.collect()).with_extent(totals.join("; "))]
    }
}

impl Escrow {
    fn state_of(&self, view: &View, counterparty: &str) -> State {
        let has_sent = view
            .run
            .plan
            .transfers()
            .any(|(_, transfer)| transfer.network == counterparty);
        let reason = match self.0.get(counterparty) {
            None => return State::Unchecked(None),
            Some(Ok(channels)) if !channels.is_empty() => return State::Held,
            Some(Ok(_)) if !has_sent => return State::waived(format!("no channel to {counterparty} is open")),
            Some(Ok(_)) => "the channel of the transfers is no longer open",
            Some(Err(reason)) => reason,
        };
        let expected = format!("the escrowed amounts, and their vouchers on {counterparty}");
        State::unchecked(DraftFinding::new(
            FindingCode::EvidenceNotEvaluated,
            view.run.now,
            expected,
            reason,
        ))
    }
}
