//! The listeners at the addresses that local nodes advertise.
//!
//! Many nodes dial the same advertised address, but each has its own link to the dialed node. The listener looks up
//! which node owns the other end of a connection, and forwards the connection to the proxy of that node's link. Pods
//! need no such listener, because each pod has its own loopback interface.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::NodeName;
use trialnet_model::error::{Context, InfraCode, InfraError};

use super::{LinkDef, Links, connect, listen, serve};
use crate::net::socket_owners::find_dialing_node;

/// The address of each proxy that leads to one port of a node, by dialing node.
type Proxies = BTreeMap<NodeName, SocketAddr>;

impl Links {
    /// Opens the proxies of the links, and listens at their advertised addresses for the nodes of the run `run`.
    pub(crate) fn open_local(&mut self, defs: Vec<LinkDef>, run: &str) -> Result<(), InfraError> {
        let mut listeners: BTreeMap<SocketAddr, Proxies> = BTreeMap::new();
        for def in defs {
            if let Some(address) = def.advertised {
                (listeners.entry(address).or_default()).insert(def.link.from.clone(), def.listen);
            }
            self.open(def)?;
        }
        let _entered = self.runtime.enter();
        for (address, proxies) in listeners {
            let failure = format!("cannot listen on the advertised address {address}");
            let (listener, run) = (listen(address).context(InfraCode::Address, failure)?, run.to_owned());
            let forward = move |client| forward_to_link(client, address, proxies.clone(), run.clone());
            let task = tokio::spawn(serve(listener, forward));
            self.advertised.push(AbortOnDropHandle::new(task));
        }
        Ok(())
    }
}

/// Forwards a connection to the link's own proxy, so that the link's faults and probes cover it.
async fn forward_to_link((mut client, from): (TcpStream, SocketAddr), to: SocketAddr, proxies: Proxies, run: String) {
    let forwarded = async {
        let dialer = tokio::task::spawn_blocking(move || find_dialing_node(&run, from, to));
        let mut proxy = connect(*proxies.get(&dialer.await.ok()??)?, None).await.ok()?;
        client.set_nodelay(true).ok()?;
        tokio::io::copy_bidirectional(&mut client, &mut proxy).await.ok()
    };
    if forwarded.await.is_none() {
        // Reset the connection: the link's proxy did so too, or the client has no link.
        drop(client.set_zero_linger());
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
    use crate::{NODE_VARIABLE, RUN_VARIABLE};

    #[tokio::test]
    async fn a_connection_goes_to_the_proxy_of_the_node_that_opened_it() {
        let run = format!("advertised-{}", std::process::id());
        let (_reserved, listen) = reserve_port();
        let mut listeners = BTreeMap::new();
        for node in ["a", "b"] {
            listeners.insert(node.to_owned(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let reserved = [reserve_port(), reserve_port()];
        let define = |((node, target), (_, proxy)): ((&String, &TcpListener), &(_, SocketAddr))| LinkDef {
            link: LinkId {
                from: node.clone(),
                to: "c".to_owned(),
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
        links.open_local(defs, &run).unwrap();

        let (ip, port) = (listen.ip(), listen.port());
        let script = format!("exec 3<>/dev/tcp/{ip}/{port}; printf ${NODE_VARIABLE} >&3; read <&3");
        for (node, listener) in &listeners {
            let mut command = Command::new("bash");
            command.args(["-c", &script]).kill_on_drop(true);
            let _dialer = command
                .env(RUN_VARIABLE, &run)
                .env(NODE_VARIABLE, node)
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
    }
}
