//! Tests of bypass detection: a link fault is verified only if the nodes' own traffic uses the affected links.

use trialnet_model::record::traffic::Transport;
use trialnet_testkit::Route;

use super::*;

const DIRECT: Route = Route::Direct(Transport::Tcp);
const ALL_PAIRS: [(usize, usize); 6] = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)];

/// Builds a plan that keeps a fault active on `validator-3` for two seconds.
fn link_fault_plan(kind: Disruption) -> Plan {
    let link = fault("link", kind, &["validator-3"], FaultDuration::UntilHealed);
    plan(vec![("link", link), ("", Action::Wait(Ms::secs(2)))])
}

async fn run_routed(plan: Plan, pairs: &[(usize, usize)], route: Route) -> EndedRun {
    let first = std::sync::Once::new();
    run_with(plan, Tamper::None, |memory, _, _| {
        first.call_once(|| pairs.iter().for_each(|pair| memory.set_route(*pair, Some(route))));
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_bypassed_fault_is_never_verified() {
    let links = || vec![("validator-1".into(), "validator-3".into())];
    let delay = sample::delay(links(), Ms(50), Ms(0));
    let bandwidth = sample::bandwidth(links(), 1_000_000);
    for kind in [sample::ISOLATE, delay, bandwidth] {
        for (pairs, route) in [
            (&ALL_PAIRS[..], DIRECT),
            (&ALL_PAIRS[..], Route::Hidden),
            (&[(1, 3)][..], DIRECT),
            (&[(1, 3)][..], Route::Both(Transport::Udp)),
        ] {
            let mut plan = link_fault_plan(kind.clone());
            plan.backend = BackendKind::Local;
            let ended = run_routed(plan, pairs, route).await;
            ended.assert_verdict(Verdict::Infrastructure);
            assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-3"))]);
            assert!(!ended.states("link").contains(&FaultState::Verified));
            let observed = &ended.finished.report.findings[0].observed;
            assert!(
                ["-> validator-3", "`peer.dial.PORT`", "link_faults"]
                    .iter()
                    .all(|part| observed.contains(part)),
                "{observed}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unaffected_and_unconnected_pairs_are_ignored() {
    for (pair, route) in [((0, 1), DIRECT), ((1, 3), Route::Pending)] {
        let ended = run_routed(link_fault_plan(sample::ISOLATE), &[pair], route).await;
        ended.assert_verdict(Verdict::Passed);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_may_dial_after_the_injection() {
    let ended = run_with(link_fault_plan(sample::ISOLATE), Tamper::None, |memory, _, event| {
        if let Event::Record(stamped) = event {
            let route = (stamped.at < Ms::secs(8)).then_some(Route::Pending);
            ALL_PAIRS.iter().for_each(|pair| memory.set_route(*pair, route));
        }
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn a_bypass_that_appears_during_a_fault_is_an_infra_error() {
    let ended = run_with(link_fault_plan(sample::ISOLATE), Tamper::None, |memory, _, event| {
        if let Event::Record(TimedRecord { record, .. }) = event
            && matches!(record, Record::Fault { state, .. } if *state == FaultState::Verified)
        {
            memory.set_route((1, 3), Some(DIRECT));
        }
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
}

#[tokio::test(start_paused = true)]
async fn packet_rules_act_on_any_route() {
    let mut plan = link_fault_plan(sample::ISOLATE);
    plan.backend = BackendKind::Kubernetes;
    plan.kubernetes.link_faults = LinkFaults::Packets;
    assert!(plan.agent_requirements().packets);
    run_routed(plan, &ALL_PAIRS, DIRECT)
        .await
        .assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_port_is_reported_before_a_link_fault() {
    let with_port = |mut plan: Plan| {
        plan.network.is_extended = true;
        plan
    };
    let isolating = with_port(link_fault_plan(sample::ISOLATE));
    run(isolating.clone(), Tamper::None)
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run(isolating, Tamper::SilentPorts).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.states("link").is_empty());
    assert!(ended.finished.report.findings[0].observed.contains("`handshake`"));

    let without_link_faults = with_port(plan(vec![("", progress(3))]));
    run(without_link_faults, Tamper::SilentPorts)
        .await
        .assert_verdict(Verdict::Passed);
}
