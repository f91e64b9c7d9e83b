//! Records who signed each block, so that the judge can tell a validator that votes from one that only follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use itertools::Itertools as _;
use trialnet_judge::Judge;
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName};

use crate::network::Network;
use crate::prepare::validators;

/// The most blocks whose signers may be unread. Older blocks are skipped.
const MAX_BACKLOG: u64 = 8;
/// How long a node has to return the signers before the next node is asked as well.
const HEDGE_DELAY: Ms = Ms(200);

/// Starts recording the signers of new blocks, if the chain shows them and a node may have to recover.
pub(crate) fn start_following_signers(network: &Arc<Network>) {
    let plan = &network.plan;
    if plan.every_fault().next().is_none() || !network.rpc.values().all(|rpc| rpc.shows_signers()) {
        return;
    }
    let names = validators(plan, network.chain, &network.prepared.rendered.keys);
    let mut voting = plan.network.nodes.iter().filter(|node| plan.ever_validates(node));
    if !names.is_empty() && voting.all(|node| names.values().contains(&node.name)) {
        network.engine.record(Record::SignersFollowed);
        network.spawn(follow_signers(Arc::clone(network), names));
    }
}

/// Records the signers of each block once the next block exists. `names` holds the nodes by validator address.
async fn follow_signers(network: Arc<Network>, names: BTreeMap<String, NodeName>) {
    let mut height = network.engine.query(|judge| judge.view().quorum_height()).await;
    let mut last_source = None;
    loop {
        let has_grown = move |judge: &Judge| Some(judge.view().quorum_height()).filter(|tip| *tip > height);
        let tip = network.engine.wait_for(has_grown).await;
        height = height.max(tip.saturating_sub(MAX_BACKLOG));
        if let Some((source, addresses)) = read_signers(&network, height, last_source.as_ref()).await {
            let known = addresses.iter().filter_map(|address| names.get(address));
            let validators = known.sorted().dedup().cloned().collect();
            network.engine.record(Record::Signers { height, validators });
            last_source = Some(source);
        } else if height + 1 == tip {
            // Only the newest block is retried, so that a pruned block does not hold up the later ones.
            tokio::time::sleep(network.plan.network.block_time.duration()).await;
            continue;
        }
        height += 1;
    }
}

/// Asks the nodes that are beyond `height` for its signers, starting with `preferred`. Returns the first answer
/// with its node, or `None` if every request fails.
async fn read_signers(network: &Network, height: u64, preferred: Option<&NodeName>) -> Option<(NodeName, Vec<String>)> {
    let mut nodes = network
        .clients_without_twins()
        .map(|(node, _)| node.clone())
        .collect_vec();
    nodes.sort_by_key(|node| Some(node) != preferred);
    let without_lagging = move |judge: &Judge| {
        nodes.retain(|node| judge.view().height(node) > Some(height));
        nodes
    };
    let mut unasked = network.engine.query(without_lagging).await.into_iter();
    let request = |node: NodeName| async move {
        let response = network.rpc[&node].signers(height).await;
        (node, response)
    };
    let mut pending = FuturesUnordered::new();
    loop {
        pending.extend(unasked.next().map(request));
        let Ok(finished) = tokio::time::timeout(HEDGE_DELAY.duration(), pending.next()).await else {
            continue;
        };
        match finished? {
            (node, Ok(addresses)) => return Some((node, addresses)),
            (node, Err(error)) => tracing::debug!("cannot read the signers of block {height} from {node}: {error}"),
        }
    }
}
