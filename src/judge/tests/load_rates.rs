//! The rates, latencies and limits that are computed from the records of a load.

use trialnet_model::record::load::{BlockResults, Limit, LoadCounts, LoadPeriod};

use super::*;
use crate::load::LoadView;

pub(super) const UNKNOWN: BlockResults = BlockResults {
    is_unknown: true,
    ..failed(0)
};

pub(super) const fn failed(failed: u64) -> BlockResults {
    BlockResults {
        failed,
        is_unknown: false,
        unmatched: 0,
    }
}

/// Returns the totals of a load of which every transaction was accepted.
pub(super) fn accepted(accepted: u64) -> LoadCounts {
    LoadCounts {
        sent: accepted,
        accepted,
        ..LoadCounts::default()
    }
}

/// Returns a plan whose first step is a load of 100 transactions per second.
pub(super) fn load_plan() -> Plan {
    let mut plan = plan(4);
    plan.with_load(100.0, &[0], 4000);
    plan
}

/// A network under the load of its first step. Times are milliseconds since the start of the load.
pub(super) struct LoadSim {
    pub(super) sim: Sim,
    start: u64,
}

impl LoadSim {
    pub(super) fn begin(plan: &Plan) -> Self {
        let mut sim = Sim::up(plan);
        sim.began(0);
        Self { start: sim.at, sim }
    }

    pub(super) fn time(&self, time: u64) -> Ms {
        Ms(self.start + time)
    }

    /// Runs the network until `time`.
    pub(super) fn at(&mut self, time: u64) -> &mut Self {
        self.sim.run(self.start + time - self.sim.at);
        self.sim.at = self.start + time;
        self.sim.push(Record::Tick);
        self
    }

    pub(super) fn totals(&mut self, counts: LoadCounts) -> &mut Self {
        self.sim.push(Record::Load { id: "l".into(), counts });
        self
    }

    /// Records that the latest block holds `count` successful transactions with a latency of 300 ms.
    pub(super) fn block(&mut self, count: usize) -> &mut Self {
        self.block_with(count, failed(0), &[])
    }

    /// Like [`Self::block`], with other results, and with how long the uncommitted transactions have waited.
    pub(super) fn block_with(&mut self, count: usize, results: BlockResults, waiting: &[u64]) -> &mut Self {
        self.sim.push(Record::LoadBlock {
            id: "l".into(),
            height: self.sim.tip,
            age: Ms(0),
            latencies: std::iter::repeat_n(Ms(300), count).collect(),
            waiting: waiting.iter().copied().map(Ms).collect(),
            results,
        });
        self
    }

    /// Records one such block per block time, up to `time`.
    pub(super) fn blocks_until(&mut self, time: u64, count: usize, results: BlockResults) -> &mut Self {
        while self.sim.at < self.start + time {
            self.sim.run(BLOCK);
            self.block_with(count, results, &[]);
        }
        self
    }

    /// Records whether each of some transactions in the latest block has succeeded.
    pub(super) fn lookups(&mut self, results: &[bool]) -> &mut Self {
        for &succeeded in results {
            self.sim.push(Record::LoadTxResult {
                id: "l".into(),
                height: self.sim.tip,
                accepted_height: self.sim.tip - 1,
                succeeded,
            });
        }
        self
    }

    /// Records that a node has waited for a CPU for most of the last second.
    pub(super) fn starve(&mut self) -> &mut Self {
        self.sim.push(Record::CpuWait {
            node: "validator-0".into(),
            component: "node".to_owned(),
            wait: record::CpuWait {
                waited: Ms(800),
                ..Default::default()
            },
        });
        self
    }

    pub(super) fn view(&self) -> LoadView<'_> {
        LoadView::find(self.sim.judge.view(), &"l".into()).unwrap()
    }

    fn period(&self, from: u64, to: u64) -> LoadPeriod {
        let starvation = self.sim.judge.ledger.findings().starvation();
        self.view()
            .summarize(starvation, String::new(), self.time(from), self.time(to))
    }
}

#[test]
fn totals_are_interpolated_between_their_records() {
    let mut load = LoadSim::begin(&load_plan());
    load.at(400).totals(accepted(40)).at(800).totals(accepted(60));
    let rates = [(0, 100), (400, 500), (200, 500), (600, 1000)].map(|(from, to)| load.period(from, to).accepted);
    assert_eq!(rates, [100.0, 50.0, 83.33, 25.0]);
}

