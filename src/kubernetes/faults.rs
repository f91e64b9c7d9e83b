//! Injects and probes faults, through the supervisors, the node agents and the cluster nodes.

pub(crate) mod agents;
pub(crate) mod api_outage;
pub mod capabilities;
pub mod control;
pub(crate) mod packet_links;
pub(crate) mod udp_probe;
