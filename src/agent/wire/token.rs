//! The token with which a client proves to a server in a pod that it belongs to the run.

use sha2::Sha256;
use trialnet_model::error::{InfraCode, InfraError};

/// The SHA-256 digest of a token, in hex.
#[must_use]
pub fn token_digest(token: &str) -> String {
    hex::encode(<Sha256 as sha2::Digest>::digest(token))
}

/// Checks that a client's `token` has the [`token_digest`] of the run's token.
pub(crate) fn check_token(token: &str, digest: &str) -> Result<(), InfraError> {
    // Comparing digests does not leak the token through timing.
    if token_digest(token) == digest {
        return Ok(());
    }
    let reason = "the client's token is not the token of this run";
    Err(InfraError::new(InfraCode::SupervisorRefused, reason))
}
