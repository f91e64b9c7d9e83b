//! Handlers for the consensus core's effects: timeouts, signatures, the write-ahead log, broadcasts and commits.

use arc_malachitebft_core_consensus::{Effect, Input, LivenessMsg, Resumable as _, Resume, SignedConsensusMsg};
use arc_malachitebft_core_types::{CommitCertificate, Round, SignedMessage, SignedVote, Timeout, TimeoutKind};
use arc_malachitebft_signing_ed25519::Signature;
use tokio::time::Instant;
use trialnet_model::fault::misbehave::Misbehaviour;

use super::Host;
use crate::codec::{Gossip, StoredBlock};
use crate::context::Ctx;
use crate::error::Error;
use crate::types::{Height, Signable};

impl Host {
    pub(super) fn handle_effect(&mut self, effect: Effect<Ctx>) -> Resume<Ctx> {
        match effect {
            Effect::CancelAllTimeouts(_) => self.timers.clear(),
            Effect::CancelTimeout(timeout, _) => self.timers.retain(|(_, _, t)| *t != timeout),
            Effect::ScheduleTimeout(timeout, _) => self.schedule(timeout),
            Effect::StartRound(height, round, proposer, ..) if round > Round::new(0) => {
                tracing::info!(%height, %round, %proposer, "new round");
            }
            // A proposal carries its block, so publishing it is enough.
            Effect::StartRound(..) | Effect::RestreamProposal(..) => {}
            Effect::PublishConsensusMsg(message, _) => match message {
                SignedConsensusMsg::Vote(vote) => self.publish(Gossip::Vote(vote.into()), false),
                SignedConsensusMsg::Proposal(proposal) => self.publish(Gossip::Proposal(proposal.into()), false),
            },
            Effect::PublishLivenessMsg(message, _) => match message {
                LivenessMsg::Vote(vote) => self.publish(Gossip::Vote(vote.into()), true),
                LivenessMsg::PolkaCertificate(polka) => self.publish((&polka).into(), false),
                LivenessMsg::SkipRoundCertificate(round) => self.publish((&round).into(), false),
            },
            Effect::RepublishVote(vote, _) => {
                let vote = self.sign_withheld_vote(vote);
                self.publish(Gossip::Vote(vote.into()), true);
            }
            Effect::RepublishRoundCertificate(round, _) => self.publish((&round).into(), true),
            Effect::GetValue(height, round, ..) if self.misbehaves(Misbehaviour::StallAsProposer) => {
                tracing::warn!(%height, %round, "not proposing (misbehavior)");
            }
            Effect::GetValue(height, round, ..) => self.wants_block = Some((height, round)),
            Effect::CertVerifiedSyncValue(response, proposer, _) => self.on_synced(&response, proposer),
            Effect::CertRejectedSyncValue(_, height, error, _) => {
                tracing::warn!(%height, %error, "a peer sent a block with a bad certificate");
                self.drop_synced();
            }
            Effect::Decide(certificate, ..) => self.commit(&certificate),
            Effect::Finalize(_, _, evidence, _) => {
                for (voter, _) in evidence.votes.iter() {
                    tracing::warn!(%voter, "a validator voted twice");
                }
                self.finished = true;
            }
            // Only this node's own votes can conflict with the log.
            Effect::WalAppend(height, input, _) if self.is_validator && height > self.ledger.height() => {
                self.misbehaviours.wait_for_disk();
                self.append_to_wal(height, input);
            }
            Effect::WalAppend(..) => {}

            // The other effects return a value to the core.
            Effect::ExtendVote(.., r) => return r.resume_with(None),
            Effect::VerifyVoteExtension(.., r) => return r.resume_with(Ok(())),
            Effect::SignVote(vote, r) => return r.resume_with(self.sign_unless(Misbehaviour::Silent, vote)),
            Effect::SignProposal(proposal, r) => {
                return r.resume_with(self.sign_unless(Misbehaviour::StallAsProposer, proposal));
            }
            Effect::VerifySignature(message, key, r) => {
                return r.resume_with(self.verifier.verify_message(&message, &key));
            }
            Effect::VerifyCommitCertificate(certificate, set, thresholds, r) => {
                return r.resume_with(self.verifier.verify_commit(&certificate, &set, thresholds));
            }
            Effect::VerifyExtendedCommitCertificate(certificate, set, thresholds, _, r) => {
                let certificate = certificate.trim_vote_extensions();
                return r.resume_with(self.verifier.verify_commit(&certificate, &set, thresholds));
            }
            Effect::VerifyPolkaCertificate(certificate, set, thresholds, r) => {
                let votes = certificate.votes(&Ctx);
                return r.resume_with(self.verifier.verify_certificate(&set, thresholds.quorum, votes));
            }
            Effect::VerifyRoundCertificate(certificate, set, thresholds, r) => {
                return r.resume_with(self.verifier.verify_round(&certificate, &set, thresholds));
            }
        }
        Resume::Continue
    }

