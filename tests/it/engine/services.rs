//! Tests of services: their start, their readiness and the faults that target them.

use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::service::{Readiness, Service, ServiceStart};

use super::*;

fn with_service(start: ServiceStart, steps: Vec<(&str, Action)>) -> Plan {
    let mut service = Service {
        name: "indexer".into(),
        start,
        ..Service::default()
    };
    if start != ServiceStart::WithNodes {
        service.component.args = CommandLine::Text("--from {{ latest.height }} {{ latest.hash }}".to_owned());
    }
    Plan {
        services: vec![service],
        ..plan(steps)
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_starts_at_its_time() {
    for (start, phase) in [
        (ServiceStart::WithNodes, Phase::Starting),
        (ServiceStart::Auto, Phase::Starting),
        (ServiceStart::Manual, Phase::Running),
    ] {
        let nodes = vec!["indexer".into()];
        let mut steps = vec![("", progress(2))];
        steps.extend((start == ServiceStart::Manual).then_some(("", Action::Start { nodes })));
        let ended = run(with_service(start, steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        let records = ended.records.iter().map(|stamped| &stamped.record);
        let before = records.take_while(|record| !matches!(record, Record::Node { node, .. } if node == "indexer"));
        let last_phase = before.filter(|record| matches!(record, Record::Phase(_))).last();
        assert_eq!(last_phase, Some(&Record::Phase(phase)), "{start:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_on_a_service_is_verified_and_reverted() {
    for kind in [sample::KILL, sample::PAUSE] {
        let outage = fault("outage", kind, &["indexer"], FaultDuration::For(Ms(500)));
        let of = "outage".to_owned();
        let recovery = expect(Condition::Recovery { of: of.into() }, Window::Within(Ms::secs(5)));
        let steps = vec![("outage", outage), ("", recovery)];
        let ended = run(with_service(ServiceStart::Auto, steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("outage"), FULL_LIFECYCLE);
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_never_gets_ready_is_an_infrastructure_error() {
    let mut plan = with_service(ServiceStart::Auto, vec![("", progress(2))]);
    plan.services[0].ready = Some(Readiness::Log("listening".to_owned()));
    plan.timeouts.start = Ms::secs(3);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/service-not-ready", Some("indexer"))]);
}
