//! The RPC of a node of [`Replicas`](super::Replicas). It answers as trialnet's client for a chain definition does,
//! and has the results of each block, like the built-in clients.

use futures::FutureExt as _;
use sha2::{Digest as _, Sha256};
use trialnet_model::record::Header;
use trialnet_model::series::BuiltinSeries;
use trialnet_rpc::{
    BlockTxs, Committed, Leader, MAX_HEADERS, Misbehavior, NodeClient, Participants, Peers, RpcError, RpcFuture,
    Status, ValidatorSet,
};

use super::lookup::query_client;
use super::quirk::Quirk;
use super::reads::Reader;
use crate::rpc::Rpc;
use crate::world::World;

pub(crate) struct ReplicaClient {
    /// Answers what does not depend on the blocks, and decides whether the node responds.
    process: Rpc,
    /// Looks up transactions on a chain that reports a finalized height.
    queries: Option<trialnet_rpc::Rpc>,
}

impl World {
    pub(super) fn reader(&self, node: usize) -> Reader<'_> {
        self.replicas.as_ref().expect("the chain has replicas").reader(node)
    }
}

impl ReplicaClient {
    pub(crate) fn new(process: Rpc) -> Self {
        let reports_finalized = process.memory.plan().network.reports_finalized();
        let queries = reports_finalized.then(|| query_client(process.memory.clone(), process.index));
        Self { process, queries }
    }

    /// Waits until the node responds, and returns what `read` reads then.
    async fn read<T>(&self, read: impl FnOnce(&Reader<'_>) -> T) -> Result<T, RpcError> {
        let Rpc { memory, index, .. } = &self.process;
        self.process.height().await?;
        let hangs = memory.lock().reader(*index).has(Quirk::Hangs);
        if hangs {
            return self.process.connection.with_timeout(std::future::pending()).await;
        }
        Ok(read(&memory.lock().reader(*index)))
    }

    /// Returns the version that the node reports, given whether it has fallen back to its first one.
    fn reported_version(&self, has_fallen_back: bool) -> String {
        let world = self.process.memory.lock();
        let name = if has_fallen_back {
            &world.plan.network.nodes[self.process.index].version
        } else {
            &world.nodes[self.process.index].version
        };
        let known = world.plan.versions.get(name);
        let reported = known.and_then(|version| version.reported_version.as_ref());
        reported.unwrap_or(name).clone()
    }
}

fn read_headers(node: &Reader<'_>, from: u64, to: u64) -> Result<Vec<Header>, RpcError> {
    let mut headers = Vec::new();
    for height in from.max(to.saturating_sub(MAX_HEADERS - 1))..=to {
        match node.header(height) {
            Ok(Some(header)) => headers.push(header),
            Err(error) if headers.is_empty() => return Err(error),
            Ok(None) | Err(_) => break,
        }
    }
    Ok(headers)
}

impl NodeClient for ReplicaClient {
    fn status(&self) -> RpcFuture<'_, Status> {
        async {
            let has_fallen_back = self.read(|node| node.has_fallen_back()).await?;
            let version = self.reported_version(has_fallen_back);
            let world = self.process.memory.lock();
            let node = world.reader(self.process.index);
            let is_builtin = world.plan.network.queries().is_none();
            Ok(Status {
                height: node.height(),
                finalized: node.finalized(),
                hash: if is_builtin {
                    node.hash(node.height())
                } else {
                    String::new()
                },
                earliest: node.height().min(1),
                catching_up: node.is_syncing(),
                version,
                ..Status::default()
            })
        }
        .boxed()
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        async move { self.read(|node| read_headers(node, from, to)).await? }.boxed()
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        async move { self.read(|node| node.state(height)).await?.map(Some) }.boxed()
    }

    fn shows(&self, series: BuiltinSeries) -> bool {
        let plan = self.process.memory.plan();
        let has_signers = plan.network.queries().is_none_or(|queries| queries.signers.is_some());
        series == BuiltinSeries::Signed && has_signers
    }

    fn participants(&self, height: u64) -> RpcFuture<'_, Participants> {
        async move {
            let signers = self.read(|node| node.signers(height)).await??;
            let world = self.process.memory.lock();
            Ok(Participants {
                signers: signers.iter().map(|node| world.keys[*node].1.clone()).collect(),
                ..Participants::default()
            })
        }
        .boxed()
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        async {
            if self.read(|node| node.has(Quirk::HasNoPeers)).await? {
                let names = Vec::new();
                return Ok(Peers { count: 0, names });
            }
            self.process.peers().await
        }
        .boxed()
    }

    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        async move {
            self.read(|_| ()).await?;
            self.process.validators(height).await
        }
        .boxed()
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        async { Err(RpcError::unsupported("leader")) }.boxed()
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        async move {
            self.read(|_| ()).await?;
            let hash = hex::encode_upper(&Sha256::digest(bytes)[..8]);
            let mut world = self.process.memory.lock();
            let names = world.peers(self.process.index);
            let peers: Vec<usize> = names.iter().filter_map(|name| world.plan.node_index(name)).collect();
            if let Some(replicas) = &mut world.replicas {
                replicas.accept(self.process.index, &peers, &hash, &String::from_utf8_lossy(bytes));
            }
            Ok(hash)
        }
        .boxed()
    }

    fn block_txs(&self, height: u64) -> RpcFuture<'_, BlockTxs> {
        async move { self.read(|node| node.block_txs(height)).await? }.boxed()
    }

    fn tx_results<'a>(&'a self, height: u64, block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        self.read(move |node| vec![!node.fails_txs(height); block.txs.len()])
            .boxed()
    }

    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        async move {
            let found = self.read(|node| node.tx(hash)).await?;
            match &self.queries {
                Some(queries) if found.is_some() => queries.tx(hash).await,
                _ => Ok(found),
            }
        }
        .boxed()
    }

    fn read_key<'a>(&'a self, key: &'a str) -> RpcFuture<'a, String> {
        self.read(move |node| node.value(key)).boxed()
    }

    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        Some(&self.process)
    }
}