#[test]
fn the_committed_rate_spans_whole_blocks_and_the_time_in_which_one_was_overdue() {
    let mut load = LoadSim::begin(&load_plan());
    load.block(0)
        .at(200)
        .block(5)
        .blocks_until(1000, 20, failed(0))
        .at(2000)
        .block(20);
    for (from, to, rate) in [
        (0, 1000, 100.0),
        (500, 1000, 100.0),
        (200, 1100, 100.0),
        (200, 1400, 85.65),
        (200, 1600, 57.14),
        (1500, 2000, 40.0),
    ] {
        assert_eq!(load.period(from, to).committed, Some(rate), "{from} to {to}");
    }
    assert_eq!(load.period(0, 1000).latency_ms, Some([300; 3]));
    assert_eq!(load.period(1000, 1800).latency_ms, None);
}

#[test]
fn while_blocks_are_unread_the_rate_is_known_only_before_the_last_read_one() {
    let mut load = LoadSim::begin(&load_plan());
    load.blocks_until(600, 20, failed(0)).at(1000).totals(accepted(100));
    assert_eq!(load.period(0, 599).committed, Some(100.0));
    assert_eq!(load.period(0, 600).committed, None);
}

#[test]
fn the_rate_is_unknown_if_only_the_lookups_find_commits() {
    for (count, rate) in [(0, None), (20, Some(100.0))] {
        let mut load = LoadSim::begin(&load_plan());
        load.blocks_until(600, count, failed(0));
        load.sim.push(Record::Committed {
            id: "l".into(),
            after: Ms(300),
        });
        assert_eq!(load.period(0, 600).committed, rate);
    }
}

#[test]
fn a_sample_is_extrapolated_if_it_is_large_enough_and_has_no_long_gap() {
    // One in five transactions is looked up. Four lookups represent at most 40, and a gap may span 15.
    let mut plan = plan(4);
    plan.with_load(10.0, &[0, 1], 4000);
    for (sampled, unsampled, estimate) in [(40, 0, Some(37.0)), (41, 0, None), (5, 15, Some(22.0)), (5, 16, None)] {
        let mut load = LoadSim::begin(&plan);
        load.at(200).block(7);
        load.blocks_until(400, sampled, UNKNOWN)
            .lookups(&[true, true, true, false]);
        load.blocks_until(600, unsampled, UNKNOWN);
        let commits = load.view().commits(load.time(0), load.time(600));
        assert_eq!(commits.estimate(), estimate, "{sampled} and {unsampled}");
    }
}

#[test]
fn a_transaction_is_overdue_in_the_period_in_which_it_exceeds_the_limit() {
    let mut load = LoadSim::begin(&load_plan());
    load.at(1000).block_with(0, failed(0), &[100, 400, 500, 900]);
    load.at(2000).totals(accepted(200));
    let overdue = |from, to| load.view().count_overdue(load.time(from), load.time(to), Ms(300));
    assert_eq!(overdue(600, 1000), 2);
    // Another 70 were accepted after the block, and at least 300 ms before the end.
    assert_eq!(overdue(600, 2000), 3 + 70);
}

#[test]
fn the_baseline_excludes_the_time_from_a_fault_until_the_recovery() {
    let mut plan = load_plan();
    let fault = plan.with_delay("d", 10);
    let mut load = LoadSim::begin(&plan);
    let baseline = |load: &LoadSim| load.view().baseline(Ms(load.sim.at)).map(|(rate, _)| rate.round());
    load.blocks_until(1200, 20, failed(0)).sim.inject(fault);
    load.blocks_until(1600, 5, failed(0));
    assert_eq!(baseline(&load), Ok(100.0));

    load.sim.revert("d");
    let recovered = (1800..4000).step_by(200).find(|time| {
        load.at(*time).block(5);
        load.sim
            .judge
            .view()
            .faults
            .iter()
            .next()
            .unwrap()
            .recovered()
            .is_some()
    });
    load.at(recovered.unwrap() + BLOCK).block(32);
    assert_eq!(baseline(&load), Ok(110.0));
}

