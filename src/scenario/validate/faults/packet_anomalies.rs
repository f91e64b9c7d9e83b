//! The `packet_duplicate`, `packet_corrupt` and `packet_reorder` faults.

use super::prelude::*;
use crate::validate::steps::fault::impair_links;

tables! {
    /// Duplicates packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketDuplicate "`packet_duplicate`" = "percent" {
        /// Percentage of packets that arrive twice, from 1 to 50, in each direction.
        percent: f64 = required,
    }

    /// Flips a bit in packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketCorrupt "`packet_corrupt`" = "percent" {
        /// Percentage of packets that arrive with a wrong checksum, from 1 to 50, in each direction.
        percent: f64 = required,
    }

    /// Reorders packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketReorder "`packet_reorder`" = "percent" {
        /// Percentage of packets that are held back for 10 ms, from 1 to 50, in each direction.
        percent: f64 = required,
    }
}

macro_rules! register {
    ($table:ident, $anomaly:ident, $verb:literal) => {
        inventory::submit!(FaultType {
            shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
            examples: &[r#"percent = 10, nodes = "validator-0", for = "5s""#],
            ..FaultType::new::<$table>()
        });

        impl FaultTable for $table {
            fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
                lower(step, self.percent.as_ref(), PacketAnomaly::$anomaly, $verb, out)
            }
        }
    };
}

register!(PacketDuplicate, Duplicate, "duplicate");
register!(PacketCorrupt, Corrupt, "corrupt");
register!(PacketReorder, Reorder, "reorder");

fn lower(
    step: &FaultStep<'_>,
    percent: Option<&At<f64>>,
    anomaly: PacketAnomaly,
    verb: &str,
    out: &mut Reporter<'_>,
) -> Option<Lowered> {
    let percent = percent.and_then(|percent| out.in_range(percent, "percent", 1.0, 50.0));
    let on_links = percent.map(|percent| {
        let description = format!("{verb} {percent} % of packets on {{links}} each way");
        move |links| {
            Lowered::new(
                Disruption::Link(links, Impairment::Anomaly { anomaly, percent }),
                description,
            )
        }
    });
    impair_links(step, on_links, out)
}
