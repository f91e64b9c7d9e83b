//! Validates a custom chain: its binary, its RPC queries, and the features that it does not support.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::custom::{
    BlockQuery, Custom, Dialect, PEER_PLACEHOLDERS, PLACEHOLDERS, RpcQueries, RpcQuery, RpcRequest, placeholders,
};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{BackendKind, Corrupt, RpcData, Version};

use super::Checker;
use crate::diag::{Problem, did_you_mean};
use crate::raw;
use crate::raw::{At, BuiltinDialect, Config, Json, Named};

/// Default RPC port.
const DEFAULT_RPC_PORT: u16 = 8545;

impl Checker<'_> {
    /// Validates `[network.custom]`, which must be present exactly when `chain = "custom"`. Call it after `versions` is
    /// processed.
    pub(super) fn custom(
        &mut self,
        chain: &At<raw::Chain>,
        custom: Option<&At<raw::Custom>>,
        version: Option<&At<String>>,
    ) {
        let _: Option<()> = match (chain.0.info().name == trialnet_chain::CUSTOM, custom) {
            (true, Some(custom)) => self.custom_definition(custom, version),
            (true, None) => self.reject(
                code::CUSTOM,
                &chain.at,
                "`chain = \"custom\"` requires a `[network.custom]` table",
                "missing definition",
                "add `[network.custom]` with `binary = \"…\"`, `args = [\"…\"]` and `dialect = \"ethereum\"`",
            ),
            (false, Some(custom)) => self.reject(
                code::CUSTOM,
                &custom.key,
                "`custom` only applies to `chain = \"custom\"`",
                "no effect",
                "use `chain = \"custom\"`, or remove `custom`",
            ),
            (false, None) => None,
        };
    }

    fn custom_definition(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) -> Option<()> {
        let raw::Custom {
            binary,
            image,
            program,
            args,
            env,
            files,
            ports,
            peer,
            separator,
            handshake,
            dialect,
            rpc,
            consensus,
            depth,
            table: _,
        } = &custom.value;
        self.plan.network.consensus = self.consensus_model(consensus.as_ref(), depth.as_ref());
        let dialect = self.dialect(custom, dialect.as_ref(), rpc.as_ref());
        let ports = self.ports(ports.as_ref());
        if self.plan.network.attach.is_some() {
            let binary_keys = [binary, image, program].map(|text| text.as_ref().map(|text| &text.key));
            let more = [
                args.as_ref().map(|args| &args.key),
                env.as_ref().map(|env| &env.key),
                files.as_ref().map(|files| &files.key),
            ];
            for at in binary_keys.into_iter().chain(more).flatten() {
                self.reject_if_attached(
                    at,
                    "attached pods are already running, so launch settings do not apply",
                    "remove this key; only the RPC settings are used",
                );
            }
        } else {
            self.custom_binary(custom, version);
        }
        let text = |text: &Option<At<String>>, usual: &str| {
            text.as_ref()
                .map_or_else(|| usual.to_owned(), |text| text.value.clone())
        };
        let described = Custom {
            args: args
                .iter()
                .flat_map(|args| &args.value)
                .map(|arg| arg.value.clone())
                .collect(),
            env: string_map(env.as_ref()),
            files: string_map(files.as_ref()),
            ports,
            peer: text(peer, "{address}"),
            separator: text(separator, ","),
            handshake: text(handshake, ""),
            dialect: dialect?,
        };
        if let Some(handshake) = handshake
            && described.handshake_bytes().is_none()
        {
            let message = format!("invalid hex string \"{}\"", handshake.value);
            let help = "write `0x` followed by two hex digits per byte, or plain text without the prefix";
            let _: Option<()> = self.reject(code::CUSTOM, &handshake.at, message, "invalid hex data", help);
        }
        self.check_peer_setup(custom, &described);
        for (path, _) in files.iter().flat_map(|files| &files.value.0) {
            if !Corrupt::is_path(path) {
                let message = format!("\"{}\" is not a path inside the node's home directory", path.value);
                let help = "use a relative path, for example \"config/genesis.json\"";
                let _: Option<()> = self.reject(code::CUSTOM, &path.at, message, "invalid path", help);
            }
        }
        self.plan.network.custom = Some(described);
        Some(())
    }

    /// Resolves `consensus` and `depth` to a consensus model.
    fn consensus_model(&mut self, consensus: Option<&At<raw::Consensus>>, depth: Option<&At<u64>>) -> ConsensusModel {
        match (consensus.map(|consensus| (consensus.0, &consensus.at)), depth) {
            (Some((ConsensusModel::LongestChain { .. }, _)), Some(_)) => ConsensusModel::LongestChain {
                depth: self.number_in_range(depth, "depth", 1, 10_000).unwrap_or(1),
            },
            (Some((consensus @ ConsensusModel::LongestChain { .. }, at)), None) => {
                let message =
                    "`consensus = \"longest-chain\"` requires `depth`, the number of confirmations for finality";
                let _: Option<()> = self.reject(code::CUSTOM, at, message, "missing `depth`", "add `depth = 6`");
                consensus
            }
            (consensus, Some(depth)) => {
                let message = "`depth` only applies to `consensus = \"longest-chain\"`";
                let help = "remove `depth`, or use `consensus = \"longest-chain\"`";
                let _: Option<()> = self.reject(code::CUSTOM, &depth.key, message, "no effect", help);
                consensus.map_or(ConsensusModel::Unknown, |(consensus, _)| consensus)
            }
            (consensus, None) => consensus.map_or(ConsensusModel::Unknown, |(consensus, _)| consensus),
        }
    }

    /// Validates the binary or image, and registers it as the network's version.
    fn custom_binary(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) {
        let raw::Custom {
            binary, image, program, ..
        } = &custom.value;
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
                let text = |text: &Option<At<String>>| text.as_ref().map(|text| text.value.clone());
                self.plan.network.version.clone_from(&name);
                self.plan.versions.insert(
                    name,
                    Version {
                        binary: text(binary).filter(|_| !(images && image.is_some())),
                        image: text(image),
                        program: text(program),
                        ..Version::default()
                    },
                );
                return;
            }
        };
        let _: Option<()> = self.reject(code::CUSTOM, at, message, "cannot determine the binary to run", help);
    }

    /// Returns the ports by name, always including `rpc`.
    fn ports(&mut self, ports: Option<&At<Named<u64>>>) -> BTreeMap<String, u16> {
        let mut all = BTreeMap::from([("rpc".to_owned(), DEFAULT_RPC_PORT)]);
        for (name, number) in ports.into_iter().flat_map(|ports| &ports.value.0) {
            // Kubernetes limits port names to 15 characters.
            let valid = self.check_name("port name", name, 15);
            if valid && PLACEHOLDERS.iter().any(|(placeholder, _)| *placeholder == name.value) {
                let message = format!("port name `{}` conflicts with a built-in placeholder", name.value);
                let _: Option<()> = self.reject(
                    code::BAD_NAME,
                    &name.at,
                    message,
                    "reserved name",
                    "choose another name",
                );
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
        let Some(described) = self.plan.network.custom.clone() else {
            return;
        };
        let raw::Custom { args, env, peer, .. } = &custom.value;
        let args = args.iter().flat_map(|args| &args.value);
        let env = env.iter().flat_map(|env| env.value.0.iter().map(|(_, text)| text));
        let ports = described.ports.keys().map(String::as_str);
        let mut known: Vec<&str> = PLACEHOLDERS
            .iter()
            .map(|(placeholder, _)| *placeholder)
            .chain(ports)
            .collect();
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let placeholder = key.value.as_str();
            if known.contains(&placeholder) {
                let message = format!("`{{{placeholder}}}` is already a placeholder");
                let _: Option<()> = self.reject(
                    code::CONFIG,
                    &key.at,
                    message,
                    "name already in use",
                    "choose another name",
                );
            } else if used_placeholders(&described).all(|used| used != placeholder) {
                let message = format!("config key `{placeholder}` is never used");
                let help = "use the key as a placeholder, in braces, in `args`, `env` or `files` of \
                            `[network.custom]`; names may contain letters, digits, `_` and `-`";
                let _: Option<()> = self.reject(code::CONFIG, &key.at, message, "unused key", help);
            }
            known.push(placeholder);
        }
        let of_peers: Vec<&str> = PEER_PLACEHOLDERS.iter().map(|(placeholder, _)| *placeholder).collect();
        let texts = args.chain(env).map(|text| (text, &known));
        for (text, known) in texts.chain(peer.iter().map(|text| (text, &of_peers))) {
            for placeholder in placeholders(text).filter(|placeholder| !known.contains(placeholder)) {
                let message = format!("unknown placeholder `{{{placeholder}}}`");
                let problem = Problem::new(code::CUSTOM, &text.at, message)
                    .label("not defined here")
                    .help(did_you_mean(placeholder, known.iter().copied()));
                self.problems.push(problem);
            }
        }
    }

    /// Checks that every key that a custom chain overrides for some nodes has a network-wide default.
    pub(super) fn require_config_defaults(&mut self, config: Option<&At<Config>>) {
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let network = &self.plan.network;
            if network.custom.is_some() && !network.config.contains_key(&key.value) {
                let message = format!("config key `{}` has no default value for the other nodes", key.value);
                let help = "also set it in `[network.config]`";
                let _: Option<()> = self.reject(code::CONFIG, &key.at, message, "missing default", help);
            }
        }
    }

    /// Checks that a `p2p` port and a peer placeholder are either both present or both absent.
    fn check_peer_setup(&mut self, custom: &At<raw::Custom>, described: &Custom) {
        let uses_peers =
            used_placeholders(described).any(|placeholder| placeholder == "peer" || placeholder == "peers");
        if uses_peers == described.has_p2p() || self.plan.network.attach.is_some() {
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
        let _: Option<()> = self.reject(code::CUSTOM, at, message, "incomplete peer setup", help);
    }

    /// Reports validators that need a quorum but are not connected to each other.
    pub(super) fn require_connected(&mut self, at: &Range<usize>) {
        let network = &self.plan.network;
        let unconnected = network.custom.as_ref().is_some_and(|custom| !custom.has_p2p()) && network.attach.is_none();
        let voting = network.nodes.iter().filter(|node| node.power > 0).count();
        if unconnected
            && voting > 1
            && !matches!(
                network.consensus,
                ConsensusModel::Unknown | ConsensusModel::LongestChain { .. }
            )
        {
            let message =
                format!("{voting} validators cannot form a quorum, because they are not connected to each other");
            let help = "add a `p2p` port and use `{peers}` in `args` or `files`, or remove `consensus`";
            let _: Option<()> = self.reject(code::CUSTOM, at, message, "nodes have no peers", help);
        }
    }

    fn dialect(
        &mut self,
        custom: &At<raw::Custom>,
        builtin: Option<&At<raw::Dialect>>,
        rpc: Option<&At<raw::Rpc>>,
    ) -> Option<Dialect> {
        let unreadable = || custom.table.iter().any(|(key, _)| key == "dialect" || key == "rpc");
        match (builtin.map(|builtin| builtin.0), rpc) {
            (Some(BuiltinDialect::Ethereum), None) => Some(Dialect::Eth),
            (Some(BuiltinDialect::Cometbft), None) => Some(Dialect::Comet),
            (None, Some(rpc)) => self.rpc_queries(rpc).map(Dialect::Own),
            (Some(_), Some(rpc)) => self.reject(
                code::CUSTOM,
                &rpc.key,
                "`rpc` cannot be combined with `dialect`",
                "conflicts with `dialect`",
                "remove one of the two keys",
            ),
            (None, None) if unreadable() => None,
            (None, None) => self.reject(
                code::CUSTOM,
                &custom.key,
                "a custom chain requires `dialect` or `rpc` to query the nodes' height",
                "missing `dialect` or `rpc`",
                "add `dialect = \"ethereum\"` or \"cometbft\", or `rpc = { height = \"/status#/height\" }`",
            ),
        }
    }

    fn rpc_queries(&mut self, rpc: &At<raw::Rpc>) -> Option<RpcQueries> {
        let raw::Rpc {
            height,
            block,
            peers,
            syncing,
            version,
            numbers,
            headers,
            table: _,
        } = &rpc.value;
        // An invalid query has already been reported; keep checking the others.
        let [height, peers, syncing, version] = [height, peers, syncing, version].map(|query| {
            let query = query.as_ref()?;
            self.rpc_query(query)
        });
        let block = block.as_ref().and_then(|block| self.block_query(block));
        for (name, value) in headers.iter().flat_map(|headers| &headers.value.0) {
            let token =
                |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
            if !token(name) || !value.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
                let message = format!("invalid HTTP header `{}`", name.value);
                let help = "use letters, digits and dashes in the name, and printable ASCII characters in the value";
                let _: Option<()> = self.reject(code::CUSTOM, &name.at, message, "invalid header", help);
            }
        }
        Some(RpcQueries {
            headers: string_map(headers.as_ref()),
            numbers: numbers.as_ref().map(|numbers| numbers.0).unwrap_or_default(),
            height: height?,
            block,
            peers,
            syncing,
            version,
        })
    }

    fn rpc_query(&mut self, query: &At<raw::RpcQuery>) -> Option<RpcQuery> {
        let (text, params) = match &query.value {
            raw::RpcQuery::Text(text) => (text, None),
            raw::RpcQuery::Table(raw::RpcRequest {
                request,
                params,
                table: _,
            }) => (&request.as_ref()?.value, params.as_ref()),
        };
        let (request, at) = text.split_once('#').unwrap_or((text.as_str(), ""));
        let at = self.json_pointer(at, &query.at)?;
        Some(RpcQuery {
            request: self.request(request, &query.at, params)?,
            at,
        })
    }

    fn block_query(&mut self, block: &At<raw::Block>) -> Option<BlockQuery> {
        let raw::Block {
            request: query,
            params,
            hash,
            parent,
            state,
            table: _,
        } = &block.value;
        let query = query.as_ref()?;
        let parsed = self.request(query, &query.at, params.as_ref())?;
        let [hash, parent, state] =
            [hash, parent, state].map(|at| at.as_ref().and_then(|at| self.json_pointer(at, &at.at)));
        let names_it = |text: &str| text.contains("{height}");
        let uses_height = match &parsed {
            RpcRequest::Get(path) => names_it(path),
            RpcRequest::Call { params, .. } => names_it(&params.to_string()),
        };
        if !uses_height {
            return self.reject(
                code::CUSTOM,
                &query.at,
                "the block query does not depend on the height",
                "missing `{height}`",
                "write `{height}` in the path, or in the parameters: `params = [\"{height}\"]`",
            );
        }
        Some(BlockQuery {
            request: parsed,
            hash: hash.unwrap_or_default(),
            parent,
            state,
        })
    }

    fn request(&mut self, text: &str, at: &Range<usize>, params: Option<&At<Vec<At<Json>>>>) -> Option<RpcRequest> {
        let path = text.starts_with('/');
        let valid = !text.is_empty() && !text.starts_with("//") && text.chars().all(|c| c.is_ascii_graphic());
        if !valid {
            let message = format!("\"{text}\" is not a valid HTTP path or JSON-RPC method");
            let help = "a path starts with a single `/` (\"/status\") and a method does not (\"getinfo\"); neither may \
                 contain spaces";
            return self.reject(code::CUSTOM, at, message, "invalid request", help);
        }
        if let Some(params) = params.filter(|_| path) {
            let help = "put the parameters in the path: \"/blocks/{height}?full=false\"";
            return self.reject(
                code::CUSTOM,
                &params.key,
                "`params` cannot be used with an HTTP path",
                "only for JSON-RPC methods",
                help,
            );
        }
        let params: Vec<Value> = (params.into_iter())
            .flat_map(|params| &params.value)
            .map(|param| param.0.clone())
            .collect();
        Some(RpcRequest::of(text, params.into()))
    }

    /// Validates a JSON pointer.
    fn json_pointer(&mut self, text: &str, at: &Range<usize>) -> Option<String> {
        if text.is_empty() || text.starts_with('/') {
            return Some(text.to_owned());
        }
        let message = format!("invalid JSON pointer \"{text}\"");
        let help = "start each key with `/`, as in \"/result/height\"; use an index for a list element, as in \"/0\"";
        self.reject(code::CUSTOM, at, message, "must start with `/`", help)
    }

    /// Reports a problem and returns `None` if the nodes cannot be queried for `what`.
    pub(super) fn require_query(&mut self, what: RpcData, at: &Range<usize>) -> Option<()> {
        if self.plan.network.exposes(what) {
            return Some(());
        }
        let (message, help) = match what {
            RpcData::Peers => ("no RPC query is defined for the nodes' peers", "add `peers` to `rpc`"),
            RpcData::Version => (
                "no RPC query is defined for the nodes' version",
                "add `version` to `rpc`",
            ),
            RpcData::Blocks | RpcData::Parents | RpcData::States => {
                ("no RPC query is defined for blocks", "add `block` to `rpc`")
            }
            RpcData::Validators => ("these nodes do not report the validator set", "remove this expectation"),
        };
        self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
    }

    /// Reports a problem and returns `None` on a custom chain, where the nodes' consensus keys are unknown.
    pub(crate) fn require_known_keys(&mut self, at: &Range<usize>) -> Option<()> {
        if self.plan.network.custom.is_none() {
            return Some(());
        }
        let message = "the consensus keys of a custom chain's nodes are unknown";
        self.reject(
            code::UNSUPPORTED,
            at,
            message,
            "not supported on this chain",
            "list the nodes, or pick a number of them",
        )
    }

    /// Reports a problem and returns `None` if trialnet cannot build transactions for this chain.
    pub(super) fn require_transactions(&mut self, at: &Range<usize>) -> Option<()> {
        let custom = self.plan.network.custom.as_ref();
        let message = if custom.is_some_and(|custom| custom.dialect != Dialect::Comet) {
            "trialnet cannot build transactions for this custom chain"
        } else if self
            .adapter
            .is_some_and(|adapter| adapter.capabilities().transactions.is_none())
        {
            "trialnet cannot build transactions for this chain"
        } else {
            return Some(());
        };
        let help = "remove this, or send transactions with an external tool during the run";
        self.reject(code::UNSUPPORTED, at, message, "not supported on this chain", help)
    }
}

/// Returns the placeholders used in `args`, `env` and `files`.
fn used_placeholders(Custom { args, env, files, .. }: &Custom) -> impl Iterator<Item = &str> {
    let texts = args.iter().chain(env.values()).chain(files.values());
    texts.flat_map(|text| placeholders(text))
}

fn string_map(named: Option<&At<Named<String>>>) -> BTreeMap<String, String> {
    let texts = named.into_iter().flat_map(|named| &named.value.0);
    texts
        .map(|(name, text)| (name.value.clone(), text.value.clone()))
        .collect()
}
