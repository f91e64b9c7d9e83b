//! Port-forwards, the pod watch and log collection against a real cluster: data transfer and error reporting.

mod log_collection;
mod pod_watch;

use std::assert_matches;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, Namespace, Node, Pod, ResourceQuota, Secret, ServiceAccount};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Client, Config, ResourceExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use trialnet_kubernetes::logs::Logs;
use trialnet_kubernetes::watch::{NamespaceView, PodWatcher, State};
use trialnet_kubernetes::{api, logs, port_forward};
use trialnet_model::record::RpcFailure;

use super::opt_in::{client_config, cluster, tool};
use crate::wait::wait_until;

/// Timeout for waits, long enough for a host that is busy with other tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Time within which a failure must be detected.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Image of the test pods: a static busybox.
const IMAGE: &str = "localhost/trialnet-test/busybox:1";

/// A namespace dedicated to one test.
#[derive(Clone)]
struct TestNamespace {
    client: Client,
    config: Config,
    name: String,
}

/// Runs a test in a new namespace, which is deleted afterwards even if the test fails.
async fn with_namespace<F: Future<Output = ()>>(purpose: &str, labels: Value, test: impl FnOnce(TestNamespace) -> F) {
    let (client, config) = prepare().await;
    let name = format!("trialnet-it-{purpose}-{:08x}", rand::random::<u32>());
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let manifest = serde_json::from_value(json!({ "metadata": { "name": name, "labels": labels } })).unwrap();
    namespaces.create(&PostParams::default(), &manifest).await.unwrap();
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), &name);
    wait_until("the service account", || async {
        accounts.get("default").await.map_err(|error| error.to_string())
    })
    .await;
    let namespace = TestNamespace {
        client: client.clone(),
        config,
        name: name.clone(),
    };
    let result = std::panic::AssertUnwindSafe(test(namespace)).catch_unwind().await;
    let pods: Api<Pod> = Api::namespaced(client, &name);
    drop(namespaces.delete(&name, &DeleteParams::default()).await);
    drop(
        pods.delete_collection(&DeleteParams::default().grace_period(0), &ListParams::default())
            .await,
    );
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
}

/// Connects to the test cluster and loads [`IMAGE`] onto all of its nodes.
async fn prepare() -> (Client, Config) {
    let api = cluster().await;
    let nodes = api.list::<Node>(None, "").await.unwrap();
    let nodes: Vec<String> = nodes.iter().map(|node| node.name_any()).collect();
    static LOADED: OnceLock<Result<(), String>> = OnceLock::new();
    LOADED.get_or_init(|| load_image(&nodes)).clone().unwrap();
    (api.client().clone(), client_config().await)
}

/// Builds the image from each kind node's own busybox and imports it there.
fn load_image(nodes: &[String]) -> Result<(), String> {
    let docker = |args: &[&str], input: &[u8]| {
        let mut child = tool("docker")
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("docker: {error}"))?;
        child
            .stdin
            .take()
            .unwrap()
            .write_all(input)
            .map_err(|error| format!("docker: {error}"))?;
        let output = child.wait_with_output().map_err(|error| format!("docker: {error}"))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        Err(format!("docker {args:?}: {}", String::from_utf8_lossy(&output.stderr)))
    };
    for node in nodes {
        let images = docker(&["exec", node, "ctr", "-n", "k8s.io", "images", "ls", "-q"], &[])?;
        if String::from_utf8_lossy(&images).lines().any(|image| image == IMAGE) {
            continue;
        }
        let busybox = docker(&["exec", node, "cat", "/bin/busybox"], &[])?;
        let archive = archive(&busybox);
        docker(
            &["exec", "-i", node, "ctr", "-n", "k8s.io", "images", "import", "-"],
            &archive,
        )?;
    }
    Ok(())
}

