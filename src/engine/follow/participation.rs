//! Records who proposed and signed each block, so that the judge can tell a validator that takes part in consensus from
//! one that only follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools as _;
use trialnet_model::record::Record;
use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::{Participants, Rpc};

use super::blocks::BlockFollower;
use crate::network::Network;
use crate::prepare::validators;

/// The most blocks whose participants may be unread. Older blocks are skipped.
const MAX_BACKLOG: u64 = 32;
/// How long a node has to return the participants before the next node is asked as well.
const HEDGE_DELAY: Ms = Ms(200);

/// Starts recording the participants of new blocks, if the chain shows them and the nodes' keys are known.
pub(crate) fn start_following_participation(network: &Arc<Network>) {
    let plan = &network.plan;
    let proposers = network.rpc.values().all(|rpc| rpc.shows(BuiltinSeries::Proposed));
    let signers = network.rpc.values().all(|rpc| rpc.shows(BuiltinSeries::Signed));
    if !proposers && !signers {
        return;
    }
    let names = validators(plan, network.chain, &network.prepared.rendered.keys);
    let mut voting = plan.network.nodes.iter().filter(|node| plan.ever_validates(node));
    if !names.is_empty() && voting.all(|node| names.values().contains(&node.name)) {
        network
            .engine
            .record(Record::ParticipationFollowed { proposers, signers });
        network.spawn(follow_participation(Arc::clone(network), names));
    }
}

/// Records the participants of each block once the next block exists. `names` holds the nodes by validator address.
async fn follow_participation(network: Arc<Network>, names: BTreeMap<String, NodeName>) {
    let mut follower = BlockFollower::start(&network, HEDGE_DELAY).await;
    while let Some(blocks) = follower.next().await {
        let oldest = network.quorum_height().await.saturating_sub(MAX_BACKLOG);
        for height in oldest.max(blocks.heights.start() - 1)..*blocks.heights.end() {
            let Some(participants) = read_participants(&network, &mut follower, height).await else {
                continue;
            };
            let signers = participants.signers.iter().filter_map(|address| names.get(address));
            network.engine.record(Record::Participation {
                height,
                proposer: participants.proposer.and_then(|address| names.get(&address).cloned()),
                round: participants.round,
                signers: signers.sorted().dedup().cloned().collect(),
            });
        }
    }
}

/// Returns the participants of the block at `height`; `None` if no node reports them.
async fn read_participants(network: &Network, follower: &mut BlockFollower, height: u64) -> Option<Participants> {
    let request = |rpc: Rpc| async move { rpc.participants(height).await };
    loop {
        // Only the newest block is retried, so that a pruned block does not hold up the later ones.
        let is_newest = network.quorum_height().await <= height + 1;
        match follower.read(height + 1, request).await {
            Err(_) if is_newest => tokio::time::sleep(network.plan.network.block_time.duration()).await,
            result => return result.ok(),
        }
    }
}
