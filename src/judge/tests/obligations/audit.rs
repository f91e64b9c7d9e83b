//! What the closing audit requests, and when the nodes have reported enough for a comparison.

use super::*;

/// Runs a network up to its audit, without observing any application state before that.
fn settled_without_states(plan: &Plan, stalled: Option<usize>) -> Sim {
    let mut sim = Sim::begin(plan);
    sim.states = false;
    sim.ready();
    if let Some(i) = stalled {
        sim.mode[i] = Mode::Stalled;
    }
    sim.run(600);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(1000);
    sim.states = true;
    sim
}

fn prune_states(sim: &mut Sim, i: usize, below: u64) {
    sim.push(Record::Pruned {
        answer: PrunedAnswer::NotFound,
        node: names(&[i]).concat().into(),
        query: Query::AppState,
        below,
    });
}

#[test]
fn a_comparison_is_waived_only_for_a_single_node() {
    for (nodes, expected) in [(1, (Waived, 0)), (2, (Held, 2))] {
        let report = settled(&plan(nodes), 0).tear_down();
        assert_eq!(states(&report, "fork"), [expected]);
        assert_eq!(states(&report, "app-state"), [expected]);
    }
}

#[test]
fn double_signs_are_checked_only_if_the_chain_commits_evidence() {
    for (commits_evidence, expected) in [(false, (Waived, 0)), (true, (Held, 2))] {
        let mut plan = plan(2);
        plan.network.commits_evidence = commits_evidence;
        assert_eq!(states(&settled(&plan, 0).tear_down(), "double-sign"), [expected]);
    }
}

#[test]
fn the_audit_requests_only_what_an_enabled_invariant_still_needs() {
    for (disabled, query) in [
        (Invariant::AppState, Query::Headers),
        (Invariant::Coverage, Query::AppState),
    ] {
        let mut plan = plan(2);
        plan.invariants.disabled.insert(disabled);
        let mut sim = settled(&plan, 0);
        sim.push(Record::Phase(Phase::Auditing));
        let requests = sim.judge.audit_requests();
        assert_eq!(
            requests.iter().map(|request| request.query).collect::<Vec<_>>(),
            [query; 2]
        );
        sim.audit();
        assert!(sim.judge.audit_requests().is_empty());
    }
}

#[test]
fn the_audit_does_not_read_millions_of_claimed_heights() {
    let mut sim = settled(&plan(1), 0);
    sim.at += BLOCK;
    sim.sample(0, 2_000_000);
    sim.push(Record::Phase(Phase::Auditing));
    assert!(sim.judge.audit_requests().is_empty());
    assert_eq!(sim.tear_down().verdict, Verdict::Inconclusive);
}

#[test]
fn a_node_that_has_pruned_every_audited_height_still_needs_a_comparison() {
    let mut sim = settled_without_states(&plan(3), None);
    let tip = sim.tip;
    prune_states(&mut sim, 2, tip);
    sim.mode[2] = Mode::Unpolled;
    sim.audit();
    sim.headers(2, 1, tip);
    let requests = sim
        .judge
        .audit_requests()
        .into_iter()
        .map(|request| (request.node, request.heights));
    assert_eq!(
        requests.into_iter().collect::<Vec<_>>(),
        [("validator-2".into(), vec![tip - 1])]
    );
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "evidence/app-state", Class::Inconclusive, Some(2));
    assert_eq!(
        finding.observed,
        "no other node reported any of this node's last heights"
    );
}

#[test]
fn a_node_is_not_named_for_lacking_a_readable_partner() {
    let mut sim = settled_without_states(&plan(2), None);
    sim.mode[1] = Mode::Unpolled;
    sim.audit();
    sim.headers(1, 1, sim.tip);
    assert_eq!(
        summarize(&sim.tear_down().findings),
        [
            "Inconclusive evidence/app-state of 1 at 1",
            "Inconclusive evidence/app-state"
        ]
    );
}

#[test]
fn the_highest_node_is_compared_at_the_last_height_of_the_others() {
    let mut plan = plan(2);
    plan.network.nodes[0].power = 100;
    plan.invariants.disabled.insert(Invariant::MaxLag);
    let report = settled_without_states(&plan, Some(1)).tear_down();
    assert_eq!(states(&report, "fork"), [(Held, 2)]);
    assert_eq!(states(&report, "app-state"), [(Held, 2)]);
}

/// Each of four nodes has a budget of 50 states.
#[test]
fn the_report_says_if_only_a_sample_was_read_again() {
    for (time, expected) in [(9000, "heights 2-51"), (9200, "heights 2-52, 38 of them read again")] {
        let mut plan = plan(4);
        plan.network.initial_height = Some(2);
        let mut sim = settled(&plan, time);
        // This removes no height of the run.
        prune_states(&mut sim, 0, 2);
        assert_eq!(extent(&sim.tear_down(), "app-state"), expected);
    }
}

#[test]
fn pruning_waives_unread_latest_headers_only_if_an_exit_has_interrupted_the_reads() {
    for has_exited in [false, true] {
        let mut sim = Sim::up(&plan(4));
        sim.run(600);
        sim.mode[2] = Mode::Unpolled;
        for block in 0..6 {
            if has_exited && block == 3 {
                sim.exited(2, true);
                sim.started(2, 2);
            }
            sim.run(BLOCK);
            sim.sample(2, sim.tip);
        }
        let below = sim.tip;
        sim.push(Record::Pruned {
            answer: PrunedAnswer::Declared,
            node: names(&[2]).remove(0),
            query: Query::Headers,
            below,
        });
        sim.push(Record::Phase(Phase::Auditing));
        let mut requests = sim.judge.audit_requests();
        requests.retain(|request| request.node == "validator-2" && request.query == Query::Headers);
        let needs_pruned_header = requests.iter().any(|request| request.heights[0] < below);
        assert_eq!(needs_pruned_header, !has_exited);
    }
}
