//! The backend traits of the double.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use trialnet_backend::{
    BoxFuture, ClusterFaults, Deployer, KubeNodeDisruption, LinkState, Links, Mounts, NodeOps, Nodes, Pods, ProcessOp,
    Stressors, Teardown, Volumes, unsupported,
};
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeAddresses, NodeRequest, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{
    DATAGRAM_HEADERS, LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst, rate_burst,
};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp, VolumeEvidence, Writable};
use trialnet_model::plan::command::{Exec, ExecOutput, Exit};
use trialnet_model::record::process::{
    ComponentState, ContainerIdentity, ExecutionState, KubeNodeEvidence, KubeNodeState, NodeState, Replacement,
    StressEvidence, StressUsage,
};
use trialnet_model::record::traffic::Traffic;
use trialnet_model::{Ms, NodeName, Removal, StepId, Stress};
use trialnet_rpc::ClientFactory;
use trialnet_rpc::endpoint::Endpoint;

use crate::replicas::client::ReplicaClient;
use crate::rpc::Rpc;
use crate::world::MemoryNode;
use crate::{Memory, Tamper, unknown};

/// The genesis that a Cosmos SDK binary writes, with the modules that rendering needs.
const GENESIS: &str = r#"{ "app_state": { "auth": {}, "bank": {}, "genutil": {} } }"#;

/// The duration of a link probe.
const LINK_PROBE_TIME: Ms = Ms(10);

/// The duration of a change to a node's data, so that earlier responses have earlier timestamps.
const DATA_CHANGE_TIME: Ms = Ms(1);

impl Deployer for Memory {
    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
            let node = |requested: &NodeRequest| {
                let ports = requested
                    .ports
                    .iter()
                    .map(|port| (port.name.to_string(), port.number))
                    .collect();
                let volumes = requested
                    .volumes
                    .iter()
                    .map(|volume| (volume.clone(), PathBuf::from("/").join(volume)))
                    .collect();
                (
                    requested.node.clone(),
                    NodeAddresses {
                        ip,
                        host: ip.to_string(),
                        ports,
                        advertised: (requested.ports.iter())
                            .map(|port| (port.name.to_string(), SocketAddr::new(ip, 1)))
                            .collect(),
                        volumes,
                    },
                )
            };
            let nodes = requests.iter().map(node).collect();
            let links = links
                .iter()
                .map(|link| (link.clone(), SocketAddr::new(ip, 1)))
                .collect();
            Ok(Addresses {
                nodes,
                links,
                ..Addresses::default()
            })
        })
    }

    fn run_job<'a>(&'a self, _job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move {
            // Only the output of the Cosmos SDK's setup job is used for rendering.
            Ok(JobOutput {
                stdout: b"cosmos17rnc8x42rqcxek6ra204puff709wlzn97wn7d3".to_vec(),
                files: [("genesis/config/genesis.json".to_owned(), GENESIS.as_bytes().to_vec())].into(),
                ..JobOutput::default()
            })
        })
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move {
            for spec in specs {
                let (run, _) = watch::channel(ExecutionState::Gone);
                let node = MemoryNode {
                    name: spec.name.clone(),
                    version: version(spec),
                    generation: 0,
                    height: 0,
                    branch: crate::gasper::Branch::default(),
                    last: last_height(spec),
                    run,
                    listens: false,
                    pods: 1,
                    restarts: 0,
                    file: vec![0; 64],
                    signed: spec.name.to_string(),
                    stress: BTreeMap::new(),
                    stress_probes: 0,
                    locked: false,
                    misbehaviors: Vec::new(),
                    snapshots: BTreeMap::new(),
                };
                self.lock().nodes.push(node);
            }
            for (index, spec) in specs.iter().enumerate() {
                if spec.started {
                    self.run(index);
                }
            }
            let growing = self.clone().grow();
            let over = self.over.clone();
            tokio::spawn(async move { over.run_until_cancelled(growing).await });
            Ok(self.ops())
        })
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move {
            let resource = self.lock().exhausted?;
            let code = resource.code();
            Some(InfraError::new(code, format!("the host is out of {}", resource.name())))
        })
    }

    fn destroy(&self, teardown: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            if teardown.grace > Ms(0) && self.lock().tamper == Tamper::IgnoreSigterm {
                return std::future::pending().await;
            }
            let panics = self.lock().tamper == Tamper::PanicAtEnd;
            if panics {
                self.tamper(Tamper::None);
            }
            assert!(!panics, "simulated panic in destroy");
            self.over.cancel();
            let mut world = self.lock();
            for node in &mut world.nodes {
                node.exit(&self.events, None, true);
            }
            world.destroyed = true;
            let something = world.tamper == Tamper::LeaveSomething;
            something.then(|| "something".to_owned()).into_iter().collect()
        })
    }
}

