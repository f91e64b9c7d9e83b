//! Tests of corrupting the files of nodes that are down.

use trialnet_model::record::NodeEvent;

use super::*;

fn corruption_plan(file: &str, rest: Vec<(&'static str, Action)>) -> Plan {
    let corrupt = Action::CorruptFiles(Corrupt {
        id: "rot".into(),
        nodes: vec!["validator-1".into()],
        file: file.to_owned(),
        bytes: 4,
    });
    let down = fault("down", sample::KILL, &["validator-1"], FaultDuration::UntilHealed);
    let mut steps = vec![("down", down), ("rot", corrupt)];
    steps.extend(rest);
    plan(steps)
}

fn heal_and_recover() -> Vec<(&'static str, Action)> {
    let heal = Action::Heal {
        faults: vec!["down".into()],
    };
    let of = "down".to_owned();
    vec![
        ("", heal),
        (
            "",
            expect(Condition::Recovery { of: of.into() }, Window::Within(Ms::secs(10))),
        ),
    ]
}

fn damaged(ended: &EndedRun) -> Vec<(&str, &[u64])> {
    fn damage(stamped: &TimedRecord) -> Option<(&str, &[u64])> {
        let Record::Node { event, .. } = &stamped.record else {
            return None;
        };
        let NodeEvent::Damaged {
            file,
            offsets,
            before,
            after,
        } = event
        else {
            return None;
        };
        assert_ne!(before, after);
        Some((file, offsets))
    }
    ended.records.iter().filter_map(damage).collect()
}

#[tokio::test(start_paused = true)]
async fn corruption_is_recorded_with_evidence() {
    let ended = run(corruption_plan("blocks", heal_and_recover()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let again = run(corruption_plan("blocks", heal_and_recover()), Tamper::None).await;
    let [(file, offsets)] = damaged(&ended)[..] else {
        panic!("not one file: {:?}", damaged(&ended))
    };
    assert_eq!((file, offsets.len()), ("blocks", 4));
    assert_eq!(
        damaged(&again),
        [(file, offsets)],
        "the same seed gives the same offsets"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_corruption_is_an_infra_error() {
    for (file, tamper) in [("blocks", Tamper::CorruptNothing), ("others", Tamper::None)] {
        let ended = run(corruption_plan(file, heal_and_recover()), tamper).await;
        ended.assert_verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes(), [("infra/fault-failed", None)]);
        assert_eq!(damaged(&ended), []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupted_node_that_exits_on_restart_is_detected() {
    let ended = run_with(
        corruption_plan("blocks", heal_and_recover()),
        Tamper::None,
        |memory, _, event| {
            if let Event::Record(TimedRecord {
                record:
                    Record::Node {
                        node,
                        event: NodeEvent::Started { generation: 2, .. },
                    },
                ..
            }) = event
            {
                memory.die(node, 2);
            }
        },
    )
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    let found = ("liveness/exit", Some("validator-1"));
    assert!(ended.codes().contains(&found), "{:?}", ended.codes());
}
