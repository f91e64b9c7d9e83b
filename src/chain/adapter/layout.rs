//! The ports, volumes and components of a node.

use trialnet_model::definition::Component;
use trialnet_model::definition::spec::{Port, SOCKETS};

/// The volume that holds a node's home directory. Every node has it.
pub const HOME: &str = "home";
/// The name of the node's port that serves RPC requests.
pub const RPC: &str = "rpc";
/// The name of the node's port that its peers connect to.
pub const P2P: &str = "p2p";

/// The resources that a backend reserves for each node.
#[derive(Clone, Debug)]
pub struct NodeLayout {
    /// The ports that each node listens on. The observer polls [`RPC`], and peers connect to [`P2P`].
    pub ports: Vec<Port>,
    /// The names of the node's volumes, such as [`HOME`].
    pub volumes: Vec<String>,
    /// The names of the node's components (processes), in start order.
    pub components: Vec<String>,
}

impl NodeLayout {
    /// Returns the layout of a node or a service that has these components.
    pub(crate) fn of(components: &[Component]) -> Self {
        let ports = components.iter().flat_map(|component| {
            component.ports.iter().map(|(name, port)| Port {
                wildcard_bind: component.wildcard_bind,
                is_peer: port.peer,
                ..Port::new(name.clone(), port.number)
            })
        });
        let mut volumes = vec![HOME.to_owned()];
        if components.iter().any(|component| component.socket.is_some()) {
            volumes.push(SOCKETS.to_owned());
        }
        Self {
            ports: ports.collect(),
            volumes,
            components: components.iter().map(|component| component.name.clone()).collect(),
        }
    }
}
