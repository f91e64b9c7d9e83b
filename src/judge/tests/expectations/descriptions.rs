//! What the report says that an expectation required and observed.

use super::*;

#[test]
fn a_step_states_its_condition_and_the_values_of_its_nodes() {
    let validators = Condition::Validators {
        count: Some(Bounds::exactly(4)),
        powers: [("validator-1".into(), 10)].into(),
    };
    for (condition, nodes, title, observed) in [
        (
            Condition::Height(at_least(9)),
            Some(&[1][..]),
            "height at least 9",
            "validator-1 2",
        ),
        (
            Condition::Height(at_least(9)),
            None,
            "height at least 9",
            "quorum height is 2; ",
        ),
        (
            sample::series_in(BuiltinSeries::Lag, at_most(2)),
            Some(&[1]),
            "lag at most 2",
            "validator-1: no value yet",
        ),
        (sample::version_is("2"), Some(&[1]), "version 2", "validator-1: 1"),
        (
            validators,
            Some(&[1]),
            "4 validators, validator-1=10",
            "validator-1: unknown",
        ),
        (
            Condition::Halt { of: "k".into() },
            None,
            "no new blocks during \"k\"",
            "the effect of \"k\" is not verified yet",
        ),
    ] {
        let report = begin_step(&plan_expecting(condition, nodes, Window::For(Ms(1000)))).report();
        let step = &report.steps[0];
        assert_eq!(step.title, format!("expect {title}"));
        assert!(step.observed.starts_with(observed), "{step:?}");
    }
}

#[test]
fn balances_name_the_supply_only_if_they_differ_from_it() {
    for (step, sum, expected, observed) in [
        (0, "70", "met", "70 at height 2"),
        (0, "71", "failed", "71 at height 2, but the total supply is 70"),
        (1, "71", "pending", "not reported yet"),
    ] {
        let mut sim = begin_step(&plan_expecting(Condition::Balances, Some(&[0]), WITHIN_A_SECOND));
        let result = BalancesResult::Known {
            sum: sum.to_owned(),
            supply: "70".to_owned(),
        };
        sim.push(Record::Balances {
            step,
            node: "validator-0".into(),
            height: 2,
            result,
        });
        assert_eq!(first_outcome(&sim), (expected, format!("validator-0: {observed}")));
    }
}

#[test]
fn a_log_expectation_names_the_nodes_that_lack_the_line() {
    let mut sim = begin_step(&plan_expecting(logs("up"), Some(&[0, 1]), WITHIN_A_SECOND));
    assert_eq!(first_outcome(&sim).1, "no line with \"up\"");
    log_line(&mut sim, 0, "up", "is up");
    assert_eq!(
        first_outcome(&sim).1,
        "no such line on validator-1 (set `any = true` if one node is enough); validator-0: is up"
    );
    log_line(&mut sim, 1, "up", "came up");
    assert_eq!(first_outcome(&sim).1, "validator-0: is up; validator-1: came up");
}
