use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::effects::net_of;
use trialnet_model::membership::{ChangeMethod, PowerChange};
use trialnet_model::{
    BackendKind, Bounds, FORMAT, FaultKind, Invariants, Load, Network, Node, Persistence, Repeat, Role, Start,
    StartCondition, Timeouts, Tx, TxBody,
};

use super::*;

/// A plan builder. Defaults to a full mesh and a block time of 500 ms.
pub(super) struct PlanBuilder(pub(super) Plan);

pub(super) fn mesh(powers: &[u64]) -> PlanBuilder {
    let nodes: Vec<Node> = powers
        .iter()
        .enumerate()
        .map(|(index, power)| node(index, *power))
        .collect();
    let links = (0..powers.len())
        .flat_map(|a| (a + 1..powers.len()).map(move |b| (b, a)))
        .collect();
    PlanBuilder(Plan {
        format: FORMAT,
        scenario: "test".into(),
        description: None,
        seed: 1,
        backend: BackendKind::Memory,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: "devnode".to_owned(),
            consensus: ConsensusModel::Bft,
            jails: false,
            custom: None,
            version: "1".into(),
            block_time: Ms(500),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::new(),
            nodes,
            links,
        },
        versions: indexmap::IndexMap::new(),
        timeouts: Timeouts {
            start: Ms::secs(60),
            run: Ms::secs(600),
            settle: Ms::secs(30),
        },
        invariants: Invariants {
            max_stall: Ms::secs(8),
            max_lag: 5,
            disabled: BTreeSet::new(),
        },
        steps: Vec::new(),
        outcome: None,
        repeats: Vec::new(),
        quorum: Vec::new(),
        matrix: indexmap::IndexMap::new(),
        chaos: None,
    })
}

