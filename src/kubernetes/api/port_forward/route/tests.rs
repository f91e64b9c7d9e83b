//! Requests to a node that closes each connection, through port-forwards that are simulated in virtual time.

use std::sync::atomic::{AtomicUsize, Ordering};

use kube::Api;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, sleep_until};
use trialnet_model::Ms;
use trialnet_rpc::Client;
use trialnet_testutil::step_clock;

use super::super::tests::running_pod;
use super::super::{PortForward, listen};
use super::*;
use crate::mock::server;

const TIMEOUT: Ms = Ms::secs(2);

/// A pod behind a cluster whose port-forwards are slow.
struct Cluster {
    forward: PortForward,
    /// The number of port-forwards that were opened.
    opened: Arc<AtomicUsize>,
    /// The time before which the cluster opens no port-forward and passes no data on.
    stalled_until: Arc<Mutex<Instant>>,
    /// Cancelling this token breaks the open port-forwards.
    connected: Arc<Mutex<CancellationToken>>,
}

/// Starts a node that answers `GET /MILLISECONDS` after that time, and closes the connection. Returns its port.
async fn start_node() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let respond = async |mut stream: TcpStream| {
        let mut request = [0; 1024];
        let length = stream.read(&mut request).await.ok()?;
        let path = str::from_utf8(&request[..length]).ok()?.split(' ').nth(1)?;
        sleep(Ms(path[1..].parse().ok()?).duration()).await;
        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\ntrue";
        stream.write_all(response).await.ok()
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream));
        }
    });
    port
}

async fn wait_out(stalled_until: &Mutex<Instant>) {
    let end = *lock(stalled_until);
    sleep_until(end).await;
}

async fn pass_on(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, stalled_until: &Mutex<Instant>) {
    let mut buffer = vec![0; 4096];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        wait_out(stalled_until).await;
        drop(to.write_all(&buffer[..length]).await);
    }
    drop(to.shutdown().await);
}

impl Cluster {
    async fn start(has_supervisor: bool, open_time: Ms) -> Self {
        let supervisor = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tunnel_port = has_supervisor.then_some(supervisor.local_addr().unwrap().port());
        tokio::spawn(trialnet_agent::net::tunnel::serve(supervisor));
        let target = Target {
            pods: Api::namespaced(server(|_| running_pod()).0, "n"),
            pod: "a-0".to_owned(),
            port: start_node().await,
        };
        let (opened, connected) = (
            Arc::<AtomicUsize>::default(),
            Arc::<Mutex<CancellationToken>>::default(),
        );
        let stalled_until = Arc::new(Mutex::new(Instant::now()));
        let shared = (opened.clone(), stalled_until.clone(), connected.clone());
        let mut route = Route::new(
            move || target.clone(),
            tunnel_port,
            trialnet_model::PORT_FORWARD_TIMEOUT,
        );
        route.forward = Box::new(move |target| {
            let (opened, stalled_until, connected) = shared.clone();
            Box::pin(async move {
                sleep(open_time.duration()).await;
                wait_out(&stalled_until).await;
                opened.fetch_add(1, Ordering::Relaxed);
                if target.port == CLOSED_PORT {
                    return Ok(Box::new(tokio::io::empty()) as Box<dyn ByteStream>);
                }
                let pod = TcpStream::connect(("127.0.0.1", target.port)).await.unwrap();
                pod.set_nodelay(true).unwrap();
                let (near, far) = tokio::io::duplex(4096);
                let ((from_host, to_host), (from_pod, to_pod)) = (tokio::io::split(far), pod.into_split());
                let connected = lock(&connected).clone();
                tokio::spawn(connected.run_until_cancelled_owned(async move {
                    let up = pass_on(from_host, to_pod, &stalled_until);
                    tokio::join!(up, pass_on(from_pod, to_host, &stalled_until))
                }));
                Ok(Box::new(near) as Box<dyn ByteStream>)
            })
        });
        Self {
            forward: listen(route).unwrap(),
            opened,
            stalled_until,
            connected,
        }
    }

    /// Sends a request for which the node needs `node_time`.
    async fn request(&self, node_time: Ms) -> Result<bool, RpcFailure> {
        let connection = Client::default().connect(self.forward.endpoint(), TIMEOUT);
        let response = connection.get_json(&node_time.0.to_string()).await;
        response.map_err(|error| error.to_failure().0)
    }

    /// Like [`Self::request`], but the cluster stalls for `duration` while the node has the request.
    async fn request_during_stall(&self, duration: Ms) -> Result<bool, RpcFailure> {
        let stall = async {
            sleep(Ms(500).duration()).await;
            *lock(&self.stalled_until) = Instant::now() + duration.duration();
        };
        tokio::join!(self.request(Ms(1000)), stall).0
    }
}

#[tokio::test(start_paused = true)]
async fn all_connections_share_one_port_forward_until_it_breaks() {
    step_clock();
    let cluster = Cluster::start(true, Ms(900)).await;
    for opened in 1..=2 {
        for _ in 0..3 {
            let responses = join_all((0..10).map(|_| cluster.request(Ms(0)))).await;
            assert_eq!(responses, [Ok(true); 10]);
        }
        assert_eq!(cluster.opened.load(Ordering::Relaxed), opened);
        std::mem::take(&mut *lock(&cluster.connected)).cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn the_node_gets_its_whole_timeout_after_a_slow_open_and_no_more() {
    step_clock();
    let request = async |has_supervisor| {
        let cluster = Cluster::start(has_supervisor, Ms(2500)).await;
        assert_eq!(cluster.request(Ms(1700)).await, Ok(true));
        assert_eq!(cluster.request(Ms::secs(3600)).await, Err(RpcFailure::Timeout));
    };
    tokio::join!(request(true), request(false));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_port_forward_is_not_a_hang() {
    step_clock();
    let stall = async |has_supervisor| {
        let cluster = Cluster::start(has_supervisor, Ms(0)).await;
        assert_eq!(cluster.request_during_stall(Ms::secs(5)).await, Ok(true));
        let response = cluster.request_during_stall(Ms::secs(3600)).await;
        assert_eq!(response, Err(RpcFailure::Opening));
    };
    tokio::join!(stall(true), stall(false));
}
