//! The listeners at the addresses that local nodes advertise.
//!
//! Many nodes dial the same advertised address, but each has its own link to the dialed node. The listener looks up
//! which node owns the other end of a connection, and forwards the connection to the proxy of that node's link. Pods
//! need no such listener, because each pod has its own loopback interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::NodeName;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_tasks as tasks;

use super::{LinkDef, Links, connect, listen, serve};
use crate::net::socket_owners::{Dialer, identify_dialer};

/// Receives the description of a connection that a listener has refused.
pub(crate) type OnRefusal = Arc<dyn Fn(String) + Send + Sync>;

/// The listener at the address that a node advertises for one port.
struct Listener {
    address: SocketAddr,
    /// The node that advertises the address.
    owner: NodeName,
    /// By dialing node: the address to forward its connections to, and the source IP to use.
    routes: BTreeMap<NodeName, (SocketAddr, Option<IpAddr>)>,
    run: String,
    on_refusal: OnRefusal,
}

impl Links {
    /// Opens the proxies of the links, and listens at their advertised addresses for the nodes of the run `run`. A link
    /// from a node to itself has no proxy.
    pub(crate) fn open_local(
        &mut self,
        defs: Vec<LinkDef>,
        run: &str,
        on_refusal: &OnRefusal,
    ) -> Result<(), InfraError> {
        let mut listeners = BTreeMap::new();
        for def in defs {
            let is_to_self = def.link.from == def.link.to;
            if let Some(address) = def.advertised {
                let listener = listeners.entry(address).or_insert_with(|| Listener {
                    address,
                    owner: def.link.to.clone(),
                    routes: BTreeMap::new(),
                    run: run.to_owned(),
                    on_refusal: Arc::clone(on_refusal),
                });
                let route = if is_to_self {
                    (def.target, def.source)
                } else {
                    (def.listen, None)
                };
                listener.routes.insert(def.link.from.clone(), route);
            }
            if !is_to_self {
                self.open(def)?;
            }
        }
        let _entered = self.runtime.enter();
        for (address, listener) in listeners {
            let failure = format!("cannot listen on the advertised address {address}");
            let socket = listen(address).context(InfraCode::Address, failure)?;
            let listener = Arc::new(listener);
            let task = tasks::spawn(serve(socket, move |client| Arc::clone(&listener).forward(client)));
            self.advertised.push(AbortOnDropHandle::new(task));
        }
        Ok(())
    }
}

impl Listener {
    /// Forwards a connection to the link's own proxy, so that the link's faults and probes cover it.
    async fn forward(self: Arc<Self>, (mut client, from): (TcpStream, SocketAddr)) {
        let forwarded = async {
            let route = tasks::spawn_blocking(move || self.find_route(from));
            let (address, source) = route.await.ok()??;
            let mut proxy = connect(address, source).await.ok()?;
            client.set_nodelay(true).ok()?;
            tokio::io::copy_bidirectional(&mut client, &mut proxy).await.ok()
        };
        if forwarded.await.is_none() {
            // Reset the connection: the link's proxy did so too, or the client has no link.
            drop(client.set_zero_linger());
        }
    }

    /// Returns the route of the connection from `client`, or reports why it has none. Blocks.
    fn find_route(&self, client: SocketAddr) -> Option<(SocketAddr, Option<IpAddr>)> {
        let Self { address, owner, .. } = self;
        let (dialer, reason) = match identify_dialer(&self.run, client, *address)? {
            Dialer::Node(node) if let Some(route) = self.routes.get(&node) => return Some(*route),
            Dialer::Node(node) => (node.into(), format!("it is not a peer of {owner}")),
            Dialer::Other => (
                "a process outside the nodes".to_owned(),
                "only a node and its peers can use that address; a client needs the node's `host`".to_owned(),
            ),
        };
        (self.on_refusal)(format!(
            "trialnet refused a connection from {dialer} to {address}, the advertised address of {owner}: {reason}"
        ));
        None
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;
    use tokio::process::Command;
    use tokio::runtime::Handle;
    use trialnet_model::fault::link::LinkId;
    use trialnet_testutil::reserve_port;

    use super::*;
    use trialnet_host::{COMMAND_VARIABLE, NODE_VARIABLE, RUN_VARIABLE};

    #[tokio::test]
    async fn a_connection_goes_to_the_proxy_of_the_node_that_opened_it() {
        let run = format!("advertised-{}", std::process::id());
        let (_reserved, listen) = reserve_port();
        let mut listeners = BTreeMap::new();
        for node in ["a", "b", "c"] {
            listeners.insert(NodeName::from(node), TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let reserved = [reserve_port(), reserve_port(), reserve_port()];
        let define = |((node, target), (_, proxy)): ((&NodeName, &TcpListener), &(_, SocketAddr))| LinkDef {
            link: LinkId {
                from: node.clone(),
                to: "c".into(),
                port: "p2p".to_owned(),
            },
            listen: *proxy,
            target: target.local_addr().unwrap(),
            advertised: Some(listen),
            source: None,
            throughput_probe: None,
        };
        let mut links = Links::new(Handle::current());
        let defs = listeners.iter().zip(&reserved).map(define).collect();
        let (sender, mut refusals) = tokio::sync::mpsc::unbounded_channel();
        let on_refusal: OnRefusal = Arc::new(move |text| sender.send(text).unwrap());
        links.open_local(defs, &run, &on_refusal).unwrap();

        let (ip, port) = (listen.ip(), listen.port());
        // A command in a node counts as that node, and `c` dials itself.
        for ((node, listener), variable) in listeners.iter().zip([NODE_VARIABLE, COMMAND_VARIABLE, NODE_VARIABLE]) {
            let script = format!("exec 3<>/dev/tcp/{ip}/{port}; printf {node} >&3; read <&3");
            let mut command = Command::new("bash");
            command.args(["-c", &script]).kill_on_drop(true);
            let _dialer = command
                .env(RUN_VARIABLE, &run)
                .env(variable, node.as_str())
                .spawn()
                .unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), node.as_bytes()[0]);
        }

        let from_no_node = async { TcpStream::connect(listen).await?.read_u8().await };
        assert_eq!(
            from_no_node.await.unwrap_err().kind(),
            std::io::ErrorKind::ConnectionReset
        );
        let refusal = refusals.recv().await.unwrap();
        assert!(refusal.contains("from a process outside the nodes"), "{refusal}");
    }
}
