//! The parts of a network that can change although its scenario does not: its genesis, and the accounts with a secret
//! mnemonic. A later run must have the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use trialnet_chain::keys::mnemonic;
use trialnet_model::definition::FileSource;
use trialnet_model::definition::spec::{Content, NodeSpec};
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Network, Plan};

/// Returns the Ethereum address of each account that has a mnemonic of the scenario, by account name. On any chain, it
/// tells one mnemonic from another without revealing the words.
#[must_use]
pub fn identify_accounts(network: &Network) -> BTreeMap<String, String> {
    let mut addresses = BTreeMap::new();
    for (name, source) in &network.overrides.account_sources {
        if let AccountSource::Mnemonic(text) = source
            && let Ok(words) = mnemonic::reveal(text)
            && let Some(key) = mnemonic::derive_key(&words, mnemonic::DEFAULT_COIN_TYPE)
        {
            addresses.insert(name.clone(), key.address());
        }
    }
    addresses
}

/// Returns the SHA-256 checksum, in hex, of the genesis in `specs` if a custom chain copies it from a job or from the
/// host.
#[must_use]
pub fn hash_copied_genesis(plan: &Plan, specs: &[NodeSpec]) -> Option<String> {
    if has_genesis_template(plan) {
        return None;
    }
    Some(hex::encode(Sha256::digest(find_genesis(plan, specs.first()?)?)))
}

/// Returns the genesis in `specs` if a custom chain renders the same one for all nodes from a template. The template can
/// read values that may differ in a later run, such as the nodes, their voting powers and their addresses.
#[must_use]
pub fn find_rendered_genesis<'a>(plan: &Plan, specs: &'a [NodeSpec]) -> Option<&'a str> {
    if !has_genesis_template(plan) {
        return None;
    }
    let genesis = find_genesis(plan, specs.first()?)?;
    let mut others = specs.iter().filter_map(|spec| find_genesis(plan, spec));
    if others.any(|other| other != genesis) {
        return None;
    }
    str::from_utf8(genesis).ok()
}

/// Replaces each copy of the [rendered genesis](find_rendered_genesis) in `specs` with the `saved` one.
pub fn restore_genesis(plan: &Plan, specs: &mut [NodeSpec], saved: &str) {
    let Some(rendered) = find_rendered_genesis(plan, specs) else {
        return;
    };
    let rendered = Content::from(rendered);
    let saved = Content::from(saved);
    // A service may serve the genesis under another path.
    for component in specs.iter_mut().flat_map(|spec| &mut spec.components) {
        for file in component.files.iter_mut().filter(|file| file.content == rendered) {
            file.content = saved.clone();
        }
    }
}

fn has_genesis_template(plan: &Plan) -> bool {
    let Some(definition) = &plan.network.definition else {
        return false;
    };
    let source = definition.genesis.as_ref().and_then(|path| definition.files.get(path));
    matches!(source, Some(FileSource::Template(_)))
}

/// Returns the file of a node that a custom chain names as its genesis, unless it is too large to be kept in memory.
fn find_genesis<'a>(plan: &Plan, spec: &'a NodeSpec) -> Option<&'a Arc<[u8]>> {
    let path = plan.network.definition.as_ref()?.genesis.as_ref()?;
    let mut files = spec.components.iter().flat_map(|component| &component.files);
    match &files.find(|file| file.path == *path)?.content {
        Content::Bytes(bytes) => Some(bytes),
        Content::Path { .. } => None,
    }
}
