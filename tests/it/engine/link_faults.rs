//! Partitions, packet loss, rate limits and regional latency.

use super::*;

#[tokio::test(start_paused = true)]
async fn an_even_partition_halts_the_chain_until_healed() {
    let steps = vec![
        ("split", two_against_two("split")),
        ("", expect(Condition::Halt { of: "split".into() }, Window::For(Ms(500)))),
        (
            "",
            Action::Heal {
                faults: vec!["split".into()],
            },
        ),
        (
            "",
            expect(Condition::Recovery { of: "split".into() }, Window::Within(Ms::secs(10))),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("split"), FULL_LIFECYCLE);
}

fn one_way(id: &str) -> Action {
    let Action::Fault(mut fault) = two_against_two(id) else {
        unreachable!("a partition is a fault")
    };
    if let Disruption::Link(_, impairment) = &mut fault.disruptions[0] {
        *impairment = trialnet_model::Impairment::OneWayCut;
    }
    Action::Fault(fault)
}

fn loss(id: &str, percent: f64) -> Action {
    let names = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let pair = |(a, b): (usize, usize)| (names[a].into(), names[b].into());
    let links = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)].map(pair).to_vec();
    fault(
        id,
        sample::packet_loss(links, percent),
        &names,
        FaultDuration::UntilHealed,
    )
}

#[tokio::test(start_paused = true)]
async fn packet_loss_and_one_way_partitions_combine() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.into()],
    };
    let steps = vec![
        ("rain", loss("rain", 30.0)),
        ("", progress(3)),
        ("more", loss("more", 50.0)),
        ("", heal("rain")),
        ("deaf", one_way("deaf")),
        ("", expect(Condition::Halt { of: "deaf".into() }, Window::For(Ms(500)))),
        ("", heal("deaf")),
        ("", heal("more")),
        (
            "",
            expect(Condition::Recovery { of: "deaf".into() }, Window::Within(Ms::secs(10))),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["rain", "more", "deaf"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    let details = ended.verified_details();
    assert!(details[0].contains("30.0 % lost in 12 link directions"), "{details:?}");
    assert!(details[1].contains("65.0 % lost in 12 link directions"), "{details:?}");
    // The partitioned directions lose everything. The reverse directions and the links within each side have only the
    // other fault's loss.
    assert!(details[2].contains("100.0 % lost in 4 link directions"), "{details:?}");
    assert!(details[2].contains("50.0 % lost in 8 link directions"), "{details:?}");
}

#[tokio::test(start_paused = true)]
async fn the_lowest_rate_limit_applies_per_link() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.into()],
    };
    let steps = vec![
        ("wide", bandwidth("wide", 10_000_000, &[(0, 1), (0, 2)])),
        ("slim", bandwidth("slim", 400_000, &[(0, 1)])),
        ("", progress(3)),
        ("", heal("slim")),
        ("rain", loss("rain", 30.0)),
        ("", heal("rain")),
        ("", heal("wide")),
        (
            "",
            expect(Condition::Recovery { of: "wide".into() }, Window::Within(Ms::secs(10))),
        ),
    ];
    let ended = run(plan(steps.clone()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["wide", "slim", "rain"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    let details = ended.verified_details();
    assert!(
        details[0].contains("of 4 link directions; 10mbit requested"),
        "{details:?}"
    );
    assert!(details[0].contains("0.0 % lost in 8 link directions"), "{details:?}");
    assert!(
        details[1].contains("of 2 link directions; 400kbit requested"),
        "{details:?}"
    );
    // Packet loss is not probed on rate-limited links.
    assert!(details[2].contains("30.0 % lost in 8 link directions"), "{details:?}");
    let ended = run(plan(steps), Tamper::CutNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn a_delay_is_verified_on_the_links_that_a_one_way_partition_spares() {
    let nodes = ["validator-0", "validator-1", "validator-2"];
    let links = [nodes[1], nodes[2]].map(|peer| (nodes[0].into(), peer.into()));
    let delay = sample::delay(links.into(), Ms(50), Ms(0));
    let steps = vec![
        ("deaf", one_way("deaf")),
        ("slow", fault("slow", delay, &nodes, FaultDuration::UntilHealed)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("slow"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_partition_heals_under_a_one_way_partition_of_the_same_links() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.into()],
    };
    let steps = vec![
        ("split", two_against_two("split")),
        ("deaf", one_way("deaf")),
        ("", heal("split")),
        ("", expect(Condition::Halt { of: "deaf".into() }, Window::For(Ms(500)))),
        ("", heal("deaf")),
        (
            "",
            expect(Condition::Recovery { of: "deaf".into() }, Window::Within(Ms::secs(10))),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["split", "deaf"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn ineffective_packet_loss_is_an_infra_error() {
    for step in [loss("fault", 30.0), one_way("fault")] {
        let ended = run(plan(vec![("fault", step)]), Tamper::CutNothing).await;
        ended.assert_verdict(Verdict::Infrastructure);
        let codes = ended.codes();
        assert!(
            codes.iter().any(|(code, _)| *code == "infra/fault-no-effect"),
            "{codes:?}"
        );
    }
}

/// Builds a delay across three regions: 20 ms between the first two and 60 ms to the third. Validators 0 and 1 are in
/// the first region.
fn regions(id: &str, duration: FaultDuration) -> Action {
    let pair = |a: usize, b: usize| (format!("validator-{a}").into(), format!("validator-{b}").into());
    let near = sample::delay(vec![pair(0, 2), pair(1, 2)], Ms(20), Ms(0));
    let far = sample::delay(vec![pair(0, 3), pair(1, 3), pair(2, 3)], Ms(60), Ms(0));
    let all = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let Action::Fault(mut fault) = fault(id, near, &all, duration) else {
        unreachable!("a delay is a fault")
    };
    fault.disruptions.push(far);
    Action::Fault(fault)
}

#[tokio::test(start_paused = true)]
async fn regional_latency_is_applied_per_pair_and_reverted() {
    let steps = vec![
        ("world", regions("world", FaultDuration::UntilHealed)),
        ("", progress(2)),
        (
            "",
            Action::Heal {
                faults: vec!["world".into()],
            },
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("world"), FULL_LIFECYCLE);
    let details = ended.records.iter().find_map(|stamped| match &stamped.record {
        Record::Fault { state, detail, .. } if *state == FaultState::Verified => Some(detail.as_str()),
        _ => None,
    });
    assert!(
        details.is_some_and(|details| details.contains("20ms to 120ms requested")),
        "{details:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn ineffective_regional_latency_is_an_infra_error() {
    let ended = run(
        plan(vec![("world", regions("world", FaultDuration::UntilHealed))]),
        Tamper::CutNothing,
    )
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_partition_is_an_infra_error() {
    let steps = vec![("split", two_against_two("split"))];
    let ended = run(plan(steps), Tamper::CutNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().iter().any(|(code, _)| *code == "infra/fault-no-effect"),
        "{:?}",
        ended.codes()
    );
}
