//! Injects and probes faults, through the supervisors, the node agents and the cluster nodes.

pub(crate) mod agents;
pub(crate) mod api_outage;
pub mod capabilities;
pub(crate) mod control;
pub(crate) mod kube_nodes;
pub(crate) mod packet_links;
pub(crate) mod udp_probe;

use std::time::Duration;

/// Timeout for a quick request to a supervisor or a node agent, including the time to connect.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for renewing the lease that keeps faults active, and the interval between renewals. A node agent's renewal
/// runs in the background, and may wait longer for a slow port-forward or response.
pub(crate) const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
