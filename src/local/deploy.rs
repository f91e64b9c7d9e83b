//! Creates and removes the nodes of a local run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use trialnet_agent::net::proxy::LinkDef;
use trialnet_agent::runner::{self, Task, TaskOutput};
use trialnet_agent::supervise::local::protocol::LocalRequest;
use trialnet_agent::supervise::protocol::{ComponentDef, NodeDef, SupervisorRequest};
use trialnet_agent::wire::Helper;
use trialnet_backend::{BoxFuture, Deployer, NodeOps, Teardown};
use trialnet_host::resources;
use trialnet_model::Plan;
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec, SCRATCH};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::sync::lock;
use trialnet_secrets as secrets;
use trialnet_tasks::try_join_all;

use super::{Local, SLOW_REQUEST_TIMEOUT, address, blocking, exposure, home, traffic};

/// How much longer than the nodes' grace period the local supervisor may take to tear down before trialnet kills it.
const TEARDOWN_SLACK: Duration = Duration::from_millis(1500);

impl Local {
    /// Returns the interface through which the engine controls this run's nodes, links and volumes.
    #[must_use]
    pub fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            clients: Some(this.clone()),
            volumes: Some(this.clone()),
            clocks: Some(this.clone()),
            #[cfg(target_os = "linux")]
            disks: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    /// Writes the files of new or replaced nodes, and registers their commands with the local supervisor.
    pub(super) async fn install(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        home::check_binaries(specs, &self.shared.options.exe)?;
        let mut defs = Vec::new();
        for spec in specs {
            defs.push(self.define(spec)?);
            self.write_files(spec.clone()).await?;
        }
        #[cfg(target_os = "linux")]
        for def in &mut defs {
            self.attach_disk_server(def).await?;
        }
        self.command(LocalRequest::Mask(secrets::current())).await?;
        self.command(LocalRequest::Define(defs)).await?;
        self.track(specs);
        Ok(())
    }

    /// Writes the files of a node's components that are down. Those of a running component include its socket.
    pub(super) async fn write_files(&self, mut spec: NodeSpec) -> Result<(), InfraError> {
        if let Some(tracked) = lock(&self.shared.nodes).get(&spec.name) {
            spec.components
                .retain(|component| tracked.live_processes().all(|(name, _)| *name != component.name));
        }
        let scratch = self.shared.options.homes().join(SCRATCH);
        self.write_home(&spec.name.clone(), move |dir| home::write(dir, &scratch, &spec))
            .await
    }

    /// Calls `write` with the home directory of a node, unless the run was torn down.
    pub(super) async fn write_home(
        &self,
        node: &str,
        write: impl FnOnce(&Path) -> Result<(), InfraError> + Send + 'static,
    ) -> Result<(), InfraError> {
        let shared = Arc::clone(&self.shared);
        let home = self.shared.options.home(node);
        let written = blocking(move || {
            // The lock is held during the write, so that a teardown waits for it.
            let is_open = lock(&shared.homes_open);
            if !*is_open {
                return Err(InfraError::new(InfraCode::TornDown, "the run was already torn down"));
            }
            write(&home)
        });
        written.await?.map_err(|error| error.on_node(node))
    }

    fn define(&self, spec: &NodeSpec) -> Result<NodeDef, InfraError> {
        let options = &self.shared.options;
        let home = options.home(&spec.name);
        let mut components = Vec::new();
        for component in &spec.components {
            components.push(ComponentDef {
                name: component.name.clone(),
                version: component.version.clone(),
                binary: home::resolve_binary(&component.program, &options.exe)?,
                args: component.args.clone(),
                env: home::environment(&options.run_id, Some(&spec.name), &home, &component.env),
            });
        }
        Ok(NodeDef {
            name: spec.name.clone(),
            components,
            volumes: spec.volumes.iter().map(|volume| home.join(volume)).collect(),
            home: home::working_directory(&home, &spec.volumes),
        })
    }
}

