//! Estimates from its plan what a run needs. `cargo xtask bench node-cost` measures the inputs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use trialnet_model::plan::inputs::Difference;
use trialnet_model::series::{BuiltinSeries, Series, Unit};
use trialnet_model::{Action, Capability, Condition, Disruption, Ms, Plan, Provider, ScenarioPlan, Step};
use trialnet_scenario::quorum_analysis::estimate_run_length;

/// An estimate of a pod's memory apart from its node: the agent, the pause container and containerd's shim.
const POD_MEMORY_MB: u64 = 10;
/// How many transactions cost a node about as much CPU time as an empty block.
const TXS_PER_BLOCK_COST: f64 = 100.0;
/// The CPU time that trialnet and a node spend on one poll, in milliseconds.
const POLL_CPU_MS: f64 = 1.0;

/// What a run needs while its steps run.
#[derive(Clone, Debug, Default)]
pub struct Demand {
    /// The nodes that run on this host. A cluster is assumed to, unless the scenario says otherwise.
    pub nodes: usize,
    /// The CPU cores of those nodes while they are idle.
    pub idle_cpus: f64,
    /// Their memory.
    pub memory_mb: u64,
    /// The CPU cores that the loads and the `stress` faults add to them.
    pub(super) load_cpus: f64,
    /// Whether the run has work that takes all idle CPU time, and only slows down without it: reads without pause, or
    /// the search for generated transactions.
    pub(super) takes_idle_cpus: bool,
    /// The memory that the `stress` faults hold.
    pub(super) stress_memory_mb: u64,
    /// The CPU cores for polling all nodes.
    pub(super) poll_cpus: f64,
    /// The requests of the run's pods.
    pub(super) requests: Requests,
    /// The resources that only one run can have at a time.
    pub(super) claims: BTreeMap<Claim, Access>,
    /// Whether no other run may run at the same time.
    pub(super) is_alone: bool,
    length: Ms,
}

/// The resources of pods in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Requests {
    pub(super) pods: u64,
    pub(super) cpu_millis: u64,
    pub(super) memory_mb: u64,
}

/// A resource outside a run that the run names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// A fixed port on this host.
    Port(u16),
    /// A saved state or a state directory.
    Path(PathBuf),
    /// The user's own objects in the cluster, whose names trialnet does not make unique.
    UserObjects,
}

/// How a run uses a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Shared,
    Exclusive,
}

impl Demand {
    /// Returns the demand of all networks of a scenario.
    #[must_use]
    pub fn of(plan: &ScenarioPlan) -> Self {
        let mut demand = Self::default();
        for network in plan.networks() {
            demand.add_nodes(network);
            demand.add_claims(network);
            demand.is_alone |= needs_host_alone(network);
            demand.length = demand.length.max(estimate_run_length(network));
        }
        demand
    }

    /// Adds a fixed port on this host that the caller opens for the run.
    pub fn claim_port(&mut self, port: u16) {
        self.claims.insert(Claim::Port(port), Access::Exclusive);
    }

    /// Makes the run wait until it has the host to itself.
    pub const fn require_host_alone(&mut self) {
        self.is_alone = true;
    }

    /// Returns a key by which to sort runs stably into the order of their starts.
    #[must_use]
    pub fn start_order(&self) -> impl Ord + use<> {
        // One run may save the state that the next one starts from, so such runs keep their order.
        if self.claims.keys().any(|claim| matches!(claim, Claim::Path(_))) {
            return (false, std::cmp::Reverse(Ms(u64::MAX)));
        }
        // No other run could start while one waits to be alone.
        (self.is_alone, std::cmp::Reverse(self.length))
    }

