//! The operations on the nodes, links and volumes of a local run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use trialnet_agent::data::{corrupt, files, snapshots};
use trialnet_agent::net::proxy::LinkRateLimit;
use trialnet_agent::runner::{self, Task};
use trialnet_agent::supervise::local::protocol::LocalRequest;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_backend::{
    BoxFuture, Clocks, LinkState, Links, Nodes, ProcessOp, Volumes, unknown_component, unsupported,
};
use trialnet_host::binary::running::hash_executables;
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp};
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::process::{ComponentState, ExecutionState, NodeState, ProcessUsage};
use trialnet_model::record::traffic::Traffic;
use trialnet_model::sync::lock;
use trialnet_rpc::endpoint::Endpoint;
use trialnet_tasks as tasks;

use super::{Local, REQUEST_TIMEOUT, SLOW_REQUEST_TIMEOUT, address, blocking, home, probe, throughput, traffic};

impl Local {
    /// Sends the local supervisor a request about a node, or about one of its components.
    pub(super) async fn node_request<T: DeserializeOwned>(
        &self,
        node: &NodeName,
        component: Option<&str>,
        request: SupervisorRequest,
        timeout: Duration,
    ) -> Result<T, InfraError> {
        let request = LocalRequest::Node {
            node: node.to_owned(),
            component: component.map(str::to_owned),
            request,
        };
        self.request(request, timeout).await
    }

    async fn volume_request<T: DeserializeOwned>(
        &self,
        node: &NodeName,
        request: SupervisorRequest,
    ) -> Result<T, InfraError> {
        self.node_request(node, None, request, SLOW_REQUEST_TIMEOUT).await
    }
}

impl Nodes for Local {
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let mut component = None;
            let mut timeout = REQUEST_TIMEOUT;
            let request = match op {
                ProcessOp::Start | ProcessOp::StartLeased => {
                    let spec = self.with_node(node, |tracked| tracked.spec.clone())?;
                    self.write_files(spec).await?;
                    if op == ProcessOp::Start {
                        SupervisorRequest::Start
                    } else {
                        SupervisorRequest::StartLeased
                    }
                }
                ProcessOp::Replace(spec, _) => {
                    self.install(std::slice::from_ref(spec)).await?;
                    SupervisorRequest::Start
                }
                ProcessOp::Stop(limits, target) => {
                    component = target;
                    timeout += limits.total.duration();
                    SupervisorRequest::Stop(limits)
                }
                // Only trialnet restarts local processes, so a crash is the same as a kill.
                ProcessOp::Kill(target) | ProcessOp::Crash(target) => {
                    component = target;
                    SupervisorRequest::Kill
                }
                ProcessOp::Pause => SupervisorRequest::Pause,
                ProcessOp::Resume => SupervisorRequest::Resume,
            };
            self.node_request(node, component, request, timeout).await
        })
    }

    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move {
            self.with_node(node, |tracked| {
                let components = tracked.spec.components.iter().map(|component| {
                    let (generation, process) = tracked.processes.get(&component.name).copied().unzip();
                    ComponentState {
                        name: component.name.clone(),
                        pid: process.map(|process| process.pid),
                        generation: generation.unwrap_or(0),
                        run: process.map_or(ExecutionState::Gone, |process| process.state()),
                        container: None,
                    }
                });
                NodeState {
                    components: components.collect(),
                }
            })
        })
    }

    fn executables<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<BTreeSet<String>, InfraError>> {
        Box::pin(async move {
            let mut components = self.state(node).await?.components;
            components.retain(|component| component.run != ExecutionState::Gone);
            let pids = components.into_iter().filter_map(|component| component.pid);
            let hashed = trialnet_tasks::spawn_blocking(move || pids.flat_map(hash_executables).collect()).await;
            hashed.map_err(|error| InfraError::new(InfraCode::Internal, error.to_string()))
        })
    }

    fn endpoint(&self, node: &NodeName, port: &str) -> Result<Endpoint, InfraError> {
        address::port_address(self.addresses(), node, port).map(Endpoint::from)
    }

    fn log(&self, node: &NodeName, component: &str) -> PathBuf {
        files::log_path(&self.shared.options.run_dir, node, component)
    }

    fn sync_logs<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(self.request(LocalRequest::SyncLogs(node.to_owned()), SLOW_REQUEST_TIMEOUT))
    }

    fn exec<'a>(
        &'a self,
        node: &'a NodeName,
        component: &'a str,
        exec: &'a Exec,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move {
            let options = &self.shared.options;
            let spec = self.with_node(node, |tracked| tracked.spec.clone())?;
            let found = spec.components.iter().find(|known| known.name == component);
            let component = found.ok_or_else(|| unknown_component(node, component))?;
            let home = options.home(node);
            let mut env: BTreeMap<_, _> = component.env.clone().into_iter().chain(exec.env.clone()).collect();
            env.insert(trialnet_host::COMMAND_VARIABLE.to_owned(), node.to_string());
            let task = Task {
                binary: home::resolve_binary(&component.program, &options.exe)?,
                aliases: component.program.aliases(),
                // Without the node's name, so that faults on the node's processes do not affect the command.
                env: home::environment(&options.run_id, None, &home, &env),
                unset_env: vec![String::new()],
                ..Task::from_exec(exec, &home::working_directory(&home, &spec.volumes))
            };
            let output = runner::run_on_host(&options.exe, &options.run_id, task).await;
            Ok(output.map_err(|error| error.on_node(node))?.last)
        })
    }

    fn exec_on_host<'a>(
        &'a self,
        exec: &'a Exec,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move {
            let options = &self.shared.options;
            let task = Task::from_exec(exec, directory);
            Ok(runner::run_on_host(&options.exe, &options.run_id, task).await?.last)
        })
    }

    fn measure_processes(&self) -> BoxFuture<'_, BTreeMap<NodeName, ProcessUsage>> {
        Box::pin(async move {
            let shared = self.shared.clone();
            blocking(move || shared.measure_processes()).await.unwrap_or_default()
        })
    }

    fn measure_data(&self) -> BoxFuture<'_, BTreeMap<NodeName, u64>> {
        Box::pin(async move {
            let shared = self.shared.clone();
            blocking(move || shared.measure_data()).await.unwrap_or_default()
        })
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            let shared = self.shared.clone();
            tasks::spawn_blocking(move || shared.record_cpu_waits());
            #[cfg(target_os = "linux")]
            self.renew_disk_leases().await?;
            self.command(LocalRequest::Renew).await
        })
    }
}

