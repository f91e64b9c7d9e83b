//! Validates the keys of a chain definition that do not depend on the nodes.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_chain::RPC;
use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::definition::{Component, Definition};

use super::jobs::{check_job_genesis, resolve_inputs, validate_job};
use crate::raw::{self, At, Consensus, Named, OptionalKey as _};
use crate::validate::component::{check_home_path, file_sources, validate_component};
use crate::validate::explore::validate_explore;
use crate::validate::reporter::Reporter;

pub(super) fn validate_definition(
    keys: &raw::Definition,
    components: Vec<Component>,
    runs_jobs: bool,
    out: &mut Reporter<'_>,
) -> Definition {
    if let Some(name) = &keys.name {
        out.check_name("chain name", name, 40);
    }
    let lists = [&keys.signing_state, &keys.key_files, &keys.data_files];
    for path in keys
        .genesis
        .iter()
        .chain(lists.into_iter().flatten().flat_map(|paths| &paths.value))
    {
        check_home_path(path, out);
    }
    let mut jobs = Vec::new();
    for job in keys.jobs.iter().flat_map(|jobs| &jobs.value) {
        check_job_genesis(job, keys, out);
        let job = validate_job(job, &components, &jobs, runs_jobs, out);
        jobs.push(job);
    }
    let delay = out.duration_in_range(&keys.genesis_delay, Ms(0), Ms::secs(3600));
    Definition {
        name: keys.name.value().unwrap_or_else(|| Definition::CHAIN.to_owned()),
        components,
        jobs,
        inputs: resolve_inputs(keys.inputs.as_ref(), out),
        files: file_sources(keys.files.as_ref(), out),
        genesis: keys.genesis.value(),
        blocks_need_txs: keys.empty_blocks.value() == Some(false),
        on_demand: keys.on_demand.value().unwrap_or_default(),
        explore: validate_explore(keys.explore.as_deref(), out),
        may_lose_blocks: keys.may_lose_blocks.value().unwrap_or_default(),
        vars: Named::to_map(keys.vars.as_ref()),
        validator_id: keys.validator_id.value(),
        equal_votes: keys.equal_votes.value().unwrap_or_default(),
        min_validators: (out.number_in_range(&keys.min_validators, "min_validators", 1, 1000)).unwrap_or_default(),
        signing_state: (keys.signing_state.is_some() || keys.consensus.value() == Some(Consensus::LongestChain))
            .then(|| raw::values(keys.signing_state.as_ref())),
        key_files: raw::values(keys.key_files.as_ref()),
        data_files: raw::values(keys.data_files.as_ref()),
        genesis_delay: delay.unwrap_or_default(),
        // Replaced when the nodes are known. If that fails, this client avoids follow-on errors about missing
        // queries.
        queries: BuiltinClient::MOST_CAPABLE.into(),
        diagnostics: BTreeMap::new(),
        operations: BTreeMap::new(),
        metrics: Vec::new(),
        fatal_log_patterns: raw::values(keys.fatal_log_patterns.as_ref()),
        clean_exit_codes: raw::values(keys.clean_exit_codes.as_ref()),
    }
}

pub(super) fn validate_components(tables: &At<Named<raw::Component>>, out: &mut Reporter<'_>) -> Vec<Component> {
    let mut names = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    let ports = tables.0.iter().filter_map(|(_, component)| component.ports.as_ref());
    for (name, port) in ports.flat_map(|ports| &ports.value.0) {
        let number = port.value.0.number.value();
        if !names.insert(name.as_str()) || number.is_some_and(|number| !numbers.insert(number)) {
            let message = format!("another port has the same name or number as `{name}`");
            let help = "the components of a node share an IP address; choose another name or number";
            out.report(code::DEFINITION, &name.at, message, "duplicate port", help);
        }
    }
    let has_invalid_ports = tables
        .0
        .iter()
        .any(|(_, table)| table.present.has("ports") && table.ports.is_none());
    if !names.contains(RPC) && !has_invalid_ports {
        let help = "add the port at which trialnet queries the node, for example `ports = { rpc = 8545 }`";
        let message = "no component has a port named `rpc`";
        out.report(code::DEFINITION, &tables.key, message, "missing port", help);
    }
    let components = tables
        .0
        .iter()
        .map(|(name, table)| validate_component(name, table, out));
    components.collect()
}
