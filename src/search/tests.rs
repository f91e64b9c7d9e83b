//! Helpers for the tests of all modules.

use trialnet_model::BackendKind;
use trialnet_scenario::{Options, load_all_text};

use crate::generate::Generator;

pub(crate) fn options(backend: BackendKind) -> Options {
    Options {
        seed: Some(1),
        backend,
        chains: &trialnet_chains::BUILTIN,
    }
}

/// Returns the generator for the base scenario `text`, or why it cannot be explored.
pub(crate) fn generator_of(text: &str, backend: BackendKind) -> Result<Generator, String> {
    let runs = load_all_text("base", text, &options(backend)).unwrap();
    Generator::new(&runs[0], Vec::new())
}
