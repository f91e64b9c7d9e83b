//! Measures what this host has to spare.

use std::time::Duration;

use sysinfo::System;

/// The time between two measurements.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// The weight of the newest measurement of the CPUs. Nodes work in bursts, once per block.
const NEWEST_WEIGHT: f64 = 0.4;

/// The resources that no process uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spare {
    /// CPU cores, on average over about the last second.
    pub(super) cpus: f64,
    pub(super) memory_mb: u64,
}

/// A source of measurements.
pub(super) trait Meter: Send {
    /// Measures the time since the last call, which is at least [`INTERVAL`] ago.
    fn measure(&mut self) -> Spare;
}

/// Measures this host, and the cgroup of this process if that has a memory limit.
pub(super) struct HostMeter {
    /// `None` on a platform that cannot be measured, where only the estimates limit the runs.
    system: Option<System>,
    idle_cpus: Option<f64>,
}

impl HostMeter {
    pub(super) fn new() -> Self {
        let mut system = System::new().ok();
        if let Some(system) = &mut system {
            system.refresh_cpu_usage();
        }
        Self {
            system,
            idle_cpus: None,
        }
    }
}

impl Meter for HostMeter {
    fn measure(&mut self) -> Spare {
        let Some(system) = &mut self.system else {
            return Spare {
                cpus: f64::INFINITY,
                memory_mb: u64::MAX,
            };
        };
        system.refresh_cpu_usage();
        system.refresh_memory();
        let idle_share = 1.0 - f64::from(system.global_cpu_usage()) / 100.0;
        let newest = idle_share * system.cpus().len() as f64;
        let earlier = self.idle_cpus.unwrap_or(newest);
        let cpus = earlier + NEWEST_WEIGHT * (newest - earlier);
        self.idle_cpus = Some(cpus);

        let mut memory = system.available_memory();
        if let Some(cgroup) = system.cgroup_limits() {
            // Its free memory leaves out the page cache, which the kernel can reclaim.
            memory = memory.min(cgroup.total_memory.saturating_sub(cgroup.rss));
        }
        Spare {
            cpus,
            memory_mb: memory >> 20,
        }
    }
}
