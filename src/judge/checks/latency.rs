//! `network-latency`: a probe confirms the latency that `[network]` sets, and no later probe finds it gone.
//!
//! The view does not track the latency as a fault, so it exempts no node from any other check.

use trialnet_model::Network;
use trialnet_model::codes::InfraCode;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::verdict::MandatoryCheck;

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;

const NETWORK_LATENCY: CheckId = CheckId::Mandatory(MandatoryCheck::NetworkLatency);

#[derive(Clone, Debug)]
pub(super) struct NetworkLatency;

impl Check for NetworkLatency {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Fault { id, state, detail, .. } = record else {
            return;
        };
        if id != Network::LATENCY_ID {
            return;
        }
        let code = match state {
            FaultState::Verified => {
                ledger.record(view, NETWORK_LATENCY, None, Evaluation::Fine);
                return;
            }
            FaultState::NoEffect => InfraCode::FaultNoEffect,
            FaultState::ExceededScope => InfraCode::FaultExceededScope,
            _ => return,
        };
        let expected = "a probe confirms the latency of the network on exactly its links";
        let draft = DraftFinding::new(code.into(), view.run.now(), expected, detail);
        ledger.report(view, NETWORK_LATENCY, draft);
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        if view.run.plan().network.latency.is_none() {
            return Vec::new();
        }
        vec![Obligations::new(NETWORK_LATENCY, vec![(None, Obligation::Evaluated)])]
    }
}
