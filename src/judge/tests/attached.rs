//! Attached networks, which may differ from their description in the scenario.

use trialnet_model::Attach;

use super::*;

/// Returns a plan that attaches to four validators and cuts off validator-3.
fn attached_plan() -> (Plan, usize) {
    let mut plan = plan(4);
    plan.network.attach = Some(Attach {
        namespace: "theirs".to_owned(),
        selector: "app=node".to_owned(),
        rpc_port: None,
        ports: [].into(),
        parts: Vec::new(),
    });
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    (plan, split)
}

fn vote(sim: &mut Sim, i: usize, powers: &[u64]) {
    let names = ["A1", "B2", "C3", "D4", "E5"].map(str::to_owned);
    sim.push(Record::Validators {
        node: format!("validator-{i}").into(),
        sent: Ms(sim.at),
        height: 1,
        powers: names.into_iter().zip(powers.iter().copied()).collect(),
    });
}

#[test]
fn voting_powers_must_match_the_scenario() {
    for (powers, fit) in [
        (&[10, 10, 10, 10][..], true),
        (&[1, 1, 1, 1], true),
        (&[5_000_100, 5_000_000, 4_999_900, 5_000_000], true),
        // A share may differ by 1% of the total.
        (&[260, 250, 250, 240], true),
        (&[261, 250, 250, 239], false),
        // Entries without voting power are ignored.
        (&[10, 10, 10, 10, 0], true),
        (&[70, 10, 10, 10], false),
        // There is one more validator than the scenario has nodes.
        (&[10, 10, 10, 10, 10], false),
    ] {
        let (plan, _) = attached_plan();
        let mut sim = Sim::up(&plan);
        vote(&mut sim, 0, powers);
        vote(&mut sim, 1, powers);
        sim.run(1000);
        let report = sim.finish();
        let misfit = report
            .findings
            .iter()
            .find(|finding| finding.code == "infra/attach-powers");
        assert_eq!(misfit.is_none(), fit, "{powers:?}: {:#?}", report.findings);
        if !fit {
            let finding = assert_finding(&report, "infra/attach-powers", Class::Infrastructure, Some(0));
            assert!(finding.expected.ends_with("10, 10, 10, 10"), "{finding:?}");
        }
    }
}

#[test]
fn external_validators_are_not_judged() {
    let (mut plan, _) = attached_plan();
    plan.network.commits_evidence = true;
    plan.network.nodes.iter_mut().for_each(|node| node.power = 0);
    let mut sim = Sim::begin(&plan);
    vote(&mut sim, 0, &[70, 10]);
    assert!(sim.findings.is_empty());
    let report = sim.report();
    let check = report.checks.iter().find(|check| check.name == "double-sign").unwrap();
    assert_eq!(check.obligations[0].reason, "the validators are external");
}

#[test]
fn a_chain_with_unknown_topology_may_halt_under_a_cut() {
    for (peers, known) in [(3, true), (2, false)] {
        let (plan, split) = attached_plan();
        let mut sim = Sim::up(&plan);
        for node in names(&[0, 1, 2, 3]) {
            sim.push(Record::Peers {
                node,
                sent: Ms(sim.at),
                count: peers,
                names: Vec::new(),
            });
        }
        sim.run(1000);
        sim.inject(split);
        sim.live = false;
        sim.run(8000);
        let report = sim.report();
        let stalls = report.findings.iter().any(|finding| finding.code == "liveness/stall");
        assert_eq!(stalls, known, "{:#?}", report.findings);
    }
}

#[test]
fn a_node_that_is_not_started_is_not_a_missing_peer() {
    let (mut plan, _) = attached_plan();
    plan.network.nodes[3].start = Start::Manual;
    let mut sim = Sim::up(&plan);
    for node in names(&[0, 1, 2]) {
        sim.push(Record::Peers {
            node,
            sent: Ms(sim.at),
            count: 2,
            names: Vec::new(),
        });
    }
    sim.live = false;
    sim.run(4400);
    assert_eq!(sim.codes(), ["liveness/stall"]);
}

