//! A check holds only on its evaluations, and the report shows every exemption.

use std::assert_matches;

use trialnet_model::record::CpuWait;
use trialnet_model::verdict::ObligationState::{Failed, Held, Unchecked, Waived};
use trialnet_model::verdict::{CheckReport, ExemptionReport};

use super::*;
use crate::check::CheckId;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, each_node};

fn check<'a>(report: &'a Report, name: &str) -> &'a CheckReport {
    report.checks.iter().find(|check| check.name == name).unwrap()
}

#[test]
fn an_obligation_without_an_evaluation_does_not_hold() {
    let mut sim = Sim::up(&plan(2));
    sim.finish();
    let (view, id) = (sim.judge.view(), CheckId::STEPS);
    let mut ledger = Ledger::default();
    ledger.record(view, id, Some(node_id(0)), Evaluation::Fine);
    ledger.record(view, id, Some(node_id(1)), Evaluation::StillViolated);
    let obligations = Obligations::new(id, each_node(view, |_| Obligation::Evaluated));
    let report = obligations.conclude(view, &ledger).into_report(view);
    let states = report
        .obligations
        .iter()
        .map(|state| (state.state, state.nodes.clone()));
    assert_eq!(
        states.collect::<Vec<_>>(),
        [(Unchecked, names(&[1])), (Held, names(&[0]))]
    );
}

