//! The finding code and the description of each condition.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::load::LoadGoal;
use trialnet_model::{Condition, Expect};

use crate::expect::metrics::Comparison;
use crate::expect::series;

/// Returns the finding code to use if this condition is not met, and a description of the condition.
pub(crate) fn define(condition: &Condition) -> (FindingCode, String) {
    match condition {
        Condition::Progress { blocks } => (FindingCode::ExpectProgress, format!("{blocks} more blocks")),
        Condition::Finality(finality) => (FindingCode::ExpectFinality, finality.to_string()),
        Condition::Halt { of } => (FindingCode::ExpectHalt, format!("no new blocks during \"{of}\"")),
        Condition::Recovery { of } => (FindingCode::ExpectRecovery, format!("recovery from \"{of}\"")),
        Condition::Log(pattern) => (FindingCode::ExpectLog, format!("a log line with \"{pattern}\"")),
        Condition::Response(query, test) => (FindingCode::ExpectRpc, format!("{query} {test}")),
        Condition::ServiceResponse(service, query, test) => {
            (FindingCode::ExpectRpc, format!("{query} {test} through {service}"))
        }
        Condition::Series(condition) => (series::finding_code(condition), condition.to_string()),
        Condition::Tx { of } => (
            FindingCode::ExpectTx,
            format!("transaction \"{of}\" committed on every node"),
        ),
        Condition::Evidence { against } => (
            FindingCode::ExpectEvidence,
            format!("evidence against {}", against.join(", ")),
        ),
        Condition::Load { goal, .. } => define_goal(*goal),
        Condition::Packet { of, state } => (
            FindingCode::ExpectPacket,
            format!("the packet of \"{of}\" is {}", state.as_str()),
        ),
        Condition::Balances => (
            FindingCode::ExpectBalances,
            "balances sum to the total supply on every node".into(),
        ),
        Condition::Height(_)
        | Condition::Version(_)
        | Condition::Validators { .. }
        | Condition::Restarts(_)
        | Condition::Reorg(_) => {
            let comparison = Comparison::of(condition).expect("these conditions are comparisons");
            (comparison.metric.code, comparison.describe())
        }
    }
}

/// Like [`define`], for the goal of a load.
pub(super) fn define_goal(goal: LoadGoal) -> (FindingCode, String) {
    let code = match goal {
        LoadGoal::Throughput(_) => FindingCode::ExpectThroughput,
        LoadGoal::Latency(..) => FindingCode::ExpectLatency,
        LoadGoal::Committed(_) => FindingCode::ExpectCommitted,
    };
    (code, goal.to_string())
}

/// Describes the condition of an expectation.
pub(crate) fn describe_condition(expect: &Expect) -> String {
    define(&expect.condition).1
}
