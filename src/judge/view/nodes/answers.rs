//! A node's answers to the queries other than the status poll.

use std::collections::BTreeMap;

use trialnet_model::Ms;
use trialnet_model::record::{Query, Record};

/// A validator set that a node has reported.
#[derive(Clone, Debug)]
pub(crate) struct ReportedValidators {
    pub(crate) height: u64,
    /// The voting powers, by the name of the node that now holds the key.
    pub(crate) powers: BTreeMap<String, u64>,
    /// Lets large networks compare their sets cheaply. It is computed before keys are mapped to their holders, so a
    /// key move does not change it.
    pub(crate) hash: u64,
}

impl ReportedValidators {
    /// Returns the voting power of a node, which is 0 if it is not in the set.
    pub(crate) fn power_of(&self, node: &str) -> u64 {
        self.powers.get(node).copied().unwrap_or(0)
    }
}

/// The latest answers of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    /// The last invalid response to each query, until a valid one follows.
    invalid_responses: BTreeMap<Query, String>,
    /// When the last successful request for the peers and for the validators was sent, and when it was answered.
    answered: BTreeMap<Query, (Ms, Ms)>,
    /// When the last answered request for a header or an application state was sent.
    last_read: Ms,
    peers: Option<u64>,
    /// The highest peer count so far.
    max_peers: Option<u64>,
    /// The last validator set with any voting power.
    validators: Option<ReportedValidators>,
    /// Whether the last validator set has no voting power.
    zero_power: bool,
    /// The node's consensus round after the run has failed.
    round: Option<u64>,
    /// The most frequent error at the end of the node's logs after the run has failed, with its count.
    frequent_error: Option<(String, u64)>,
}

impl Answers {
    pub(crate) const fn invalid_responses(&self) -> &BTreeMap<Query, String> {
        &self.invalid_responses
    }

    pub(crate) const fn answered(&self) -> &BTreeMap<Query, (Ms, Ms)> {
        &self.answered
    }

    pub(crate) const fn last_read(&self) -> Ms {
        self.last_read
    }

    pub(crate) const fn peers(&self) -> Option<u64> {
        self.peers
    }

    pub(crate) const fn max_peers(&self) -> Option<u64> {
        self.max_peers
    }

    pub(crate) const fn validators(&self) -> Option<&ReportedValidators> {
        self.validators.as_ref()
    }

    pub(crate) const fn zero_power(&self) -> bool {
        self.zero_power
    }

    pub(crate) const fn round(&self) -> Option<u64> {
        self.round
    }

    pub(crate) const fn frequent_error(&self) -> Option<&(String, u64)> {
        self.frequent_error.as_ref()
    }

    /// Stores the answer in a record about this node. `key_holder` maps the original node of a key to its current one.
    pub(super) fn on_record(&mut self, now: Ms, record: &Record, key_holder: impl Fn(&str) -> String) {
        match record {
            Record::InvalidResponse { query, detail, .. } => {
                self.invalid_responses.insert(*query, detail.clone());
            }
            Record::Headers { sent, .. } => {
                self.last_read = self.last_read.max(*sent);
                self.invalid_responses.remove(&Query::Headers);
            }
            Record::AppState { sent, .. } => {
                self.last_read = self.last_read.max(*sent);
                self.invalid_responses.remove(&Query::AppState);
            }
            Record::Peers { count, sent, .. } => {
                self.mark_answered(Query::Peers, *sent, now);
                self.peers = Some(*count);
                self.max_peers = self.max_peers.max(self.peers);
            }
            Record::Round { sent, .. } => self.mark_answered(Query::Round, *sent, now),
            Record::Validators {
                sent, height, powers, ..
            } => {
                self.mark_answered(Query::Validators, *sent, now);
                // A set without any voting power would freeze the quorum height.
                self.zero_power = powers.values().all(|power| *power == 0);
                if !self.zero_power {
                    self.validators = Some(ReportedValidators {
                        height: *height,
                        powers: powers.iter().map(|(name, power)| (key_holder(name), *power)).collect(),
                        hash: trialnet_model::hash64(powers),
                    });
                }
            }
            Record::Diagnosis { round, error, .. } => {
                self.round = *round;
                self.frequent_error.clone_from(error);
            }
            _ => {}
        }
    }

    fn mark_answered(&mut self, query: Query, sent: Ms, received: Ms) {
        self.invalid_responses.remove(&query);
        self.answered.insert(query, (sent, received));
    }

    /// Exchanges the voting powers of two nodes in the stored validator set.
    pub(super) fn swap_powers(&mut self, first: &str, second: &str) {
        let Some(ReportedValidators { powers, .. }) = &mut self.validators else {
            return;
        };
        let of_first = powers.remove(first);
        let of_second = powers.remove(second);
        if let Some(power) = of_first {
            powers.insert(second.to_owned(), power);
        }
        if let Some(power) = of_second {
            powers.insert(first.to_owned(), power);
        }
    }
}
