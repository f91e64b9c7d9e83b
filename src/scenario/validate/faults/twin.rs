//! The `twin` fault.

use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Definition;

use super::prelude::*;
use crate::fault_type::DoubleSignerRequest;
use crate::validate::network::twins::{check_twin_targets, require_unsafe_double_sign};

tables! {
    /// Starts a second instance of each target validator, named `VALIDATOR-twin`, with the same consensus key and its
    /// own peer identity. The revert kills the twin.
    Twin "`twin`" = "nodes" {
        /// Must be `true`, to confirm that the validators may double-sign.
        unsafe_double_sign: bool = required,
        /// The data that the twin starts with. Default: "data" if the chain's definition has `data_files`, and
        /// otherwise "genesis".
        from: TwinSource,
        /// The twin's peers for the whole run. Default: the validator's peers and their twins.
        peers: Selectors,
        /// Expects each twin to refuse to start: it must exit with an error that contains this text. The step fails
        /// if a twin follows the chain instead.
        expect_exit: String,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for"],
    examples: &[r#"nodes = "validator-0", unsafe_double_sign = true, for = "30s""#],
    ..FaultType::new::<Twin>()
});

impl FaultTable for Twin {
    fn double_signers(&self) -> Option<DoubleSignerRequest<'_>> {
        Some(DoubleSignerRequest {
            peers: self.peers.as_ref(),
        })
    }

    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        require_unsafe_double_sign(self.unsafe_double_sign.value()?, step.span(), out)?;
        let definition = step.net.chain?.definition(&step.net.plan.network);
        if let Some(from) = &self.from
            && from.value == TwinSource::Data
            && definition.data_files.is_empty()
        {
            let help = "add `data_files` to the chain's definition, or use `from = \"genesis\"`";
            return out.reject_on_chain(&from.at, "it is unknown which files hold a node's data", help);
        }
        out.require_non_empty(&[&self.expect_exit]);
        if step.has("for")
            && let Some(key) = self.expect_exit.key_span()
        {
            let message = "`for` could end the fault before the twin exits";
            return out.reject(code::TWIN, key, message, "waits for the exit", "remove `for`");
        }
        Some(lower(&definition, self.from.value(), self.expect_exit.value()))
    }

    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        check_twin_targets(step, fault, out);
    }
}

/// Returns a fault that starts a twin of each target.
fn lower(definition: &Definition, from: Option<TwinSource>, refusal: Option<String>) -> Lowered {
    let mut copy = definition.key_files.clone();
    let description = if from == Some(TwinSource::Genesis) || definition.data_files.is_empty() {
        "twin {targets} from genesis"
    } else {
        copy.extend(definition.data_files.iter().cloned());
        "twin {targets} from a copy of the data"
    };
    Lowered::new(Disruption::Twin { copy, refusal }, description)
}

keywords! {
    /// The data that a twin starts with.
    pub(crate) enum TwinSource {
        /// A copy of the validator's data, as from a disk snapshot. The validator is paused while it is copied.
        Data = "data",
        /// No data: the twin fetches all blocks from its peers.
        Genesis = "genesis",
    }
}
