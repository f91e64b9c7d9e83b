//! The transactions that trialnet sends to a chain with `empty_blocks = false`.

use trialnet_model::definition::Definition;

use super::*;

/// Runs one step on a network in which the first `rejecting` nodes reject all transactions.
async fn run_rejecting(rejecting: usize, action: Action) -> EndedRun {
    let mut plan = plan(vec![("", action)]);
    plan.network.definition = Some(Definition {
        blocks_need_txs: true,
        queries: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
        ..trialnet_chains::chain_by_name("devnode").definition(&plan.network)
    });
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Begin { .. },
                ..
            })
        ) {
            (0..rejecting)
                .for_each(|index| memory.add_defect(&format!("validator-{index}").into(), NodeDefect::RejectsTxs));
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn one_accepting_node_gets_a_transaction_per_block_time_while_a_step_needs_blocks() {
    let progress = Action::Expect(trialnet_model::Expect {
        condition: trialnet_model::Condition::Progress { blocks: 40 },
        nodes: None,
        window: trialnet_model::Window::Within(Ms::secs(10)),
        any_node: false,
    });
    for (action, needs_blocks) in [(progress, true), (Action::Wait(Ms::secs(10)), false)] {
        let ended = run_rejecting(3, action).await;
        ended.assert_verdict(Verdict::Passed);
        let count = ended.memory.count_txs();
        assert_eq!(count >= 40, needs_blocks, "{count}");
    }
}

#[tokio::test(start_paused = true)]
async fn transactions_that_no_node_accepts_are_not_the_chains_failure() {
    let ended = run_rejecting(4, Action::Wait(Ms::secs(2))).await;
    ended.assert_verdict(Verdict::Infrastructure);
    let report = format!("{:?}", ended.finished.report);
    assert!(report.contains("insufficient funds"), "{report}");
}
