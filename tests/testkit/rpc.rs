//! The RPC of a simulated node.

use std::ops::RangeInclusive;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep_until};
use trialnet_model::Ms;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::record::{Header, RpcFailure};
use trialnet_model::series::BuiltinSeries;
use trialnet_rpc::{
    BlockTxs, Committed, Connection, Leader, MAX_HEADERS, Misbehavior, NodeClient, Participants, Peers, RpcError,
    Status, Validator, ValidatorSet,
};

use crate::world::MemoryNode;
use crate::{Degradation, Memory, NodeDefect, Request, Tamper};

/// The RPC of one node.
pub(crate) struct Rpc {
    pub(crate) memory: Memory,
    pub(crate) index: usize,
    pub(crate) connection: Connection,
}

fn rpc_failure(cause: RpcFailure, detail: &str) -> RpcError {
    RpcError::Failed {
        cause,
        detail: detail.to_owned(),
    }
}

fn refused(message: &str) -> RpcError {
    RpcError::refused(-32601, message.to_owned())
}

fn absent(height: u64) -> RpcError {
    RpcError::refused(400, format!("block {height} was cleaned up"))
}

impl Rpc {
    fn is_skipped(&self, height: u64) -> bool {
        let skips = |defect| matches!(defect, NodeDefect::SkipsHeights(every) if height.is_multiple_of(every));
        height > 0 && self.memory.lock().defects(self.index).any(skips)
    }

    fn has_block(&self, height: u64) -> bool {
        let lacks = |defect| matches!(defect, NodeDefect::LacksBlocks(from, to) if (from..=to).contains(&height));
        !self.is_skipped(height) && !self.memory.lock().defects(self.index).any(lacks)
    }

    /// Returns how long the node takes for each request, if its RPC is slow.
    fn request_time(&self) -> Option<Ms> {
        self.memory.lock().defects(self.index).find_map(|defect| match defect {
            NodeDefect::SlowRpc(time) => Some(time),
            _ => None,
        })
    }

    /// Returns the node's height, or an error after the request timeout. Every request starts with this.
    pub(crate) async fn height(&self) -> Result<u64, RpcError> {
        self.connection.with_timeout(self.wait_for_height()).await
    }

    /// Returns the heights that the node serves for `request`, or the error of a degraded query.
    async fn served(&self, request: Request) -> Result<RangeInclusive<u64>, RpcError> {
        let height = self.height().await?;
        let degradation = self.memory.lock().defects(self.index).find_map(|defect| match defect {
            NodeDefect::Degraded(degraded, how) if degraded == request => Some(how),
            _ => None,
        });
        match degradation {
            None => Ok(0..=height),
            Some(Degradation::Fails) => Err(RpcError::refused(500, "internal error".to_owned())),
            Some(Degradation::Corrupted) => Err(RpcError::refused(500, "leveldb: corrupted table".to_owned())),
            Some(Degradation::Hangs) => self.connection.with_timeout(std::future::pending()).await,
            Some(Degradation::Disconnected) => Err(rpc_failure(RpcFailure::PortForward, "the stream was closed")),
            Some(Degradation::Stale(last)) => Ok(0..=height.min(last)),
            Some(Degradation::Empty) => Ok(0..=0),
            Some(Degradation::Pruned(kept)) => Ok(height.saturating_sub(kept)..=height),
        }
    }

    /// Waits while the node is paused, then returns its height.
    async fn wait_for_height(&self) -> Result<u64, RpcError> {
        let (listens, mut run) = {
            let node = &self.memory.lock().nodes[self.index];
            (node.listens, node.run.subscribe())
        };
        if !listens {
            return Err(rpc_failure(RpcFailure::Refused, "connection refused"));
        }
        let state = run.wait_for(|run| *run != ExecutionState::Paused).await.map(|run| *run);
        if !matches!(state, Ok(ExecutionState::Running)) {
            return Err(rpc_failure(RpcFailure::Broken, "the node has exited"));
        }
        if let Some(time) = self.request_time() {
            let served = {
                let mut world = self.memory.lock();
                let busy_until = world.busy_until.entry(self.index).or_insert_with(Instant::now);
                *busy_until = Instant::now().max(*busy_until) + time.duration();
                *busy_until
            };
            sleep_until(served).await;
        }
        let (height, defects) = {
            let world = self.memory.lock();
            (
                world.nodes[self.index].height,
                world.defects(self.index).collect::<Vec<_>>(),
            )
        };
        if defects.contains(&NodeDefect::Hangs) {
            std::future::pending::<()>().await;
        }
        let back = defects.iter().filter_map(|defect| match defect {
            NodeDefect::HeightRegression(blocks) => Some(*blocks),
            NodeDefect::Late(until) if height < *until => Some(height),
            _ => None,
        });
        let height = height.saturating_sub(back.sum());
        let height = height - u64::from(self.is_skipped(height));
        Ok(if height < self.memory.lock().first { 0 } else { height })
    }