fn node(index: usize, power: u64) -> Node {
    Node {
        name: format!("node-{index}"),
        group: "node".into(),
        role: if power > 0 { Role::Validator } else { Role::Full },
        power,
        version: "1".into(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        sync: trialnet_model::SyncMode::Blocks,
    }
}

fn four_validators() -> PlanBuilder {
    mesh(&[10; 4])
}

fn names(nodes: &[usize]) -> Vec<NodeName> {
    nodes.iter().map(|node| format!("node-{node}")).collect()
}

fn secs(secs: u64) -> Ms {
    Ms::secs(secs)
}

pub(super) const UNTIL_HEALED: FaultDuration = FaultDuration::UntilHealed;

fn for_secs(seconds: u64) -> FaultDuration {
    FaultDuration::For(secs(seconds))
}

impl PlanBuilder {
    fn step(mut self, action: Action) -> Self {
        let index = self.0.steps.len();
        let id = match &action {
            Action::Fault(fault) => Some(fault.id.clone()),
            _ => None,
        };
        self.0.steps.push(Step {
            index,
            id,
            name: None,
            when: None,
            continue_on_failure: false,
            background: false,
            line: index + 1,
            action,
        });
        self
    }

    fn last(&mut self) -> &mut Step {
        self.0.steps.last_mut().unwrap()
    }

    fn background(mut self, id: &str) -> Self {
        self.last().background = true;
        self.last().id = Some(id.into());
        self
    }

    fn when(mut self, when: StartCondition) -> Self {
        self.last().when = Some(when);
        self
    }

    fn manual(mut self, nodes: &[usize]) -> Self {
        nodes
            .iter()
            .for_each(|node| self.0.network.nodes[*node].start = Start::Manual);
        self
    }

    fn links(mut self, links: &[(usize, usize)]) -> Self {
        self.0.network.links = links.to_vec();
        self
    }

    fn fault(self, id: &str, kind: FaultKind, targets: Targets, duration: FaultDuration) -> Self {
        self.step(Action::Fault(Fault {
            id: id.into(),
            kind,
            targets,
            duration,
            component: None,
            wipe: false,
            on_restart: trialnet_model::OnRestart::Reapply,
        }))
    }

    fn fault_on(self, id: &str, kind: FaultKind, nodes: &[usize], duration: FaultDuration) -> Self {
        self.fault(id, kind, Targets::Nodes(names(nodes)), duration)
    }

    pub(super) fn kill(self, id: &str, nodes: &[usize], duration: FaultDuration) -> Self {
        self.fault_on(id, FaultKind::Kill, nodes, duration)
    }

    /// Repeats the last step's fault at these offsets, in seconds, from its first injection.
    fn repeat_at(mut self, after: &[u64]) -> Self {
        let step = self.last();
        let Action::Fault(fault) = step.action.clone() else {
            panic!("the last step is not a fault")
        };
        let index = step.index;
        let repeats = after.iter().enumerate().map(|(more, after)| Repeat {
            step: index,
            after: secs(*after),
            fault: Fault {
                id: format!("{}.{}", fault.id, more + 2),
                ..fault.clone()
            },
        });
        self.0.repeats.extend(repeats);
        self
    }

    fn leader(self, id: &str, kind: FaultKind, among: &[usize]) -> Self {
        self.fault(id, kind, Targets::Leader { among: names(among) }, UNTIL_HEALED)
    }

    pub(super) fn split(self, id: &str, sides: &[&[usize]], duration: FaultDuration) -> Self {
        let all: Vec<usize> = (0..self.0.network.nodes.len()).collect();
        let kind = FaultKind::Partition {
            sides: sides.iter().map(|side| names(side)).collect(),
            one_way: false,
        };
        self.fault_on(id, kind, &all, duration)
    }

    pub(super) fn heal(self, ids: &[&str]) -> Self {
        self.step(Action::Heal {
            faults: ids.iter().map(|id| (*id).to_owned()).collect(),
        })
    }

    pub(super) fn start(self, nodes: &[usize]) -> Self {
        self.step(Action::Start { nodes: names(nodes) })
    }

    pub(super) fn wait(self, seconds: u64) -> Self {
        self.step(Action::Wait(secs(seconds)))
    }

    fn power(self, node: usize, power: u64) -> Self {
        let validator = format!("node-{node}");
        self.step(Action::Tx(Tx {
            id: "tx".into(),
            body: TxBody::Power { validator, power },
            node: "node-0".into(),
        }))
    }

    fn validators(self, id: &str, changes: &[(usize, u64)]) -> Self {
        let change = |(node, power): &(usize, u64)| PowerChange {
            validator: format!("node-{node}"),
            power: *power,
        };
        self.step(Action::Membership(Membership {
            id: id.into(),
            by: ChangeMethod::Request,
            changes: changes.iter().map(change).collect(),
            through: names(&[0]),
            within: secs(30),
        }))
    }

    pub(super) fn expect(self, condition: Condition, window: Window) -> Self {
        self.step(Action::Expect(Expect {
            condition,
            nodes: None,
            window,
        }))
    }

    pub(super) fn progress(self, blocks: u64, seconds: u64) -> Self {
        self.expect(Condition::Progress { blocks }, Window::Within(secs(seconds)))
    }

    fn height(self, at_least: u64, seconds: u64) -> Self {
        let bounds = Bounds {
            at_least: Some(at_least),
            at_most: None,
        };
        self.expect(Condition::Height(bounds), Window::Within(secs(seconds)))
    }

    pub(super) fn halt(self, of: &str, seconds: u64) -> Self {
        self.expect(Condition::Halt { of: of.into() }, Window::For(secs(seconds)))
    }

    pub(super) fn recovery(self, of: &str, seconds: u64) -> Self {
        self.expect(Condition::Recovery { of: of.into() }, Window::Within(secs(seconds)))
    }

    fn join(self, id: &str, seconds: u64) -> Self {
        self.step(Action::Join {
            id: id.into(),
            within: secs(seconds),
        })
    }

    pub(super) fn analyze(&self) -> PlanAnalysis {
        let analysis = analyze_plan(&self.0, ConsensusModel::Bft);
        assert_eq!(analysis.steps.len(), self.0.steps.len());
        analysis
    }

    #[track_caller]
    fn assert_accepted(&self) {
        assert_eq!(self.analyze().problems, []);
    }

    /// Asserts that the analysis reports exactly this one problem.
    #[track_caller]
    fn assert_rejected(&self, step: usize, code: &str, message: &str, help: &str) {
        let problems = self.analyze().problems;
        let [problem] = &problems[..] else {
            panic!("expected exactly one problem: {problems:#?}")
        };
        assert_eq!((problem.step, problem.code), (step, code), "{}", problem.message);
        assert_eq!((problem.message.as_str(), problem.help.as_str()), (message, help));
    }

    #[track_caller]
    fn assert_codes(&self, expected: &[(usize, &str)]) {
        let problems = self.analyze().problems;
        let codes: Vec<(usize, &str)> = problems.iter().map(|problem| (problem.step, problem.code)).collect();
        assert_eq!(codes, expected, "{problems:#?}");
    }

    fn step_results(&self) -> Vec<(ExpectedLiveness, String)> {
        self.analyze()
            .steps
            .into_iter()
            .map(|sum| (sum.liveness, sum.reason))
            .collect()
    }
}

#[test]
fn design_example_is_accepted() {
    let builder = mesh(&[10, 10, 10, 10, 0])
        .height(5, 30)
        .kill("victim", &[2], for_secs(5))
        .progress(5, 30)
        .recovery("victim", 20)
        .split("split", &[&[0, 1], &[2, 3], &[4]], UNTIL_HEALED)
        .halt("split", 10)
        .heal(&["split"])
        .recovery("split", 30);
    builder.assert_accepted();
    let results: Vec<String> = builder
        .step_results()
        .into_iter()
        .map(|(liveness, reason)| format!("{liveness}: {reason}"))
        .collect();
    assert_eq!(
        results,
        [
            "must make progress: 40 of 40 voting power online (27 needed)",
            "must make progress: 30 of 40 voting power online (27 needed)",
            "must make progress: 30 of 40 voting power online (27 needed)",
            "must make progress: 30 of 40 voting power online (27 needed)",
            "must halt: 20 of 40 voting power online (27 needed), in the largest of 2 partitions",
            "must halt: 20 of 40 voting power online (27 needed), in the largest of 2 partitions",
            "must halt: 20 of 40 voting power online (27 needed), in the largest of 2 partitions",
            "must make progress: 40 of 40 voting power online (27 needed)",
        ]
    );
}

#[test]
fn repeated_fault_may_be_active_until_its_last_repetition_ends() {
    // A fault that is tolerated once is also tolerated repeatedly.
    let flap = || four_validators().kill("a", &[0], for_secs(2)).repeat_at(&[6, 12]);
    flap().progress(5, 10).recovery("a", 60).assert_accepted();
    // A second failure may cost the quorum while any repetition remains.
    flap()
        .wait(4)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(1, 5)
        .assert_codes(&[(2, UNDETERMINED)]);
    flap()
        .recovery("a", 60)
        .kill("b", &[1], for_secs(2))
        .progress(1, 5)
        .assert_accepted();
    flap()
        .heal(&["a"])
        .kill("b", &[1], for_secs(2))
        .progress(1, 5)
        .assert_accepted();
    // A halt can be expected only for the first injection.
    let halts = || four_validators().kill("a", &[0, 1], for_secs(4)).repeat_at(&[10, 20]);
    halts()
        .progress(1, 10)
        .assert_codes(&[(0, UNDECLARED_HALT), (1, UNDETERMINED)]);
    halts().halt("a", 2).progress(1, 10).assert_codes(&[(2, UNDETERMINED)]);
    halts().halt("a", 2).recovery("a", 60).progress(1, 10).assert_accepted();
    halts().halt("a", 2).heal(&["a"]).progress(1, 10).assert_accepted();
    // Recovery refers to the last repetition.
    flap().recovery("a", 10).assert_rejected(
        1,
        RECOVERY_IMPOSSIBLE,
        "cannot recover from `a` within 10s: the fault is injected 3 times (the last 12s after the first), with at \
         least 14s remaining at this step",
        "heal `a` before this step, shorten the fault, or allow more time",
    );
}

#[test]
fn plan_without_expectations_is_accepted() {
    four_validators().wait(5).assert_accepted();
    four_validators().assert_accepted();
    four_validators().kill("a", &[0], UNTIL_HEALED).assert_accepted();
}

#[test]
fn undeclared_halt_is_rejected() {
    four_validators().kill("a", &[0, 1], UNTIL_HEALED).assert_rejected(
        0,
        UNDECLARED_HALT,
        "fault `a` leaves 20 of 40 voting power online (27 needed), so the chain will halt",
        "add `expect.halt = { of = \"a\", for = \"5s\" }` right after it, or target fewer validators",
    );
    four_validators()
        .kill("a", &[0, 1], for_secs(3))
        .wait(5)
        .progress(1, 10)
        .assert_rejected(
            0,
            UNDECLARED_HALT,
            "fault `a` leaves 20 of 40 voting power online (27 needed), so the chain will halt",
            "add `expect.halt = { of = \"a\", for = \"2.5s\" }` right after it (the fault lasts 3s, so `for` can be at \
         most 2.5s), or target fewer validators",
        );
    // Declared too late: the fault is already healed.
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .heal(&["a"])
        .halt("a", 5)
        .assert_codes(&[(0, UNDECLARED_HALT), (2, CONTRADICTION)]);
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .assert_accepted();
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .background("watch")
        .join("watch", 10)
        .assert_accepted();
}

#[test]
fn exactly_two_thirds_online_halts() {
    let kill = || mesh(&[10; 9]).kill("a", &[0, 1, 2], UNTIL_HEALED);
    kill().halt("a", 5).assert_accepted();
    kill().halt("a", 5).progress(1, 10).assert_rejected(
        2,
        CONTRADICTION,
        "`expect.progress` cannot pass: the chain is halted until the timeout: 60 of 90 voting power online (61 \
         needed); active faults: `a`",
        "add `heal = [\"a\"]` before this step, or expect the halt instead",
    );
    mesh(&[10; 9])
        .kill("a", &[0, 1], UNTIL_HEALED)
        .progress(1, 10)
        .assert_accepted();
}

#[test]
fn expected_halt_is_rejected_if_a_quorum_remains() {
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .halt("a", 5)
        .assert_rejected(
            1,
            CONTRADICTION,
            "`expect.halt` cannot pass: the chain still makes progress after `a`: 30 of 40 voting power online (27 \
         needed); active faults: `a`",
            "expect progress instead, or target more validators",
        );
    // Two faults cause the halt, so it begins with the second.
    let two = || {
        four_validators()
            .kill("a", &[0], UNTIL_HEALED)
            .fault_on("b", FaultKind::Pause, &[1], UNTIL_HEALED)
    };
    two().halt("b", 5).assert_accepted();
    two().halt("a", 5).assert_rejected(
        2,
        CONTRADICTION,
        "`expect.halt` cannot pass: the chain still makes progress after `a`: 30 of 40 voting power online (27 \
         needed); active faults: `a`",
        "the halt begins with `b`: use `of = \"b\"`",
    );
    two()
        .halt("b", 5)
        .heal(&["b"])
        .progress(3, 10)
        .recovery("b", 10)
        .assert_accepted();
    two().halt("b", 5).heal(&["a"]).progress(3, 10).assert_accepted();
}

#[test]
fn quorum_depends_on_power_not_node_count() {
    let unequal = || mesh(&[40, 30, 20, 10]);
    unequal()
        .kill("a", &[2, 3], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    unequal().kill("a", &[0], UNTIL_HEALED).halt("a", 5).assert_accepted();
    unequal()
        .kill("a", &[1, 3], UNTIL_HEALED)
        .assert_codes(&[(0, UNDECLARED_HALT)]);
}

#[test]
fn validators_count_from_the_step_that_adds_them() {
    let late = || mesh(&[10, 10, 10, 10, 0]).manual(&[4]);
    // 40 of 50 voting power is online in the first case, 40 of 70 in the second.
    late().validators("grow", &[(4, 10)]).progress(1, 10).assert_accepted();
    let strong = || late().validators("grow", &[(4, 30)]);
    strong().assert_rejected(
        0,
        UNDECLARED_HALT,
        "validator change `grow` leaves 40 of 70 voting power online (47 needed), so the chain will halt; not \
         started: `node-4`",
        "start the joining nodes first, or add `expect.halt = { of = \"grow\", for = \"5s\" }` right after this step",
    );
    strong().halt("grow", 5).start(&[4]).progress(1, 10).assert_accepted();
    strong()
        .start(&[4])
        .halt("grow", 5)
        .assert_codes(&[(0, UNDECLARED_HALT), (2, CONTRADICTION)]);
    late()
        .validators("grow", &[(4, 10)])
        .halt("grow", 5)
        .assert_codes(&[(1, CONTRADICTION)]);
    // Removing a validator lowers the fault tolerance.
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .progress(1, 10)
        .assert_accepted();
    four_validators()
        .validators("go", &[(3, 0)])
        .kill("a", &[0], UNTIL_HEALED)
        .progress(1, 10)
        .assert_codes(&[(1, UNDECLARED_HALT), (2, CONTRADICTION)]);
    let results = four_validators().validators("go", &[(3, 0)]).step_results();
    assert_eq!(results[0].1, "30 of 30 voting power online (21 needed)");
}

#[test]
fn each_power_change_needs_a_quorum_of_the_previous_set() {
    let late = || mesh(&[10, 10, 10, 10, 0]).manual(&[4]);
    late().validators("swap", &[(4, 30), (3, 0)]).assert_rejected(
        0,
        CONTRADICTION,
        "`swap` cannot change the power of `node-3` once `node-4` has power 30, because the chain must commit the \
         change: 40 of 70 voting power online (47 needed); not started: `node-4`",
        "start the joining nodes first, or move the change that halts the chain to a separate step",
    );
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .validators("go", &[(0, 0)])
        .assert_codes(&[(2, CONTRADICTION)]);
}

#[test]
fn a_full_node_relays_between_the_sides() {
    let star = || mesh(&[10, 10, 10, 10, 0]).links(&[(0, 4), (1, 4), (2, 4), (3, 4)]);
    star().progress(5, 10).assert_accepted();
    star()
        .fault_on("hub", FaultKind::Isolate, &[4], UNTIL_HEALED)
        .halt("hub", 5)
        .assert_accepted();
    star()
        .kill("hub", &[4], UNTIL_HEALED)
        .assert_codes(&[(0, UNDECLARED_HALT)]);
    star()
        .split("leaf", &[&[0], &[1, 2, 3, 4]], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .split("even", &[&[0, 1], &[2, 3]], UNTIL_HEALED)
        .halt("even", 5)
        .assert_accepted();
    four_validators()
        .split("even", &[&[0, 1], &[2, 3]], UNTIL_HEALED)
        .assert_codes(&[(0, UNDECLARED_HALT)]);
}

#[test]
fn expected_halt_that_outlasts_its_fault_is_rejected() {
    four_validators().kill("a", &[0, 1], for_secs(5)).halt("a", 10).assert_rejected(
        1,
        HALT_OUTLASTS_FAULT,
        "`expect.halt` may outlast `a`, which lasts 5s: the halt is observed until 10.5s after injection (500ms for \
         an in-flight block, 10s of observation); 40 of 40 voting power online (27 needed)",
        "make `a` last at least 10.5s, or reduce `for` to at most 4.5s",
    );
    let watch = |ms: u64| {
        four_validators()
            .kill("a", &[0, 1], for_secs(5))
            .expect(Condition::Halt { of: "a".into() }, Window::For(Ms(ms)))
    };
    watch(4500).assert_accepted();
    watch(4501).assert_codes(&[(1, HALT_OUTLASTS_FAULT)]);
    // The step in between may take any time up to its timeout.
    let between = |seconds| {
        let peers = Bounds {
            at_least: Some(1),
            at_most: None,
        };
        four_validators()
            .kill("a", &[0, 1], for_secs(20))
            .expect(Condition::Peers(peers), Window::Within(secs(seconds)))
            .halt("a", 10)
    };
    between(9).assert_accepted();
    between(10).assert_rejected(
        2,
        HALT_OUTLASTS_FAULT,
        "`expect.halt` may outlast `a`, which lasts 20s: the halt is observed until 20.5s after injection (up to 10s \
         for the steps in between, 500ms for an in-flight block, 10s of observation); `a` may be active: if so, 20 of \
         40 voting power online (27 needed); if not, 40 of 40 voting power online (27 needed)",
        "make `a` last at least 20.5s, or reduce `for` to at most 9.5s",
    );
    four_validators()
        .kill("a", &[0, 1], for_secs(20))
        .wait(9)
        .halt("a", 10)
        .assert_accepted();
    four_validators()
        .kill("a", &[0, 1], for_secs(20))
        .wait(15)
        .halt("a", 10)
        .assert_codes(&[(2, HALT_OUTLASTS_FAULT)]);
}

#[test]
fn overlapping_faults_combine_while_both_are_certainly_active() {
    // Injecting `b` uses up part of the duration of `a`.
    let both = |a| {
        four_validators()
            .kill("a", &[0], FaultDuration::For(secs(a)))
            .kill("b", &[1], UNTIL_HEALED)
            .halt("b", 5)
    };
    both(11).assert_accepted();
    both(10).assert_codes(&[(2, HALT_OUTLASTS_FAULT)]);
    both(4).assert_codes(&[(2, HALT_OUTLASTS_FAULT)]);
    // `a` may still be active. A generous `expect.progress` timeout does not declare the possible halt.
    four_validators()
        .kill("a", &[0], for_secs(5))
        .wait(3)
        .kill("b", &[1], for_secs(5))
        .progress(5, 30)
        .assert_codes(&[(2, UNDETERMINED)]);
    four_validators()
        .kill("a", &[0], for_secs(5))
        .wait(5)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 30)
        .assert_accepted();
}

#[test]
fn f_nodes_may_fail_twice_with_a_recovery_between() {
    let twice = four_validators()
        .kill("a", &[0], for_secs(60))
        .recovery("a", 90)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10);
    twice.assert_accepted();
    let unhealed = four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10);
    unhealed.assert_codes(&[(1, UNDECLARED_HALT), (2, CONTRADICTION)]);
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .heal(&["a"])
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .start(&[0])
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    // Without the recovery step, `a` may still be active.
    four_validators()
        .kill("a", &[0], for_secs(60))
        .progress(1, 90)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_rejected(
            2,
            UNDETERMINED,
            "fault `b` may halt the chain, depending on timing: `a` may be active: if so, 20 of 40 voting power \
             online (27 needed); if not, 30 of 40 voting power online (27 needed); active faults: `b`",
            "wait for `a` to end by adding `expect.recovery = { of = \"a\", within = \"1m\" }` before this step, or \
             target fewer validators",
        );
}

