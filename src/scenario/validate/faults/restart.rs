//! The `restart` fault.

use super::prelude::*;

tables! {
    /// Stops nodes gracefully and starts them again immediately.
    Restart "`restart`" = "nodes" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "wipe", "unsafe_double_sign"],
    examples: &[r#"nodes = "validator-0""#],
    transient: true,
    ..FaultType::new::<Restart>()
});

impl FaultTable for Restart {
    fn lower(&self, _: &FaultStep<'_>, _: &mut Reporter<'_>) -> Option<Lowered> {
        Some(Lowered::new(
            Disruption::Process(ProcessAction::Restart),
            "restart {targets}",
        ))
    }
}