impl Memory {
    /// Returns the operations on the simulated nodes.
    #[must_use]
    pub fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            volumes: Some(this.clone()),
            mounts: Some(this.clone()),
            stressors: Some(this.clone()),
            pods: Some(this.clone()),
            cluster: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    fn kill(&self, node: &NodeName) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        match tamper {
            Tamper::KillNothing => Ok(()),
            Tamper::KillMore => {
                let mut world = self.lock();
                let next = world
                    .nodes
                    .iter()
                    .position(|known| known.name == *node)
                    .map(|index| index + 1);
                let (next, count) = (next.unwrap_or(0), world.nodes.len());
                world.nodes[next % count].exit(&self.events, None, false);
                drop(world);
                self.with(node, |node| node.exit(&self.events, None, true))
            }
            _ => self.with(node, |node| node.exit(&self.events, None, true)),
        }
    }

    async fn start(&self, node: &NodeName) -> Result<(), InfraError> {
        self.delay_revert().await;
        let index = {
            let world = self.lock();
            if world.tamper == Tamper::StartNothing {
                return Err(unknown(&"the binary".into()));
            }
            let index = world.nodes.iter().position(|known| known.name == *node);
            let index = index.ok_or_else(|| unknown(node))?;
            if *world.nodes[index].run.borrow() != ExecutionState::Gone {
                return Err(InfraError::new(InfraCode::NodeRunning, "the node is already running").on_node(node));
            }
            index
        };
        self.run(index);
        Ok(())
    }

    async fn replace(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        if self.lock().tamper == Tamper::StartMore {
            self.with(&spec.name, |node| node.generation += 1)?;
        }
        if self.lock().tamper != Tamper::ReplaceNothing {
            self.with(&spec.name, |node| node.version = version(spec))?;
            self.with(&spec.name, |node| node.last = last_height(spec))?;
        }
        self.start(&spec.name).await
    }

    async fn resume(&self, node: &NodeName) -> Result<(), InfraError> {
        if let Tamper::ResumeFails(times @ 1..) = &mut self.lock().tamper {
            *times -= 1;
            return Err(unknown(&"the process".into()));
        }
        self.delay_revert().await;
        self.with(node, |node| node.set_paused(false))?
    }

    async fn stop(&self, node: &NodeName) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        if let Tamper::StopLate(delay) = tamper {
            tokio::time::sleep(delay.duration()).await;
            if self.lock().renewed.elapsed() >= delay.duration() {
                return Err(InfraError::new(InfraCode::LeaseLost, "the lease has expired"));
            }
        }
        self.with(node, |node| node.exit(&self.events, Some(0), true))
    }
}

