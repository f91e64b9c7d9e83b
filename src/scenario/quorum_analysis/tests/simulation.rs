//! Property test that simulates random plans with random step durations and checks that the quorum analysis holds in
//! every run.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use trialnet_model::quorum::{NetworkModel, evaluate};

use super::*;

/// The longest simulated duration of a step that injects or reverts a fault.
const SHORT_STEP: Ms = Ms::secs(5);
/// The end of a fault that only a step reverts, in milliseconds.
const FOREVER: i64 = i64::MAX / 16;

fn millis(duration: Ms) -> i64 {
    i64::try_from(duration.0).unwrap()
}

/// A step of a random plan. Faults are referenced by index, modulo the number of faults.
#[derive(Clone, Debug)]
enum Op {
    Kill(BTreeSet<usize>, FaultDuration),
    /// A kill after which the kubelet restarts the node.
    Crash(BTreeSet<usize>),
    Split(BTreeSet<usize>, FaultDuration),
    Heal(usize),
    Start(BTreeSet<usize>),
    Wait(u64),
    Peers(u64),
    Halt(usize, u64),
    Progress(u64, u64),
    Recovery(usize, u64),
}

fn any_op() -> impl Strategy<Value = Op> {
    let duration = || {
        prop_oneof![
            Just(UNTIL_HEALED),
            (1_u64..25).prop_map(|secs| FaultDuration::For(Ms::secs(secs)))
        ]
    };
    let nodes = || btree_set(0_usize..4, 1..=2);
    prop_oneof![
        3 => (nodes(), duration()).prop_map(|(nodes, duration)| Op::Kill(nodes, duration)),
        2 => nodes().prop_map(Op::Crash),
        1 => (nodes(), duration()).prop_map(|(nodes, duration)| Op::Split(nodes, duration)),
        1 => (0_usize..4).prop_map(Op::Heal),
        1 => nodes().prop_map(Op::Start),
        1 => (1_u64..8).prop_map(Op::Wait),
        1 => (1_u64..8).prop_map(Op::Peers),
        3 => (0_usize..4, 1_u64..8).prop_map(|(fault, hold)| Op::Halt(fault, hold)),
        2 => (1_u64..10, 1_u64..30).prop_map(|(blocks, within)| Op::Progress(blocks, within)),
        2 => (0_usize..4, 1_u64..30).prop_map(|(fault, within)| Op::Recovery(fault, within)),
    ]
}

fn build_plan(powers: [u64; 4], ops: &[Op]) -> Plan {
    let mut faults = Vec::new();
    let mut draft = mesh(&powers);
    draft.0.backend = trialnet_model::BackendKind::Kubernetes;
    draft.0.timeouts.start = Ms::secs(20);
    ops.iter().fold(draft, |draft, op| add_step(draft, &mut faults, op)).0
}

fn add_step(draft: PlanBuilder, faults: &mut Vec<String>, op: &Op) -> PlanBuilder {
    let id = format!("fault-{}", faults.len());
    let earlier = |number: usize| faults.get(number % faults.len().max(1)).cloned();
    let list = |nodes: &BTreeSet<usize>| nodes.iter().copied().collect::<Vec<usize>>();
    match op {
        Op::Kill(nodes, duration) => {
            faults.push(id.clone());
            draft.kill(&id, &list(nodes), *duration)
        }
        Op::Crash(nodes) => {
            faults.push(id.clone());
            draft.kill(&id, &list(nodes), FaultDuration::UntilKubeletRestart)
        }
        Op::Split(nodes, duration) => {
            faults.push(id.clone());
            let others: Vec<usize> = (0..4).filter(|node| !nodes.contains(node)).collect();
            draft.split(&id, &[&list(nodes), &others], *duration)
        }
        Op::Start(nodes) => draft.start(&list(nodes)),
        Op::Wait(secs) => draft.wait(*secs),
        Op::Peers(secs) => draft.expect(
            sample::series_in(BuiltinSeries::Peers, Bounds::default()),
            Window::Within(Ms::secs(*secs)),
        ),
        Op::Progress(blocks, secs) => draft.progress(*blocks, *secs),
        Op::Heal(number) => match earlier(*number) {
            Some(id) => draft.heal(&[&id]),
            None => draft,
        },
        Op::Halt(number, secs) => match earlier(*number) {
            Some(id) => draft.halt(&id, *secs),
            None => draft,
        },
        Op::Recovery(number, secs) => match earlier(*number) {
            Some(id) => draft.recovery(&id, *secs),
            None => draft,
        },
    }
}

