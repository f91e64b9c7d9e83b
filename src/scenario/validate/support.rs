//! Rejects the features that attached pods or a defined chain cannot provide.

use trialnet_model::RpcData;
use trialnet_model::codes::scenario as code;

use super::checked::CheckedNetwork;
use super::reporter::Reporter;
use crate::diag::Span;
use crate::raw;

/// The keys that apply only to nodes that trialnet creates.
const CONFIGURATION_KEYS: [&str; 14] = [
    "config", "chain_id", "accounts", "genesis", "app", "keys", "env", "args", "files", "peers", "topology", "seeds",
    "deploy", "context",
];

/// Rejects a feature if the network uses attached pods.
pub(super) fn forbid_attached(
    net: &CheckedNetwork,
    at: &Span,
    message: &str,
    help: &str,
    out: &mut Reporter<'_>,
) -> Option<()> {
    match net.plan.network.attach {
        Some(_) => out.reject(code::ATTACH, at, message, "not supported with `attach`", help),
        None => Some(()),
    }
}

/// Rejects the keys of the network, a group or a version that configure nodes, if those are attached pods.
pub(super) fn forbid_configuring_attached(net: &CheckedNetwork, keys: &raw::PresentKeys, out: &mut Reporter<'_>) {
    for (key, at) in keys.among(&CONFIGURATION_KEYS) {
        let help = format!("remove `{key}`; attached pods keep their existing configuration");
        forbid_attached(net, at, "trialnet cannot configure attached pods", &help, out);
    }
}

/// Rejects `operation` if the network uses attached pods, whose node processes trialnet's supervisor does not
/// control.
pub(super) fn require_supervisor(
    net: &CheckedNetwork,
    operation: &str,
    at: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    if net.plan.network.attach.is_none() {
        return Some(());
    }
    let message = format!("{operation} requires trialnet's supervisor in the pod, which attached pods do not have");
    let help = "attached pods support `kill` (with `method` or `restart = \"kubelet\"`), `pause`, link faults and \
                CPU `stress`; for anything else, remove `attach`";
    out.reject(code::UNSUPPORTED, at, message, "not supported with `attach`", help)
}

/// Reports a problem and returns `None` if a definition describes the chain.
pub(super) fn forbid_defined(
    net: &CheckedNetwork,
    at: &Span,
    message: &str,
    help: &str,
    out: &mut Reporter<'_>,
) -> Option<()> {
    match net.plan.network.definition {
        Some(_) => out.reject_on_chain(at, message, help),
        None => Some(()),
    }
}

/// Rejects the expectation or upgrade at the span `at` if the nodes cannot report the data `what` over RPC.
pub(super) fn require_query(net: &CheckedNetwork, what: RpcData, at: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if net.plan.network.exposes(what) {
        return Some(());
    }
    let key = match what {
        RpcData::Peers => "peers",
        RpcData::Version => "version",
        RpcData::Blocks | RpcData::Parents | RpcData::States => "block",
        RpcData::Validators => "validators",
    };
    reject_missing_query(key, at, out)
}

/// Rejects the key at the span `at`, which needs the query `key` of the chain definition.
pub(super) fn reject_missing_query(key: &str, at: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let message = format!("the chain definition has no `{key}` query");
    let help = format!("add `{key}` to `[queries]`");
    out.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
}

/// Reports a problem and returns `None` on a defined chain whose nodes' consensus keys are unknown.
pub(super) fn require_known_keys(net: &CheckedNetwork, at: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if (net.plan.network.definition.as_ref()).is_none_or(|chain| chain.validator_id.is_some()) {
        return Some(());
    }
    let message = "the chain definition does not say which node has which consensus key";
    out.reject_on_chain(at, message, "add `validator_id` to the definition")
}
