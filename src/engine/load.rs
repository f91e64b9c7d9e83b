//! Transactions: one that is followed to its commit, and many at a rate; and what all balances come to.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use trialnet_chain::rpc::{Committed, Rpc, RpcError};
use trialnet_chain::{Balances, ChainAdapter, SENDERS, tx_bytes};
use trialnet_model::record::{BalancesTold, Record, TxEvent};
use trialnet_model::{Expect, Load, Ms, NodeName, Plan, Tx, TxBody, What, effects};

use super::steps::Network;
use super::{Desk, Message, lock};

/// How often a transaction that is not committed everywhere is asked for.
const ASK: Ms = Ms(100);
/// How often one that is committed everywhere is asked for again.
const ASK_AGAIN: Ms = Ms::secs(2);
/// How long a load may take beyond its time, to send what this machine was too slow for: no longer than steps take by themselves.
const CATCH_UP: Ms = Ms::secs(2);
/// Requests of a load that may be under way at once; more would measure trialnet.
const IN_FLIGHT: usize = 64;
const _: () = assert!(IN_FLIGHT as u64 == SENDERS, "each under way has a place of its own");

/// So many transactions of a load in a second are followed to their commit, and so many at a time: to ask for all would be more than to send them.
const FOLLOWED: (f64, u16) = (2.0, 256);
/// For so long each of them, and until the first of its load is committed; then the next has its place.
const FOLLOW: Ms = Ms::secs(60);

/// The transactions of a load that are followed.
#[derive(Clone)]
pub(super) struct Following {
    /// Each holds one.
    places: Arc<Semaphore>,
    /// Cancelled when the first is committed.
    proven: CancellationToken,
}

/// Why a transaction is not on its way.
#[derive(Debug)]
pub(super) enum Untaken {
    /// The node said that it does not take it.
    Refused(String),
    /// The node was not heard: nobody knows whether it has it.
    Unheard(String),
}

impl Network {
    /// Sends a transaction; follows it on every node from then on.
    pub(super) async fn tx(&self, tx: &Tx) -> Result<(), Untaken> {
        let rpc = self
            .rpc
            .get(&tx.node)
            .ok_or_else(|| Untaken::Unheard(format!("{} has no RPC address", tx.node)))?;
        let version = self.version_of(&tx.node);
        let bytes = tx_bytes(self.adapter, &self.plan, &lock(&self.keys), tx, &version)
            .map_err(|error| Untaken::Refused(error.to_string()))?;
        if let TxBody::Power { validator, power } = &tx.body {
            self.confirmed(validator).await.map_err(Untaken::Refused)?;
            if *power == 0 {
                self.can_go(rpc, validator).await.map_err(Untaken::Refused)?;
            }
        }
        let record = |event| {
            self.desk.record(Record::Tx {
                id: tx.id.clone(),
                event,
            })
        };
        match rpc.send_tx(&bytes).await {
            Ok(hash) => {
                if let TxBody::Power { validator, power } = &tx.body {
                    lock(&self.unconfirmed).insert(validator.clone(), *power);
                }
                record(TxEvent::Accepted {
                    node: tx.node.clone(),
                    hash: hash.clone(),
                });
                let nodes = self.rpc.iter().map(|(node, rpc)| (node.clone(), rpc.clone())).collect();
                let following = follow(
                    tx.id.clone(),
                    hash,
                    nodes,
                    effects::depth(&self.plan),
                    self.desk.clone(),
                );
                let over = self.over.clone();
                tokio::spawn(async move { over.run_until_cancelled(following).await });
                Ok(())
            }
            Err(error @ RpcError::Silent { .. }) => Err(Untaken::Unheard(error.to_string())),
            Err(error) => {
                record(TxEvent::Refused {
                    node: tx.node.clone(),
                    why: error.to_string(),
                });
                Err(Untaken::Refused(error.to_string()))
            }
        }
    }