impl Nodes for Memory {
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            match op {
                ProcessOp::Start | ProcessOp::StartLeased => self.start(node).await,
                ProcessOp::Replace(spec, _) => self.replace(spec).await,
                ProcessOp::Stop(..) => self.stop(node).await,
                ProcessOp::Crash(_) if self.has_pods() => self.exit_and_restart(node, |node| node.restarts += 1),
                // Only trialnet restarts a local process.
                ProcessOp::Kill(_) | ProcessOp::Crash(_) => self.kill(node),
                ProcessOp::Pause => {
                    let tamper = self.lock().tamper;
                    assert!(tamper != Tamper::PanicAtPause, "simulated panic in pause");
                    self.with(node, |node| node.set_paused(true))?
                }
                ProcessOp::Resume => self.resume(node).await,
            }
        })
    }

    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move {
            if self.lock().tamper == Tamper::StateFails {
                return Err(InfraError::new(InfraCode::Io, "the state is unavailable").on_node(node));
            }
            let has_pods = self.has_pods();
            self.with(node, |node| NodeState {
                components: vec![ComponentState {
                    name: "node".to_owned(),
                    pid: Some(node.pid(0)),
                    generation: node.generation,
                    run: *node.run.borrow(),
                    container: has_pods.then(|| ContainerIdentity {
                        pod_uid: format!("{}-{}", node.name, node.pods),
                        container_id: format!("double://{}", node.generation),
                        restarts: node.restarts,
                    }),
                }],
            })
        })
    }

    fn endpoint(&self, node: &NodeName, _port: &str) -> Result<Endpoint, InfraError> {
        let world = self.lock();
        let index = (world.nodes.iter()).position(|known| known.name == *node);
        let index = index.ok_or_else(|| unknown(node))?;
        let memory = self.clone();
        let has_replicas = world.replicas.is_some();
        Ok(Endpoint {
            client: Some(ClientFactory::new(move |connection| {
                let rpc = Rpc {
                    memory: memory.clone(),
                    index,
                    connection,
                };
                if has_replicas {
                    return Box::new(ReplicaClient::new(rpc));
                }
                Box::new(rpc)
            })),
            // A placeholder address.
            ..SocketAddr::from((Ipv4Addr::LOCALHOST, 1)).into()
        })
    }

    fn log(&self, node: &NodeName, component: &str) -> PathBuf {
        PathBuf::from(format!("/nonexistent/{node}.{component}.log"))
    }

    /// Knows `echo TEXT`, and `above HEIGHT` and `below HEIGHT`, which succeed depending on the chain's height.
    fn exec_on_host<'a>(
        &'a self,
        exec: &'a Exec,
        _directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move {
            let (height, argument) = (self.lock().height, exec.args[1..].join(" "));
            let succeeds = match (exec.args[0].as_str(), argument.parse::<u64>()) {
                ("echo", _) => true,
                ("hang", _) => false,
                ("above", Ok(limit)) => height > limit,
                ("below", Ok(limit)) => height < limit,
                _ => return Err(InfraError::new(InfraCode::Command, "no such program")),
            };
            Ok(ExecOutput {
                exit: if exec.args[0] == "hang" {
                    Exit::TimedOut
                } else {
                    Exit::Code(i32::from(!succeeds))
                },
                stdout: argument + "\n",
                stderr: if succeeds { "" } else { "Error: wrong height\n" }.to_owned(),
                assertions: String::new(),
            })
        })
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            self.lock().renewed = tokio::time::Instant::now();
            Ok(())
        })
    }
}