#[test]
fn a_start_ends_a_kill_for_the_nodes_that_it_names() {
    let half = four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1]);
    half.progress(5, 10).assert_accepted();
    let pause = four_validators()
        .fault_on("a", FaultKind::Pause, &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1]);
    pause.progress(5, 10).assert_codes(&[(3, CONTRADICTION)]);
    let recovery = four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1])
        .recovery("a", 10);
    recovery.assert_codes(&[(3, RECOVERY_IMPOSSIBLE)]);
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1, 0])
        .recovery("a", 10)
        .assert_accepted();
}

#[test]
fn progress_needs_time_after_a_halt() {
    let then = |blocks, seconds| {
        four_validators()
            .kill("a", &[0, 1], for_secs(20))
            .halt("a", 5)
            .progress(blocks, seconds)
    };
    then(5, 30).assert_accepted();
    then(5, 10).assert_rejected(
        2,
        CONTRADICTION,
        "`expect.progress` cannot pass: the chain is halted until the timeout: 20 of 40 voting power online (27 \
         needed); active faults: `a`",
        "add `heal = [\"a\"]` before this step, or expect the halt instead",
    );
    // `expect.halt` takes 5 s to 5.5 s of the fault's 20 s, which leaves 14.5 s to 15 s.
    then(2, 16).assert_accepted();
    then(3, 16).assert_rejected(
        2,
        UNDETERMINED,
        "`expect.progress` may fail: it needs 1.5s of progress, but within 16s the chain may make progress for only \
         1s: `a` may be active: if so, 20 of 40 voting power online (27 needed); if not, 40 of 40 voting power online \
         (27 needed)",
        "add `heal = [\"a\"]` before this step, wait for the fault to end with `expect.recovery`, or allow more time",
    );
    then(4, 16).assert_codes(&[(2, CONTRADICTION)]);
    then(1, 15).assert_codes(&[(2, UNDETERMINED)]);
}

