//! The effects of each kind of fault, and the steps that end it.

use super::*;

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
    crash(&[0, 1]).progress(5, 30).assert_codes(&[(1, code::UNDETERMINED)]);
    crash(&[0, 1]).recovery("a", 20).progress(5, 30).assert_accepted();
    crash(&[0, 1]).heal(&["a"]).progress(5, 30).assert_accepted();
    crash(&[0, 1]).halt("a", 5).assert_codes(&[(1, code::UNDETERMINED)]);
    // A halt caused by another fault may cover the whole recovery timeout.
    crash(&[0])
        .kill("b", &[1, 2], for_secs(30))
        .recovery("a", 20)
        .assert_codes(&[(1, code::UNDECLARED_HALT), (2, code::UNDETERMINED)]);
    // Deleted pods are recreated even if the plan does not name the Kubernetes backend.
    let delete = sample::remove_pod(trialnet_model::Removal::Force);
    four_validators()
        .fault_on("a", delete.clone(), &[0, 1], FaultDuration::UntilKubeletRestart)
        .recovery("a", 20)
        .progress(5, 30)
        .assert_accepted();
    four_validators()
        .fault_on("a", delete, &[0, 1], FaultDuration::UntilKubeletRestart)
        .progress(5, 30)
        .assert_codes(&[(1, code::UNDETERMINED)]);
}

/// A fault that is dropped on restart is certainly active only until a step may replace one of its targets.
#[test]
fn dropped_fault_is_possibly_active_after_pod_replacement() {
    let delete = sample::remove_pod(trialnet_model::Removal::Force);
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
    gone(dropping(cut()))
        .halt("cut", 5)
        .assert_codes(&[(2, code::UNDETERMINED)]);
    gone(dropping(cut()).halt("cut", 5))
        .progress(5, 30)
        .assert_codes(&[(3, code::UNDETERMINED)]);
    gone(dropping(cut()).halt("cut", 5))
        .heal(&["cut"])
        .progress(5, 30)
        .assert_accepted();
    // Once all targets are replaced, the fault has ended and recovery can be observed.
    let lone = |nodes: &[usize]| {
        let isolate = sample::ISOLATE;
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
        .assert_accepted();
    // Killing a process does not replace its container.
    dropping(cut())
        .kill("dead", &[0], UNTIL_HEALED)
        .halt("cut", 5)
        .assert_accepted();
    // A pending replacement may end the fault immediately; a completed one does not.
    let before = || four_validators().fault_on("gone", delete.clone(), &[0], FaultDuration::UntilKubeletRestart);
    dropping(before().split("cut", &[&[0, 1], &[2, 3]], UNTIL_HEALED))
        .halt("cut", 5)
        .assert_codes(&[(2, code::UNDETERMINED)]);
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
    let drained = |nodes: &[usize]| four_validators().fault_on("a", sample::DRAIN, nodes, UNTIL_HEALED);
    drained(&[0]).progress(5, 30).assert_accepted();
    drained(&[0])
        .progress(5, 30)
        .heal(&["a"])
        .recovery("a", 20)
        .assert_accepted();
    drained(&[0, 1])
        .progress(5, 30)
        .assert_codes(&[(1, code::UNDETERMINED)]);
    drained(&[0, 1]).halt("a", 5).assert_codes(&[(1, code::UNDETERMINED)]);
    drained(&[0])
        .recovery("a", 20)
        .assert_codes(&[(1, code::RECOVERY_IMPOSSIBLE)]);
    let off = four_validators().fault_on(
        "a",
        sample::node_failure(trialnet_model::Outage::Stop),
        &[0, 1],
        UNTIL_HEALED,
    );
    off.halt("a", 5).assert_accepted();
    drained(&[0])
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 30)
        .assert_codes(&[(2, code::UNDETERMINED)]);
}

