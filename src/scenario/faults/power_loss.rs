//! The `power_loss` fault.

use super::prelude::*;

tables! {
    /// Kills nodes, and discards what they wrote to their home directory without syncing it. They stay down until the
    /// fault ends or a `start` step names them.
    PowerLoss "`power_loss`" {}
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"nodes = ["validator-0"], for = "5s""#],
    sessions: Sessions::None,
    ..FaultType::new::<PowerLoss>()
});

impl FaultTable for PowerLoss {
    fn lower(&self, check: &mut Checker<'_>, step: &FaultStep<'_>) -> Option<Lowered> {
        if check.plan.network.persistence.is_lost(false) {
            let message = "`power_loss` keeps synced data, but `persistence = \"ephemeral\"` deletes it";
            return check.reject(
                code::WIPE,
                step.span(),
                message,
                "no data survives",
                "remove `persistence`",
            );
        }
        Some(Lowered {
            disruptions: vec![Disruption::Process(ProcessAction::Kill), Disruption::DiscardWrites],
            description: "cut the power of {targets}".to_owned(),
            ..Lowered::default()
        })
    }

    fn check(&self, check: &mut Checker<'_>, step: &FaultStep<'_>, fault: &Fault) {
        if let Some(id) = check.active_fault_on(fault.targets.nodes(), |other| other.impact().blocks_writes) {
            let message = format!("cannot verify a power loss while `{id}` keeps the probe from writing to the disk");
            check.report(
                code::UNSUPPORTED,
                step.span(),
                message,
                "overlapping disk faults",
                "heal that fault first",
            );
        }
    }
}