    fn is_syncing(&self, height: u64) -> bool {
        let syncs = |defect| matches!(defect, NodeDefect::SyncsUntil(until) if height < until);
        self.memory.lock().defects(self.index).any(syncs)
    }

    /// Returns the block hash that this node reports for a height.
    fn hash(&self, height: u64) -> String {
        let other = |defect| matches!(defect, NodeDefect::Hashes(from) if from <= height && height > 0);
        let slot = self.memory.lock().nodes[self.index].branch.slot_at(height);
        self.with(hash(slot.unwrap_or(height)), other)
    }

    /// Returns the application state that this node reports for a height.
    fn state(&self, height: u64) -> String {
        self.with(
            hash(height),
            |defect| matches!(defect, NodeDefect::States(from) if from <= height),
        )
    }

    fn with(&self, hash: String, other: impl Fn(NodeDefect) -> bool) -> String {
        if self.memory.lock().defects(self.index).any(other) {
            hash.replacen('0', "F", 1)
        } else {
            hash
        }
    }
}

/// Returns the correct block hash for a height.
fn hash(height: u64) -> String {
    if height == 0 {
        String::new()
    } else {
        format!("{height:064X}")
    }
}

impl NodeClient for Rpc {
    fn status(&self) -> BoxFuture<'_, Result<Status, RpcError>> {
        async {
            let height = *self.served(Request::Status).await?.end();
            let world = self.memory.lock();
            let MemoryNode { name, version, .. } = &world.nodes[self.index];
            let known = world.plan.versions.get(version);
            let reports = known.and_then(|version| version.reported_version.clone());
            let (version, moniker) = (reports.unwrap_or_else(|| version.clone()), name.clone());
            let chain = world.plan.scenario.clone();
            let earliest = world.plan.network.initial_height.unwrap_or(1);
            let finalized = world.nodes[self.index].branch.finalized.min(height);
            let finalized = world.plan.network.epoch().map(|_| finalized);
            drop(world);
            Ok(Status {
                finalized,
                height,
                hash: self.hash(height),
                earliest,
                catching_up: self.is_syncing(height),
                version,
                chain,
                moniker: moniker.to_string(),
            })
        }
        .boxed()
    }

    fn headers(&self, from: u64, to: u64) -> BoxFuture<'_, Result<Vec<Header>, RpcError>> {
        async move {
            let served = self.served(Request::Headers).await?;
            if from < *served.start() {
                return Ok(Vec::new());
            }
            let last = to.min(*served.end());
            let first = from
                .max((last + 1).saturating_sub(MAX_HEADERS))
                .max(self.memory.lock().first);
            let header = |height: u64| Header {
                height,
                hash: self.hash(height),
                parent: self.hash(height - 1 - u64::from(self.is_skipped(height - 1))),
                time: "2026-01-01T00:00:00Z".to_owned(),
                has_evidence: false,
            };
            if first <= last && !self.has_block(first) {
                return Err(absent(first));
            }
            let heights: Vec<_> = (first..=last).take_while(|height| self.has_block(*height)).collect();
            if self.request_time().is_some() {
                // Like a client that requests each header separately, several at once.
                for batch in heights.get(1..).unwrap_or_default().chunks(4) {
                    try_join_all(batch.iter().map(|_| self.height())).await?;
                }
            }
            Ok(heights.into_iter().map(header).collect())
        }
        .boxed()
    }

    fn app_state(&self, height: u64) -> BoxFuture<'_, Result<Option<String>, RpcError>> {
        async move {
            if !self.served(Request::AppState).await?.contains(&height) {
                return Err(RpcError::refused(404, "no such state".to_owned()));
            }
            if !self.has_block(height) {
                return Err(absent(height));
            }
            Ok(Some(self.state(height)))
        }
        .boxed()
    }

    fn shows(&self, series: BuiltinSeries) -> bool {
        let world = self.memory.lock();
        series == BuiltinSeries::Signed && !world.keys.is_empty() && world.plan.network.epoch().is_none()
    }

    fn participants(&self, height: u64) -> BoxFuture<'_, Result<Participants, RpcError>> {
        async move {
            if *self.served(Request::Signers).await?.end() <= height {
                return Err(refused("the node does not have the next block"));
            }

            let world = self.memory.lock();
            let signers = world.signers.get(&height).into_iter().flatten();
            Ok(Participants {
                signers: signers.map(|node| world.keys[*node].1.clone()).collect(),
                ..Participants::default()
            })
        }
        .boxed()
    }

    fn peers(&self) -> BoxFuture<'_, Result<Peers, RpcError>> {
        async {
            self.served(Request::Peers).await?;
            let names = self.memory.lock().peers(self.index);
            let names: Vec<String> = names.into_iter().map(String::from).collect();
            let count = names.len() as u64;
            Ok(Peers { count, names })
        }
        .boxed()
    }

    fn validators(&self, at: Option<u64>) -> BoxFuture<'_, Result<ValidatorSet, RpcError>> {
        async move {
            if at.is_some() {
                return Err(refused("the double has only the latest validator set"));
            }
            let height = *self.served(Request::Validators).await?.end();
            let world = self.memory.lock();
            if world.keys.is_empty() {
                return Err(refused("the double has no validator keys"));
            }
            // As on a devnode, the next height's validators are already known.
            let height = height + 1;
            let powers = world.powers(height);
            let known = world.keys.iter().zip(powers).filter(|(_, power)| *power > 0);
            let validators = known.map(|((key, address), power)| Validator {
                address: address.clone(),
                key: key.clone(),
                power,
            });
            let validators = validators.collect();
            Ok(ValidatorSet { height, validators })
        }
        .boxed()
    }

    /// The validators take turns.
    fn leader(&self) -> BoxFuture<'_, Result<Leader, RpcError>> {
        async {
            let ValidatorSet { height, validators } = self.validators(None).await?;
            let turn = validators.get(usize::try_from(height).unwrap_or(0) % validators.len().max(1));
            let address = turn.ok_or_else(|| refused("there are no validators"))?.address.clone();
            let round = 0;
            Ok(Leader { height, round, address })
        }
        .boxed()
    }

    /// Accepts any transaction into the next block.
    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<String, RpcError>> {
        async move {
            if self.is_syncing(*self.served(Request::SendTx).await?.end()) {
                return Err(refused("endpoint is closed while node is catching up"));
            }
            let hash = hex::encode_upper(Sha256::digest(bytes));
            let next = self.memory.lock().height + 1;
            let next = next + u64::from(self.is_skipped(next));
            let mut world = self.memory.lock();
            if world.has(self.index, NodeDefect::RejectsTxs) {
                return Err(refused("insufficient funds"));
            }
            if !world.has(self.index, NodeDefect::WithholdsTxs) && world.txs.insert(hash.clone(), next).is_none() {
                world.change_power(bytes);
                if let Some((key, value)) = String::from_utf8_lossy(bytes).split_once('=') {
                    world.writes.insert(key.to_owned(), (value.to_owned(), next));
                }
            }
            Ok(hash)
        }
        .boxed()
    }

    fn block_txs(&self, height: u64) -> BoxFuture<'_, Result<BlockTxs, RpcError>> {
        async move {
            if self.memory.lock().has(self.index, NodeDefect::ListsNoTxs) {
                return Err(RpcError::unsupported("block_txs"));
            }
            if self.height().await? < height || !self.has_block(height) {
                return Err(absent(height));
            }
            let world = self.memory.lock();
            let repeats = world.has(self.index, NodeDefect::ListsTxsTwice);
            let txs = world
                .txs
                .iter()
                .filter(|(_, at)| **at == height || repeats && **at + 1 == height)
                .filter(|_| !world.has(self.index, NodeDefect::LosesTxs))
                .map(|(hash, _)| hash.clone())
                .collect();
            Ok(BlockTxs {
                txs,
                ..BlockTxs::default()
            })
        }
        .boxed()
    }

    fn set_validator<'a>(&'a self, id: &'a str, power: u64) -> BoxFuture<'a, Result<String, RpcError>> {
        async move {
            if self.memory.lock().keys.is_empty() {
                return Err(rpc_failure(RpcFailure::NotSent, "the double has no validator keys"));
            }
            self.send_tx(format!("val=ed25519!{id}!{power}").as_bytes()).await
        }
        .boxed()
    }

    fn tx<'a>(&'a self, hash: &'a str) -> BoxFuture<'a, Result<Option<Committed>, RpcError>> {
        async move {
            let height = *self.served(Request::Tx).await?.end();
            let world = self.memory.lock();
            let forgotten = world.has(self.index, NodeDefect::LosesTxs);
            let known = world.txs.get(hash).filter(|at| **at <= height && !forgotten);
            let known = known.filter(|at| {
                let expires = |defect| matches!(defect, NodeDefect::IndexExpires(kept) if height - **at > kept);
                !world.defects(self.index).any(expires)
            });
            let fails = world.has(self.index, NodeDefect::FailsTxs);
            Ok(known.map(|at| Committed {
                height: *at,
                code: fails.into(),
                confirmations: height - at,
                log: if fails { "no funds" } else { "" }.to_owned(),
            }))
        }
        .boxed()
    }

    fn read_key<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<String, RpcError>> {
        async move {
            let height = *self.served(Request::ReadKey).await?.end();
            let world = self.memory.lock();
            let is_readable = |at: u64| {
                world.defects(self.index).all(|defect| match defect {
                    NodeDefect::ExecutesLate(blocks) => at + blocks <= height,
                    NodeDefect::LosesWrites(last) => at > last,
                    _ => true,
                })
            };
            let write = world
                .writes
                .get(key)
                .filter(|(_, at)| *at <= height && is_readable(*at));
            Ok(write.map(|(value, _)| value.clone()).unwrap_or_default())
        }
        .boxed()
    }

    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        Some(self)
    }
}

