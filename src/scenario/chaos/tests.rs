use proptest::prelude::*;
use trialnet_model::{BackendKind, Disruption, Impairment};

use super::*;
use crate::{Options, load_all_text};

const DEFAULTS: &str = r#"
    duration = "60s"
    every = "500ms"
    for = ["200ms", "4s"]
    margin = "2s"
    nodes = ["group:validator"]
"#;

/// Returns the plan of `network` with these `keys` of `[chaos]`, and its schedule; `None` if that is empty.
fn generate_on(network: &str, seed: u64, keys: &str) -> Option<(Plan, Vec<ScheduledFault>)> {
    let mut chaos: toml::Table = DEFAULTS.parse().unwrap();
    chaos.extend(keys.parse::<toml::Table>().unwrap());
    let chaos = toml::Value::Table(chaos);
    let text = format!(
        "format = 2\nname = 't'\nchaos = {chaos}\ntimeouts.run = '2h'\nsteps = [{{ wait = '1s' }}]\n\
         [network]\nchain = 'devnode'\n{network}"
    );
    let options = Options {
        seed: Some(seed),
        backend: BackendKind::Kubernetes,
        chains: &trialnet_chains::BUILTIN,
    };
    let runs = load_all_text("t", &text, &options);
    let runs = runs.inspect_err(|errors| assert!(errors.to_string().contains("schedule is empty"), "{errors}"));
    let plan = runs.ok()?.remove(0).plan.into_first();
    let schedule = plan.chaos.clone()?.schedule;
    Some((plan, schedule))
}

fn generate(seed: u64, powers: &[u64], keys: &str) -> Option<(Plan, Vec<ScheduledFault>)> {
    let count = powers.len();
    let groups = format!(
        "groups.validator = {{ role = 'validator', count = {count}, power = {powers:?} }}\n\
         groups.full = {{ role = 'full', count = 2 }}"
    );
    generate_on(&groups, seed, keys)
}

