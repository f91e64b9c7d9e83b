//! The chain is not blamed for an exhausted host, and an exhausted host hides no failure that it cannot have caused.

use super::*;

const DISK_FULL: &str = "write wal: no space left on device";

fn measure(sim: &mut Sim, code: &str) {
    sim.push(infra_record(code, None, "none is left"));
}

#[test]
fn a_failure_is_infrastructure_unless_it_came_long_before_the_exhaustion() {
    for code in [
        "infra/disk-full",
        "infra/out-of-file-descriptors",
        "infra/out-of-memory",
        "infra/evicted",
    ] {
        for (delay, verdict, first) in [
            (1000, Verdict::Infrastructure, code),
            (8000, Verdict::LivenessFailed, "liveness/exit"),
        ] {
            let mut sim = Sim::up(&plan(4));
            sim.exited(1, false);
            sim.run(delay);
            measure(&mut sim, code);
            let report = sim.tear_down();
            assert_eq!((report.verdict, report.findings[0].code.as_str()), (verdict, first));
        }
    }
}

#[test]
fn a_safety_violation_keeps_its_rank() {
    let mut sim = Sim::up(&plan(4));
    sim.run(2000);
    measure(&mut sim, "infra/disk-full");
    sim.understate_by[1] = 5;
    sim.run(400);
    assert_eq!(sim.tear_down().verdict, Verdict::SafetyViolated);
}

#[test]
fn an_error_in_a_log_excuses_nothing() {
    for fails in [false, true] {
        let mut sim = Sim::up(&plan(4));
        log_line(&mut sim, 1, "o space left on device", DISK_FULL);
        sim.live = !fails;
        sim.run(8000);
        let report = sim.finish();
        if fails {
            assert_finding(&report, "liveness/stall", Class::LivenessFailed, None);
        } else {
            assert_only_finding(&report, "liveness/fatal-error", Class::LivenessFailed, Some(1));
        }
    }
}

#[test]
fn an_error_that_the_node_has_recovered_from_excuses_nothing() {
    let mut sim = Sim::up(&plan(4));
    log_line(&mut sim, 1, "o space left on device", DISK_FULL);
    sim.run(8000);
    sim.exited(1, false);
    assert_eq!(sim.codes(), ["liveness/fatal-error", "liveness/exit"]);
    assert_finding(&sim.tear_down(), "liveness/exit", Class::LivenessFailed, Some(1));
}

#[test]
fn a_disk_that_a_step_filled_excuses_nothing() {
    let mut plan = plan(4);
    let fill = sample::disk_fill(Fill { percent: 100, size: 1 });
    let step = plan.with_fault("full", fill, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    log_line(&mut sim, 1, "o space left on device", DISK_FULL);
    sim.exited(2, false);
    assert_finding(&sim.tear_down(), "liveness/exit", Class::LivenessFailed, Some(2));
}
