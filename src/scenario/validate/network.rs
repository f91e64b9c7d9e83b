//! Validates the network: groups, voting power, versions and configuration.

use std::collections::BTreeMap;

use trialnet_chain::PathError;
use trialnet_model::codes::scenario as code;
use trialnet_model::{App, BackendKind, Keys, Ms, Node, Persistence, Role, Start, SyncMode, Version};

use super::Checker;
use crate::diag::{Problem, list, nearest};
use crate::raw;
use crate::raw::{At, Config, Named, Power, Time};

/// Maximum number of nodes. The local backend gives each node its own loopback address in one /24.
const MAX_NODES: u64 = 254;

/// Maximum voting power of a node. The sum over 254 nodes stays far below the chains' integer limits.
pub(super) const MAX_POWER: u64 = 1_000_000_000_000;

/// Default voting power of a validator, the same as in genesis files that CometBFT generates.
pub(super) const DEFAULT_POWER: u64 = 10;

type Settings = BTreeMap<String, serde_json::Value>;

impl Checker<'_> {
    /// Selects the chain and applies its defaults.
    fn set_chain(&mut self, adapter: &'static dyn trialnet_chain::Chain) {
        self.adapter = Some(adapter);
        adapter.info().name.clone_into(&mut self.plan.network.chain);
        self.plan.network.consensus = adapter.info().consensus;
        self.plan.network.jails = adapter.capabilities().jailing.is_some();
        self.plan.network.block_time = adapter.info().default_block_time;
        adapter
            .info()
            .default_version
            .clone_into(&mut self.plan.network.version);
    }

    pub(super) fn network(&mut self, network: &At<raw::Network>, versions: Option<&At<Named<raw::Version>>>) {
        let raw::Network {
            chain,
            groups,
            version,
            block_time,
            persistence,
            config,
            app,
            keys: key_source,
            attach,
            custom,
            table: _,
        } = &network.value;
        self.plan.network.attach = attach.as_ref().and_then(|attach| self.attach(attach));
        if let Some(chain) = chain {
            self.set_chain(chain.0);
        }
        if let Some(time) = self.duration_in_range(block_time.as_ref(), Ms(50), Ms::secs(60)) {
            self.plan.network.block_time = time;
        }
        self.check_block_time(block_time.as_ref());
        self.plan.network.persistence = persistence.as_ref().map_or(Persistence::Volume, |kept| kept.0);
        if let Some(versions) = versions {
            self.declare_versions(versions);
        }
        if let Some(chain) = chain {
            self.custom(chain, custom.as_ref(), version.as_ref());
        }
        match version {
            Some(version) => {
                self.plan.network.version.clone_from(version);
                self.check_version(version);
            }
            None => self.default_version(),
        }
        let config = config.as_ref();
        let version = self.plan.network.version.clone();
        self.plan.network.config = self.check_config(config, &version);
        let created = self.adapter.filter(|_| attach.is_none());
        self.plan.network.initial_height =
            created.and_then(|adapter| adapter.configuration().initial_height(&self.plan.network));
        self.configs.extend(config.map(|config| (None, config.clone())));
        self.check_combined_config(config, &[Settings::new()]);
        if let Some(custom) = custom {
            self.check_placeholders(custom, config);
        }
        self.plan.network.app = app.as_ref().and_then(|app| self.app(app));
        if let Some(key_source) = key_source {
            self.key_source(key_source);
        }
        if let Some(config) = config {
            let help = "remove `config`; attached pods keep their existing configuration";
            self.reject_if_attached(&config.key, "trialnet cannot configure attached pods", help);
        }
        if let Some(groups) = groups {
            self.nodes_known = true;
            self.groups(groups, config);
            self.group_selectors(attach.as_ref(), groups);
        }
        if let Some(adapter) = self.adapter
            && self.nodes_known
        {
            let nodes = &self.plan.network.nodes;
            let unconnected = self
                .plan
                .network
                .custom
                .as_ref()
                .is_some_and(|custom| !custom.has_p2p());
            self.plan.network.links = if self.plan.network.attach.is_some() {
                // The topology of attached pods is unknown, so assume a full mesh.
                let all = 0..nodes.len();
                all.flat_map(|a| (a + 1..nodes.len()).map(move |b| (a, b))).collect()
            } else if unconnected {
                Vec::new()
            } else {
                adapter.topology(nodes)
            };
            if let Some(custom) = custom {
                self.require_connected(&custom.key);
            }
        }
        self.powers = self.plan.network.nodes.iter().map(|node| node.power).collect();
        self.node_versions = (self.plan.network.nodes.iter())
            .map(|node| node.version.clone())
            .collect();
        self.timeline.started = self
            .plan
            .network
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.start == Start::Auto)
            .map(|(index, _)| index)
            .collect();
    }

    /// Checks that the block time is a multiple of the chain's granularity.
    fn check_block_time(&mut self, block_time: Option<&At<Time>>) {
        let (Some(adapter), Some(time)) = (self.adapter, block_time) else {
            return;
        };
        let step = adapter.info().block_time_step;
        if self.plan.network.block_time.0.is_multiple_of(step.0) {
            return;
        }
        let message = format!(
            "{} requires a block time that is a multiple of {step}, found {}",
            adapter.info().name,
            time.value.0
        );
        let problem = Problem::new(code::OUT_OF_RANGE, &time.at, message)
            .label("unsupported block time")
            .help(format!("for example `block_time = \"{step}\"`"));
        self.problems.push(problem);
    }

    /// Validates a custom application.
    fn app(&mut self, app: &At<raw::App>) -> Option<App> {
        let raw::App {
            binary,
            image,
            program,
            args,
            env,
            table: keys,
        } = &app.value;
        let read = [
            ("binary", binary.is_some()),
            ("image", image.is_some()),
            ("program", program.is_some()),
            ("args", args.is_some()),
        ];
        // A key with a parse error must not also be reported as missing.
        let unread = |(key, read): &(&str, bool)| !read && keys.iter().any(|(present, _)| present == key);
        if read.iter().any(unread) {
            return None;
        }
        let help = "remove `app`; attached pods already run their application";
        if self.reject_if_attached(&app.key, "trialnet cannot add an application to attached pods", help) {
            return None;
        }
        let text = |text: &Option<At<String>>| text.as_ref().map(|text| text.value.clone());
        let args: Vec<String> = args
            .iter()
            .flat_map(|args| args.iter().map(|arg| arg.value.clone()))
            .collect();
        let blank = [binary, image, program]
            .into_iter()
            .flatten()
            .any(|text| text.trim().is_empty());
        let missing_image = self.options.backend == BackendKind::Kubernetes && binary.is_none() && image.is_none();
        let missing_binary = self.options.backend == BackendKind::Local && binary.is_none();
        let (message, help) = if self
            .adapter
            .is_some_and(|adapter| !adapter.info().supports_external_app)
        {
            (
                "`app` is only supported on CometBFT",
                "use `chain = \"cometbft\"`, or remove `app`",
            )
        } else if blank {
            (
                "`binary`, `image` and `program` must not be empty",
                "set a value, or remove the key",
            )
        } else if missing_binary {
            (
                "missing binary for the application",
                "add `binary = \"…\"`; the local backend cannot run images",
            )
        } else if missing_image {
            (
                "missing binary or image for the application",
                "add `binary = \"…\"`, or `image = \"…\"` and `program = \"…\"`",
            )
        } else if image.is_some() && program.is_none() {
            (
                "`image` requires `program`",
                "add `program = \"…\"` with the binary's name or path in the image; trialnet starts it directly",
            )
        } else if !args.iter().any(|arg| arg.contains("{socket}")) {
            (
                "the application's `args` do not include its socket path",
                "write `{socket}` in one of `args`, for example `args = [\"--address\", \"unix://{socket}\"]`",
            )
        } else {
            let from_image = image.is_some() && self.options.backend == BackendKind::Kubernetes;
            return Some(App {
                binary: text(binary).filter(|_| !from_image),
                image: text(image),
                program: text(program),
                args,
                env: env
                    .iter()
                    .flat_map(|env| &env.0)
                    .map(|(name, value)| (name.value.clone(), value.value.clone()))
                    .collect(),
            });
        };
        let problem = Problem::new(code::APP, &app.key, message)
            .label("in this application")
            .help(help);
        self.problems.push(problem);
        None
    }

    /// Validates `keys`, which sets how validator keys are generated.
    fn key_source(&mut self, key_source: &At<raw::Keys>) {
        let help = "remove `keys`; attached pods already have their keys";
        if self.reject_if_attached(&key_source.key, "trialnet cannot generate keys for attached pods", help) {
            return;
        }
        if key_source.0 == Keys::InPlace && self.adapter.is_some_and(|adapter| !adapter.info().can_generate_keys) {
            let problem = Problem::new(
                code::UNSUPPORTED,
                &key_source.at,
                "`keys = \"in-place\"` is only supported on CometBFT",
            )
            .label("not supported on this chain")
            .help("use `chain = \"cometbft\"`, or remove `keys`");
            self.problems.push(problem);
            return;
        }
        if key_source.0 == Keys::InPlace && self.plan.network.persistence.is_lost(true) {
            let kept = self.plan.network.persistence.as_str();
            let message = format!("`keys = \"in-place\"` requires persistent volumes, but `persistence` is \"{kept}\"");
            let problem = Problem::new(code::KEYS_LOST, &key_source.at, message)
                .label("the keys would be lost when the job that generates them exits")
                .help("use `persistence = \"volume\"`, or remove `keys` to derive the keys from the seed");
            self.problems.push(problem);
        }
        self.plan.network.keys = key_source.0;
    }

    fn groups(&mut self, groups: &At<Named<raw::Group>>, shared: Option<&At<Config>>) {
        for (name, group) in &groups.0 {
            self.group(name, group, shared);
        }
        let nodes = &self.plan.network.nodes;
        let total = nodes.len() as u64;
        let problem = if groups.0.is_empty() {
            Problem::new(code::NO_NODES, &groups.key, "the network has no node groups")
                .label("no groups")
                .help("add `[network.groups.validator]` with `role = \"validator\"` and `count = 4`")
        } else if total > MAX_NODES {
            Problem::new(
                code::OUT_OF_RANGE,
                &groups.key,
                format!("a network can have at most {MAX_NODES} nodes, found {total}"),
            )
            .label("too many nodes")
        } else if !self.nodes_known {
            return;
        } else if nodes.iter().all(|node| node.power == 0) {
            Problem::new(
                code::POWER,
                &groups.key,
                "no node has voting power, so there is no quorum",
            )
            .label("no validators")
            .help("set `role = \"validator\"` on at least one group")
        } else if nodes.iter().all(|node| node.start == Start::Manual) {
            Problem::new(code::NO_NODES, &groups.key, "no node starts with the network")
                .label("every group has `start = \"manual\"`")
                .help("remove `start` from the groups that form the initial network")
        } else {
            return;
        };
        self.problems.push(problem);
    }

    fn group(&mut self, name: &At<String>, group: &At<raw::Group>, shared: Option<&At<Config>>) {
        let raw::Group {
            role,
            count,
            power,
            version,
            config,
            start,
            sync,
            resources,
            selector: _,
            table: keys,
        } = &group.value;
        if let Some(start) = start.as_ref().filter(|start| start.0 == Start::Manual) {
            let help = "remove `start`; attached pods are already running";
            self.reject_if_attached(&start.at, "trialnet cannot start attached pods", help);
        }
        if let Some(config) = config {
            let help = "remove `config`; attached pods keep their existing configuration";
            self.reject_if_attached(&config.key, "trialnet cannot configure attached pods", help);
        }
        let sync = sync.as_ref().map_or(SyncMode::Blocks, |sync| {
            self.check_sync(sync, start.as_ref().map_or(Start::Auto, |start| start.0));
            sync.0
        });
        let resources = self.resources(resources.as_ref());
        let has_key = |key: &str| keys.iter().any(|(present, _)| present == key);
        if name.value == "all" {
            let problem = Problem::new(
                code::BAD_NAME,
                &name.at,
                "a group cannot be named `all`, because that selector matches every node",
            )
            .label("reserved name")
            .help("name the group after its role, for example `validator` or `full`");
            self.problems.push(problem);
        } else {
            self.check_name("group name", name, 20);
        }
        let count = match count {
            Some(_) => self.number_in_range(count.as_ref(), "count", 1, MAX_NODES),
            None if has_key("count") => None,
            None => Some(1),
        };
        let Some(count) = count else {
            // Without a node count, node names cannot be checked.
            self.nodes_known = false;
            return;
        };
        let role = role.as_ref().map_or(Role::Validator, |role| role.0);
        let powers = self.group_powers(power.as_ref(), role, count);
        let version = match version {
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
                name: format!("{}-{index}", name.value),
                group: name.value.clone(),
                role,
                power,
                version: version.clone(),
                config: config.clone(),
                start: start
                    .as_ref()
                    .filter(|_| self.plan.network.attach.is_none())
                    .map_or(Start::Auto, |start| start.0),
                resources: resources.clone(),
                signs_as: None,
                sync,
            });
        }
    }

    /// Checks that the chain supports state sync, and that the nodes start late enough for a state to exist.
    fn check_sync(&mut self, sync: &At<raw::Sync>, start: Start) {
        if sync.0 != SyncMode::State {
            return;
        }
        let supported = self
            .adapter
            .is_none_or(|adapter| adapter.capabilities().state_sync.is_some());
        let problem = if !supported {
            Problem::new(code::UNSUPPORTED, &sync.at, "this chain does not support state sync")
                .label("not supported on this chain")
                .help("remove `sync`; state sync is available on Cosmos SDK chains")
        } else if start == Start::Auto {
            Problem::new(
                code::NO_EFFECT,
                &sync.at,
                "nodes that start with the network cannot use state sync",
            )
            .label("no state to sync from yet")
            .help("add `start = \"manual\"` and a `start` step, or remove `sync`")
        } else {
            return;
        };
        self.problems.push(problem);
    }

    /// Returns the voting power of each node in a group. The result has `count` entries even if `power` is invalid.
    fn group_powers(&mut self, power: Option<&At<Power>>, role: Role, count: u64) -> Vec<u64> {
        let nodes = usize::try_from(count).expect("a count within its range fits");
        if role != Role::Validator {
            if let Some(power) = power {
                let problem = Problem::new(code::POWER, &power.key, "only validators have voting power")
                    .label("these nodes are not validators")
                    .help("remove `power`, or set `role = \"validator\"`");
                self.problems.push(problem);
            }
            return vec![0; nodes];
        }
        let equal_weights = self.plan.network.consensus.has_equal_votes();
        let Some(power) = power else {
            return vec![if equal_weights { 1 } else { DEFAULT_POWER }; nodes];
        };
        if equal_weights {
            let one = match &power.value {
                Power::Uniform(value) => *value == 1,
                Power::PerNode(list) => list.iter().all(|value| value.value == 1),
            };
            if !one {
                let name = self.adapter.map_or("", |adapter| adapter.info().name);
                let problem = Problem::new(
                    code::POWER,
                    &power.at,
                    format!("every validator has voting power 1 on {name}"),
                )
                .label("weighted voting is not supported")
                .help("remove `power`");
                self.problems.push(problem);
                return vec![1; nodes];
            }
        }
        match &power.value {
            Power::Uniform(value) => {
                self.check_power(*value, &power.at);
                vec![*value; nodes]
            }
            Power::PerNode(list) => {
                for value in list {
                    self.check_power(value.value, &value.at);
                }
                if list.len() != nodes {
                    let problem = Problem::new(
                        code::POWER,
                        &power.at,
                        format!("expected {nodes} values in `power`, found {}", list.len()),
                    )
                    .label("expected one value per node")
                    .help(format!("list {nodes} values, or use a single number for all nodes"));
                    self.problems.push(problem);
                }
                let mut powers: Vec<u64> = list.iter().map(|value| value.value).collect();
                powers.resize(nodes, DEFAULT_POWER);
                powers
            }
        }
    }

    fn check_power(&mut self, value: u64, at: &std::ops::Range<usize>) {
        if (1..=MAX_POWER).contains(&value) {
            return;
        }
        let message = format!("voting power must be between 1 and {MAX_POWER}, found {value}");
        let problem = Problem::new(code::POWER, at, message).label("out of range").help(
            "use `role = \"full\"` for a node that does not vote, or `start = \"manual\"` for a validator that starts \
             later",
        );
        self.problems.push(problem);
    }

    /// Validates `[versions]` and adds the definitions to the plan.
    fn declare_versions(&mut self, versions: &At<Named<raw::Version>>) {
        for (name, version) in &versions.0 {
            let raw::Version {
                binary,
                image,
                program,
                user,
                reported_version,
                table: keys,
            } = &version.value;
            if name.trim().is_empty() || name.len() > 60 || name.contains(char::is_whitespace) {
                let problem = Problem::new(
                    code::BAD_NAME,
                    &name.at,
                    format!("invalid version name \"{}\"", name.value),
                )
                .label("invalid name")
                .help("use 1 to 60 characters without whitespace, for example `[versions.\"0.38.26\"]`");
                self.problems.push(problem);
            }
            for text in [binary, image, program, reported_version].into_iter().flatten() {
                if text.trim().is_empty() {
                    let problem = Problem::new(code::OUT_OF_RANGE, &text.at, "this value must not be empty")
                        .label("empty")
                        .help("remove the key to use the chain's default");
                    self.problems.push(problem);
                }
            }
            let mut known = self
                .adapter
                .and_then(|adapter| adapter.version(name))
                .unwrap_or_default();
            // On Kubernetes a version is either a binary or an image. Drop the adapter's default for the other, so that
            // it cannot replace the one in the file.
            if self.options.backend == BackendKind::Kubernetes {
                known.binary = known.binary.filter(|_| image.is_none());
                known.image = known.image.filter(|_| binary.is_none());
            }
            // A key with a parse error must not also be reported as missing.
            let unread = |key: &str| keys.iter().any(|(present, _)| present == key).then(String::new);
            let text = |key: &str, own: &Option<At<String>>, known: Option<String>| {
                let own = own.as_ref().map(|own| own.value.clone());
                own.or(known).or_else(|| unread(key))
            };
            // The file overrides the adapter's defaults. On Kubernetes, an image takes precedence over a binary.
            let images = self.options.backend == BackendKind::Kubernetes;
            let user = match user {
                Some(_) => self.number_in_range(user.as_ref(), "user", 1, 2_147_483_647),
                None => None,
            };
            let version = Version {
                binary: text("binary", binary, known.binary).filter(|_| !(images && image.is_some())),
                image: text("image", image, known.image).filter(|_| !images || image.is_some() || binary.is_none()),
                program: text("program", program, known.program),
                user: user.and_then(|user| u32::try_from(user).ok()),
                reported_version: text("reported_version", reported_version, known.reported_version),
            };
            self.plan.versions.insert(name.value.clone(), version);
        }
    }

    fn default_version(&mut self) {
        let name = self.plan.network.version.clone();
        if let Some(adapter) = self.adapter
            && !self.plan.versions.contains_key(&name)
        {
            let version = adapter.version(&name).unwrap_or_default();
            self.plan.versions.insert(name, version);
        }
    }

    /// Validates a version that nodes will run, and adds it to the plan.
    pub(super) fn check_version(&mut self, name: &At<String>) {
        let Some(adapter) = self.adapter else { return };
        if !self.plan.versions.contains_key(&name.value) {
            let Some(version) = adapter.version(name) else {
                let mut known: Vec<&str> = self.plan.versions.keys().map(String::as_str).collect();
                let near = nearest(name, &known).map(|near| format!("did you mean `{near}`? "));
                known.extend(adapter.info().versions);
                let help = format!(
                    "{}known versions: {}; or define it in [versions.\"{}\"] with `binary = \"…\"`",
                    near.unwrap_or_default(),
                    list(&known, 24),
                    name.value
                );
                let problem = Problem::new(
                    code::UNKNOWN_VERSION,
                    &name.at,
                    format!("unknown {} version \"{}\"", adapter.info().name, name.value),
                )
                .label("unknown version")
                .help(help);
                self.problems.push(problem);
                return;
            };
            self.plan.versions.insert(name.value.clone(), version);
        }
        if self.options.backend == BackendKind::Kubernetes && adapter.info().needs_binary {
            let Version { binary, image, .. } = &self.plan.versions[&name.value];
            if binary.is_none() && image.is_none() && self.plan.network.attach.is_none() {
                let problem = Problem::new(
                    code::UNKNOWN_VERSION,
                    &name.at,
                    format!("version \"{}\" has no image or binary", name.value),
                )
                .label("the Kubernetes backend requires an image")
                .help(format!(
                    "add `image = \"…\"` to [versions.\"{}\"], or `binary = \"…\"` to build an image from it",
                    name.value
                ));
                self.problems.push(problem);
            }
        }
        let needs_binary = adapter.info().needs_binary && self.options.backend == BackendKind::Local;
        if needs_binary && self.plan.versions[&name.value].binary.is_none() {
            let problem = Problem::new(
                code::UNKNOWN_VERSION,
                &name.at,
                format!("version \"{}\" has no binary", name.value),
            )
            .label("the local backend requires a binary")
            .help(format!(
                "add `binary = \"…\"` to [versions.\"{}\"], with a name on PATH or a path",
                name.value
            ));
            self.problems.push(problem);
        }
    }

    /// Validates configuration for a subset of the nodes, which cannot include network-wide keys.
    pub(super) fn config_overrides(&mut self, config: Option<&At<Config>>, version: &str) -> Settings {
        let keys = config.into_iter().flat_map(|config| &config.value.0);
        let shared = |key: &&At<String>| {
            self.adapter
                .is_some_and(|adapter| adapter.configuration().is_shared(&key.value))
        };
        let problems: Vec<Problem> = (keys.map(|(key, _)| key).filter(shared))
            .map(|key| {
                let message = format!("`{}` is part of the genesis, so it cannot be set per node", key.value);
                Problem::new(code::CONFIG, &key.at, message)
                    .label("no effect here")
                    .help(
                        "set it in `[network.config]`; nodes read it only before their first block, so an upgrade \
                         cannot change it",
                    )
            })
            .collect();
        self.problems.extend(problems);
        self.require_config_defaults(config);
        self.check_config(config, version)
    }

    /// Reports a `config` that makes a node's settings inconsistent. `nodes` holds each node's overrides.
    pub(super) fn check_combined_config(&mut self, config: Option<&At<Config>>, nodes: &[Settings]) {
        let (Some(adapter), Some(config)) = (self.adapter, config) else {
            return;
        };
        let wrong = |own| {
            adapter
                .configuration()
                .check_combined_config(&self.plan.network, own)
                .err()
        };
        if let Some(wrong) = nodes.iter().find_map(wrong) {
            let mut problem = Problem::new(code::CONFIG, &config.key, wrong.message).label("conflicting settings");
            problem.help = wrong.help;
            self.problems.push(problem);
        }
        let distinct = nodes.chunk_by(PartialEq::eq).map(|equal| &equal[0]);
        let errors: Vec<PathError> = distinct
            .flat_map(|own| adapter.configuration().check_paths(&self.plan, own))
            .collect();
        for (key, _) in &config.value.0 {
            if let Some(error) = errors.iter().find(|error| error.key == key.value) {
                let problem = Problem::new(code::CONFIG, &key.at, format!("`{}` cannot be set", error.key));
                self.problems.push(problem.label("this key").help(error.reason.clone()));
            }
        }
    }

    /// Validates chain-specific configuration against a version.
    pub(super) fn check_config(&mut self, config: Option<&At<Config>>, version: &str) -> Settings {
        let mut keys = Settings::new();
        for (key, value) in config.into_iter().flat_map(|config| &config.value.0) {
            if keys.insert(key.value.clone(), value.value.clone()).is_some() {
                let problem = Problem::new(code::CONFIG, &key.at, format!("`{}` is set twice", key.value))
                    .label("duplicate key")
                    .help("a quoted \"a.b\" and a nested a.b are the same key");
                self.problems.push(problem);
            }
            let Some(adapter) = self.adapter else { continue };
            if let Err(wrong) = adapter.configuration().check_config(version, key, value) {
                let at = if wrong.key { &key.at } else { &value.at };
                let mut problem = Problem::new(code::CONFIG, at, wrong.message).label(if wrong.key {
                    "this key"
                } else {
                    "this value"
                });
                problem.help = wrong.help;
                self.problems.push(problem);
            }
        }
        keys
    }
}