#[test]
fn height_already_reached_needs_no_progress() {
    let halted = |at_least| {
        four_validators()
            .height(5, 30)
            .progress(5, 10)
            .kill("a", &[0, 1], UNTIL_HEALED)
            .halt("a", 5)
            .height(at_least, 10)
    };
    halted(10).assert_accepted();
    halted(11).assert_codes(&[(4, CONTRADICTION)]);
    let waited = |at_least| {
        four_validators()
            .wait(1)
            .when(StartCondition::Height {
                height: 20,
                within: secs(30),
            })
            .kill("a", &[0, 1], UNTIL_HEALED)
            .halt("a", 5)
            .height(at_least, 10)
    };
    waited(20).assert_accepted();
    waited(21).assert_codes(&[(3, CONTRADICTION)]);
}

#[test]
fn when_height_needs_progress() {
    let waiting = |fault: FaultDuration, height, within| {
        let when = StartCondition::Height {
            height,
            within: secs(within),
        };
        four_validators()
            .kill("a", &[0, 1], fault)
            .halt("a", 5)
            .wait(1)
            .when(when)
    };
    waiting(for_secs(20), 20, 10).assert_rejected(
        2,
        CONTRADICTION,
        "`when.height` cannot pass: the chain is halted until the timeout: 20 of 40 voting power online (27 needed); \
         active faults: `a`",
        "add `heal = [\"a\"]` before this step, or expect the halt instead",
    );
    waiting(UNTIL_HEALED, 1, 10).assert_accepted();
    waiting(for_secs(20), 20, 60).assert_accepted();
    // A background step is accepted if a later step ends the halt.
    waiting(UNTIL_HEALED, 20, 60)
        .background("later")
        .assert_codes(&[(2, CONTRADICTION)]);
    waiting(UNTIL_HEALED, 20, 60)
        .background("later")
        .heal(&["a"])
        .assert_accepted();
}

#[test]
fn bound_below_the_known_height_is_rejected() {
    let then = |at_least, at_most, window| {
        four_validators()
            .progress(9, 10)
            .expect(Condition::Height(Bounds { at_least, at_most }), window)
    };
    let bounds = trialnet_model::codes::scenario::BOUNDS;
    then(None, Some(9), Window::For(secs(2))).assert_rejected(
        1,
        bounds,
        "the chain cannot be at height 9 or below: it has reached at least height 10 by this step",
        "move the expectation earlier, or set `nodes` to nodes that may lag",
    );
    then(None, Some(10), Window::For(secs(2))).assert_accepted();
    then(Some(10), None, Window::Never).assert_codes(&[(1, bounds)]);
    then(Some(11), None, Window::Never).assert_accepted();
}

