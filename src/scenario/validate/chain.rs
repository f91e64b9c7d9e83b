//! Validates a chain definition, and the parts of a scenario that depend on it.

mod extends;
mod operations;
pub(crate) mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use trialnet_chain::definition::{job_variables, placeholder_outputs};
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{Chain, RPC};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::{BuiltinClient, Queries};
use trialnet_model::definition::spec::{Addresses, JobOutput};
use trialnet_model::definition::{Component, Definition, Job};
use trialnet_model::quorum::{ConsensusModel, QuorumFraction};
use trialnet_model::{App, Capability, FORMAT, Ms, Network, RpcData, Version};
use trialnet_template::Variables;

use self::extends::{include_builtin, read_definition};
use self::operations::validate_operations;
use self::query::{RequestScope, validate_metric, validate_queries, validate_query};
use super::component::{
    check_component, check_env, check_files, check_home_path, check_host_path, copies_files, file_sources,
    include_file, require_executable, to_absolute_template, validate_component, validate_executable,
};
use super::format::report_other_format;
use super::needs::{most_restricted_kind, require_query};
use super::network::versions::{check_combined_config, check_config, check_version};
use super::phase_results::CheckedNetwork;
use super::reporter::Reporter;
use super::template::check_template;
use crate::diag::{Span, did_you_mean};
use crate::extension;
use crate::raw::{self, At, Consensus, Named, OptionalKey as _};

/// The result of the chain phase.
pub(crate) struct CheckedChain {
    pub(super) adapter: &'static dyn Chain,
    /// A network without nodes that has the chain's definition and default settings.
    pub(crate) defaults: Network,
    /// The keys of the chain's definition. Its templates are checked when the nodes are known.
    pub(super) keys: Rc<raw::Definition>,
    /// The versions that the definition of an extension gives its nodes, by name.
    pub(super) versions: Vec<(String, Version)>,
    /// Whether the definition has no error.
    pub(super) is_valid: bool,
}

/// The chain phase: finds the adapter of a network's `chain`, and validates its definition. Returns `None` if the
/// chain is unknown.
pub(crate) fn validate_chain(network: &raw::Network, out: &mut Reporter<'_>) -> Option<CheckedChain> {
    let chain = network.chain.as_ref()?;
    let known_errors = out.error_count();
    let (keys, base) = match &chain.value {
        raw::Chain::Name(name) => {
            let adapter = find_chain(name, &chain.at, out)?;
            let file = include_builtin(adapter, out)?;
            (Rc::new(read_definition(file, out)?.0), Some(adapter))
        }
        raw::Chain::File(path) => {
            let file = include_file(&chain.with(path.clone()), out)?;
            let (keys, base) = read_definition(file, out)?;
            (Rc::new(keys), base)
        }
        raw::Chain::Inline(keys) => {
            if let Some(at) = keys.extends.key_span() {
                let help = "move this table to a file, and write `chain = \"./FILE.toml\"`";
                let message = "only a definition in a file of its own can extend another";
                return out.reject(code::DEFINITION, at, message, "in a scenario", help);
            }
            (Rc::clone(keys), None)
        }
    };
    if let Some(format) = keys.format.as_ref().filter(|format| format.value != u64::from(FORMAT)) {
        report_other_format(format, out);
        return None;
    }
    if !keys.present.has_any(&["components", "extends"]) {
        let message = "missing key `components` in the chain definition";
        let help = "add `[components.NAME]` for each process of a node, or `extends`";
        out.report(code::MISSING_KEY, &chain.at, message, "`components` is missing", help);
    }
    let components = validate_components(keys.components.as_ref()?, out);
    let base = base.unwrap_or_else(|| out.options.chains.by_name(Definition::CHAIN));
    let mut defaults = definition_defaults(base, &keys, out);
    let runs_jobs = most_restricted_kind(network, out).has(Capability::GeneratedFiles);
    let mut definition = validate_definition(&keys, components, runs_jobs, out);
    let peer_ports = definition.ports().filter(|(_, port)| port.peer);
    defaults.peer_ports = peer_ports.map(|(name, _)| name.clone()).collect();
    let mut versions = Vec::new();
    if base.info().is_declarative {
        definition.version().clone_into(&mut defaults.version);
        defaults.definition = Some(definition);
    } else {
        versions = validate_adapter_definition(base, &keys, &mut definition, out);
        if let Some((name, _)) = versions.last() {
            defaults.version.clone_from(name);
        }
        // The Rust code supplies the client.
        definition.queries = Queries::default();
        defaults.adapter_definition = Some(Box::new(definition));
        defaults.is_extended = !matches!(chain.value, raw::Chain::Name(_));
    }
    Some(CheckedChain {
        adapter: base,
        defaults,
        keys,
        versions,
        is_valid: out.error_count() == known_errors,
    })
}

