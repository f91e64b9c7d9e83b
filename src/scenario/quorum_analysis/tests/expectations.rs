//! Halts, progress and voting power.

use super::*;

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
        .assert_codes(&[(2, code::UNDETERMINED)]);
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
        .assert_codes(&[(0, code::UNDECLARED_HALT), (1, code::UNDETERMINED)]);
    halts()
        .halt("a", 2)
        .progress(1, 10)
        .assert_codes(&[(2, code::UNDETERMINED)]);
    halts().halt("a", 2).recovery("a", 60).progress(1, 10).assert_accepted();
    halts().halt("a", 2).heal(&["a"]).progress(1, 10).assert_accepted();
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
        code::UNDECLARED_HALT,
        "fault `a` leaves 20 of 40 voting power online (27 needed), so the chain will halt",
        "add `expect.halt = { of = \"a\", for = \"5s\" }` right after it, or target fewer validators",
    );
    four_validators().kill("a", &[0, 1], for_secs(3)).assert_rejected(
        0,
        code::UNDECLARED_HALT,
        "fault `a` leaves 20 of 40 voting power online (27 needed), so the chain will halt",
        "add `expect.halt = { of = \"a\", for = \"2.5s\" }` right after it (the fault lasts 3s, so `for` can be at \
         most 2.5s), or target fewer validators",
    );
    // Declared too late: the fault is already healed.
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .heal(&["a"])
        .halt("a", 5)
        .assert_codes(&[(0, code::UNDECLARED_HALT), (2, code::CONTRADICTION)]);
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
        code::CONTRADICTION,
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
            code::CONTRADICTION,
            "`expect.halt` cannot pass: the chain still makes progress after `a`: 30 of 40 voting power online (27 \
         needed); active faults: `a`",
            "expect progress instead, or target more validators",
        );
    // Two faults cause the halt, so it begins with the second.
    let two = || {
        four_validators()
            .kill("a", &[0], UNTIL_HEALED)
            .fault_on("b", sample::PAUSE, &[1], UNTIL_HEALED)
    };
    two().halt("b", 5).assert_accepted();
    two().halt("a", 5).assert_rejected(
        2,
        code::UNDETERMINED,
        "`expect.halt` may fail: the chain still makes progress after `a`: 30 of 40 voting power online (27 \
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
        .assert_codes(&[(0, code::UNDECLARED_HALT)]);
}

#[test]
fn validators_count_from_the_step_that_adds_them() {
    let late = || mesh(&[10, 10, 10, 10, 0]).manual(&[4]);
    // 40 of 50 voting power is online in the first case, 40 of 70 in the second.
    late().validators("grow", &[(4, 10)]).progress(1, 10).assert_accepted();
    let strong = || late().validators("grow", &[(4, 30)]);
    strong().assert_rejected(
        0,
        code::UNDECLARED_HALT,
        "validator change `grow` leaves 40 of 70 voting power online (47 needed), so the chain will halt; not \
         started: `node-4`",
        "start the joining nodes first, or add `expect.halt = { of = \"grow\", for = \"5s\" }` right after this step",
    );
    strong().halt("grow", 5).start(&[4]).progress(1, 10).assert_accepted();
    strong()
        .start(&[4])
        .halt("grow", 5)
        .assert_codes(&[(0, code::UNDECLARED_HALT), (2, code::CONTRADICTION)]);
    late()
        .validators("grow", &[(4, 10)])
        .halt("grow", 5)
        .assert_codes(&[(1, code::CONTRADICTION)]);
    // Removing a validator lowers the fault tolerance.
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .progress(1, 10)
        .assert_accepted();
    four_validators()
        .validators("go", &[(3, 0)])
        .kill("a", &[0], UNTIL_HEALED)
        .progress(1, 10)
        .assert_codes(&[(1, code::UNDECLARED_HALT), (2, code::CONTRADICTION)]);
    let results = four_validators().validators("go", &[(3, 0)]).step_results();
    assert_eq!(results[0].1, "30 of 30 voting power online (21 needed)");
}