/// Returns an image in Docker's archive format.
fn archive(busybox: &[u8]) -> Vec<u8> {
    use sha2::Digest as _;
    let tar = |files: &[(&str, &[u8], u32)]| {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, content, mode) in files {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            header.set_mode(*mode);
            archive.append_data(&mut header, path, *content).unwrap();
        }
        archive.into_inner().unwrap()
    };
    let layer = tar(&[
        ("bin/sh", busybox, 0o755),
        ("bin/busybox", busybox, 0o755),
        ("data/none", b"", 0o666),
    ]);
    let config = json!({
        "architecture": "amd64", "os": "linux", "config": { "Env": ["PATH=/bin"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(sha2::Sha256::digest(&layer)))] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"] }]);
    tar(&[
        ("config.json", config.to_string().as_bytes(), 0o644),
        ("layer.tar", &layer, 0o644),
        ("manifest.json", manifest.to_string().as_bytes(), 0o644),
    ])
}

impl TestNamespace {
    fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.name)
    }

    async fn create<K>(&self, object: Value)
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>
            + Clone
            + std::fmt::Debug
            + serde::de::DeserializeOwned
            + serde::Serialize,
    {
        let object: K = serde_json::from_value(object).unwrap();
        self.api().create(&PostParams::default(), &object).await.unwrap();
    }

    /// Creates a pod that runs a shell script. `more` is merged into its spec.
    async fn create_pod(&self, name: &str, script: &str, more: Value) {
        self.create::<Pod>(json!({ "metadata": { "name": name }, "spec": spec(script, more) }))
            .await;
    }

    /// Creates a one-replica StatefulSet whose pod runs a shell script. `more` is merged into the pod spec.
    async fn create_stateful_set(&self, name: &str, script: &str, more: Value) {
        let labels = json!({ "trialnet.dev/node": name });
        self.create::<StatefulSet>(json!({
            "metadata": { "name": name },
            "spec": { "replicas": 1, "serviceName": name, "podManagementPolicy": "Parallel",
                "selector": { "matchLabels": labels },
                "template": { "metadata": { "labels": labels }, "spec": spec(script, more) } },
        }))
        .await;
    }

    async fn delete_pod(&self, pod: &str, grace: u32) {
        let params = DeleteParams::default().grace_period(grace);
        self.api::<Pod>().delete(pod, &params).await.unwrap();
    }

    /// Returns a client that reaches the cluster through a new relay, and that relay.
    async fn client_via_relay(&self) -> (Client, Relay) {
        let to = (
            self.config.cluster_url.host().unwrap().to_owned(),
            self.config.cluster_url.port_u16().unwrap(),
        );
        let relay = Relay::start(to).await;
        let mut config = self.config.clone();
        config.cluster_url = format!("https://127.0.0.1:{}", relay.port).parse().unwrap();
        (Client::try_from(config).unwrap(), relay)
    }
}

fn spec(script: &str, more: Value) -> Value {
    let mut spec = json!({
        "terminationGracePeriodSeconds": 2,
        "automountServiceAccountToken": false,
        "containers": [{
            "name": "core", "image": IMAGE, "imagePullPolicy": "Never", "command": ["/bin/sh", "-c", script],
            "volumeMounts": [{ "name": "state", "mountPath": "/state" }],
        }],
        "volumes": [{ "name": "state", "emptyDir": {} }],
    });
    merge(&mut spec, more);
    spec
}

fn merge(into: &mut Value, more: Value) {
    match (into, more) {
        (Value::Object(into), Value::Object(more)) => {
            for (key, value) in more {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(into), Value::Array(more)) if into.len() == more.len() => {
            into.iter_mut().zip(more).for_each(|(into, more)| merge(into, more));
        }
        (into, more) => *into = more,
    }
}

/// A TCP relay to the API server that can be stalled or cut.
struct Relay {
    port: u16,
    mode: watch::Sender<Mode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Open,
    /// Connections are accepted but carry no data.
    Stalled,
    /// Connections are closed.
    Cut,
}

impl Relay {
    async fn start(to: (String, u16)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (mode, modes) = watch::channel(Mode::Open);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (to, mut modes) = (to.clone(), modes.clone());
                tokio::spawn(async move {
                    let mut cut = modes.clone();
                    let pass = async {
                        modes.wait_for(|mode| *mode != Mode::Stalled).await.unwrap();
                        let Ok(upstream) = TcpStream::connect(to).await else {
                            return;
                        };
                        let ((near_in, near_out), (far_in, far_out)) = (client.into_split(), upstream.into_split());
                        tokio::join!(
                            pump(near_in, far_out, modes.clone()),
                            pump(far_in, near_out, modes.clone())
                        );
                    };
                    tokio::select! {
                        () = pass => {}
                        _ = cut.wait_for(|mode| *mode == Mode::Cut) => {}
                    }
                });
            }
        });
        Self { port, mode }
    }

    fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }
}

async fn pump(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut modes: watch::Receiver<Mode>,
) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        modes.wait_for(|mode| *mode != Mode::Stalled).await.unwrap();
        if to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
    drop(to.shutdown().await);
}

