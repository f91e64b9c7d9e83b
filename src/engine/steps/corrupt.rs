//! The `corrupt_files` step: inverts bytes in the files of stopped nodes. The damage is never reverted.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use sha2::{Digest as _, Sha256};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::volume::Damage;
use trialnet_model::record::NodeEvent;
use trialnet_model::{Corrupt, NodeName};

use super::failure::StepFailure;
use crate::network::Network;

/// Corrupts the files that the step names, and records each file's digest before and after.
pub(super) async fn corrupt(network: &Network, step: &Corrupt) -> Result<(), StepFailure> {
    for node in &step.nodes {
        let expected = format!("{} is corrupted on {node}", step.file);
        let corrupted = corrupt_node(network, node, step).await;
        corrupted.map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
    }
    Ok(())
}

async fn corrupt_node(
    network: &Network,
    node: &NodeName,
    Corrupt { id, file, bytes, .. }: &Corrupt,
) -> Result<(), InfraError> {
    let volumes = network.ops.volumes()?;
    let before = volumes.digests(node, file).await?;
    let mut damages = Vec::new();
    for digest in before.iter().filter(|digest| digest.size > 0) {
        let seed = format!("{} {id} {node} {}", network.plan.seed, digest.file);
        damages.push(Damage {
            file: digest.file.clone(),
            sha256: digest.sha256.clone(),
            offsets: offsets(&seed, digest.size, *bytes),
        });
    }
    if damages.is_empty() {
        let message = match before.first() {
            Some(empty) => format!("{} is empty", empty.file),
            None => format!("no file matches {file}"),
        };
        return Err(InfraError::new(InfraCode::FaultFailed, message));
    }
    volumes.corrupt(node, &damages).await?;
    let after = volumes.digests(node, file).await?;
    for Damage { file, sha256, offsets } in damages {
        let now = after.iter().find(|digest| digest.file == file);
        let Some(now) = now.filter(|now| now.sha256 != sha256) else {
            return Err(InfraError::new(InfraCode::FaultFailed, format!("{file} is unchanged")));
        };
        let event = NodeEvent::Damaged {
            file,
            offsets,
            before: sha256,
            after: now.sha256.clone(),
        };
        network.engine.record_node(node, event);
    }
    Ok(())
}

/// Returns distinct pseudo-random offsets into a file of `size` bytes, in ascending order. Their number is `bytes`, or
/// `size` if that is smaller.
fn offsets(seed: &str, size: u64, bytes: u64) -> Vec<u64> {
    let key: [u8; 32] = Sha256::digest(seed).into();
    let mut random = ChaCha8Rng::from_seed(key);
    let count = usize::try_from(bytes.min(size)).unwrap_or(usize::MAX);
    let mut chosen = BTreeSet::new();
    while chosen.len() < count {
        chosen.insert(random.next_u64() % size);
    }
    chosen.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::offsets;

    #[test]
    fn offsets_depend_only_on_the_seed() {
        assert_eq!(offsets("1", 1000, 5), offsets("1", 1000, 5));
        assert_ne!(offsets("1", 1000, 5), offsets("2", 1000, 5));
        let chosen = offsets("1", 1000, 5);
        assert!(chosen.len() == 5 && chosen.is_sorted() && chosen.iter().all(|at| *at < 1000));
        assert_eq!(offsets("1", 3, 16), [0, 1, 2], "all of a short file");
    }
}