#[test]
fn tx_and_minimum_lag_expectations_need_progress() {
    let halted = || four_validators().kill("a", &[0, 1], UNTIL_HEALED).halt("a", 5);
    halted()
        .expect(Condition::Tx { of: "tx".into() }, Window::Within(secs(5)))
        .assert_codes(&[(2, CONTRADICTION)]);
    let lag = |at_least, at_most| Condition::Lag(Bounds { at_least, at_most });
    halted()
        .expect(lag(Some(3), None), Window::Within(secs(5)))
        .assert_codes(&[(2, CONTRADICTION)]);
    halted()
        .expect(lag(None, Some(3)), Window::Within(secs(5)))
        .assert_accepted();
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .expect(lag(Some(3), None), Window::Within(secs(5)))
        .assert_accepted();
}

/// The kubelet may restart a node immediately or as late as the start timeout.
#[test]
fn fault_ended_by_the_kubelet_is_possibly_active() {
    let crash = |nodes: &[usize]| {
        let mut builder = four_validators();
        builder.0.backend = trialnet_model::BackendKind::Kubernetes;
        builder.0.timeouts.start = secs(60);
        builder.kill("a", nodes, FaultDuration::UntilKubeletRestart)
    };
    crash(&[0]).progress(5, 30).assert_accepted();
    crash(&[0]).recovery("a", 20).progress(5, 30).assert_accepted();
    crash(&[0]).heal(&["a"]).recovery("a", 20).assert_accepted();
    // Half of the voting power may or may not return immediately.
    crash(&[0, 1]).progress(5, 30).assert_codes(&[(1, UNDETERMINED)]);
    crash(&[0, 1]).recovery("a", 20).progress(5, 30).assert_accepted();
    crash(&[0, 1]).heal(&["a"]).progress(5, 30).assert_accepted();
    crash(&[0, 1]).wait(70).progress(5, 30).assert_accepted();
    crash(&[0, 1]).halt("a", 5).assert_codes(&[(1, UNDETERMINED)]);
    // A halt caused by another fault may cover the whole recovery timeout.
    crash(&[0])
        .kill("b", &[1], for_secs(300))
        .recovery("a", 20)
        .assert_accepted();
    crash(&[0])
        .kill("b", &[1, 2], for_secs(30))
        .recovery("a", 20)
        .assert_codes(&[(1, UNDECLARED_HALT), (2, UNDETERMINED)]);
    // Deleted pods are recreated even if the plan does not name the Kubernetes backend.
    let delete = FaultKind::Remove(trialnet_model::Removal::Force);
    four_validators()
        .fault_on("a", delete.clone(), &[0, 1], FaultDuration::UntilKubeletRestart)
        .recovery("a", 20)
        .progress(5, 30)
        .assert_accepted();
    four_validators()
        .fault_on("a", delete, &[0, 1], FaultDuration::UntilKubeletRestart)
        .progress(5, 30)
        .assert_codes(&[(1, UNDETERMINED)]);
}

/// A fault that is dropped on restart is certainly active only until a step may replace one of its targets.
#[test]
fn dropped_fault_is_possibly_active_after_pod_replacement() {
    let delete = FaultKind::Remove(trialnet_model::Removal::Force);
    let dropping = |mut builder: PlanBuilder| {
        if let Action::Fault(fault) = &mut builder.last().action {
            fault.on_restart = trialnet_model::OnRestart::Drop;
        }
        builder
    };
    let cut = || four_validators().split("cut", &[&[0, 1], &[2, 3]], UNTIL_HEALED);
    let gone =
        |builder: PlanBuilder| builder.fault_on("gone", delete.clone(), &[0], FaultDuration::UntilKubeletRestart);
    dropping(cut()).halt("cut", 5).assert_accepted();
    gone(dropping(cut()).halt("cut", 5)).assert_accepted();
    // A reapplied fault stays active in the replacement pod.
    gone(cut()).halt("cut", 5).assert_accepted();
    gone(dropping(cut())).halt("cut", 5).assert_codes(&[(2, UNDETERMINED)]);
    gone(dropping(cut()).halt("cut", 5))
        .progress(5, 30)
        .assert_codes(&[(3, UNDETERMINED)]);
    gone(dropping(cut()).halt("cut", 5))
        .heal(&["cut"])
        .progress(5, 30)
        .assert_accepted();
    // Once all targets are replaced, the fault has ended and recovery can be observed.
    let lone = |nodes: &[usize]| {
        let isolate = FaultKind::Isolate {};
        dropping(four_validators().fault_on("lone", isolate, nodes, UNTIL_HEALED))
    };
    gone(lone(&[0])).recovery("lone", 20).assert_accepted();
    gone(lone(&[0]))
        .wait(10)
        .kill("dead", &[1], UNTIL_HEALED)
        .recovery("gone", 20)
        .assert_accepted();
    gone(lone(&[0, 1]).halt("lone", 5))
        .recovery("lone", 20)
        .assert_codes(&[(3, RECOVERY_IMPOSSIBLE)]);
    // Killing a process does not replace its container.
    dropping(cut())
        .kill("dead", &[0], UNTIL_HEALED)
        .halt("cut", 5)
        .assert_accepted();
    // A pending replacement may end the fault immediately; a completed one does not.
    let before = || four_validators().fault_on("gone", delete.clone(), &[0], FaultDuration::UntilKubeletRestart);
    dropping(before().split("cut", &[&[0, 1], &[2, 3]], UNTIL_HEALED))
        .halt("cut", 5)
        .assert_codes(&[(2, UNDETERMINED)]);
    dropping(
        before()
            .recovery("gone", 20)
            .split("cut", &[&[0, 1], &[2, 3]], UNTIL_HEALED),
    )
    .halt("cut", 5)
    .assert_accepted();
}

/// A drained node is either down or rescheduled to another cluster node.
#[test]
fn drained_node_is_possibly_down() {
    let drained = |nodes: &[usize]| four_validators().fault_on("a", FaultKind::Drain, nodes, UNTIL_HEALED);
    drained(&[0]).progress(5, 30).assert_accepted();
    drained(&[0])
        .progress(5, 30)
        .heal(&["a"])
        .recovery("a", 20)
        .assert_accepted();
    drained(&[0, 1]).progress(5, 30).assert_codes(&[(1, UNDETERMINED)]);
    drained(&[0, 1]).halt("a", 5).assert_codes(&[(1, CONTRADICTION)]);
    drained(&[0])
        .recovery("a", 20)
        .assert_codes(&[(1, RECOVERY_IMPOSSIBLE)]);
    let off = four_validators().fault_on(
        "a",
        FaultKind::NodeFailure(trialnet_model::Outage::Stop),
        &[0, 1],
        UNTIL_HEALED,
    );
    off.halt("a", 5).assert_accepted();
    drained(&[0])
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 30)
        .assert_codes(&[(2, UNDETERMINED)]);
}