/// An injected fault, with the time at which it ends for each target.
struct SimulatedFault {
    fault: Fault,
    begin: i64,
    ends: Vec<(NodeName, i64)>,
}

/// One simulated run of a plan.
struct Run<'a> {
    plan: &'a Plan,
    net: NetworkModel,
    now: i64,
    faults: Vec<SimulatedFault>,
}

impl Run<'_> {
    fn is_halted(&self, at: i64) -> bool {
        let on = self.faults.iter().filter(|injected| injected.begin <= at);
        let effects = on.flat_map(|injected| {
            let targets: Vec<NodeName> = injected
                .ends
                .iter()
                .filter(|(_, end)| at < *end)
                .map(|(name, _)| name.clone())
                .collect();
            if targets.is_empty() {
                Vec::new()
            } else {
                effects_of(self.plan, &injected.fault, &self.plan.node_indices::<Vec<_>>(&targets))
            }
        });
        evaluate(&self.net, &effects.collect::<Vec<_>>()).liveness == ExpectedLiveness::MustHalt
    }

    /// Returns how long the chain is halted within a span, in milliseconds.
    fn halted_for(&self, from: i64, to: i64) -> i64 {
        let ends = self
            .faults
            .iter()
            .flat_map(|injected| injected.ends.iter().map(|(_, end)| *end).chain([injected.begin]));
        let boundaries: BTreeSet<i64> = ends
            .filter(|boundary| (from..to).contains(boundary))
            .chain([from, to])
            .collect();
        let boundaries: Vec<i64> = boundaries.into_iter().collect();
        boundaries
            .windows(2)
            .filter(|boundary| self.is_halted(boundary[0]))
            .map(|boundary| boundary[1] - boundary[0])
            .sum()
    }

    fn progresses(&self, from: i64, within: i64, needs: i64) -> bool {
        self.progresses_until(from, self.now + within, within, needs)
    }

    fn progresses_until(&self, from: i64, to: i64, within: i64, needs: i64) -> bool {
        let grows = to - from - self.halted_for(from, to);
        grows > 0 && (grows >= within || grows >= needs)
    }

    fn fault_by_id(&self, id: &str) -> &SimulatedFault {
        self.faults.iter().find(|injected| injected.fault.id == id).unwrap()
    }

    /// Simulates a step that takes the fraction `share` of its maximum duration. Returns whether it passed.
    fn run_step(&mut self, step: &Step, share: f64) -> bool {
        let part = |most: i64| (share * most as f64) as i64;
        // No two faults begin at the same time.
        let short = part(millis(SHORT_STEP)).max(1);
        let block = millis(self.plan.network.block_time);
        match &step.action {
            Action::Fault(fault) => {
                self.now += short;
                let Targets::Nodes(targets) = &fault.targets else {
                    unreachable!()
                };
                let end = match fault.duration {
                    FaultDuration::For(duration) => self.now + millis(duration),
                    FaultDuration::UntilKubeletRestart => self.now + part(millis(self.plan.timeouts.start)),
                    _ => FOREVER,
                };
                self.faults.push(SimulatedFault {
                    fault: fault.clone(),
                    begin: self.now,
                    ends: targets.iter().map(|name| (name.clone(), end)).collect(),
                });
            }
            Action::Heal { faults } => {
                self.now += short;
                // If the kubelet restarts the targets, `heal` only waits for that.
                let waits = self
                    .faults
                    .iter()
                    .filter(|injected| faults.contains(&injected.fault.id));
                let waits = waits.filter(|injected| injected.fault.duration == FaultDuration::UntilKubeletRestart);
                let back = waits
                    .flat_map(|injected| injected.ends.iter().map(|(_, end)| *end))
                    .max();
                self.now = self.now.max(back.unwrap_or(0));
                self.end_faults(|injected, _| faults.contains(&injected.id));
            }
            Action::Start { nodes } => {
                self.now += short;
                let held = |injected: &Fault| {
                    injected.disruptions == [sample::KILL] && injected.duration != FaultDuration::UntilKubeletRestart
                };
                self.end_faults(|injected, name| held(injected) && nodes.contains(name));
            }
            Action::Wait(duration) => self.now += millis(*duration),
            Action::Expect(Expect { condition, window, .. }) => {
                let (Window::Within(limit) | Window::For(limit)) = window else {
                    unreachable!()
                };
                let limit = millis(*limit);
                match condition {
                    Condition::Halt { of } => {
                        let begin = self.fault_by_id(of).begin;
                        let until = self.now.max(begin + block) + limit;
                        let halted = self.halted_for(begin, until) == until - begin;
                        self.now = until;
                        return halted;
                    }
                    Condition::Progress { blocks } => {
                        // The block count must be reachable at twice the block rate.
                        let in_time = (*blocks as i64 - 1) * block <= 2 * limit;
                        let grows = in_time && self.progresses(self.now, limit, *blocks as i64 * block);
                        self.now += part(limit);
                        return grows;
                    }
                    Condition::Recovery { of } => {
                        let end = self.fault_by_id(of).ends.iter().map(|(_, end)| *end).max().unwrap();
                        let from = end.max(self.now);
                        let auto_restarts = self.fault_by_id(of).fault.duration == FaultDuration::UntilKubeletRestart;
                        let to = if auto_restarts { from } else { self.now } + limit;
                        let recovers = from < to && self.progresses_until(from, to, limit, block);
                        self.now = from + part((to - from).max(0));
                        return recovers;
                    }
                    _ => self.now += part(limit),
                }
            }
            _ => unreachable!(),
        }
        true
    }

    fn end_faults(&mut self, ends: impl Fn(&Fault, &NodeName) -> bool) {
        for injected in &mut self.faults {
            for (name, end) in &mut injected.ends {
                if ends(&injected.fault, name) {
                    *end = self.now.min(*end);
                }
            }
        }
    }
}

