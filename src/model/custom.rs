//! A chain defined in the scenario (`chain = "custom"`): how its nodes are started and queried.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde::{Deserialize, Serialize};

use crate::query::Queries;

/// The definition of a custom chain. Strings may contain placeholders: see [`fill`] and [`PLACEHOLDERS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custom {
    /// The arguments of each node's binary. An argument that contains `{peer}` is repeated for each peer.
    pub args: Vec<String>,
    /// The environment variables of each node's binary.
    pub env: BTreeMap<String, String>,
    /// File contents by path relative to the node's home, written at each start.
    pub files: BTreeMap<String, String>,
    /// The ports that a node listens on, by name; always includes `rpc`.
    pub ports: BTreeMap<String, u16>,
    /// The template for one peer's address in the `{peer}` and `{peers}` placeholders.
    pub peer: String,
    /// The text between two peers in the `{peers}` placeholder.
    pub separator: String,
    /// The data that a link probe sends to a node's `p2p` port to get a response: text, or hex bytes after `0x`. Empty
    /// if the node sends data unprompted.
    pub handshake: String,
    /// The RPC protocol with which trialnet queries the nodes.
    pub queries: Queries,
}

/// The placeholders allowed in `args`, `env` and `files` besides the port names, with descriptions.
pub const PLACEHOLDERS: [(&str, &str); 12] = [
    ("name", "the node's name"),
    ("index", "the node's index in the network, from 0"),
    ("ip", "the address that the node must listen on"),
    ("home", "the node's home directory, which outlives the process"),
    ("version", "the name of the node's version"),
    ("chain_id", "an ID that is unique to the run"),
    ("seed", "the seed of the run"),
    ("block_time_s", "the block interval in seconds, such as 1 or 0.5"),
    ("block_time_ms", "the block interval in milliseconds"),
    ("nodekey", "the node's secp256k1 private key, 32 bytes in hex"),
    ("peers", "the peers that the node dials, each formatted by `peer`"),
    ("peer", "one peer; the argument is repeated for each"),
];

/// The placeholders allowed in [`Custom::peer`], with descriptions.
pub const PEER_PLACEHOLDERS: [(&str, &str); 6] = [
    ("address", "the address at which this node reaches the peer, as IP:PORT"),
    ("ip", "the IP address at which this node reaches the peer"),
    ("port", "the port at which this node reaches the peer"),
    ("name", "the peer's name"),
    ("index", "the peer's index in the network, from 0"),
    ("enode", "the public key of the peer's `{nodekey}`, 64 bytes in hex"),
];

impl Custom {
    /// Returns whether nodes are configured with peers.
    #[must_use]
    pub fn has_p2p(&self) -> bool {
        self.ports.contains_key("p2p")
    }

    /// Returns the handshake as bytes; `None` if the text after `0x` is not hex.
    #[must_use]
    pub fn handshake_bytes(&self) -> Option<Vec<u8>> {
        match self.handshake.strip_prefix("0x") {
            Some(digits) => hex::decode(digits).ok(),
            None => Some(self.handshake.clone().into_bytes()),
        }
    }
}

/// Matches a name in braces.
static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{([A-Za-z0-9_-]+)\}").expect("the regex is valid"));

/// Returns the names in braces in `text`, which are potential placeholders.
pub fn placeholders(text: &str) -> impl Iterator<Item = &str> {
    (PLACEHOLDER.find_iter(text)).map(|found| found.as_str().trim_matches(['{', '}']))
}

/// Replaces the placeholders in `text`. Names for which `value` returns `None` keep their braces, so that JSON needs no
/// escaping.
#[must_use]
pub fn fill(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let replace = |found: &Captures<'_>| value(&found[1]).unwrap_or_else(|| found[0].to_owned());
    PLACEHOLDER.replace_all(text, replace).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_replaces_only_known_placeholders() {
        let value = |name: &str| (name == "name").then(|| "node-0".to_owned());
        for (text, filled) in [
            ("", ""),
            ("{name}", "node-0"),
            ("--id={name}.{name}", "--id=node-0.node-0"),
            (r#"{ "a": {"b": "{name}"} }"#, r#"{ "a": {"b": "node-0"} }"#),
            ("{{name}}", "{node-0}"),
            ("{other} {", "{other} {"),
            ("ä{na me}{}", "ä{na me}{}"),
        ] {
            assert_eq!(fill(text, value), filled, "{text}");
        }
        let names: Vec<&str> = placeholders("{ip}:{rpc} {\"x\"} {y").collect();
        assert_eq!(names, ["ip", "rpc"]);
    }
}
