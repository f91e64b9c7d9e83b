//! Link faults that the node agents inject into packets: for attached pods, and with `link_faults = "packets"`.
//!
//! A cut drops all packets between two pods in both directions, and a delay queues them. Both act on any protocol and
//! on any route between the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::de::DeserializeOwned;
use trialnet_agent::net::udp_probe::UdpProbe;
use trialnet_agent::node_agent::protocol::{AgentRequest, ConnectionReport, OpenConnection};
use trialnet_backend::unsupported;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketShape};
use trialnet_model::fault::port::PortShape;
use trialnet_model::{Ms, NodeName};
use trialnet_tasks::try_join_all;

use crate::faults::agents::NodeAgents;
use crate::faults::udp_probe::{self, UdpProber};

/// Makes the node agents apply exactly these cuts and delays (`shapes`), and packet losses and rate limits (`packets`).
/// Fails if any is requested but `agents` is `None`.
pub(crate) async fn set_packet_rules(
    agents: Option<&NodeAgents>,
    shapes: &[LinkShape],
    packets: &[PacketShape],
) -> Result<(), InfraError> {
    // The rules cover all ports, and the links between two nodes have the same faults.
    let mut shapes = shapes.to_vec();
    shapes.dedup_by(|a, b| a.link.from == b.link.from && a.link.to == b.link.to);
    let mut losses = Vec::new();
    for LinkShape { link, .. } in shapes.iter().filter(|shape| shape.cut) {
        losses.push(total_loss(&link.from, &link.to));
        losses.push(total_loss(&link.to, &link.from));
    }
    losses.extend_from_slice(packets);
    let mut delayed = shapes;
    delayed.retain(|shape| shape.latency + shape.jitter > Ms(0));
    let Some(agents) = agents else {
        if losses.is_empty() && delayed.is_empty() {
            return Ok(());
        }
        return Err(unsupported("drop or delay packets without the node agents"));
    };
    agents
        .update(|desired| {
            desired.packets = losses;
            desired.delayed = delayed;
        })
        .await
}

fn total_loss(from: &NodeName, to: &NodeName) -> PacketShape {
    PacketShape {
        from: from.clone(),
        to: to.clone(),
        loss: 1.0,
        rate: None,
        anomalies: [].into(),
    }
}

impl NodeAgents {
    /// Makes the node agents apply exactly these faults on ports, by node and port number.
    pub(crate) async fn set_ports(&self, shapes: BTreeMap<(NodeName, u16), PortShape>) -> Result<(), InfraError> {
        self.update(|desired| desired.ports = shapes).await
    }

    /// Sends a request to the node agent that is responsible for a node's pod. `request` builds it from the pod's UID.
    async fn request_about<T: DeserializeOwned>(
        &self,
        node: &NodeName,
        request: impl FnOnce(String) -> AgentRequest,
    ) -> Result<T, InfraError> {
        let Some((host, pod)) = self.locate(node) else {
            let message = "cannot probe links: the node has no scheduled pod";
            return Err(InfraError::new(InfraCode::Io, message).on_node(node));
        };
        self.request(&host, &request(pod)).await
    }

    /// Probes each link with a TCP connection between its two pods, and counts the bytes on their open connections.
    pub(crate) async fn probe_links(
        &self,
        links: &[LinkId],
        options: &LinkProbeOptions,
    ) -> Result<Vec<LinkEvidence>, InfraError> {
        let dialed: BTreeSet<&NodeName> = links.iter().map(|link| &link.to).collect();
        let listening = try_join_all(dialed.iter().map(|node| udp_probe::listen(self, node))).await?;
        let listening = listening
            .into_iter()
            .map(|(ip, ports)| SocketAddr::new(ip, ports.connections));
        let listening: BTreeMap<&NodeName, SocketAddr> = dialed.into_iter().zip(listening).collect();
        let ends: BTreeSet<&NodeName> = links.iter().flat_map(|link| [&link.from, &link.to]).collect();
        let listening = &listening;
        let timeout = options.timeout;
        let reached = try_join_all(ends.iter().map(|node| async move {
            let own: Vec<&LinkId> = links.iter().filter(|link| link.from == **node).collect();
            let to = own.iter().map(|link| listening[&link.to]).collect();
            let request = self.request_about(node, |pod| AgentRequest::ProbeConnections { pod, to, timeout });
            let report: ConnectionReport = request.await?;
            let connect_times: BTreeMap<&NodeName, Option<Ms>> =
                own.into_iter().map(|link| &link.to).zip(report.connect_times).collect();
            Ok::<_, InfraError>((connect_times, report.loopback, report.open))
        }))
        .await?;
        let reached: BTreeMap<&NodeName, _> = ends.into_iter().zip(reached).collect();
        let mut evidence = Vec::new();
        for link in links {
            let (connect_times, loopback, open) = &reached[&link.from];
            let (_, _, accepted) = &reached[&link.to];
            evidence.push(LinkEvidence {
                link: link.clone(),
                first_byte: connect_times.get(&link.to).copied().flatten(),
                baseline: if options.baseline { *loopback } else { None },
                open: bytes_received(open.as_deref(), &self.addresses(&link.to)?),
                accepted: bytes_received(accepted.as_deref(), &self.addresses(&link.from)?),
            });
        }
        Ok(evidence)
    }
}

impl UdpProber for NodeAgents {
    async fn request<T: DeserializeOwned + Send>(&self, node: &NodeName, probe: UdpProbe) -> Result<T, InfraError> {
        self.request_about(node, |pod| AgentRequest::Udp { pod, probe }).await
    }

    fn pod_ip(&self, node: &NodeName) -> Option<String> {
        self.pod_of(node)?.ip
    }
}

/// Returns the number of bytes received on each `open` connection whose peer has one of the addresses in `from`.
///
/// The key is the connection's higher port number, because the lower one is usually a listening port that many
/// connections share.
fn bytes_received(open: Option<&[OpenConnection]>, from: &[Ipv4Addr]) -> Option<BTreeMap<u16, u64>> {
    let mut received = BTreeMap::new();
    for connection in open? {
        let OpenConnection { port, peer, .. } = connection;
        if from.iter().any(|address| peer.ip() == IpAddr::V4(*address)) {
            *received.entry(peer.port().max(*port)).or_default() += connection.received;
        }
    }
    Some(received)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_belong_to_the_node_at_the_other_end() {
        let open = |port, peer: &str, received| OpenConnection {
            port,
            peer: peer.parse().unwrap(),
            received,
        };
        let all = [
            open(40_000, "10.0.0.1:26656", 5),
            open(26_656, "10.0.0.1:50000", 7),
            open(26_656, "10.0.0.2:50001", 9),
        ];
        let of = |ip: &str| bytes_received(Some(&all), &[ip.parse().unwrap()]).unwrap();
        assert_eq!(of("10.0.0.1"), BTreeMap::from([(40_000, 5), (50_000, 7)]));
        assert_eq!(of("10.0.0.3"), BTreeMap::new());
        assert_eq!(bytes_received(None, &[]), None);
    }
}
