//! The end of a run: the closing audit, the shutdown of the nodes, and the diagnosis of a failure.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};
use trialnet_judge::Judge;
use trialnet_model::record::{AuditRequest, Phase, Record};
use trialnet_model::{Ms, NodeName, StopLimits};
use trialnet_observer::find_frequent_error;
use trialnet_observer::history::Auditor;
use trialnet_tasks::join_all;

use crate::follow::debts::record_uncommitted;
use crate::follow::recheck::recheck_commits;
use crate::network::Network;
use crate::prepare::validators;
use crate::steps::Loads;

/// How many nodes the audit reads at once. Each gets one batch of requests at a time.
const CONCURRENT_NODES: usize = 32;
/// The first and the longest pause before the audit asks again for data that it could not read.
const RETRY_PAUSES: (Ms, Ms) = (Ms(20), Ms(250));
/// How long the audit of a failed run may make no progress. A node must lack a block for five seconds to have lost it.
const PATIENCE_AFTER_FAILURE: Ms = Ms::secs(7);
/// How long the record of an exit may follow the response to the request that stopped the process.
const EXIT_RECORD_TIMEOUT: Ms = Ms::secs(10);
/// How long a node of a failed run may take to report its consensus round.
const DIAGNOSIS_TIMEOUT: Ms = Ms(500);

/// Reads the blocks, application states and transactions that the judge compares at the end of a run.
pub(crate) struct ClosingAudit<'a> {
    network: &'a Network,
    loads: &'a Loads,
}

impl<'a> ClosingAudit<'a> {
    pub(crate) fn new(network: &'a Network, loads: &'a Loads) -> Self {
        Self { network, loads }
    }

    /// Reads what the judge needs to compare all nodes. The judge reports the data that is still missing afterwards.
    pub(crate) async fn run(&self) {
        self.network.engine.record(Record::Phase(Phase::Auditing));
        record_uncommitted(self.network).await;
        self.audit_blocks(self.network.plan.timeouts.settle).await;
        self.audit_transactions().await;
        let engine = &self.network.engine;
        engine.wait_for_condition(|judge| !judge.awaits_readings()).await;
    }

    /// Reads what the nodes of a run that has ended early still serve, with its faults in place.
    pub(crate) async fn run_after_failure(&self) {
        let engine = &self.network.engine;
        engine.record(Record::AuditAfterFailure);
        self.audit_blocks(PATIENCE_AFTER_FAILURE).await;
        // Separated miners need not have each other's transactions.
        if !engine.query(|judge| judge.view().may_be_separated()).await {
            self.audit_transactions().await;
        }
    }

    /// Reads headers and application states until none is missing, or until `patience` has passed without any progress.
    async fn audit_blocks(&self, patience: Ms) {
        let validators = validators(
            &self.network.plan,
            self.network.chain,
            &self.network.prepared.rendered.keys,
        );
        let record = |record| self.network.engine.record(record);
        let mut previous = Vec::new();
        let mut progressed = Instant::now();
        let mut pause = RETRY_PAUSES.0;
        loop {
            let requests = self.network.engine.query(Judge::audit_requests).await;
            if requests.is_empty() {
                return;
            }
            let current: Vec<_> = requests.iter().map(audit_progress).collect();
            if current != previous {
                previous = current;
                progressed = Instant::now();
            } else if progressed.elapsed() > patience.duration() {
                return;
            } else {
                sleep(pause.duration()).await;
                pause = (pause * 2).min(RETRY_PAUSES.1);
            }
            let mut by_node: BTreeMap<NodeName, Vec<AuditRequest>> = BTreeMap::new();
            for request in requests {
                by_node.entry(request.node.clone()).or_default().push(request);
            }
            let read = |(node, requests): (NodeName, Vec<AuditRequest>)| {
                let auditor = Auditor {
                    rpc: &self.network.rpc[&node],
                    validators: &validators,
                    clock: self.network.clock,
                    record: &record,
                };
                async move {
                    for request in requests {
                        auditor.read(&request).await;
                    }
                }
            };
            stream::iter(by_node).for_each_concurrent(CONCURRENT_NODES, read).await;
        }
    }

    /// Asks every node again for the transactions that it has reported as committed.
    pub(crate) async fn audit_transactions(&self) {
        self.loads.audit_checked().await;
        join_all(self.network.rpc.keys().map(|node| recheck_commits(self.network, node))).await;
    }
}

/// Stops the nodes with SIGTERM, and then the services that they may need, so that the judge sees their exit
/// codes and their last log lines.
pub(crate) async fn shut_down(network: &Network, limits: StopLimits) {
    stop_all(network, &network.engine.query(Judge::awaited_shutdowns).await, limits).await;
    network
        .engine
        .wait_until(EXIT_RECORD_TIMEOUT, |judge| judge.awaited_shutdowns().is_empty())
        .await;
    let mut services = Vec::new();
    for service in &network.plan.services {
        if network.logs.is_searched(&service.name) {
            services.push(service.name.clone());
        }
    }
    let running = network.engine.query(move |judge| {
        services.retain(|name| !judge.view().has_exited(name));
        services
    });
    stop_all(network, &running.await, limits).await;
}

/// Returns a value that changes when the audit of a request makes progress. It leaves out the last height, because a
/// request for a single height may follow the chain's tip forever.
fn audit_progress(request: &AuditRequest) -> (usize, Option<u64>) {
    (request.heights.len(), request.heights.iter().rev().nth(1).copied())
}

async fn stop_all(network: &Network, names: &[NodeName], limits: StopLimits) {
    let stops = names
        .iter()
        .map(|name| network.faults.injector.stopper.stop(name, None, limits));
    for error in join_all(stops).await.into_iter().filter_map(Result::err) {
        tracing::warn!("cannot stop a process: {error}");
    }
}

/// Records each node's consensus round and its most frequent recent error.
pub(crate) async fn diagnose(network: &Network) {
    join_all(network.rpc.keys().map(|node| diagnose_node(network, node))).await;
}

async fn diagnose_node(network: &Network, node: &NodeName) {
    let leader = timeout(DIAGNOSIS_TIMEOUT.duration(), network.rpc[node].leader()).await;
    let round = leader.ok().and_then(Result::ok).map(|leader| leader.round);
    let mut files = Vec::new();
    for spec in &network.prepared.rendered.nodes {
        // A node may be stuck because of a service that it requires, such as its signer.
        let service = network.plan.service(&spec.name);
        if spec.name == *node || service.is_some_and(|service| service.required_by.contains(node)) {
            for component in &spec.components {
                files.push(network.ops.nodes.log(&spec.name, &component.name));
            }
        }
    }
    network.engine.record(Record::Diagnosis {
        node: node.clone(),
        round,
        error: find_frequent_error(&files),
    });
}
