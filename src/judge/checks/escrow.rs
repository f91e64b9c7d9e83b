//! `escrow`: at the end of a run, no IBC packet is pending, and the escrowed tokens equal the minted vouchers.

use std::collections::BTreeMap;

use trialnet_model::Invariant;
use trialnet_model::codes::FindingCode;
use trialnet_model::plan::ibc::{ChannelEscrow, EscrowedToken};
use trialnet_model::record::Record;

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;

const ESCROW: CheckId = CheckId::Invariant(Invariant::Escrow);

/// The totals that the closing audit has read, by counterparty.
#[derive(Clone, Debug, Default)]
pub(super) struct Escrow(BTreeMap<String, Result<Vec<ChannelEscrow>, String>>);

impl Check for Escrow {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Escrow { counterparty, channels } = record else {
            return;
        };
        self.0.insert(counterparty.clone(), channels.clone());
        let Ok(channels) = channels else { return };
        for escrow in channels {
            let mismatch = escrow.find_mismatch(view.run.plan());
            if let Some(EscrowedToken {
                denom,
                escrowed,
                minted,
            }) = &mismatch
            {
                let expected = format!("the escrow of {} equals its vouchers on {counterparty}", escrow.channel);
                let observed = format!("{escrowed}{denom} escrowed, but {minted} minted");
                ledger.report(
                    view,
                    ESCROW,
                    DraftFinding::new(FindingCode::SafetyEscrow, view.run.now(), expected, observed),
                );
            }
            if !escrow.pending.is_empty() {
                let timeout = view.run.plan().timeouts.settle;
                let expected =
                    format!("every packet is acknowledged or times out within {timeout} after the last step");
                let observed = format!(
                    "still pending: {}; the relayer's log may show why",
                    trialnet_model::list(&escrow.pending.iter().collect::<Vec<_>>(), 3)
                );
                let draft = DraftFinding::new(
                    FindingCode::LivenessPacket,
                    view.run.now().since(timeout),
                    expected,
                    observed,
                );
                ledger.report(view, ESCROW, draft.after_timeout(timeout));
            } else if mismatch.is_none() {
                ledger.record(view, ESCROW, None, Evaluation::Fine);
            }
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let counterparties = view.run.plan().counterparties();
        if counterparties.is_empty() {
            return vec![Obligations::inapplicable(ESCROW, "the network has no IBC connection")];
        }
        let obligations = counterparties.iter().map(|name| (None, self.obligation_of(view, name)));
        // A counterparty whose channels could not be read has no totals.
        let channels = self.0.values().filter_map(|read| read.as_ref().ok()).flatten();
        let totals: Vec<String> = channels.map(describe_totals).collect();
        vec![Obligations::new(ESCROW, obligations.collect()).with_extent(totals.join("; "))]
    }
}

/// Describes what a channel holds: `10stake, 5token on channel-0`.
fn describe_totals(escrow: &ChannelEscrow) -> String {
    if escrow.tokens.is_empty() {
        return format!("nothing on {}", escrow.channel);
    }
    let tokens: Vec<_> = escrow
        .tokens
        .iter()
        .map(|token| format!("{}{}", token.escrowed, token.denom))
        .collect();
    format!("{} on {}", tokens.join(", "), escrow.channel)
}

impl Escrow {
    fn obligation_of(&self, view: &View, counterparty: &str) -> Obligation {
        let has_sent = view
            .run
            .plan()
            .transfers()
            .any(|(_, transfer)| transfer.network == counterparty);
        let reason = match self.0.get(counterparty) {
            None => return Obligation::Unchecked(None),
            Some(Ok(channels)) if !channels.is_empty() => return Obligation::Evaluated,
            Some(Ok(_)) if !has_sent => return Obligation::waived(format!("no channel to {counterparty} is open")),
            Some(Ok(_)) => "the channel of the transfers is no longer open",
            Some(Err(reason)) => reason,
        };
        let expected = format!("the escrowed amounts, and their vouchers on {counterparty}");
        Obligation::unchecked(DraftFinding::not_evaluated(view, expected, reason))
    }
}
