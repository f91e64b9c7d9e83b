use trialnet_model::verdict::Class;
use trialnet_model::{BackendKind, FaultDuration, Plan, ScenarioPlan};

use super::case::EARLIEST_START;
use super::*;
use crate::shrink::minimize::{MIN_DURATION, minimize_with};
use crate::tests::options;

fn load(text: &str) -> ScenarioPlan {
    let runs = load_all_text("test.toml", text, &options(BackendKind::Local));
    runs.unwrap_or_else(|error| panic!("{error}\n{text}")).remove(0).plan
}

/// Returns a failure of the last network of a scenario.
fn failure_of(text: &str) -> FailedRun {
    let scenario = load(text);
    let plan = scenario.networks().last().unwrap().clone();
    FailedRun {
        schedule: plan.chaos.clone().unwrap().schedule,
        text: text.to_owned(),
        scenario,
        plan,
        code: "safety/fork".to_owned(),
        class: Class::SafetyViolated,
        options: options(BackendKind::Local),
    }
}

/// Returns a failure of `validators` nodes with these `chaos` keys, in which a fault starts every 10 seconds.
fn failure_with(validators: usize, chaos: &str, faults: impl IntoIterator<Item = String>) -> FailedRun {
    let entries = (1..)
        .zip(faults)
        .map(|(n, fault)| format!("[[chaos.schedule]]\nat = '{n}0s'\n{fault}\n"));
    failure_of(&format!(
        "format = 2\n[network]\nchain = 'devnode'\nvalidators = {validators}\n[timeouts]\nrun = '1h'\n\
         [chaos]\n{chaos}\n{}[[steps]]\nwait = '1s'\n",
        entries.collect::<String>()
    ))
}

fn kill(nodes: &[usize]) -> String {
    let nodes: Vec<_> = nodes.iter().map(|node| format!("validator-{node}")).collect();
    format!("kill = {{ nodes = {nodes:?}, for = '1600ms' }}")
}

/// Returns whether both nodes of a fixed pair are targeted, regardless of any others.
fn targets_pair(case: &Case) -> bool {
    let targets = case.schedule.iter().flat_map(|timed| timed.fault.targets.nodes());
    let is_targeted = |node: &str| targets.clone().any(|name| name == node);
    is_targeted("validator-1") && is_targeted("validator-4")
}

async fn shrunk(failure: &FailedRun, fails: impl Fn(&Case) -> bool) -> (Case, usize) {
    minimize_with(failure, Case::new(failure.schedule.clone()).without_steps(), fails).await
}

#[tokio::test]
async fn a_long_schedule_shrinks_to_the_pair() {
    let failure = failure_with(7, "", (0..20).map(|n| kill(&[n % 7])));
    let (case, runs) = shrunk(&failure, targets_pair).await;
    assert!(case.schedule.len() == 2 && targets_pair(&case));
    for timed in &case.schedule {
        assert_eq!(timed.fault.duration, FaultDuration::For(MIN_DURATION));
    }
    assert_eq!(case.schedule[0].at, EARLIEST_START);
    assert_eq!(case.removed_nodes(&failure.plan), ["validator-5", "validator-6"]);
    assert!(runs < 25, "{runs} runs");
}

#[tokio::test]
async fn nodes_that_do_not_matter_are_dropped_while_a_quorum_remains() {
    let faults = [kill(&[0, 1, 4])];
    let (case, _) = shrunk(&failure_with(10, "", faults.clone()), targets_pair).await;
    assert_eq!(case.schedule[0].fault.targets.nodes(), ["validator-1", "validator-4"]);
    assert_eq!(case.group_sizes["validator"], 7);
    let (case, _) = shrunk(&failure_with(10, "allow_halt = true", faults), targets_pair).await;
    assert!(case.group_sizes.is_empty());
}

#[tokio::test]
async fn a_network_with_a_twin_keeps_its_size() {
    let failure = failure_of(
        "[network]\nchain = 'cometbft'\nvalidators = 7\n[chaos]\n[[chaos.schedule]]\nat = '1s'\n\
         twin = { nodes = ['validator-0'], unsafe_double_sign = true, for = '30s' }\n[[steps]]\nwait = '1s'",
    );
    let (case, _) = shrunk(&failure, |case| !case.schedule.is_empty()).await;
    assert!(case.removed_nodes(&failure.plan).is_empty());
}