#[test]
fn a_chain_must_progress_once_its_nodes_report_a_full_mesh() {
    let (plan, split) = attached_plan();
    let mut sim = Sim::up(&plan);
    sim.inject(split);
    sim.live = false;
    for node in names(&[0, 1, 2, 3]) {
        sim.push(Record::Peers {
            node,
            sent: Ms(sim.at),
            count: 3,
            names: Vec::new(),
        });
    }
    sim.run(4000);
    assert_eq!(sim.codes(), ["liveness/stall"]);
}

#[test]
fn a_node_that_reports_other_voting_powers_is_no_longer_judged() {
    let mut sim = Sim::up(&attached_plan().0);
    vote(&mut sim, 0, &[11, 10, 10, 10]);
    sim.mode[0] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(4400);
    assert_eq!(sim.codes(), ["infra/attach-powers"]);
}

#[test]
fn a_run_continues_after_a_pod_deletion_only_if_it_is_attached_and_allows_restarts() {
    for (mut plan, allows_restarts, code) in [
        (attached_plan().0, true, "liveness/stall"),
        (attached_plan().0, false, "infra/pod-deleted"),
        (plan(4), true, "infra/pod-deleted"),
    ] {
        plan.invariants
            .disabled
            .extend(allows_restarts.then_some(Invariant::Restarts));
        let mut sim = Sim::up(&plan);
        sim.push(infra_record("infra/pod-deleted", Some(1), "the pod is gone"));
        sim.live = false;
        sim.run(4000);
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn a_node_must_return_after_a_tolerated_pod_deletion() {
    let (mut plan, _) = attached_plan();
    plan.invariants.disabled.insert(Invariant::Restarts);
    let mut sim = Sim::up(&plan);
    sim.push(infra_record("infra/pod-deleted", Some(1), "the pod is gone"));
    sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    assert_eq!(sim.tear_down().verdict, Verdict::LivenessFailed);
}

/// Lets the chain grow by twenty blocks, and then runs the step `kill` on validator-0 and heals it.
fn kill_and_restart(sim: &mut Sim, kill: usize) {
    sim.run(4000);
    sim.kill(kill, 0);
    sim.at += 1;
    sim.restart("kill", 0);
}

#[test]
fn a_pod_that_restarts_without_most_of_its_blocks_does_not_blame_the_chain() {
    for (is_attached, lost, code) in [
        (true, 15, "deploy/no-volume"),
        (true, 3, "safety/height-regression"),
        (false, 15, "safety/height-regression"),
    ] {
        let mut plan = plan(4);
        if is_attached {
            plan.network.attach = attached_plan().0.network.attach;
        }
        let kill = plan.with_fault("kill", sample::KILL, &[0], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        kill_and_restart(&mut sim, kill);
        sim.sample(0, sim.height[0] - lost);
        let report = sim.tear_down();
        let codes = report.findings.iter().map(|finding| finding.code.as_str());
        let about_data = codes.filter(|code| code.starts_with("safety/") || code.starts_with("deploy/"));
        assert_eq!(about_data.collect::<Vec<_>>(), [code], "{:#?}", report.findings);
    }
}

#[test]
fn a_pod_without_its_data_is_not_blamed_for_the_blocks_that_it_builds_again() {
    let (mut plan, _) = attached_plan();
    let kill = plan.with_fault("kill", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    kill_and_restart(&mut sim, kill);
    sim.wrong_hashes.insert((0, 3), "built again".to_owned());
    sim.sample(0, 3);
    let report = sim.tear_down();
    assert_eq!(report.verdict, Class::ExpectationFailed, "{:#?}", report.findings);
    assert_eq!(report.findings[0].code, "deploy/no-volume");
    assert!(report.findings[1].excuse.is_some(), "{:#?}", report.findings);
}
