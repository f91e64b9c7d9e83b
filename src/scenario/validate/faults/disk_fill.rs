//! The `disk_fill` fault.

use trialnet_model::kubernetes::quantity::Quantity;

use super::prelude::*;

tables! {
    /// Fills the first volume of each target, which must be size-limited. Writes may fail and nodes may exit. Nodes
    /// that exited are restarted when the fault is reverted. Kubernetes only.
    DiskFill "`disk_fill`" = "percent" {
        /// Minimum volume usage in percent, from 1 to 100.
        percent: u64 = required,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"percent = 100, nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<DiskFill>()
});

impl FaultTable for DiskFill {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let percent = u8::try_from(out.number_in_range(&self.percent, "percent", 1, 100)?).ok()?;
        let size = Quantity::parse(step.net.plan.kubernetes.storage.as_deref().unwrap_or(MEMORY_STORAGE))?.bytes();
        let fill = Disruption::Volume(VolumeCondition::Fill(Fill { percent, size }));
        Some(Lowered::new(
            fill,
            format!("fill the volume of {{targets}} to {percent} %"),
        ))
    }

    /// Checks that the volumes to fill are size-limited, and that their contents fit in the containers' memory limits.
    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        let size = fault
            .stressor()
            .and_then(|stress| stress.fill)
            .map_or(0, |fill| fill.size);
        let plan = &step.net.plan;
        let limits: Vec<_> = plan
            .target_names()
            .enumerate()
            .map(|(target, name)| (name, plan.resources(target).memory_limit.as_deref()))
            .collect();
        let too_small = limits.iter().find_map(|&(name, limit)| {
            (fault.targets.nodes().contains(name) && Quantity::parse(limit?)?.bytes() <= size).then_some((name, limit?))
        });
        let (message, label, help) = if plan.network.persistence != Persistence::Memory {
            (
                "`disk_fill` requires a size-limited volume; the targets' volumes may share the cluster node's disk"
                    .to_owned(),
                "volume is not size-limited",
                "use `persistence = \"memory\"`, which gives each node a memory-backed volume of the size `storage` in \
                 `[backend.kubernetes]`",
            )
        } else if size > MAX_SIZE_WITHOUT_LIMIT && limits.iter().any(|(_, limit)| limit.is_none()) {
            (
                "filling a volume of this size could exhaust the cluster node's memory".to_owned(),
                "no memory limit",
                "set a `memory_limit` greater than `storage`, or reduce `storage` to at most 256Mi",
            )
        } else if let Some((name, limit)) = too_small {
            (
                format!(
                    "the volume does not fit in {name}'s `memory_limit` of {limit}: its contents count as container \
                     memory"
                ),
                "would run out of memory",
                "raise `memory_limit` well above `storage`",
            )
        } else {
            return;
        };
        out.report(code::DISK_FILL, step.span(), message, label, help);
    }
}

/// Largest memory-backed volume that may be filled if the containers have no memory limit.
const MAX_SIZE_WITHOUT_LIMIT: u64 = 256 << 20;