#[test]
fn the_limit_is_the_stage_that_lost_the_most_if_that_exceeds_a_tenth() {
    use Limit::{Blocks, Failures, HostCpu, Rejections, SlowResponses, Trialnet};
    let short = |refused, undelivered, busy| LoadCounts {
        refused,
        undelivered,
        busy: Ms(busy),
        ..accepted(300)
    };
    // 400 transactions are offered in 20 blocks. Those of one block may still be on their way.
    for (counts, succeeded, failures, limits) in [
        (accepted(390), 17, 0, None),
        (accepted(390), 16, 0, Some([Blocks, HostCpu])),
        (accepted(400), 15, 5, Some([Failures; 2])),
        (short(100, 0, 0), 15, 0, Some([Rejections; 2])),
        (short(0, 100, 0), 15, 0, Some([Trialnet; 2])),
        (short(0, 0, 1600), 15, 0, Some([SlowResponses, HostCpu])),
        (short(0, 0, 1601), 15, 0, Some([Trialnet; 2])),
    ] {
        for is_starved in [false, true] {
            let mut load = LoadSim::begin(&load_plan());
            for second in 1..=4 {
                load.blocks_until(second * 1000, succeeded, failed(failures));
                if is_starved {
                    load.starve();
                }
            }
            let expected = limits.map(|limits| limits[usize::from(is_starved)]);
            assert_eq!(
                load.totals(counts.clone()).period(0, 4000).limit,
                expected,
                "{counts:?}"
            );
        }
    }
}

#[test]
fn the_report_lists_the_periods_around_each_fault_that_last_a_block_time() {
    let mut plan = load_plan();
    let (a, b) = (plan.with_delay("a", 10), plan.with_delay("b", 10));
    let mut load = LoadSim::begin(&plan);
    load.at(200).sim.inject(a);
    load.at(600).sim.revert("a");
    load.at(1200).sim.inject(b);
    load.at(2000).sim.revert("b");
    let report = load.at(2100).totals(accepted(210)).sim.tear_down();
    assert_eq!(
        report
            .load
            .iter()
            .map(|period| (period.name.as_str(), period.duration_ms))
            .collect::<Vec<_>>(),
        [
            ("total", 2100),
            ("before a", 200),
            ("during a", 400),
            ("after a", 600),
            ("during b", 800)
        ]
    );
}

/// Runs a ramp of 50, 100 and 150 tx/s on a chain that commits at most `capacity` tx/s.
fn run_ramp(capacity: u64) -> LoadSim {
    let mut plan = plan(4);
    let step = plan.with_load(50.0, &[0], 12_000);
    let Action::Load(ramp) = &mut plan.steps[step].action else {
        panic!()
    };
    ramp.ramp = vec![50.0, 100.0, 150.0];
    let mut load = LoadSim::begin(&plan);
    let mut sent = 0;
    for block in 0..60 {
        let rate = 50 * (1 + block / 20);
        sent += rate * BLOCK / 1000;
        let committed = rate.min(capacity) * BLOCK / 1000;
        load.blocks_until((block + 1) * BLOCK, committed as usize, failed(0))
            .totals(accepted(sent));
    }
    load.blocks_until(12_400, 0, failed(0));
    load
}

#[test]
fn a_ramp_reports_the_last_rate_before_the_first_loss() {
    for (capacity, sustained, is_limited) in [
        (20, None, true),
        (95, Some(50.0), true),
        (110, Some(100.0), true),
        (200, Some(150.0), false),
    ] {
        let load = run_ramp(capacity);
        let ramp = load.view().ramp(load.sim.judge.ledger.findings().starvation()).unwrap();
        assert_eq!((ramp.sustained, ramp.limit.is_some()), (sustained, is_limited));
        assert_eq!(load.sim.judge.has_found_limit(&"l".into()), is_limited);
    }
}

#[test]
fn a_stage_that_a_fault_disturbs_neither_ends_nor_lowers_a_ramp() {
    for (disturbed, sustained, limit) in [(1, Some(150.0), None), (2, Some(100.0), Some(Limit::Fault))] {
        let mut plan = plan(4);
        let step = plan.with_load(150.0, &[0, 3], 12_000);
        if let Action::Load(ramp) = &mut plan.steps[step].action {
            ramp.ramp = vec![50.0, 100.0, 150.0];
        }
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut load = LoadSim::begin(&plan);
        let mut sent = 0;
        for block in 0..60 {
            let down = disturbed * 20 + 5..disturbed * 20 + 15;
            if block == down.start {
                load.sim.kill(kill, 3);
            } else if block == down.end {
                load.sim.restart("k", 3);
            }
            let offered = 50 * (1 + block / 20) * BLOCK / 1000;
            let count = if down.contains(&block) { offered / 2 } else { offered };
            sent += count;
            load.blocks_until((block + 1) * BLOCK, count as usize, failed(0))
                .totals(accepted(sent));
            assert!(!load.sim.judge.has_found_limit(&"l".into()));
        }
        load.blocks_until(12_400, 0, failed(0));
        let ramp = load.view().ramp(load.sim.judge.ledger.findings().starvation()).unwrap();
        assert_eq!((ramp.sustained, ramp.limit), (sustained, limit));
    }
}
