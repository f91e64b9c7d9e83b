//! Token totals, used to check that the sum of all balances equals the supply.

/// The token totals at one height, in the token's smallest unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balances {
    /// The sum of all account balances.
    pub sum: u128,
    /// The supply according to the chain's rules.
    pub supply: u128,
}