/// Returns the schedule of four validators of `chain` with only these `keys` of `[chaos]`, and the warnings.
fn generate_with_warnings(chain: &str, seed: u64, keys: &str) -> (Vec<ScheduledFault>, Vec<crate::Problem>) {
    let text = format!(
        "format = 2\nname = 't'\nsteps = [{{ wait = '1s' }}]\n[network]\nchain = '{chain}'\n\
         groups.validator = {{ role = 'validator', count = 4 }}\n[chaos]\n{keys}"
    );
    let options = Options {
        seed: Some(seed),
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let run = load_all_text("t", &text, &options).unwrap().remove(0);
    let schedule = run.plan.into_first().chaos.unwrap().schedule;
    (schedule, run.warnings.problems().to_vec())
}

#[test]
fn every_seed_gives_the_requested_number_of_faults_and_each_listed_kind() {
    let keys = "duration = '30s'\nevery = '6s'\nkinds = { kill = 100, pause = 1, partition = 1, delay = 1 }";
    for seed in 0..20 {
        let (schedule, warnings) = generate_with_warnings("devnode", seed, keys);
        let kinds: BTreeSet<&str> = schedule.iter().map(|timed| timed.fault.keyword()).collect();
        assert_eq!((schedule.len(), kinds.len(), warnings.len()), (5, 4, 0), "seed {seed}");
    }
}

#[test]
fn the_defaults_follow_the_block_time() {
    for (chain, count, seconds) in [("devnode", 10, 2..=3), ("cometbft", 4, 6..=10)] {
        let (schedule, warnings) = generate_with_warnings(chain, 1, "duration = '1m'\nkinds = 'pause'");
        assert_eq!((schedule.len(), warnings.len()), (count, 0), "{chain}");
        let range = Ms::secs(*seconds.start())..=Ms::secs(*seconds.end());
        assert!(schedule.iter().all(|timed| range.contains(&active_time(&timed.fault))));
    }
}

#[test]
fn the_edit_that_a_warning_suggests_gives_what_was_asked_for() {
    for (keys, message) in [
        (
            "duration = '30s'\nevery = '3s'\nkinds = 'kill'",
            "asks for 10 faults in 30s",
        ),
        (
            "duration = '12s'\nkinds = ['kill', 'pause', 'stop']",
            "the chaos schedule never injects `",
        ),
    ] {
        for seed in 0..10 {
            let (_, warnings) = generate_with_warnings("devnode", seed, keys);
            assert!(
                warnings.len() == 1 && warnings[0].message.contains(message),
                "{warnings:?}"
            );
            let help = warnings[0].help.as_deref().unwrap();
            let edit = help.split('`').find(|part| part.contains(" = ")).unwrap();
            let mut keys: toml::Table = keys.parse().unwrap();
            keys.extend(edit.parse::<toml::Table>().unwrap());
            let (_, warnings) = generate_with_warnings("devnode", seed, &keys.to_string());
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }
}

#[test]
fn every_kind_can_be_generated() {
    // The devnode's definition has no key files.
    for kind in kind_names().into_iter().filter(|kind| *kind != "twin") {
        assert!(
            generate(1, &[10; 4], &format!("kinds.{kind} = 1\nduration = '5s'")).is_some(),
            "{kind}"
        );
    }
}

#[test]
fn a_duration_above_the_run_timeout_is_rejected_before_a_fault_is_generated() {
    let text = "format = 2\nname = 't'\nchaos = { duration = '24h', every = '50ms' }\nsteps = [{ wait = '1s' }]\n\
                network = { chain = 'devnode', groups.validator = { role = 'validator', count = 4 } }";
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let errors = load_all_text("t", text, &options).unwrap_err().to_string();
    assert!(
        errors.contains(&format!("schedule takes {},", Ms::secs(24 * 3600))),
        "{errors}"
    );
}

#[test]
fn kills_of_attached_pods_rely_on_the_kubelet_and_are_limited() {
    let network =
        "attach = { namespace = 'chain', selector = 'a=b' }\ngroups.validator = { role = 'validator', count = 4 }";
    let (_, schedule) = generate_on(network, 7, "duration = '10m'\nevery = '5s'\nkinds.kill = 1").unwrap();
    assert!(
        schedule
            .iter()
            .all(|timed| timed.fault.duration == FaultDuration::UntilKubeletRestart)
    );
    assert_eq!(
        schedule.len(),
        4 * MAX_KUBELET_RESTARTS,
        "each node should be killed up to the restart limit"
    );
    let apart = |pair: &[ScheduledFault]| pair[1].at >= pair[0].at + KUBELET_RESTART_TIME + Ms::secs(2);
    assert!(schedule.windows(2).all(apart));
}

/// Returns the faults active at a given time, recomputed from the schedule alone.
fn active_at(schedule: &[ScheduledFault], at: Ms, margin: Ms) -> Vec<&Fault> {
    let is_active = |timed: &&ScheduledFault| timed.at <= at && at < timed.at + active_time(&timed.fault) + margin;
    schedule.iter().filter(is_active).map(|timed| &timed.fault).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(trialnet_testutil::suite::repetitions(8, 24) as u32))]

    /// The nodes that are down or cut off, margins included, never exceed the fault tolerance of the consensus.
    #[test]
    fn the_budget_is_never_exceeded(
        seed in any::<u64>(),
        powers in prop::collection::vec(1_u64..30, 1..9),
        every in 100_u64..3_000,
        longest in 200_u64..8_000,
        margin in 0_u64..4_000,
        most in prop::option::of(1_usize..5),
    ) {
        let budget = most.map_or("f".to_owned(), |most| most.to_string());
        let weights = kind_names().into_iter().map(|kind| format!("kinds.{kind} = {}\n", u8::from(kind != "twin")));
        let keys = format!(
            "every = '{every}ms'\nfor = ['200ms', '{longest}ms']\nmargin = '{margin}ms'\nbudget = '{budget}'\n{}",
            weights.into_iter().collect::<String>()
        );
        let Some((plan, schedule)) = generate(seed, &powers, &keys) else { return Ok(()) };
        let net = net_of(&plan, ConsensusModel::Bft);
        prop_assert!(schedule.is_sorted_by_key(|timed| timed.at));
        prop_assert!(schedule.iter().all(|timed| timed.at <= Ms::secs(60)));
        // Check at and around the start and end of every fault.
        let turns = schedule.iter().flat_map(|timed| {
            let end = timed.at + active_time(&timed.fault) + Ms(margin);
            [timed.at, timed.at + Ms(1), Ms(end.0 - 1), end]
        });
        for at in turns {
            let on = active_at(&schedule, at, Ms(margin));
            let effects: Vec<Effect> = on.iter().flat_map(|fault| quorum_effects(&plan, fault)).collect();
            let analysis = evaluate(&net, &effects);
            prop_assert!(
                effects.is_empty() || analysis.liveness == ExpectedLiveness::MustProgress,
                "at {at}: {}", analysis.explanation
            );
            let mut targeted = BTreeSet::new();
            for fault in &on {
                for node in plan.affected_nodes(fault) {
                    prop_assert!(targeted.insert(node), "node {node} is targeted twice at {at}");
                }
            }
            prop_assert!(most.is_none_or(|most| targeted.len() <= most), "at {at}: {targeted:?}");
        }
        prop_assert_eq!(first_quorum_risk(&plan, ConsensusModel::Bft, &schedule), None);
    }
}

