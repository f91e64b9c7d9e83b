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
        let own = links
            .iter()
            .filter(|link| self.node(&link.from).is_ok() && self.node(&link.to).is_ok_and(|to| to.spec.started));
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
        let mut by_dialer: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for &link in links {
            if let Some(&listener) = listeners.get(&link.to)
                && let Some(addresses) = self.pods.addresses.nodes.get(&link.to)
                && let Some(&port) = addresses.ports.get(&link.port)
            {
                let host = addresses.host.clone();
                let peer = Peer { listener, host, port };
                by_dialer.entry(&link.from).or_default().push((link, peer));
            }
        }
        let results = join_all(by_dialer.into_iter().map(|(from, own)| async move {
            let (links, peers): (Vec<_>, Vec<_>) = own.into_iter().unzip();
            let supervisor = self.node(from).ok()?.first();
            let causes: Vec<Option<String>> = supervisor.request(SupervisorRequest::TestPeers(peers)).await.ok()?;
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
    let mut outgoing = BTreeMap::new();
    let mut incoming = BTreeMap::new();
    let mut sampled = Vec::new();
    for &link in links {
        let from = outgoing.entry(&link.from).or_insert(0);
        let to = incoming.entry(&link.to).or_insert(0);
        if *from < PEERS_PER_NODE || *to < PEERS_PER_NODE {
            sampled.push(link);
        }
        *from += 1;
        *to += 1;
    }
    sampled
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
