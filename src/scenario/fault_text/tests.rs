//! Tests that every registered fault passes.

use trialnet_chains::BUILTIN;

use super::*;
use crate::fault_type::SharedKeys;
use crate::raw;
use crate::step::{FaultSpec, StepSpec};

fn only_fault(plan: &Plan) -> Fault {
    plan.faults().next().unwrap().1.clone()
}

#[test]
fn every_fault_is_registered_correctly() {
    for kind in FaultType::all() {
        let keyword = kind.keyword;
        assert!(!kind.examples.is_empty(), "{keyword} has no example");
        assert_eq!(FaultType::all().filter(|other| other.keyword == keyword).count(), 1);
        for key in kind.shared_keys {
            assert!(
                raw::keys_of::<SharedKeys>().contains(key),
                "{keyword}: `{key}` is not a shared key"
            );
        }
    }
}

#[test]
fn every_example_is_a_valid_step() {
    for (action, fault) in examples(&BUILTIN) {
        assert!(!fault.disruptions.is_empty(), "{action}");
    }
}

#[test]
fn faults_that_can_be_scheduled_are_written_back_unchanged() {
    for (action, _) in examples(&BUILTIN) {
        let plan = plan_step(&action, &BUILTIN);
        let fault = only_fault(&plan);
        if !FaultType::find(&fault.keyword).unwrap().in_schedules || fault.settings.contains_key("regions") {
            continue;
        }
        for fault in smaller_faults(&plan, &fault).into_iter().chain([fault]) {
            let spec = FaultSpec::of(&plan, &fault).unwrap_or_else(|| panic!("cannot write {fault:?}"));
            let written = StepSpec::new(spec.clone()).to_string();
            let again = only_fault(&plan_step(&written, &BUILTIN));
            assert_eq!(FaultSpec::of(&plan, &again), Some(spec));
            assert_eq!(plan.affected_nodes(&again), plan.affected_nodes(&fault), "{written}");
            assert_eq!(
                (again.targets, again.duration),
                (fault.targets, fault.duration),
                "{written}"
            );
        }
    }
}

#[test]
fn a_side_of_a_partition_gets_smaller() {
    let plan = plan_step(
        r#"partition = { sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]] }"#,
        &BUILTIN,
    );
    let smaller = smaller_faults(&plan, &only_fault(&plan));
    let affected: Vec<_> = smaller.iter().map(|fault| plan.affected_nodes(fault)).collect();
    assert_eq!(affected, [BTreeSet::from([3]), BTreeSet::from([2])]);
    assert_eq!(smaller_faults(&plan, &smaller[0]), []);
}

#[test]
fn a_cut_between_some_nodes_separates_none_and_can_be_shrunk() {
    let plan = plan_step(r#"isolate = { nodes = ["validator-0"] }"#, &BUILTIN);
    let cut = |sets: &[&[usize]]| {
        let links = LinkSet::Between(sets.iter().map(|set| plan.node_names(*set)).collect());
        Fault {
            targets: Targets::Nodes(plan.node_names(&linked_nodes(&plan, &links))),
            disruptions: vec![Disruption::Link(links, trialnet_model::Impairment::Cut)],
            ..only_fault(&plan)
        }
    };
    let fault = cut(&[&[0], &[1, 2]]);
    assert_eq!(plan.affected_nodes(&fault), BTreeSet::new());
    assert_eq!(smaller_faults(&plan, &fault), [cut(&[&[0], &[2]]), cut(&[&[0], &[1]])]);
}
