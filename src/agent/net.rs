//! Forwards connections between nodes, injects link faults, and probes links and sockets.

pub mod client;
pub mod file_server;
pub mod gateway;
pub mod link_probe;
pub mod monitor;
#[cfg(target_os = "linux")]
pub(crate) mod netlink;
pub mod policy_probe;
pub mod proxy;
pub mod reachability;
pub mod relay;
pub mod socket_owners;
#[cfg(target_os = "linux")]
pub(crate) mod sockets;
pub mod tunnel;
pub mod udp_probe;
