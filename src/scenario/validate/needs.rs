//! Rejects the features that the nodes or a defined chain cannot provide.

use trialnet_chain::Governance;
use trialnet_model::capability::{Capability, Need, NodeKind, need};
use trialnet_model::codes::scenario as code;
use trialnet_model::{NodeName, RpcData};

use super::phase_results::CheckedNetwork;
use super::reporter::Reporter;
use crate::diag::Span;
use crate::raw;

/// The keys that apply only to nodes that trialnet creates.
pub(super) const CONFIGURATION_KEYS: [&str; 13] = [
    "config", "chain_id", "accounts", "genesis", "app", "keys", "env", "args", "files", "peers", "topology", "seeds",
    "deploy",
];

/// Returns the kind of the nodes of `network` that have the fewest capabilities. For keys that precede the nodes.
pub(super) fn most_restricted_kind(network: &raw::Network, out: &Reporter<'_>) -> NodeKind {
    let mut groups = network.groups.iter().flat_map(|groups| &groups.0);
    if network.attach.is_some() {
        NodeKind::AttachedPod
    } else if groups.any(|(_, group)| group.deploy.is_some()) {
        NodeKind::DeployedPod
    } else {
        NodeKind::Own(out.options.backend)
    }
}

/// Rejects the `feature` at `span`, which concerns the whole network, unless the network meets `need`.
pub(super) fn require_of_network(
    net: &CheckedNetwork,
    need: Need,
    feature: &str,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    out.require_of_kind(net.plan.default_node_kind(), &[need], feature, span)?;
    if need.capability != Capability::GeneratedFiles || net.plan.uses_generated_files() {
        return Some(());
    }
    let message = format!(
        "{feature} has to {}, but the pods make their own genesis and keys",
        need.purpose
    );
    let help = "remove it, or pass trialnet's files to the pods: no template of `deploy` reads `group.nodes` or \
                `genesis_url`";
    out.reject(code::UNSUPPORTED, span, message, "needs trialnet's genesis", help)
}

/// Rejects the `feature` at `span` unless each of `nodes` meets its `needs`.
pub(super) fn require_of_nodes(
    net: &CheckedNetwork,
    nodes: &[NodeName],
    needs: &[Need],
    feature: &str,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    // If no node of the network could meet the needs, naming one would mislead.
    out.require_of_kind(net.plan.default_node_kind(), needs, feature, span)?;
    for node in nodes {
        out.require_of_kind(net.plan.node_kind(node), needs, &format!("{feature} on `{node}`"), span)?;
    }
    Some(())
}

/// Rejects the keys of the network, a group or a version that configure nodes, unless trialnet generates their files.
pub(super) fn check_configuration_keys(net: &CheckedNetwork, keys: &raw::PresentKeys, out: &mut Reporter<'_>) {
    for (key, at) in keys.among(&CONFIGURATION_KEYS) {
        require_of_network(net, need::CONFIGURE, &format!("`{key}`"), at, out);
    }
}

/// Reports a problem and returns `None` if a definition describes the chain.
pub(super) fn forbid_defined(
    net: &CheckedNetwork,
    span: &Span,
    message: &str,
    help: &str,
    out: &mut Reporter<'_>,
) -> Option<()> {
    match net.plan.network.definition {
        Some(_) => out.reject_on_chain(span, message, help),
        None => Some(()),
    }
}

/// Rejects the expectation or upgrade at `span` if the nodes cannot report the data `what` over RPC.
pub(super) fn require_query(net: &CheckedNetwork, what: RpcData, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if net.plan.network.exposes(what) {
        return Some(());
    }
    let key = match what {
        RpcData::Peers => "peers",
        RpcData::Version => "version",
        RpcData::Blocks | RpcData::Parents | RpcData::States => "block",
        RpcData::Validators => "validators",
    };
    reject_missing_query(key, span, out)
}

/// Rejects the key at `span`, which needs the query `key` of the chain definition.
pub(super) fn reject_missing_query(key: &str, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let message = format!("the chain definition has no `{key}` query");
    let help = format!("add `{key}` to `[queries]`");
    out.reject(code::UNSUPPORTED, span, message, "not available over RPC", help)
}

/// Reports a problem and returns `None` on a defined chain whose nodes' consensus keys are unknown.
pub(super) fn require_known_keys(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if (net.plan.network.definition.as_ref()).is_none_or(|chain| chain.validator_id.is_some()) {
        return Some(());
    }
    let message = "the chain definition does not say which node has which consensus key";
    out.reject_on_chain(span, message, "add `validator_id` to the definition")
}

/// Returns the chain's governance. If it has none, reports `message`, and advises to remove `subject`.
pub(crate) fn require_governance(
    net: &CheckedNetwork,
    span: &Span,
    subject: &str,
    message: &str,
    out: &mut Reporter<'_>,
) -> Option<&'static dyn Governance> {
    if let Some(governance) = net.chain?.capabilities().governance {
        return Some(governance);
    }
    let chains = out.chains_with(|chain| chain.capabilities().governance.is_some());
    let help = format!("remove {subject}; it only applies to {} chains", chains.titles());
    out.reject_on_chain(span, message, &help)
}
