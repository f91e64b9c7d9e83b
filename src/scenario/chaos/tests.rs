use proptest::prelude::*;
use trialnet_chain::sample::plan;

use super::*;

fn default_kinds() -> Vec<(Kind, u64)> {
    [
        Kind::Kill,
        Kind::Pause,
        Kind::Stop,
        Kind::Restart,
        Kind::Isolate,
        Kind::Partition,
        Kind::Delay,
    ]
    .map(|kind| (kind, 1))
    .to_vec()
}

/// The default kinds plus the opt-in kinds.
fn all_kinds() -> Vec<(Kind, u64)> {
    [default_kinds(), vec![(Kind::Loss, 2), (Kind::OneWay, 2)]].concat()
}

fn default_params(nodes: usize) -> ScheduleParams {
    ScheduleParams {
        duration: Ms::secs(60),
        every: Ms(500),
        fault_duration: (Ms(200), Ms(4_000)),
        kinds: default_kinds(),
        nodes: (0..nodes).collect(),
        latency: (Ms(20), Ms(200)),
        percent: (5, 20),
        margin: Ms(2_000),
        budget: Budget {
            max_nodes: None,
            allow_halt: false,
        },
        twinned: [].into(),
        definition: Definition::default(),
    }
}

fn seeded_plan(seed: u64, powers: &[u64]) -> Plan {
    let mut plan = plan("devnode", powers.len(), 2);
    plan.seed = seed;
    for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
        node.power = *power;
    }
    plan
}

#[test]
fn kills_of_attached_pods_rely_on_the_kubelet_and_are_limited() {
    let mut plan = seeded_plan(7, &[10; 4]);
    plan.network.attach = Some(trialnet_model::Attach {
        namespace: "chain".to_owned(),
        selector: String::new(),
        rpc_port: None,
        ports: [].into(),
        parts: Vec::new(),
    });
    let settings = ScheduleParams {
        duration: Ms::secs(3_000),
        kinds: vec![(Kind::Kill, 1)],
        ..default_params(4)
    };
    let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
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
    let apart = |pair: &[ScheduledFault]| pair[1].at >= pair[0].at + KUBELET_RESTART_TIME + settings.margin;
    assert!(schedule.windows(2).all(apart));
}

/// Returns the faults active at a given time, recomputed from the schedule alone.
fn active_at(schedule: &[ScheduledFault], at: Ms, margin: Ms) -> Vec<&Fault> {
    let is_active = |timed: &&ScheduledFault| timed.at <= at && at < timed.at + active_time(&timed.fault) + margin;
    schedule.iter().filter(is_active).map(|timed| &timed.fault).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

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
        let plan = seeded_plan(seed, &powers);
        let net = net_of(&plan, ConsensusModel::Bft);
        let settings = ScheduleParams {
            every: Ms(every),
            fault_duration: (Ms(200), Ms(longest)),
            margin: Ms(margin),
            kinds: all_kinds(),
            budget: Budget { max_nodes: most, allow_halt: false },
            ..default_params(powers.len())
        };
        let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
        prop_assert!(schedule.is_sorted_by_key(|timed| timed.at));
        prop_assert!(schedule.iter().all(|timed| timed.at <= settings.duration));
        // Check at and around the start and end of every fault.
        let turns = schedule.iter().flat_map(|timed| {
            let end = timed.at + active_time(&timed.fault) + settings.margin;
            [timed.at, timed.at + Ms(1), Ms(end.0 - 1), end]
        });
        for at in turns {
            let on = active_at(&schedule, at, settings.margin);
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

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// The same seed gives the same schedule.
    #[test]
    fn the_schedule_is_deterministic(seed in any::<u64>()) {
        let plan = seeded_plan(seed, &[10; 7]);
        prop_assert_eq!(generate_schedule(&plan, ConsensusModel::Bft, &default_params(7)), generate_schedule(&plan, ConsensusModel::Bft, &default_params(7)));
    }
}

#[test]
fn the_schedule_of_a_seed_never_changes() {
    // If this fails, previously printed seeds no longer reproduce their chaos runs.
    let plan = seeded_plan(1, &[10; 7]);
    let schedule = generate_schedule(
        &plan,
        ConsensusModel::Bft,
        &ScheduleParams {
            duration: Ms::secs(4),
            ..default_params(7)
        },
    );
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
    let plan = seeded_plan(3, &[10; 7]);
    let schedule = generate_schedule(&plan, ConsensusModel::Bft, &default_params(7));
    let kinds: BTreeSet<&str> = schedule.iter().map(|timed| timed.fault.keyword()).collect();
    assert_eq!(kinds.len(), 7, "{kinds:?}");
    let at_once = schedule.iter().map(|timed| active_at(&schedule, timed.at, Ms(0)).len());
    assert!(at_once.max() >= Some(2), "seven validators tolerate two faults");
}

#[test]
fn loss_rates_vary_and_one_way_cuts_use_both_directions() {
    let settings = ScheduleParams {
        kinds: vec![(Kind::Loss, 1), (Kind::OneWay, 1)],
        ..default_params(7)
    };
    let schedule = generate_schedule(&seeded_plan(3, &[10; 7]), ConsensusModel::Bft, &settings);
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
    let plan = seeded_plan(3, &[10; 4]);
    let settings = ScheduleParams {
        kinds: vec![(Kind::Kill, 1)],
        budget: Budget {
            max_nodes: Some(3),
            allow_halt: true,
        },
        ..default_params(4)
    };
    let schedule = generate_schedule(&plan, ConsensusModel::Bft, &settings);
    assert!(first_quorum_risk(&plan, ConsensusModel::Bft, &schedule).is_some());
    assert!(!peak_effects(&plan, &schedule, Ms(0)).is_empty());
}

#[test]
fn no_faults_are_scheduled_without_fault_tolerance() {
    let plan = seeded_plan(3, &[10; 3]);
    let settings = ScheduleParams {
        kinds: vec![(Kind::Kill, 1), (Kind::Isolate, 1)],
        ..default_params(3)
    };
    assert_eq!(generate_schedule(&plan, ConsensusModel::Bft, &settings), []);
}
