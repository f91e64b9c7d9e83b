//! The chains that scenarios can name.

use std::ops::Deref;
use std::sync::OnceLock;

use trialnet_chain::{Chain, ChainSet};
use trialnet_model::Network;
use trialnet_model::definition::Component;

/// The built-in chains, in the order in which help texts list them.
pub static BUILTIN: ChainSet = ChainSet::new(&[
    &crate::devnode::Devnode,
    &crate::cometbft::Cometbft,
    &crate::ethereum_pos::ProofOfStake,
    &crate::ethereum_clique::Clique,
    &crate::cosmos::CosmosSdk,
    &crate::declarative::CITA_CLOUD,
    &crate::declarative::CITA_CLOUD_RAFT,
    &crate::declarative::LITECOIN,
    &crate::declarative::LITECOIN_ON_DEMAND,
    &crate::declarative::AVALANCHEGO,
    &crate::declarative::CUSTOM,
]);

static INSTALLED: OnceLock<Registry> = OnceLock::new();

/// The chains that this process knows.
///
/// A process has one registry, because the helper processes of a run, such as the in-cluster observer, start from the
/// same binary and find the chain by its name.
#[derive(Clone, Debug)]
pub struct Registry(ChainSet);

impl Registry {
    /// Returns a registry of the built-in chains.
    #[must_use]
    pub fn builtin() -> Self {
        Self(BUILTIN.clone())
    }

    /// Adds a chain.
    ///
    /// # Panics
    /// If the registry already has a chain of that name.
    #[must_use]
    pub fn register(mut self, chain: &'static dyn Chain) -> Self {
        self.0.add(chain);
        self
    }

    /// Makes this the registry of the process. Call it first in `main`.
    ///
    /// # Panics
    /// If the process has already installed or used a registry.
    pub fn install(self) {
        assert!(
            INSTALLED.set(self).is_ok(),
            "install the registry once, before any other call to trialnet"
        );
    }

    /// Returns the registry that was passed to [`Self::install`], or else a registry of the built-in chains.
    #[must_use]
    pub fn current() -> &'static Self {
        INSTALLED.get_or_init(Self::builtin)
    }
}

impl Deref for Registry {
    type Target = ChainSet;

    fn deref(&self) -> &ChainSet {
        &self.0
    }
}

/// Returns the chain that a validated plan names.
///
/// # Panics
/// If the chain is not in [`Registry::current`]. Validation rejects such a name.
#[must_use]
pub fn chain_by_name(name: &str) -> &'static dyn Chain {
    Registry::current().by_name(name)
}

/// Returns the names of the network's components that listen on all addresses because a built-in definition says so.
/// A scenario that sets `wildcard_bind` on a component of its own has asked for that.
#[must_use]
pub fn unconfined_components(network: &Network) -> Vec<String> {
    let mut names = Vec::new();
    for component in chain_by_name(&network.chain).definition(network).components {
        if component.wildcard_bind && is_builtin_wildcard(&component) {
            names.push(component.name);
        }
    }
    names
}

/// Returns whether a built-in definition has `component`, with its ports and with `wildcard_bind`.
fn is_builtin_wildcard(component: &Component) -> bool {
    for chain in BUILTIN.chains() {
        let Some(text) = chain.info().definition_file else {
            continue;
        };
        let file: serde_json::Value = toml::from_str(text).expect("a built-in definition is valid");
        let builtin = &file["components"][&component.name];
        if builtin["wildcard_bind"] == true
            && let Some(ports) = builtin["ports"].as_object()
            && ports.keys().all(|port| component.ports.contains_key(port))
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builtin_chains_have_distinct_names() {
        let empty = Registry(ChainSet::new(&[]));
        let registry = Registry::builtin().chains().fold(empty, Registry::register);
        assert!(registry.get("devnode").is_some() && registry.get("Devnode").is_none());
    }

    #[test]
    #[should_panic(expected = "the chain `devnode` is already registered")]
    fn a_name_cannot_be_registered_twice() {
        drop(Registry::builtin().register(&crate::devnode::Devnode));
    }
}