impl Links for Local {
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            // A proxy cannot drop packets, but it can limit the rate.
            if state.packets.iter().any(|shape| shape.loss > 0.0) {
                return Err(unsupported("drop packets"));
            }
            let mut rates = Vec::new();
            for shape in &state.packets {
                if let Some(rate) = shape.rate {
                    rates.push(LinkRateLimit {
                        from: shape.from.clone(),
                        to: shape.to.clone(),
                        rate,
                    });
                }
            }
            let shapes = state.shapes.clone();
            self.command(LocalRequest::SetLinks { shapes, rates }).await
        })
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move { probe::links(self.addresses(), links, options).await })
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move { throughput::measure_throughput(self.addresses(), pairs, burst).await })
    }

    fn probe_traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        Box::pin(async move {
            let mut roots = BTreeMap::new();
            for (name, tracked) in lock(&self.shared.nodes).iter().filter(|(name, _)| nodes.contains(name)) {
                roots.extend(tracked.live_processes().map(|(_, pid)| (pid, name.clone())));
            }
            let (addresses, baseline) = self.shared.network.get().cloned().unwrap_or_default();
            blocking(move || traffic::read(&addresses, &roots, &baseline)).await
        })
    }
}

impl Volumes for Local {
    /// Deletes a node's data in trialnet's own process. In the local supervisor, this would block other requests.
    fn wipe<'a>(&'a self, node: &'a NodeName, keep: &'a [String]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if self.with_node(node, |tracked| tracked.live_processes().next().is_some())? {
                let message = "the node is running; stop it before wiping its data";
                return Err(InfraError::new(InfraCode::NodeRunning, message).on_node(node));
            }
            let volumes = self.with_node(node, |tracked| tracked.spec.volumes.clone())?;
            let keep = keep.to_vec();
            self.write_home(node, move |home| {
                volumes
                    .iter()
                    .try_for_each(|volume| snapshots::wipe(&home.join(volume), &keep))
            })
            .await
        })
    }

    fn corrupt<'a>(&'a self, node: &'a NodeName, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            self.volume_request(node, SupervisorRequest::Corrupt(damages.to_vec()))
                .await
        })
    }

    fn copy<'a>(&'a self, node: &'a NodeName, op: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Copy(op.clone());
            let timeout = SLOW_REQUEST_TIMEOUT + op.extra_time();
            self.node_request(node, None, request, timeout).await
        })
    }

    fn read<'a>(&'a self, node: &'a NodeName, file: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        Box::pin(async move {
            self.volume_request(node, SupervisorRequest::Read(file.to_owned()))
                .await
        })
    }

    /// Hashes the node's matching files in trialnet's own process, independently of the supervisor that corrupts them.
    fn digests<'a>(&'a self, node: &'a NodeName, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>> {
        Box::pin(async move {
            let Some(volume) = self.with_node(node, |tracked| tracked.spec.volumes.first().cloned())? else {
                return Ok(Vec::new());
            };
            let root = self.shared.options.home(node).join(volume);
            let pattern = pattern.to_owned();
            let digests = blocking(move || corrupt::digests(&root, &pattern)).await?;
            digests.map_err(|error| error.on_node(node))
        })
    }
}

impl Clocks for Local {
    fn set_clock<'a>(&'a self, node: &'a NodeName, skew: ClockSkew) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            self.node_request(node, None, SupervisorRequest::SkewClock(skew), REQUEST_TIMEOUT)
                .await
        })
    }
}