#[test]
fn each_power_change_needs_a_quorum_of_the_previous_set() {
    let late = || mesh(&[10, 10, 10, 10, 0]).manual(&[4]);
    late().validators("swap", &[(4, 30), (3, 0)]).assert_rejected(
        0,
        code::CONTRADICTION,
        "`swap` cannot change the power of `node-3` once `node-4` has power 30, because the chain must commit the \
         change: 40 of 70 voting power online (47 needed); not started: `node-4`",
        "start the joining nodes first, or move the change that halts the chain to a separate step",
    );
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .validators("go", &[(0, 0)])
        .assert_codes(&[(2, code::CONTRADICTION)]);
}

#[test]
fn a_full_node_relays_between_the_sides() {
    let star = || mesh(&[10, 10, 10, 10, 0]).links(&[(0, 4), (1, 4), (2, 4), (3, 4)]);
    star().progress(5, 10).assert_accepted();
    star()
        .fault_on("hub", sample::ISOLATE, &[4], UNTIL_HEALED)
        .halt("hub", 5)
        .assert_accepted();
    star()
        .kill("hub", &[4], UNTIL_HEALED)
        .assert_codes(&[(0, code::UNDECLARED_HALT)]);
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
        .assert_codes(&[(0, code::UNDECLARED_HALT)]);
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
    unhealed.assert_codes(&[(1, code::UNDECLARED_HALT), (2, code::CONTRADICTION)]);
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
            code::UNDETERMINED,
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
        .fault_on("a", sample::PAUSE, &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1]);
    pause.progress(5, 10).assert_codes(&[(3, code::CONTRADICTION)]);
    let recovery = four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1])
        .recovery("a", 10);
    recovery.assert_codes(&[(3, code::RECOVERY_IMPOSSIBLE)]);
    four_validators()
        .kill("a", &[0, 1], UNTIL_HEALED)
        .halt("a", 5)
        .start(&[1, 0])
        .recovery("a", 10)
        .assert_accepted();
}

#[test]
fn a_fault_with_a_duration_never_causes_an_error() {
    for seconds in [1, 600] {
        let halted = || four_validators().kill("a", &[0, 1], for_secs(seconds)).halt("a", 5);
        halted().progress(5, 10).assert_codes(&[(2, code::UNDETERMINED)]);
        halted().recovery("a", 10).progress(5, 10).assert_accepted();
        halted().heal(&["a"]).progress(5, 10).assert_accepted();
        let first = four_validators().kill("a", &[0], for_secs(seconds)).wait(30);
        first
            .kill("b", &[1], UNTIL_HEALED)
            .halt("b", 5)
            .assert_codes(&[(3, code::UNDETERMINED)]);
    }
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
    // The chain may have passed that height before the fault.
    halted(11).assert_codes(&[(4, code::UNDETERMINED)]);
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
    waited(21).assert_codes(&[(3, code::UNDETERMINED)]);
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
    waiting(for_secs(20), 20, 10).assert_codes(&[(2, code::UNDETERMINED)]);
    waiting(UNTIL_HEALED, 1, 10).assert_accepted();
    // A background step is accepted if a later step ends the halt.
    waiting(UNTIL_HEALED, 20, 60)
        .background("later")
        .assert_codes(&[(2, code::UNDETERMINED)]);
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
        .assert_codes(&[(2, code::CONTRADICTION)]);
    let lag = |at_least, at_most| sample::series_in(BuiltinSeries::Lag, Bounds { at_least, at_most });
    halted()
        .expect(lag(Some(3), None), Window::Within(secs(5)))
        .assert_codes(&[(2, code::UNDETERMINED)]);
    halted()
        .expect(lag(None, Some(3)), Window::Within(secs(5)))
        .assert_accepted();
    four_validators()
        .kill("a", &[0], UNTIL_HEALED)
        .expect(lag(Some(3), None), Window::Within(secs(5)))
        .assert_accepted();
}