impl Links for Memory {
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let mut world = self.lock();
            let mut requested = state.shapes.clone();
            match world.tamper {
                Tamper::CutNothing => return Ok(()),
                Tamper::ClearLinksLate(time) if requested.is_empty() => {
                    let memory = self.clone();
                    tokio::spawn(async move {
                        tokio::time::sleep(time.duration()).await;
                        memory.lock().shapes.clear();
                    });
                    return Ok(());
                }
                Tamper::KeepCutWhileDelayed => {
                    for shape in &mut requested {
                        shape.cut |= world.shapes.iter().any(|old| old.cut && old.link == shape.link);
                    }
                }
                Tamper::KeepFirstDelay | Tamper::KeepLongestDelay => {
                    for shape in &mut requested {
                        if let Some(old) = world.shapes.iter().find(|old| old.link == shape.link)
                            && (world.tamper == Tamper::KeepFirstDelay || old.latency > shape.latency)
                        {
                            shape.latency = old.latency;
                        }
                    }
                }
                Tamper::DelayMore | Tamper::DelayMoreOnBusyHost => {
                    (requested.iter_mut()).for_each(|shape| shape.latency = shape.latency + shape.latency);
                }
                Tamper::CutMore | Tamper::CutMoreOnBusyHost | Tamper::DelayOthers => {
                    if let Some(first) = state.shapes.first() {
                        requested = world.every_link(first);
                    }
                }
                _ => {}
            }
            world.shapes = requested;
            world.filters.clone_from(&state.packets);
            Ok(())
        })
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move {
            // Advance virtual time; otherwise a polling caller would spin forever.
            let is_busy = self.lock().tamper == Tamper::DelayMoreOnBusyHost;
            tokio::time::sleep(if is_busy { Ms::secs(2) } else { LINK_PROBE_TIME }.duration()).await;
            self.lock().link_probes += 1;
            let has_baseline = options.baseline && !(is_busy && self.lock().link_probes.is_multiple_of(5));
            let collect_evidence = || {
                let world = self.lock();
                let (baseline, proxy_time) = match world.tamper {
                    Tamper::BusyHost | Tamper::CutMoreOnBusyHost => (Ms(600), Ms(1500)),
                    _ => (Ms(0), Ms(0)),
                };
                let evidence = |link: &LinkId| {
                    let shape = world.shapes.iter().find(|shape| shape.link == *link);
                    let LinkId { from, to, .. } = link;
                    let blocked = world.is_blocked(from, to) || world.is_blocked(to, from);
                    let cut = blocked || shape.is_some_and(|shape| shape.cut);
                    // A round trip.
                    let latency = proxy_time + shape.map_or(Ms(0), |shape| shape.latency + shape.latency);
                    let bytes = if cut { 0 } else { world.height };
                    let mut nodes = world.nodes.iter();
                    let responds = nodes.any(|node| node.name == *to && *node.run.borrow() == ExecutionState::Running);
                    let responds = responds && world.tamper != Tamper::SilentPorts;
                    let first_byte = (responds && !cut && latency < options.timeout).then_some(latency);
                    LinkEvidence {
                        link: link.clone(),
                        first_byte,
                        baseline: (responds && has_baseline && baseline < options.timeout).then_some(baseline),
                        open: Some(BTreeMap::from([(1, bytes)])),
                        accepted: Some(BTreeMap::from([(1, bytes)])),
                    }
                };
                links.iter().map(evidence).collect()
            };
            Ok(collect_evidence())
        })
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move {
            let took = burst.spread.unwrap_or(Ms(100));
            let world = self.lock();
            let evidence = |(from, to): &(NodeName, NodeName)| {
                let (lost, rate) = world.filter(from, to);
                let most = rate.map(|rate| rate_burst(rate) + rate / 8 * took.0 / 1000);
                let most = most.map(|bytes| bytes / u64::from(burst.size + DATAGRAM_HEADERS));
                let most = most.map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX));
                PacketEvidence {
                    from: from.clone(),
                    to: to.clone(),
                    sent: burst.count,
                    received: arrived(burst.count, lost).min(most),
                    took,
                    counted: took,
                    anomalies: [].into(),
                }
            };
            let evidence = pairs.iter().map(evidence).collect();
            drop(world);
            Ok(evidence)
        })
    }

    fn probe_traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        Box::pin(async move { Ok(Some(self.lock().traffic(nodes))) })
    }
}

impl Volumes for Memory {
    fn wipe<'a>(&'a self, node: &'a NodeName, _keep: &'a [String]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if self.lock().tamper == Tamper::WipeNothing {
                return after_data_change(Ok(())).await;
            }
            let done = self.with(node, |node| node.height = 0);
            after_data_change(done).await
        })
    }

    fn corrupt<'a>(&'a self, node: &'a NodeName, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let nothing = self.lock().tamper == Tamper::CorruptNothing;
            let offsets = damages.iter().flat_map(|damage| &damage.offsets);
            let offsets: Vec<usize> = offsets.filter_map(|offset| usize::try_from(*offset).ok()).collect();
            let done = self.with(node, |node| {
                for offset in offsets.into_iter().filter(|_| !nothing) {
                    node.file[offset] = !node.file[offset];
                }
            });
            after_data_change(done).await
        })
    }

    fn copy<'a>(&'a self, node: &'a NodeName, op: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let done = self.with(node, |node| match op {
                SnapshotOp::Save { name } => {
                    node.snapshots.insert(name.clone(), node.height);
                }
                SnapshotOp::Restore { name, .. } => node.height = node.snapshots.get(name).copied().unwrap_or(0),
                SnapshotOp::Write { text, .. } => node.signed.clone_from(text),
                SnapshotOp::Pack { .. } | SnapshotOp::Unpack { .. } => {}
            });
            after_data_change(done).await
        })
    }

    fn read<'a>(&'a self, node: &'a NodeName, _file: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        Box::pin(async move { self.with(node, |node| node.signed.clone()) })
    }

    fn digests<'a>(&'a self, node: &'a NodeName, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>> {
        Box::pin(async move {
            let digest = self.with(node, |node| Digest {
                file: "blocks".to_owned(),
                size: 64,
                // The content serves as the digest.
                sha256: format!("{:?}", node.file),
            });
            let there = pattern == "blocks"
                || self
                    .with(node, |node| pattern == "*" && node.height > 0)
                    .unwrap_or(false);
            Ok(if there { vec![digest?] } else { Vec::new() })
        })
    }
}