    /// Asks the nodes for what an expectation has to know and nobody observes: a transaction of before their last start, and all balances, after the last block that counts as final when it begins. Each node is
    /// asked until it says them. Does not end by itself, since the judge has the answer.
    pub(super) async fn told(&self, step: usize, expect: &Expect) -> Infallible {
        if matches!(expect.what, What::Balances) {
            let depth = effects::depth(&self.plan);
            // In the genesis nothing has happened yet.
            self.desk.ask(|reply| Message::Height(depth + 1, reply)).await;
            let highest = self.desk.ask(Message::Missing).await.quorum_height;
            let height = highest.saturating_sub(depth);
            let nodes = self.rpc.iter();
            join_all(nodes.map(|(node, rpc)| self.balances(step, node, rpc, (height, depth)))).await;
        }
        if let What::Tx { of } = &expect.what {
            join_all(self.rpc.iter().map(|(node, rpc)| self.ask_anew(of, node, rpc))).await;
        }
        std::future::pending().await
    }

    /// Asks a node for a transaction whenever its last word of it is older than its last start. That it has lost it is for [`follow`] to say.
    async fn ask_anew(&self, id: &str, node: &NodeName, rpc: &Rpc) -> Infallible {
        loop {
            let stale = |reply| Message::StaleTx(id.to_owned(), node.clone(), reply);
            if let Some(hash) = self.desk.ask(stale).await
                && let Ok(Some(Committed { height, code, above })) = rpc.tx(&hash).await
                && above >= effects::depth(&self.plan)
            {
                let (id, node) = (id.to_owned(), node.clone());
                let event = TxEvent::Committed { node, height, code };
                self.desk.record(Record::Tx { id, event });
            }
            tokio::time::sleep(ASK.duration()).await;
        }
    }

    async fn balances(&self, step: usize, node: &NodeName, rpc: &Rpc, (height, depth): (u64, u64)) {
        let mut last = None;
        loop {
            let told = match final_balances(self.adapter, &self.plan, rpc, height, depth).await {
                Ok(Balances { sum, supply }) => BalancesTold::Known {
                    sum: sum.to_string(),
                    supply: supply.to_string(),
                },
                Err(error) => BalancesTold::Unknown { why: error.to_string() },
            };
            let known = matches!(told, BalancesTold::Known { .. });
            if last.as_ref() != Some(&told) {
                last = Some(told.clone());
                self.desk.record(Record::Balances {
                    step,
                    node: node.clone(),
                    height,
                    told,
                });
            }
            if known {
                return;
            }
            tokio::time::sleep(ASK.duration()).await;
        }
    }

    /// Sends transactions at the rate, for the time and at most [`CATCH_UP`] more, or until everything else is over.
    pub(super) async fn load(&self, load: &Load) {
        let mut tick = tokio::time::interval(interval(load.rate));
        tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut end = load.lasts.map(|lasts| Instant::now() + lasts.duration());
        let mut counts = Counts::default();
        let mut sending = JoinSet::new();
        let following = Following {
            places: Arc::new(Semaphore::new(FOLLOWED.1.into())),
            proven: CancellationToken::new(),
        };
        lock(&self.loads).push(following.clone());
        let mut told = Instant::now();
        let targets: Vec<Rpc> = load
            .nodes
            .iter()
            .filter_map(|node| self.rpc.get(node))
            .cloned()
            .collect();
        let mut turns = Turns::new(load.rate, targets.len());
        while !targets.is_empty() && self.is_due(&mut tick, &mut end).await {
            while sending.len() >= IN_FLIGHT {
                counts.add(sending.join_next().await);
            }
            while let Some(done) = sending.try_join_next() {
                counts.add(Some(done));
            }
            let n = counts.sent;
            let (target, followed) = turns.of(n);
            let rpc = targets[target].clone();
            let (plan, of) = (Arc::clone(&self.plan), load.clone());
            let Following { places, proven } = following.clone();
            let (adapter, desk, over) = (self.adapter, self.desk.clone(), self.over.clone());
            counts.sent += 1;
            sending.spawn(async move {
                let begun = Instant::now();
                let sent = adapter.send_load(&plan, &of, &rpc, n).await;
                let place = places.try_acquire_owned().ok().filter(|_| followed);
                if let (Ok(hash), Some(place)) = (&sent, place) {
                    let seen = committed(
                        of.id,
                        hash.clone(),
                        rpc,
                        effects::depth(&plan),
                        (begun, place),
                        proven,
                        desk,
                    );
                    // The load does not wait for it.
                    tokio::spawn(async move { over.run_until_cancelled(seen).await });
                }
                sent.is_ok()
            });
            if told.elapsed() >= Ms::secs(1).duration() {
                told = Instant::now();
                self.desk.record(counts.record(&load.id));
            }
        }
        while let Some(done) = sending.join_next().await {
            counts.add(Some(done));
        }
        self.desk.record(counts.record(&load.id));
    }
}