/// Simulates a plan and returns the first step that fails.
fn simulate(plan: &Plan, shares: &[f64]) -> Option<usize> {
    let mut run = Run {
        plan,
        net: net_of(plan, ConsensusModel::Bft),
        now: 0,
        faults: Vec::new(),
    };
    plan.steps
        .iter()
        .zip(shares)
        .find(|(step, share)| !run.run_step(step, **share))
        .map(|(step, _)| step.index)
}

#[test]
fn a_timeout_must_leave_time_for_its_blocks_after_the_slowest_restart() {
    for (within, is_enough) in [(21, false), (29, true)] {
        let plan = build_plan([10; 4], &[Op::Crash([0, 1].into()), Op::Progress(9, within)]);
        assert_eq!(simulate(&plan, &[1.0, 0.0]).is_none(), is_enough);
        assert_eq!(analyze_plan(&plan, ConsensusModel::Bft).problems.is_empty(), is_enough);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: Some(Box::new(proptest::test_runner::FileFailurePersistence::Direct(
            "../../fixtures/quorum-analysis.proptest-regressions",
        ))),
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn analysis_holds_in_every_simulated_run(
        powers in prop_oneof![Just([10; 4]), Just([40, 30, 20, 10])],
        ops in vec(any_op(), 2..8),
        runs in vec(vec(prop_oneof![Just(0.0), Just(1.0), 0.0..1.0], 8), 6),
    ) {
        let plan = build_plan(powers, &ops);
        let problems = analyze_plan(&plan, ConsensusModel::Bft).problems;
        for shares in runs {
            let failed = simulate(&plan, &shares);
            // The analysis does not compare the duration of a fault with the window of a step.
            if problems.is_empty() && plan.faults().all(|(_, fault)| !matches!(fault.duration, FaultDuration::For(_))) {
                prop_assert_eq!(failed, None, "accepted, but fails with {:?}", shares);
            }
            for problem in problems.iter().filter(|problem| matches!(problem.code, code::CONTRADICTION | code::RECOVERY_IMPOSSIBLE)) {
                prop_assert!(failed.is_some_and(|step| step <= problem.step), "{problem:?}, but {failed:?} with {shares:?}");
            }
        }
    }
}
