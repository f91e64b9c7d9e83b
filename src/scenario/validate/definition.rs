//! Validates a chain definition, and the parts of a scenario that depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use trialnet_chain::definition::{job_variables, placeholder_outputs};
use trialnet_chain::template::{NetworkVariables, Variables, placeholder_addresses};
use trialnet_chain::{Chain, RPC, chain_by_name};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::{Component, Definition, Job};
use trialnet_model::query::{BuiltinClient, Queries, Query};
use trialnet_model::quorum::{ConsensusModel, QuorumFraction};
use trialnet_model::spec::{Addresses, JobOutput};
use trialnet_model::{App, FORMAT, Ms, Plan, RpcData};

use super::{Checker, RequestScope};
use crate::diag::{Span, did_you_mean};
use crate::extension;
use crate::raw::{self, At, Config, Consensus, Named, OptionalKey as _};

impl Checker<'_> {
    /// Selects the scenario's chain. If a definition describes it, adds the definition to the plan and returns its
    /// keys, for [`Self::check_templates`].
    pub(super) fn select_chain(&mut self, chain: &At<raw::Chain>) -> Option<Rc<raw::Definition>> {
        let (keys, base) = match &chain.value {
            raw::Chain::Adapter(adapter) => {
                if !adapter.info().is_declarative {
                    self.set_chain(*adapter);
                    return None;
                }
                let file = self.include_builtin(*adapter)?;
                (Rc::new(self.read_definition(file)?.0), Some(*adapter))
            }
            raw::Chain::File(path) => {
                let file = self.include(&chain.with(path.clone()))?;
                let (keys, base) = self.read_definition(file)?;
                (Rc::new(keys), base)
            }
            raw::Chain::Inline(keys) => {
                if let Some(at) = keys.extends.key_span() {
                    let help = "move this table to a file, and write `chain = \"./FILE.toml\"`";
                    let message = "only a definition in a file of its own can extend another";
                    return self.reject(code::DEFINITION, at, message, "in a scenario", help);
                }
                (Rc::clone(keys), None)
            }
        };
        if let Some(format) = keys.format.as_ref().filter(|format| format.value != u64::from(FORMAT)) {
            self.report_other_format(format);
            return None;
        }
        if !keys.present.has_any(&["components", "extends"]) {
            let message = "missing key `components` in the chain definition";
            let help = "add `[components.NAME]` for each process of a node, or `extends`";
            self.report(code::MISSING_KEY, &chain.at, message, "`components` is missing", help);
        }
        let components = self.components(keys.components.as_ref()?);
        let base = base.unwrap_or_else(|| chain_by_name(Definition::CHAIN));
        self.set_chain(base);
        let definition = self.definition(&keys, components);
        let peer_ports = definition.ports().filter(|(_, port)| port.peer);
        self.plan.network.peer_ports = peer_ports.map(|(name, _)| name.clone()).collect();
        if !base.info().is_declarative {
            self.set_extension(base, &keys, definition);
            return Some(keys);
        }
        definition.version().clone_into(&mut self.plan.network.version);
        let own = self.plan.versions.entry(definition.version().to_owned()).or_default();
        own.reported_version = (base.version(definition.version())).and_then(|known| known.reported_version);
        self.plan.network.definition = Some(definition);
        Some(keys)
    }

    /// Adds a definition to the plan that extends `base`, a chain that is written in Rust.
    fn set_extension(&mut self, base: &dyn Chain, keys: &raw::Definition, mut definition: Definition) {
        self.problems.extend(extension::check_keys(keys, base, self.source));
        let tables = keys.components.iter().flat_map(|tables| &tables.value.0);
        for ((name, table), component) in tables.zip(&mut definition.components) {
            if !self.source.is_builtin_at(&name.at) {
                continue;
            }
            if let Some(image) = &table.executable.image {
                let subject = format!("component `{name}`");
                self.require_executable(code::DEFINITION, &component.executable, &subject, &image.at);
            }
            if let Some((version_name, version)) = extension::take_version(component, table, base) {
                self.plan.network.version.clone_from(&version_name);
                self.plan.versions.insert(version_name, version);
            }
        }
        self.plan.network.extension = Some(Box::new(definition));
    }

    fn definition(&mut self, keys: &raw::Definition, components: Vec<Component>) -> Definition {
        if let Some(name) = &keys.name {
            self.check_name("chain name", name, 40);
        }
        let lists = [&keys.signing_state, &keys.key_files, &keys.data_files];
        for path in (keys.genesis.iter()).chain(lists.into_iter().flatten().flat_map(|paths| &paths.value)) {
            self.check_home_path(path);
        }
        if let Some(time) = self.duration_in_range(&keys.block_time, Ms(50), Ms::secs(60)) {
            self.plan.network.block_time = time;
            self.check_block_time(keys.block_time.as_ref());
        }
        self.plan.network.consensus = self.consensus_model(keys);
        self.plan.network.quorum = keys.quorum.as_ref().and_then(|quorum| self.quorum_fraction(quorum));
        self.plan.network.config = self.check_config(keys.config.as_ref(), "");
        if let Some(key) = keys.equal_votes.as_ref().filter(|key| !key.value)
            && self.plan.network.consensus.has_equal_votes()
        {
            let (message, help) = ("this consensus model has no weighted votes", "remove `equal_votes`");
            self.report(code::DEFINITION, &key.at, message, "no effect", help);
        }
        let mut jobs = Vec::new();
        for job in keys.jobs.iter().flat_map(|jobs| &jobs.value) {
            self.check_job_genesis(job, keys);
            let job = self.job(job, &components, &jobs);
            jobs.push(job);
        }
        let delay = self.duration_in_range(&keys.genesis_delay, Ms(0), Ms::secs(3600));
        Definition {
            name: keys.name.value().unwrap_or_else(|| Definition::CHAIN.to_owned()),
            components,
            jobs,
            inputs: raw::values(keys.inputs.as_ref()),
            files: self.file_templates(keys.files.as_ref()),
            genesis: keys.genesis.value(),
            blocks_need_txs: keys.empty_blocks.value() == Some(false),
            vars: Named::to_map(keys.vars.as_ref()),
            validator_id: keys.validator_id.value(),
            equal_votes: keys.equal_votes.value().unwrap_or_default(),
            signing_state: raw::values(keys.signing_state.as_ref()),
            key_files: raw::values(keys.key_files.as_ref()),
            data_files: raw::values(keys.data_files.as_ref()),
            genesis_delay: delay.unwrap_or_default(),
            // Replaced when the nodes are known. If that fails, this client avoids follow-on errors about missing
            // queries.
            queries: BuiltinClient::Cometbft.into(),
            diagnostics: BTreeMap::new(),
            fatal_log_patterns: raw::values(keys.fatal_log_patterns.as_ref()),
            clean_exit_codes: raw::values(keys.clean_exit_codes.as_ref()),
        }
    }

    fn components(&mut self, tables: &At<Named<raw::Component>>) -> Vec<Component> {
        let (mut names, mut numbers) = (BTreeSet::new(), BTreeSet::new());
        let ports = tables.0.iter().filter_map(|(_, component)| component.ports.as_ref());
        for (name, port) in ports.flat_map(|ports| &ports.value.0) {
            let number = port.value.0.number.value();
            if !names.insert(name.as_str()) || number.is_some_and(|number| !numbers.insert(number)) {
                let message = format!("another port has the same name or number as `{name}`");
                let help = "the components of a node share an IP address; choose another name or number";
                self.report(code::DEFINITION, &name.at, message, "duplicate port", help);
            }
        }
        let has_invalid_ports = (tables.0.iter()).any(|(_, table)| table.present.has("ports") && table.ports.is_none());
        if !names.contains(RPC) && !has_invalid_ports {
            let help = "add the port at which trialnet queries the node, for example `ports = { rpc = 8545 }`";
            let message = "no component has a port named `rpc`";
            self.report(code::DEFINITION, &tables.key, message, "missing port", help);
        }
        let components = tables.0.iter().map(|(name, table)| self.component(name, table));
        components.collect()
    }

    /// Returns the consensus model that the keys `consensus`, `depth` and `slots_per_epoch` describe.
    fn consensus_model(&mut self, keys: &raw::Definition) -> ConsensusModel {
        let (consensus, depth) = (keys.consensus.as_ref(), keys.depth.as_ref());
        if let Some(slots) = &keys.slots_per_epoch
            && !matches!(keys.consensus.value(), Some(Consensus::Gasper))
        {
            let message = "`slots_per_epoch` only applies to `consensus = \"gasper\"`";
            self.report(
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
                let slots = self.number_in_range(&keys.slots_per_epoch, "slots_per_epoch", 1, 1024);
                ConsensusModel::Gasper {
                    slots_per_epoch: slots.unwrap_or(32),
                }
            }
            Some((Consensus::LongestChain, at)) => {
                if depth.is_none() {
                    let message =
                        "`consensus = \"longest-chain\"` requires `depth`, the number of confirmations for finality";
                    self.report(code::DEFINITION, at, message, "missing `depth`", "add `depth = 6`");
                }
                let depth = self.number_in_range(depth, "depth", 1, 10_000).unwrap_or(1);
                return ConsensusModel::LongestChain { depth };
            }
        };
        if let Some(depth) = depth {
            let message = "`depth` only applies to `consensus = \"longest-chain\"`";
            let help = "remove `depth`, or use `consensus = \"longest-chain\"`";
            self.report(code::DEFINITION, &depth.key, message, "no effect", help);
        }
        model
    }

    /// Validates `quorum` against the plan's consensus model.
    fn quorum_fraction(&mut self, quorum: &At<String>) -> Option<QuorumFraction> {
        if !matches!(self.plan.network.consensus, ConsensusModel::Bft | ConsensusModel::Raft) {
            let message = "`quorum` only applies to `consensus = \"bft\"` and \"raft\"";
            return self.reject(code::DEFINITION, &quorum.key, message, "no effect", "remove `quorum`");
        }
        QuorumFraction::parse(quorum).or_else(|| {
            let message = "`quorum` must be a comparison with a fraction, from \">1/2\" to \">=1/1\"";
            let help = "write \">2/3\" for more than two thirds, or \">=2/3\" if exactly two thirds are enough";
            self.reject(code::DEFINITION, &quorum.at, message, "invalid quorum", help)
        })
    }

    /// Validates a job, except for its templates.
    fn job(&mut self, job: &At<raw::Job>, components: &[Component], earlier: &[Job]) -> Job {
        if let Some(name) = &job.name
            && self.check_name("job name", name, 20)
            && earlier.iter().any(|other| other.name == name.value)
        {
            let message = format!("another job is named `{name}`");
            self.report(code::BAD_NAME, &name.at, message, "duplicate", "choose another name");
        }
        let executable = self.executable(&job.executable);
        if executable.is_set() && self.plan.network.attach.is_none() {
            self.require_executable(code::DEFINITION, &executable, "this job", &job.key);
        }
        let component = job.component.as_ref().and_then(|name| {
            if executable.is_set() {
                let message = "`component` cannot be combined with `binary` or `image`";
                return self.reject(code::DEFINITION, &name.key, message, "no effect", "remove one of them");
            }
            let mut known = components.iter().map(|component| component.name.as_str());
            let name = self.find_name(code::UNKNOWN_VALUE, "component", name, known.clone())?;
            known.position(|known| known == name)
        });
        for pattern in job.outputs.iter().flat_map(|outputs| &outputs.value) {
            self.check_home_path(pattern);
        }
        let timeout = self.duration_in_range(&job.timeout, Ms::secs(1), Ms::secs(3600));
        Job {
            name: job.name.value().unwrap_or_default(),
            per_node: job.per.value() != Some(raw::JobScope::Network),
            role: None,
            run: job.run.value().unwrap_or_default(),
            component: component.unwrap_or(0),
            executable,
            env: Named::to_map(job.env.as_ref()),
            files: self.file_templates(job.files.as_ref()),
            genesis: job.genesis.value().unwrap_or_default(),
            inputs: raw::values(job.inputs.as_ref()),
            outputs: raw::values(job.outputs.as_ref()),
            timeout: timeout.unwrap_or(Ms::secs(120)),
        }
    }

    /// Reports a job that asks for the genesis, unless that is one of the definition's `files`.
    fn check_job_genesis(&mut self, job: &raw::Job, keys: &raw::Definition) {
        let mut files = keys.files.iter().flat_map(|files| &files.value.0);
        if let Some(genesis) = job.genesis.as_ref().filter(|genesis| genesis.value)
            && !files.any(|(path, _)| Some(&path.value) == keys.genesis.value().as_ref())
        {
            let message = "the definition's `genesis` does not name one of its `files`";
            let help = "get a genesis that an earlier job has created with `inputs`";
            self.report(code::DEFINITION, &genesis.key, message, "no genesis to write", help);
        }
    }

    /// Reports the keys of a scenario's `config` table for which the definition has no default.
    pub(super) fn require_config_defaults(&mut self, config: Option<&At<Config>>) {
        for (key, value) in config.into_iter().flat_map(|config| &config.value.0) {
            let network = &self.plan.network;
            if network.definition.is_some() && !network.config.contains_key(&key.value) {
                let message = format!("the chain definition's `config` has no key `{key}`");
                let help = did_you_mean(key, network.config.keys().map(String::as_str));
                let help =
                    self.explain_rename(|chain| chain.configuration().check_config("", key, value).is_ok(), help);
                self.report(code::CONFIG, &key.at, message, "unknown key", help);
            }
        }
    }

    /// Validates the parts of the chain that need the nodes and links: the templates of a definition or an external
    /// application, and the programs of single components.
    pub(super) fn check_templates(
        &mut self,
        network: &raw::Network,
        definition: Option<&raw::Definition>,
        versions: Option<&At<Named<raw::Version>>>,
    ) {
        let Some(chain) = self.chain.filter(|_| !self.plan.network.nodes.is_empty()) else {
            return;
        };
        if let (Some(definition), Some(at)) = (definition, network.chain.key_span()) {
            self.check_definition(chain, definition, at);
        }
        if let Some(app) = network.app.as_ref().filter(|_| self.plan.network.app.is_some()) {
            let addresses = placeholder_addresses(chain, &self.plan);
            let variables = NetworkVariables::new(chain, &self.plan, &addresses, &BTreeMap::new()).of_node(0);
            let variables = variables.with("socket", &"app.sock".into());
            if let Some(args) = &app.args {
                self.check_template(&args.at, variables.render_args(args));
            }
            self.check_env(app.env.as_ref(), &variables);
        }
        // A built-in chain takes its own binary from a version's `binary`.
        let mut components = chain.definition(&self.plan.network).components;
        components.retain(|component| !component.runs_node_version());
        let known: Vec<String> = components.into_iter().map(|component| component.name).collect();
        for (name, version) in versions.into_iter().flat_map(|versions| &versions.value.0) {
            self.check_version_components(name, version, &known);
        }
    }

    /// Checks that a version replaces only `known` components, and that each of them can run at that version.
    fn check_version_components(&mut self, name: &At<String>, version: &raw::Version, known: &[String]) {
        for (component, _) in version.components.iter().flat_map(|tables| &tables.value.0) {
            self.find_component(Some(component), known);
        }
        let network = &self.plan.network;
        let defined = network
            .stored_definition()
            .into_iter()
            .flat_map(|definition| definition.components.clone());
        let components: Vec<Component> = defined.chain(network.app.iter().map(App::component)).collect();
        let short_form = version.present.among(&["binary", "image", "program", "user"]);
        if let Some((key, at)) = short_form.first()
            && network.definition.is_some()
            && (known.len() > 1 || version.components.is_some())
        {
            let message = format!("`{key}` does not say which component it applies to");
            let help = format!(
                "move it to `[versions.\"{name}\".components.NAME]` (known: {})",
                known.join(", ")
            );
            self.report(code::DEFINITION, at, message, "ambiguous", help);
        }
        for component in components {
            let resolved = component.at_version(&self.plan, name);
            if resolved.executable != component.executable && self.plan.network.attach.is_none() {
                let subject = format!("component `{}` at version \"{name}\"", component.name);
                self.require_executable(code::DEFINITION, &resolved.executable, &subject, &name.at);
            }
        }
    }

    /// Rejects an upgrade from the version `from` to `to` that would undo an earlier upgrade of another component.
    pub(super) fn check_kept_components(&mut self, from: &str, to: &At<String>) {
        let network = &self.plan.network;
        let is_initial = |version: &str| {
            version == network.version || (network.definition.as_ref()).is_some_and(|chain| chain.version() == version)
        };
        let (Some(old), Some(new)) = (self.plan.versions.get(from), self.plan.versions.get(&to.value)) else {
            return;
        };
        let dropped = old.components.keys().find(|name| !new.components.contains_key(*name));
        let is_single = (network.definition.as_ref()).is_some_and(|chain| chain.components.len() == 1);
        if let Some(name) = dropped.filter(|_| !is_initial(from) && !is_initial(to) && !is_single) {
            let message = format!("this upgrade would return `{name}` from version \"{from}\" to its initial program");
            let help = format!("add `[versions.\"{to}\".components.{name}]` with the program that it should run");
            self.report(code::UPGRADE, &to.at, message, "does not name this component", help);
        }
    }

    /// Checks that the definition can start the scenario's nodes, and renders its templates with placeholders.
    fn check_definition(&mut self, chain: &dyn Chain, keys: &raw::Definition, at: &Span) {
        let plan = self.plan.clone();
        let network = &plan.network;
        let Some(definition) = network.stored_definition() else {
            return;
        };
        let (addresses, outputs) = match network.attach {
            Some(_) => (Addresses::default(), BTreeMap::new()),
            None => (
                placeholder_addresses(chain, &plan),
                self.check_setup(chain, keys, &plan, definition, at),
            ),
        };
        let variables = NetworkVariables::new(chain, &plan, &addresses, &outputs).of_node(0);
        let layout = chain.layout(network);
        let scope = RequestScope::new(&variables, &layout);
        let diagnostics = self.diagnostics(keys, scope);
        if let Some(extension) = &mut self.plan.network.extension {
            extension.diagnostics = diagnostics;
            return self.check_extension_defaults(keys);
        }
        let Some(queries) = self.queries(keys.client.as_ref(), keys.queries.as_ref(), at, scope) else {
            return;
        };
        if let Some(at) =
            (keys.empty_blocks.key_span()).filter(|_| definition.blocks_need_txs && !queries.can_send_tx())
        {
            let message = "`empty_blocks = false` requires a `send_tx` query";
            self.report(code::QUERY, at, message, "needs transactions", "add it to `[queries]`");
        }
        if let Some(definition) = &mut self.plan.network.definition {
            definition.queries = queries;
            definition.diagnostics = diagnostics;
        }
        if let Some(at) = keys.validator_id.key_span() {
            self.require_query(RpcData::Validators, at);
        } else if let Some(queries) = &keys.queries {
            let help = "add `validator_id`, a template of the ID under which the `validators` query lists `node`";
            for (name, at) in [
                ("set_validator", queries.set_validator.key_span()),
                ("signers", queries.signers.key_span()),
            ] {
                let Some(at) = at else { continue };
                let message = format!("`{name}` requires `validator_id`");
                self.report(code::QUERY, at, message, "the nodes' IDs are unknown", help);
            }
        }
    }

    /// Checks the default version and `config` of an extension, which depend on the scenario's versions and nodes.
    fn check_extension_defaults(&mut self, keys: &raw::Definition) {
        let version = self.plan.network.version.clone();
        for (_, table) in keys.components.iter().flat_map(|tables| &tables.value.0) {
            if let Some(name) = table.version.as_ref().filter(|name| name.value == version) {
                self.check_version(name);
            }
        }
        self.check_config(keys.config.as_ref(), &version);
        self.check_combined_config(keys.config.as_ref(), &[BTreeMap::new()]);
    }

    /// Validates a definition's `[diagnostics]`, whose names become file names.
    fn diagnostics(&mut self, keys: &raw::Definition, scope: RequestScope<'_>) -> BTreeMap<String, Query> {
        let mut diagnostics = BTreeMap::new();
        for (name, table) in keys.diagnostics.iter().flat_map(|tables| &tables.value.0) {
            self.check_name("diagnostic name", name, 40);
            if let Some(query) = self.query(&table.0, &table.at, scope) {
                diagnostics.insert(name.value.clone(), query);
            }
        }
        diagnostics
    }

    /// Checks the jobs, components and files of a definition. Returns placeholders for the outputs of its jobs.
    fn check_setup(
        &mut self,
        chain: &dyn Chain,
        keys: &raw::Definition,
        plan: &Plan,
        definition: &Definition,
        at: &Span,
    ) -> BTreeMap<String, JobOutput> {
        self.check_peer_ports(at);
        let (network, jobs) = (&plan.network, keys.jobs.iter().flat_map(|jobs| &jobs.value));
        let components = || keys.components.iter().flat_map(|components| &components.value.0);
        // The nodes of a group differ only in their values.
        let mut nodes: Vec<usize> = (0..network.nodes.len()).collect();
        nodes.dedup_by_key(|index| network.nodes[*index].group.clone());
        let (addresses, mut outputs) = (placeholder_addresses(chain, plan), BTreeMap::new());
        // A chain that is written in Rust may run a job only in some networks.
        let used_jobs = chain.definition(network).jobs;
        for (index, (table, job)) in jobs.zip(&definition.jobs).enumerate() {
            if used_jobs.iter().all(|used| used.name != job.name) {
                if !self.source.is_builtin_at(&table.at) {
                    let message = format!(
                        "`{}` does not run its job `{}` in this network",
                        network.chain, job.name
                    );
                    self.report(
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
                let (label, help) = ("its files would be lost", "remove `persistence` from the scenario");
                self.report(
                    code::DEFINITION,
                    table.per.key_span().unwrap_or(at),
                    message,
                    label,
                    help,
                );
            }
            let described = NetworkVariables::new(chain, plan, &addresses, &outputs);
            for node in &nodes {
                let variables = job_variables(&described, job.per_node.then_some(*node));
                if let Some(run) = &table.run {
                    self.check_template(&run.at, variables.render_commands(run));
                }
                self.check_env(table.env.as_ref(), &variables);
                self.check_files(table.files.as_ref(), &variables);
                self.check_inputs(table.inputs.as_ref(), &definition.jobs[..index], &variables);
            }
            outputs.extend(placeholder_outputs(plan, job));
        }
        let described = NetworkVariables::new(chain, plan, &addresses, &outputs);
        for (name, template) in keys.vars.iter().flat_map(|vars| &vars.value.0) {
            if let Some(error) = described.invalid_vars.get(&name.value) {
                self.check_template::<()>(&template.at, Err(error.clone()));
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
                self.check_template(&id.at, variables.render(id));
            }
            for ((name, table), component) in components().zip(&definition.components) {
                let executable = component.at_version(plan, &network.nodes[node].version).executable;
                if !component.runs_node_version() {
                    self.require_executable(code::DEFINITION, &executable, &format!("component `{name}`"), &name.at);
                }
                self.check_component(table, &variables);
            }
            self.check_files(keys.files.as_ref(), &variables);
            self.check_inputs(keys.inputs.as_ref(), &definition.jobs, &variables);
        }
        outputs
    }

    /// Checks that each of `inputs` names one of the `earlier` jobs that has outputs.
    fn check_inputs(&mut self, inputs: Option<&At<Vec<At<String>>>>, earlier: &[Job], variables: &Variables) {
        let known = earlier.iter().filter(|job| !job.outputs.is_empty());
        let known: Vec<&str> = known.map(|job| job.name.as_str()).collect();
        for input in inputs.into_iter().flat_map(|inputs| &inputs.value) {
            let rendered = self.check_template(&input.at, variables.render(input));
            let name = rendered.as_deref().and_then(|text| text.split('/').next());
            if let Some(name) = name.filter(|name| !known.contains(name)) {
                let message = format!("`{name}` is not an earlier job with `outputs`");
                let help = did_you_mean(name, known.iter().copied());
                self.report(code::DEFINITION, &input.at, message, "unknown job", help);
            }
        }
    }

    /// Reports validators that need a quorum but have no port through which they could connect.
    fn check_peer_ports(&mut self, at: &Span) {
        let network = &self.plan.network;
        let voting = network.nodes.iter().filter(|node| node.power > 0).count();
        let needs_quorum = !matches!(
            network.consensus,
            ConsensusModel::Unknown | ConsensusModel::LongestChain { .. }
        );
        if needs_quorum && voting > 1 && network.peer_ports.is_empty() {
            let message = format!("{voting} validators cannot form a quorum, because the chain has no peer port");
            let help = "add a port named `p2p` to a component and pass `peer.dial.p2p` of each of `peers` to the \
                        node, or remove `consensus`";
            self.report(code::DEFINITION, at, message, "nodes have no peers", help);
        }
    }

    /// Rejects the expectation or upgrade at the span `at` if the nodes cannot report the data `what` over RPC.
    pub(super) fn require_query(&mut self, what: RpcData, at: &Span) -> Option<()> {
        if self.plan.network.exposes(what) {
            return Some(());
        }
        let key = match what {
            RpcData::Peers => "peers",
            RpcData::Version => "version",
            RpcData::Blocks | RpcData::Parents | RpcData::States => "block",
            RpcData::Validators => "validators",
        };
        self.reject_missing_query(key, at)
    }

    /// Rejects the key at the span `at`, which needs the query `key` of the chain definition.
    pub(super) fn reject_missing_query(&mut self, key: &str, at: &Span) -> Option<()> {
        let message = format!("the chain definition has no `{key}` query");
        let help = format!("add `{key}` to `[queries]`");
        self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
    }

    /// Rejects the key at `at` if trialnet cannot build transactions for the scenario's chain.
    pub(super) fn require_transactions(&mut self, at: &Span) -> Option<()> {
        if self.chain.is_some_and(|chain| chain.capabilities().messages.is_some()) {
            let message = "trialnet has no funded account on the chain of attached pods";
            self.forbid_attached(
                at,
                message,
                "send transactions with the chain's own tool in a `run` step",
            )?;
        }
        if self.plan.network.queries().is_some_and(Queries::signs_ethereum_txs) {
            return self.require_funded_senders(at);
        }
        if !self.plan.network.queries().is_none_or(Queries::can_send_tx) {
            return self.reject_missing_query("send_tx", at);
        }
        if self
            .chain
            .is_none_or(|chain| chain.capabilities().transactions.is_some())
        {
            return Some(());
        }
        let help = "remove this key, or send transactions with an external tool during the run";
        self.reject_on_chain(at, "trialnet cannot build transactions for this chain", help)
    }

    /// Reports a problem and returns `None` on a defined chain whose nodes' consensus keys are unknown.
    pub(super) fn require_known_keys(&mut self, at: &Span) -> Option<()> {
        if (self.plan.network.definition.as_ref()).is_none_or(|chain| chain.validator_id.is_some()) {
            return Some(());
        }
        let message = "the chain definition does not say which node has which consensus key";
        self.reject_on_chain(at, message, "add `validator_id` to the definition")
    }

    /// Reports a problem and returns `None` if a definition describes the chain.
    pub(crate) fn forbid_defined(&mut self, at: &Span, message: &str, help: &str) -> Option<()> {
        match self.plan.network.definition {
            Some(_) => self.reject_on_chain(at, message, help),
            None => Some(()),
        }
    }
}