#[test]
fn the_schedule_of_a_seed_never_changes() {
    // If this fails, previously printed seeds no longer reproduce their chaos runs.
    let (plan, schedule) = generate(1, &[10; 7], "duration = '4s'").unwrap();
    let lines: Vec<String> = schedule
        .iter()
        .map(|ScheduledFault { at, fault }| {
            let nodes: Vec<String> = plan.affected_nodes(fault).iter().map(usize::to_string).collect();
            format!("{at} {} {} {}", fault.keyword(), nodes.join("+"), active_time(fault))
        })
        .collect();
    insta::assert_debug_snapshot!(lines);
}

#[test]
fn the_schedule_uses_the_full_budget_and_every_kind() {
    let (_, schedule) = generate(3, &[10; 7], "").unwrap();
    let kinds: BTreeSet<&str> = schedule.iter().map(|timed| timed.fault.keyword()).collect();
    assert_eq!(kinds.len(), 7, "{kinds:?}");
    let at_once = schedule.iter().map(|timed| active_at(&schedule, timed.at, Ms(0)).len());
    assert!(at_once.max() >= Some(2), "seven validators tolerate two faults");
}

#[test]
fn loss_rates_vary_and_one_way_cuts_use_both_directions() {
    let (_, schedule) = generate(3, &[10; 7], "kinds = { packet_loss = 1, one_way = 1 }").unwrap();
    let (mut deaf, mut mute, mut shares) = (0, 0, BTreeSet::new());
    for timed in &schedule {
        match &timed.fault.disruptions[0] {
            Disruption::Link(LinkSet::Pairs(links), Impairment::Loss { percent }) => {
                assert!(!links.is_empty() && (5.0..=20.0).contains(percent), "{timed:?}");
                shares.insert(percent.to_string());
            }
            Disruption::Link(LinkSet::Between(sides), Impairment::OneWayCut) => {
                assert!(sides.len() == 2, "{timed:?}");
                *(if sides[0].len() > sides[1].len() {
                    &mut deaf
                } else {
                    &mut mute
                }) += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(deaf > 0 && mute > 0 && shares.len() > 2, "{deaf} {mute} {shares:?}");
}

#[test]
fn a_halt_can_be_allowed() {
    let (plan, schedule) = generate(3, &[10; 4], "kinds.kill = 1\nbudget = '3'\nallow_halt = true").unwrap();
    assert!(first_quorum_risk(&plan, ConsensusModel::Bft, &schedule).is_some());
    assert!(!peak_effects(&plan, &schedule, Ms(0)).is_empty());
}

#[test]
fn no_faults_are_scheduled_without_fault_tolerance() {
    assert_eq!(generate(3, &[10; 3], "kinds = { kill = 1, isolate = 1 }"), None);
}
