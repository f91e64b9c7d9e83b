use super::Activity::{Certainly, Inactive, Possibly};
use super::*;
use crate::{Disruption, Ms, Removal, Repeat, Window, sample};

const TIMED: FaultDuration = FaultDuration::For(Ms::secs(5));
const HELD: FaultDuration = FaultDuration::UntilHealed;

fn names<Name: for<'a> From<&'a str>>(nodes: &[&str]) -> Vec<Name> {
    nodes.iter().map(|&node| node.into()).collect()
}

fn fault(id: &str, disruption: Disruption, nodes: &[&str], duration: FaultDuration) -> Fault {
    sample::fault(id, disruption, Targets::Nodes(names(nodes)), duration)
}

fn start(nodes: &[&str]) -> Action {
    Action::Start { nodes: names(nodes) }
}

fn wait() -> Action {
    Action::Wait(Ms::secs(1))
}

fn recovery() -> Action {
    Action::Expect(Expect {
        condition: Condition::Recovery { of: "f".into() },
        nodes: None,
        window: Window::Within(Ms::secs(5)),
        any_node: false,
    })
}

fn join(step: usize) -> Action {
    Action::Join {
        id: format!("step-{step}").into(),
        within: Ms::secs(5),
    }
}

/// Returns a plan that injects `first` and then runs the `later` actions.
fn plan(first: Fault, later: impl IntoIterator<Item = Action>) -> Plan {
    let step = |(index, action)| Step {
        id: Some(format!("step-{index}").into()),
        ..Step::new(index, action)
    };
    let actions = [Action::Fault(first)].into_iter().chain(later);
    Plan {
        steps: actions.enumerate().map(step).collect(),
        ..Plan::default()
    }
}

fn lifetime(plan: &Plan) -> Lifetime {
    FaultTimeline::new(plan).of_step(0).unwrap().clone()
}

/// Returns the activity of the first step's fault after each step.
fn activities(plan: &Plan) -> Vec<Activity> {
    let interval = lifetime(plan).interval;
    let after = |step: &Step| interval.activity(Point::before(step.index + 1));
    plan.steps.iter().map(after).collect()
}

#[test]
fn a_heal_or_a_recovery_proves_the_end() {
    let heal = |id| Action::Heal { faults: names(&[id]) };
    let held = plan(fault("f", sample::PAUSE, &["a"], HELD), [heal("other"), heal("f")]);
    assert_eq!(activities(&held), [Certainly, Certainly, Inactive]);
    let mut timed = plan(fault("f", sample::PAUSE, &["a"], TIMED), [wait(), recovery()]);
    assert_eq!(activities(&timed), [Possibly, Possibly, Inactive]);
    timed.steps[2].continue_on_failure = true;
    assert_eq!(activities(&timed), [Possibly; 3]);
}

#[test]
fn a_background_step_proves_nothing_before_its_join() {
    let mut timed = plan(fault("f", sample::PAUSE, &["a"], TIMED), [recovery(), join(1)]);
    timed.steps[1].background = true;
    assert_eq!(activities(&timed), [Possibly, Possibly, Inactive]);

    let restart = fault("f", sample::RESTART, &["a"], FaultDuration::Immediate);
    let mut restart = plan(restart, [join(0)]);
    assert_eq!(activities(&restart), [Inactive; 2]);
    restart.steps[0].background = true;
    assert_eq!(activities(&restart), [Possibly, Inactive]);
}

#[test]
fn a_start_ends_a_kill_for_each_target_and_the_whole_fault_with_the_last() {
    for [first, second] in [["a", "b"], ["b", "a"]] {
        let kill = fault("f", sample::KILL, &["a", "b"], HELD);
        let plan = plan(kill, [start(&[first, "c"]), start(&[second])]);
        assert_eq!(activities(&plan), [Certainly, Certainly, Inactive]);
        let lifetime = lifetime(&plan);
        assert_eq!(lifetime.on_target(first).ends, Point::after(1));
        assert_eq!(lifetime.on_target(second).ends, Point::after(2));
        assert_eq!(lifetime.first_end(), Point::after(1));
    }
}

