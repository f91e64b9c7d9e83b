//! Completes a chain definition with the requests that trialnet sends to the nodes, once these are known.

use std::collections::BTreeMap;

use trialnet_chain::JobOutputs;
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Definition;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::{Capability, RpcData};

use super::operations::validate_operations;
use super::query::{RequestScope, validate_metric, validate_queries, validate_query};
use super::setup::check_setup;
use crate::diag::Span;
use crate::raw::{self, OptionalKey as _};
use crate::validate::needs::require_query;
use crate::validate::network::overrides::accounts::has_balances;
use crate::validate::network::versions::{check_combined_config, check_config, check_version};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Checks that the definition can start the scenario's nodes, and renders its templates with placeholders. Returns
/// the definition with its queries and diagnostics.
pub(in crate::validate) fn check_definition(
    net: &CheckedNetwork,
    keys: &raw::Definition,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<Definition> {
    let chain = net.chain?;
    let plan = &net.plan;
    let network = &plan.network;
    let mut definition = network.stored_definition()?.clone();
    let mut addresses = Addresses::default();
    let mut outputs = JobOutputs::new();
    if plan.network_has(Capability::GeneratedFiles) {
        addresses = placeholder_addresses(chain, plan);
        outputs = if network.is_plain_adapter() {
            // The chain's own templates are not the scenario's concern, and rendering them all is slow.
            chain.placeholder_outputs(plan)
        } else {
            check_setup(net, chain, keys, &definition, span, out)
        };
    }
    let variables = NetworkVariables::new(chain, plan, &addresses, &outputs).of_node(0);
    let layout = chain.layout(network);
    let scope = RequestScope::new(&variables, &layout);
    for (name, table) in keys.diagnostics.iter().flat_map(|tables| &tables.value.0) {
        // The name becomes a file name.
        out.check_name("diagnostic name", name, 40);
        if let Some(query) = validate_query(net, &table.0, &table.at, scope, out) {
            definition.diagnostics.insert(name.value.clone(), query);
        }
    }
    definition.operations = validate_operations(net, keys, &variables, &layout, out);
    for metric in keys.metrics.iter().flat_map(|list| &list.value) {
        let raw::Metric(table) = &metric.value;
        if let Some(name) = &table.name {
            definition
                .metrics
                .extend(validate_metric(name, &table.metric, &layout, out));
        }
    }
    if network.adapter_definition.is_some() {
        check_adapter_defaults(net, keys, out);
        return Some(definition);
    }
    let queries = validate_queries(net, keys.client.as_ref(), keys.queries.as_ref(), span, scope, out)?;
    let can_send = queries.can_send_tx() || queries.needs_signed_txs() && has_balances(net);
    if definition.blocks_need_txs
        && !can_send
        && let Some(span) = keys.empty_blocks.key_span()
    {
        let signing = out.key_hint(net.chain, "empty_blocks");
        let message = format!("`empty_blocks = false` requires a `send_tx` query, or {signing}");
        let help = "add it to `[queries]`";
        out.report(code::QUERY, span, message, "needs transactions", help);
    }
    Some(Definition { queries, ..definition })
}

/// Checks the default version and `config` of a chain in Rust, which depend on the scenario's versions and nodes.
fn check_adapter_defaults(net: &CheckedNetwork, keys: &raw::Definition, out: &mut Reporter<'_>) {
    let version = &net.plan.network.version;
    for (_, table) in keys.components.iter().flat_map(|tables| &tables.value.0) {
        if let Some(name) = table.version.as_ref().filter(|name| name.value == *version) {
            check_version(net, name, out);
        }
    }
    check_config(net.chain, keys.config.as_ref(), version, out);
    check_combined_config(net, keys.config.as_ref(), &[BTreeMap::new()], out);
}

/// Checks that a definition's `validator_id` and its queries about validators are used together.
pub(in crate::validate) fn check_validator_id(net: &CheckedNetwork, keys: &raw::Definition, out: &mut Reporter<'_>) {
    if let Some(at) = keys.validator_id.key_span() {
        require_query(net, RpcData::Validators, at, out);
    } else if let Some(queries) = &keys.queries {
        let help = "add `validator_id`, a template of the ID under which the `validators` query lists `node`";
        for (name, at) in [
            ("set_validator", queries.set_validator.key_span()),
            ("signers", queries.signers.key_span()),
        ] {
            let Some(at) = at else { continue };
            let message = format!("`{name}` requires `validator_id`");
            out.report(code::QUERY, at, message, "the nodes' IDs are unknown", help);
        }
    }
}
