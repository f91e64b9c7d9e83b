//! The responses to the read-only RPC methods, with the lies that misbehaviors add to them.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use arc_malachitebft_signing_ed25519::PublicKey;
use serde_json::{Value, json};
use trialnet_model::fault::misbehave::Misbehaviour;

use super::{Host, Peer};
use crate::codec::StoredBlock;
use crate::encoding::{Base64, Hex, PublicKeyText};
use crate::ledger::Ledger;
use crate::misbehave::{Misbehaviours, falsify_if};
use crate::net::Identity;
use crate::rpc::{Arguments, RpcError};
use crate::types::{Address, Block, Hash, Height};

/// The maximum number of block headers per response, as in CometBFT.
const MAX_METAS: u64 = 20;

pub(super) type RpcResult<T = Value> = Result<T, RpcError>;

/// The part of a node's state that RPC clients can read.
pub(super) struct Responses<'a> {
    identity: &'a Identity,
    ledger: &'a Ledger,
    misbehaviours: &'a Misbehaviours,
    peers: &'a BTreeMap<Address, Peer>,
    app_hash: Hash,
    best_tip: Height,
    pending_txs: usize,
}

impl<'a> Responses<'a> {
    pub(super) fn of(host: &'a Host) -> Self {
        Self {
            identity: &host.identity,
            ledger: &host.ledger,
            misbehaviours: &host.misbehaviours,
            peers: &host.peers,
            app_hash: host.app_hash(),
            best_tip: host.best_tip(),
            pending_txs: host.mempool.len(),
        }
    }

    fn reported_hash(&self, block: &Block) -> Hash {
        let height = block.header().height.0;
        let lies = self.misbehaviours.lies_about(Misbehaviour::WrongHash, height);
        falsify_if(lies, "another block", block.hash())
    }

    /// Returns the application hash that the node reports for a height at which the real one is `hash`.
    fn reported_app_hash(&self, height: u64, hash: Hash) -> Hash {
        falsify_if(self.misbehaviours.lies_about_app_hash(height), "another state", hash)
    }

    fn app_hash_after(&self, height: u64) -> RpcResult<Hash> {
        let hash = if height >= self.ledger.height().0 {
            self.app_hash
        } else {
            self.stored(height + 1)?.block.header().app_hash
        };
        Ok(self.reported_app_hash(height, hash))
    }

    fn stored(&self, height: u64) -> RpcResult<StoredBlock> {
        let stored = self.ledger.block(Height(height)).map_err(RpcError::internal)?;
        stored.ok_or_else(|| RpcError::internal(format!("no block of height {height}")))
    }

    /// Returns the block at the requested height, or the latest one by default.
    fn requested_block(&self, arguments: &Arguments) -> RpcResult<StoredBlock> {
        let newest = self.misbehaviours.reported_height();
        match arguments.height("height")? {
            Some(0) => Err(RpcError::internal("height must be greater than 0, but got 0")),
            Some(height) if height > newest => Err(RpcError::internal(format!(
                "height {height} must be less than or equal to the current blockchain height {newest}"
            ))),
            height => self.stored(height.unwrap_or(newest)),
        }
    }

    pub(super) fn status(&self) -> Value {
        let (identity, height) = (&self.identity, self.misbehaviours.reported_height());
        let (hash, app_hash, time_ms) = match self.stored(height) {
            Ok(StoredBlock { block, .. }) => {
                let header = block.header();
                // A header holds the application hash after the previous block.
                let app_hash = self.reported_app_hash(height - 1, header.app_hash);
                (self.reported_hash(&block), app_hash, header.time_ms)
            }
            Err(_) => (Hex::ZERO, Hex::ZERO, 0),
        };
        let set = self.ledger.app().validators(self.ledger.next_height());
        let catching_up = self.best_tip > self.ledger.next_height() && !self.misbehaviours.is_active(Misbehaviour::Lag);
        json!({
            "node_info": node_info(
                &identity.address,
                self.misbehaviours.text(Misbehaviour::WrongChain).unwrap_or(&identity.chain_id),
                self.misbehaviours.text(Misbehaviour::WrongVersion).unwrap_or(&identity.version),
                &identity.name,
            ),
            "sync_info": {
                "latest_block_hash": hash_or_empty(hash),
                "latest_app_hash": hash_or_empty(app_hash),
                "latest_block_height": height.to_string(),
                "latest_block_time": time(time_ms),
                "earliest_block_height": height.min(1).to_string(),
                "catching_up": catching_up,
            },
            "validator_info": {
                "address": identity.address,
                "pub_key": pub_key(identity.key.public_key()),
                "voting_power": set.get(&identity.address).map_or(0, |v| v.power).to_string(),
            },
        })
    }