#[test]
fn a_start_of_one_candidate_may_end_a_kill_of_the_leader() {
    let among = names(&["a", "b"]);
    let kill = sample::fault("f", sample::KILL, Targets::Leader { among }, HELD);
    let plan = plan(kill, [start(&["a"]), start(&["b"])]);
    assert_eq!(activities(&plan), [Certainly, Possibly, Inactive]);
}

#[test]
fn a_start_ends_no_other_fault_and_no_later_occurrence() {
    let isolated = plan(fault("f", sample::ISOLATE, &["a"], HELD), [start(&["a"])]);
    assert_eq!(activities(&isolated), [Certainly; 2]);

    let mut repeated = plan(fault("f", sample::KILL, &["a"], TIMED), [start(&["a"])]);
    assert_eq!(activities(&repeated), [Possibly, Inactive]);
    repeated.repeats.push(Repeat {
        step: 0,
        after: Ms::secs(10),
        fault: fault("f.2", sample::KILL, &["a"], TIMED),
    });
    assert_eq!(activities(&repeated), [Possibly; 2]);
}

#[test]
fn a_fault_that_is_dropped_ends_with_the_containers_of_all_targets() {
    let delete = |nodes| {
        let removal = sample::remove_pod(Removal::Evict);
        Action::Fault(fault("gone", removal, nodes, FaultDuration::UntilKubeletRestart))
    };
    let mut isolate = fault("f", sample::ISOLATE, &["a", "b"], HELD);
    let later = [delete(&["c"]), delete(&["a"]), delete(&["a", "b"])];
    assert_eq!(activities(&plan(isolate.clone(), later.clone())), [Certainly; 4]);
    isolate.on_restart = OnRestart::Drop;
    assert_eq!(
        activities(&plan(isolate, later)),
        [Certainly, Certainly, Possibly, Inactive]
    );
}

#[test]
fn only_steps_of_the_same_source_certainly_run_before_a_step() {
    let mut plan = plan(fault("f", sample::PAUSE, &["a"], HELD), [wait(), wait()]);
    plan.sent_steps = 1;
    let known = |step: usize| FaultTimeline::before(&plan, &plan.steps[step]).lifetimes().count();
    assert_eq!([0, 1, 2].map(known), [0, 1, 0]);
}

#[test]
fn a_standing_delay_comes_first_and_never_ends() {
    let delay = |id, duration| fault(id, sample::delay(Vec::new(), Ms(50), Ms(0)), &["a"], duration);
    let later = [Action::Fault(delay("g", HELD)), wait(), Action::Fault(delay("h", HELD))];
    assert_eq!(plan(delay("f", HELD), later).standing_delays(), ["f", "g"]);

    let mut postponed = plan(delay("f", HELD), []);
    postponed.steps[0].when = Some(crate::StartCondition::After(Ms::secs(5)));
    for other in [
        postponed,
        plan(delay("f", HELD), [Action::Heal { faults: names(&["f"]) }]),
        plan(delay("f", TIMED), []),
        plan(fault("f", sample::bandwidth(Vec::new(), 1000), &["a"], HELD), []),
    ] {
        assert_eq!(other.standing_delays(), [""; 0]);
    }
}

#[test]
fn a_further_step_updates_only_the_faults_that_have_not_ended() {
    let mut later = Vec::new();
    for number in 0..20 {
        let id = format!("kill-{number}");
        later.push(Action::Fault(fault(&id, sample::KILL, &["b"], HELD)));
        later.push(match number % 2 {
            0 => Action::Heal {
                faults: vec![id.into()],
            },
            _ => start(&["b"]),
        });
    }
    let timeline = FaultTimeline::new(&plan(fault("f", sample::KILL, &["a"], HELD), later));
    assert_eq!(timeline.open, [0].into());
}
