//! Checks that the nodes' own traffic passes through the link proxies that inject a fault.
//!
//! The other link probes open their own connections, so they show only that the proxies apply the fault. Nodes that
//! find each other by peer discovery, or use UDP, bypass the proxies and escape the fault.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use trialnet_model::definition::Definition;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::record::traffic::{Bypass, Traffic, Transport};
use trialnet_model::{Fault, Ms, NodeName, Plan, SyncMode};

use super::FaultController;
use super::checks::probes_streams;
use super::desired::{DesiredNode, DesiredState, directions};
use super::state::{ActiveFault, State};
use crate::links::{all_links, connects};
use crate::probe::{ProbeFailure, Prober, VERIFY_TIMEOUT};

/// How long to wait for the nodes to connect through a link's proxy. A fault can be injected before they have
/// connected, or just after a restart.
const DIAL_TIMEOUT: Ms = Ms::secs(15);
const POLL_INTERVAL: Ms = Ms(200);

const PROBLEM: &str = "the nodes' traffic does not use the links of the fault";
/// The advice shown when the nodes' traffic bypasses the link proxies. Kept short, because findings are truncated.
const REMEDY: &str = "use `peer.dial.PORT`, not `rpc`, `ip` or `host`; turn off discovery, UDP and QUIC; or set \
    `link_faults = \"packets\"` on Kubernetes";

impl FaultController {
    /// Checks that each peer port of a chain definition responds to the link probes, if the plan has link faults.
    ///
    /// # Errors
    /// A port sends no data on any node, usually because it needs a `handshake`. Its links would always appear cut.
    pub(crate) async fn check_peer_ports(&self) -> Result<(), InfraError> {
        let mut impairments = self.plan.every_fault().flat_map(Fault::link_impairments);
        if self.plan.network.is_plain_adapter()
            || self.plan.has_packet_links()
            || impairments.all(|(_, impairment)| impairment.drops_packets())
        {
            return Ok(());
        }
        let live = self.update(|state| state.desired().live_links(all_links(&self.plan)));
        for port in &self.plan.network.peer_ports {
            let of_port = live.iter().filter(|link| link.port == *port);
            let links: Vec<_> = of_port.map(|link| (link.clone(), Ms(0))).collect();
            if let Err(failure) = self.prober.verify_open(&links, Ms(0), VERIFY_TIMEOUT).await {
                return Err(InfraError::new(InfraCode::FaultFailed, "cannot verify link faults").caused_by(failure));
            }
        }
        Ok(())
    }
}

/// A check that the nodes' own traffic passes through the proxies of a fault's links, and does not bypass them.
pub(super) struct RouteCheck {
    plan: Arc<Plan>,
    /// The nodes whose open sockets are inspected to find out how they connect to their peers.
    nodes: Vec<NodeName>,
    /// The pairs of nodes whose traffic would escape the fault if they connected directly instead of through a link
    /// proxy. Each pair is listed in both orders.
    exposed: BTreeSet<(NodeName, NodeName)>,
    /// The fault's links whose proxies should carry traffic: both nodes are running, and no other fault cuts the link.
    usable: Vec<LinkId>,
    targets: Vec<NodeName>,
}

impl RouteCheck {
    /// Returns the check that the nodes' traffic passes through the fault's link proxies; `None` if the fault does not
    /// rely on link proxies.
    pub(super) fn new(state: &State, fault: &ActiveFault) -> Option<Self> {
        let plan = &state.plan;
        if !fault.impact.acts_on_links() || plan.has_packet_links() {
            return None;
        }
        // On Kubernetes the node agent drops packets, whatever route those of a planned pair take.
        let proxied = fault.links(|impairment| !impairment.drops_packets() || probes_streams(plan));
        let mut exposed = BTreeSet::new();
        for (from, to) in directions(&proxied) {
            exposed.insert((from.clone(), to.clone()));
        }

        let (cuts, others): (Vec<_>, Vec<_>) = fault.impaired.iter().partition(|links| links.impairment.is_cut());
        let targets = fault.remaining_targets();
        let nodes: Vec<NodeName> = plan.network.nodes.iter().map(|node| node.name.clone()).collect();
        let links = all_links(plan);
        let planned = directions(&links);
        for (from, to) in itertools::iproduct!(&nodes, &nodes) {
            if from == to || planned.contains(&(from, to)) {
                continue;
            }
            let is_cut = cuts.iter().any(|cut| cut.set.contains(&fault.targets, from, to));
            // Delays and rates list only planned pairs.
            let is_degraded = !others.is_empty() && (targets.contains(from) || targets.contains(to));
            if (is_cut && fault.remains_between(from, to)) || is_degraded {
                exposed.insert((from.clone(), to.clone()));
            }
        }
        if exposed.is_empty() {
            return None;
        }

        let without = DesiredState::new(state, |other| other.id() != fault.id());
        let desired = state.desired();
        let mut usable = desired.live_links(proxied);
        usable.retain(|link| !without.is_cut(link));
        Some(Self {
            plan: Arc::clone(plan),
            nodes: desired.select(&nodes, DesiredNode::has_processes),
            exposed,
            usable,
            targets,
        })
    }

