//! Datagrams from pod to pod, whoever sends and counts them in the pods: what share of the packets is lost, and how many pass in a time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::{IpAddr, SocketAddr};

use futures::future::try_join_all;
use tokio::time::Instant;
use trialnet_model::error::{Trouble, node_trouble};
use trialnet_model::link::{PROBER, PacketEvidence, Volley};
use trialnet_model::{Ms, NodeName};

/// Sends and counts datagrams in pods.
pub(super) trait Datagrams: Sync {
    /// Has them counted in the pod of a node, and says where.
    fn listen(&self, node: &str) -> impl Future<Output = Result<SocketAddr, Trouble>> + Send;

    /// Has them sent from the pod of a node, with this number as the sender's; how long it took until all had left.
    fn send(
        &self,
        node: &str,
        to: Vec<SocketAddr>,
        sender: u16,
        volley: Volley,
    ) -> impl Future<Output = Result<Ms, Trouble>> + Send;

    /// How many came to a port of a node's pod, by sender; and how many more than could be counted.
    fn heard(&self, node: &str, port: u16) -> impl Future<Output = Result<(BTreeMap<u16, u32>, u64), Trouble>> + Send;
}

/// What can be seen of the packets from node to node.
pub(super) async fn probe(
    pods: &impl Datagrams,
    pairs: &[(NodeName, NodeName)],
    volley: Volley,
) -> Result<Vec<PacketEvidence>, Trouble> {
    let froms: BTreeSet<&NodeName> = pairs.iter().map(|(from, _)| from).collect();
    let tos: BTreeSet<&NodeName> = pairs.iter().map(|(_, to)| to).collect();
    let ears = try_join_all(tos.iter().map(|to| pods.listen(to))).await?;
    let ears: BTreeMap<&NodeName, SocketAddr> = tos.iter().copied().zip(ears).collect();
    let begun = Instant::now();
    let mut sending = Vec::new();
    for (sender, from) in (0..).zip(&froms) {
        let mine = pairs.iter().filter(|(by, _)| by == *from);
        let to = mine.filter_map(|(_, to)| ears.get(to).copied()).collect();
        sending.push(pods.send(from, to, sender, volley));
    }
    let took = try_join_all(sending).await?;
    let heard = ears.iter().map(|(to, ear)| all_heard(pods, to, ear.port()));
    let heard: BTreeMap<&NodeName, BTreeMap<u16, u32>> = ears.keys().copied().zip(try_join_all(heard).await?).collect();
    let counted = begun.elapsed().into();
    let senders: BTreeMap<&NodeName, (u16, Ms)> = froms.into_iter().zip((0..).zip(took)).collect();
    let evidence = |(from, to): &(NodeName, NodeName)| PacketEvidence {
        from: from.clone(),
        to: to.clone(),
        sent: volley.count,
        received: heard[to].get(&senders[from].0).copied().unwrap_or_default(),
        took: senders[from].1,
        counted,
    };
    Ok(pairs.iter().map(evidence).collect())
}

/// The address of a port of a node's pod.
///
/// # Errors
/// That the pod has none.
pub(super) fn at(node: &str, ip: Option<&str>, port: u16) -> Result<SocketAddr, Trouble> {
    match ip.map(str::parse::<IpAddr>) {
        Some(Ok(ip)) => Ok(SocketAddr::new(ip, port)),
        _ => Err(node_trouble(
            "infra/io",
            node,
            "a pod with an address",
            format!("{ip:?}"),
        )),
    }
}

async fn all_heard(pods: &impl Datagrams, node: &str, port: u16) -> Result<BTreeMap<u16, u32>, Trouble> {
    match pods.heard(node, port).await? {
        (counts, 0) => Ok(counts),
        (_, overrun) => Err(node_trouble(
            PROBER,
            node,
            "every datagram that arrives is counted",
            format!("{overrun} came faster than they could be"),
        )),
    }
}
