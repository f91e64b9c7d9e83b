//! Records who signed each block, so that the judge can tell a validator that votes from one that only follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools as _;
use trialnet_chain::rpc::Rpc;
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName};

use super::blocks::BlockFollower;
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
    let mut follower = BlockFollower::start(&network, HEDGE_DELAY).await;
    while let Some(blocks) = follower.next().await {
        let oldest = network.quorum_height().await.saturating_sub(MAX_BACKLOG);
        for height in oldest.max(blocks.heights.start() - 1)..*blocks.heights.end() {
            if let Some(addresses) = read_signers(&network, &mut follower, height).await {
                let known = addresses.iter().filter_map(|address| names.get(address));
                let validators = known.sorted().dedup().cloned().collect();
                network.engine.record(Record::Signers { height, validators });
            }
        }
    }
}

/// Returns the addresses of the signers of the block at `height`; `None` if no node reports them.
async fn read_signers(network: &Network, follower: &mut BlockFollower, height: u64) -> Option<Vec<String>> {
    let request = |rpc: Rpc| async move { rpc.signers(height).await };
    loop {
        // Only the newest block is retried, so that a pruned block does not hold up the later ones.
        let is_newest = network.quorum_height().await <= height + 1;
        match follower.read(height + 1, request).await {
            Err(_) if is_newest => tokio::time::sleep(network.plan.network.block_time.duration()).await,
            result => return result.ok(),
        }
    }
}