    /// Waits until the nodes' own traffic passes through the proxies of the fault's links.
    ///
    /// # Errors
    /// A node bypasses a proxy, the nodes do not connect within [`DIAL_TIMEOUT`], or their sockets cannot be read.
    pub(super) async fn wait_for_use(&self, prober: &Prober) -> Result<(), ProbeFailure> {
        let deadline = Instant::now() + DIAL_TIMEOUT.duration();
        loop {
            let failure = match prober.ops.links.probe_traffic(&self.nodes).await {
                Ok(Some(traffic)) => {
                    self.reject_bypass(&traffic)?;
                    let Some(links) = self.unused_links(&traffic) else {
                        return Ok(());
                    };
                    ProbeFailure::certain(format!(
                        "{PROBLEM}: no node connected to the proxy of {links} within {DIAL_TIMEOUT}; {REMEDY}"
                    ))
                }
                // The nodes of the built-in chains know only addresses that lead to the proxies.
                Ok(None) if self.plan.network.is_plain_adapter() => return Ok(()),
                Ok(None) => {
                    return Err(ProbeFailure::inconclusive(
                        "cannot tell whether the nodes use the link proxies: that needs Linux with socket diagnostics",
                    ));
                }
                Err(error) => error.into(),
            };
            if Instant::now() >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(POLL_INTERVAL.duration()).await;
        }
    }

    /// Checks once that no node bypasses the link proxies. A node may open a direct connection at any time.
    ///
    /// # Errors
    /// A node bypasses a link proxy. A failure to read the sockets is ignored.
    pub(super) async fn recheck(&self, prober: &Prober) -> Result<(), ProbeFailure> {
        match prober.ops.links.probe_traffic(&self.nodes).await {
            Ok(Some(traffic)) => self.reject_bypass(&traffic),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    fn reject_bypass(&self, traffic: &Traffic) -> Result<(), ProbeFailure> {
        let mut bypasses = traffic.bypasses.iter().filter(|bypass| self.is_relevant(bypass));
        let Some(bypass @ Bypass { to, address, .. }) = bypasses.next() else {
            return Ok(());
        };
        let mut ports = self.plan.network.definition.iter().flat_map(Definition::ports);
        let named = ports.find(|(_, port)| port.number == address.port());
        let address = named.map_or_else(|| address.to_string(), |(name, _)| format!("{address} (port `{name}`)"));
        let route = match (&bypass.from, &bypass.transport) {
            (Some(from), Transport::Tcp) => {
                format!("{from} is connected to {to} at {address}, bypassing the proxy of the link {from} -> {to}")
            }
            (Some(from), Transport::Udp) => {
                format!("{to} receives UDP at {address}, bypassing the proxy of the link {from} -> {to}")
            }
            (None, _) => format!("short-lived connections reach {to} at {address}, bypassing the proxies of its links"),
        };
        let more = describe_rest(bypasses.count());
        Err(ProbeFailure::certain(format!("{PROBLEM}: {route}{more}; {REMEDY}")))
    }

    fn is_relevant(&self, Bypass { from, to, .. }: &Bypass) -> bool {
        let Some(from) = from else {
            return self.exposed.iter().any(|(_, end)| end == to);
        };
        // State sync verifies its snapshot over the RPC of other nodes, which is not a link.
        let mut nodes = self.plan.network.nodes.iter();
        let syncs_state = nodes.any(|node| node.name == *from && node.sync == SyncMode::State);
        !syncs_state && self.exposed.contains(&(from.clone(), to.clone()))
    }

    /// Names the fault's links whose proxies should carry the nodes' traffic but do not; `None` if there are none.
    ///
    /// Not every pair of nodes has to connect, because a chain may limit its peers. But at least one of the fault's
    /// links must be in use, and each target must use some link proxy.
    fn unused_links(&self, traffic: &Traffic) -> Option<String> {
        let mut unused: Vec<&LinkId> = self.usable.iter().collect();
        let is_any_used = unused
            .iter()
            .any(|link| traffic.proxied.iter().any(|used| connects(used, &link.from, &link.to)));
        if is_any_used {
            // Only the links of targets without any traffic count.
            let mut idle = self.targets.clone();
            idle.retain(|node| {
                !traffic
                    .proxied
                    .iter()
                    .any(|link| link.from == *node || link.to == *node)
            });
            unused.retain(|link| idle.contains(&link.from) || idle.contains(&link.to));
        }
        let (LinkId { from, to, port }, rest) = unused.split_first()?;
        let more = describe_rest(rest.len());
        Some(format!("the link {from} -> {to} for the port `{port}`{more}"))
    }
}

/// Returns the message suffix " (and `count` more)", or an empty string if `count` is 0.
fn describe_rest(count: usize) -> String {
    match count {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    }
}
