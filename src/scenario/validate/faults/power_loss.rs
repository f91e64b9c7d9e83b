//! The `power_loss` fault.

use super::prelude::*;
use crate::raw::OptionalKey as _;

tables! {
    /// Kills nodes, and discards what they wrote to their home directory without syncing it. They stay down until the
    /// fault ends or a `start` step names them.
    PowerLoss "`power_loss`" = "nodes" {
        /// Whether each file keeps a random first part of its unsynced data, up to a multiple of 512 bytes. Default:
        /// false.
        torn: bool,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    variants: &["torn = true"],
    ..FaultType::new::<PowerLoss>()
});

impl FaultTable for PowerLoss {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if step.net.plan.network.persistence.is_lost(false) {
            let message = "`power_loss` keeps synced data, but `persistence = \"ephemeral\"` deletes it";
            return out.reject(
                code::WIPE,
                step.span(),
                message,
                "no data survives",
                "remove `persistence`",
            );
        }
        let torn = self.torn.value().unwrap_or_default();
        let manner = if torn { ", with torn writes" } else { "" };
        Some(Lowered {
            disruptions: vec![
                Disruption::Process(ProcessAction::Kill),
                Disruption::DiscardWrites { torn },
            ],
            description: format!("cut the power of {{targets}}{manner}"),
            ..Lowered::default()
        })
    }

    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        if let Some(id) = step
            .timeline
            .active_fault_on(fault.targets.nodes(), |other| other.impact().blocks_writes())
        {
            let message = format!("cannot verify a power loss while `{id}` keeps the probe from writing to the disk");
            out.report(
                code::UNSUPPORTED,
                step.span(),
                message,
                "overlapping disk faults",
                "heal that fault first",
            );
        }
    }
}