impl Network {
    /// Waits until of each load a transaction is committed, or none is followed any more. What is missing after the limit is the judge's to say.
    pub(super) async fn loads_known(&self, limit: Ms) {
        let loads = lock(&self.loads).clone();
        let known = async {
            for Following { places, proven } in loads {
                drop(proven.run_until_cancelled(places.acquire_many(FOLLOWED.1.into())).await);
            }
        };
        let _known = tokio::time::timeout(limit.duration(), known).await;
    }

    /// Waits until the next transaction of a load is due; `false`: the load is over by then. What is due before the end is sent, also where this machine was too
    /// slow to do it in time.
    async fn is_due(&self, tick: &mut Interval, end: &mut Option<Instant>) -> bool {
        if end.is_none() && self.played.run_until_cancelled(tick.tick()).await.is_some() {
            return true;
        }
        let end = *end.get_or_insert_with(Instant::now);
        // What is overdue comes at once.
        let due = tokio::time::timeout_at(end, tick.tick());
        let due = self.over.run_until_cancelled(due).await;
        due.is_some_and(|due| due.is_ok_and(|due| due < end)) && Instant::now() < end + CATCH_UP.duration()
    }
}

/// What a node says of all balances after a block that it does not replace any more.
async fn final_balances(
    adapter: &dyn ChainAdapter,
    plan: &Plan,
    rpc: &Rpc,
    height: u64,
    depth: u64,
) -> Result<Balances, RpcError> {
    if rpc.status().await?.height < height + depth {
        return Err(RpcError::Refused {
            code: 0,
            words: format!("it may still replace the block {height}"),
        });
    }
    adapter.balances(plan, rpc, height).await
}

/// Which node gets each transaction of a load, and which of them are followed: the same share of each node's, and evenly whatever the chain does,
/// so that a stall shows in what it makes slow.
struct Turns {
    /// One in so many is followed.
    every: usize,
    /// By node: after how many more it is.
    until: Vec<usize>,
}

impl Turns {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate has a limit, and is not negative"
    )]
    fn new(rate: f64, nodes: usize) -> Self {
        let every = ((rate / FOLLOWED.0).ceil() as usize).max(1);
        let until = (0..nodes).map(|node| node * every / nodes).collect();
        Self { every, until }
    }

    /// The node of the `n`th transaction, and whether that is followed.
    fn of(&mut self, n: u64) -> (usize, bool) {
        // Whoever sends keeps to one node, which then knows what it has sent.
        let node = usize::try_from(n % SENDERS).unwrap_or(0) % self.until.len();
        let left = self.until[node].checked_sub(1);
        self.until[node] = left.unwrap_or(self.every - 1);
        (node, left.is_none())
    }
}

/// The time between two transactions.
fn interval(rate: f64) -> std::time::Duration {
    // No run lasts a year, and a longer interval could overflow the clock.
    std::time::Duration::try_from_secs_f64((1.0 / rate).min(365.0 * 86_400.0)).unwrap_or(Ms::secs(1).duration())
}

