//! Decides when each of several runs starts, for `run`, `explore`, `shrink` and the test runner.
//!
//! A run first gets the resources that it claims, such as a fixed port, and then waits for its turn. In its turn, it
//! starts as soon as both the estimates of all plans and the measured load of the host leave room for it. Later runs do
//! not overtake it, so a large run is not delayed forever.

mod admission;
mod demand;
mod host;
mod starvation;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{Instant, timeout_at};
use trialnet_kubernetes::provider::Flags;
use trialnet_model::record::{Event, Phase, Record};
use trialnet_model::sync::lock;
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, ScenarioPlan};
use trialnet_report::exit;

pub use self::admission::MAX_RUNS;
use self::admission::{Cluster, Stage, Tenant, Tenants};
pub use self::demand::Demand;
use self::demand::{Access, Claim, Requests};
use self::host::{HostMeter, Meter, Spare};
use self::starvation::Waits;

/// The kubelet's default `maxPods` of 110, less the pods of Kubernetes itself.
pub const PODS_PER_KUBE_NODE: usize = 100;

/// Admits runs to this host and to one cluster. Its clones share their runs.
#[derive(Clone)]
pub struct Scheduler(Arc<Shared>);

struct Shared {
    tenants: Mutex<Tenants>,
    /// Wakes the run whose turn it is.
    changed: Notify,
    /// Held by the run whose turn it is. Tokio's locks are first in, first out.
    turn: tokio::sync::Mutex<Turn>,
    claims: Mutex<BTreeMap<Claim, Arc<RwLock<()>>>>,
    cluster_flags: Flags,
}

/// The state that only the next run to start needs.
struct Turn {
    next_id: u64,
    meter: Box<dyn Meter>,
    spare: Option<Spare>,
    measured: Instant,
}

/// The claims that a run holds.
#[derive(Default)]
struct Claims {
    shared: Vec<OwnedRwLockReadGuard<()>>,
    exclusive: Vec<OwnedRwLockWriteGuard<()>>,
}

/// The room of one admitted run, which is free again when this is dropped.
pub struct Slot {
    id: u64,
    shared: Arc<Shared>,
    _claims: Claims,
}

impl Scheduler {
    /// Creates a scheduler that admits at most `max_jobs` runs at a time. `cluster_flags` select the cluster.
    #[must_use]
    pub fn new(max_jobs: Option<NonZeroUsize>, cluster_flags: Flags) -> Self {
        // This respects the CPU affinity and the CPU quota of a container.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self::with_meter(max_jobs, cluster_flags, cores, Box::new(HostMeter::new()))
    }

    fn with_meter(max_jobs: Option<NonZeroUsize>, cluster_flags: Flags, cores: usize, meter: Box<dyn Meter>) -> Self {
        Self(Arc::new(Shared {
            tenants: Mutex::new(Tenants {
                runs: BTreeMap::new(),
                last_starvation: None,
                cluster: None,
                max_jobs,
                cores,
            }),
            changed: Notify::new(),
            turn: tokio::sync::Mutex::new(Turn {
                next_id: 0,
                meter,
                spare: None,
                measured: Instant::now(),
            }),
            claims: Mutex::default(),
            cluster_flags,
        }))
    }

    /// Waits until the run of `plan` may start. Runs get their turns in the order in which these futures are first
    /// polled. Dropping the future gives up the place.
    pub async fn admit(&self, plan: &ScenarioPlan, demand: Demand) -> Slot {
        let claims = self.acquire(&demand.claims).await;
        let mut turn = self.0.turn.lock().await;
        if demand.requests.pods > 0 && lock(&self.0.tenants).cluster.is_none() {
            let cluster = Box::pin(self.read_cluster(plan)).await;
            lock(&self.0.tenants).cluster = Some(cluster);
        }
        loop {
            if turn.measured.elapsed() >= host::INTERVAL {
                turn.spare = Some(turn.meter.measure());
                turn.measured = Instant::now();
            }
            if lock(&self.0.tenants).has_room(&demand, turn.spare) {
                break;
            }
            // The kernel announces no change of its load.
            let _due = timeout_at(turn.measured + host::INTERVAL, self.0.changed.notified()).await;
        }
        turn.next_id += 1;
        self.add_tenant(turn.next_id, demand);
        Slot {
            id: turn.next_id,
            shared: Arc::clone(&self.0),
            _claims: claims,
        }
    }

