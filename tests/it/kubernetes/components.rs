//! Multi-component nodes on a cluster, through the backend interface that all chains use: six small processes in one
//! pod.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::signal::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use trialnet_backend::{Deployer, NodeOps, ProcessOp, Teardown};
use trialnet_kubernetes::kube_nodes::KubeNodeDemand;
use trialnet_kubernetes::provider::Flags;
use trialnet_kubernetes::{Kubernetes, KubernetesOptions};
use trialnet_model::definition::spec::{Component, Content, File, NodeRequest, NodeSpec, Port, Program, WritePolicy};
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::LinkId;
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::record::process::{ComponentState, ExecutionState};
use trialnet_model::{Ms, Persistence, Removal, Resources};

use super::cluster::wait_until;
use super::containers::{component_in, pod_of};
use super::opt_in::cluster;
use crate::support::instrumented_exe;

/// The services of a CITA-Cloud node and their ports. Each dials the next one; `network` also dials its peer's
/// `network`.
const SERVICES: [(&str, u16); 6] = [
    ("network", 50_000),
    ("consensus", 50_001),
    ("executor", 50_002),
    ("storage", 50_003),
    ("controller", 50_004),
    ("crypto", 50_005),
];
const NODES: [&str; 2] = ["node-0", "node-1"];

fn options(dir: &tempfile::TempDir) -> KubernetesOptions {
    KubernetesOptions {
        has_own_chains: false,
        related_runs: Vec::new(),
        kube_node_demand: KubeNodeDemand::default(),
        exe: instrumented_exe(),
        run_dir: dir.path().to_path_buf(),
        run_id: format!("{:08x}", rand::random::<u32>()),
        scenario: "six-components".to_owned(),
        settings: trialnet_model::Kubernetes::default(),
        flags: Flags::default(),
        created_cluster: trialnet_kubernetes::CreatedCluster::default(),
        persistence: Persistence::Ephemeral,
        needs_claims: false,
        // Longer than the first half of the test. The second half waits for the lease to expire.
        fault_lease: Ms::secs(30),
        start: Ms::secs(120),
        voting: Vec::new(),
        min_available: None,
        features: [].into(),
        dedicated: std::collections::BTreeSet::new(),
        fuse_nodes: [].into(),
        outages: false,
        agent_requirements: trialnet_model::AgentRequirements::default(),
    }
}

/// Returns the component at this index, which listens on its port and dials the next component.
fn component(index: usize, peer: Option<String>) -> Component {
    let (name, port) = SERVICES[index];
    let mut args = vec!["testnode".to_owned(), "--listen".to_owned(), format!("0.0.0.0:{port}")];
    if let Some((_, next)) = SERVICES.get(index + 1) {
        args.push(format!("--dial=127.0.0.1:{next}"));
    }
    args.extend(peer.map(|peer| format!("--dial={peer}")));
    Component {
        name: name.to_owned(),
        program: Program::Trialnet,
        version: "1".to_owned(),
        args,
        env: BTreeMap::new(),
        has_secret: false,
        ports: vec![name.to_owned()],
        files: Vec::new(),
        user: None,
        resources: Resources {
            cpu: Some("10m".to_owned()),
            memory: Some("16Mi".to_owned()),
            ..Resources::default()
        },
    }
}

async fn components(ops: &NodeOps, node: &str) -> Vec<ComponentState> {
    ops.nodes.state(&node.into()).await.unwrap().components
}

/// Returns whether the service sends a greeting on its port.
async fn responds(ops: &NodeOps, node: &str, service: &str) -> bool {
    let endpoint = ops.nodes.endpoint(&node.into(), service).unwrap();
    let greeting = async {
        let mut stream = TcpStream::connect(endpoint.address).await?;
        stream.read_u8().await
    };
    let greeting = tokio::time::timeout(Duration::from_secs(3), greeting).await;
    matches!(greeting, Ok(Ok(_)))
}

async fn deploy_network(backend: &Kubernetes) -> Result<NodeOps, InfraError> {
    let requests = NODES.map(|node| NodeRequest {
        node: node.into(),
        ports: SERVICES.map(|(name, number)| Port::new(name, number)).to_vec(),
        volumes: vec!["home".to_owned()],
    });
    let link = LinkId {
        from: NODES[0].into(),
        to: NODES[1].into(),
        port: "network".to_owned(),
    };
    let addresses = backend.reserve(&requests, std::slice::from_ref(&link)).await?;
    let specs = NODES.map(|node| NodeSpec {
        name: node.into(),
        components: (0..SERVICES.len())
            .map(|index| {
                let peer = (index == 0 && node == link.from).then(|| addresses.links[&link].to_string());
                component(index, peer)
            })
            .collect(),
        volumes: vec!["home".to_owned()],
        started: true,
    });
    backend.apply(&specs).await
}

