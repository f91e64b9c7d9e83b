//! Random choices that a seed reproduces. The algorithms are implemented here, so a library update cannot change them.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use sha2::{Digest, Sha256};

/// A random number generator derived from the run's seed and a name. Generators with different names are independent.
#[derive(Debug)]
pub struct SeededRng(ChaCha8Rng);

impl SeededRng {
    /// Creates the generator with this `name`.
    #[must_use]
    pub fn new(seed: u64, name: &str) -> Self {
        let key = Sha256::new().chain_update(seed.to_le_bytes()).chain_update(name);
        Self(ChaCha8Rng::from_seed(key.finalize().into()))
    }

    /// Returns a number in `0..bound`. A bound of 0 is treated as 1.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound.max(1)
    }

    /// Returns a number in `min..=max`.
    pub fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min).saturating_add(1))
    }

    /// Returns `true` once in `odds` calls, on average.
    pub fn one_in(&mut self, odds: u64) -> bool {
        self.below(odds) == 0
    }

    /// Returns one of the items; `None` if there is none.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }

    /// Returns `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.fill_bytes(&mut bytes);
        bytes
    }

    /// Returns a number from `min` to below `min * 2^doublings`. Each doubling is equally likely.
    pub fn log_uniform(&mut self, min: u64, doublings: u64) -> u64 {
        let low = min << self.below(doublings);
        low + self.below(low)
    }

    /// Returns one of the choices, in proportion to their weights; `None` if all weights are 0.
    pub fn weighted<T: Copy>(&mut self, choices: &[(T, u64)]) -> Option<T> {
        let mut left = self.below(choices.iter().map(|(_, weight)| weight).sum());
        for (choice, weight) in choices {
            if left < *weight {
                return Some(*choice);
            }
            left -= weight;
        }
        None
    }

    /// Returns the nodes in random order (Fisher-Yates).
    pub fn shuffled<'a>(&mut self, nodes: impl IntoIterator<Item = &'a usize>) -> Vec<usize> {
        let mut order: Vec<usize> = nodes.into_iter().copied().collect();
        for last in (1..order.len()).rev() {
            let other = self.below(last as u64 + 1);
            order.swap(last, usize::try_from(other).unwrap_or(last));
        }
        order
    }
}
