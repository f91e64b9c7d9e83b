//! The chains that scenarios can name.

use std::collections::BTreeMap;

use crate::adapter::Chain;

/// A set of chains with distinct names.
#[derive(Clone, Debug)]
pub struct ChainSet {
    builtin: &'static [&'static dyn Chain],
    /// The chains that a test binary has added.
    own: Vec<&'static dyn Chain>,
}

impl ChainSet {
    /// Creates a set of the `builtin` chains, which every trialnet binary has.
    #[must_use]
    pub const fn new(builtin: &'static [&'static dyn Chain]) -> Self {
        Self {
            builtin,
            own: Vec::new(),
        }
    }

    /// Adds a chain.
    ///
    /// # Panics
    /// If the set already has a chain of that name.
    pub fn add(&mut self, chain: &'static dyn Chain) {
        let name = chain.info().name;
        assert!(self.get(name).is_none(), "the chain `{name}` is already registered");
        self.own.push(chain);
    }

    /// Returns whether the set has chains besides the built-in ones.
    #[must_use]
    pub fn has_own_chains(&self) -> bool {
        !self.own.is_empty()
    }

    /// Looks up a chain by name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'static dyn Chain> {
        self.chains().find(|chain| chain.info().name == name)
    }

    /// Returns the chain that a validated plan names.
    ///
    /// # Panics
    /// If the chain is not in the set. Validation rejects such a name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> &'static dyn Chain {
        let chain = self.get(name);
        chain.unwrap_or_else(|| panic!("the chain `{name}` is not registered"))
    }

    /// Returns the built-in chains, and then the others in the order in which they were added.
    pub fn chains(&self) -> impl Iterator<Item = &'static dyn Chain> {
        self.builtin.iter().chain(&self.own).copied()
    }

    /// Returns the chains that have a feature, for a message that names them.
    pub fn supporting(&self, has_feature: impl Fn(&dyn Chain) -> bool) -> ChainList {
        ChainList(self.chains().filter(|chain| has_feature(*chain)).collect())
    }

    /// Returns the example or the advice for an error at a scenario's `key`: that of the scenario's `own` chain, or
    /// else that of the first chain that has one. Empty if none has.
    #[must_use]
    pub fn key_hint(&self, own: Option<&'static dyn Chain>, key: &str) -> &'static str {
        let chains = own.into_iter().chain(self.chains());
        let mut hints = chains.flat_map(|chain| chain.info().key_hints);
        hints.find(|(known, _)| *known == key).map_or("", |(_, hint)| hint)
    }

    /// Returns the port that usually serves an HTTP `path`. All chains are asked, because a scenario's own definition
    /// may describe the same software as one of them.
    #[must_use]
    pub fn port_of_path(&self, path: &str) -> Option<&'static str> {
        let mut ports = self.chains().flat_map(|chain| chain.info().path_ports);
        ports.find(|(start, _)| path.starts_with(start)).map(|(_, port)| *port)
    }

    /// Returns the TOML text of each definition that a service can name in `extends`.
    #[must_use]
    pub fn services(&self) -> BTreeMap<&'static str, &'static str> {
        self.chains().flat_map(|chain| chain.info().services).copied().collect()
    }
}

/// The chains that have a feature, in the order of their [`ChainSet`].
#[derive(Clone, Debug)]
pub struct ChainList(Vec<&'static dyn Chain>);

impl ChainList {
    /// Returns the titles of all chains, such as `CometBFT and Cosmos SDK`.
    #[must_use]
    pub fn titles(&self) -> String {
        let titles: Vec<&str> = self.0.iter().map(|chain| chain.info().title).collect();
        match titles.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => titles.concat(),
        }
    }

    /// Returns the title of the first chain.
    #[must_use]
    pub fn first_title(&self) -> &'static str {
        self.0.first().map_or("", |chain| chain.info().title)
    }

    /// Returns the line with which a scenario selects the first chain, such as `chain = "cometbft"`.
    #[must_use]
    pub fn first_as_key(&self) -> String {
        format!("chain = \"{}\"", self.0.first().map_or("", |chain| chain.info().name))
    }
}