/// Kills a node, and wipes so many files that supervisors would race if each of them removed the files.
async fn assert_wipe_empties_shared_volume(ops: &NodeOps, node: &str) {
    ops.nodes.control(&node.into(), ProcessOp::Kill(None)).await.unwrap();
    wait_until("all components have exited", async || {
        components(ops, node)
            .await
            .iter()
            .all(|one| one.run == ExecutionState::Gone)
    })
    .await;
    let volumes = ops.volumes().unwrap();
    for index in 0..100 {
        let (file, text) = (format!("file-{index}"), "data".to_owned());
        volumes
            .copy(&node.into(), &SnapshotOp::Write { file, text })
            .await
            .unwrap();
    }
    volumes.wipe(&node.into(), &[]).await.unwrap();
    assert_eq!(volumes.digests(&node.into(), "*").await.unwrap().len(), 0);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn killing_and_restarting_one_component_does_not_affect_the_others() {
    let api = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let (records, _receiver) = mpsc::unbounded_channel();
    let backend = Kubernetes::new(options(&dir), records);
    let done = AssertUnwindSafe(async {
        let ops = deploy_network(&backend).await.unwrap();
        let pods = api.list::<Pod>(Some(backend.namespace()), "").await.unwrap();
        assert_eq!(pods.len(), 2, "the six components must share one pod");
        for (service, _) in SERVICES {
            wait_until(service, async || responds(&ops, "node-0", service).await).await;
        }
        let before = components(&ops, "node-0").await;
        assert_eq!(before.len(), 6);

        ops.nodes
            .control(&"node-0".into(), ProcessOp::Kill(Some("executor")))
            .await
            .unwrap();
        wait_until("the executor has exited", async || {
            components(&ops, "node-0").await[2].run == ExecutionState::Gone
        })
        .await;
        assert!(!responds(&ops, "node-0", "executor").await);
        for (service, _) in SERVICES.iter().filter(|(service, _)| *service != "executor") {
            // The other components are unaffected.
            wait_until(service, async || responds(&ops, "node-0", service).await).await;
        }
        wait_until("the other node's executor responds", async || {
            responds(&ops, "node-1", "executor").await
        })
        .await;

        ops.nodes.control(&"node-0".into(), ProcessOp::Start).await.unwrap();
        wait_until("the executor is running again", async || {
            responds(&ops, "node-0", "executor").await
        })
        .await;
        let after = components(&ops, "node-0").await;
        for (before, after) in before.iter().zip(&after) {
            let restarts = u32::from(before.name == "executor");
            assert_eq!(after.generation, before.generation + restarts, "{after:?}");
            assert_eq!(after.pid == before.pid, restarts == 0, "{after:?}");
            assert_eq!(
                after.container, before.container,
                "the container must not be replaced: {after:?}"
            );
            assert_eq!(after.run, ExecutionState::Running);
        }

        // A component that exits while another is kept down restarts together with it when the lease expires.
        let storage = component_in(&pod_of(&api, backend.namespace(), "node-1").await, "storage");
        ops.nodes
            .control(&"node-1".into(), ProcessOp::Kill(Some("executor")))
            .await
            .unwrap();
        assert!(storage.signal(Signal::SIGKILL));
        wait_until("both components have exited", async || {
            let runs = components(&ops, "node-1").await;
            runs[2].run == ExecutionState::Gone && runs[3].run == ExecutionState::Gone
        })
        .await;
        wait_until("both components are running again", async || {
            let runs = components(&ops, "node-1").await;
            runs.iter().all(|component| component.run == ExecutionState::Running)
        })
        .await;
        let generations: Vec<_> = components(&ops, "node-1")
            .await
            .iter()
            .map(|component| component.generation)
            .collect();
        assert_eq!(generations, [1, 1, 2, 2, 1, 1]);

        assert_wipe_empties_shared_volume(&ops, "node-0").await;
    })
    .catch_unwind()
    .await;
    let left = backend
        .destroy(Teardown {
            grace: Ms(0),
            keep_homes: false,
        })
        .await;
    if let Err(panic) = done {
        std::panic::resume_unwind(panic);
    }
    assert_eq!(left, [""; 0]);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_file_on_the_host_is_uploaded_to_each_new_pod() {
    const NODE: &str = NODES[0];
    let _api = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let (records, _receiver) = mpsc::unbounded_channel();
    let backend = Kubernetes::new(options(&dir), records);
    let done = AssertUnwindSafe(async {
        let request = NodeRequest {
            node: NODE.into(),
            ports: SERVICES.map(|(name, number)| Port::new(name, number)).to_vec(),
            volumes: vec!["home".to_owned()],
        };
        let scratch = backend.reserve(&[request], &[]).await.unwrap().scratch.unwrap();
        let (path, text) = (scratch.join("genesis.json"), "0123456789".repeat(200_000));
        std::fs::write(&path, &text).unwrap();
        let mut spec = NodeSpec {
            name: NODE.into(),
            components: vec![component(0, None), component(1, None)],
            volumes: vec!["home".to_owned()],
            started: true,
        };
        spec.components[0].files.push(File {
            volume: "home".to_owned(),
            path: "config/genesis.json".into(),
            content: Content::Path { path, size: 2_000_000 },
            secret: false,
            write: WritePolicy::Always,
        });
        let ops = backend.apply(&[spec]).await.unwrap();
        let read = async || {
            ops.volumes()
                .unwrap()
                .read(&NODE.into(), "config/genesis.json")
                .await
                .unwrap()
        };
        assert!(read().await == text, "the first pod has another file");
        ops.pods()
            .unwrap()
            .remove_pod(&NODE.into(), Removal::Delete { grace: None })
            .await
            .unwrap();
        wait_until("the new pod runs", async || {
            let state = ops.nodes.state(&NODE.into()).await;
            state.is_ok_and(|state| state.components[0].generation == 2)
        })
        .await;
        assert!(read().await == text, "the second pod has another file");
    })
    .catch_unwind()
    .await;
    let left = backend
        .destroy(Teardown {
            grace: Ms(0),
            keep_homes: false,
        })
        .await;
    if let Err(panic) = done {
        std::panic::resume_unwind(panic);
    }
    assert_eq!(left, [""; 0]);
    assert!(!dir.path().join("homes").exists());
}
