//! Runs a scenario without faults against simulated RPC endpoints, so that benchmarks can measure trialnet alone.
//!
//! `trialnet-simulator SCENARIO RUN_DIR` runs the engine on one thread. Its child, `trialnet-simulator SCENARIO`,
//! serves one loopback port for each node.

mod server;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use trialnet_backend::{BoxFuture, Deployer, LinkState, Links, NodeOps, Nodes, ProcessOp, Teardown, unsupported};
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst};
use trialnet_model::record::process::NodeState;
use trialnet_model::{BackendKind, Invariant, NodeName};
use trialnet_report::layout::LOGS;
use trialnet_report::run_dir::RunDir;
use trialnet_rpc::endpoint::Endpoint;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    trialnet_host::resources::raise_file_limit();
    let mut args = std::env::args_os().skip(1).map(PathBuf::from);
    let file = args.next().ok_or("usage: trialnet-simulator SCENARIO RUN_DIR")?;
    let options = trialnet_scenario::Options {
        seed: Some(1),
        backend: BackendKind::Kubernetes,
        chains: &trialnet_chains::BUILTIN,
    };
    let loaded = trialnet_scenario::load(&file, &options)?;
    let mut plan = loaded.plan.into_first();
    // The nodes have no processes that could be stopped.
    plan.invariants.disabled.insert(Invariant::CleanShutdown);
    let Some(path) = args.next() else {
        return Ok(server::serve(&plan).await?);
    };

    let mut command = Command::new(std::env::current_exe()?);
    let mut server = command
        .arg(&file)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let lines = BufReader::new(server.stdout.take().ok_or("the server has no output")?).lines();
    let mut run_dir = RunDir::create(&path, &plan, &loaded.text)?;
    let mut backend = Simulated {
        addresses: BTreeMap::new(),
        logs: path.join(LOGS).into(),
    };
    for (node, line) in plan.network.nodes.iter().zip(lines) {
        backend.addresses.insert(node.name.clone(), line?.parse()?);
        std::fs::write(backend.log(&node.name, ""), "")?;
    }
    let (records, events) = tokio::sync::mpsc::unbounded_channel();
    Box::pin(trialnet_engine::run(Setup {
        chain: trialnet_chains::chain_by_name(&plan.network.chain),
        plan: plan.into(),
        run: "simulated".to_owned(),
        deployer: Arc::new(backend),
        records,
        events,
        cancel: Cancel::default(),
        control: trialnet_engine::Control::default(),
        sink: &mut |event| run_dir.event(&event).expect("the run directory is writable"),
        keep: Keep::Never,
    }))
    .await;
    // This closes the server's input, which ends it.
    Ok(server.wait().map(drop)?)
}

/// A backend whose nodes are only RPC endpoints.
#[derive(Clone)]
struct Simulated {
    addresses: BTreeMap<NodeName, SocketAddr>,
    logs: Box<Path>,
}

impl Deployer for Simulated {
    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            trialnet_kubernetes::objects::addresses(requests, links, &trialnet_kubernetes::objects::RunScope::default())
        })
    }

    fn run_job<'a>(&'a self, _: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move { Err(unsupported("run jobs")) })
    }

    fn apply<'a>(&'a self, _: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move { Ok(NodeOps::new(Arc::new(self.clone()))) })
    }

    fn destroy(&self, _: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move { Vec::new() })
    }
}

impl Nodes for Simulated {
    fn control<'a>(&'a self, _: &'a NodeName, _: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Err(unsupported("control processes")) })
    }

    fn state<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move { Err(unsupported("inspect processes")) })
    }

    fn endpoint(&self, node: &NodeName, _: &str) -> Result<Endpoint, InfraError> {
        Ok(self.addresses[node].into())
    }

    fn log(&self, node: &NodeName, _: &str) -> PathBuf {
        self.logs.join(format!("{node}.log"))
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }
}

impl Links for Simulated {
    fn set_links<'a>(&'a self, _: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Err(unsupported("change links")) })
    }

    fn probe_links<'a>(
        &'a self,
        _: &'a [LinkId],
        _: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move { Err(unsupported("probe links")) })
    }

    fn probe_packets<'a>(
        &'a self,
        _: &'a [(NodeName, NodeName)],
        _: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move { Err(unsupported("probe links")) })
    }
}
