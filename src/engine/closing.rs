//! The end of a run: the closing audit, the shutdown of the nodes, and the diagnosis of a failure.

use futures::future::join_all;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};
use trialnet_chain::clock::Clock;
use trialnet_chain::history::Auditor;
use trialnet_chain::observe::find_frequent_error;
use trialnet_judge::Judge;
use trialnet_model::record::{AuditRequest, Phase, Record};
use trialnet_model::{Ms, NodeName, STOP_GRACE};

use crate::backend::ProcessOp;

use crate::network::Network;
use crate::prepare::validators;

/// How many of the audit's requests are in flight at once.
const CONCURRENT_READS: usize = 32;
/// The first and the longest pause before the audit asks again for data that it could not read.
const RETRY_PAUSES: (Ms, Ms) = (Ms(20), Ms(250));
/// How long the record of an exit may follow the response to the request that stopped the process.
const EXIT_RECORD_TIMEOUT: Ms = Ms::secs(10);
/// How long a node of a failed run may take to report its consensus round.
const DIAGNOSIS_TIMEOUT: Ms = Ms(500);

impl Network {
    /// Reads what the judge needs to compare all nodes. The judge reports the data that is still missing afterwards.
    pub(crate) async fn audit(&self, clock: Clock) {
        self.engine.record(Record::Phase(Phase::Auditing));
        self.audit_blocks(clock).await;
        self.audit_transactions().await;
        self.engine
            .wait_for(|judge| (!judge.awaits_readings()).then_some(()))
            .await;
    }

    /// Reads headers and application states until none is missing, or until `timeouts.settle` has passed without any
    /// progress.
    async fn audit_blocks(&self, clock: Clock) {
        let validators = validators(&self.plan, &self.prepared.rendered.keys);
        let record = |record| self.engine.record(record);
        let mut previous = Vec::new();
        let mut progressed = Instant::now();
        let mut pause = RETRY_PAUSES.0;
        loop {
            let requests = self.engine.query(Judge::audit_requests).await;
            if requests.is_empty() {
                return;
            }
            // A request for a single height may follow the chain's tip forever.
            let remaining =
                |request: &AuditRequest| (request.heights.len(), request.heights.iter().rev().nth(1).copied());
            let current = Vec::from_iter(requests.iter().map(remaining));
            if current != previous {
                previous = current;
                progressed = Instant::now();
            } else if progressed.elapsed() > self.plan.timeouts.settle.duration() {
                return;
            } else {
                sleep(pause.duration()).await;
                pause = (pause * 2).min(RETRY_PAUSES.1);
            }
            let read = |request: AuditRequest| {
                let auditor = Auditor {
                    rpc: &self.rpc[&request.node],
                    validators: &validators,
                    clock,
                    record: &record,
                };
                async move { auditor.read(&request).await }
            };
            stream::iter(requests).for_each_concurrent(CONCURRENT_READS, read).await;
        }
    }

    /// Asks every node again for the transactions that it has reported as committed.
    pub(crate) async fn audit_transactions(&self) {
        join_all(self.rpc.keys().map(|node| self.audit_transactions_of(node))).await;
    }

    async fn audit_transactions_of(&self, node: &NodeName) {
        let name = node.clone();
        let of_steps = move |judge: &Judge| (!judge.view().has_exited(&name)).then(|| judge.view().commits_of(&name));
        let Some(of_steps) = self.engine.query(of_steps).await else {
            return;
        };
        let of_steps = of_steps
            .into_iter()
            .map(|(id, hash, height)| (id, vec![(hash, height)]));
        for (id, commits) in Vec::from_iter(of_steps.chain(self.load_commits_of(node))) {
            self.recheck_commits(&id, node.clone(), commits).await;
        }
    }

    /// Stops the nodes with SIGTERM, and then the services that they may need, so that the judge sees their exit
    /// codes and their last log lines.
    pub(crate) async fn shut_down(&self) {
        self.stop_all(&self.engine.query(Judge::awaited_shutdowns).await).await;
        self.engine
            .wait_until(EXIT_RECORD_TIMEOUT, |judge| judge.awaited_shutdowns().is_empty())
            .await;
        let is_searched = |name: &NodeName| self.logs.is_searched(name);
        let services = Vec::from_iter(
            self.plan
                .services
                .iter()
                .map(|service| service.name.clone())
                .filter(is_searched),
        );
        let running =
            move |judge: &Judge| Vec::from_iter(services.into_iter().filter(|name| !judge.view().has_exited(name)));
        self.stop_all(&self.engine.query(running).await).await;
    }

    async fn stop_all(&self, names: &[NodeName]) {
        let stops = names
            .iter()
            .map(|name| self.ops.nodes.control(name, ProcessOp::Stop(STOP_GRACE, None)));
        for error in join_all(stops).await.into_iter().filter_map(Result::err) {
            tracing::warn!("cannot stop a process: {error}");
        }
    }

    /// Records each node's consensus round and its most frequent recent error.
    pub(crate) async fn diagnose(&self) {
        join_all(self.rpc.keys().map(|node| self.diagnose_node(node))).await;
    }

    async fn diagnose_node(&self, node: &NodeName) {
        let leader = timeout(DIAGNOSIS_TIMEOUT.duration(), self.rpc[node].leader()).await;
        let round = leader.ok().and_then(Result::ok).map(|leader| leader.round);
        // A node may be stuck because of a service that it requires, such as its signer.
        let is_involved = |name: &NodeName| {
            name == node
                || self
                    .plan
                    .service(name)
                    .is_some_and(|service| service.required_by.contains(node))
        };
        let mut files = Vec::new();
        for spec in self
            .prepared
            .rendered
            .nodes
            .iter()
            .filter(|spec| is_involved(&spec.name))
        {
            files.extend(
                spec.components
                    .iter()
                    .map(|component| self.ops.nodes.log(&spec.name, &component.name)),
            );
        }
        self.engine.record(Record::Diagnosis {
            node: node.clone(),
            round,
            error: find_frequent_error(&files),
        });
    }
}
