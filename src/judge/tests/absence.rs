//! Heights without a block, and responses that trialnet itself delays.

use super::*;

/// Returns a network whose nodes have all reported height 6, and no header yet.
fn at_height_six() -> Sim {
    let mut sim = Sim::begin(&plan(2));
    (0..2).for_each(|i| sim.sample(i, 6));
    sim.push(Record::Ready);
    sim.push(Record::Phase(Phase::Auditing));
    sim
}

fn report_header(sim: &mut Sim, i: usize, height: u64, parent: u64) {
    let header = Header {
        height,
        hash: format!("B{height}"),
        parent: format!("B{parent}"),
        ..Header::default()
    };
    sim.push(Record::Headers {
        node: names(&[i]).concat().into(),
        sent: Ms(sim.at),
        headers: vec![header],
    });
}

fn requested(sim: &Sim, i: usize, query: Query) -> Vec<u64> {
    let requests = sim.judge.audit_requests().into_iter();
    let own = requests.filter(|request| request.node == names(&[i]).concat() && request.query == query);
    own.flat_map(|request| request.heights).collect()
}

#[test]
fn a_parent_link_proves_in_any_order_that_heights_have_no_block() {
    for headers in [[(2, 1), (5, 2)], [(5, 2), (2, 1)]] {
        let mut sim = at_height_six();
        for (height, parent) in headers {
            report_header(&mut sim, 0, height, parent);
        }
        assert_eq!(requested(&sim, 0, Query::Headers), [1, 6]);
        assert_eq!(requested(&sim, 0, Query::AppState), [1, 2, 5]);
        assert_eq!(requested(&sim, 1, Query::Headers), [1, 2, 3, 4, 5, 6]);
    }
}

#[test]
fn a_height_is_required_if_a_link_leads_to_it_or_another_node_has_its_block() {
    let mut sim = at_height_six();
    report_header(&mut sim, 0, 2, 1);
    report_header(&mut sim, 0, 5, 4);
    assert_eq!(requested(&sim, 0, Query::Headers), [1, 3, 4, 6]);

    let mut sim = at_height_six();
    report_header(&mut sim, 0, 2, 1);
    report_header(&mut sim, 0, 5, 2);
    report_header(&mut sim, 1, 3, 2);
    assert_eq!(requested(&sim, 0, Query::Headers), [1, 3, 6]);
}

#[test]
fn a_node_hangs_only_once_it_answers_no_reads_either() {
    let mut sim = Sim::up(&plan(4));
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    for _ in 0..4 {
        sim.run(2000);
        sim.headers(2, 1, 1);
    }
    assert_eq!(sim.summaries(), []);
    sim.run(5000);
    assert_eq!(summarize(&sim.findings), ["LivenessFailed liveness/hang of 2 at 2"]);
}

fn hold_sync(sim: &mut Sim, i: usize, is_held: bool) {
    let node = names(&[i]).concat();
    sim.push(Record::SyncHold {
        node: node.into(),
        is_held,
    });
}

#[test]
fn the_time_in_a_held_sync_is_not_a_hang() {
    // The file system releases a sync after ten seconds, even without a request.
    for (held, is_released) in [(6000, true), (10_000, false)] {
        let mut sim = Sim::up(&plan(4));
        hold_sync(&mut sim, 2, true);
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(held);
        if is_released {
            hold_sync(&mut sim, 2, false);
        }
        sim.run(2800);
        assert_eq!(sim.summaries(), []);
        sim.run(2000);
        assert_eq!(summarize(&sim.findings), ["LivenessFailed liveness/hang of 2 at 2"]);
    }
}

#[test]
fn a_held_sync_does_not_hide_the_hang_of_another_node() {
    let mut sim = Sim::up(&plan(4));
    hold_sync(&mut sim, 1, true);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(5000);
    assert_eq!(summarize(&sim.findings), ["LivenessFailed liveness/hang of 2 at 2"]);
}

#[test]
fn only_a_long_hold_excuses_a_stall() {
    for (held, class) in [(200, Class::LivenessFailed), (2000, Class::Inconclusive)] {
        let mut sim = Sim::up(&plan(4));
        hold_sync(&mut sim, 2, true);
        sim.live = false;
        sim.run(held);
        hold_sync(&mut sim, 2, false);
        sim.run(4600 - held);
        assert_eq!(
            sim.findings.iter().map(|finding| finding.class).collect::<Vec<_>>(),
            [class]
        );
    }
}

#[test]
fn missing_old_blocks_after_a_disk_fault_are_pruned_only_if_another_node_prunes() {
    for (pruning, verdict) in [
        (&[1][..], Verdict::Inconclusive),
        (&[1, 2], Verdict::Passed),
        (&[2], Verdict::Passed),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("disk", sample::READ_ONLY, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.revert("disk");
        sim.run(1000);
        for node in names(pruning) {
            let (query, below) = (Query::Headers, 4);
            sim.push(Record::Pruned {
                node,
                query,
                below,
                answer: PrunedAnswer::NotFound,
            });
        }
        assert_eq!(sim.finish().verdict, verdict, "{pruning:?}");
    }
}
