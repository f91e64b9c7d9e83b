//! The `packet_loss` fault.

use super::prelude::*;
use crate::validate::steps::fault::impair_links;

tables! {
    /// Drops packets on all links of some nodes, or on the links between two sets of nodes. Requires a backend with
    /// packet-level faults.
    PacketLoss "`packet_loss`" = "percent" {
        /// Percentage of packets to drop, from 1 to 90. Applied independently to each packet, in each direction.
        percent: f64 = required,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
    examples: &[r#"percent = 10, nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<PacketLoss>()
});

impl FaultTable for PacketLoss {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let percent = self.percent.as_ref().and_then(|percent| {
            if (1.0..=90.0).contains(&percent.value) {
                return Some(percent.value);
            }
            let message = format!("`percent` must be between 1 and 90, found {percent}");
            let help = "to drop all packets, use `partition` or `isolate`";
            out.reject(code::OUT_OF_RANGE, &percent.at, message, "out of range", help)
        });
        impair_links(step, percent.map(|percent| move |links| lower(links, percent)), out)
    }
}

/// Returns a fault that drops `percent` percent of the packets on `links`.
pub(crate) fn lower(links: LinkSet, percent: f64) -> Lowered {
    let description = format!("drop {percent} % of packets on {{links}} each way");
    Lowered::new(Disruption::Link(links, Impairment::Loss { percent }), description)
}
