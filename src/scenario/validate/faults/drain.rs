//! The `drain` fault.

use super::prelude::*;

tables! {
    /// Cordons the cluster nodes that host the targets and evicts the targets' pods, subject to the
    /// PodDisruptionBudget. Each target gets a dedicated cluster node. The replacement pod stays pending until that
    /// cluster node is uncordoned, unless another cluster node is free and the pod's volumes can move there. Kubernetes
    /// only.
    Drain "`drain`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "wipe", "unsafe_double_sign", "expect_blocked"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<Drain>()
});

impl FaultTable for Drain {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::KubeNode(KubeNodeAction::Drain),
            "drain the cluster node of {targets}",
        ))
    }
}
