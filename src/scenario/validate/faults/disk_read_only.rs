//! The `disk_read_only` fault.

use super::prelude::*;

tables! {
    /// Restarts nodes on a read-only volume. Kubernetes only.
    DiskReadOnly "`disk_read_only`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<DiskReadOnly>()
});

impl FaultTable for DiskReadOnly {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::Volume(VolumeCondition::ReadOnly),
            "start {targets} on a read-only volume",
        ))
    }
}
