use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::Uri;
use serde_json::json;
use trialnet_model::Version;
use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::record::RpcFailure;
use trialnet_testutil::{HANG_GUARD, serve};

use super::*;
use crate::endpoint::{Endpoint, NodeAccess};
use crate::{Client, Rpc};

/// Serves an execution client at height 9, with one transaction in block 5.
async fn execution_client(finalized: Option<&'static str>) -> SocketAddr {
    let respond = move |call: &Value| {
        let block = |number: &str| json!({ "number": number, "hash": "0xaa", "parentHash": "0xbb", "stateRoot": "0xcc", "timestamp": "0x1" });
        let result = match (call["method"].as_str().unwrap(), call["params"][0].as_str()) {
            ("eth_getBlockByNumber", Some("finalized")) => finalized.map(block),
            ("eth_getBlockByNumber", Some("latest")) => Some(block("0x9")),
            ("eth_getBlockByNumber", number) => number.map(block),
            ("eth_blockNumber" | "eth_chainId", _) => Some(json!("0x9")),
            ("eth_syncing", _) => Some(json!({ "txIndexRemainingBlocks": "0x1" })),
            ("web3_clientVersion", _) => Some(json!("Geth/v1.17.10-stable/linux-amd64/go1.25.1")),
            ("eth_getTransactionReceipt", _) => {
                Some(json!({ "blockNumber": "0x5", "blockHash": "0xaa", "status": "0x1" }))
            }
            (other, _) => panic!("{other} is not part of the standard API"),
        };
        match result {
            Some(result) => json!({ "id": call["id"], "result": result }),
            None => json!({ "id": call["id"], "error": { "code": -32000, "message": "finalized block not found" } }),
        }
    };
    serve(move |body: Bytes| async move {
        axum::Json(match serde_json::from_slice(&body).unwrap() {
            Value::Array(calls) => calls.iter().map(respond).collect(),
            call => respond(&call),
        })
    })
    .await
}

/// Serves a beacon node that reports the sync state `sync`.
async fn beacon_node(sync: Value) -> SocketAddr {
    serve(move |uri: Uri| async move {
        let validator = |index: &str, status: &str| {
            let record = json!({ "pubkey": "0xab", "effective_balance": "32000000000" });
            json!({ "index": index, "status": status, "validator": record })
        };
        let data = match uri.path() {
            "/eth/v1/node/syncing" => sync,
            "/eth/v1/node/version" => json!({ "version": "Lodestar/v1.4.2/440c59f" }),
            "/eth/v1/node/peer_count" => json!({ "connected": "3", "disconnected": "1" }),
            _ => json!([validator("0", "exited_slashed"), validator("1", "active_ongoing")]),
        };
        axum::Json(json!({ "data": data }))
    })
    .await
}

struct Ports {
    execution: SocketAddr,
    beacon: SocketAddr,
}

impl NodeAccess for Ports {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        Ok(if port == BEACON { self.beacon } else { self.execution }.into())
    }
}

fn connect(execution: SocketAddr, beacon: SocketAddr) -> Rpc {
    let endpoint = Endpoint {
        node: Some(Arc::new(Ports { execution, beacon })),
        ..execution.into()
    };
    Client::default().node(endpoint, BuiltinClient::EthereumPos, HANG_GUARD)
}

async fn synced_node(finalized: Option<&'static str>) -> Rpc {
    let beacon = beacon_node(json!({ "is_syncing": false })).await;
    connect(execution_client(finalized).await, beacon)
}

#[tokio::test]
async fn reads_both_clients() {
    let rpc = synced_node(Some("0x4")).await;
    let status = rpc.status().await.unwrap();
    assert_eq!(
        (status.height, status.finalized, status.catching_up),
        (9, Some(4), false)
    );
    assert_eq!(status.version, "execution 1.17.10, beacon 1.4.2");
    assert_eq!(rpc.peers().await.unwrap().count, 3);
    let validators = rpc.validators(None).await.unwrap().validators;
    let powers: Vec<_> = validators.iter().map(|one| (one.address.as_str(), one.power)).collect();
    assert_eq!(powers, [("1", 32)]);
    assert_eq!(synced_node(None).await.status().await.unwrap().finalized, Some(0));
}

#[tokio::test]
async fn a_beacon_node_that_cannot_verify_its_head_is_catching_up() {
    for flag in ["is_syncing", "is_optimistic", "el_offline"] {
        let mut sync = json!({ "is_syncing": false });
        sync[flag] = json!(true);
        let rpc = connect(execution_client(None).await, beacon_node(sync).await);
        assert!(rpc.status().await.unwrap().catching_up, "{flag}");
    }
}

#[tokio::test]
async fn a_node_is_down_if_either_client_is() {
    let closed = SocketAddr::from(([127, 0, 0, 1], 1));
    let without_beacon = connect(execution_client(None).await, closed);
    let without_execution = connect(closed, beacon_node(json!({ "is_syncing": false })).await);
    for (rpc, blames_beacon) in [(without_beacon, true), (without_execution, false)] {
        let (cause, detail) = rpc.status().await.unwrap_err().to_failure();
        assert_eq!(
            (cause, detail.starts_with("beacon node")),
            (RpcFailure::Refused, blames_beacon)
        );
    }
}

#[tokio::test]
async fn a_transaction_is_committed_once_its_block_is_finalized() {
    for (finalized, height) in [(None, None), (Some("0x4"), None), (Some("0x5"), Some(5))] {
        let found = synced_node(finalized).await.tx("AB").await;
        assert_eq!(found.ok().map(|tx| tx.unwrap().height), height);
    }
}

#[test]
fn finds_the_version_of_each_client() {
    for (client, version) in [
        ("Lighthouse/v4.5.0-441fc16/x86_64-linux", "4.5.0"),
        ("Prysm/v5.0.0 (linux amd64)", "5.0.0"),
        ("reth/v1.1.0-1ba631b/x86_64-unknown-linux-gnu", "1.1.0"),
        ("1.25.4+20b10b35", "1.25.4"),
        ("unversioned", "unversioned"),
    ] {
        assert_eq!(find_version_number(client), version);
    }
}

#[test]
fn an_expected_version_may_name_either_client() {
    let reported = "execution 1.17.10, beacon 1.4.2";
    for expected in ["1.17.10", "1.4.2", "beacon 1.4.2", "1.4.2, 1.17.10", reported] {
        assert!(Version::matches(reported, expected), "{expected}");
    }
    for expected in ["1.17.1", "execution 1.4.2", "1.17.10, 1.5.0", ""] {
        assert!(!Version::matches(reported, expected), "{expected}");
    }
    assert!(Version::matches("v1.0.0+abc", "1.0.0") && !Version::matches("1.0.0-rc1", "1.0.0"));
}