#[test]
fn recovery_requires_the_fault_to_end() {
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .recovery("a", 20)
        .assert_rejected(
            1,
            RECOVERY_IMPOSSIBLE,
            "cannot recover from `a`: the fault is never healed before this step",
            "add `heal = [\"a\"]` before this step",
        );
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .heal(&["a"])
        .recovery("a", 20)
        .assert_accepted();
    four_validators()
        .kill("a", &[0], FaultDuration::UntilKubeletRestart)
        .recovery("a", 20)
        .assert_codes(&[(1, RECOVERY_IMPOSSIBLE)]);
    four_validators()
        .kill("a", &[0], for_secs(60))
        .wait(10)
        .recovery("a", 20)
        .assert_rejected(
            2,
            RECOVERY_IMPOSSIBLE,
            "cannot recover from `a` within 20s: the fault lasts 1m, with at least 50s remaining at this step",
            "heal `a` before this step, shorten the fault, or allow more time",
        );
    four_validators().kill("a", &[0], for_secs(30)).progress(5, 30).recovery("a", 20).assert_rejected(
        2,
        UNDETERMINED,
        "may not recover from `a` within 20s: the fault lasts 30s, with up to 30s remaining if earlier steps finish \
         quickly",
        "heal `a` before this step, shorten the fault, or allow more time",
    );
    four_validators()
        .kill("a", &[0], for_secs(10))
        .recovery("a", 10)
        .assert_codes(&[(1, RECOVERY_IMPOSSIBLE)]);
    let tight = |ms| {
        four_validators()
            .kill("a", &[0], for_secs(10))
            .expect(Condition::Recovery { of: "a".into() }, Window::Within(Ms(ms)))
    };
    tight(10_400).assert_codes(&[(1, CONTRADICTION)]);
    tight(10_500).assert_accepted();
    // Recovery also requires the chain to make progress.
    let other = four_validators()
        .kill("a", &[0], for_secs(1))
        .kill("b", &[1, 2], UNTIL_HEALED)
        .halt("b", 5)
        .recovery("a", 20);
    other.assert_codes(&[(3, CONTRADICTION)]);
    // Faults that do not affect the quorum must also end.
    let delay = FaultKind::Delay {
        links: vec![("node-0".into(), "node-1".into())],
        latency: Ms(100),
        jitter: Ms(0),
        each: Vec::new(),
    };
    four_validators()
        .fault_on("slow", delay.clone(), &[0, 1], UNTIL_HEALED)
        .progress(5, 10)
        .recovery("slow", 10)
        .assert_codes(&[(2, RECOVERY_IMPOSSIBLE)]);
    four_validators()
        .fault_on("slow", delay, &[0, 1], for_secs(5))
        .recovery("slow", 10)
        .assert_accepted();
}

