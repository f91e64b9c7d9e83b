//! The `isolate` fault.

use super::prelude::*;
use super::service_links::{cut_off, find_client};

tables! {
    /// Cuts all links of the target nodes, or cuts one service off from the networks that it `connects`.
    Isolate "`isolate`" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<Isolate>()
});

impl FaultTable for Isolate {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if let Some(service) = step.shared.nodes.as_ref().and_then(|nodes| find_client(step, nodes)) {
            return cut_off(service, None, out);
        }
        Some(Lowered::new(
            Disruption::Link(LinkSet::OfTargets, Impairment::Cut),
            "isolate {targets}",
        ))
    }
}
