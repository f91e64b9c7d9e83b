//! Tests of the records of who signed each block.

use super::*;

/// Runs a plan on a chain that shows its signers, with these defects of `validator-0`.
async fn run_signed(plan: Plan, defects: &[NodeDefect]) -> EndedRun {
    let key_of = |node: &Node| {
        trialnet_chain::validator_key(
            trialnet_chains::chain_by_name(&plan.network.chain),
            &plan,
            &trialnet_chain::ExternalKeys::new(),
            &node.name,
        )
    };
    let keys = plan.network.nodes.iter().filter_map(key_of);
    let keys: Vec<_> = keys.map(|key| (key.public, key.address)).collect();
    let first = std::sync::Once::new();
    run_with(plan, Tamper::None, |memory, _, _| {
        first.call_once(|| {
            memory.set_keys(keys.clone());
            for defect in defects {
                memory.add_defect(&"validator-0".into(), *defect);
            }
        });
    })
    .await
}

/// Returns a plan that stops `validator-0` for 20 blocks.
fn outage() -> Plan {
    let stop = fault("stop", sample::STOP, &["validator-0"], FaultDuration::UntilHealed);
    plan(vec![("", progress(20)), ("stop", stop), ("", progress(20))])
}

/// Returns the recorded heights, each with whether `validator-0` signed it.
fn signatures(ended: &EndedRun) -> Vec<(u64, bool)> {
    let signed = |stamped: &TimedRecord| match &stamped.record {
        Record::Participation { height, signers, .. } => {
            Some((*height, signers.iter().any(|name| name == "validator-0")))
        }
        _ => None,
    };
    ended.records.iter().filter_map(signed).collect()
}

#[tokio::test(start_paused = true)]
async fn every_block_is_recorded_although_a_node_does_not_respond() {
    for defects in [
        &[][..],
        &[NodeDefect::Degraded(
            trialnet_testkit::Request::Signers,
            trialnet_testkit::Degradation::Hangs,
        )],
    ] {
        let blocks = signatures(&Box::pin(run_signed(outage(), defects)).await);
        assert!(blocks.windows(2).all(|pair| pair[0].0 + 1 == pair[1].0), "{blocks:?}");
        assert!(blocks[10].1 && !blocks[35].1, "{blocks:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_validator_that_only_follows_is_not_a_signer() {
    let blocks = signatures(&Box::pin(run_signed(outage(), &[NodeDefect::NeverSigns])).await);
    assert!(
        blocks.len() > 30 && blocks.iter().all(|(_, signed)| !signed),
        "{blocks:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn signers_are_followed_only_if_they_are_shown() {
    let follows = |ended: EndedRun| {
        ended
            .records
            .iter()
            .any(|one| matches!(one.record, Record::ParticipationFollowed { .. }))
    };
    assert!(follows(Box::pin(run_signed(outage(), &[])).await));
    assert!(!follows(run(outage(), Tamper::None).await));
    assert!(follows(Box::pin(run_signed(plan(vec![("", progress(3))]), &[])).await));
}

/// Returns [`outage`] with three validators, of which `validator-0` has a second node.
fn failover() -> Plan {
    let mut plan = outage();
    let standby = &mut plan.network.nodes[3];
    (standby.role, standby.power) = (Role::Full, 0);
    plan.network.signs_for = [("validator-3".into(), "validator-0".into())].into();
    plan
}

#[tokio::test(start_paused = true)]
async fn a_validator_keeps_signing_through_its_second_node() {
    let ended = Box::pin(run_signed(failover(), &[])).await;
    ended.assert_verdict(Verdict::Passed);
    assert!(signatures(&ended).iter().all(|(_, signed)| *signed));
}

#[tokio::test(start_paused = true)]
async fn a_halt_is_a_failure_while_a_second_node_is_online() {
    let ended = run_with(failover(), Tamper::None, |memory, _, _| memory.make_fragile()).await;
    ended.assert_verdict(Verdict::LivenessFailed);
}