#[test]
fn recovery_requires_the_fault_to_end() {
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .recovery("a", 20)
        .assert_rejected(
            1,
            code::RECOVERY_IMPOSSIBLE,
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
        .assert_codes(&[(1, code::RECOVERY_IMPOSSIBLE)]);
    // Recovery also requires the chain to make progress.
    let other = four_validators()
        .kill("a", &[0], for_secs(1))
        .kill("b", &[1, 2], UNTIL_HEALED)
        .halt("b", 5)
        .recovery("a", 20);
    other.assert_codes(&[(3, code::UNDETERMINED)]);
    // Faults that do not affect the quorum must also end.
    let delay = sample::delay(vec![("node-0".into(), "node-1".into())], Ms(100), Ms(0));
    four_validators()
        .fault_on("slow", delay.clone(), &[0, 1], UNTIL_HEALED)
        .progress(5, 10)
        .recovery("slow", 10)
        .assert_codes(&[(2, code::RECOVERY_IMPOSSIBLE)]);
    four_validators()
        .fault_on("slow", delay, &[0, 1], for_secs(5))
        .recovery("slow", 10)
        .assert_accepted();
}

#[test]
fn leader_faults_are_evaluated_for_worst_and_best_case() {
    four_validators()
        .leader("a", sample::PAUSE, &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_accepted();
    mesh(&[40, 30, 20, 10])
        .leader("a", sample::KILL, &[0, 1, 2, 3])
        .progress(5, 10)
        .assert_rejected(
            0,
            code::UNDETERMINED,
            "cannot determine whether the chain makes progress after this step: at worst 60 of 100 voting power online \
         (67 needed), at best 90 of 100 voting power online (67 needed), depending on which nodes fail; active faults: \
         `a`",
            "target fewer nodes so that a quorum always remains, or more so that the chain always halts",
        );
    let isolate = sample::ISOLATE;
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
        .assert_codes(&[(1, code::UNDETERMINED)]);
    mesh(&[10]).leader("a", isolate, &[0]).progress(5, 10).assert_accepted();
}

#[test]
fn misbehaving_power_is_neither_up_nor_down() {
    let misbehave = |byzantine| Disruption::Misbehave {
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
        .assert_codes(&[(0, code::UNDETERMINED)]);
    four_validators()
        .fault_on("a", misbehave(false), &[0, 1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_accepted();
    four_validators()
        .fault_on("a", misbehave(true), &[0], UNTIL_HEALED)
        .kill("b", &[1], UNTIL_HEALED)
        .progress(5, 10)
        .assert_codes(&[(1, code::UNDETERMINED)]);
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
        .assert_codes(&[(2, code::UNDETERMINED)]);
}

#[test]
fn undetermined_state_is_reported_once() {
    let plan = mesh(&[40, 30, 20, 10])
        .leader("a", sample::KILL, &[0, 1, 2, 3])
        .halt("a", 5)
        .progress(5, 10);
    plan.assert_codes(&[(0, code::UNDETERMINED)]);
    let again = mesh(&[40, 30, 20, 10])
        .leader("a", sample::KILL, &[0, 1, 2, 3])
        .heal(&["a"])
        .leader("b", sample::KILL, &[0, 1, 2, 3]);
    again.assert_codes(&[(0, code::UNDETERMINED), (2, code::UNDETERMINED)]);
}

#[test]
fn nodes_that_start_later_are_down_until_then() {
    let late = || four_validators().manual(&[3]);
    late().kill("a", &[0], UNTIL_HEALED).assert_rejected(
        0,
        code::UNDECLARED_HALT,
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
            code::CONTRADICTION,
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
        code::UNDECLARED_HALT,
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
}

#[test]
fn restart_ends_with_its_step() {
    let restart =
        |builder: PlanBuilder| builder.fault_on("r", sample::RESTART, &[0, 1, 2, 3], FaultDuration::Immediate);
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
        .join("rolling", 30)
        .progress(5, 30)
        .assert_accepted();
    restart(four_validators())
        .background("rolling")
        .progress(5, 5)
        .assert_codes(&[(1, code::UNDETERMINED)]);
}

#[test]
fn background_expectation_sees_the_steps_until_its_join() {
    let halted = || four_validators().kill("a", &[0, 1], UNTIL_HEALED).halt("a", 5);
    let grow = || halted().progress(5, 30).background("grow");
    // The `heal` lets the chain grow, but the blocks after it do not count.
    let healed = grow().heal(&["a"]).join("grow", 30);
    healed.assert_codes(&[(2, code::FAULT_TOO_SHORT)]);
    grow()
        .join("grow", 30)
        .heal(&["a"])
        .assert_codes(&[(2, code::CONTRADICTION)]);
    // A recovery expectation must not assume its own success.
    let watch = || halted().recovery("a", 20).background("watch");
    watch().heal(&["a"]).join("watch", 30).assert_accepted();
    watch()
        .join("watch", 30)
        .assert_codes(&[(2, code::RECOVERY_IMPOSSIBLE)]);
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
    let cut = |links: &[(usize, usize)]| [Effect::Cut(links.iter().copied().collect())];
    assert_eq!(
        effects_of(&plan, split, &[0, 1, 2, 3]),
        cut(&[(0, 1), (0, 2), (1, 3), (2, 3)])
    );
    let isolate = Fault {
        disruptions: vec![sample::ISOLATE],
        ..split.clone()
    };
    assert_eq!(effects_of(&plan, &isolate, &[1]), cut(&[(0, 1), (1, 2), (1, 3)]));
    let kill = Fault {
        disruptions: vec![sample::KILL],
        ..split.clone()
    };
    assert_eq!(effects_of(&plan, &kill, &[2]), [Effect::Down(BTreeSet::from([2]))]);
    assert_eq!(net_of(&plan, ConsensusModel::Bft).links.len(), 6);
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
        .leader("leader", sample::PAUSE, &half(0))
        .progress(5, 10)
        .assert_accepted();
}

#[test]
fn expectation_needs_an_eligible_node() {
    let behind = sample::series_in(
        BuiltinSeries::Lag,
        Bounds {
            at_least: None,
            at_most: Some(5),
        },
    );
    let delay = sample::delay(Vec::new(), Ms(60), Ms(10));
    let all: Vec<usize> = (0..4).collect();
    let dead = || four_validators().kill("dead", &all, UNTIL_HEALED).halt("dead", 5);
    dead().expect(behind.clone(), Window::For(secs(2))).assert_rejected(
        2,
        code::NO_ELIGIBLE_NODES,
        "this expectation checks only nodes without an active fault, but every node is affected by `dead`",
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
    let delay = sample::delay(Vec::new(), Ms(60), Ms(10));
    let both = |kind: Disruption, nodes: &[usize], duration: FaultDuration| {
        mesh(&[10; 7])
            .kill("a", &[0], FaultDuration::UntilHealed)
            .fault_on("b", kind, nodes, duration)
            .heal(&["a"])
            .recovery("a", 20)
    };
    both(sample::PAUSE, &[0], UNTIL_HEALED).assert_rejected(
        3,
        code::NO_ELIGIBLE_NODES,
        "recovery from `a` cannot be observed: all of its targets are still affected by `b`",
        "add `heal = [\"b\"]` before this step, or expect recovery from the fault that is still active",
    );
    both(sample::PAUSE, &[1], UNTIL_HEALED).assert_accepted();
    // Nodes that are only slowed down must still recover.
    both(delay, &[0, 1], UNTIL_HEALED).assert_accepted();
    // The other fault ends in time.
    both(sample::PAUSE, &[0], for_secs(5)).assert_accepted();
}

#[test]
fn timing_dependent_halt_is_rejected() {
    let second = |between: PlanBuilder| between.fault_on("b", sample::KILL, &[1], for_secs(10));
    let first = || four_validators().fault_on("a", sample::KILL, &[0], for_secs(10));
    let problems = second(first().progress(1, 5)).analyze().problems;
    let [problem] = &problems[..] else {
        panic!("{problems:#?}")
    };
    assert_eq!((problem.step, problem.code), (2, code::UNDETERMINED));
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
        .fault_on("b", sample::KILL, &[0], for_secs(20))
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
        Disruption::Halt(Proposal {
            plan: "v2".into(),
            height,
            voting: secs(10),
            ..Proposal::default()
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
        .assert_codes(&[(2, code::CONTRADICTION)]);
    // Voting takes 20 blocks, starting from height 3.
    begun()
        .fault_on("v2", plan(25), &all, UNTIL_HEALED)
        .assert_codes(&[(1, code::UNDETERMINED)]);
    begun().fault_on("v2", plan(26), &all, UNTIL_HEALED).assert_accepted();
    four_validators()
        .height(41, 60)
        .fault_on("v2", plan(40), &all, UNTIL_HEALED)
        .assert_codes(&[(1, code::CONTRADICTION)]);
}

#[test]
fn each_node_that_a_proposal_leaves_out_is_down_until_its_own_upgrade() {
    let upgrade = |keys: &str| format!("{{ upgrade = {{ env.A = '1', {keys} }} }},");
    let first = upgrade("plan = 'v2', nodes = ['all', '!validator-5', '!validator-6']");
    let second = upgrade("nodes = 'validator-5'");
    let kill = "{ kill = 'validator-0' }, { expect.progress = 2 }";
    let codes = |steps: String| super::allow::codes(&super::allow::scenario("cosmos-sdk", 7, &steps));
    assert!(codes(format!("{first}{kill}")).contains(&code::CONTRADICTION));
    assert_eq!(codes(format!("{first}{second}{kill}")), [""; 0]);
}
