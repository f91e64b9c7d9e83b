//! Checks that the knowledge of a real chain stays in `src/chains` and in the protocol clients of `src/rpc`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use trialnet_chains::BUILTIN;

use super::product_sources;

/// The words of real chains that the registry does not have.
const WORDS: [&str; 14] = [
    "abci",
    "bitcoin",
    "clique",
    "comet",
    "cosmwasm",
    "eth",
    "ether",
    "gwei",
    "kvstore",
    "lodestar",
    "tendermint",
    "valoper",
    "wasm",
    "wei",
];

/// The files, keys and amounts of real chains, which are not single words.
const PATTERN: &str =
    r#"(?i)genesis_alloc|priv_validator|proxy_app|"/?app_state|app_state\.|(config|app)\.toml|tm\.event|\dstake"#;

/// The start of a path, and the text that its files may have; `None` for any.
const EXCEPTIONS: &[(&str, Option<&str>)] = &[
    ("chains/", None),
    ("rpc/", None),
    // The names of the protocol clients, which a definition chooses and the public API exports.
    ("model/definition/query.rs", None),
    (
        "scenario/validate/chain/query.rs",
        Some(r#"\"cometbft\"` or \"ethereum"#),
    ),
    ("lib.rs", Some("CometClient")),
    ("lib.rs", Some("EthClient")),
    // The devnode serves CometBFT's RPC.
    ("devnode/", None),
    // The prose of the reference.
    ("model/codes/", None),
    // Any definition can use this filter.
    ("template/", Some("cosmos_address")),
    // Like Raft, Clique is a quorum rule that any definition can choose, and that a plan stores.
    ("", Some("ConsensusModel::Clique")),
    ("model/quorum.rs", Some("Clique")),
    ("scenario/", Some("Consensus::Clique")),
    ("scenario/raw/network.rs", Some(r#"Clique = "clique""#)),
    // Examples in the reference and in advice, which are the same for every chain.
    ("scenario/fault_text.rs", Some(r#"load("cometbft""#)),
    ("scenario/raw/spelling.rs", Some("/cosmos/bank/")),
    // Its `query` is in the language of a protocol, which any definition can have.
    ("scenario/validate/expectations/subscription.rs", None),
];

/// Returns `source` without its comments, and without the examples of the reference: raw strings of several lines.
fn remove_prose(source: &str) -> String {
    // Other literals are matched too, because they may contain `//` or a quote.
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
        let prose = r###"//[^\n]*|r#"\n.*?"#|r##"\n.*?"##"###;
        let literal = r###"r#".*?"#|r##".*?"##|\br"[^"]*"|"(?:\\.|[^"\\])*"|'\\?"'"###;
        Regex::new(&format!("(?s)(?:{prose})|(?<literal>{literal})")).unwrap()
    });
    let code = TOKEN.replace_all(source, |token: &Captures<'_>| {
        token.name("literal").map_or("", |literal| literal.as_str()).to_owned()
    });
    code.into_owned()
}

/// Returns the words that only a real chain has. Those of a new chain follow from its name, programs and services.
fn vocabulary() -> BTreeSet<&'static str> {
    let mut words = BTreeSet::from(WORDS);
    for chain in BUILTIN.chains() {
        let info = chain.info();
        if !["devnode", "custom"].contains(&info.name) {
            // The rest of a name, as in `litecoin-on-demand`, consists of ordinary words.
            words.extend(info.name.split('-').next());
            words.extend(info.programs);
        }
    }
    words.extend(BUILTIN.services().into_keys());
    words
}

/// Returns the terms of real chains in the identifiers and the string literals of `code`.
fn find_terms(code: &str, vocabulary: &BTreeSet<&str>) -> BTreeSet<String> {
    static WORD: LazyLock<Regex> = LazyLock::new(|| Regex::new("[A-Z]?[a-z]+|[A-Z]+").unwrap());
    static PHRASE: LazyLock<Regex> = LazyLock::new(|| Regex::new(PATTERN).unwrap());
    let words = WORD.find_iter(code).map(|word| word.as_str().to_lowercase());
    let mut terms: BTreeSet<_> = words.filter(|word| vocabulary.contains(word.as_str())).collect();
    terms.extend(PHRASE.find_iter(code).map(|phrase| phrase.as_str().to_owned()));
    terms
}

#[test]
fn generic_code_uses_no_term_of_a_real_chain() {
    let vocabulary = vocabulary();
    let mut found = Vec::new();
    let mut unused: BTreeSet<_> = EXCEPTIONS.iter().collect();
    for (file, source) in product_sources() {
        let mut code = remove_prose(&source);
        for exception @ (path, allowed) in EXCEPTIONS {
            if file.starts_with(path) && allowed.is_none_or(|text| code.contains(text)) {
                code = allowed.map(|text| code.replace(text, " ")).unwrap_or_default();
                unused.remove(exception);
            }
        }
        for term in find_terms(&code, &vocabulary) {
            found.push(format!("{file}: {term}"));
        }
    }
    assert!(found.is_empty(), "ask a capability or `ChainInfo` instead: {found:#?}");
    assert!(unused.is_empty(), "remove these exceptions: {unused:#?}");
}

#[test]
fn terms_are_found_in_identifiers_and_literals_but_not_in_prose() {
    let source = r##"
// Litecoin
const EXAMPLE: &str = r#"
chain = "avalanchego"
"#;
fn parse_wei(whether: IsGeth) { call('"', "http://host/cosmos/", "on CometBFT", GENESIS_ALLOC) } // wasmd
"##;
    let terms = find_terms(&remove_prose(source), &vocabulary());
    assert_eq!(
        Vec::from_iter(terms),
        ["GENESIS_ALLOC", "comet", "cosmos", "geth", "wei"]
    );
}

/// A misspelled key would leave an error without its help.
#[test]
fn the_chains_have_exactly_the_hints_that_validation_asks_for() {
    let call = Regex::new(r#"\.key_hint\([^"]*"([^"]+)"\)"#).unwrap();
    let sources = product_sources();
    let calls = sources.iter().flat_map(|(_, source)| call.captures_iter(source));
    let asked: BTreeSet<&str> = calls.map(|call| call.extract::<1>().1[0]).collect();
    let hints = BUILTIN.chains().flat_map(|chain| chain.info().key_hints);
    let given: BTreeSet<&str> = hints.map(|(key, _)| *key).collect();
    assert_eq!(asked, given);
}
