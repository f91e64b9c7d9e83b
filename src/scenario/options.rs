//! The inputs of validation other than the scenario file.

use trialnet_chain::ChainSet;
use trialnet_model::BackendKind;

/// The seed, the backend and the chains with which a scenario is validated.
#[derive(Clone, Copy)]
pub struct Options {
    /// The seed to use instead of the scenario's; `None` uses the scenario's seed, or a random one if it sets none.
    pub seed: Option<u64>,
    /// The backend that will run the network.
    pub backend: BackendKind,
    /// The chains that the scenario can name.
    pub chains: &'static ChainSet,
}