    fn add_nodes(&mut self, plan: &Plan) {
        let network = &plan.network;
        let count = network.nodes.len();
        self.poll_cpus += count as f64 * POLL_CPU_MS / plan.poll_interval().0 as f64;
        if !plan.network_has(Capability::StartedByRun) {
            return;
        }
        let in_pods = plan.backend.has(Capability::Pod);
        if in_pods {
            let requests = trialnet_kubernetes::demand(plan);
            self.requests.pods += requests.pods;
            self.requests.cpu_millis += requests.cpu_millis;
            self.requests.memory_mb += requests.memory_mb;
            if plan.kubernetes.provider == Some(Provider::Existing) {
                return;
            }
        }
        let cost = trialnet_chains::chain_by_name(&network.chain).info().node_cost;
        let block_cpu_ms = cost.cpu_per_block.0 as f64;
        // With four validators, about a quarter of a node's work is handling their votes.
        let validators = network.nodes.iter().filter(|node| node.power > 0).count();
        let vote_factor = 0.75 + validators as f64 / 16.0;
        self.nodes += count;
        self.idle_cpus += count as f64 * block_cpu_ms * vote_factor / network.block_time.0 as f64;
        self.load_cpus += count as f64 * highest_rate(plan) * block_cpu_ms / TXS_PER_BLOCK_COST / 1000.0;
        self.memory_mb += count as u64 * (cost.memory_mb + if in_pods { POD_MEMORY_MB } else { 0 });
        let is_read_without_pause = network.differing_nodes(Difference::Reads).next().is_some();
        self.takes_idle_cpus |= is_read_without_pause || plan.generated_loads().next().is_some();
        self.add_stress(plan);
    }

    /// Adds the largest `stress` fault.
    fn add_stress(&mut self, plan: &Plan) {
        let mut most_threads = 0;
        let mut most_bytes = 0;
        for fault in plan.every_fault() {
            let targets = fault.targets.nodes().len().max(1) as u64;
            for disruption in fault.disruptions().iter() {
                if let Disruption::Stress { cpu, memory } = disruption {
                    most_threads = most_threads.max(u64::from(*cpu) * targets);
                    most_bytes = most_bytes.max(memory.saturating_mul(targets));
                }
            }
        }
        self.load_cpus += most_threads as f64;
        self.stress_memory_mb += most_bytes >> 20;
    }

    fn add_claims(&mut self, plan: &Plan) {
        for published in &plan.network.published {
            self.claim_port(published.address.port());
        }
        let data = &plan.network.data;
        if let Some(path) = &data.from {
            self.claims.entry(Claim::Path(path.clone())).or_insert(Access::Shared);
        }
        for path in data.save.iter().chain(&data.state_dir) {
            self.claims.insert(Claim::Path(path.clone()), Access::Exclusive);
        }
        let changes_objects = plan.steps.iter().any(|step| step.change.is_some());
        if plan.network.attach.is_some() || !plan.kubernetes.deployed.is_empty() || changes_objects {
            self.claims.insert(Claim::UserObjects, Access::Exclusive);
        }
    }
}

/// Returns the highest rate of any load, in transactions per second.
fn highest_rate(plan: &Plan) -> f64 {
    let mut highest: f64 = 0.0;
    for step in &plan.steps {
        if let Action::Load(load) = &step.action {
            highest = highest.max(load.rate);
        }
    }
    highest
}

/// Whether other runs would change the result of this one, or its faults would affect them.
fn needs_host_alone(plan: &Plan) -> bool {
    plan.has_cluster_outage() || !plan.dedicated_nodes().is_empty() || plan.steps.iter().any(measures_performance)
}

fn measures_performance(step: &Step) -> bool {
    match &step.action {
        Action::Load(load) => !load.ramp.is_empty(),
        Action::Expect(expect) => match &expect.condition {
            Condition::Load { .. } => true,
            Condition::Series(condition) => {
                condition.series == Series::Builtin(BuiltinSeries::Cpu)
                    || matches!(condition.series.unit(), Unit::Seconds | Unit::TxPerSecond)
            }
            _ => false,
        },
        _ => false,
    }
}
