//! The `pause` fault.

use super::prelude::*;

tables! {
    /// Pauses nodes (SIGSTOP).
    Pause "`pause`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<Pause>()
});

impl FaultTable for Pause {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::Process(ProcessAction::Pause),
            "pause {targets}",
        ))
    }
}
