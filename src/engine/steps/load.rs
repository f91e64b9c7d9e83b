//! Sends a load: transactions at a constant rate, or at one that rises in stages.
//!
//! The load is open-loop. Each transaction is due at a time that does not depend on the nodes' responses, and its
//! latency counts from that time. The transactions are divided among [`SENDERS`] senders. Each has its own account and
//! node, so a node that does not respond delays only its own share.

mod blocks;
mod follow_up;

use std::future::poll_fn;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use trialnet_chain::{RPC, SENDERS, Transactions};
use trialnet_judge::Judge;
use trialnet_model::error::InfraError;
use trialnet_model::record::load::LoadCounts;
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::sync::lock;
use trialnet_model::{Load, LoadStage, Ms};
use trialnet_rpc::{MAX_BATCH, Rpc, RpcError};
use trialnet_tasks::join_all;

use self::blocks::{Uncommitted, start_counting_commits};
use self::follow_up::StartedLoad;
use super::workload::CheckedLoad;
use crate::clients;
use crate::follow::debts::wait_for_commits;
use crate::follow::load_txs::LoadSample;
use crate::network::{Network, RPC_TIMEOUT};
use crate::steps::inputs::send_generated_load;
use crate::tx_results::{is_malformed, report_if_malformed};

/// How late a transaction may be sent. A later one is skipped, so that a slow period is not followed by a flood.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// The number of requests per second above which transactions are sent in batches.
const MAX_UNBATCHED_RATE: f64 = 100.0;
/// The interval at which the counts are recorded.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);

/// A load in progress.
struct Generator<'a> {
    network: &'a Arc<Network>,
    /// Ends the load, even before its duration is over.
    steps_done: &'a CancellationToken,
    transactions: &'static dyn Transactions,
    load: &'a Load,
    /// The RPC client of each sender.
    senders: Vec<Rpc>,
    start: Instant,
    /// The time from which no transaction is due; set when that time is reached.
    end: OnceLock<Instant>,
    /// Cancelled once `end` is set.
    ended: CancellationToken,
    counts: Mutex<LoadCounts>,
    uncommitted: Arc<Uncommitted>,
    started: Arc<StartedLoad>,
}

/// Sends the loads of a network.
#[derive(Default)]
pub(crate) struct Loads {
    /// The plain loads that have started.
    plain: Mutex<Vec<Arc<StartedLoad>>>,
    /// The checked loads that have started and are not audited yet.
    checked: Mutex<Vec<Arc<CheckedLoad>>>,
    /// Cancelled by [`Self::end_all`].
    steps_done: CancellationToken,
}

impl Loads {
    /// Ends the load that has no duration, and the background loads that were sent to the run. Call this when the chaos
    /// schedule and all other steps have finished.
    pub(super) fn end_all(&self) {
        self.steps_done.cancel();
    }

    /// Runs a load step, until its duration is over or [`Self::end_all`] is called.
    pub(super) async fn run(&self, network: &Arc<Network>, load: &Load) {
        if load.generation.is_some() {
            return Box::pin(send_generated_load(network, load, &self.steps_done)).await;
        }
        if load.checked
            && let Some(workload) = network.chain.workload(&network.plan.network)
        {
            let checked = Arc::new(CheckedLoad::new(network, load, workload).await);
            lock(&self.checked).push(Arc::clone(&checked));
            return Box::pin(checked.run(&self.steps_done)).await;
        }
        let Some(transactions) = network.chain.capabilities().transactions else {
            return;
        };
        let senders = match Box::pin(connect_senders(network, load)).await {
            Ok(senders) => senders,
            Err(error) => return network.engine.record(error),
        };
        let uncommitted = start_counting_commits(network, &load.id).await;
        let sample = LoadSample::new(&network.plan, load, uncommitted.first_inclusion.clone());
        let generator = Generator {
            network,
            steps_done: &self.steps_done,
            transactions,
            load,
            senders,
            start: Instant::now(),
            end: OnceLock::new(),
            ended: CancellationToken::new(),
            counts: Mutex::default(),
            started: Arc::new(StartedLoad::new(network, load, sample)),
            uncommitted,
        };
        lock(&self.plain).push(Arc::clone(&generator.started));
        let record_periodically = async {
            while network.over.run_until_cancelled(sleep(RECORD_INTERVAL)).await.is_some() {
                generator.record_counts();
            }
        };
        tokio::select! {
            biased;
            () = record_periodically => {}
            _ = futures::future::join(generator.wait_for_end(), generator.run_senders()) => {}
        }
        generator.record_counts();
        generator.uncommitted.close();
    }

