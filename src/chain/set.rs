//! The chains that scenarios can name.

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
}
