//! Transfers between networks (ICS-20), read from the `ibc` and `transfer` modules of both ends.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use trialnet_chain::accounts::key_name;
use trialnet_chain::network::chain_id;
use trialnet_chain::{Ibc, Route};
use trialnet_model::plan::ibc::{ChannelEscrow, EscrowedToken, PacketState, Transfer};
use trialnet_rpc::{CometClient, Rpc, RpcError, RpcFuture};

use super::messages::sign_with_estimate;
use super::proto::{self, Channel, any};
use super::query::{decode, is_unknown_method, query};
use super::{account, tx};

const PORT: &str = "transfer";
/// The protobuf value of `STATE_OPEN`.
const OPEN: i32 = 3;
/// The acknowledgement of a successful transfer. The destination stores its hash.
const SUCCESS: &str = r#"{"result":"AQ=="}"#;
const ONE_PAGE: proto::PageRequest = proto::PageRequest {
    key: Vec::new(),
    limit: 10_000,
};

pub(super) struct Ics20;

impl Ibc for Ics20 {
    fn transfer_tx<'a>(&'a self, route: Route<'a>, transfer: &'a Transfer) -> RpcFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            let Some(channel) = find_channels(route).await?.into_iter().next() else {
                return Ok(None);
            };
            let denom = match transfer.denom.strip_prefix(&format!("{}/", transfer.network)) {
                Some(base) => voucher_denom(&channel.id, base),
                None => transfer.denom.clone(),
            };
            let timeout = std::time::UNIX_EPOCH.elapsed().unwrap_or_default() + transfer.timeout.duration();
            let message = proto::MsgTransfer {
                port: PORT.to_owned(),
                channel: channel.id,
                token: proto::Coin {
                    denom,
                    amount: transfer.amount.clone(),
                },
                sender: account(route.source, &key_name(&transfer.from)).address(),
                receiver: account(route.destination, &key_name(&transfer.to)).address(),
                timeout_timestamp: timeout.as_nanos().try_into().unwrap_or(u64::MAX),
            };
            let body = tx::body(&any("/ibc.applications.transfer.v1.MsgTransfer", &message), "");
            sign_with_estimate(route.source, &key_name(&transfer.from), &body, route.source_rpc)
                .await
                .map(Some)
        })
    }

    fn packet_state<'a>(&'a self, route: Route<'a>, hash: &'a str) -> RpcFuture<'a, (String, PacketState)> {
        Box::pin(async move {
            let channel = find_channels(route).await?.into_iter().next();
            let channel = channel.ok_or_else(|| RpcError::invalid_response("the channel is no longer open"))?;
            let sequence = read_sequence(route.source_rpc, hash).await?;
            // In this order, because the source deletes its commitment only after the destination has acted.
            let is_pending = read_commitments(route.source_rpc, &channel.id)
                .await?
                .contains(&sequence);
            let packet = proto::PacketId {
                sequence,
                ..channel.counterparty
            };
            let proto::QueryPacketReceiptResponse { received } = query(
                route.destination_rpc,
                "/ibc.core.channel.v1.Query/PacketReceipt",
                &packet,
            )
            .await?;
            let state = match (is_pending, received) {
                (true, false) => PacketState::Sent,
                (true, true) => PacketState::Received,
                (false, false) => PacketState::TimedOut,
                (false, true) if is_accepted(route.destination_rpc, &packet).await? => PacketState::Acknowledged,
                (false, true) => PacketState::Rejected,
            };
            Ok((name_packet(route.source, &channel.id, sequence), state))
        })
    }

    fn escrows<'a>(&'a self, route: Route<'a>) -> RpcFuture<'a, Vec<ChannelEscrow>> {
        Box::pin(async move {
            let mut escrows = Vec::new();
            for channel in find_channels(route).await? {
                let mut escrow = ChannelEscrow {
                    channel: channel.id.clone(),
                    ..ChannelEscrow::default()
                };
                for (plan, rpc, id) in [
                    (route.source, route.source_rpc, &channel.id),
                    (route.destination, route.destination_rpc, &channel.counterparty.channel),
                ] {
                    let sequences = read_commitments(rpc, id).await?.into_iter();
                    escrow
                        .pending
                        .extend(sequences.map(|sequence| name_packet(plan, id, sequence)));
                }
                escrow.tokens = read_tokens(route, &channel).await?;
                escrows.push(escrow);
            }
            Ok(escrows)
        })
    }
}

fn name_packet(sender: &trialnet_model::Plan, channel: &str, sequence: u64) -> String {
    format!(
        "packet {sequence} on {channel} of {}",
        sender.network_name().unwrap_or_default()
    )
}

/// Returns the denomination of the vouchers for a token with this `path` that has arrived over `channel`.
fn voucher_denom(channel: &str, path: &str) -> String {
    format!(
        "ibc/{}",
        hex::encode_upper(Sha256::digest(format!("{PORT}/{channel}/{path}")))
    )
}

