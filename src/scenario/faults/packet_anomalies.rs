//! The `packet_duplicate`, `packet_corrupt` and `packet_reorder` faults.

use super::prelude::*;

tables! {
    /// Duplicates packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketDuplicate "`packet_duplicate`" {
        /// Percentage of packets that arrive twice, from 1 to 50, in each direction.
        percent: f64 = required,
    }

    /// Flips a bit in packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketCorrupt "`packet_corrupt`" {
        /// Percentage of packets that arrive with a wrong checksum, from 1 to 50, in each direction.
        percent: f64 = required,
    }

    /// Reorders packets on all links of some nodes, or on the links between two sets of nodes. Kubernetes only.
    PacketReorder "`packet_reorder`" {
        /// Percentage of packets that are held back for 10 ms, from 1 to 50, in each direction.
        percent: f64 = required,
    }
}

macro_rules! register {
    ($table:ident, $anomaly:ident, $verb:literal) => {
        inventory::submit!(FaultType {
            shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
            examples: &[r#"percent = 10, nodes = ["validator-0"], for = "5s""#],
            sessions: Sessions::None,
            ..FaultType::new::<$table>()
        });

        impl FaultTable for $table {
            fn lower(&self, check: &mut Checker<'_>, step: &FaultStep<'_>) -> Option<Lowered> {
                lower(check, step, self.percent.as_ref(), PacketAnomaly::$anomaly, $verb)
            }
        }
    };
}

register!(PacketDuplicate, Duplicate, "duplicate");
register!(PacketCorrupt, Corrupt, "corrupt");
register!(PacketReorder, Reorder, "reorder");

fn lower(
    check: &mut Checker<'_>,
    step: &FaultStep<'_>,
    percent: Option<&At<f64>>,
    anomaly: PacketAnomaly,
    verb: &str,
) -> Option<Lowered> {
    let percent = percent.and_then(|percent| check.in_range(percent, "percent", 1.0, 50.0));
    let on_links = percent.map(|percent| {
        let description = format!("{verb} {percent} % of packets on {{links}} each way");
        move |links| {
            Lowered::new(
                Disruption::Link(links, Impairment::Anomaly { anomaly, percent }),
                description,
            )
        }
    });
    check.impair_links(step, on_links)
}
