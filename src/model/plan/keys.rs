//! The value from which trialnet derives the private keys of a run.

use std::fmt;

use crate::{Keys, Plan};

/// 256 random bits that are generated when a run starts. They are never displayed, and only a saved state stores them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeySecret(pub [u8; 32]);

impl fmt::Debug for KeySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeySecret(..)")
    }
}

/// The input of all key derivation; see [`Plan::key_seed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySeed {
    /// The run's secret.
    Secret(KeySecret),
    /// The plan's seed, which is printed, is part of the chain ID, and is short enough to guess.
    Public(u64),
}

impl KeySeed {
    /// Returns the bytes to hash together with the name of a key: 32 if they are secret, otherwise 8.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Secret(KeySecret(bytes)) => bytes.into(),
            Self::Public(seed) => seed.to_be_bytes().into(),
        }
    }
}

impl Plan {
    /// Returns the value from which every private key must be derived. It is public only if the scenario has
    /// `keys = "seed"`, or if the plan is not being run, as in validation and `trialnet render`.
    ///
    /// A run therefore has other keys than validation sees, and must not use a value that validation derived from one.
    #[must_use]
    pub fn key_seed(&self) -> KeySeed {
        let first = self.genesis_plan();
        match self.key_secret {
            Some(secret) if first.network.keys != Keys::Seed => KeySeed::Secret(secret),
            _ => KeySeed::Public(first.seed),
        }
    }

    /// Sets the secret behind [`Self::key_seed`], also in the plans of the runs whose state this one continues.
    pub fn set_key_secret(&mut self, secret: KeySecret) {
        self.key_secret = Some(secret);
        if let Some(saved) = &mut self.saved_from {
            saved.set_key_secret(secret);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_neither_stored_nor_displayed() {
        let show = |byte| {
            let plan = Plan {
                key_secret: Some(KeySecret([byte; 32])),
                ..Plan::default()
            };
            format!("{plan:?} {:?} {}", plan.key_seed(), serde_json::json!(plan))
        };
        assert_eq!(show(1), show(2));
    }
}
