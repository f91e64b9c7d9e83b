//! Tests of read-only volumes.

use super::*;

fn read_only(duration: FaultDuration) -> Action {
    fault("locked", sample::READ_ONLY, &["validator-1"], duration)
}

fn heal() -> Action {
    Action::Heal {
        faults: vec!["locked".into()],
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_exits_on_a_read_only_volume_restarts_on_revert() {
    for (duration, healed) in [
        (FaultDuration::UntilHealed, true),
        (FaultDuration::For(Ms::secs(2)), false),
    ] {
        let mut steps = vec![("locked", read_only(duration)), ("", progress(3))];
        if healed {
            steps.push(("", heal()));
        }
        steps.push(("", recovery("locked")));
        let ended = run(plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("locked"), FULL_LIFECYCLE);
        assert_eq!(
            ended.verified_details(),
            ["read-only mount in node of validator-1, cannot create a file (Read-only file system)"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_stays_writable_is_an_infra_error() {
    let steps = vec![("locked", read_only(FaultDuration::UntilHealed)), ("", progress(3))];
    let ended = run(plan(steps), Tamper::StressNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    let (code, node) = ended.codes()[0];
    assert_eq!((code, node), ("infra/fault-no-effect", Some("validator-1")));
    let observed = &ended.finished.report.findings[0].observed;
    assert!(
        observed.contains("mounted writable, and a file can be created"),
        "{observed}"
    );
}