    /// Reads the effects of each checked load from every node, unless that has been done.
    pub(crate) async fn audit_checked(&self) {
        let loads = std::mem::take(&mut *lock(&self.checked));
        for load in loads {
            Box::pin(load.audit()).await;
        }
    }

    /// Waits up to `timeout` until each load has seen one of its transactions committed, or has stopped looking.
    pub(crate) async fn wait_for_first_commits(&self, timeout: Ms) {
        let loads = lock(&self.plain).clone();
        let known = async {
            for load in loads {
                load.sample.wait_for_first_commit().await;
            }
        };
        let _known = tokio::time::timeout(timeout.duration(), known).await;
    }

    /// Waits until the judge can decide each tracked transaction of the steps and loads. Call this once the network has
    /// recovered.
    pub(crate) async fn settle_debts(&self, network: &Network) {
        wait_for_commits(network).await;
        let loads = lock(&self.plain).clone();
        join_all(loads.iter().map(|load| load.follow_up())).await;
        let loads = lock(&self.checked).clone();
        join_all(loads.iter().map(|load| load.follow_up())).await;
        wait_for_commits(network).await;
    }
}

/// Returns the RPC client of each sender. Through a Service, each has its own connection, which keeps it with the node
/// that knows its account's last transaction.
async fn connect_senders(network: &Network, load: &Load) -> Result<Vec<Rpc>, InfraError> {
    let Some(service) = &load.service else {
        let nodes = load.nodes.iter().cycle().take(SENDERS as usize);
        return Ok(nodes.map(|node| network.rpc[node].clone()).collect());
    };
    let endpoint = clients::connect(network, service, RPC).await?;
    let factory = trialnet_chain::client_factory(network.chain, network.plan.network.queries().cloned());
    let senders = (0..SENDERS).map(|_| network.http.node(endpoint.clone(), factory.clone(), RPC_TIMEOUT));
    Ok(senders.collect())
}

/// Waits until the `planned` end of a load, if it has one, or until `steps_done` is cancelled.
pub(crate) async fn wait_for_load_end(planned: Option<Instant>, steps_done: &CancellationToken) {
    match planned {
        Some(end) => drop(steps_done.run_until_cancelled(sleep_until(end)).await),
        None => steps_done.cancelled().await,
    }
}

/// Returns how long after the load's start the transaction at this position in a stage is due; `None` if the stage has
/// no such transaction.
fn due_offset(stage: LoadStage, position: u64) -> Option<Duration> {
    let in_stage = Duration::try_from_secs_f64(position as f64 / stage.rate).ok()?;
    let offset = stage.from.duration().checked_add(in_stage)?;
    (offset < stage.to.duration()).then_some(offset)
}

