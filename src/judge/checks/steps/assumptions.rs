//! The findings for a network that contradicts what the scenario assumes: its voting powers, or the pace of a rollout.

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::record::RpcFailure;

use crate::draft::DraftFinding;
use crate::text::join_list;
use crate::view::View;
use crate::view::assumptions::{ExcessOutage, MIN_OVERLAP, PowerMismatch};

/// Returns the finding for a rollout that has taken too many nodes down at once.
pub(super) fn outage_draft(view: &View, outage: &ExcessOutage) -> DraftFinding {
    let ExcessOutage {
        limit, nodes, since, ..
    } = outage;
    let expected = format!("at most {limit} of the rollout's nodes are unavailable at the same time");
    let observed = format!(
        "{} did not respond for {}",
        join_list(view.nodes.names(nodes)),
        format_duration(outage.until.since(*since))
    );
    let draft = DraftFinding::new(FindingCode::ExpectMaxUnavailable, *since, expected, observed).in_step(outage.step);
    // On an overloaded host, the polls of a healthy node time out too.
    let streaks = nodes.iter().filter_map(|node| view.nodes[*node].polls().rpc_failure());
    let certainly_down = streaks.filter(|streak| streak.cause != RpcFailure::Timeout).count();
    if certainly_down <= *limit {
        return draft.after_timeout(MIN_OVERLAP);
    }
    draft
}

/// Returns the finding for voting powers under which the scenario's quorum analysis is not valid.
pub(super) fn mismatch_draft(view: &View, mismatch: &PowerMismatch) -> DraftFinding {
    let (code, expected, observed) = match mismatch {
        PowerMismatch::Jailed(nodes) => {
            let mut observed = format!(
                "the chain removed the voting power of {}",
                join_list(view.nodes.names(nodes))
            );
            if mismatch
                .node()
                .is_some_and(|node| view.exemptions().of_double_sign(node).is_some())
            {
                observed.push_str("; if it double-signed, declare that with `expect.evidence`");
            } else {
                observed.push_str(
                    "; if you mean to jail it, add the step `validators = { jailed = \"NODE\" }` after the fault",
                );
            }
            let expected = "validators keep their power unless a step changes it";
            (InfraCode::Jailed, expected.to_owned(), observed)
        }
        PowerMismatch::OtherValidators(number) => {
            let observed = format!(
                "the validator set in the nodes' `data` ({}) has none of the scenario's keys; convert the data with \
                 `data.convert`, or start from an export with `genesis.from` alone",
                trialnet_model::count(*number, "validator")
            );
            (InfraCode::SavedState, String::new(), observed)
        }
        PowerMismatch::OtherGenesis(_) => {
            let observed = "the pod runs another genesis than trialnet's: none of its validators has a key of the \
                            scenario; pass `group.nodes[i].files` or `genesis_url` to the pods. They may make their \
                            own genesis only if all groups have `deploy`, and no template reads these or `nodes`";
            (InfraCode::OtherChain, String::new(), observed.to_owned())
        }
        PowerMismatch::Attached { declared, observed, .. } => {
            let declared = join_list(declared.iter().map(u64::to_string));
            let observed = join_list(observed.iter().map(u64::to_string));
            let expected = format!("validators with the scenario's voting powers: {declared}");
            (InfraCode::AttachPowers, expected, format!("voting powers {observed}"))
        }
    };
    DraftFinding::new(code.into(), view.run.now(), expected, observed).on_node(mismatch.node())
}
