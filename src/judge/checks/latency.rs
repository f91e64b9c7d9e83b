//! `network-latency`: a probe confirms the latency that `[network]` sets, and no later probe finds it gone.
//!
//! The view does not track the latency as a fault, so it exempts no node from any other check.

use trialnet_model::Network;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{FaultState, Record};

use crate::check::Check;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::{Proof, State};
use crate::view::View;

const EXPECTED: &str = "a probe confirms the latency of the network on exactly its links";

#[derive(Clone, Debug, Default)]
pub(super) struct NetworkLatency {
    is_verified: bool,
    failure: Option<FindingCode>,
}

impl Check for NetworkLatency {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        let Record::Fault { id, state, detail, .. } = record else {
            return;
        };
        let code = match state {
            _ if id != Network::LATENCY_ID || self.failure.is_some() => return,
            FaultState::Verified => return self.is_verified = true,
            FaultState::NoEffect => FindingCode::Infra(InfraCode::FaultNoEffect),
            FaultState::ExceededScope => FindingCode::Infra(InfraCode::FaultExceededScope),
            _ => return,
        };
        self.failure = Some(code);
        findings.add(view, DraftFinding::new(code, view.run.now, EXPECTED, detail));
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        if view.run.plan.network.latency.is_none() {
            return Vec::new();
        }
        let state = match (self.failure, view.run.ready) {
            (Some(code), _) => State::Failed(code),
            _ if self.is_verified => State::Held,
            (None, None) => State::Unchecked(None),
            (None, Some(ready)) => State::unchecked(DraftFinding::new(
                FindingCode::EvidenceFaultUnverified,
                ready,
                EXPECTED,
                "the network became ready without the result of the probe",
            )),
        };
        // The findings of other faults have the same codes, so none may fail this proof.
        vec![Proof::new("network-latency", &[], vec![(None, state)])]
    }
}
