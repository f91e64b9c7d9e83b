//! The `isolate` fault.

use super::prelude::*;

tables! {
    /// Cuts all links of the target nodes.
    Isolate "`isolate`" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"nodes = ["validator-0"], for = "5s""#],
    ..FaultType::new::<Isolate>()
});

impl FaultTable for Isolate {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::Link(LinkSet::OfTargets, Impairment::Cut),
            "isolate {targets}",
        ))
    }
}
