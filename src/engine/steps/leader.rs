//! Resolves `pick = "leader"` to the current proposer.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Fault, LEADER_TIMEOUT, Ms, NodeName, Targets};
use trialnet_rpc::{Leader, RpcError};

use super::membership::ValidatorSet;
use crate::network::Network;
use crate::prepare::validators;
use crate::probe::poll_until;

/// The timeout for querying a node for the proposer; short, because the proposer changes quickly.
const PROPOSER_TIMEOUT: Ms = Ms(500);

/// The reason why a fault with `pick = "leader"` cannot target the current block proposer.
#[derive(Debug, thiserror::Error)]
enum LeaderError {
    #[error("no node reported the proposer in time")]
    Unknown,
    #[error(transparent)]
    Rpc(RpcError),
    #[error("the proposer is {0}, which is not one of the nodes that the fault selects ({1})")]
    NotEligible(NodeName, String),
}

/// Returns a fault's targets. With `pick = "leader"`, waits until one of the nodes that the fault selects is the
/// block proposer, and returns that node.
pub(super) async fn resolve_targets(
    network: &Network,
    validator_set: &ValidatorSet,
    fault: &Fault,
) -> Result<Vec<NodeName>, InfraError> {
    let Targets::Leader { among } = &fault.targets else {
        return Ok(fault.targets.nodes().to_vec());
    };
    let names = validators(&network.plan, network.chain, &validator_set.keys());
    let leader = poll_until(LEADER_TIMEOUT, || async {
        let address = proposer(network).await?;
        let leader = names.get(&address.to_uppercase()).cloned().unwrap_or(address.into());
        if !among.contains(&leader) {
            return Err(LeaderError::NotEligible(leader, among.join(", ")));
        }
        Ok(vec![leader])
    });
    leader.await.context(
        InfraCode::FaultFailed,
        format!("cannot choose a target for {:?}", fault.id),
    )
}

/// Returns the address of the current proposer, as the nodes report it.
async fn proposer(network: &Network) -> Result<String, LeaderError> {
    let mut responses = FuturesUnordered::new();
    for rpc in network.rpc.values() {
        responses.push(async move { tokio::time::timeout(PROPOSER_TIMEOUT.duration(), rpc.leader()).await });
    }
    let mut reports = Vec::new();
    let mut error = LeaderError::Unknown;
    while let Some(response) = responses.next().await {
        match response {
            Ok(Ok(leader)) => reports.push(leader),
            Ok(Err(failure)) => error = LeaderError::Rpc(failure),
            Err(_late) => {}
        }
        // A majority makes the remaining responses unnecessary.
        if agreed_proposer(&reports).is_some_and(|(_, votes)| 2 * votes > network.permanent_clients().count()) {
            break;
        }
    }
    let (leader, _) = agreed_proposer(&reports).ok_or(error)?;
    Ok(leader.address.clone())
}

/// Returns the most recent proposer that at least two nodes report, and the number of nodes that report it. This
/// ignores a single node that is partitioned, lags or lies. If no two nodes agree, the most recent report wins.
fn agreed_proposer(reports: &[Leader]) -> Option<(&Leader, usize)> {
    reports
        .iter()
        .map(|leader| (leader, reports.iter().filter(|other| *other == leader).count()))
        .max_by_key(|(leader, votes)| (*votes > 1, leader.height, leader.round))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_or_lying_nodes_do_not_decide_the_proposer() {
        let report = |height, round, address: &str| Leader {
            height,
            round,
            address: address.to_owned(),
        };
        let majority =
            |reports: &[Leader]| agreed_proposer(reports).map(|(leader, votes)| (leader.address.clone(), votes));
        let old = report(5, 3, "OLD");
        let now = report(90, 0, "NOW");
        assert_eq!(majority(&[]), None);
        assert_eq!(
            majority(&[old.clone(), now.clone(), now.clone()]),
            Some(("NOW".to_owned(), 2))
        );
        // Two nodes were cut off together, and the others are moving to the next height.
        let next = report(91, 0, "NEXT");
        let split = [old.clone(), old.clone(), now.clone(), next.clone(), next, now.clone()];
        assert_eq!(majority(&split), Some(("NEXT".to_owned(), 2)));
        assert_eq!(
            majority(&[report(u64::MAX, 0, "LIAR"), now.clone(), now.clone()]),
            Some(("NOW".to_owned(), 2))
        );
        assert_eq!(majority(&[old, now]), Some(("NOW".to_owned(), 1)));
    }
}
