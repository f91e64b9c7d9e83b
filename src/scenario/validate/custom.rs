//! A chain that the file describes: what runs, how it is asked, and what cannot be had of it.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::custom::{Ask, Block, Custom, Dialect, PEER_WORDS, Question, Questions, WORDS, placeholders};
use trialnet_model::quorum::Engine;
use trialnet_model::{BackendKind, ChainKind, Corrupt, Told, Version};

use super::Check;
use crate::diag::{Problem, did_you_mean};
use crate::raw;
use crate::raw::{At, Config, Json, Named, Spoken};

/// Where RPC listens if the file does not say.
const RPC_PORT: u16 = 8545;

impl Check<'_> {
    /// What the file says of its own chain, and whether it should. Versions that it declares are known.
    pub(super) fn custom(
        &mut self,
        chain: &At<raw::Chain>,
        custom: Option<&At<raw::Custom>>,
        version: Option<&At<String>>,
    ) {
        let _: Option<()> = match (chain.0 == ChainKind::Custom, custom) {
            (true, Some(custom)) => self.described(custom, version),
            (true, None) => self.odd(
                code::CUSTOM,
                &chain.at,
                "nothing says what the nodes of this chain are",
                "not described",
                "add `[network.custom]` with `binary = \"…\"`, `args = [\"…\"]` and `dialect = \"ethereum\"`",
            ),
            (false, Some(custom)) => self.odd(
                code::CUSTOM,
                &custom.key,
                "`custom` describes a chain of your own, and this one is known",
                "no effect",
                "use `chain = \"custom\"`, or leave it out",
            ),
            (false, None) => None,
        };
    }

    fn described(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) -> Option<()> {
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
            knock,
            dialect,
            rpc,
            engine,
            depth,
            table: _,
        } = &custom.value;
        self.plan.network.engine = self.counts(engine.as_ref(), depth.as_ref());
        let dialect = self.dialect(custom, dialect.as_ref(), rpc.as_ref());
        let ports = self.ports(ports.as_ref());
        if self.plan.network.attach.is_some() {
            let of_made = [binary, image, program].map(|text| text.as_ref().map(|text| &text.key));
            let more = [
                args.as_ref().map(|args| &args.key),
                env.as_ref().map(|env| &env.key),
                files.as_ref().map(|files| &files.key),
            ];
            for at in of_made.into_iter().chain(more).flatten() {
                self.not_for_found(
                    at,
                    "found nodes run already",
                    "leave it out: only how they are asked counts",
                );
            }
        } else {
            self.runs(custom, version);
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
            env: texts(env.as_ref()),
            files: texts(files.as_ref()),
            ports,
            peer: text(peer, "{address}"),
            separator: text(separator, ","),
            knock: text(knock, ""),
            dialect: dialect?,
        };
        if let Some(knock) = knock
            && described.knock_bytes().is_none()
        {
            let message = format!("\"{}\" is not written in hex", knock.value);
            let help = "after `0x` come two digits for each byte; a text stands as it is";
            let _: Option<()> = self.odd(code::CUSTOM, &knock.at, message, "no bytes", help);
        }
        self.known_peers(custom, &described);
        for (path, _) in files.iter().flat_map(|files| &files.value.0) {
            if !Corrupt::is_path(path) {
                let message = format!("\"{}\" is no file below a node's home", path.value);
                let help = "names with `/` between them, for example \"config/genesis.json\"";
                let _: Option<()> = self.odd(code::CUSTOM, &path.at, message, "not such a path", help);
            }
        }
        self.plan.network.custom = Some(described);
        Some(())
    }

    /// How it counts.
    fn counts(&mut self, engine: Option<&At<raw::Counts>>, depth: Option<&At<u64>>) -> Engine {
        match (engine.map(|engine| (engine.0, &engine.at)), depth) {
            (Some((Engine::LongestChain { .. }, _)), Some(_)) => Engine::LongestChain {
                depth: self.number(depth, "depth", 1, 10_000).unwrap_or(1),
            },
            (Some((engine @ Engine::LongestChain { .. }, at)), None) => {
                let message = "nothing says from which depth on a block of this chain is final";
                let _: Option<()> = self.odd(code::CUSTOM, at, message, "no `depth`", "add `depth = 6`");
                engine
            }
            (engine, Some(depth)) => {
                let message = "blocks of this chain are final by other rules than their depth";
                let help = "leave it out, or use `engine = \"longest-chain\"`";
                let _: Option<()> = self.odd(code::CUSTOM, &depth.key, message, "no effect", help);
                engine.map_or(Engine::Unknown, |(engine, _)| engine)
            }
            (engine, None) => engine.map_or(Engine::Unknown, |(engine, _)| engine),
        }
    }

    /// What its nodes run, as the version of the network.
    fn runs(&mut self, custom: &At<raw::Custom>, version: Option<&At<String>>) {
        let raw::Custom {
            binary, image, program, ..
        } = &custom.value;
        let images = self.options.backend == BackendKind::Kubernetes;
        let given = binary.as_ref().or(image.as_ref());
        let declared = version.is_some_and(|version| self.plan.versions.contains_key(&version.value));
        let (at, message, help) = match given {
            Some(given) if declared => (
                &given.key,
                "the version that the nodes run says already which program that is",
                "say it in one of the two places",
            ),
            // An unknown version is complained of as any other.
            None if version.is_some() => return,
            None => (
                &custom.key,
                "nothing says which program the nodes run",
                "add `binary = \"…\"`: a program on PATH, or a path",
            ),
            Some(image) if binary.is_none() && !images => (
                &image.key,
                "the local backend runs programs, and this is an image",
                "add `binary = \"…\"`: a program on PATH, or a path",
            ),
            Some(image) if binary.is_none() && program.is_none() => (
                &image.key,
                "nothing says which program of the image the nodes run",
                "add `program = \"…\"`, its name or path in the image: trialnet starts it itself",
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
        let _: Option<()> = self.odd(code::CUSTOM, at, message, "this program", help);
    }

    /// The ports by name; `rpc` is always there.
    fn ports(&mut self, ports: Option<&At<Named<u64>>>) -> BTreeMap<String, u16> {
        let mut all = BTreeMap::from([("rpc".to_owned(), RPC_PORT)]);
        for (name, number) in ports.into_iter().flat_map(|ports| &ports.value.0) {
            // As Kubernetes names ports.
            let good = self.name("a port", name, 15);
            if good && WORDS.iter().any(|(word, _)| *word == name.value) {
                let message = format!(
                    "a port cannot be called `{}`, which stands for something else",
                    name.value
                );
                let _: Option<()> = self.odd(code::BAD_NAME, &name.at, message, "taken", "choose another name");
            }
            let number = self.number(Some(number), &name.value, 1, 65_535);
            if let Some(number) = number.and_then(|number| u16::try_from(number).ok()) {
                all.insert(name.value.clone(), number);
            }
        }
        all
    }

    /// Complains of words in braces that stand for nothing, and of keys of the network's `config` that stand nowhere. Files may be full of other braces.
    pub(super) fn known_words(&mut self, custom: &At<raw::Custom>, config: Option<&At<Config>>) {
        let Some(described) = self.plan.network.custom.clone() else {
            return;
        };
        let raw::Custom { args, env, peer, .. } = &custom.value;
        let args = args.iter().flat_map(|args| &args.value);
        let env = env.iter().flat_map(|env| env.value.0.iter().map(|(_, text)| text));
        let ports = described.ports.keys().map(String::as_str);
        let mut known: Vec<&str> = WORDS.iter().map(|(word, _)| *word).chain(ports).collect();
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let word = key.value.as_str();
            if known.contains(&word) {
                let message = format!("`{{{word}}}` stands for something else");
                let _: Option<()> = self.odd(code::CONFIG, &key.at, message, "taken", "choose another name");
            } else if words_of(&described).all(|used| used != word) {
                let message = format!("nobody knows what `{word}` would be to this chain");
                let help = "write a key in braces where its value belongs, in `args`, `env` or `files` of `[network.custom]`; it has letters, digits, `_` and `-`";
                let _: Option<()> = self.odd(code::CONFIG, &key.at, message, "this key", help);
            }
            known.push(word);
        }
        let of_peers: Vec<&str> = PEER_WORDS.iter().map(|(word, _)| *word).collect();
        let texts = args.chain(env).map(|text| (text, &known));
        for (text, known) in texts.chain(peer.iter().map(|text| (text, &of_peers))) {
            for word in placeholders(text).filter(|word| !known.contains(word)) {
                let message = format!("nothing stands for `{{{word}}}` here");
                let problem = Problem::new(code::CUSTOM, &text.at, message)
                    .label("unknown placeholder")
                    .help(did_you_mean(word, known.iter().copied()));
                self.problems.push(problem);
            }
        }
    }

    /// Some nodes can have values of their own only for what the others have one for too.
    pub(super) fn own_words(&mut self, config: Option<&At<Config>>) {
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            let network = &self.plan.network;
            if network.custom.is_some() && !network.config.contains_key(&key.value) {
                let message = format!("nothing says what `{}` is otherwise", key.value);
                let help = "give it a value in `[network.config]` too";
                let _: Option<()> = self.odd(code::CONFIG, &key.at, message, "this key", help);
            }
        }
    }

    /// Whoever is dialled has a port for it, and whoever dials has to be told.
    fn known_peers(&mut self, custom: &At<raw::Custom>, described: &Custom) {
        let told = words_of(described).any(|word| word == "peer" || word == "peers");
        if told == described.dials() || self.plan.network.attach.is_some() {
            return;
        }
        let at = custom.value.ports.as_ref().map_or(&custom.key, |ports| &ports.key);
        let (message, help) = if told {
            (
                "nothing says at which port a node is dialled by its peers",
                "name it: `ports = { rpc = 8545, p2p = 30303 }`",
            )
        } else {
            (
                "the nodes have a port `p2p`, and none is told whom to dial",
                "write `{peers}` or `{peer}` in `args`, `env` or `files`, or leave `p2p` out",
            )
        };
        let _: Option<()> = self.odd(code::CUSTOM, at, message, "peers", help);
    }

    /// Nodes that do not know each other agree on nothing.
    pub(super) fn strangers(&mut self, at: &Range<usize>) {
        let network = &self.plan.network;
        let alone = network.custom.as_ref().is_some_and(|custom| !custom.dials()) && network.attach.is_none();
        let voting = network.nodes.iter().filter(|node| node.power > 0).count();
        if alone && voting > 1 && !matches!(network.engine, Engine::Unknown | Engine::LongestChain { .. }) {
            let message = format!("{voting} nodes that do not know each other have no quorum");
            let help = "give them a port `p2p` and write `{peers}` in `args` or `files`, or leave `engine` out";
            let _: Option<()> = self.odd(code::CUSTOM, at, message, "strangers", help);
        }
    }

    fn dialect(
        &mut self,
        custom: &At<raw::Custom>,
        spoken: Option<&At<raw::Speaks>>,
        rpc: Option<&At<raw::Rpc>>,
    ) -> Option<Dialect> {
        let unreadable = || custom.table.iter().any(|(key, _)| key == "dialect" || key == "rpc");
        match (spoken.map(|spoken| spoken.0), rpc) {
            (Some(Spoken::Ethereum), None) => Some(Dialect::Eth),
            (Some(Spoken::Cometbft), None) => Some(Dialect::Comet),
            (None, Some(rpc)) => self.questions(rpc).map(Dialect::Own),
            (Some(_), Some(rpc)) => self.odd(
                code::CUSTOM,
                &rpc.key,
                "`dialect` says already how the nodes are asked",
                "second way",
                "leave one of the two out",
            ),
            (None, None) if unreadable() => None,
            (None, None) => self.odd(
                code::CUSTOM,
                &custom.key,
                "nothing says how the nodes are asked for their height",
                "no `dialect` and no `rpc`",
                "add `dialect = \"ethereum\"` or \"cometbft\", or `rpc = { height = \"/status#/height\" }`",
            ),
        }
    }

    fn questions(&mut self, rpc: &At<raw::Rpc>) -> Option<Questions> {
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
        // What is wrong with one of them was said; the others are checked all the same.
        let [height, peers, syncing, version] = [height, peers, syncing, version].map(|question| {
            let question = question.as_ref()?;
            self.question(question)
        });
        let block = block.as_ref().and_then(|block| self.block(block));
        for (name, value) in headers.iter().flat_map(|headers| &headers.value.0) {
            let token =
                |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
            if !token(name) || !value.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
                let message = format!("`{}` is no header of HTTP", name.value);
                let help = "a name of letters, digits and dashes, and visible ASCII characters";
                let _: Option<()> = self.odd(code::CUSTOM, &name.at, message, "this header", help);
            }
        }
        Some(Questions {
            headers: texts(headers.as_ref()),
            numbers: numbers.as_ref().map(|numbers| numbers.0).unwrap_or_default(),
            height: height?,
            block,
            peers,
            syncing,
            version,
        })
    }

    fn question(&mut self, question: &At<raw::Question>) -> Option<Question> {
        let (text, params) = match &question.value {
            raw::Question::Text(text) => (text, None),
            raw::Question::Table(raw::Asked { ask, params, table: _ }) => (&ask.as_ref()?.value, params.as_ref()),
        };
        let (ask, at) = text.split_once('#').unwrap_or((text.as_str(), ""));
        let at = self.pointer(at, &question.at)?;
        Some(Question {
            ask: self.request(ask, &question.at, params)?,
            at,
        })
    }

    fn block(&mut self, block: &At<raw::Block>) -> Option<Block> {
        let raw::Block {
            ask,
            params,
            hash,
            parent,
            state,
            table: _,
        } = &block.value;
        let ask = ask.as_ref()?;
        let request = self.request(ask, &ask.at, params.as_ref())?;
        let [hash, parent, state] = [hash, parent, state].map(|at| at.as_ref().and_then(|at| self.pointer(at, &at.at)));
        let names_it = |text: &str| text.contains("{height}");
        let asks = match &request {
            Ask::Get(path) => names_it(path),
            Ask::Call { params, .. } => names_it(&params.to_string()),
        };
        if !asks {
            return self.odd(
                code::CUSTOM,
                &ask.at,
                "this asks for the same block whatever the height",
                "no `{height}`",
                "write `{height}` in the path, or in the parameters: `params = [\"{height}\"]`",
            );
        }
        Some(Block {
            ask: request,
            hash: hash.unwrap_or_default(),
            parent,
            state,
        })
    }

    fn request(&mut self, text: &str, at: &Range<usize>, params: Option<&At<Vec<At<Json>>>>) -> Option<Ask> {
        let path = text.starts_with('/');
        let good = !text.is_empty() && !text.starts_with("//") && text.chars().all(|c| c.is_ascii_graphic());
        if !good {
            let message = format!("\"{text}\" is neither a path nor a method");
            let help = "a path begins with one `/` (\"/status\"), a method does not (\"getinfo\"); neither has blanks";
            return self.odd(code::CUSTOM, at, message, "cannot be asked", help);
        }
        if let Some(params) = params.filter(|_| path) {
            let help = "write them into the path: \"/blocks/{height}?full=false\"";
            return self.odd(
                code::CUSTOM,
                &params.key,
                "a path has no parameters",
                "for methods",
                help,
            );
        }
        let params: Vec<Value> = (params.into_iter())
            .flat_map(|params| &params.value)
            .map(|param| param.0.clone())
            .collect();
        Some(Ask::of(text, params.into()))
    }

    /// A JSON pointer as it is.
    fn pointer(&mut self, text: &str, at: &Range<usize>) -> Option<String> {
        if text.is_empty() || text.starts_with('/') {
            return Some(text.to_owned());
        }
        let message = format!("\"{text}\" is no JSON pointer");
        let help = "each name follows a `/`: \"/result/height\"; a place in a list is its number: \"/0\"";
        self.odd(code::CUSTOM, at, message, "nothing is found there", help)
    }

    /// Complains of an expectation about what nodes do not tell; `None`: they do not.
    pub(super) fn told(&mut self, what: Told, at: &Range<usize>) -> Option<()> {
        if self.plan.network.tells(what) {
            return Some(());
        }
        let (message, help) = match what {
            Told::Peers => (
                "nobody knows how to ask these nodes for their peers",
                "add `peers` to `rpc`",
            ),
            Told::Version => (
                "nobody knows how to ask these nodes for their version",
                "add `version` to `rpc`",
            ),
            Told::Blocks | Told::Parents | Told::States => (
                "nobody knows how to ask these nodes for a block",
                "add `block` to `rpc`",
            ),
            Told::Validators => ("these nodes do not say who votes", "leave it out"),
        };
        self.odd(code::NOT_OFFERED, at, message, "not told", help)
    }

    /// Complains of what needs to know who has which consensus key where only the file does; `None`: it does.
    pub(crate) fn known_keys(&mut self, at: &Range<usize>) -> Option<()> {
        if self.plan.network.custom.is_none() {
            return Some(());
        }
        let message = "nobody knows which node of this chain has which consensus key";
        self.odd(
            code::NOT_OFFERED,
            at,
            message,
            "not on this chain",
            "name the nodes, or pick them by number",
        )
    }

    /// Complains of transactions to a chain of which none are known; `None`: there are none.
    pub(super) fn transactions(&mut self, at: &Range<usize>) -> Option<()> {
        let custom = self.plan.network.custom.as_ref();
        if custom.is_none_or(|custom| custom.dialect == Dialect::Comet) {
            return Some(());
        }
        let message = "nobody knows what a transaction of this chain is";
        let help = "leave it out, or send your own from beside the run";
        self.odd(code::NOT_OFFERED, at, message, "not on this chain", help)
    }
}

/// The words in braces in all that a node is given.
fn words_of(Custom { args, env, files, .. }: &Custom) -> impl Iterator<Item = &str> {
    let texts = args.iter().chain(env.values()).chain(files.values());
    texts.flat_map(|text| placeholders(text))
}

fn texts(named: Option<&At<Named<String>>>) -> BTreeMap<String, String> {
    let texts = named.into_iter().flat_map(|named| &named.value.0);
    texts
        .map(|(name, text)| (name.value.clone(), text.value.clone()))
        .collect()
}
