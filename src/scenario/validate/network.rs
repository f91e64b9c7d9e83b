//! Validates the network: groups, voting power, versions and configuration.

use trialnet_model::BackendKind;
use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{App, Keys, Ms, Node, Role, Start, SyncMode};

use super::Checker;
use crate::diag::{Problem, Span};
use crate::raw::{self, At, Config, Named, OptionalKey as _, Power};

/// Maximum number of nodes on the local backend, which gives each node its own loopback address in one /24.
const MAX_LOCAL_NODES: u64 = 254;

/// The number of loopback addresses that a pod has for its link proxies, one for each node.
const MAX_NODES: u64 = 64_000;

/// Maximum voting power of a node. The sum over all nodes stays below the chains' integer limits.
pub(super) const MAX_POWER: u64 = 1_000_000_000_000;

/// Default voting power of a validator, the same as in genesis files that CometBFT generates.
pub(super) const DEFAULT_POWER: u64 = 10;

impl Checker<'_> {
    /// Selects the chain and applies its defaults.
    pub(super) fn set_chain(&mut self, chain: &'static dyn trialnet_chain::Chain) {
        self.chain = Some(chain);
        chain.info().name.clone_into(&mut self.plan.network.chain);
        self.plan.network.consensus = chain.info().consensus;
        self.plan.network.jails = chain.capabilities().jailing.is_some();
        let hints = chain.info().exit_hints.iter();
        self.plan.network.exit_hints = hints.map(|(text, hint)| ((*text).into(), (*hint).into())).collect();
        self.plan.network.block_time = chain.info().default_block_time;
        chain.info().default_version.clone_into(&mut self.plan.network.version);
    }

    pub(super) fn network(&mut self, network: &At<raw::Network>, versions: Option<&At<Named<raw::Version>>>) {
        let (attach, config) = (&network.attach, network.config.as_ref());
        self.plan.network.attach = attach.as_ref().and_then(|attach| self.attach(attach));
        let definition = network.chain.as_ref().and_then(|chain| self.select_chain(chain));
        // Keys such as an address prefix describe the chain, and do not configure its nodes.
        let described = self.chain.map(|chain| chain.info().detected_keys).unwrap_or_default();
        let mut keys = config.iter().flat_map(|config| &config.value.0);
        let configures = keys.any(|(key, _)| !described.contains(&key.as_str()));
        let mut present = network.present.clone();
        present.0.retain(|(key, _)| configures || key != "config");
        self.forbid_configuring_attached(&present);
        if let Some(time) = self.duration_in_range(network.block_time.as_ref(), Ms(50), Ms::secs(60)) {
            self.plan.network.block_time = time;
        }
        self.check_block_time(network.block_time.as_ref());
        self.plan.network.persistence = network.persistence.value().unwrap_or_default();
        if let Some(versions) = versions {
            self.declare_versions(versions);
        }
        match &network.version {
            Some(version) => {
                self.plan.network.version.clone_from(version);
                self.check_version(version);
            }
            None => self.default_version(),
        }
        let version = self.plan.network.version.clone();
        self.require_config_defaults(config);
        let settings = self.check_config(config, &version);
        self.plan.network.config.extend(settings);
        self.check_attached_ports(attach.as_ref());
        self.genesis_settings(network);
        let created = self.chain.filter(|_| attach.is_none());
        self.plan.network.initial_height =
            created.and_then(|chain| chain.configuration().initial_height(&self.plan.network));
        self.configs.extend(config.map(|config| (None, config.clone())));
        self.check_combined_config(config, &[[].into()]);
        self.plan.network.app = network.app.as_ref().and_then(|app| self.app(app));
        if let Some(key_source) = &network.keys {
            self.key_source(key_source);
        }
        if let Some(groups) = &network.groups {
            self.nodes_known = true;
            self.groups(groups, config);
            self.group_selectors(attach.as_ref(), groups);
            self.group_contexts(groups);
            self.shared_keys(groups);
        }
        if let Some(chain) = self.chain
            && self.nodes_known
        {
            let nodes = &self.plan.network.nodes;
            let unconnected = definition.is_some() && self.plan.network.peer_ports.is_empty();
            self.plan.network.links = if self.plan.network.attach.is_some() {
                // The topology of attached pods is unknown, so assume a full mesh.
                let all = 0..nodes.len();
                all.flat_map(|a| (a + 1..nodes.len()).map(move |b| (a, b))).collect()
            } else if unconnected {
                Vec::new()
            } else {
                chain.topology(nodes)
            };
            if let Some(groups) = &network.groups {
                self.topology(chain, groups);
            }
            self.check_templates(network, definition.as_deref(), versions);
        }
        self.reset_node_state();
    }

    /// Resets the tracked voting powers, versions and set of started nodes to their values before the first step.
    pub(super) fn reset_node_state(&mut self) {
        let nodes = &self.plan.network.nodes;
        self.powers = nodes.iter().map(|node| node.power).collect();
        self.node_versions = nodes.iter().map(|node| node.version.clone()).collect();
        self.timeline.started = self.nodes_where(|node| node.start == Start::Auto);
    }

    /// Checks that `block_time` is a multiple of the chain's block time resolution, such as one second.
    pub(super) fn check_block_time(&mut self, block_time: Option<&At<Ms>>) {
        let (Some(chain), Some(time)) = (self.chain, block_time) else {
            return;
        };
        let step = chain.info().block_time_step;
        if self.plan.network.block_time.0.is_multiple_of(step.0) {
            return;
        }
        let message = format!(
            "{} requires a block time that is a multiple of {step}, found {time}",
            chain.info().name
        );
        let help = format!("for example `block_time = \"{step}\"`");
        self.report(code::OUT_OF_RANGE, &time.at, message, "unsupported block time", help);
    }

    /// Validates `[network.app]`, the ABCI application that runs next to each node.
    fn app(&mut self, app: &At<raw::App>) -> Option<App> {
        if self.chain.is_some_and(|chain| !chain.info().supports_external_app) {
            let message = "`app` is only supported on CometBFT";
            let help = "use `chain = \"cometbft\"`, or remove `app`";
            return self.reject(code::APP, &app.key, message, "in this application", help);
        }
        let executable = self.executable(&app.executable);
        // A key with a parse error must not also be reported as missing.
        if self.parse_errors.is_empty() {
            self.require_executable(code::APP, &executable, "the application", &app.key);
            if !(app.args.iter()).any(|args| mentions_socket(self.text(&args.at))) {
                let message = "the application's `args` do not include its socket path";
                let help = "write `{{ socket }}` in `args`, for example `args = \"--address unix://{{ socket }}\"`";
                self.report(code::APP, &app.key, message, "in this application", help);
            }
        }
        Some(App {
            executable,
            args: app.args.value().unwrap_or_default(),
            env: Named::to_map(app.env.as_ref()),
        })
    }

    /// Validates `keys`, which sets how validator keys are generated.
    fn key_source(&mut self, keys: &At<Keys>) -> Option<()> {
        if keys.value == Keys::InPlace && self.chain.is_some_and(|chain| !chain.info().can_generate_keys) {
            let message = "`keys = \"in-place\"` is only supported on CometBFT";
            return self.reject_on_chain(&keys.at, message, "use `chain = \"cometbft\"`, or remove `keys`");
        }
        self.plan.network.keys = keys.value;
        if keys.value == Keys::InPlace && self.plan.network.persistence.is_lost(true) {
            let kept = self.plan.network.persistence.as_str();
            let message = format!("`keys = \"in-place\"` requires persistent volumes, but `persistence` is \"{kept}\"");
            let label = "the keys would be lost when the job that generates them exits";
            let help = "use `persistence = \"volume\"`, or remove `keys` to let trialnet generate the keys";
            return self.reject(code::KEYS_LOST, &keys.at, message, label, help);
        }
        Some(())
    }

    fn groups(&mut self, groups: &At<Named<raw::Group>>, shared: Option<&At<Config>>) {
        for (name, group) in &groups.0 {
            self.group(name, group, shared);
        }
        self.deployed_groups(groups);
        let nodes = &self.plan.network.nodes;
        let (total, at) = (nodes.len() as u64, &groups.key);
        if groups.0.is_empty() {
            let help = "add `[network.groups.validator]` with `role = \"validator\"` and `count = 4`";
            self.report(code::NO_NODES, at, "the network has no node groups", "no groups", help);
        } else if total > MAX_LOCAL_NODES && self.plan.backend != BackendKind::Kubernetes {
            let message = format!("the local backend runs at most {MAX_LOCAL_NODES} nodes, found {total}");
            self.report(
                code::OUT_OF_RANGE,
                at,
                message,
                "too many nodes",
                "use `--backend kubernetes`",
            );
            self.nodes_known = false;
        } else if total > MAX_NODES {
            self.nodes_known = false;
            let message = format!("a network can have at most {MAX_NODES} nodes, found {total}");
            self.problems
                .push(Problem::new(code::OUT_OF_RANGE, at, message).label("too many nodes"));
        } else if self.nodes_known && self.plan.network.has_external_validators() {
            self.follow_external_validators(at);
        } else if self.nodes_known && nodes.iter().all(|node| node.power == 0) {
            let message = "no node has voting power, so there is no quorum";
            let help = "set `role = \"validator\"` on at least one group";
            self.report(code::POWER, at, message, "no validators", help);
        } else if self.nodes_known && nodes.iter().all(|node| node.start == Start::Manual) {
            let label = "every group has `start = \"manual\"`";
            let help = "remove `start` from the groups that form the initial network";
            self.report(code::NO_NODES, at, "no node starts with the network", label, help);
        }
    }

    /// Sets the consensus model of attached full nodes. Faults on them cannot halt the chain, so any one of them is
    /// enough to observe its progress.
    fn follow_external_validators(&mut self, at: &Span) {
        let consensus = &mut self.plan.network.consensus;
        if matches!(consensus, ConsensusModel::Clique | ConsensusModel::Gasper { .. }) {
            let message = "on this chain, trialnet can judge finality only if it observes the validators";
            let help = "attach the validators too, in a group with `role = \"validator\"`";
            self.report(code::POWER, at, message, "no validators", help);
        } else {
            let depth = consensus.finality_depth(0);
            self.plan.network.quorum = None;
            *consensus = ConsensusModel::LongestChain { depth };
        }
    }

    fn group(&mut self, name: &At<String>, group: &At<raw::Group>, shared: Option<&At<Config>>) {
        let (start, config) = (&group.start, &group.config);
        if let Some(start) = start.as_ref().filter(|start| start.value == Start::Manual) {
            let help = "remove `start`; attached pods are already running";
            self.forbid_attached(&start.at, "trialnet cannot start attached pods", help);
        }
        self.forbid_configuring_attached(&group.present);
        let sync = group.sync.as_ref().map_or(SyncMode::Blocks, |sync| {
            self.check_sync(sync, start.value().unwrap_or(Start::Auto));
            sync.value
        });
        let resources = self.resources(group.resources.as_ref());
        if name.value == "all" {
            let message = "a group cannot be named `all`, because that selector matches every node";
            let help = "name the group after its role, for example `validator` or `full`";
            self.report(code::BAD_NAME, &name.at, message, "reserved name", help);
        } else {
            self.check_name("group name", name, 20);
        }
        let count = match &group.count {
            Some(count) => self.number_in_range(count, "count", 1, MAX_NODES),
            None if group.present.has("count") => None,
            None => Some(1),
        };
        let Some(count) = count else {
            // Without a node count, node names cannot be checked.
            self.nodes_known = false;
            return;
        };
        let role = group.role.value().unwrap_or(Role::Validator);
        let powers = self.group_powers(group.power.as_ref(), role, count);
        let version = match &group.version {
            Some(version) => {
                self.check_version(version);
                version.value.clone()
            }
            None => self.plan.network.version.clone(),
        };
        if version != self.plan.network.version {
            // The network's config also applies to this version. Identical problems are deduplicated later.
            self.check_config(shared, &version);
        }
        let own = config.as_ref().map(|config| (Some(name.value.clone()), config.clone()));
        self.configs.extend(own);
        let (place, config) = (config.as_ref(), self.config_overrides(config.as_ref(), &version));
        self.check_combined_config(place, std::slice::from_ref(&config));
        for (index, power) in (0..count).zip(powers) {
            self.plan.network.nodes.push(Node {
                name: format!("{name}-{index}"),
                group: name.value.clone(),
                role,
                power,
                version: version.clone(),
                config: config.clone(),
                start: start
                    .value()
                    .filter(|_| self.plan.network.attach.is_none())
                    .unwrap_or(Start::Auto),
                resources: resources.clone(),
                signs_as: None,
                twin_of: None,
                sync,
            });
        }
    }

    /// Checks a group's `sync = "state"`: the chain must support state sync, and the nodes must start after the
    /// network.
    fn check_sync(&mut self, sync: &At<SyncMode>, start: Start) {
        if sync.value != SyncMode::State {
            return;
        }
        if self
            .chain
            .is_some_and(|chain| chain.capabilities().state_sync.is_none())
        {
            let help = "remove `sync`; state sync is available on Cosmos SDK chains";
            self.reject_on_chain::<()>(&sync.at, "this chain does not support state sync", help);
        } else if start == Start::Auto {
            let message = "nodes that start with the network cannot use state sync";
            let help = "add `start = \"manual\"` and a `start` step, or remove `sync`";
            self.report(code::NO_EFFECT, &sync.at, message, "no state to sync from yet", help);
        }
    }

    /// Returns the voting power of each node in a group. The result has `count` entries even if `power` is invalid.
    fn group_powers(&mut self, power: Option<&At<Power>>, role: Role, count: u64) -> Vec<u64> {
        let nodes = usize::try_from(count).expect("a count within its range fits");
        if role != Role::Validator {
            if let Some(power) = power {
                let message = "only validators have voting power";
                let help = "remove `power`, or set `role = \"validator\"`";
                self.report(code::POWER, &power.key, message, "these nodes are not validators", help);
            }
            return vec![0; nodes];
        }
        let equal_weights = self.plan.network.has_equal_votes();
        let Some(power) = power else {
            return vec![if equal_weights { 1 } else { DEFAULT_POWER }; nodes];
        };
        let given = match &power.value {
            Power::Uniform(value) => vec![power.with(*value); nodes],
            Power::PerNode(list) => list.clone(),
        };
        if equal_weights && given.iter().any(|value| value.value != 1) {
            let name = self.plan.network.chain_name();
            let message = format!("every validator has voting power 1 on {name}");
            let label = "weighted voting is not supported";
            self.report(code::POWER, &power.at, message, label, "remove `power`");
            return vec![1; nodes];
        }
        // A single number is checked only once.
        for value in given.chunk_by(|a, b| a.at == b.at).map(|same| &same[0]) {
            self.check_power(value.value, &value.at);
        }
        if given.len() != nodes {
            let message = format!("expected {nodes} values in `power`, found {}", given.len());
            let help = format!("list {nodes} values, or use a single number for all nodes");
            self.report(code::POWER, &power.at, message, "expected one value per node", help);
        }
        let mut powers: Vec<u64> = given.iter().map(|value| value.value).collect();
        powers.resize(nodes, DEFAULT_POWER);
        powers
    }

    fn check_power(&mut self, value: u64, at: &Span) {
        let max = self.chain.and_then(|chain| chain.info().max_power).unwrap_or(MAX_POWER);
        if (1..=max).contains(&value) {
            return;
        }
        let message = format!("voting power must be between 1 and {max}, found {value}");
        let help = "use `role = \"full\"` for a node that does not vote, or `start = \"manual\"` for a validator that \
                    starts later";
        self.report(code::POWER, at, message, "out of range", help);
    }
}

/// Returns whether a template has an expression that uses the variable `socket`.
fn mentions_socket(template: &str) -> bool {
    template.split("{{").skip(1).any(|rest| rest.contains("socket"))
}