    /// Acquires the claims in their order, so that two runs never wait for each other.
    async fn acquire(&self, wanted: &BTreeMap<Claim, Access>) -> Claims {
        let mut claims = Claims::default();
        for (claim, access) in wanted {
            let resource = Arc::clone(lock(&self.0.claims).entry(claim.clone()).or_default());
            match access {
                Access::Shared => claims.shared.push(resource.read_owned().await),
                Access::Exclusive => claims.exclusive.push(resource.write_owned().await),
            }
        }
        claims
    }

    async fn read_cluster(&self, plan: &ScenarioPlan) -> Cluster {
        let Some(room) = trialnet_kubernetes::free_room(&plan.first().kubernetes, &self.0.cluster_flags).await else {
            // The run will create a kind cluster, or report why it cannot reach one.
            let free = Requests {
                pods: PODS_PER_KUBE_NODE as u64,
                cpu_millis: lock(&self.0.tenants).cores as u64 * 1000 / 2,
                memory_mb: u64::MAX,
            };
            return Cluster { is_on_host: true, free };
        };
        Cluster {
            is_on_host: room.is_on_host,
            free: Requests {
                pods: room.pods,
                cpu_millis: room.cpu_millis,
                memory_mb: room.memory_mb,
            },
        }
    }

    fn add_tenant(&self, id: u64, demand: Demand) {
        let mut tenants = lock(&self.0.tenants);
        for run in tenants.runs.values_mut() {
            run.had_neighbors = true;
        }
        let tenant = Tenant {
            demand,
            stage: Stage::Starting,
            had_neighbors: !tenants.runs.is_empty(),
            waits: Waits::default(),
        };
        tenants.runs.insert(id, tenant);
    }
}

impl Slot {
    /// Takes note of an event of the run. The next run may be waiting for this one to become ready.
    pub fn observe(&self, event: &Event) {
        let Event::Record(timed) = event else { return };
        if let Some(run) = lock(&self.shared.tenants).runs.get_mut(&self.id)
            && run.stage != Stage::TearingDown
        {
            run.waits.advance(timed.at);
        }
        match &timed.record {
            Record::Ready => self.enter(Stage::Running),
            Record::Phase(Phase::TearingDown) => self.enter(Stage::TearingDown),
            Record::CpuWait { wait, .. } => self.note_wait(wait.waited),
            Record::PollDelay { by, interval } if by > interval => self.note_wait(*by),
            _ => {}
        }
    }

    /// Whether a shortage that was measured beside other runs explains why this one has no result about the chain. It
    /// should then be repeated alone. A failure of the chain always stands, because the judge has already allowed for starvation.
    #[must_use]
    pub fn was_starved(&self, plan: &ScenarioPlan, report: &Report) -> bool {
        if !exit::is_retryable(exit::for_outcome(plan, report)) {
            return false;
        }
        let tenants = lock(&self.shared.tenants);
        let run = &tenants.runs[&self.id];
        run.had_neighbors
            && report
                .findings
                .first()
                .is_some_and(|finding| run.waits.explain(finding))
    }

    fn enter(&self, stage: Stage) {
        if let Some(run) = lock(&self.shared.tenants).runs.get_mut(&self.id) {
            run.stage = stage;
        }
        self.shared.changed.notify_one();
    }

    fn note_wait(&self, length: Ms) {
        let mut tenants = lock(&self.shared.tenants);
        let Some(run) = tenants.runs.get_mut(&self.id) else {
            return;
        };
        if run.stage != Stage::TearingDown {
            run.waits.add(length);
        }
        // Nodes that start together always wait for each other.
        if run.stage == Stage::Running {
            tenants.last_starvation = Some(Instant::now());
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.shared.tenants).runs.remove(&self.id);
        self.shared.changed.notify_one();
    }
}
