//! CometBFT's RPC for a chain that commits one block per block time, with every transaction that it has received.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::extract::{Path, Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, Plan};

struct Chain {
    start: Instant,
    block_time: Ms,
    /// The validator set, as the members of a JSON object.
    validators: String,
    /// The transactions in base64, by height.
    txs: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl Chain {
    fn height(&self) -> u64 {
        1 + Ms::from(self.start.elapsed()).0 / self.block_time.0
    }
}

/// Listens on one port for each node and prints the addresses. Returns when standard input is closed.
pub(crate) async fn serve(plan: &Plan) -> io::Result<()> {
    let validators: Vec<_> = plan
        .network
        .nodes
        .iter()
        .filter(|node| node.power > 0)
        .filter_map(|node| {
            let key = trialnet_chain::validator_key(
                trialnet_chains::chain_by_name(&plan.network.chain),
                plan,
                &BTreeMap::new(),
                &node.name,
            )?;
            Some(json!({ "address": key.address, "pub_key": { "value": key.public }, "voting_power": node.power }))
        })
        .collect();
    let chain = Arc::new(Chain {
        start: Instant::now(),
        block_time: plan.network.block_time,
        validators: format!(r#""total":{},"validators":{}"#, validators.len(), json!(validators)),
        txs: Mutex::default(),
    });
    let router = Router::new()
        .route("/", post(accept_txs))
        .route("/{method}", get(query))
        .with_state(chain);
    for _ in &plan.network.nodes {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        writeln!(io::stdout(), "{}", listener.local_addr()?)?;
        tokio::spawn(axum::serve(listener, router.clone()).into_future());
    }
    tokio::task::spawn_blocking(|| io::read_to_string(io::stdin()))
        .await?
        .map(drop)
}

async fn accept_txs(State(chain): State<Arc<Chain>>, Json(body): Json<Value>) -> Json<Value> {
    let accept = |call: &Value| {
        let tx = call["params"]["tx"].as_str().unwrap_or_default();
        lock(&chain.txs)
            .entry(chain.height() + 1)
            .or_default()
            .push(tx.to_owned());
        let hash = hex::encode(Sha256::digest(BASE64_STANDARD.decode(tx).unwrap_or_default()));
        json!({ "id": call["id"], "result": { "code": 0, "hash": hash } })
    };
    Json(
        body.as_array()
            .map_or_else(|| accept(&body), |calls| calls.iter().map(accept).collect()),
    )
}

async fn query(
    State(chain): State<Arc<Chain>>,
    Path(method): Path<String>,
    Query(args): Query<BTreeMap<String, String>>,
) -> String {
    let number = |name: &str| {
        args.get(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(chain.height())
    };
    let (height, hash) = (number("height"), |height: u64| format!("{height:064X}"));
    let meta = |height: u64| {
        let parent = json!({ "hash": hash(height - 1) });
        let header = json!({ "height": height, "time": "2026-01-01T00:00:00Z", "last_block_id": parent });
        json!({ "block_id": { "hash": hash(height) }, "header": header })
    };
    let result = match method.as_str() {
        "status" => json!({
            "node_info": { "network": "simulated", "version": "0.1.0" },
            "sync_info": { "latest_block_height": height, "latest_block_hash": hash(height), "catching_up": false },
        }),
        "blockchain" => {
            json!({ "block_metas": (number("minHeight")..=number("maxHeight")).map(meta).collect::<Vec<_>>() })
        }
        "block" => {
            let txs = lock(&chain.txs).remove(&height);
            json!({ "block": { "data": { "txs": txs }, "evidence": { "evidence": [] } } })
        }
        "block_results" => json!({ "height": height, "app_hash": hash(height) }),
        "net_info" => json!({ "n_peers": 8, "peers": vec![json!({ "node_info": { "moniker": "peer" } }); 8] }),
        "tx" => json!({ "height": height, "tx_result": {} }),
        "validators" => return format!(r#"{{"result":{{"block_height":{height},{}}}}}"#, chain.validators),
        _ => Value::Null,
    };
    format!(r#"{{"result":{result}}}"#)
}