#[test]
fn leader_faults_are_evaluated_for_worst_and_best_case() {
    four_validators()
        .leader("a", FaultKind::Pause, &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_accepted();
    mesh(&[40, 30, 20, 10])
        .leader("a", FaultKind::Kill, &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_rejected(
            0,
            UNDETERMINED,
            "cannot determine whether the chain makes progress after this step: at worst 60 of 100 voting power online \
         (67 needed), at best 90 of 100 voting power online (67 needed), depending on which nodes fail; active faults: \
         `a`",
            "target fewer nodes so that a quorum always remains, or more so that the chain always halts",
        );
    let isolate = FaultKind::Isolate;
    four_validators()
        .leader("a", isolate.clone(), &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .kill("b", &[3], UNTIL_HEALED)
        .leader("a", isolate.clone(), &[0, 1, 2])
        .halt("a", 5)
        .assert_accepted();
    // The isolated leader may be a node that holds a quorum alone.
    mesh(&[90, 5, 5])
        .leader("a", isolate.clone(), &[0, 1])
        .progress(5, 10)
        .assert_codes(&[(1, UNDETERMINED)]);
    mesh(&[10]).leader("a", isolate, &[0]).progress(5, 10).assert_accepted();
}

#[test]
fn misbehaving_power_is_neither_up_nor_down() {
    let misbehave = |byzantine| FaultKind::Misbehave {
        behavior: "stall".into(),
        byzantine,
    };
    four_validators()
        .fault_on("a", misbehave(true), &[0], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .fault_on("a", misbehave(true), &[0, 1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_codes(&[(0, UNDETERMINED)]);
    four_validators()
        .fault_on("a", misbehave(false), &[0, 1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .fault_on("a", misbehave(true), &[0], UNTIL_HEALED)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_codes(&[(1, UNDETERMINED)]);
    four_validators()
        .fault_on("a", misbehave(true), &[0], UNTIL_HEALED)
        .kill("b", &[1, 2], UNTIL_HEALED)
        .halt("b", 5)
        .assert_accepted();
    four_validators()
        .leader("a", misbehave(true), &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_accepted();
    // A Byzantine leader may still vote, so a halt is not certain.
    four_validators()
        .leader("a", misbehave(true), &[0, 1, 2, 3])
        .kill("b", &[1], UNTIL_HEALED)
        .halt("b", 5)
        .assert_codes(&[(2, CONTRADICTION)]);
}

#[test]
fn undetermined_state_is_reported_once() {
    let plan = mesh(&[40, 30, 20, 10])
        .leader("a", FaultKind::Kill, &[0, 1, 2, 3])
        .halt("a", 5)
        .progress(5, 10);
    plan.assert_codes(&[(0, UNDETERMINED)]);
    let again = mesh(&[40, 30, 20, 10])
        .leader("a", FaultKind::Kill, &[0, 1, 2, 3])
        .heal(&["a"])
        .leader("b", FaultKind::Kill, &[0, 1, 2, 3]);
    again.assert_codes(&[(0, UNDETERMINED), (2, UNDETERMINED)]);
}

#[test]
fn nodes_that_start_later_are_down_until_then() {
    let late = || four_validators().manual(&[3]);
    late().kill("a", &[0], UNTIL_HEALED).assert_rejected(
        0,
        UNDECLARED_HALT,
        "fault `a` leaves 20 of 40 voting power online (27 needed), so the chain will halt; active faults: `a`; not \
         started: `node-3`",
        "add `expect.halt = { of = \"a\", for = \"5s\" }` right after it, or target fewer validators",
    );
    late()
        .kill("a", &[0], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[3])
        .progress(5, 10)
        .assert_accepted();
    late()
        .start(&[3])
        .kill("a", &[0], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .manual(&[2, 3])
        .start(&[2, 3])
        .progress(5, 10)
        .assert_rejected(
            0,
            CONTRADICTION,
            "the network can never become ready: 20 of 40 voting power online (27 needed); not started: `node-2` and \
         `node-3`",
            "set `start = \"auto\"` on enough validators to reach a quorum",
        );
    mesh(&[10, 10, 10, 10, 0])
        .manual(&[4])
        .progress(5, 10)
        .start(&[4])
        .assert_accepted();
}

#[test]
fn power_change_applies_from_its_transaction() {
    // 50 of 60 voting power is online after the change.
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .power(1, 30)
        .progress(5, 10)
        .assert_accepted();
    let halts = four_validators().kill("a", &[0], UNTIL_HEALED).power(0, 30);
    halts.assert_rejected(
        1,
        UNDECLARED_HALT,
        "this step leaves 30 of 60 voting power online (41 needed), so the chain will halt; active faults: `a`",
        "bring more voting power online first, or make a smaller power change",
    );
    four_validators()
        .power(0, 0)
        .kill("a", &[0], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .power(0, 0)
        .kill("a", &[1], UNTIL_HEALED)
        .halt("a", 5)
        .assert_accepted();
    // For a background step, the transaction may take effect immediately.
    let background = four_validators()
        .progress(5, 60)
        .background("grow")
        .kill("a", &[0], UNTIL_HEALED)
        .power(0, 30);
    background.assert_codes(&[(0, UNDETERMINED), (2, UNDECLARED_HALT)]);
}

#[test]
fn restart_ends_with_its_step() {
    let restart =
        |builder: PlanBuilder| builder.fault_on("r", FaultKind::Restart, &[0, 1, 2, 3], FaultDuration::Immediate);
    restart(four_validators())
        .progress(5, 10)
        .recovery("r", 10)
        .assert_accepted();
    assert_eq!(
        restart(four_validators()).step_results()[0].0,
        ExpectedLiveness::MustHalt
    );
    restart(four_validators())
        .background("rolling")
        .progress(5, 30)
        .join("rolling", 30)
        .assert_accepted();
    restart(four_validators())
        .background("rolling")
        .progress(5, 5)
        .assert_codes(&[(1, UNDETERMINED)]);
}

#[test]
fn background_expectation_sees_later_faults() {
    let grow = |seconds| four_validators().progress(20, seconds).background("grow");
    // 20 blocks need 10 s. The kill halts the chain for 20 s, and the surrounding steps take up to 15.5 s.
    let with_kill = |seconds| {
        grow(seconds)
            .kill("a", &[0, 1], for_secs(20))
            .halt("a", 5)
            .join("grow", 90)
    };
    with_kill(90).assert_accepted();
    with_kill(32).assert_codes(&[(0, UNDETERMINED)]);
    with_kill(15).assert_codes(&[(0, CONTRADICTION)]);
    // A recovery expectation must not assume its own success.
    let watch = |seconds| {
        four_validators()
            .kill("a", &[0], for_secs(10))
            .recovery("a", seconds)
            .background("watch")
    };
    watch(20)
        .join("watch", 30)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    watch(5).join("watch", 30).assert_codes(&[(1, RECOVERY_IMPOSSIBLE)]);
    // The fault is healed while the recovery expectation is waiting.
    let healed = four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .recovery("a", 20)
        .background("watch")
        .heal(&["a"])
        .join("watch", 30);
    healed.assert_accepted();
    let halt = four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 10)
        .background("watch")
        .wait(3)
        .heal(&["a"])
        .join("watch", 30);
    halt.assert_rejected(
        1,
        CONTRADICTION,
        "`expect.halt` cannot pass: the chain may resume after step 4: `a` may be active: if so, 20 of 40 voting \
         power online (27 needed); if not, 40 of 40 voting power online (27 needed)",
        "move the expectation before step 4",
    );
}

#[test]
fn intermediate_steps_use_up_the_fault_duration() {
    let load = Action::Load(Load {
        id: "load".into(),
        rate: 10.0,
        duration: Some(secs(8)),
        size: 10,
        call: None,
        nodes: names(&[0]),
    });
    four_validators()
        .kill("a", &[0, 1], for_secs(20))
        .step(load.clone())
        .halt("a", 10)
        .assert_accepted();
    four_validators()
        .kill("a", &[0, 1], for_secs(20))
        .step(load)
        .wait(3)
        .halt("a", 10)
        .assert_codes(&[(3, HALT_OUTLASTS_FAULT)]);
    let after = four_validators()
        .kill("a", &[0, 1], for_secs(20))
        .halt("a", 10)
        .when(StartCondition::After(secs(11)));
    after.assert_codes(&[(1, HALT_OUTLASTS_FAULT)]);
    four_validators()
        .kill("a", &[0, 1], for_secs(21))
        .halt("a", 10)
        .when(StartCondition::After(secs(11)))
        .assert_accepted();
}

#[test]
fn unknown_references_are_ignored() {
    four_validators()
        .halt("nothing", 5)
        .recovery("nothing", 5)
        .heal(&["nothing"])
        .assert_accepted();
    four_validators()
        .halt("a", 5)
        .recovery("a", 5)
        .kill("a", &[0], UNTIL_HEALED)
        .assert_accepted();
}

#[test]
fn effects_follow_the_targets() {
    let plan = mesh(&[10, 10, 10, 0])
        .split("split", &[&[0, 3], &[1, 2]], UNTIL_HEALED)
        .0;
    let split = plan.fault("split").unwrap();
    let cut = |links: &[(usize, usize)]| Some(Effect::Cut(links.iter().copied().collect()));
    assert_eq!(
        effects_of(&plan, split, &names(&[0, 1, 2, 3])),
        cut(&[(0, 1), (0, 2), (1, 3), (2, 3)])
    );
    let isolate = Fault {
        kind: FaultKind::Isolate,
        ..split.clone()
    };
    assert_eq!(
        effects_of(&plan, &isolate, &names(&[1])),
        cut(&[(0, 1), (1, 2), (1, 3)])
    );
    let kill = Fault {
        kind: FaultKind::Kill,
        ..split.clone()
    };
    assert_eq!(
        effects_of(&plan, &kill, &names(&[2])),
        Some(Effect::Down(BTreeSet::from([2])))
    );
    assert_eq!(net_of(&plan, ConsensusModel::Bft).links.len(), 6);
}

#[test]
fn graceful_stop_and_leader_lookup_extend_injection_time() {
    let then = |seconds, kind: FaultKind| {
        four_validators()
            .kill("a", &[0], for_secs(seconds))
            .fault_on("b", kind, &[1], UNTIL_HEALED)
            .halt("b", 5)
    };
    then(11, FaultKind::Pause).assert_accepted();
    then(11, FaultKind::Stop).assert_codes(&[(2, HALT_OUTLASTS_FAULT)]);
    then(21, FaultKind::Stop).assert_accepted();
    let leader = |seconds| {
        four_validators()
            .kill("a", &[0], for_secs(seconds))
            .leader("b", FaultKind::Pause, &[1, 2, 3])
            .halt("b", 5)
    };
    leader(40).assert_codes(&[(2, HALT_OUTLASTS_FAULT)]);
    leader(41).assert_accepted();
}

/// The largest supported plan: a full mesh, with a third of the nodes failing at a time.
#[test]
fn large_plans_are_analyzed() {
    let half = |from: usize| (from..from + 127).collect::<Vec<usize>>();
    let mut builder = mesh(&[10; 254]);
    for round in 0..5 {
        let (third, split) = (format!("third-{round}"), format!("split-{round}"));
        builder = builder
            .kill(&third, &(0..84).collect::<Vec<usize>>(), for_secs(5))
            .recovery(&third, 20)
            .split(&split, &[&half(0), &half(127)], UNTIL_HEALED)
            .halt(&split, 5)
            .heal(&[&split])
            .recovery(&split, 20);
    }
    builder.assert_accepted();
    builder
        .leader("leader", FaultKind::Pause, &half(0))
        .progress(5, 10)
        .assert_accepted();
}

#[test]
fn expectation_needs_an_eligible_node() {
    let behind = Condition::Lag(Bounds {
        at_least: None,
        at_most: Some(5),
    });
    let delay = FaultKind::Delay {
        links: Vec::new(),
        latency: Ms(60),
        jitter: Ms(10),
        each: Vec::new(),
    };
    let all: Vec<usize> = (0..4).collect();
    let dead = || four_validators().kill("dead", &all, UNTIL_HEALED).halt("dead", 5);
    dead().expect(behind.clone(), Window::For(secs(2))).assert_rejected(
        2,
        NO_ELIGIBLE_NODES,
        "this expectation checks only nodes without an active fault, but every node may still be affected by `dead`",
        "list the nodes explicitly, for example `nodes = [\"all\"]`, or add `heal = [\"dead\"]` before this step",
    );
    dead()
        .heal(&["dead"])
        .expect(behind.clone(), Window::For(secs(2)))
        .assert_accepted();
    let mut named = dead().expect(behind.clone(), Window::For(secs(2)));
    if let Action::Expect(expect) = &mut named.last().action {
        expect.nodes = Some(names(&all));
    }
    named.assert_accepted();
    // Nodes that are only slowed down remain eligible.
    let slow = || four_validators().fault_on("slow", delay.clone(), &all, UNTIL_HEALED);
    slow().expect(behind.clone(), Window::For(secs(2))).assert_accepted();
    let tx = Condition::Tx { of: "tx".into() };
    slow().expect(tx, Window::Within(secs(5))).assert_accepted();
}

#[test]
fn recovery_needs_a_target_without_other_faults() {
    let delay = FaultKind::Delay {
        links: Vec::new(),
        latency: Ms(60),
        jitter: Ms(10),
        each: Vec::new(),
    };
    let both = |kind: FaultKind, nodes: &[usize], duration: FaultDuration| {
        mesh(&[10; 7])
            .kill("a", &[0], FaultDuration::UntilHealed)
            .fault_on("b", kind, nodes, duration)
            .heal(&["a"])
            .recovery("a", 20)
    };
    both(FaultKind::Pause, &[0], UNTIL_HEALED).assert_rejected(
        3,
        NO_ELIGIBLE_NODES,
        "recovery from `a` cannot be observed: all of its targets are still affected by `b`",
        "add `heal = [\"b\"]` before this step, or expect recovery from that fault instead",
    );
    both(FaultKind::Pause, &[1], UNTIL_HEALED).assert_accepted();
    // Nodes that are only slowed down must still recover.
    both(delay, &[0, 1], UNTIL_HEALED).assert_accepted();
    // The other fault ends in time.
    both(FaultKind::Pause, &[0], for_secs(5)).assert_accepted();
}

#[test]
fn timing_dependent_halt_is_rejected() {
    let second = |between: PlanBuilder| between.fault_on("b", FaultKind::Kill, &[1], for_secs(10));
    let first = || four_validators().fault_on("a", FaultKind::Kill, &[0], for_secs(10));
    let problems = second(first().progress(1, 5)).analyze().problems;
    let [problem] = &problems[..] else {
        panic!("{problems:#?}")
    };
    assert_eq!((problem.step, problem.code), (2, UNDETERMINED));
    let message = "fault `b` may halt the chain, depending on timing: `a` may be active";
    assert!(problem.message.starts_with(message), "{}", problem.message);
    assert!(
        problem
            .help
            .starts_with("wait for `a` to end by adding `expect.recovery"),
        "{}",
        problem.help
    );
    // Accepted if the plan waits for `a` to end, or if a quorum remains.
    second(first().recovery("a", 30)).assert_accepted();
    first()
        .fault_on("b", FaultKind::Kill, &[0], for_secs(20))
        .assert_accepted();
}

#[test]
fn unreachable_height_bound_is_vacuous() {
    let below = |at_most| {
        let bounds = Bounds {
            at_least: None,
            at_most: Some(at_most),
        };
        four_validators().expect(Condition::Height(bounds), Window::Never)
    };
    // Ten minutes at two blocks per second.
    below(1200).assert_accepted();
    below(10_000).assert_codes(&[(0, trialnet_model::codes::scenario::VACUOUS_EXPECTATION)]);
}

#[test]
fn upgrade_proposal_halts_nodes_without_the_new_binary() {
    let plan = |height| {
        FaultKind::Halt(Proposal {
            plan: "v2".into(),
            height,
            voting: secs(10),
        })
    };
    let all = [0, 1, 2, 3];
    let begun = || four_validators().height(3, 30);
    begun().fault_on("v2", plan(40), &all, UNTIL_HEALED).assert_accepted();
    begun()
        .fault_on("v2", plan(40), &all, UNTIL_HEALED)
        .halt("v2", 5)
        .assert_accepted();
    // The step itself declares the halt, and no later step ends it.
    begun()
        .fault_on("v2", plan(40), &all, UNTIL_HEALED)
        .progress(1, 30)
        .assert_codes(&[(2, CONTRADICTION)]);
    // Voting takes 20 blocks, starting from height 3.
    begun()
        .fault_on("v2", plan(25), &all, UNTIL_HEALED)
        .assert_codes(&[(1, CONTRADICTION)]);
    begun().fault_on("v2", plan(26), &all, UNTIL_HEALED).assert_accepted();
    four_validators()
        .height(41, 60)
        .fault_on("v2", plan(40), &all, UNTIL_HEALED)
        .assert_codes(&[(1, CONTRADICTION)]);
}
