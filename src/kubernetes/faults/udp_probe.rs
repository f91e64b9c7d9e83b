//! UDP probes between pods, which measure packet loss and throughput. Supervisors or node agents send and count the
//! datagrams.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::{IpAddr, SocketAddr};

use futures::future::try_join_all;
use tokio::time::Instant;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::link::{PROBER, PacketEvidence, ProbeBurst};
use trialnet_model::{Ms, NodeName};

/// Sends and counts datagrams in pods.
pub(crate) trait UdpProber: Sync {
    /// Starts counting datagrams in a node's pod and returns the listening address.
    fn listen(&self, node: &str) -> impl Future<Output = Result<SocketAddr, InfraError>> + Send;

    /// Sends a probe burst from a node's pod, tagged with `sender`. Returns how long sending took.
    fn send(
        &self,
        node: &str,
        to: Vec<SocketAddr>,
        sender: u16,
        burst: ProbeBurst,
    ) -> impl Future<Output = Result<Ms, InfraError>> + Send;

    /// Returns how many datagrams arrived at a port of a node's pod, by sender, and how many the listener dropped.
    fn received(
        &self,
        node: &str,
        port: u16,
    ) -> impl Future<Output = Result<(BTreeMap<u16, u32>, u64), InfraError>> + Send;
}

/// Sends a probe burst for each pair of nodes and returns the packet counts.
pub(crate) async fn probe(
    pods: &impl UdpProber,
    pairs: &[(NodeName, NodeName)],
    burst: ProbeBurst,
) -> Result<Vec<PacketEvidence>, InfraError> {
    let sources: BTreeSet<&NodeName> = pairs.iter().map(|(from, _)| from).collect();
    let targets: BTreeSet<&NodeName> = pairs.iter().map(|(_, to)| to).collect();
    let listeners = try_join_all(targets.iter().map(|to| pods.listen(to))).await?;
    let listeners: BTreeMap<&NodeName, SocketAddr> = targets.iter().copied().zip(listeners).collect();
    let started = Instant::now();
    let mut sending = Vec::new();
    for (sender, from) in (0..).zip(&sources) {
        let mine = pairs.iter().filter(|(by, _)| by == *from);
        let to = mine.filter_map(|(_, to)| listeners.get(to).copied()).collect();
        sending.push(pods.send(from, to, sender, burst));
    }
    let took = try_join_all(sending).await?;
    let received = listeners
        .iter()
        .map(|(to, listener)| received_counts(pods, to, listener.port()));
    let received: BTreeMap<&NodeName, BTreeMap<u16, u32>> =
        listeners.keys().copied().zip(try_join_all(received).await?).collect();
    let counted = started.elapsed().into();
    let senders: BTreeMap<&NodeName, (u16, Ms)> = sources.into_iter().zip((0..).zip(took)).collect();
    let evidence = |(from, to): &(NodeName, NodeName)| PacketEvidence {
        from: from.clone(),
        to: to.clone(),
        sent: burst.count,
        received: received[to].get(&senders[from].0).copied().unwrap_or_default(),
        took: senders[from].1,
        counted,
    };
    Ok(pairs.iter().map(evidence).collect())
}

/// Returns the socket address of a port of a node's pod.
///
/// # Errors
/// If the pod has no IP address.
pub(crate) fn pod_address(node: &str, ip: Option<&str>, port: u16) -> Result<SocketAddr, InfraError> {
    match ip.map(str::parse::<IpAddr>) {
        Some(Ok(ip)) => Ok(SocketAddr::new(ip, port)),
        _ => Err(node_infra_error(
            "infra/io",
            node,
            "a pod with an IP address",
            format!("{ip:?}"),
        )),
    }
}

async fn received_counts(pods: &impl UdpProber, node: &str, port: u16) -> Result<BTreeMap<u16, u32>, InfraError> {
    match pods.received(node, port).await? {
        (counts, 0) => Ok(counts),
        (_, overrun) => Err(node_infra_error(
            PROBER,
            node,
            "every datagram that arrives is counted",
            format!("{overrun} arrived too fast to be counted"),
        )),
    }
}
