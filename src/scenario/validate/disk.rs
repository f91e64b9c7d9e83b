//! Validates the disk faults `disk_fill` and `disk_read_only`.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, FaultKind, Fill, MEMORY_STORAGE, OnRestart, Persistence, Targets};

use super::faults::basic_fault;
use super::kubernetes::parse_quantity;
use super::stress::quantity_to_bytes;
use super::{Checker, StepContext};
use crate::raw;
use crate::raw::At;

/// Largest memory-backed volume that may be filled if the containers have no memory limit: 256 MiB.
const MAX_SIZE_WITHOUT_LIMIT: f64 = 268_435_456.0;

impl Checker<'_> {
    pub(super) fn disk_fill(&mut self, here: &StepContext, fill: &At<raw::DiskFill>) -> Option<Action> {
        let raw::DiskFill {
            nodes,
            pick,
            percent,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &fill.value;
        self.require_capability("fill", &here.key)?;
        let duration = self.fault_duration(duration.as_ref());
        let percent = self.number_in_range(percent.as_ref(), "percent", 1, 100)?;
        let message = "`disk_fill` cannot target the leader: its targets must be known before the run";
        let targets = self.static_targets(here, nodes.as_ref(), pick.as_ref(), (code::DISK_FILL, message))?;
        let size = self.fillable_size(here, &targets)?;
        let fill = Fill {
            percent: u8::try_from(percent).unwrap_or(100),
            size,
        };
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, FaultKind::DiskFill(fill), targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    pub(super) fn disk_read_only(&mut self, here: &StepContext, fault: &At<raw::TimedFault>) -> Option<Action> {
        let raw::TimedFault {
            nodes,
            pick,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &fault.value;
        self.require_capability("read-only", &here.key)?;
        let duration = self.fault_duration(duration.as_ref());
        if let Some(setting) = on_restart.as_ref().filter(|setting| setting.0 == OnRestart::Reapply) {
            let message = "`disk_read_only` cannot be reapplied: a new container mounts the volume as writable again";
            let help = "remove `on_restart`, or set it to \"drop\"";
            return self.reject(
                code::ON_RESTART,
                &setting.at,
                message,
                "not supported for `disk_read_only`",
                help,
            );
        }
        let on_restart = self.check_on_restart(on_restart.as_ref())?;
        let message = "`disk_read_only` cannot target the leader: its targets must be known before the run";
        let targets = self.static_targets(here, nodes.as_ref(), pick.as_ref(), (code::DISK_READ_ONLY, message))?;
        let fault = Fault {
            on_restart,
            ..basic_fault(here, FaultKind::DiskReadOnly, targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    /// Returns the volume size in bytes, after checking that the volumes are size-limited and fit within the
    /// containers' memory limits.
    fn fillable_size(&mut self, here: &StepContext, targets: &Targets) -> Option<u64> {
        if self.plan.network.persistence != Persistence::Memory {
            let message = "`disk_fill` requires a size-limited volume; this one may share the cluster node's disk";
            let help = "use `persistence = \"memory\"`, which gives each node a memory-backed volume of the size \
                        `storage` in `[backend.kubernetes]`";
            return self.reject(code::DISK_FILL, &here.key, message, "volume is not size-limited", help);
        }
        let size = parse_quantity(self.plan.kubernetes.storage.as_deref().unwrap_or(MEMORY_STORAGE))?;
        let unlimited = |node: &trialnet_model::Node| node.resources.memory_limit.is_none();
        if size > MAX_SIZE_WITHOUT_LIMIT && self.plan.network.nodes.iter().any(unlimited) {
            let message = "filling a volume of this size could exhaust the cluster node's memory";
            let help = "set a `memory_limit` greater than `storage`, or reduce `storage` to at most 256Mi";
            return self.reject(code::DISK_FILL, &here.key, message, "no memory limit", help);
        }
        let nodes = &self.plan.network.nodes;
        let small = nodes.iter().find_map(|node| {
            let limit = node.resources.memory_limit.as_deref()?;
            let targeted = targets.nodes().contains(&node.name);
            (targeted && parse_quantity(limit)? <= size).then(|| (node.name.clone(), limit.to_owned()))
        });
        if let Some((name, limit)) = small {
            let message = format!(
                "the volume does not fit in {name}'s `memory_limit` of {limit}: its contents count as container memory"
            );
            let help = "raise `memory_limit` well above `storage`";
            return self.reject(code::DISK_FILL, &here.key, &message, "would run out of memory", help);
        }
        Some(quantity_to_bytes(size))
    }
}
