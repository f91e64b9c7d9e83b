//! The `stop` fault.

use super::prelude::*;

tables! {
    /// Stops nodes gracefully and keeps them down.
    Stop "`stop`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "wipe", "unsafe_double_sign", "every", "times"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<Stop>()
});

impl FaultTable for Stop {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(Disruption::Process(ProcessAction::Stop), "stop {targets}"))
    }
}
