//! Findings quote the cause of an exit and the invalid responses of nodes.

use trialnet_model::record::Query;

use super::*;

#[test]
fn an_exit_is_reported_with_its_cause_instead_of_the_stack_trace() {
    let mut sim = Sim::begin(&plan(4));
    let event = NodeEvent::Exited {
        component: "node".to_owned(),
        pid: 101,
        generation: 1,
        code: Some(2),
        signal: None,
        requested: false,
        tail: vec!["\tserver/start.go:147 +0x76".to_owned()],
        cause: Some("panic: bad duration".to_owned()),
    };
    sim.node(1, event);
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "infra/exit-at-start", Class::Infrastructure, Some(1));
    assert_eq!(finding.observed, "node exited with code 2; cause: panic: bad duration");
}

#[test]
fn an_exit_is_explained_if_the_chain_knows_its_cause() {
    for (text, is_explained) in [("exited with code", true), ("another cause", false)] {
        let mut plan = plan(4);
        plan.network.exit_hints = [(text.to_owned(), "use an older version".to_owned())].into();
        let mut sim = Sim::begin(&plan);
        sim.exited(1, false);
        assert_eq!(sim.findings[0].expected.contains("older version"), is_explained);
    }
}

#[test]
fn startup_failures_distinguish_invalid_from_missing_responses() {
    let mut sim = Sim::begin(&plan(4));
    sim.mode[0] = Mode::Unreachable(RpcFailure::Refused);
    sim.mode[1..3].fill(Mode::Unreachable(RpcFailure::InvalidResponse));
    sim.run(2000);
    assert_eq!(
        sim.judge.view().startup_failures().unwrap(),
        "invalid response from validator-1, validator-2: words; no response from validator-0 (words)"
    );
    sim.mode.fill(Mode::Follows);
    sim.run(400);
    assert_eq!(sim.judge.view().startup_failures(), None);
}

#[test]
fn missing_evidence_quotes_the_invalid_response() {
    let mut sim = Sim::begin(&plan(4));
    sim.states = false;
    sim.ready();
    sim.push(Record::InvalidResponse {
        node: "validator-2".into(),
        query: Query::AppState,
        detail: "HTTP 404".to_owned(),
    });
    sim.run(5000);
    let report = sim.finish();
    let finding = &report.findings[2];
    assert_eq!(finding.code, "evidence/app-state");
    assert!(
        finding
            .observed
            .ends_with("; invalid response from validator-2: HTTP 404"),
        "{finding:?}"
    );
}

#[test]
fn an_invalid_response_is_quoted_only_until_a_valid_one_follows() {
    for query in [
        Query::Headers,
        Query::AppState,
        Query::Peers,
        Query::Round,
        Query::Validators,
    ] {
        let mut sim = Sim::up(&plan(4));
        let (node, sent) = ("validator-2".to_owned(), Ms(sim.at));
        sim.push(Record::InvalidResponse {
            node: node.clone().into(),
            query,
            detail: "HTTP 404".to_owned(),
        });
        assert_ne!(sim.judge.view().nodes.describe_invalid_response(node_id(2), query), "");
        match query {
            Query::Headers | Query::AppState => sim.run(BLOCK),
            Query::Peers => sim.push(Record::Peers {
                node: node.into(),
                sent,
                count: 3,
                names: Vec::new(),
            }),
            Query::Round => sim.push(Record::Round {
                node: node.into(),
                sent,
                round: 0,
            }),
            Query::Validators => {
                let powers = names(&[0, 1, 2, 3])
                    .into_iter()
                    .map(String::from)
                    .zip([10; 4])
                    .collect();
                sim.push(Record::Validators {
                    node: node.into(),
                    sent,
                    height: 1,
                    powers,
                });
            }
        }
        assert_eq!(
            sim.judge.view().nodes.describe_invalid_response(node_id(2), query),
            "",
            "{query:?}"
        );
    }
}
