//! Validates a scenario's additions to its network: chain ID, accounts, genesis, and `env`, `args` and `files`.

use trialnet_chain::template::{NetworkVariables, Variables, placeholder_addresses};
use trialnet_chain::{Chain, describe_accounts, ethereum, import_genesis_template};
use trialnet_model::codes::scenario as code;
use trialnet_model::overrides::ProcessSettings;
use trialnet_model::{Ms, Node};

use super::Checker;
use crate::raw::{self, At, Config, Named, OptionalKey as _};

/// The time that a node may take to load each MiB of a genesis file.
const LOAD_TIME_PER_MIB: Ms = Ms::secs(3);
/// The limit for the whole file. With the default start timeout of 2 minutes, this makes one hour.
const MAX_LOAD_TIME: Ms = Ms::secs(58 * 60);

impl Checker<'_> {
    /// Validates `chain_id`, `accounts` and `genesis`. Must be called after the network's `config` is in the plan.
    pub(super) fn genesis_settings(&mut self, network: &raw::Network) {
        let Some(chain) = self.chain else { return };
        if let Some(id) = &network.chain_id {
            let checked = if self.uses_variable(ethereum::NETWORK_ID) {
                ethereum::check_chain_id(id)
            } else {
                self.require_variable("chain_id", id);
                chain.configuration().check_chain_id(id)
            };
            if let Err(help) = checked {
                let message = format!("invalid chain ID \"{id}\"");
                self.report(code::BAD_NAME, &id.at, message, "invalid on this chain", help);
            }
            self.plan.network.overrides.chain_id = Some(id.value.clone());
        }
        if let Some(accounts) = &network.accounts {
            self.accounts(chain, accounts);
        }
        let Some(genesis) = &network.genesis else { return };
        let is_generic = chain.definition(&self.plan.network).genesis.is_some();
        if self.plan.network.definition.is_some() && !is_generic {
            let help = "add `genesis = \"PATH\"` to the chain definition, with the file's path in a node's home";
            self.reject_on_chain::<()>(&genesis.key, "the chain definition names no genesis file", help);
            return;
        }
        let fields = genesis
            .set
            .as_ref()
            .map(|set| self.genesis_fields(chain, set, is_generic));
        if let Some(from) = &genesis.from {
            self.genesis_file(chain, from, is_generic);
        }
        self.check_combined_config(fields.flatten().as_ref(), &[[].into()]);
    }

    /// Returns whether the scenario has a chain definition, and a template of it mentions the variable `name`.
    fn uses_variable(&self, name: &str) -> bool {
        (self.plan.network.definition.as_ref()).is_some_and(|definition| definition.mentions(name))
    }

    /// Rejects a key that a chain definition would ignore, because no template of it mentions the variable `name`.
    fn require_variable<T>(&mut self, name: &str, key: &At<T>) {
        if self.plan.network.definition.is_some() && !self.uses_variable(name) {
            let message = format!("no template of the chain definition uses `{name}`");
            let help = "use the variable in the definition, or remove this key";
            self.report(code::NO_EFFECT, &key.key, message, "no effect", help);
        }
    }

    fn accounts(&mut self, chain: &dyn Chain, accounts: &At<Named<String>>) {
        let mut funding = chain.capabilities().accounts;
        if self.uses_variable(ethereum::GENESIS_ALLOC) {
            funding = Some(&ethereum::Signer);
        } else {
            self.require_variable("accounts", accounts);
        }
        if funding.is_none() && self.plan.network.definition.is_none() {
            self.reject_on_chain::<()>(&accounts.key, "this chain has no account balances", "remove `accounts`");
        }
        for (name, balance) in &accounts.0 {
            self.check_name("account name", name, 40);
            if let Some(Err(help)) = funding.map(|funding| funding.check_balance(balance)) {
                let message = format!("invalid balance \"{balance}\"");
                self.report(code::GENESIS, &balance.at, message, "invalid amount", help);
            }
            (self.plan.network.overrides.accounts).insert(name.value.clone(), balance.value.clone());
        }
    }

    /// Adds `genesis.set` to the plan. Unless `is_generic`, its entries become the chain's configuration keys, which
    /// are then returned.
    fn genesis_fields(&mut self, chain: &dyn Chain, set: &At<Config>, is_generic: bool) -> Option<At<Config>> {
        let variables = Variables::default().with("accounts", &describe_accounts(chain, &self.plan));
        let mut keys = Vec::new();
        for (path, value) in &set.value.0 {
            let Some(rendered) = self.check_template(&value.at, variables.render_json(value)) else {
                continue;
            };
            let key = chain.configuration().genesis_key(path);
            if is_generic {
                (self.plan.network.overrides.genesis_fields).insert(path.value.clone(), value.value.clone());
            } else if self.plan.network.config.contains_key(&key) {
                let message = format!("`config` also sets this field, as `{key}`");
                self.report(code::GENESIS, &path.at, message, "set twice", "remove one of them");
            } else {
                if rendered != value.value {
                    (self.plan.network.overrides.config_templates).insert(key.clone(), value.value.clone());
                }
                keys.push((path.with(key), value.with(rendered)));
            }
        }
        let (config, version) = (set.with(Config(keys)), self.plan.network.version.clone());
        let settings = self.check_config(Some(&config), &version);
        self.plan.network.config.extend(settings);
        (!is_generic).then_some(config)
    }

    /// Reads `genesis.from` into the plan. If `is_generic`, the file is a template.
    fn genesis_file(&mut self, chain: &dyn Chain, from: &At<String>, is_generic: bool) {
        let (path, network) = (self.resolve_path(from), &mut self.plan.network);
        let imported = if is_generic {
            import_genesis_template(&path, network)
        } else {
            chain.configuration().import_genesis(&path, network)
        };
        if let Err(reason) = imported {
            (network.overrides.genesis_file, network.overrides.genesis_source) = (None, None);
            let message = format!("cannot use the genesis {}: {reason}", path.display());
            let help = "`trialnet explain scenario/genesis` describes the files that each chain accepts";
            self.report(code::GENESIS, &from.at, message, "this file", help);
        }
        // The defaults grow, because each node loads the genesis before it responds.
        let size = (self.plan.network.overrides.genesis_source.as_ref()).map_or(0, |source| source.size);
        let loading = (LOAD_TIME_PER_MIB * (size >> 20)).min(MAX_LOAD_TIME);
        let timeouts = &mut self.plan.timeouts;
        (timeouts.start, timeouts.run) = (timeouts.start + loading, timeouts.run + loading);
    }

    /// Validates `env`, `args` and `files` of the network, its versions and its groups. Must be called after
    /// everything that templates can refer to is in the plan.
    pub(super) fn process_overrides(&mut self, network: &raw::Network, versions: Option<&At<Named<raw::Version>>>) {
        self.plan.network.overrides.network = self.process_settings(&network.process, |_| true);
        for (name, version) in versions.into_iter().flat_map(|versions| &versions.0) {
            // An upgrade can move any node to the version.
            let settings = self.process_settings(&version.process, |_| true);
            let settings = (settings != ProcessSettings::default()).then(|| (name.value.clone(), settings));
            self.plan.network.overrides.versions.extend(settings);
        }
        for (name, group) in network.groups.iter().flat_map(|groups| &groups.0) {
            let settings = self.process_settings(&group.process, |node| node.group == name.value);
            let settings = (settings != ProcessSettings::default()).then(|| (name.value.clone(), settings));
            self.plan.network.overrides.groups.extend(settings);
        }
        let from = network.genesis.as_ref().and_then(|genesis| genesis.from.as_ref());
        let is_template = (self.chain).is_some_and(|chain| chain.definition(&self.plan.network).genesis.is_some());
        if let Some((from, text)) = from.zip(self.plan.network.overrides.genesis_file.clone())
            && is_template
            && self.plan.network.overrides.genesis_source.is_none()
        {
            for variables in self.node_variables(|_| true).iter().take(1) {
                self.check_template(&from.at, variables.render(&text));
            }
        }
    }

    /// Validates the settings of the nodes that `applies` selects.
    fn process_settings(&mut self, keys: &raw::ProcessSettings, applies: impl Fn(&Node) -> bool) -> ProcessSettings {
        if keys.present.0.is_empty() {
            return ProcessSettings::default();
        }
        for (name, _) in keys.env.iter().flat_map(|env| &env.0) {
            if name.is_empty() || name.contains(['=', '\0']) {
                let message = format!("invalid environment variable name \"{name}\"");
                self.report(code::BAD_NAME, &name.at, message, "invalid name", "remove the `=`");
            }
        }
        for variables in self.node_variables(applies) {
            self.check_env(keys.env.as_ref(), &variables);
            self.check_files(keys.files.as_ref(), &variables);
            if let Some(args) = &keys.args {
                self.check_template(&args.at, variables.render_args(args));
            }
        }
        ProcessSettings {
            env: Named::to_map(keys.env.as_ref()),
            args: keys.args.value().unwrap_or_default(),
            files: self.file_templates(keys.files.as_ref()),
        }
    }

    /// Returns the template variables, with placeholders, of one node per group among those that `applies` selects.
    pub(super) fn node_variables(&self, applies: impl Fn(&Node) -> bool) -> Vec<Variables> {
        let (Some(chain), plan) = (self.chain.filter(|_| self.nodes_known), &self.plan) else {
            return Vec::new();
        };
        let outputs = chain.placeholder_outputs(plan);
        let addresses = placeholder_addresses(chain, plan);
        let variables = NetworkVariables::new(chain, plan, &addresses, &outputs);
        let mut nodes: Vec<_> = plan.network.nodes.iter().enumerate().collect();
        nodes.retain(|(_, node)| applies(node));
        nodes.dedup_by_key(|(_, node)| node.group.clone());
        nodes.into_iter().map(|(index, _)| variables.of_node(index)).collect()
    }
}