    fn append_to_wal(&mut self, height: Height, input: Input<Ctx>) {
        let written = self.wal.append(height, input);
        if let Err(error) = written.and_then(|()| if self.config.fsync { self.wal.sync() } else { Ok(()) }) {
            self.fatal = Some(error.into());
        }
    }

    /// Signs a message, or withholds the signature if the node has this misbehavior.
    fn sign_unless<T: Signable>(&self, misbehaviour: Misbehaviour, message: T) -> SignedMessage<Ctx, T> {
        if self.misbehaves(misbehaviour) {
            SignedMessage::new(message, unsigned())
        } else {
            self.identity.sign(message)
        }
    }

    /// Signs a vote that was cast unsigned under the `silent` misbehavior, if that misbehavior has been cleared since.
    /// Consensus does not vote twice, and peers may be waiting for this vote.
    pub(super) fn sign_withheld_vote(&mut self, vote: SignedVote<Ctx>) -> SignedVote<Ctx> {
        if vote.signature != unsigned() || self.misbehaves(Misbehaviour::Silent) {
            return vote;
        }
        let vote = self.identity.sign(vote.message);
        self.append_to_wal(vote.message.height, Input::Vote(vote.clone()));
        self.queue.push_back(Input::Vote(vote.clone()));
        vote
    }

    pub(super) fn schedule(&mut self, timeout: Timeout) {
        let duration = match timeout.kind {
            TimeoutKind::FinalizeHeight(duration) => duration,
            _ => self.timeouts.duration_for(timeout),
        };
        let height = self.current_height;
        self.timers.retain(|(_, _, t)| *t != timeout);
        self.timers.push((Instant::now() + duration, height, timeout));
    }

    /// Writes the decided block and announces the new height.
    pub(super) fn commit(&mut self, certificate: &CommitCertificate<Ctx>) {
        let height = certificate.height;
        let Some(block) = self.blocks.get(&certificate.value_id).cloned() else {
            self.fatal = Some(Error::Consensus {
                height: height.0,
                problem: format!("the decided block {} is unknown to this node", certificate.value_id),
            });
            return;
        };
        let stored = StoredBlock::new(block.clone(), certificate, self.ledger.app().validators(height));
        self.misbehaviours.wait_for_disk();
        let written = self.ledger.commit(&stored);
        let written = written.and_then(|()| if self.config.fsync { self.ledger.sync() } else { Ok(()) });
        if let Err(error) = written.and_then(|()| self.wal.finish_height()) {
            self.fatal = Some(error.into());
            return;
        }
        self.misbehaviours.committed = height.0;
        self.mempool.remove(block.txs());
        self.recent = self.recent.split_off(&Height(height.0 + 1));
        self.private_messages = self.private_messages.split_off(&Height(height.0 + 1));
        self.byzantine.forged.clear();
        let (hash, round, txs) = (block.hash(), certificate.round, block.txs().len());
        tracing::info!(%height, %hash, %round, txs, "committed");
        self.broadcast_tip();
        if let Some(mib) = self.misbehaviours.count(Misbehaviour::LeakMemory) {
            let bytes = usize::try_from(mib.saturating_mul(1024 * 1024)).unwrap_or(usize::MAX);
            // Fill the memory, or the kernel would not allocate it.
            self.byzantine.leaked.push(vec![1; bytes]);
        }
        if self.misbehaves(Misbehaviour::Crash) {
            self.fatal = Some(self.crash_error());
        }
    }

    /// Returns the error with which the node exits when a misbehavior makes it crash.
    pub(super) fn crash_error(&self) -> Error {
        let height = self.ledger.height().0;
        Error::Crash { height }
    }
}

/// Returns an all-zero signature. A message with this signature is dropped, which lets a misbehavior withhold it.
fn unsigned() -> Signature {
    Signature::from_bytes([0; 64])
}