/// Returns the source's open transfer channels to the destination, the oldest first.
async fn find_channels(route: Route<'_>) -> Result<Vec<Channel>, RpcError> {
    let request = proto::QueryChannelsRequest { pagination: ONE_PAGE };
    let channels = match query(route.source_rpc, "/ibc.core.channel.v1.Query/Channels", &request).await {
        Ok(proto::QueryChannelsResponse { channels }) => channels,
        Err(error) if is_unknown_method(&error) => Vec::new(),
        Err(error) => return Err(error),
    };
    let mut found = Vec::new();
    for channel in channels {
        if channel.state != OPEN || channel.port != PORT || channel.counterparty.port != PORT {
            continue;
        }
        let request = proto::PacketId {
            port: PORT.to_owned(),
            channel: channel.id.clone(),
            sequence: 0,
        };
        let proto::QueryChannelClientStateResponse { client } = query(
            route.source_rpc,
            "/ibc.core.channel.v1.Query/ChannelClientState",
            &request,
        )
        .await?;
        let state = decode::<proto::TendermintClientState>(&client.state.value);
        if state.is_ok_and(|state| state.chain_id == chain_id(route.destination)) {
            found.push(channel);
        }
    }
    // The length comes first, so that `channel-10` follows `channel-9`.
    found.sort_by_key(|channel| (channel.id.len(), channel.id.clone()));
    Ok(found)
}

/// Returns the sequence number that the transfer with this `hash` gave to its packet.
async fn read_sequence(rpc: &Rpc, hash: &str) -> Result<u64, RpcError> {
    let proto::TxMsgData { data, msg_responses } = decode(&CometClient::new(rpc.connection()).tx_data(hash).await?)?;
    let response = msg_responses.into_iter().chain(data).next().unwrap_or_default();
    match decode::<proto::MsgTransferResponse>(&response.value)?.sequence {
        0 => Err(RpcError::invalid_response("the result of the transfer names no packet")),
        sequence => Ok(sequence),
    }
}

/// Returns the sequence numbers of the packets that a chain has sent over `channel`, and that are still pending.
async fn read_commitments(rpc: &Rpc, channel: &str) -> Result<Vec<u64>, RpcError> {
    let request = proto::QueryPacketCommitmentsRequest {
        port: PORT.to_owned(),
        channel: channel.to_owned(),
        pagination: ONE_PAGE,
    };
    let proto::QueryPacketCommitmentsResponse { commitments } =
        query(rpc, "/ibc.core.channel.v1.Query/PacketCommitments", &request).await?;
    Ok(commitments.iter().map(|packet| packet.sequence).collect())
}

async fn is_accepted(rpc: &Rpc, packet: &proto::PacketId) -> Result<bool, RpcError> {
    let proto::QueryPacketAcknowledgementResponse { hash } =
        query(rpc, "/ibc.core.channel.v1.Query/PacketAcknowledgement", packet).await?;
    Ok(hash == Sha256::digest(SUCCESS)[..])
}

/// Reads the totals of the tokens that are in the channel's escrow, or that a step has sent.
async fn read_tokens(route: Route<'_>, channel: &Channel) -> Result<Vec<EscrowedToken>, RpcError> {
    // `GetEscrowAddress` in ibc-go.
    let address = tx::module_address(
        &account(route.source, "").address(),
        &format!("ics20-1\0{PORT}/{}", channel.id),
    );
    let proto::Coins { coins } = query(
        route.source_rpc,
        "/cosmos.bank.v1beta1.Query/AllBalances",
        &proto::QueryByAddress { address },
    )
    .await?;
    let mut balances = BTreeMap::new();
    for (_, transfer) in route.source.transfers() {
        // A voucher that returns to its origin is not escrowed.
        let is_returning = transfer.denom.starts_with(&format!("{}/", transfer.network));
        if !is_returning {
            balances.insert(transfer.denom.clone(), "0".to_owned());
        }
    }
    balances.extend(coins.into_iter().map(|coin| (coin.denom, coin.amount)));
    let mut tokens = Vec::new();
    for (denom, escrowed) in balances {
        let voucher = voucher_denom(
            &channel.counterparty.channel,
            &read_path(route.source_rpc, &denom).await?,
        );
        let request = proto::QuerySupplyOfRequest { denom: voucher };
        let proto::QuerySupplyOfResponse { amount } =
            query(route.destination_rpc, "/cosmos.bank.v1beta1.Query/SupplyOf", &request).await?;
        tokens.push(EscrowedToken {
            denom,
            escrowed,
            minted: amount.amount,
        });
    }
    Ok(tokens)
}

/// Returns the channels over which a token has arrived, followed by its original denomination.
async fn read_path(rpc: &Rpc, denom: &str) -> Result<String, RpcError> {
    let Some(hash) = denom.strip_prefix("ibc/") else {
        return Ok(denom.to_owned());
    };
    let request = proto::QueryDenomRequest { hash: hash.to_owned() };
    match query(rpc, "/ibc.applications.transfer.v1.Query/Denom", &request).await {
        Ok(proto::QueryDenomResponse { denom }) => {
            let hops = denom.trace.into_iter().flat_map(|hop| [hop.port, hop.channel]);
            Ok(hops.chain([denom.base]).collect::<Vec<_>>().join("/"))
        }
        Err(error) if is_unknown_method(&error) => {
            let proto::QueryDenomTraceResponse { trace } =
                query(rpc, "/ibc.applications.transfer.v1.Query/DenomTrace", &request).await?;
            Ok(format!("{}/{}", trace.path, trace.base))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_voucher_has_the_denomination_of_atom_on_osmosis() {
        let known = "ibc/27394FB092D2ECCD56123C74F36E4C1F926001CEADA9CA97EA622B25F41E5EB2";
        assert_eq!(super::voucher_denom("channel-0", "uatom"), known);
    }
}