impl Mounts for Memory {
    fn set_read_only<'a>(&'a self, node: &'a NodeName, read_only: bool) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let nothing = self.lock().tamper == Tamper::StressNothing;
            self.with(node, |node| {
                if read_only && !nothing {
                    // The process is terminated, and cannot start on a read-only volume.
                    node.exit(&self.events, None, true);
                }
                node.locked = read_only && !nothing;
            })
        })
    }

    fn probe_volume<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, InfraError>> {
        Box::pin(async move {
            let locked = self.with(node, |node| node.locked);

            let read_only = locked?;
            let refused = read_only.then(|| "Read-only file system".to_owned());
            let (component, observed) = (
                "node".to_owned(),
                Writable {
                    read_only,
                    write_error: refused,
                },
            );
            Ok(vec![VolumeEvidence { component, observed }])
        })
    }
}

impl Stressors for Memory {
    fn set_stressors<'a>(
        &'a self,
        node: &'a NodeName,
        stressors: &'a BTreeMap<StepId, Stress>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let tamper = self.lock().tamper;
            let events = self.events.clone();
            self.with(node, |node| {
                if stressors.values().any(|stress| stress.fill.is_some()) {
                    // It cannot write.
                    node.exit(&events, Some(1), false);
                }
                if tamper == Tamper::StressForEver {
                    node.stress.extend(stressors.clone());
                } else if tamper != Tamper::StressNothing {
                    node.stress.clone_from(stressors);
                }
            })
        })
    }

    fn probe_stress<'a>(
        &'a self,
        node: &'a NodeName,
        fault: &'a StepId,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>> {
        Box::pin(async move {
            let (stress, probes) = self.with(node, |node| {
                node.stress_probes += 1;
                (node.stress.get(fault).copied(), node.stress_probes)
            })?;
            let held = match self.lock().tamper {
                Tamper::StressSlowly(most) => most.min(probes << 16),
                _ => u64::MAX,
            };
            let took = Ms(100);
            let usage = stress.map(|Stress { cpu, memory, fill, .. }| StressUsage {
                busy: cpu,
                used: Ms(took.0 * u64::from(cpu)),
                took,
                memory: memory.min(held),
                full: fill.map_or(0, |fill| fill.percent),
            });
            let component = "node".to_owned();
            Ok(vec![StressEvidence {
                component,
                observed: usage,
            }])
        })
    }
}

