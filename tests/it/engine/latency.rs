//! The latency of the network, alone and under faults.

use super::*;

const NODES: [&str; 4] = ["validator-0", "validator-1", "validator-2", "validator-3"];

/// Returns a fault that delays the links of the last validator.
fn delay(id: &str, latency: u64) -> Fault {
    let links = NODES[..3].iter().map(|&node| (node.into(), NODES[3].into()));
    let targets = Targets::Nodes(NODES.map(NodeName::from).into());
    let disruption = sample::delay(links.collect(), Ms(latency), Ms(0));
    sample::fault(id, disruption, targets, FaultDuration::UntilHealed)
}

fn plan_with_latency(steps: Vec<(&str, Action)>) -> Plan {
    let mut plan = plan(steps);
    plan.network.latency = Some(delay(Network::LATENCY_ID, 100));
    plan
}

fn heal(id: &str) -> Action {
    Action::Heal {
        faults: vec![id.into()],
    }
}

fn delay_on_top() -> Plan {
    plan_with_latency(vec![("slow", Action::Fault(delay("slow", 30))), ("", heal("slow"))])
}

#[tokio::test(start_paused = true)]
async fn the_latency_lasts_from_before_the_steps_until_the_teardown() {
    let restart = fault("again", sample::RESTART, &[NODES[3]], FaultDuration::Immediate);
    let steps = vec![
        ("split", two_against_two("split")),
        ("", heal("split")),
        ("again", restart),
        ("", progress(2)),
    ];
    let ended = run(plan_with_latency(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states(Network::LATENCY_ID), FULL_LIFECYCLE[..4]);
    let position = |matches: &dyn Fn(&Record) -> bool| {
        let mut records = ended.records.iter();
        records.position(|stamped| matches(&stamped.record)).unwrap()
    };
    let position_of = |wanted: FaultState| {
        position(&|record| match record {
            Record::Fault { id, state, .. } => id == Network::LATENCY_ID && *state == wanted,
            _ => false,
        })
    };
    assert!(position_of(FaultState::Verified) < position(&|record| *record == Record::Ready));
    assert!(position_of(FaultState::Reverted) > position(&|record| *record == Record::Phase(Phase::TearingDown)));
}

#[tokio::test(start_paused = true)]
async fn a_latency_that_cannot_be_verified_ends_the_run_before_the_steps() {
    for (tamper, code) in [
        (Tamper::CutNothing, "infra/fault-no-effect"),
        (Tamper::DelayOthers, "infra/fault-exceeded-scope"),
        (Tamper::BusyHost, "infra/fault-failed"),
    ] {
        let ended = run(plan_with_latency(vec![("", progress(2))]), tamper).await;
        ended.assert_verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes(), [(code, None)]);
        assert!(ended.records.iter().all(|stamped| stamped.record != Record::Ready));
    }
}

#[tokio::test(start_paused = true)]
async fn a_latency_that_vanishes_is_detected_after_the_last_step() {
    let plan = plan_with_latency(vec![("", progress(2))]);
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            memory.open_links();
        }
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", None)]);
}

#[tokio::test(start_paused = true)]
async fn a_delay_adds_to_the_latency() {
    let ended = run(delay_on_top(), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("slow"), FULL_LIFECYCLE);
    let details = ended.verified_details();
    assert!(details[1].contains("first byte after 260ms"), "{details:?}");
}

#[tokio::test(start_paused = true)]
async fn the_latency_hides_no_failed_injection_or_revert_of_a_shorter_delay() {
    for (tamper, code) in [
        (Tamper::KeepFirstDelay, "infra/fault-no-effect"),
        (Tamper::KeepLongestDelay, "infra/revert-failed"),
    ] {
        let ended = run(delay_on_top(), tamper).await;
        ended.assert_verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes(), [(code, None)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_verified_on_and_beside_slow_links() {
    let cut = sample::partition(vec![vec![NODES[0].into()], vec![NODES[3].into()]]);
    let cut = fault("cut", cut, &[NODES[0], NODES[3]], FaultDuration::UntilHealed);
    let mut plan = plan(vec![("cut", cut)]);
    plan.network.latency = Some(delay(Network::LATENCY_ID, 200));
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    // The probe waits for longer than a round trip, and tests both directions of the five other pairs.
    let details = ended.verified_details();
    assert!(details[1].contains("within 650ms; 10 other links"), "{details:?}");
}
