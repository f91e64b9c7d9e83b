//! Validates a custom chain: its binary, its RPC queries, and the features that it does not support.

use std::collections::BTreeMap;

use trialnet_chain::NodeLayout;
use trialnet_chain::template::Variables;
use trialnet_model::codes::scenario as code;
use trialnet_model::custom::{Custom, PEER_PLACEHOLDERS, PLACEHOLDERS, placeholders};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::Port;
use trialnet_model::{BackendKind, Corrupt, RpcData, Version};

use super::{Checker, RequestScope};
use crate::diag::{Span, did_you_mean};
use crate::raw::{self, At, Config, Named, OptionalKey as _};

/// The RPC port of a custom chain whose `ports` does not set one.
const DEFAULT_RPC_PORT: u16 = 8545;

impl Checker<'_> {
    /// Validates `[network.custom]`, which must be present exactly when `chain = "custom"`. Must be called after
    /// `[versions]` is validated.
    pub(super) fn custom(
        &mut self,
        chain: &At<raw::Chain>,
        custom: Option<&At<raw::Custom>>,
        version: Option<&At<String>>,
    ) {
        match (chain.info().name == trialnet_chain::CUSTOM, custom) {
            (true, Some(custom)) => self.plan.network.custom = self.custom_definition(custom, version),
            (true, None) => {
                let message = "`chain = \"custom\"` requires a `[network.custom]` table";
                let help = "add `[network.custom]` with `binary = \"…\"`, `args = [\"…\"]` and `client = \"ethereum\"`";
                self.report(code::CUSTOM, &chain.at, message, "missing definition", help);
            }
            (false, Some(custom)) => {
                let message = "`custom` only applies to `chain = \"custom\"`";
                let help = "use `chain = \"custom\"`, or remove `custom`";
                self.report(code::CUSTOM, &custom.key, message, "no effect", help);
            }
            (false, None) => {}
        }
    }

    fn custom_definition(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) -> Option<Custom> {
        let (handshake, files) = (&custom.handshake, &custom.files);
        self.plan.network.consensus = self.consensus_model(custom.consensus.as_ref(), custom.depth.as_ref());
        let ports = self.ports(custom.ports.as_ref());
        let named = ports.iter().map(|(name, number)| Port::new(name.clone(), *number));
        let (variables, layout) = (Variables::default(), NodeLayout::single("node", named.collect()));
        let scope = RequestScope::new(&variables, &layout);
        let queries = self.queries(custom.client.as_ref(), custom.queries.as_ref(), &custom.key, scope);
        if self.plan.network.attach.is_some() {
            let launch_keys = ["binary", "image", "program", "args", "env", "files"];
            for (_, at) in custom.present.among(&launch_keys) {
                let message = "attached pods are already running, so launch settings do not apply";
                self.forbid_attached(at, message, "remove this key; only the RPC settings are used");
            }
        } else {
            self.custom_binary(custom, version);
        }
        let definition = Custom {
            args: raw::values(custom.args.as_ref()),
            env: Named::to_map(custom.env.as_ref()),
            files: Named::to_map(files.as_ref()),
            ports,
            peer: custom.peer.value().unwrap_or_else(|| "{address}".into()),
            separator: custom.separator.value().unwrap_or_else(|| ",".into()),
            handshake: handshake.value().unwrap_or_default(),
            queries: queries?,
        };
        if let Some(handshake) = handshake
            && definition.handshake_bytes().is_none()
        {
            let message = format!("invalid hex string \"{handshake}\"");
            let help = "write `0x` followed by two hex digits per byte, or plain text without the prefix";
            self.report(code::CUSTOM, &handshake.at, message, "invalid hex data", help);
        }
        self.check_peer_setup(custom, &definition);
        for (path, _) in files.iter().flat_map(|files| &files.value.0) {
            if !Corrupt::is_path(path) {
                let message = format!("\"{path}\" is not a path inside the node's home directory");
                let help = "use a relative path, for example \"config/genesis.json\"";
                self.report(code::CUSTOM, &path.at, message, "invalid path", help);
            }
        }
        Some(definition)
    }

    /// Returns the consensus model that a custom chain's `consensus` and `depth` keys describe.
    fn consensus_model(&mut self, consensus: Option<&At<ConsensusModel>>, depth: Option<&At<u64>>) -> ConsensusModel {
        let mut model = consensus.map_or(ConsensusModel::Unknown, |consensus| consensus.value);
        if let (ConsensusModel::LongestChain { depth: confirmations }, Some(consensus)) = (&mut model, consensus) {
            *confirmations = self.number_in_range(depth, "depth", 1, 10_000).unwrap_or(1);
            if depth.is_none() {
                let message =
                    "`consensus = \"longest-chain\"` requires `depth`, the number of confirmations for finality";
                self.report(
                    code::CUSTOM,
                    &consensus.at,
                    message,
                    "missing `depth`",
                    "add `depth = 6`",
                );
            }
        } else if let Some(depth) = depth {
            let message = "`depth` only applies to `consensus = \"longest-chain\"`";
            let help = "remove `depth`, or use `consensus = \"longest-chain\"`";
            self.report(code::CUSTOM, &depth.key, message, "no effect", help);
        }
        model
    }

    /// Validates the `binary` or `image` of a custom chain, and adds it to the plan as the network's version.
    fn custom_binary(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) {
        let (binary, image, program) = (&custom.binary, &custom.image, &custom.program);
        let images = self.options.backend == BackendKind::Kubernetes;
        let given = binary.as_ref().or(image.as_ref());
        let declared = version.is_some_and(|version| self.plan.versions.contains_key(&version.value));
        let (at, message, help) = match given {
            Some(given) if declared => (
                &given.key,
                "the binary is already defined by the network's `version`",
                "define it in either `[network.custom]` or `[versions]`, not both",
            ),
            // An unknown version is reported by the general version check.
            None if version.is_some() => return,
            None => (
                &custom.key,
                "missing binary for the custom chain",
                "add `binary = \"…\"` with a name on PATH or a path",
            ),
            Some(image) if binary.is_none() && !images => (
                &image.key,
                "the local backend cannot run an image",
                "add `binary = \"…\"` with a name on PATH or a path",
            ),
            Some(image) if binary.is_none() && program.is_none() => (
                &image.key,
                "`image` requires `program`",
                "add `program = \"…\"` with the binary's name or path in the image; trialnet starts it directly",
            ),
            Some(given) => {
                let last = given.value.rsplit('/').next().unwrap_or(&given.value);
                let name = version.map_or(last, |version| version.value.as_str()).to_owned();
                self.plan.network.version.clone_from(&name);
                self.plan.versions.insert(
                    name,
                    Version {
                        binary: binary.value().filter(|_| !(images && image.is_some())),
                        image: image.value(),
                        program: program.value(),
                        ..Version::default()
                    },
                );
                return;
            }
        };
        self.report(code::CUSTOM, at, message, "cannot determine the binary to run", help);
    }

    /// Validates a custom chain's `ports`, and returns the port numbers by name. The result always includes `rpc`.
    fn ports(&mut self, ports: Option<&At<Named<u64>>>) -> BTreeMap<String, u16> {
        let mut all = BTreeMap::from([("rpc".to_owned(), DEFAULT_RPC_PORT)]);
        for (name, number) in ports.into_iter().flat_map(|ports| &ports.value.0) {
            // Kubernetes limits port names to 15 characters.
            let valid = self.check_name("port name", name, 15);
            if valid && PLACEHOLDERS.iter().any(|(placeholder, _)| *placeholder == name.value) {
                let message = format!("port name `{name}` conflicts with a built-in placeholder");
                let help = "choose another name";
                self.report(code::BAD_NAME, &name.at, message, "reserved name", help);
            }
            let number = self.number_in_range(Some(number), &name.value, 1, 65_535);
            if let Some(number) = number.and_then(|number| u16::try_from(number).ok()) {
                all.insert(name.value.clone(), number);
            }
        }
        all
    }

    /// Reports unknown placeholders, and keys of the network's `config` that no placeholder uses. Braces in `files` are
    /// not checked, because files may use them for other purposes.
    pub(super) fn check_placeholders(&mut self, custom: &At<raw::Custom>, config: Option<&At<Config>>) {
        let Some(definition) = self.plan.network.custom.clone() else {
            return;
        };
        let raw::Custom { args, env, peer, .. } = &custom.value;
        let args = args.iter().flat_map(|args| &args.value);
        let env = env.iter().flat_map(|env| env.value.0.iter().map(|(_, text)| text));
        let mut known: Vec<&str> = PLACEHOLDERS.iter().map(|(placeholder, _)| *placeholder).collect();
        known.extend(definition.ports.keys().map(String::as_str));
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let placeholder = key.value.as_str();
            if known.contains(&placeholder) {
                let message = format!("`{{{placeholder}}}` is already a placeholder");
                let help = "choose another name";
                self.report(code::CONFIG, &key.at, message, "name already in use", help);
            } else if used_placeholders(&definition).all(|used| used != placeholder) {
                let message = format!("config key `{placeholder}` is never used");
                let help = "use the key as a placeholder, in braces, in `args`, `env` or `files` of \
                            `[network.custom]`; names may contain letters, digits, `_` and `-`";
                self.report(code::CONFIG, &key.at, message, "unused key", help);
            }
            known.push(placeholder);
        }
        let of_peers: Vec<&str> = PEER_PLACEHOLDERS.iter().map(|(placeholder, _)| *placeholder).collect();
        let texts = args.chain(env).map(|text| (text, &known));
        for (text, known) in texts.chain(peer.iter().map(|text| (text, &of_peers))) {
            for placeholder in placeholders(text).filter(|placeholder| !known.contains(placeholder)) {
                let message = format!("unknown placeholder `{{{placeholder}}}`");
                let help = did_you_mean(placeholder, known.iter().copied());
                self.report(code::CUSTOM, &text.at, message, "not defined here", help);
            }
        }
    }

    /// Checks that each key in the `config` of a custom chain's group or upgrade is also set in `[network.config]`.
    pub(super) fn require_config_defaults(&mut self, config: Option<&At<Config>>) {
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let network = &self.plan.network;
            if network.custom.is_some() && !network.config.contains_key(&key.value) {
                let message = format!("config key `{key}` is set for some nodes, but has no value for the others");
                let help = "also set it in `[network.config]`";
                self.report(code::CONFIG, &key.at, message, "missing default", help);
            }
        }
    }

    /// Checks that a custom chain defines a `p2p` port if and only if it uses the `{peer}` or `{peers}` placeholder.
    fn check_peer_setup(&mut self, custom: &At<raw::Custom>, definition: &Custom) {
        let uses_peers =
            used_placeholders(definition).any(|placeholder| placeholder == "peer" || placeholder == "peers");
        if uses_peers == definition.has_p2p() || self.plan.network.attach.is_some() {
            return;
        }
        let at = custom.value.ports.as_ref().map_or(&custom.key, |ports| &ports.key);
        let (message, help) = if uses_peers {
            (
                "peer placeholders require a `p2p` port",
                "add the port: `ports = { rpc = 8545, p2p = 30303 }`",
            )
        } else {
            (
                "a `p2p` port is defined, but the nodes are not given any peers to dial",
                "use `{peers}` or `{peer}` in `args`, `env` or `files`, or remove `p2p`",
            )
        };
        self.report(code::CUSTOM, at, message, "incomplete peer setup", help);
    }

    /// Reports validators that need a quorum but are not connected to each other.
    pub(super) fn require_connected(&mut self, at: &Span) {
        let network = &self.plan.network;
        let unconnected = network.custom.as_ref().is_some_and(|custom| !custom.has_p2p()) && network.attach.is_none();
        let voting = network.nodes.iter().filter(|node| node.power > 0).count();
        let needs_quorum = !matches!(
            network.consensus,
            ConsensusModel::Unknown | ConsensusModel::LongestChain { .. }
        );
        if unconnected && voting > 1 && needs_quorum {
            let message =
                format!("{voting} validators cannot form a quorum, because they are not connected to each other");
            let help = "add a `p2p` port and use `{peers}` in `args` or `files`, or remove `consensus`";
            self.report(code::CUSTOM, at, message, "nodes have no peers", help);
        }
    }

    /// Rejects the expectation or upgrade at the span `at` if the nodes cannot report the data `what` over RPC.
    pub(super) fn require_query(&mut self, what: RpcData, at: &Span) -> Option<()> {
        if self.plan.network.exposes(what) {
            return Some(());
        }
        let (message, help) = match what {
            RpcData::Peers => (
                "no RPC query is defined for the nodes' peers",
                "add `peers` to `[queries]`",
            ),
            RpcData::Version => (
                "no RPC query is defined for the nodes' version",
                "add `version` to `[queries]`",
            ),
            RpcData::Blocks | RpcData::Parents | RpcData::States => {
                ("no RPC query is defined for blocks", "add `block` to `[queries]`")
            }
            RpcData::Validators => ("these nodes do not report the validator set", "remove this expectation"),
        };
        self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
    }

    /// Reports a problem and returns `None` on a custom chain, where the nodes' consensus keys are unknown.
    pub(crate) fn require_known_keys(&mut self, at: &Span) -> Option<()> {
        if self.plan.network.custom.is_none() {
            return Some(());
        }
        let message = "the consensus keys of a custom chain's nodes are unknown";
        self.reject_on_chain(at, message, "list the nodes, or pick a number of them")
    }

    /// Rejects the key at `at` if trialnet cannot build transactions for the scenario's chain.
    pub(super) fn require_transactions(&mut self, at: &Span) -> Option<()> {
        let message = if self
            .plan
            .network
            .queries()
            .is_some_and(|queries| !queries.can_send_tx())
        {
            "the chain definition has no `send_tx` query"
        } else if self
            .chain
            .is_some_and(|chain| chain.capabilities().transactions.is_none())
        {
            "trialnet cannot build transactions for this chain"
        } else {
            return Some(());
        };
        let help = "remove this key, or send transactions with an external tool during the run";
        self.reject_on_chain(at, message, help)
    }
}

/// Returns the placeholders used in `args`, `env` and `files`.
fn used_placeholders(Custom { args, env, files, .. }: &Custom) -> impl Iterator<Item = &str> {
    let texts = args.iter().chain(env.values()).chain(files.values());
    texts.flat_map(|text| placeholders(text))
}
