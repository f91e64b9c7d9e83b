//! Checks at the start of a run that the nodes' pods can reach each other, so that the chain is not blamed for a
//! NetworkPolicy.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use itertools::Itertools as _;
use tokio::time::Instant;
use trialnet_agent::net::reachability::Peer;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_model::Isolation;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_tasks::join_all;

use super::network::Network;
use crate::faults::udp_probe;
use crate::run::Environment;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How many of its peers each node tests, and by how many each node is tested at least.
const PEERS_PER_NODE: usize = 8;

impl Network {
    /// Waits until the pods at the ends of `links` can connect to each other. Skips the nodes without a supervisor,
    /// and the links to nodes that start later.
    ///
    /// # Errors
    /// `infra/pods-unreachable`, at the latest after half of the start timeout.
    pub(super) async fn wait_until_reachable(&self, env: &Environment, links: &[LinkId]) -> Result<(), InfraError> {
        // A policy engine and kube-proxy learn of a new pod with a delay.
        let limit = env.options.limit();
        let deadline = Instant::now() + limit.controller_delay().min(limit.duration() / 2);
        let _wait = env.api.waits().begin("testing that the pods can connect to each other");
        let is_started = |name| self.node(name).is_ok_and(|node| node.spec.started);
        let own = (links.iter()).filter(|link| self.node(&link.from).is_ok() && is_started(&link.to));
        let mut pending = sample(&own.unique_by(|link| (&link.from, &link.to)).collect_vec());
        loop {
            let blocked = self.find_blocked(&pending).await;
            let Some((link, cause)) = blocked.first() else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(unreachable_error(env, link, cause));
            }
            pending = blocked.into_iter().map(|(link, _)| link).collect();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the links that fail, each with the cause. A supervisor that does not respond is reported elsewhere.
    async fn find_blocked<'a>(&self, links: &[&'a LinkId]) -> Vec<(&'a LinkId, String)> {
        let dialed = links.iter().map(|link| &link.to).unique();
        let listening = join_all(dialed.map(|node| async move {
            let (ip, ports) = udp_probe::listen(self, node).await.ok()?;
            Some((node, SocketAddr::new(ip, ports.connections)))
        }));
        let listeners: BTreeMap<_, _> = listening.await.into_iter().flatten().collect();
        let with_peer = |&link: &&'a LinkId| {
            let addresses = self.pods.addresses.nodes.get(&link.to)?;
            let peer = Peer {
                listener: *listeners.get(&link.to)?,
                host: addresses.host.clone(),
                port: *addresses.ports.get(&link.port)?,
            };
            Some((&link.from, (link, peer)))
        };
        let by_dialer = links.iter().filter_map(with_peer).into_group_map();
        let results = join_all(by_dialer.into_iter().map(|(from, own)| async move {
            let (links, peers): (Vec<_>, Vec<_>) = own.into_iter().unzip();
            let request = self
                .node(from)
                .ok()?
                .first()
                .request(SupervisorRequest::TestPeers(peers));
            let causes: Vec<Option<String>> = request.await.ok()?;
            Some(links.into_iter().zip(causes))
        }));
        let results = results.await.into_iter().flatten().flatten();
        results
            .filter_map(|(link, cause)| Some((link, cause?)))
            .sorted()
            .collect()
    }
}

/// Returns the first [`PEERS_PER_NODE`] links from each node and to each node.
fn sample<'a>(links: &[&'a LinkId]) -> Vec<&'a LinkId> {
    let (mut outgoing, mut incoming) = (BTreeMap::new(), BTreeMap::new());
    let is_early = |link: &&'a LinkId| {
        let from = *outgoing.entry(&link.from).and_modify(|count| *count += 1).or_insert(1);
        let to = *incoming.entry(&link.to).and_modify(|count| *count += 1).or_insert(1);
        from.min(to) <= PEERS_PER_NODE
    };
    links.iter().copied().filter(is_early).collect()
}

fn unreachable_error(env: &Environment, link: &LinkId, cause: &str) -> InfraError {
    let message = format!(
        "{} cannot connect to {}, probably because of a NetworkPolicy: {cause}",
        link.from, link.to
    );
    let list = env.api.kubectl(None, "get networkpolicies -A");
    let help = match env.options.settings.isolation {
        Isolation::None => format!(
            "remove `isolation = \"none\"`, or allow DNS and the traffic between pods with the label {}; `{list}` \
             lists the policies",
            crate::objects::RUN
        ),
        _ => "the run's own policy allows this traffic: look for a cluster-wide policy, and add a DNS server outside \
              kube-system to `allow_egress`; on a slow cluster, raise `timeouts.start`"
            .to_owned(),
    };
    InfraError::new(InfraCode::PodsUnreachable, message).with_help(help)
}
