//! Decides whether one more run fits beside those that are running.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::demand::{Demand, Requests};
use super::host::Spare;
use super::starvation::Waits;

/// The share of the cores that should stay idle, for the bursts of work at each block.
const CPU_RESERVE: f64 = 0.1;
/// Runs that together need at most this share of the cores get it even on a busy host, because the kernel favors
/// processes that mostly sleep.
const FAIR_SHARE: f64 = 0.1;
/// Nodes grow during a run, so they need this many times their estimated memory.
const MEMORY_FACTOR: u64 = 3;
/// For how long no run starts after a running network has waited for a CPU.
const STARVATION_PAUSE: Duration = Duration::from_secs(2);
/// The most runs at a time. The local backend has 126 address ranges, which other processes need too.
pub const MAX_RUNS: usize = 64;

/// How far an admitted run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its nodes start, which takes much more CPU time than their blocks will.
    Starting,
    Running,
    TearingDown,
}

/// An admitted run.
#[derive(Debug)]
pub(super) struct Tenant {
    pub(super) demand: Demand,
    pub(super) stage: Stage,
    /// Whether another run has run at the same time.
    pub(super) had_neighbors: bool,
    pub(super) waits: Waits,
}

/// What a cluster had free before the first run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cluster {
    pub(super) is_on_host: bool,
    pub(super) free: Requests,
}

/// The admitted runs, and the limits for further ones.
#[derive(Debug)]
pub(super) struct Tenants {
    pub(super) runs: BTreeMap<u64, Tenant>,
    /// When a network last waited for a CPU after it had become ready.
    pub(super) last_starvation: Option<Instant>,
    /// `None` until a run needs a cluster.
    pub(super) cluster: Option<Cluster>,
    pub(super) max_jobs: Option<NonZeroUsize>,
    pub(super) cores: usize,
}

impl Tenants {
    /// Whether a run with `demand` may start now. `spare` is `None` before the first measurement.
    pub(super) fn has_room(&self, demand: &Demand, spare: Option<Spare>) -> bool {
        // A run that is too large for the host gets the best that there is.
        if self.runs.is_empty() {
            return true;
        }
        if demand.is_alone || self.runs.values().any(|run| run.demand.is_alone) {
            return false;
        }
        if self.runs.len() >= self.max_jobs.map_or(MAX_RUNS, NonZeroUsize::get) {
            return false;
        }
        if self.in_stage(Stage::Starting).count() >= self.cores {
            return false;
        }
        let Some(spare) = spare else { return false };
        self.has_cpus(demand, spare) && self.has_memory(demand, spare) && self.has_cluster_room(demand)
    }

    fn in_stage(&self, stage: Stage) -> impl Iterator<Item = &Demand> {
        let runs = self.runs.values().filter(move |run| run.stage == stage);
        runs.map(|run| &run.demand)
    }

    fn has_cpus(&self, demand: &Demand, spare: Spare) -> bool {
        let cores = self.cores as f64;
        let reserve = CPU_RESERVE * cores;
        // The measurement does not show yet what the starting runs will need.
        let starting: f64 = self.in_stage(Stage::Starting).map(|run| self.cpus_of(run)).sum();
        let running: f64 = self.in_stage(Stage::Running).map(|run| self.cpus_of(run)).sum();
        let unmeasured = starting + self.cpus_of(demand);
        let estimated = running + unmeasured;
        if estimated + reserve > cores {
            return false;
        }
        let is_starving = self.last_starvation.is_some_and(|at| at.elapsed() < STARVATION_PAUSE);
        if self.in_stage(Stage::Running).any(|run| run.takes_idle_cpus) {
            // Such a run keeps the host busy, and its own nodes waiting, however much room there is.
            return !is_starving || self.runs.len() < self.cores;
        }
        !is_starving && (estimated <= FAIR_SHARE * cores || unmeasured + reserve <= spare.cpus)
    }

    fn has_memory(&self, demand: &Demand, spare: Spare) -> bool {
        let mut needed = 0;
        for run in self.in_stage(Stage::Starting).chain([demand]) {
            if self.is_on_host(run) {
                needed += run.memory_mb * MEMORY_FACTOR + run.stress_memory_mb;
            }
        }
        // A fault may come at any time.
        for run in self.in_stage(Stage::Running) {
            if self.is_on_host(run) {
                needed += run.stress_memory_mb;
            }
        }
        needed <= spare.memory_mb
    }

    fn has_cluster_room(&self, demand: &Demand) -> bool {
        let Some(Cluster { free, .. }) = self.cluster else {
            return true;
        };
        // The pods of a run hold their requests until the end of its teardown.
        let mut total = demand.requests;
        for run in self.runs.values() {
            total.pods += run.demand.requests.pods;
            total.cpu_millis += run.demand.requests.cpu_millis;
            total.memory_mb += run.demand.requests.memory_mb;
        }
        total.pods <= free.pods && total.cpu_millis <= free.cpu_millis && total.memory_mb <= free.memory_mb
    }

    fn is_on_host(&self, demand: &Demand) -> bool {
        demand.requests.pods == 0 || self.cluster.is_none_or(|cluster| cluster.is_on_host)
    }

    fn cpus_of(&self, demand: &Demand) -> f64 {
        if !self.is_on_host(demand) {
            return demand.poll_cpus;
        }
        demand.idle_cpus + demand.load_cpus + demand.poll_cpus
    }
}