impl Pods for Memory {
    fn remove_pod<'a>(&'a self, node: &'a NodeName, removal: Removal) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let (tamper, persistence) = {
                let world = self.lock();
                (world.tamper, world.plan.network.persistence)
            };
            let replace_pod = move |node: &mut MemoryNode| {
                node.pods += 1;
                node.restarts = 0;
                if persistence.is_lost(true) {
                    node.height = 0;
                }
            };
            if removal == Removal::Evict && tamper == Tamper::RefuseEvictions {
                Err(
                    InfraError::new(InfraCode::EvictionRefused, "the disruption budget blocks the eviction")
                        .on_node(node),
                )
            } else if let Tamper::RemoveLate(delay) = tamper {
                let (memory, node) = (self.clone(), node.to_owned());
                tokio::spawn(async move {
                    tokio::time::sleep(delay.duration()).await;
                    memory.exit_and_restart(&node, replace_pod)
                });
                Ok(())
            } else {
                self.exit_and_restart(node, replace_pod)
            }
        })
    }

    fn wait_for_replacement<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Replacement, InfraError>> {
        Box::pin(async move {
            let read_counts = || self.with(node, |node| (node.pods, node.restarts));
            let (before, mut run) = (read_counts()?, self.with(node, |node| node.run.subscribe())?);
            loop {
                let now = read_counts()?;
                if now != before {
                    let (old, new) = (format!("{node}-{}", before.0), format!("{node}-{}", now.0));
                    return Ok(if old == new {
                        Replacement::ContainerRestarted { restarts: now.1 }
                    } else {
                        Replacement::PodReplaced { old, new }
                    });
                }
                if run.changed().await.is_err() {
                    return futures::future::pending().await;
                }
            }
        })
    }
}

impl ClusterFaults for Memory {
    fn disrupt_kube_nodes<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        disruption: KubeNodeDisruption,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if self.lock().tamper == Tamper::RemoveNothing {
                return Ok(());
            }
            self.lock()
                .kube_nodes
                .insert(fault.to_owned(), (disruption, nodes.to_vec()));
            for node in nodes {
                match disruption {
                    // Each pod is rescheduled on another cluster node.
                    KubeNodeDisruption::Drain(_) => self.remove_pod(node, Removal::Evict).await?,
                    KubeNodeDisruption::Cordon => {}
                    KubeNodeDisruption::Fail(_) => self.with(node, |node| node.exit(&self.events, None, false))?,
                }
            }
            Ok(())
        })
    }

    fn probe_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<Vec<KubeNodeEvidence>, InfraError>> {
        Box::pin(async move {
            let disrupted = self.lock().kube_nodes.contains_key(fault);
            if self.lock().tamper == Tamper::DockerFails {
                Err(InfraError::new(InfraCode::KubeNodeDocker, "docker is unreachable"))
            } else if disrupted {
                Ok(vec![KubeNodeEvidence {
                    name: "worker".to_owned(),
                    state: KubeNodeState::Cordoned,
                }])
            } else {
                Err(InfraError::new(
                    InfraCode::KubeNodeMissing,
                    "the fault targeted no cluster node",
                ))
            }
        })
    }

    fn restore_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let disrupted = {
                let kube_nodes = &mut self.lock().kube_nodes;
                match kube_nodes.get(fault) {
                    // Keep cordons, because the revert check probes whether they are schedulable again.
                    Some((KubeNodeDisruption::Cordon, _)) => None,
                    _ => kube_nodes.remove(fault),
                }
            };
            let Some((KubeNodeDisruption::Fail(_), nodes)) = disrupted else {
                return Ok(());
            };
            for node in nodes {
                self.start(&node).await?;
            }
            Ok(())
        })
    }

    fn pause_api_server(&self, _duration: Ms) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move { Err(unsupported("pause the API server")) })
    }
}

/// Returns how many of `count` packets are delivered, rounded.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is between 0 and `count`"
)]
fn arrived(count: u32, lost: f64) -> u32 {
    (f64::from(count) * (1.0 - lost)).round() as u32
}

/// Returns the version of a node's only component.
fn version(spec: &NodeSpec) -> String {
    let version = spec.components.first().map(|component| component.version.clone());
    version.unwrap_or_default()
}

/// Reads the halt height from a node's configuration, as a devnode does.
fn last_height(spec: &NodeSpec) -> Option<u64> {
    let mut files = spec.components.first()?.files.iter();
    let config = files.find(|file| file.path.ends_with("config.json"))?;
    let config: serde_json::Value = serde_json::from_slice(config.content.inline_bytes()).ok()?;
    config.get("halt_height")?.as_u64()
}

/// Returns the result of a data change after its simulated duration.
async fn after_data_change(done: Result<(), InfraError>) -> Result<(), InfraError> {
    tokio::time::sleep(DATA_CHANGE_TIME.duration()).await;
    done
}
