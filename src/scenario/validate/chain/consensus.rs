//! Validates the consensus model of a chain definition.

use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::{ConsensusModel, QuorumFraction};

use crate::raw::{self, At, Consensus, OptionalKey as _};
use crate::validate::reporter::Reporter;

/// Returns the consensus model that the keys `consensus`, `depth` and `slots_per_epoch` describe.
pub(super) fn validate_consensus_model(keys: &raw::Definition, out: &mut Reporter<'_>) -> ConsensusModel {
    let consensus = keys.consensus.as_ref();
    let depth = keys.depth.as_ref();
    if let Some(slots) = &keys.slots_per_epoch
        && !matches!(keys.consensus.value(), Some(Consensus::Gasper))
    {
        let message = "`slots_per_epoch` only applies to `consensus = \"gasper\"`";
        out.report(
            code::DEFINITION,
            &slots.key,
            message,
            "no effect",
            "remove `slots_per_epoch`",
        );
    }
    let model = match consensus.map(|consensus| (consensus.value, &consensus.at)) {
        None | Some((Consensus::Unknown, _)) => ConsensusModel::Unknown,
        Some((Consensus::Bft, _)) => ConsensusModel::Bft,
        Some((Consensus::Clique, _)) => ConsensusModel::Clique,
        Some((Consensus::Raft, _)) => ConsensusModel::Raft,
        Some((Consensus::Gasper, _)) => {
            let slots = out.number_in_range(&keys.slots_per_epoch, "slots_per_epoch", 1, 1024);
            ConsensusModel::Gasper {
                slots_per_epoch: slots.unwrap_or(32),
            }
        }
        Some((Consensus::LongestChain, at)) => {
            if depth.is_none() {
                let message =
                    "`consensus = \"longest-chain\"` requires `depth`, the number of confirmations for finality";
                out.report(code::DEFINITION, at, message, "missing `depth`", "add `depth = 6`");
            }
            let depth = out.number_in_range(depth, "depth", 1, 10_000).unwrap_or(1);
            return ConsensusModel::LongestChain { depth };
        }
    };
    if let Some(key) = keys.on_demand.as_ref().filter(|key| key.value) {
        let message = "`on_demand` only applies to `consensus = \"longest-chain\"`";
        let help =
            "remove `on_demand`; for a chain that makes blocks only for transactions, set `empty_blocks = false`";
        out.report(code::DEFINITION, &key.key, message, "no effect", help);
    }
    if let Some(depth) = depth {
        let message = "`depth` only applies to `consensus = \"longest-chain\"`";
        let help = "remove `depth`, or use `consensus = \"longest-chain\"`";
        out.report(code::DEFINITION, &depth.key, message, "no effect", help);
    }
    model
}

/// Validates `quorum` against the chain's consensus model.
pub(super) fn quorum_fraction(
    quorum: &At<String>,
    consensus: ConsensusModel,
    out: &mut Reporter<'_>,
) -> Option<QuorumFraction> {
    if !matches!(consensus, ConsensusModel::Bft | ConsensusModel::Raft) {
        let message = "`quorum` only applies to `consensus = \"bft\"` and \"raft\"";
        return out.reject(code::DEFINITION, &quorum.key, message, "no effect", "remove `quorum`");
    }
    if let Some(fraction) = QuorumFraction::parse(quorum) {
        return Some(fraction);
    }
    let message = "`quorum` must be a comparison with a fraction, from \">1/2\" to \">=1/1\"";
    let help = "write \">2/3\" for more than two thirds, or \">=2/3\" if exactly two thirds are enough";
    out.reject(code::DEFINITION, &quorum.at, message, "invalid quorum", help)
}