/// What became of the transactions of a load.
#[derive(Default)]
struct Counts {
    sent: u64,
    accepted: u64,
    refused: u64,
}

impl Counts {
    fn add(&mut self, done: Option<Result<bool, tokio::task::JoinError>>) {
        match done {
            Some(Ok(true)) => self.accepted += 1,
            Some(_) => self.refused += 1,
            None => {}
        }
    }

    fn record(&self, id: &str) -> Record {
        let Self {
            sent,
            accepted,
            refused,
        } = *self;
        Record::Load {
            id: id.to_owned(),
            sent,
            accepted,
            refused,
        }
    }
}

/// Asks the node that took a transaction of a load for it until it is committed for good, and says how long that took.
async fn committed(
    id: String,
    hash: String,
    rpc: Rpc,
    depth: u64,
    (begun, _place): (Instant, OwnedSemaphorePermit),
    proven: CancellationToken,
    desk: Desk,
) {
    let mut counted = false;
    // A load may be sent into a halt of any length.
    while begun.elapsed() < FOLLOW.duration() || counted && !proven.is_cancelled() {
        let answer = rpc.tx(&hash).await;
        // On a node that keeps no index of transactions none can be followed.
        if answer.is_ok() && !counted {
            counted = true;
            desk.record(Record::Followed { id: id.clone() });
        }
        if let Ok(Some(Committed { above, code, .. })) = answer
            && above >= depth
        {
            // One that the chain took and that failed has done nothing.
            if code != 0 {
                return;
            }
            let after = Ms::from(begun.elapsed());
            desk.record(Record::Committed { id, after });
            return proven.cancel();
        }
        // A tenth is close enough, and a chain that stands still is not asked for all of them again and again.
        tokio::time::sleep(ASK.duration().max(begun.elapsed() / 10)).await;
    }
}

/// Asks every node for a transaction until it is committed there for good, and then again and again whether it still is.
async fn follow(id: String, hash: String, nodes: Vec<(NodeName, Rpc)>, depth: u64, desk: Desk) {
    let mut committed: BTreeSet<NodeName> = BTreeSet::new();
    let hash: Arc<str> = hash.into();
    loop {
        let mut asking = JoinSet::new();
        for (node, rpc) in &nodes {
            let (node, rpc, hash) = (node.clone(), rpc.clone(), Arc::clone(&hash));
            asking.spawn(async move { (node, rpc.tx(&hash).await) });
        }
        while let Some(answer) = asking.join_next().await {
            let Ok((node, Ok(found))) = answer else { continue };
            let record = |event| desk.record(Record::Tx { id: id.clone(), event });
            match found {
                // Its block may still be replaced.
                Some(Committed { above, .. }) if above < depth => {}
                Some(Committed { height, code, above: _ }) if committed.insert(node.clone()) => {
                    record(TxEvent::Committed { node, height, code });
                }
                // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
                None if committed.remove(&node) => record(TxEvent::Lost { node }),
                _ => {}
            }
        }
        let wait = if committed.len() == nodes.len() { ASK_AGAIN } else { ASK };
        tokio::time::sleep(wait.duration()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_each_node_transactions_are_followed() {
        for (rate, nodes) in [
            (2_u32, 4),
            (8, 4),
            (20, 4),
            (30, 4),
            (40, 4),
            (126, 2),
            (12, 3),
            (100, 1),
        ] {
            let mut turns = Turns::new(rate.into(), nodes);
            let mut followed = vec![0; nodes];
            for n in 0..u64::from(rate) * 10 {
                let (node, follows) = turns.of(n);
                followed[node] += usize::from(follows);
            }
            // Two a second, for ten seconds.
            let even = |count: &usize| count.abs_diff(20 / nodes) <= 1;
            assert!(followed.iter().all(even), "{rate} a second: {followed:?}");
        }
    }
}