#[tokio::test]
async fn a_removed_node_leaves_its_side_of_a_partition() {
    let partition = "partition = { sides = [['!validator-0'], ['validator-0']], for = '1s' }";
    let failure = failure_with(7, "", [partition.to_owned()]);
    let (case, _) = shrunk(&failure, |_| true).await;
    let text = render::as_steps(&failure, &case.without_absent_nodes(&failure.plan), &BTreeMap::new());
    assert_eq!(load(&text.unwrap().to_string()).first().network.nodes.len(), 4);
}

#[tokio::test]
async fn parts_that_cause_the_failure_are_kept() {
    let failure = failure_with(7, "", [kill(&[1]), kill(&[4])]);
    let is_late = |case: &Case| targets_pair(case) && case.schedule[0].at == Ms::secs(10);
    let (case, _) = minimize_with(&failure, Case::new(failure.schedule.clone()), is_late).await;
    assert!(is_late(&case) && case.group_sizes.is_empty());
    let (case, _) = shrunk(&failure, |_| false).await;
    assert_eq!(case.schedule, failure.schedule);
}

#[test]
fn only_the_failed_network_is_reduced_and_all_keep_their_order() {
    let groups = "groups = { v = { role = 'validator', count = 4 }, a = { role = 'full', count = 1 } }";
    let tables = format!("[networks.zone]\nchain = 'devnode'\n{groups}\n[networks.hub]\nchain = 'devnode'\n{groups}");
    let network = format!("{{ chain = 'devnode', {groups} }}");
    let inline = format!("networks = {{ zone = {network}, hub = {network} }}");
    let matrix = format!("{tables}\n[matrix]\n'hub.groups.v.count' = [5]");
    let kill = "kill = { nodes = ['v-0'], for = '1s' }";
    for networks in [tables, inline, matrix] {
        let text = format!(
            "format = 2\nname = 'two'\n{networks}\n[chaos]\n[[chaos.schedule]]\nat = '1s'\nid = 'one'\n{kill}\n\
             [[chaos.schedule]]\nat = '40s'\nid = 'two'\n{kill}\n[[steps]]\nwait = '5s'\n"
        );
        let failure = failure_of(&text);
        let case = |with_steps| Case {
            with_steps,
            ..Case::new(failure.schedule[..1].to_vec())
        };
        let mut results = Vec::from([false, true].map(|with_steps| failure.load(&case(with_steps)).unwrap().plan));
        for text in [
            render::as_steps(&failure, &case(false), &BTreeMap::new()),
            render::as_schedule(&failure, &case(false)),
            render::as_schedule(&failure, &case(true)),
        ] {
            let written = load(&text.unwrap().to_string());
            assert!(written.networks()[0].outcome.is_none() && written.networks()[1].outcome.is_some());
            results.push(written);
        }
        for result in results {
            let networks = result.networks().iter();
            let faults: Vec<_> = networks
                .map(|plan| (plan.network_name(), plan.every_fault().count()))
                .collect();
            assert_eq!(faults, [(Some("zone"), 2), (Some("hub"), 1)]);
            assert_eq!(result.networks()[1].network.nodes, failure.plan.network.nodes);
        }
    }
}

#[test]
fn candidates_and_results_keep_the_load() {
    let text = "format = 2\nname = 'busy'\nload = { rate = 7 }\n[network]\nchain = 'devnode'\n\
                groups.v = { role = 'validator', count = 4 }\n[chaos]\n[[chaos.schedule]]\nat = '1s'\nid = 'one'\n\
                kill = { nodes = ['v-0'], for = '1s' }\n[[steps]]\nwait = '5s'\n";
    let failure = failure_of(text);
    let load_of = |plan: &Plan| plan.whole_run_load().map(|step| step.action.clone());
    let original = load_of(&failure.plan);
    assert!(original.is_some());
    for with_steps in [false, true] {
        let case = Case {
            with_steps,
            ..Case::new(failure.schedule.clone())
        };
        let steps = render::as_steps(&failure, &case, &BTreeMap::new()).unwrap().to_string();
        let schedule = render::as_schedule(&failure, &case).unwrap().to_string();
        for scenario in [failure.load(&case).unwrap().plan, load(&steps), load(&schedule)] {
            assert_eq!(load_of(scenario.first()), original);
        }
    }
}