fn find_chain(name: &str, span: &Span, out: &mut Reporter<'_>) -> Option<&'static dyn Chain> {
    let names = raw::Chain::list_names(out.options.chains);
    let mut known: Vec<&str> = names.into_iter().map(|(name, _)| name).collect();
    if known.contains(&name) {
        return out.options.chains.get(name);
    }
    known.push("the path of a definition such as ./mychain.toml");
    let message = format!("invalid value \"{name}\" for `chain`");
    out.reject(
        code::UNKNOWN_VALUE,
        span,
        message,
        "unknown value",
        did_you_mean(name, known),
    )
}

/// Validates the definition of `base`, a chain that is written in Rust, or one that extends it. Moves the programs of
/// the built-in components out of `definition`, and returns them as versions.
fn validate_adapter_definition(
    base: &dyn Chain,
    keys: &raw::Definition,
    definition: &mut Definition,
    out: &mut Reporter<'_>,
) -> Vec<(String, Version)> {
    out.extend(extension::check_keys(keys, base, out.source));
    let mut versions = Vec::new();
    let tables = keys.components.iter().flat_map(|tables| &tables.value.0);
    for ((name, table), component) in tables.zip(&mut definition.components) {
        if !out.source.is_builtin_at(&name.at) {
            continue;
        }
        if let Some(image) = &table.executable.image {
            let subject = format!("component `{name}`");
            require_executable(code::DEFINITION, &component.executable, &subject, &image.at, out);
        }
        versions.extend(extension::take_version(component, table, base));
    }
    versions
}

/// Returns a network without nodes that has the settings of `chain` before its definition applies.
pub(crate) fn chain_defaults(chain: &dyn Chain) -> Network {
    let info = chain.info();
    let hints = info.exit_hints.iter();
    Network {
        chain: info.name.to_owned(),
        jails: chain.capabilities().jailing.is_some(),
        exit_hints: hints.map(|(text, hint)| ((*text).into(), (*hint).into())).collect(),
        block_time: Ms::secs(1),
        version: info.default_version.to_owned(),
        initial_height: Some(1),
        ..Network::default()
    }
}

/// Returns the default settings of `base`, with those that a definition replaces.
fn definition_defaults(base: &'static dyn Chain, keys: &raw::Definition, out: &mut Reporter<'_>) -> Network {
    let mut defaults = chain_defaults(base);
    if let Some(time) = validate_block_time(Some(base), keys.block_time.as_ref(), out) {
        defaults.block_time = time;
    }
    defaults.consensus = validate_consensus_model(keys, out);
    defaults.quorum = keys
        .quorum
        .as_ref()
        .and_then(|quorum| quorum_fraction(quorum, defaults.consensus, out));
    defaults.config = check_config(Some(base), keys.config.as_ref(), "", out);
    if let Some(key) = base.info().metrics_key.filter(|_| keys.metrics.is_some()) {
        defaults.config.entry(key.to_owned()).or_insert(true.into());
    }
    if let Some(key) = keys.equal_votes.as_ref().filter(|key| !key.value)
        && defaults.consensus.has_equal_votes()
    {
        let message = "this consensus model has no weighted votes";
        let help = "remove `equal_votes`";
        out.report(code::DEFINITION, &key.at, message, "no effect", help);
    }
    defaults
}

fn validate_definition(
    keys: &raw::Definition,
    components: Vec<Component>,
    runs_jobs: bool,
    out: &mut Reporter<'_>,
) -> Definition {
    if let Some(name) = &keys.name {
        out.check_name("chain name", name, 40);
    }
    let lists = [&keys.signing_state, &keys.key_files, &keys.data_files];
    for path in (keys.genesis.iter()).chain(lists.into_iter().flatten().flat_map(|paths| &paths.value)) {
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
        explore: super::explore::validate_explore(keys.explore.as_deref(), out),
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
        queries: BuiltinClient::Cometbft.into(),
        diagnostics: BTreeMap::new(),
        operations: BTreeMap::new(),
        metrics: Vec::new(),
        fatal_log_patterns: raw::values(keys.fatal_log_patterns.as_ref()),
        clean_exit_codes: raw::values(keys.clean_exit_codes.as_ref()),
    }
}

fn validate_components(tables: &At<Named<raw::Component>>, out: &mut Reporter<'_>) -> Vec<Component> {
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
    let has_invalid_ports = (tables.0.iter()).any(|(_, table)| table.present.has("ports") && table.ports.is_none());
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

/// Returns the consensus model that the keys `consensus`, `depth` and `slots_per_epoch` describe.
fn validate_consensus_model(keys: &raw::Definition, out: &mut Reporter<'_>) -> ConsensusModel {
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
fn quorum_fraction(quorum: &At<String>, consensus: ConsensusModel, out: &mut Reporter<'_>) -> Option<QuorumFraction> {
    if !matches!(consensus, ConsensusModel::Bft | ConsensusModel::Raft) {
        let message = "`quorum` only applies to `consensus = \"bft\"` and \"raft\"";
        return out.reject(code::DEFINITION, &quorum.key, message, "no effect", "remove `quorum`");
    }
    QuorumFraction::parse(quorum).or_else(|| {
        let message = "`quorum` must be a comparison with a fraction, from \">1/2\" to \">=1/1\"";
        let help = "write \">2/3\" for more than two thirds, or \">=2/3\" if exactly two thirds are enough";
        out.reject(code::DEFINITION, &quorum.at, message, "invalid quorum", help)
    })
}

/// Validates a job, except for its templates.
fn validate_job(
    job: &At<raw::Job>,
    components: &[Component],
    earlier: &[Job],
    runs_jobs: bool,
    out: &mut Reporter<'_>,
) -> Job {
    if let Some(name) = &job.name
        && out.check_name("job name", name, 20)
        && earlier.iter().any(|other| other.name == name.value)
    {
        let message = format!("another job is named `{name}`");
        out.report(code::BAD_NAME, &name.at, message, "duplicate", "choose another name");
    }
    let executable = validate_executable(&job.executable, out);
    if executable.is_set() && runs_jobs {
        require_executable(code::DEFINITION, &executable, "this job", &job.key, out);
    }
    let component = job.component.as_ref().and_then(|name| {
        if executable.is_set() {
            let message = "`component` cannot be combined with `binary` or `image`";
            return out.reject(code::DEFINITION, &name.key, message, "no effect", "remove one of them");
        }
        let mut known = components.iter().map(|component| component.name.as_str());
        let name = out.find_name(code::UNKNOWN_VALUE, "component", name, known.clone())?;
        known.position(|known| known == name)
    });
    for pattern in job.outputs.iter().flat_map(|outputs| &outputs.value) {
        check_home_path(pattern, out);
    }
    let timeout = out.duration_in_range(&job.timeout, Ms::secs(1), Ms::secs(3600));
    Job {
        name: job.name.value().unwrap_or_default(),
        per_node: job.per.value() != Some(raw::JobScope::Network),
        role: None,
        run: job.run.value().unwrap_or_default(),
        component: component.unwrap_or(0),
        executable,
        env: Named::to_map(job.env.as_ref()),
        files: file_sources(job.files.as_ref(), out),
        genesis: job.genesis.value().unwrap_or_default(),
        inputs: resolve_inputs(job.inputs.as_ref(), out),
        outputs: raw::values(job.outputs.as_ref()),
        timeout: timeout.unwrap_or(Ms::secs(120)),
    }
}

/// Reports a job that asks for the genesis, unless that is one of the definition's `files`.
fn check_job_genesis(job: &raw::Job, keys: &raw::Definition, out: &mut Reporter<'_>) {
    let mut files = keys.files.iter().flat_map(|files| &files.value.0);
    if let Some(genesis) = job.genesis.as_ref().filter(|genesis| genesis.value)
        && !files.any(|(path, _)| Some(&path.value) == keys.genesis.value().as_ref())
    {
        let message = "the definition's `genesis` does not name one of its `files`";
        let help = "get a genesis that an earlier job has created with `inputs`";
        out.report(code::DEFINITION, &genesis.key, message, "no genesis to write", help);
    }
}

/// Checks the templates of an external application, and the programs of single components. Both need the nodes.
pub(super) fn check_templates(
    net: &CheckedNetwork,
    network: &raw::Network,
    versions: Option<&At<Named<raw::Version>>>,
    out: &mut Reporter<'_>,
) {
    let Some(chain) = net.chain.filter(|_| !net.plan.network.nodes.is_empty()) else {
        return;
    };
    if let Some(app) = network.app.as_ref().filter(|_| net.plan.network.app.is_some()) {
        let addresses = placeholder_addresses(chain, &net.plan);
        let variables = NetworkVariables::new(chain, &net.plan, &addresses, &BTreeMap::new()).of_node(0);
        let variables = variables.with("socket", &"app.sock".into());
        if let Some(args) = &app.args {
            check_template(&args.at, variables.render_args(args), out);
        }
        check_env(app.env.as_ref(), &variables, out);
    }
    // A built-in chain takes its own binary from a version's `binary`.
    let mut components = chain.definition(&net.plan.network).components;
    components.retain(|component| !component.runs_node_version());
    let known: Vec<String> = components.into_iter().map(|component| component.name).collect();
    for (name, version) in versions.into_iter().flat_map(|versions| &versions.value.0) {
        check_version_components(net, name, version, &known, out);
    }
}

/// Checks that a version replaces only `known` components, and that each of them can run at that version.
fn check_version_components(
    net: &CheckedNetwork,
    name: &At<String>,
    version: &raw::Version,
    known: &[String],
    out: &mut Reporter<'_>,
) {
    for (component, _) in version.components.iter().flat_map(|tables| &tables.value.0) {
        out.find_component(Some(component), known);
    }
    let network = &net.plan.network;
    let defined = network
        .stored_definition()
        .into_iter()
        .flat_map(|definition| definition.components.clone());
    let components: Vec<Component> = defined.chain(network.app.iter().map(App::component)).collect();
    let short_form = version.present.among(&["binary", "url", "image", "program", "user"]);
    if let Some((key, at)) = short_form.first()
        && network.definition.is_some()
        && (known.len() > 1 || version.components.is_some())
    {
        let message = format!("`{key}` does not say which component it applies to");
        let help = format!(
            "move it to `[versions.\"{name}\".components.NAME]` (known: {})",
            known.join(", ")
        );
        out.report(code::DEFINITION, at, message, "ambiguous", help);
    }
    for component in components {
        let resolved = component.at_version(&net.plan, name);
        if resolved.executable != component.executable && net.plan.network_has(Capability::StartedByRun) {
            let subject = format!("component `{}` at version \"{name}\"", component.name);
            require_executable(code::DEFINITION, &resolved.executable, &subject, &name.at, out);
        }
    }
}

/// Checks that the definition can start the scenario's nodes, and renders its templates with placeholders. Returns
/// the definition with its queries and diagnostics.
pub(super) fn check_definition(
    net: &CheckedNetwork,
    keys: &raw::Definition,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<Definition> {
    let chain = net.chain?;
    let plan = &net.plan;
    let network = &plan.network;
    let mut definition = network.stored_definition()?.clone();
    let (addresses, outputs) = match plan.network_has(Capability::GeneratedFiles) {
        false => (Addresses::default(), BTreeMap::new()),
        // The chain's own templates are not the scenario's concern, and rendering them all is slow.
        true if network.is_plain_adapter() => (placeholder_addresses(chain, plan), chain.placeholder_outputs(plan)),
        true => (
            placeholder_addresses(chain, plan),
            check_setup(net, chain, keys, &definition, span, out),
        ),
    };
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
    for raw::Metric(table) in keys
        .metrics
        .iter()
        .flat_map(|list| &list.value)
        .map(|metric| &metric.value)
    {
        let metric = table
            .name
            .as_ref()
            .and_then(|name| validate_metric(name, &table.metric, &layout, out));
        definition.metrics.extend(metric);
    }
    if network.adapter_definition.is_some() {
        check_adapter_defaults(net, keys, out);
        return Some(definition);
    }
    let queries = validate_queries(net, keys.client.as_ref(), keys.queries.as_ref(), span, scope, out)?;
    let can_send = queries.can_send_tx()
        || queries.signs_ethereum_txs() && definition.mentions(trialnet_chain::definition::accounts::GENESIS_ALLOC);
    if let Some(span) = (keys.empty_blocks.key_span()).filter(|_| definition.blocks_need_txs && !can_send) {
        let message = "`empty_blocks = false` requires a `send_tx` query, or an Ethereum client and `genesis_alloc`";
        out.report(
            code::QUERY,
            span,
            message,
            "needs transactions",
            "add it to `[queries]`",
        );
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
pub(super) fn check_validator_id(net: &CheckedNetwork, keys: &raw::Definition, out: &mut Reporter<'_>) {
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

/// Checks the jobs, components and files of a definition. Returns placeholders for the outputs of its jobs.
fn check_setup(
    net: &CheckedNetwork,
    chain: &dyn Chain,
    keys: &raw::Definition,
    definition: &Definition,
    span: &Span,
    out: &mut Reporter<'_>,
) -> BTreeMap<String, JobOutput> {
    let plan = &net.plan;
    check_peer_ports(net, span, out);
    let network = &plan.network;
    let jobs = keys.jobs.iter().flat_map(|jobs| &jobs.value);
    let components = || keys.components.iter().flat_map(|components| &components.value.0);
    // The nodes of a group differ only in their values, and in their files on the host.
    let mut nodes: Vec<usize> = (0..network.nodes.len()).collect();
    let mut inputs = (definition.jobs.iter().flat_map(|job| &job.inputs)).chain(&definition.inputs);
    if !inputs.any(|input| is_host_path(input)) && !copies_files(keys.files.as_ref(), out) {
        nodes.dedup_by_key(|index| network.nodes[*index].group.clone());
    }
    let addresses = placeholder_addresses(chain, plan);
    let mut outputs = BTreeMap::new();
    // A chain that is written in Rust may run a job only in some networks.
    let used_jobs = chain.definition(network).jobs;
    for (index, (table, job)) in jobs.zip(&definition.jobs).enumerate() {
        if used_jobs.iter().all(|used| used.name != job.name) {
            if !out.source.is_builtin_at(&table.at) {
                let message = format!(
                    "`{}` does not run its job `{}` in this network",
                    network.chain, job.name
                );
                out.report(
                    code::DEFINITION,
                    &table.at,
                    message,
                    "no effect",
                    "give this job another name",
                );
            }
            continue;
        }
        if job.per_node && network.persistence.is_lost(true) {
            let message = "a job with `per = \"node\"` requires `persistence = \"volume\"`";
            let label = "its files would be lost";
            let help = "remove `persistence` from the scenario";
            out.report(
                code::DEFINITION,
                table.per.key_span().unwrap_or(span),
                message,
                label,
                help,
            );
        }
        let described = NetworkVariables::new(chain, plan, &addresses, &outputs);
        for node in &nodes {
            let variables = job_variables(&described, job.per_node.then_some(*node));
            if let Some(run) = &table.run {
                check_template(&run.at, variables.render_commands(run), out);
            }
            check_env(table.env.as_ref(), &variables, out);
            check_files(table.files.as_ref(), &variables, out);
            check_inputs(table.inputs.as_ref(), &definition.jobs[..index], &variables, out);
        }
        outputs.extend(placeholder_outputs(plan, job));
    }
    let described = NetworkVariables::new(chain, plan, &addresses, &outputs);
    for (name, template) in keys.vars.iter().flat_map(|vars| &vars.value.0) {
        if let Some(error) = described.invalid_vars.get(&name.value) {
            check_template::<()>(&template.at, Err(error.clone()), out);
        }
    }
    // This fails only on invalid settings, which have their own checks.
    let Ok(computed) = chain.variables(plan, &addresses, &outputs) else {
        return outputs;
    };
    let described = described.with_computed(&computed);
    for node in nodes {
        let variables = described.of_node(node);
        if let Some(id) = &keys.validator_id {
            check_template(&id.at, variables.render(id), out);
        }
        for ((name, table), component) in components().zip(&definition.components) {
            let executable = component.at_version(plan, &network.nodes[node].version).executable;
            if !component.runs_node_version() {
                require_executable(
                    code::DEFINITION,
                    &executable,
                    &format!("component `{name}`"),
                    &name.at,
                    out,
                );
            }
            check_component(table, &variables, out);
        }
        check_files(keys.files.as_ref(), &variables, out);
        check_inputs(keys.inputs.as_ref(), &definition.jobs, &variables, out);
    }
    outputs
}

/// Returns whether an element of `inputs` is a path on the host rather than the name of a job.
fn is_host_path(input: &str) -> bool {
    input.starts_with('/') || crate::paths::is_explicitly_relative(input)
}

/// Returns the templates of `inputs`, with absolute paths.
fn resolve_inputs(inputs: Option<&At<Vec<At<String>>>>, out: &Reporter<'_>) -> Vec<String> {
    let resolve = |input: &At<String>| match is_host_path(input) {
        true => to_absolute_template(input, out).value,
        false => input.value.clone(),
    };
    inputs
        .into_iter()
        .flat_map(|inputs| &inputs.value)
        .map(resolve)
        .collect()
}

/// Checks that each of `inputs` is a path on the host, or names one of the `earlier` jobs that has outputs.
fn check_inputs(inputs: Option<&At<Vec<At<String>>>>, earlier: &[Job], variables: &Variables, out: &mut Reporter<'_>) {
    let known = earlier.iter().filter(|job| !job.outputs.is_empty());
    let known: Vec<&str> = known.map(|job| job.name.as_str()).collect();
    for input in inputs.into_iter().flat_map(|inputs| &inputs.value) {
        if is_host_path(input) {
            check_host_path(&to_absolute_template(input, out), variables, out);
            continue;
        }
        let rendered = check_template(&input.at, variables.render(input), out);
        let name = rendered.as_deref().and_then(|text| text.split('/').next());
        if let Some(name) = name.filter(|name| !known.contains(name)) {
            let message = format!("`{name}` is not an earlier job with `outputs`");
            let help = match known.is_empty() {
                true => "start a path on the host with `./`, or give a job `outputs`".to_owned(),
                false => did_you_mean(name, known.iter().copied()),
            };
            out.report(code::DEFINITION, &input.at, message, "unknown job", help);
        }
    }
}

/// Reports validators that need a quorum but have no port through which they could connect.
fn check_peer_ports(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) {
    let network = &net.plan.network;
    let voting = network.nodes.iter().filter(|node| node.power > 0).count();
    let needs_quorum = !matches!(
        network.consensus,
        ConsensusModel::Unknown | ConsensusModel::LongestChain { .. }
    );
    if needs_quorum && voting > 1 && network.peer_ports.is_empty() {
        let message = format!("{voting} validators cannot form a quorum, because the chain has no peer port");
        let help = "add a port named `p2p` to a component and pass `peer.dial.p2p` of each of `peers` to the \
                    node, or remove `consensus`";
        out.report(code::DEFINITION, span, message, "nodes have no peers", help);
    }
}

/// Returns `block_time` if it is in range. Checks that it is a multiple of the chain's resolution, such as one second.
pub(super) fn validate_block_time(
    chain: Option<&dyn Chain>,
    block_time: Option<&At<Ms>>,
    out: &mut Reporter<'_>,
) -> Option<Ms> {
    let time = block_time?;
    out.duration_in_range(time, Ms(50), Ms::secs(60))?;
    let Some(chain) = chain else { return Some(time.value) };
    let step = chain.info().block_time_step;
    if time.0.is_multiple_of(step.0) {
        return Some(time.value);
    }
    let message = format!(
        "{} requires a block time that is a multiple of {step}, found {time}",
        chain.info().name
    );
    let help = format!("for example `block_time = \"{step}\"`");
    out.report(code::OUT_OF_RANGE, &time.at, message, "unsupported block time", help);
    Some(time.value)
}
