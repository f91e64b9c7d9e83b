//! The final recovery counts the blocks since the last action.

use super::*;

const ALL: &[usize] = &[0, 1, 2, 3];

/// Returns a network whose only step has just seen this many new blocks.
fn after_progress(blocks: u64, prepare: impl FnOnce(&mut Sim)) -> Sim {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Progress { blocks }, None, Window::Within(Ms::secs(10)));
    let mut sim = Sim::up(&plan);
    sim.follow_participation(ALL);
    sim.began(step);
    sim.run((blocks - 1) * BLOCK);
    prepare(&mut sim);
    sim.run(BLOCK);
    sim.ended(step);
    sim
}

/// Begins the final recovery, and returns how many further blocks it takes.
fn count_settling_blocks(sim: &mut Sim) -> u64 {
    sim.push(Record::Phase(Phase::Settling));
    let tip = sim.tip;
    while !sim.judge.view().is_settled() && sim.tip < tip + 10 {
        sim.run(BLOCK);
    }
    sim.tip - tip
}

#[test]
fn a_run_that_ends_with_three_new_blocks_needs_no_more() {
    for (blocks, expected) in [(5, 0), (3, 0), (2, 1), (1, 2)] {
        let mut sim = after_progress(blocks, |_| {});
        assert_eq!(count_settling_blocks(&mut sim), expected, "after {blocks}");
        assert_passed(&sim.tear_down());
    }
}

#[test]
fn the_state_after_the_last_block_is_audited() {
    let mut sim = after_progress(5, |_| {});
    count_settling_blocks(&mut sim);
    sim.push(Record::Phase(Phase::Auditing));
    let requests = sim.judge.audit_requests();
    let states = requests.iter().filter(|request| request.query == Query::AppState);
    let last_heights: Vec<_> = states.map(|request| request.heights.last().copied()).collect();
    assert_eq!(last_heights, [Some(sim.tip); 4]);
}

#[test]
fn the_blocks_before_an_action_do_not_count() {
    let mut sim = after_progress(5, |sim| sim.rpc_failure(3, RpcFailure::Timeout));
    assert_eq!(count_settling_blocks(&mut sim), 2);
}

#[test]
fn a_block_must_follow_a_wait() {
    let mut plan = plan(4);
    let step = plan.step(None, Action::Wait(Ms(10 * BLOCK)));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.run(10 * BLOCK);
    sim.ended(step);
    assert_eq!(count_settling_blocks(&mut sim), 1);
}

#[test]
fn the_blocks_before_a_pause_after_the_last_step_do_not_count() {
    let mut sim = after_progress(5, |_| {});
    sim.run(2000);
    assert_eq!(count_settling_blocks(&mut sim), 3);
}

#[test]
fn a_node_that_lacks_the_last_block_or_signature_is_awaited() {
    let misses_block: fn(&mut Sim) = |sim| sim.mode[3] = Mode::Stalled;
    let misses_signature: fn(&mut Sim) = |sim| sim.signers = Some(vec![0, 1, 2]);
    for prepare in [misses_block, misses_signature] {
        let mut sim = after_progress(5, prepare);
        assert_eq!(count_settling_blocks(&mut sim), 10);
    }
}

#[test]
fn a_halt_that_the_run_has_witnessed_is_a_failure() {
    let mut sim = after_progress(5, |_| {});
    sim.push(Record::Phase(Phase::Settling));
    sim.live = false;
    sim.run(6000);
    let report = sim.tear_down();
    assert_eq!(report.verdict, Verdict::LivenessFailed);
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.code.as_str() == "liveness/not-recovered")
    );
}
