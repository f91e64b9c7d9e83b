//! The transactions that trialnet sends to a chain with `empty_blocks = false`.

use trialnet_model::definition::Definition;

use super::*;

/// Runs a network for two seconds, in which the first `rejecting` nodes reject all transactions.
async fn run_rejecting(rejecting: usize) -> EndedRun {
    let mut plan = plan(vec![("", Action::Wait(Ms::secs(2)))]);
    plan.network.definition = Some(Definition {
        blocks_need_txs: true,
        queries: trialnet_chain::BuiltinClient::Cometbft.into(),
        ..trialnet_chain::chain_by_name("devnode").definition(&plan.network)
    });
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Begin { .. },
                ..
            })
        ) {
            (0..rejecting).for_each(|index| memory.add_defect(&format!("validator-{index}"), NodeDefect::RejectsTxs));
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn one_accepting_node_gets_a_transaction_per_block_time() {
    let ended = run_rejecting(3).await;
    ended.assert_verdict(Verdict::Passed);
    assert!(ended.memory.count_txs() >= 40, "{}", ended.memory.count_txs());
}

#[tokio::test(start_paused = true)]
async fn transactions_that_no_node_accepts_are_not_the_chains_failure() {
    let ended = run_rejecting(4).await;
    ended.assert_verdict(Verdict::Infrastructure);
    let report = format!("{:?}", ended.finished.report);
    assert!(report.contains("insufficient funds"), "{report}");
}
