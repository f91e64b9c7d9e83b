//! The `node_failure` fault.

use super::prelude::*;

tables! {
    /// Fails the cluster nodes that host the targets, by stopping or pausing their kind containers. Each target gets a
    /// dedicated cluster node.
    NodeFailure "`node_failure`" = "method" {
        /// "stop" powers the cluster node off, which terminates its processes. "pause" freezes it.
        method: Outage = required,
    }
}

keywords!(impl Outage);

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for"],
    examples: &[r#"method = "stop", nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<NodeFailure>()
});

impl FaultTable for NodeFailure {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        let outage = self.method.value()?;
        let description = match outage {
            Outage::Stop => "stop the cluster node of {targets}",
            Outage::Pause => "pause the cluster node of {targets}",
        };
        Some(Lowered::new(
            Disruption::KubeNode(KubeNodeAction::Fail(outage)),
            description,
        ))
    }
}
