//! UDP probes between pods, which measure packet loss and throughput. Supervisors or node agents send and count the
//! datagrams.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::de::DeserializeOwned;
use tokio::time::Instant;
use trialnet_agent::net::udp_probe::{DatagramCounts, ProbePorts, SendTimes, UdpProbe};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{PacketEvidence, ProbeBurst};
use trialnet_model::{Ms, NodeName, PacketAnomaly};
use trialnet_tasks::try_join_all;

/// Sends and counts UDP probe datagrams inside pods, through either their supervisors or the node agents.
pub(crate) trait UdpProber: Sync {
    /// Performs one step of a UDP probe (listen, send or read the counts) in a node's pod, and returns the reply.
    fn request<T: DeserializeOwned + Send>(
        &self,
        node: &NodeName,
        probe: UdpProbe,
    ) -> impl Future<Output = Result<T, InfraError>> + Send;

    /// Returns the IP address of a node's pod, if it has one.
    fn pod_ip(&self, node: &NodeName) -> Option<String>;
}

/// Opens the probe listeners in a node's pod. Returns the pod's address and their ports.
pub(crate) async fn listen(pods: &impl UdpProber, node: &NodeName) -> Result<(IpAddr, ProbePorts), InfraError> {
    let ports = pods.request(node, UdpProbe::Listen).await?;
    let Some(ip) = pods.pod_ip(node).and_then(|ip| ip.parse().ok()) else {
        return Err(InfraError::new(InfraCode::Io, "the node's pod has no IP address").on_node(node));
    };
    Ok((ip, ports))
}

/// Sends a `burst` of UDP datagrams for each (sender, receiver) pair of nodes, and returns how many arrived.
pub(crate) async fn probe(
    pods: &impl UdpProber,
    pairs: &[(NodeName, NodeName)],
    burst: ProbeBurst,
) -> Result<Vec<PacketEvidence>, InfraError> {
    let sources: BTreeSet<&NodeName> = pairs.iter().map(|(from, _)| from).collect();
    let targets: BTreeSet<&NodeName> = pairs.iter().map(|(_, to)| to).collect();
    let listeners = try_join_all(targets.iter().map(|to| listen(pods, to))).await?;
    let listeners = listeners
        .into_iter()
        .map(|(ip, ports)| SocketAddr::new(ip, ports.datagrams));
    let listeners: BTreeMap<&NodeName, SocketAddr> = targets.iter().copied().zip(listeners).collect();
    let started = Instant::now();
    let mut sending = Vec::new();
    for (sender, from) in (0..).zip(&sources) {
        let mine = pairs.iter().filter(|(by, _)| by == *from);
        let to = mine.filter_map(|(_, to)| listeners.get(to).copied()).collect();
        sending.push(pods.request::<SendTimes>(from, UdpProbe::Send { to, sender, burst }));
    }
    let times = try_join_all(sending).await?;
    let received = listeners
        .iter()
        .map(|(to, listener)| received_counts(pods, to, listener.port()));
    let received: BTreeMap<&NodeName, DatagramCounts> =
        listeners.keys().copied().zip(try_join_all(received).await?).collect();
    let elapsed = Ms::from(started.elapsed());
    let senders: BTreeMap<&NodeName, (u16, SendTimes)> = sources.into_iter().zip((0..).zip(times)).collect();
    let mut evidence = Vec::new();
    for (from, to) in pairs {
        let (sender, times) = senders[from];
        let counts = received[to].by_sender.get(&sender).copied().unwrap_or_default();
        let anomalies = [
            (PacketAnomaly::Duplicate, counts.duplicated),
            (PacketAnomaly::Reorder, counts.reordered),
            (PacketAnomaly::Corrupt, received[to].corrupted),
        ];
        evidence.push(PacketEvidence {
            from: from.clone(),
            to: to.clone(),
            sent: burst.count,
            received: counts.received,
            anomalies: anomalies.into(),
            took: times.burst,
            counted: elapsed.since(times.handshake),
        });
    }
    Ok(evidence)
}

async fn received_counts(pods: &impl UdpProber, node: &NodeName, port: u16) -> Result<DatagramCounts, InfraError> {
    let counts: DatagramCounts = pods.request(node, UdpProbe::ReadCounts(port)).await?;
    let overrun = counts.overrun;
    if overrun > 0 {
        let message = format!("cannot measure packet loss: {overrun} probe datagrams arrived too fast to be counted");
        return Err(InfraError::new(InfraCode::Prober, message).on_node(node));
    }
    Ok(counts)
}