/// Sends text to an echo server over a new connection and reads it back.
async fn echo(address: SocketAddr, text: &str) -> Result<String, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(text.as_bytes()).await?;
        let mut response = vec![0; text.len()];
        stream.read_exact(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    match timeout(Duration::from_secs(2), exchange).await {
        Ok(Ok(response)) => Ok(String::from_utf8_lossy(&response).into_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no response".to_owned()),
    }
}

const ECHO: &str = "nc -ll -p 7000 -e /bin/cat & nc -ll -p 7001 -e /bin/echo bye & wait";
/// Installs busybox's applet links at startup, so that the image needs none.
const ECHO_SET_UP: &str = "busybox --install -s /state && export PATH=/state:$PATH && ";

fn echo_server() -> String {
    format!("{ECHO_SET_UP}{}", ECHO.replace("/bin/", "/state/"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn a_port_forward_reaches_the_current_pod_with_its_name() {
    with_namespace("tunnel", json!({}), |namespace| async move {
        let pods = PodWatcher::spawn(&api::Api::new(namespace.client.clone()), &namespace.name, None);
        // The idle connections of a shared client would count as tasks that outlive the port-forward.
        let client = Client::try_from(namespace.config.clone()).unwrap();
        let forward = port_forward::open(client, &namespace.name, "echo", 7000).unwrap();
        let at = forward.endpoint();
        let forward_status = at.port_forward.clone().unwrap();
        assert!(echo(at.address, "x").await.is_err());
        let (cause, reason) = forward_status.last_failure().unwrap();
        assert_eq!(cause, RpcFailure::Refused, "{reason}");
        assert!(reason.contains("pod echo does not exist"), "{reason}");
        namespace.create_pod("echo", &echo_server(), json!({})).await;
        assert_eq!(wait_until("a response", || echo(at.address, "hello")).await, "hello");
        assert_eq!(forward_status.last_failure(), None);

        // A closed port of the same pod.
        let closed = port_forward::open(namespace.client.clone(), &namespace.name, "echo", 7009)
            .unwrap()
            .with_endpoint();
        let mut stream = TcpStream::connect(closed.1.address).await.unwrap();
        let read = timeout(WAIT_TIMEOUT, stream.read(&mut [0; 8])).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
        let (cause, reason) = closed.1.port_forward.unwrap().last_failure().unwrap();
        assert_eq!(cause, RpcFailure::Refused, "{reason}");
        assert!(reason.contains("refused"), "{reason}");

        // The pod's last bytes arrive, followed by EOF.
        let other = port_forward::open(namespace.client.clone(), &namespace.name, "echo", 7001)
            .unwrap()
            .with_endpoint();
        let mut stream = TcpStream::connect(other.1.address).await.unwrap();
        let mut text = String::new();
        timeout(WAIT_TIMEOUT, stream.read_to_string(&mut text))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(text, "bye\n");
        assert_eq!(other.1.port_forward.unwrap().last_failure(), None);

        // A client can still read after a half-close.
        let mut stream = TcpStream::connect(at.address).await.unwrap();
        stream.write_all(b"last words").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut text = String::new();
        timeout(WAIT_TIMEOUT, stream.read_to_string(&mut text))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(text, "last words");

        assert_lossless_transfer(at.address).await;

        let uid = pods.get("echo").unwrap().uid;
        namespace.delete_pod("echo", 0).await;
        pods.wait_until(WAIT_TIMEOUT, |view| match view.pods.get("echo") {
            None => Ok(()),
            Some(pod) => Err(format!("{pod:?}")),
        })
        .await
        .unwrap();
        assert!(echo(at.address, "x").await.is_err());
        assert_eq!(forward_status.last_failure().unwrap().0, RpcFailure::Refused);
        namespace.create_pod("echo", &echo_server(), json!({})).await;
        assert_eq!(
            wait_until("a response from the new pod", || echo(at.address, "again")).await,
            "again"
        );
        assert_ne!(pods.get("echo").unwrap().uid, uid);
        assert_eq!(forward_status.last_failure(), None);

        drop((closed.0, other.0));
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        let before = tasks();
        let many = (0..20).map(|_| wait_until("a response", || echo(at.address, "many")));
        futures::future::join_all(many).await;
        let mut open = TcpStream::connect(at.address).await.unwrap();
        open.write_all(b"x").await.unwrap();
        open.read_exact(&mut [0]).await.unwrap();
        drop(forward);
        wait_until("the port-forward's tasks to exit", || async {
            if tasks() < before {
                Ok(())
            } else {
                Err(format!("{} tasks, {before} before", tasks()))
            }
        })
        .await;
        let read = timeout(WAIT_TIMEOUT, open.read(&mut [0; 8])).await.unwrap();
        assert_matches!(read, Ok(0) | Err(_));
        wait_until("the listener to close", || async {
            TcpStream::connect(at.address)
                .await
                .map_or(Ok(()), |_| Err("still listening".to_owned()))
        })
        .await;
    })
    .await;
}

/// Extension that returns a port-forward together with its endpoint, to keep it open.
trait WithEndpoint {
    fn with_endpoint(self) -> (port_forward::PortForward, trialnet_rpc::endpoint::Endpoint);
}

impl WithEndpoint for port_forward::PortForward {
    fn with_endpoint(self) -> (Self, trialnet_rpc::endpoint::Endpoint) {
        let endpoint = self.endpoint();
        (self, endpoint)
    }
}

/// Echoes 60 MB to a reader that starts late, and asserts backpressure and lossless, ordered delivery. Each connection
/// on the path may buffer 6 MB.
async fn assert_lossless_transfer(address: SocketAddr) {
    const WORDS: u32 = 15_000_000;
    let (mut read, mut write) = TcpStream::connect(address).await.unwrap().into_split();
    let (progress, sent) = watch::channel(0);
    let sending = tokio::spawn(async move {
        for from in (0..WORDS).step_by(10_000) {
            let bytes: Vec<u8> = (from..from + 10_000).flat_map(u32::to_be_bytes).collect();
            write.write_all(&bytes).await.unwrap();
            progress.send_replace(from + 10_000);
        }
        write
    });
    // Wait until the sender blocks because the echo is not being read.
    let mut before = (u32::MAX, Instant::now());
    while before.1.elapsed() < Duration::from_millis(700) {
        let now = *sent.borrow();
        if now != before.0 {
            before = (now, Instant::now());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(before.0 < WORDS, "the sender never blocked");
    let mut buffer = vec![0; 40_000];
    for from in (0..WORDS).step_by(10_000) {
        timeout(WAIT_TIMEOUT, read.read_exact(&mut buffer))
            .await
            .unwrap()
            .unwrap();
        let expected: Vec<u8> = (from..from + 10_000).flat_map(u32::to_be_bytes).collect();
        assert!(buffer == expected, "wrong bytes after {from} words");
    }
    drop(sending.await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn a_broken_port_forward_is_not_blamed_on_the_node() {
    with_namespace("way", json!({}), |namespace| async move {
        namespace.create_pod("echo", &echo_server(), json!({})).await;
        let (client, relay) = namespace.client_via_relay().await;
        let forward = port_forward::open(client, &namespace.name, "echo", 7000).unwrap();
        let at = forward.endpoint();
        let forward_status = at.port_forward.clone().unwrap();
        wait_until("a response", || echo(at.address, "hello")).await;
        let mut open = TcpStream::connect(at.address).await.unwrap();
        open.write_all(b"x").await.unwrap();
        open.read_exact(&mut [0]).await.unwrap();
        assert_eq!(forward_status.last_failure(), None);

        // An API server that drops or stalls connections may recover, so the port-forward counts as still opening.
        relay.set(Mode::Cut);
        let read = timeout(DETECTION_TIMEOUT, open.read(&mut [0; 8])).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
        assert_eq!(
            forward_status.last_failure().unwrap().0,
            RpcFailure::Opening,
            "{:?}",
            forward_status.last_failure()
        );
        assert!(echo(at.address, "x").await.is_err());
        assert_eq!(
            forward_status.last_failure().unwrap().0,
            RpcFailure::Opening,
            "{:?}",
            forward_status.last_failure()
        );

        relay.set(Mode::Open);
        wait_until("a response", || echo(at.address, "hello")).await;
        assert_eq!(forward_status.last_failure(), None);

        relay.set(Mode::Stalled);
        wait_until("a port-forward failure", || async {
            assert!(echo(at.address, "x").await.is_err());
            match forward_status.last_failure() {
                Some((RpcFailure::Opening, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        relay.set(Mode::Open);
        wait_until("a response", || echo(at.address, "hello")).await;
        assert_eq!(forward_status.last_failure(), None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn a_direct_connection_reports_why_it_failed() {
    with_namespace("connect", json!({}), |namespace| async move {
        let to = |pod: &'static str, port| {
            let (client, namespace) = (namespace.client.clone(), namespace.name.clone());
            async move { port_forward::connect(client, &namespace, pod, port).await }
        };
        let (cause, reason) = to("echo", 7000).await.err().unwrap();
        assert_eq!(cause, RpcFailure::Refused, "{reason}");
        namespace
            .create_pod("waits", "true", json!({ "nodeSelector": { "none": "none" } }))
            .await;
        let (cause, reason) = to("waits", 7000).await.err().unwrap();
        assert_eq!(cause, RpcFailure::Refused, "{reason}");
        assert!(reason.contains("Pending"), "{reason}");
        namespace.create_pod("echo", &echo_server(), json!({})).await;
        wait_until("an echo", || async {
            let mut stream = to("echo", 7000).await.map_err(|(_, reason)| reason)?;
            stream.write_all(b"hi").await.map_err(|error| error.to_string())?;
            let mut response = [0; 2];
            stream
                .read_exact(&mut response)
                .await
                .map_err(|error| error.to_string())?;
            assert_eq!(&response, b"hi");
            Ok::<_, String>(())
        })
        .await;
        let mut closed = to("echo", 7009).await.ok().unwrap();
        let error = timeout(WAIT_TIMEOUT, closed.read(&mut [0; 8]))
            .await
            .unwrap()
            .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused, "{error}");
    })
    .await;
}