impl Misbehavior for Rpc {
    /// Applies a misbehavior. Those that only consensus would notice have no effect.
    fn misbehave<'a>(&'a self, command: &'a str) -> BoxFuture<'a, Result<(), RpcError>> {
        async move {
            self.height().await?;
            let mut world = self.memory.lock();
            if let Tamper::OpenPortForwardLate(left @ 1..) = &mut world.tamper {
                *left -= 1;
                return Err(rpc_failure(RpcFailure::Opening, "not open yet"));
            }
            let (command, from) = command.split_once('@').unwrap_or((command, ""));
            let from = from.parse().unwrap_or(world.height + 1);
            let (name, value) = command.split_once('=').unwrap_or((command, ""));
            let node = &mut world.nodes[self.index];
            match name {
                "wrong-hash" => node.misbehaviors.push(NodeDefect::Hashes(from)),
                "app-hash" => node.misbehaviors.push(NodeDefect::States(from)),
                "height-regression" => node
                    .misbehaviors
                    .push(NodeDefect::HeightRegression(value.parse().unwrap_or(3))),
                "hang" => node.misbehaviors.push(NodeDefect::Hangs),
                "freeze" | "lag" => node.misbehaviors.push(NodeDefect::Stalls),
                "forget-txs" => node.misbehaviors.push(NodeDefect::LosesTxs),
                "crash" => node.exit(&self.memory.events, Some(13), false),
                "stall-as-proposer" | "delay-votes" | "bad-block" | "slow-disk" => {}
                _ => return Err(refused("the double does not support this misbehavior")),
            }
            Ok(())
        }
        .boxed()
    }

    fn behave(&self) -> BoxFuture<'_, Result<(), RpcError>> {
        async {
            self.height().await?;
            self.memory.lock().nodes[self.index].misbehaviors.clear();
            Ok(())
        }
        .boxed()
    }
}