/// Returns the definition of each link's proxy, and of a link from each node to its own advertised peer ports.
fn define_links(addresses: &Addresses, requests: &[NodeRequest], links: &[LinkId]) -> Result<Vec<LinkDef>, InfraError> {
    let mut defs = Vec::new();
    for link in links {
        let listen = addresses.links[link];
        let dialer = addresses.nodes.get(&link.from);
        defs.push(LinkDef {
            link: link.clone(),
            listen,
            target: address::port_address(addresses, &link.to, &link.port)?,
            advertised: addresses.nodes[&link.to].advertised.get(&link.port).copied(),
            source: dialer.and_then(|dialer| address::link_source(dialer.ip)),
            throughput_probe: address::throughput_probe(listen),
        });
    }
    for NodeRequest { node, ports, .. } in requests {
        let own = &addresses.nodes[node];
        for port in ports.iter().filter(|port| port.is_peer) {
            let Some(&address) = own.advertised.get(&*port.name) else {
                continue;
            };
            defs.push(LinkDef {
                link: LinkId::to_self(node, &port.name),
                listen: address,
                target: address::port_address(addresses, node, &port.name)?,
                advertised: Some(address),
                source: address::link_source(own.ip),
                throughput_probe: None,
            });
        }
    }
    Ok(defs)
}

impl Deployer for Local {
    fn run_dir(&self) -> Option<&Path> {
        Some(&self.shared.options.run_dir)
    }

    fn runs_in_state_dir(&self) -> bool {
        !self.shared.options.lasting_homes.is_empty()
    }

    fn prepare_sent_step<'a>(&'a self, _: &'a Plan, _: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        // The step may have brought a credential.
        Box::pin(self.command(LocalRequest::Mask(secrets::current())))
    }

    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            exposure::check(&self.shared.options.unconfined_components)?;
            let mut addresses = address::choose(self, requests, links).await?;
            let defs = define_links(&addresses, requests, links)?;
            self.open_port_proxies(requests, &mut addresses).await?;
            let baseline = blocking(traffic::Baseline::read).await?;
            self.command(LocalRequest::OpenLinks(defs)).await?;
            self.write_home(SCRATCH, |dir| home::create_volumes(dir, &[])).await?;
            addresses.scratch = Some(self.shared.options.homes().join(SCRATCH));
            self.shared.network.get_or_init(|| (addresses.clone(), baseline));
            Ok(addresses)
        })
    }

    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move {
            let options = &self.shared.options;
            // Node names do not start with a dot.
            let scratch = format!(".job-{}", job.name.replace('/', "."));
            let name = job.node.as_deref().unwrap_or(&scratch);
            let volumes = job.volumes.clone();
            self.write_home(name, move |dir| home::create_volumes(dir, &volumes))
                .await?;
            let home = options.home(name);
            let binary = home::resolve_binary(&job.program, &options.exe)?;
            let task = Task {
                env: home::environment(&options.run_id, None, &home, &job.env),
                unset_env: vec![String::new()],
                ..Task::from_job(job, &binary, &home::working_directory(&home, &job.volumes))
            };
            let result = runner::run_on_host(&options.exe, &options.run_id, task).await;
            TaskOutput::finish_job(result, job, &options.logs())
        })
    }

    fn prepare_replacements<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { home::check_binaries(specs, &self.shared.options.exe) })
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move {
            self.install(specs).await?;
            let mut starts = Vec::new();
            for spec in specs.iter().filter(|spec| spec.started) {
                starts.push(self.node_request::<()>(&spec.name, None, SupervisorRequest::Start, SLOW_REQUEST_TIMEOUT));
            }
            try_join_all(starts).await?;
            Ok(self.ops())
        })
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move {
            let options = &self.shared.options;
            lock(&self.shared.oom_kills).poll();
            // Each of these may be a mount point or a symbolic link.
            let mut directories = vec![options.run_dir.clone(), options.logs(), options.homes()];
            directories.extend(lock(&self.shared.nodes).keys().map(|node| options.home(node)));
            let supervisor = self.shared.supervisor.get().map(Helper::pid);
            resources::check(directories, supervisor).await
        })
    }

    fn destroy(&self, Teardown { grace, keep_homes }: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            *lock(&self.shared.homes_open) = false;
            self.close_port_proxies();
            let Some(supervisor) = self.shared.supervisor.get() else {
                return Vec::new();
            };
            supervisor.expect_exit();
            let request = LocalRequest::Teardown { grace, keep_homes };
            let timeout = grace.duration() + TEARDOWN_SLACK;
            let reported = supervisor.request::<Vec<String>>(request, timeout).await;
            supervisor.wait_or_kill(reported.is_ok().then_some(timeout)).await;
            #[cfg(target_os = "linux")]
            self.stop_disk_servers().await;
            // Sweep regardless of what the local supervisor reported.
            let shared = Arc::clone(&self.shared);
            let found = blocking(move || shared.sweep(keep_homes)).await;
            let mut left = found.unwrap_or_else(|error| vec![format!("could not check for leftovers: {error}")]);
            left.extend(reported.unwrap_or_default());
            left.sort();
            left.dedup();
            left
        })
    }
}