impl Generator<'_> {
    async fn wait_for_end(&self) {
        let planned = self.load.duration.map(|duration| self.start + duration.duration());
        tokio::select! {
            () = wait_for_load_end(planned, self.steps_done) => {}
            () = self.wait_for_limit(), if !self.load.ramp.is_empty() => {}
        }
        let now = Instant::now();
        self.end.get_or_init(|| planned.map_or(now, |planned| planned.min(now)));
        self.ended.cancel();
    }

    /// Resolves when the chain has not kept up with a stage of the ramp. The next stage has then begun, because the
    /// judge needs the last blocks of a stage to decide it.
    async fn wait_for_limit(&self) {
        loop {
            sleep(RECORD_INTERVAL).await;
            let id = self.load.id.clone();
            if self.network.engine.query(move |judge| judge.has_found_limit(&id)).await {
                return;
            }
        }
    }

    /// Runs all senders in the current task, which leaves a thread to the observer, and measures the task's busy time.
    async fn run_senders(&self) {
        let mut senders = std::pin::pin!(join_all((0..SENDERS).map(|sender| self.run_sender(sender))));
        let mut busy = Duration::ZERO;
        poll_fn(|context| {
            let begun = Instant::now();
            let result = senders.as_mut().poll(context);
            busy += begun.elapsed();
            lock(&self.counts).busy = Ms::from(busy);
            result
        })
        .await;
    }

    /// Sends every [`SENDERS`]th batch, one at a time, so that the node gets the account's transactions in order.
    async fn run_sender(&self, sender: u64) {
        let Self { network, load, .. } = self;
        let target = sender as usize % load.nodes.len();
        let rpc = &self.senders[sender as usize];
        for stage in load.stages() {
            let size = ((stage.rate / MAX_UNBATCHED_RATE).ceil() as usize).clamp(1, MAX_BATCH);
            let own_turns = (sender..).step_by(SENDERS as usize);
            for offset in own_turns.map_while(|batch| due_offset(stage, batch * size as u64)) {
                let Some(due) = self.wait_until_due(offset).await else {
                    return;
                };
                if due.elapsed() > MAX_DELAY {
                    continue;
                }
                let numbers = self.started.take_numbers(sender, size);
                lock(&self.counts).sent += size as u64;
                let _in_flight = self.uncommitted.begin_request(sender).await;
                for result in self.transactions.send_load(&network.plan, load, rpc, &numbers).await {
                    if let Err(error) = &result {
                        self.report_if_malformed(target, error).await;
                    }
                    self.on_response(target, due, result);
                }
            }
        }
    }

    /// A node that syncs checks a transaction against an old state, or none, and may reject a valid one as malformed.
    async fn report_if_malformed(&self, target: usize, error: &RpcError) {
        let Self { network, load, .. } = self;
        let (_, reason) = error.to_failure();
        let nodes = match load.service {
            Some(_) => network.rpc.keys().cloned().collect(),
            None => vec![load.nodes[target].clone()],
        };
        let is_in_sync = move |judge: &Judge| nodes.iter().all(|node| judge.view().is_in_sync(node));
        if is_malformed(network, &reason) && network.engine.query(is_in_sync).await {
            report_if_malformed(network, &load.id, &reason);
        }
    }

    /// Waits until `offset` after the load's start, and returns that time; `None` if the load ends first.
    async fn wait_until_due(&self, offset: Duration) -> Option<Instant> {
        let due = self.start.checked_add(offset)?;
        self.ended.run_until_cancelled(sleep_until(due)).await;
        self.end.get().is_none_or(|end| due < *end).then_some(due)
    }

    fn on_response(&self, target: usize, due: Instant, result: Result<String, RpcError>) {
        let mut counts = lock(&self.counts);
        match result {
            Ok(hash) => {
                counts.accepted += 1;
                self.uncommitted.insert(&hash, due);
                self.started.sample.track_if_sampled(self.network, target, hash, due);
            }
            Err(error) => {
                let (cause, reason) = error.to_failure();
                match cause {
                    _ if cause.is_infrastructure() => counts.undelivered += 1,
                    RpcFailure::Timeout => counts.timed_out += 1,
                    _ => counts.refused += 1,
                }
                counts.error = Some(match &self.load.service {
                    Some(service) => format!("{service}: {reason}"),
                    None => format!("{}: {reason}", self.load.nodes[target]),
                });
            }
        }
    }

    fn record_counts(&self) {
        let mut current = lock(&self.counts);
        let id = self.load.id.clone();
        let counts = current.clone();
        current.error = None;
        self.network.engine.record(Record::Load { id, counts });
    }
}
