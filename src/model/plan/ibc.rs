//! Token transfers between networks over IBC (ICS-20).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Ms;

/// A transfer from an account of the step's network to one of another network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The name of the account that sends the tokens and pays the fee.
    pub from: String,
    /// The name of the network that receives.
    pub network: String,
    /// The name of the account that receives.
    pub to: String,
    /// The number of tokens, in decimal.
    pub amount: String,
    /// The token's denomination. `NETWORK/DENOM` stands for the vouchers of a token of the network that receives.
    pub denom: String,
    /// The time from sending after which the packet can no longer be received.
    pub timeout: Ms,
}

crate::keywords! {
    /// The state of a transfer's packet.
    pub enum PacketState {
        /// The source has sent the packet, and the destination has not received it.
        Sent = "sent",
        /// The destination has received the packet, and the source still waits for the acknowledgement.
        Received = "received",
        /// The destination has accepted the transfer, and the source has its acknowledgement.
        Acknowledged = "acknowledged",
        /// The destination has returned an error, and the source has refunded the sender.
        Rejected = "rejected",
        /// The destination never received the packet, and the source has refunded the sender.
        TimedOut = "timed-out",
    }
}

/// The tokens that a network has sent over one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelEscrow {
    /// The channel's ID on the network that sends, such as `channel-0`.
    pub channel: String,
    /// The names of the packets, in either direction, that are neither acknowledged nor timed out.
    pub pending: BTreeSet<String>,
    /// The totals of each token.
    pub tokens: Vec<EscrowedToken>,
}

/// The totals of one token on the two ends of a channel. They are decimal integers without leading zeros.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowedToken {
    /// The denomination on the network that sends.
    pub denom: String,
    /// The balance of the channel's escrow account.
    pub escrowed: String,
    /// The supply of the token's vouchers on the network that receives.
    pub minted: String,
}

impl ChannelEscrow {
    /// Returns a token whose totals disagree. While packets are pending, more may be escrowed than is minted. So it may
    /// with a generated load in `plan`, which can send tokens to any address.
    #[must_use]
    pub fn find_mismatch(&self, plan: &crate::Plan) -> Option<&EscrowedToken> {
        let is_exact = self.pending.is_empty() && plan.generated_loads().next().is_none();
        self.tokens.iter().find(|EscrowedToken { escrowed, minted, .. }| {
            let order = (minted.len(), minted).cmp(&(escrowed.len(), escrowed));
            order.is_gt() || order.is_lt() && is_exact
        })
    }
}
