//! Twins, and the evidence of double signs.

use super::*;

/// Four validators, and node 4 as the twin of node 0. Step 0 is the fault `twin`.
fn with_twin() -> Plan {
    let mut plan = plan(5);
    let twin = &mut plan.network.nodes[4];
    (twin.role, twin.power, twin.start, twin.twin_of) = (Role::Full, 0, Start::Manual, names(&[0]).pop());
    plan.with_fault(
        "twin",
        Disruption::Twin { copy: Vec::new() },
        &[0],
        FaultDuration::UntilHealed,
    );
    plan
}

fn start_twin(sim: &mut Sim) {
    sim.inject(0);
    sim.started(4, 1);
    sim.mode[4] = Mode::Follows;
    sim.run(1000);
}

fn commit_evidence(sim: &mut Sim, against: usize) {
    let (node, validator) = (names(&[1]).concat(), names(&[against]).concat());
    sim.push(Record::DoubleSign {
        node,
        validator,
        height: 4,
        signed_height: 3,
    });
}

#[test]
fn evidence_is_a_finding_unless_that_validator_has_had_a_twin() {
    for (is_started, against) in [(true, 0), (false, 0), (true, 2)] {
        let mut sim = Sim::up(&with_twin());
        if is_started {
            start_twin(&mut sim);
            sim.exited(4, true);
            sim.revert("twin");
        }
        commit_evidence(&mut sim, against);
        match (is_started, against) {
            (true, 0) => assert_passed(&sim.finish()),
            _ => {
                _ = assert_finding(
                    &sim.tear_down(),
                    "safety/double-sign",
                    Class::SafetyViolated,
                    Some(against),
                )
            }
        }
    }
}

#[test]
fn expected_evidence_needs_a_tombstone_on_a_chain_that_jails() {
    for (jails, has_evidence, is_tombstoned, is_met) in [
        (false, true, false, true),
        (false, false, false, false),
        (true, true, false, false),
        (true, true, true, true),
    ] {
        let mut plan = with_twin();
        plan.network.jails = jails;
        let step = plan.with_expect(
            Condition::Evidence { against: names(&[0]) },
            None,
            Window::Within(Ms(2000)),
        );
        let mut sim = Sim::up(&plan);
        start_twin(&mut sim);
        if has_evidence {
            commit_evidence(&mut sim, 0);
        }
        if is_tombstoned {
            sim.push(Record::Tombstoned {
                validator: names(&[0]).concat(),
                slashed: "5 of 100 stake".into(),
            });
        }
        let outcome = sim.expect(step, 3000);
        assert!(
            matches!(
                (&outcome, is_met),
                (StepOutcome::Met(_), true) | (StepOutcome::Failed(_), false)
            ),
            "{outcome:?}"
        );
        assert_eq!(
            sim.findings.iter().any(|finding| finding.code == "expect/evidence"),
            !is_met
        );
    }
}

#[test]
fn a_twin_completes_a_quorum_only_apart_from_its_validator() {
    for (growing, stalled, is_legal) in [([2, 3, 4], [0, 1], true), ([0, 1, 4], [2, 3], false)] {
        let mut plan = with_twin();
        let split = plan.with_split("split", &[&growing, &stalled]);
        let mut sim = Sim::up(&plan);
        start_twin(&mut sim);
        sim.inject(split);
        stalled.into_iter().for_each(|i| sim.mode[i] = Mode::Stalled);
        sim.run(5000);
        assert_eq!(sim.summaries().is_empty(), is_legal, "{:?}", sim.summaries());
    }
}

#[test]
fn a_twin_that_lags_or_exits_is_not_a_failure_of_the_chain() {
    let mut sim = Sim::up(&with_twin());
    start_twin(&mut sim);
    sim.mode[4] = Mode::Stalled;
    sim.run(20_000);
    assert_eq!(sim.summaries(), []);
    sim.exited(4, false);
    assert_finding(
        &sim.tear_down(),
        "infra/fault-no-effect",
        Class::Infrastructure,
        Some(4),
    );
}
