//! Link faults of a deployed network: in the supervisors' proxies, or as packet rules of the node agents.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use itertools::Itertools as _;
use serde::de::DeserializeOwned;
use trialnet_agent::net::udp_probe::UdpProbe;
use trialnet_agent::supervise::protocol::{SocketReport, SupervisorRequest};
use trialnet_backend::{BoxFuture, LinkState, Links, unsupported};
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketEvidence, ProbeBurst};
use trialnet_model::record::traffic::{Bypass, Socket, Traffic, direct_routes};
use trialnet_model::{LinkFaults, NodeName};
use trialnet_tasks::try_join_all;

use super::network::Network;
use super::supervisor::Supervisor;
use crate::faults::packet_links::set_packet_rules;
use crate::faults::udp_probe::{self, UdpProber};
use crate::router::order_evidence;

impl Network {
    /// Sends each supervisor the faults among `shapes` that affect the links whose proxies it runs.
    async fn set_proxies(&self, shapes: &[LinkShape]) -> Result<(), InfraError> {
        let mut requests = Vec::new();
        for supervisor in self.supervisors() {
            let own = shapes
                .iter()
                .filter(|shape| supervisor.dials(&shape.link))
                .cloned()
                .collect_vec();
            if !own.is_empty() || !supervisor.control.shapes().is_empty() {
                requests.push(supervisor.set(SupervisorRequest::Shape(own)));
            }
        }
        try_join_all(requests).await.map(drop)
    }
}

/// Returns the routes on which the nodes' own `sockets` lead to a node in another cluster, instead of to a link proxy.
fn routes_to_relays(sockets: &BTreeMap<NodeName, Vec<Socket>>, relays: &BTreeMap<IpAddr, NodeName>) -> Vec<Bypass> {
    let mut routes = Vec::new();
    for (from, own) in sockets {
        for socket in own {
            if let Some(to) = relays.get(&socket.remote.ip()) {
                routes.push(Bypass {
                    from: Some(from.clone()),
                    to: to.clone(),
                    transport: socket.transport,
                    address: socket.remote,
                });
            }
        }
    }
    routes
}

/// Probes the `links` whose proxies run in `supervisor`, and ignores the others.
async fn probe_proxies(
    supervisor: &Supervisor,
    links: &[LinkId],
    options: LinkProbeOptions,
) -> Result<Vec<LinkEvidence>, InfraError> {
    let links = links
        .iter()
        .filter(|link| supervisor.dials(link))
        .cloned()
        .collect_vec();
    if links.is_empty() {
        return Ok(Vec::new());
    }
    supervisor.request(SupervisorRequest::Probe { links, options }).await
}

impl Links for Network {
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if self.link_faults == LinkFaults::Packets {
                return set_packet_rules(self.agents.get(), &state.shapes, &state.packets).await;
            }
            // Apply both even if one fails: an unreachable supervisor must not keep packet rules in force.
            let proxied = self.set_proxies(&state.shapes).await;
            proxied.and(set_packet_rules(self.agents.get(), &[], &state.packets).await)
        })
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move {
            if self.link_faults == LinkFaults::Packets {
                let Some(agents) = self.agents.get() else {
                    return Err(unsupported("probe links without the node agents"));
                };
                return agents.probe_links(links, &options).await;
            }
            let probes = self
                .supervisors()
                .into_iter()
                .map(|one| probe_proxies(one, links, options.clone()));
            order_evidence(links, try_join_all(probes).await?.into_iter().flatten())
        })
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move {
            // The pods of a deployed group and the relays have no supervisor.
            let needs_agents = self.link_faults == LinkFaults::Packets || !self.relays.is_empty();
            match self.agents.get() {
                Some(agents) if needs_agents => udp_probe::probe(agents, pairs, burst).await,
                _ => udp_probe::probe(self, pairs, burst).await,
            }
        })
    }

    fn probe_traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        Box::pin(async move {
            let mut running = self.supervisors();
            running.retain(|one| nodes.contains(&one.node) && one.is_running());
            let reports: Vec<Option<SocketReport>> =
                try_join_all(running.iter().map(|one| one.request(SupervisorRequest::Sockets))).await?;
            let mut proxied = BTreeSet::new();
            let mut sockets: BTreeMap<NodeName, Vec<Socket>> = BTreeMap::new();
            for (supervisor, report) in running.into_iter().zip(reports) {
                let Some(report) = report else { return Ok(None) };
                proxied.extend(report.proxied);
                sockets
                    .entry(supervisor.node.clone())
                    .or_default()
                    .extend(report.external);
            }
            let mut bypasses = direct_routes(&sockets);
            bypasses.extend(routes_to_relays(&sockets, &self.relays));
            Ok(Some(Traffic { proxied, bypasses }))
        })
    }
}

impl UdpProber for Network {
    async fn request<T: DeserializeOwned + Send>(&self, node: &NodeName, probe: UdpProbe) -> Result<T, InfraError> {
        self.node(node)?.first().request(SupervisorRequest::Udp(probe)).await
    }

    fn pod_ip(&self, node: &NodeName) -> Option<String> {
        self.pods.watcher.pod_of(node)?.ip
    }
}