/// Isolates node 3 for four seconds, and runs for `before` and `after` milliseconds around that.
fn isolate_between(before: u64, after: u64) -> Report {
    let mut plan = plan(4);
    let isolate = plan.with_fault("dark", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(before);
    sim.inject(isolate);
    sim.mode[3] = Mode::Stalled;
    sim.run(4000);
    sim.mode[3] = Mode::Follows;
    sim.revert("dark");
    sim.run(after);
    let report = sim.finish();
    assert_passed(&report);
    report
}

#[test]
fn an_exemption_is_reported_with_its_cause_and_duration() {
    let report = isolate_between(2000, 0);
    let exemption = ExemptionReport {
        nodes: names(&[3]),
        cause: "isolate `dark`".to_owned(),
        duration_ms: Some((4000, 8000)),
    };
    assert_eq!(check(&report, "max-lag").exemptions, [exemption]);
    assert_eq!(states(&report, "max-lag"), [(Held, 4)]);
    assert_eq!(check(&report, "rpc").exemptions, []);
}

#[test]
fn a_node_that_is_exempt_from_the_first_step_to_the_last_is_waived() {
    let report = isolate_between(200, 0);
    assert_eq!(states(&report, "max-lag"), [(Waived, 1), (Held, 3)]);
    let reason = &check(&report, "max-lag").obligations[0].reason;
    assert_eq!(reason, "exempt throughout, because of isolate `dark`");
    assert_eq!(states(&report, "rpc"), [(Held, 4)]);
    assert_eq!(states(&isolate_between(200, 2000), "max-lag"), [(Held, 4)]);
}

/// Runs with a delay on all links, while node 3 gains one block in every `blocks`, for twelve seconds.
fn lag_under_delay(latency: u64, blocks: u64) -> Sim {
    let mut plan = plan(4);
    let delay = plan.with_delay("world", latency);
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.run(2000);
    sim.mode[3] = Mode::Stalled;
    for block in 1..=60 {
        sim.height[3] += u64::from(block % blocks == 0);
        sim.run(BLOCK);
    }
    sim
}

#[test]
fn a_delay_can_slow_a_node_down_but_cannot_stop_it() {
    // A delay of 100 ms allows one second per block.
    assert_eq!(summarize(&lag_under_delay(100, 5).findings), [""; 0]);
    assert_eq!(
        summarize(&lag_under_delay(100, 100).findings),
        ["LivenessFailed liveness/lag of 3 at 12"]
    );
    // A delay of a quarter of the block time does not limit the pace.
    assert_eq!(lag_under_delay(50, 2).findings[0].code, "liveness/lag");
}

#[test]
fn a_delay_exempts_only_a_node_that_lags() {
    let report = lag_under_delay(100, 1).report();
    assert_eq!(states(&report, "max-lag"), [(Held, 4)]);
    assert_eq!(check(&report, "max-lag").exemptions, []);
    let report = lag_under_delay(100, 5).report();
    assert_eq!(check(&report, "max-lag").exemptions[0].nodes, names(&[3]));
}

/// Stops node 2 with a step, and kills it `after` milliseconds later. `meanwhile` runs just before the kill.
fn kill_after_sigterm(after: u64, meanwhile: fn(&mut Sim)) -> Report {
    let mut plan = plan(4);
    plan.with_fault("stop", sample::STOP, &[2], FaultDuration::UntilHealed);
    plan.with_fault("kill", sample::KILL, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.fault("stop", FaultState::Planned);
    sim.run(after);
    meanwhile(&mut sim);
    sim.exited(2, true);
    sim.report()
}

#[test]
fn a_node_that_outlasts_the_grace_period_of_a_step_has_not_shut_down_cleanly() {
    let report = kill_after_sigterm(StopLimits::DEFAULT.idle.0, |_| {});
    assert_finding(&report, "liveness/shutdown", Class::LivenessFailed, Some(2));
    assert_eq!(states(&report, "clean-shutdown")[0], (Failed, 1));
}

#[test]
fn a_sigkill_with_another_cause_is_not_a_failed_shutdown() {
    let by_step = kill_after_sigterm(StopLimits::DEFAULT.idle.0, |sim| sim.fault("kill", FaultState::Planned));
    let starved = kill_after_sigterm(StopLimits::DEFAULT.idle.0, |sim| {
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(BLOCK);
        sim.push(Record::CpuWait {
            node: names(&[2]).remove(0),
            component: "node".to_owned(),
            wait: CpuWait {
                waited: Ms::secs(29),
                used: Ms(1),
                used_before: Ms(1000),
            },
        });
    });
    for report in [by_step, starved, kill_after_sigterm(1000, |_| {})] {
        assert!(report.verdict > Verdict::Infrastructure, "{:#?}", report.findings);
    }
}

/// Runs a proof-of-stake chain for six seconds, in which the nodes `stuck` finalize nothing.
fn finalize_without(stuck: &[usize]) -> Vec<String> {
    let mut plan = plan(4);
    plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 2 };
    plan.invariants.max_finality_stall = Some(Ms::secs(4));
    let mut sim = Sim::up(&plan);
    for i in stuck {
        sim.highest_finalized[*i] = 1;
    }
    for _ in 0..30 {
        sim.finalized = Some(sim.tip);
        sim.run(BLOCK);
    }
    summarize(&sim.findings)
}

#[test]
fn every_node_must_finalize() {
    assert_eq!(finalize_without(&[]), [""; 0]);
    assert_eq!(finalize_without(&[2]), ["LivenessFailed liveness/finality of 2 at 1"]);
    assert_eq!(finalize_without(&[1, 2, 3]).len(), 3);
    assert_eq!(
        finalize_without(&[0, 1, 2, 3]),
        ["LivenessFailed liveness/finality at 1"]
    );
}

/// Lets node 1 of a longest chain gain three blocks and then two more, which the observer reads only after `wait`
/// milliseconds. Returns the outcome of an `expect.reorg` with these bounds, and the report.
fn read_branch_after(wait: u64, bounds: Bounds) -> (StepOutcome, Report) {
    let mut plan = plan(2);
    plan.network.consensus = ConsensusModel::LongestChain { depth: 6 };
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let step = plan.with_expect(Condition::Reorg(bounds), None, Window::Now);
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.mode[1] = Mode::Stalled;
    // The status of this chain has no hash.
    sim.wrong_hashes
        .extend([(1, 5), (1, 7)].map(|key| (key, String::new())));
    for height in [5, 7] {
        sim.height[1] = height;
        sim.run(BLOCK);
    }
    sim.run(wait);
    sim.wrong_hashes.clear();
    sim.branch(1);
    (sim.expect(step, 6000), sim.report())
}

#[test]
fn a_reorg_is_ruled_out_only_if_the_observer_kept_up() {
    let (outcome, report) = read_branch_after(BLOCK, at_most(1));
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_eq!(report.finality.unwrap().unseen_depths, BTreeMap::new());

    let (outcome, report) = read_branch_after(4000, at_most(1));
    assert_matches!(&outcome, StepOutcome::Inconclusive(reason) if reason.contains("depth 0 to 3"));
    assert_eq!(
        report.finality.unwrap().unseen_depths,
        [(names(&[1]).remove(0), 3)].into()
    );

    assert_matches!(read_branch_after(4000, at_most(3)).0, StepOutcome::Met(_));
    assert_matches!(read_branch_after(4000, at_least(4)).0, StepOutcome::Failed(_));
}
