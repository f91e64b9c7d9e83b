//! The `cordon` fault.

use super::prelude::*;

tables! {
    /// Marks the cluster nodes that host the targets as unschedulable, as before maintenance. Running pods stay. Each
    /// target gets a dedicated cluster node. Kubernetes only.
    Cordon "`cordon`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<Cordon>()
});

impl FaultTable for Cordon {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::KubeNode(KubeNodeAction::Cordon),
            "cordon the cluster node of {targets}",
        ))
    }
}