    pub(super) fn net_info(&self) -> Value {
        let peers = self.peers.values().map(|Peer { link, .. }| {
            let peer = &link.peer;
            json!({
                "node_info": node_info(&peer.address, &self.identity.chain_id, &peer.version, &peer.name),
                "is_outbound": peer.dialed,
                "remote_ip": peer.remote,
            })
        });
        let claimed = self.misbehaviours.count(Misbehaviour::WrongPeers);
        let count = claimed.unwrap_or(self.peers.len() as u64);
        json!({ "listening": true, "n_peers": count.to_string(), "peers": Value::from_iter(peers) })
    }

    fn header_json(&self, block: &Block) -> Value {
        let header = block.header();
        let lies = self
            .misbehaviours
            .lies_about(Misbehaviour::WrongParent, header.height.0);
        json!({
            "chain_id": header.chain_id,
            "height": header.height.to_string(),
            "time": time(header.time_ms),
            "last_block_id": { "hash": hash_or_empty(falsify_if(lies, "another parent", header.parent)) },
            "app_hash": header.app_hash,
            "data_hash": header.data_hash,
            "validators_hash": header.validators_hash,
            "proposer_address": header.proposer,
        })
    }

    fn commit_json(&self, stored: &StoredBlock) -> Value {
        let signatures = stored.signers.iter().map(
            |(address, signature)| json!({ "block_id_flag": 2, "validator_address": address, "signature": signature }),
        );
        json!({
            "height": stored.block.header().height.to_string(),
            "round": stored.round.as_i64(),
            "block_id": { "hash": self.reported_hash(&stored.block) },
            "signatures": Value::from_iter(signatures),
        })
    }

    pub(super) fn blockchain(&self, arguments: &Arguments) -> RpcResult {
        let newest = self.misbehaviours.reported_height();
        let max = arguments.height("maxHeight")?.filter(|max| *max > 0);
        let max = max.unwrap_or(newest).min(newest);
        let min = arguments.height("minHeight")?.unwrap_or(1).max(1);
        let min = min.max((max + 1).saturating_sub(MAX_METAS));
        if min > max && newest > 0 {
            let message = format!("min height {min} can't be greater than max height {max}");
            return Err(RpcError::internal(message));
        }
        let mut metas = Vec::new();
        for height in (min..=max).rev() {
            let block = self.stored(height)?.block;
            metas.push(json!({
                "block_id": { "hash": self.reported_hash(&block) },
                "header": self.header_json(&block),
                "num_txs": block.txs().len().to_string(),
            }));
        }
        Ok(json!({ "last_height": newest.to_string(), "block_metas": metas }))
    }

    pub(super) fn block(&self, arguments: &Arguments) -> RpcResult {
        let block = self.requested_block(arguments)?.block;
        let previous = self.stored(block.header().height.0.saturating_sub(1)).ok();
        let has_txs = !self.misbehaviours.is_active(Misbehaviour::ForgetTxs);
        Ok(json!({
            "block_id": { "hash": self.reported_hash(&block) },
            "block": {
                "header": self.header_json(&block),
                "data": { "txs": if has_txs { block.txs() } else { &[] } },
                "evidence": { "evidence": [] },
                "last_commit": previous.map(|previous| self.commit_json(&previous)),
            },
        }))
    }

