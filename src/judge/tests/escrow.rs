//! The closing audit of IBC channels.

use trialnet_model::plan::ibc::{ChannelEscrow, EscrowedToken, PacketState, Transfer};
use trialnet_model::record::reading::Reading;

use super::*;

fn audit(mut plan: Plan, channels: Option<Result<Vec<ChannelEscrow>, String>>) -> Report {
    plan.network.connected = ["zone".to_owned()].into();
    let mut sim = Sim::up(&plan);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    sim.audit();
    if let Some(channels) = channels {
        sim.push(Record::Escrow {
            counterparty: "zone".to_owned(),
            channels,
        });
    }
    sim.tear_down()
}

/// Audits a channel with 100 tokens in escrow.
fn audit_channel(minted: &str, pending: Option<&str>) -> Report {
    let channel = ChannelEscrow {
        channel: "channel-0".to_owned(),
        pending: pending.into_iter().map(str::to_owned).collect(),
        tokens: vec![EscrowedToken {
            denom: "coin".to_owned(),
            escrowed: "100".to_owned(),
            minted: minted.to_owned(),
        }],
    };
    audit(plan(4), Some(Ok(vec![channel])))
}

#[test]
fn escrowed_and_minted_amounts_must_be_equal() {
    let report = audit_channel("100", None);
    assert_passed(&report);
    assert_eq!(states(&report, "escrow"), [(ObligationState::Held, 0)]);
    for minted in ["99", "101"] {
        assert_only_finding(
            &audit_channel(minted, None),
            "safety/escrow",
            Class::SafetyViolated,
            None,
        );
    }
}

#[test]
fn a_pending_packet_is_named_and_explains_only_missing_vouchers() {
    let report = audit_channel("0", Some("packet 7"));
    let finding = assert_only_finding(&report, "liveness/packet", Class::LivenessFailed, None);
    assert!(finding.observed.contains("packet 7"), "{finding:?}");
    assert_eq!(audit_channel("200", Some("packet 7")).verdict, Verdict::SafetyViolated);
}

#[test]
fn unread_amounts_do_not_pass() {
    for channels in [None, Some(Err("no response".to_owned()))] {
        assert_eq!(audit(plan(4), channels).verdict, Verdict::Inconclusive);
    }
}

#[test]
fn a_missing_channel_is_acceptable_only_if_no_transfer_used_it() {
    let mut with_transfer = plan(4);
    let transfer = Tx {
        id: "transfer".into(),
        node: names(&[0]).concat().into(),
        body: TxBody::Transfer(Transfer {
            from: "alice".to_owned(),
            network: "zone".to_owned(),
            to: "bob".to_owned(),
            amount: "100".to_owned(),
            denom: "coin".to_owned(),
            timeout: Ms::secs(60),
        }),
        fails: None,
        from: None,
    };
    with_transfer.step(Some("transfer"), Action::Tx(transfer));
    for (plan, state) in [
        (plan(4), ObligationState::Waived),
        (with_transfer, ObligationState::Unchecked),
    ] {
        assert_eq!(states(&audit(plan, Some(Ok(Vec::new()))), "escrow"), [(state, 0)]);
    }
}

#[test]
fn a_packet_must_be_seen_in_its_state() {
    for (seen, code) in [
        (Some("acknowledged"), None),
        (Some("sent"), Some("expect/packet")),
        (None, Some("evidence/not-evaluated")),
    ] {
        let mut plan = plan(4);
        let condition = Condition::Packet {
            of: "transfer".into(),
            state: PacketState::Acknowledged,
        };
        let step = plan.with_expect(condition, None, Window::Within(Ms(2000)));
        let mut sim = Sim::up(&plan);
        sim.began(step);
        for _ in 0..100 {
            sim.run(400);
            if let Some(state) = seen {
                sim.push(Record::Attempt {
                    step,
                    took: Ms(0),
                    reading: Reading::Value(state.into()),
                    observed: state.to_owned(),
                });
            }
        }
        sim.ended(step);
        assert_eq!(sim.finish().findings.first().map(|finding| finding.code.as_str()), code);
    }
}
