//! The listeners at the addresses that local nodes advertise.
//!
//! Many nodes dial the same advertised address, but each has its own link to the dialed node. The listener looks up
//! which node owns the other end of a connection, and forwards the connection to the proxy of that node's link. Pods
//! need no such listener, because each pod has its own loopback interface.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::NodeName;
use trialnet_model::error::{Context, InfraCode, InfraError};

use super::{Direction, Links, Route, Shape, listen, proxy_connection, serve};
use crate::ownership;

/// The address that a node advertises for one of its peer ports, and the links that lead to that port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvertisedDef {
    /// The advertised address.
    pub listen: SocketAddr,
    /// The address of each link's proxy, by dialing node. Connections from any other process are reset.
    pub proxies: BTreeMap<NodeName, SocketAddr>,
}

impl Links {
    /// Listens at an advertised address for connections from the nodes of the run with the ID `run`.
    pub(crate) fn open_advertised(&mut self, def: AdvertisedDef, run: &str) -> Result<(), InfraError> {
        let _entered = self.runtime.enter();
        let failure = format!("cannot listen on the advertised address {}", def.listen);
        let listener = listen(def.listen).context(InfraCode::Address, failure)?;
        let (def, run): (_, Arc<str>) = (Arc::new(def), run.into());
        let forward = move |client| forward_to_link(client, Arc::clone(&def), Arc::clone(&run));
        let task = tokio::spawn(serve(listener, forward));
        self.advertised.push(AbortOnDropHandle::new(task));
        Ok(())
    }
}

async fn forward_to_link((client, address): (TcpStream, SocketAddr), def: Arc<AdvertisedDef>, run: Arc<str>) {
    let server = def.listen;
    let dialer = tokio::task::spawn_blocking(move || ownership::find_dialing_node(&run, address, server)).await;
    let Some(proxy) = dialer.ok().flatten().and_then(|node| def.proxies.get(&node)) else {
        // In a pod, nothing listens at the address of a node that is not a peer.
        drop(client.set_zero_linger());
        return;
    };
    let route = Route {
        target: (proxy.ip().to_string(), proxy.port()),
        source: None,
        throughput_probe: None,
        reached: AtomicBool::new(true),
    };
    let directions = [false, true].map(|reverse| Direction {
        pacer: Arc::default(),
        reverse,
    });
    // The link's own proxy applies the faults, so that the probes of the link cover this connection too.
    let (_sender, no_faults) = watch::channel(Shape::default());
    proxy_connection((client, address), Arc::new(route), directions, no_faults).await;
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;
    use tokio::process::Command;
    use tokio::runtime::Handle;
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
        let proxies = (listeners.iter()).map(|(node, listener)| (node.clone(), listener.local_addr().unwrap()));
        let def = AdvertisedDef {
            listen,
            proxies: proxies.collect(),
        };
        let mut links = Links::new(Handle::current());
        links.open_advertised(def, &run).unwrap();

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