    pub(super) fn signed_header(&self, arguments: &Arguments) -> RpcResult {
        let stored = self.requested_block(arguments)?;
        Ok(json!({
            "signed_header": { "header": self.header_json(&stored.block), "commit": self.commit_json(&stored) },
            "canonical": true,
        }))
    }

    fn tx_result(&self, height: Height, index: u32) -> Value {
        let failure = self.ledger.failure(height, index);
        let (code, log) = failure.map_or((0, String::new()), |error| (error.code(), error.to_string()));
        json!({ "code": code, "data": null, "log": log, "codespace": "" })
    }

    pub(super) fn block_results(&self, arguments: &Arguments) -> RpcResult {
        let block = self.requested_block(arguments)?.block;
        let height = block.header().height;
        let results = (0..).zip(block.txs()).map(|(index, _)| self.tx_result(height, index));
        Ok(json!({
            "height": height.to_string(),
            "txs_results": Value::from_iter(results),
            "app_hash": Base64(self.app_hash_after(height.0)?.0),
        }))
    }

    pub(super) fn abci_info(&self) -> Value {
        let height = self.misbehaviours.reported_height();
        json!({
            "response": {
                "data": "trialnet-devnode",
                "version": self.identity.version,
                "app_version": "1",
                "last_block_height": height.to_string(),
                "last_block_app_hash": Base64(self.app_hash_after(height).unwrap_or(Hex::ZERO).0),
            },
        })
    }

    pub(super) fn validators(&self, arguments: &Arguments) -> RpcResult {
        // As in CometBFT, the latest known validators are those of the next height.
        let newest = self.misbehaviours.reported_height() + 1;
        let height = arguments.height("height")?.unwrap_or(newest);
        if !(1..=newest).contains(&height) {
            let message = format!("height {height} must be from 1 to {newest}");
            return Err(RpcError::internal(message));
        }
        let set = self.ledger.app().validators(Height(height)).as_slice();
        let shown = set
            .iter()
            .filter(|_| !self.misbehaviours.is_active(Misbehaviour::NoValidators));
        let list: Vec<_> = shown
            .map(|validator| {
                json!({
                    "address": validator.address,
                    "pub_key": pub_key(validator.key),
                    "voting_power": validator.power.to_string(),
                    "proposer_priority": "0",
                    "name": validator.name,
                })
            })
            .collect();
        let count = list.len().to_string();
        Ok(json!({ "block_height": height.to_string(), "validators": list, "count": count, "total": count }))
    }

    pub(super) fn pending_txs(&self) -> Value {
        let count = self.pending_txs.to_string();
        json!({ "n_txs": count, "total": count, "txs": null })
    }

    pub(super) fn tx(&self, arguments: &Arguments) -> RpcResult {
        let hash = arguments.bytes("hash")?;
        let shown = hex::encode_upper(&hash);
        let (height, index) = <[u8; 32]>::try_from(hash)
            .ok()
            .filter(|_| !self.misbehaviours.is_active(Misbehaviour::ForgetTxs))
            .and_then(|hash| self.ledger.find_tx(&Hex(hash)))
            .filter(|(height, _)| height.0 <= self.misbehaviours.reported_height())
            .ok_or_else(|| RpcError::internal(format!("tx ({shown}) not found")))?;
        let block = self.stored(height.0)?.block;
        Ok(json!({
            "hash": shown,
            "height": height.to_string(),
            "index": index,
            "tx_result": self.tx_result(height, index),
            "tx": block.txs().get(index as usize),
        }))
    }
}

fn time(ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
    humantime::format_rfc3339_millis(time).to_string()
}

/// Formats a hash. The zero hash is empty, as in CometBFT.
fn hash_or_empty(hash: Hash) -> String {
    if hash == Hex::ZERO {
        String::new()
    } else {
        hash.to_string()
    }
}

fn node_info(id: &Address, network: &str, version: &str, moniker: &str) -> Value {
    json!({ "id": hex::encode(id.0), "network": network, "version": version, "moniker": moniker })
}

fn pub_key(key: PublicKey) -> Value {
    json!({ "type": "tendermint/PubKeyEd25519", "value": PublicKeyText(key) })
}
