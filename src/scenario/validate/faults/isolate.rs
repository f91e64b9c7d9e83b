//! The `isolate` fault.

use trialnet_model::fault::port::PortShape;

use super::port;
use super::prelude::*;
use super::service_links::{cut_off, find_client};

tables! {
    /// Cuts all links of the target nodes, or cuts one service off from the networks that it `connects`.
    Isolate "`isolate`" = "nodes" {
        /// The name of a port, such as "rpc". Only this port is then cut, for its clients; peers notice nothing.
        port: String,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[r#"nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<Isolate>()
});

impl FaultTable for Isolate {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if let Some(name) = &self.port {
            let description = format!("cut port {name} of {{targets}}");
            return port::lower(step, name, PortShape::CUT, description, out);
        }
        if let Some(service) = step.shared.nodes.as_ref().and_then(|nodes| find_client(step, nodes)) {
            return cut_off(service, None, out);
        }
        Some(Lowered::new(
            Disruption::Link(LinkSet::OfTargets, Impairment::Cut),
            "isolate {targets}",
        ))
    }

    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        port::check_signers(step, self.port.as_ref(), fault, out);
    }
}
