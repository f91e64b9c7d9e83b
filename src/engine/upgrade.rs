//! Upgrades nodes in batches, each with a gate, and rolls back on failure if the scenario requests it.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use trialnet_chain::{Chain, ChainError, RPC, Rendered, validator_key};
use trialnet_judge::GateStatus;
use trialnet_model::error::InfraError;
use trialnet_model::record::{FaultState, Record, UpgradeState};
use trialnet_model::spec::NodeSpec;
use trialnet_model::upgrade::{Batch, Gate, KeyMove, OnFailure, Settings, Upgrade};
use trialnet_model::verdict::Class;
use trialnet_model::volume::SnapshotOp;
use trialnet_model::{Fault, Ms, NodeName, Plan, STOP_GRACE};

use super::faults::Request;
use super::probe::{Prober, StartFailure, poll_until};
use super::steps::{Network, StepFailure};
use super::{EngineHandle, Message, lock, snapshots};
use crate::backend::ProcessOp;

/// How long to wait for the judge to receive an exit that a probe has already seen.
const EXIT_RECORD_TIMEOUT: Ms = Ms(2000);

/// The spec of each node after each upgrade, by upgrade ID; [`INITIAL`] keys the initial spec.
pub(crate) type UpgradeSpecs = BTreeMap<(NodeName, String), NodeSpec>;

/// The upgrade ID that stands for the initial state.
const INITIAL: &str = "";

/// The current version of a node, and its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revision {
    /// Its version.
    pub(super) version: String,
    /// The upgrade that produced it, or [`INITIAL`].
    pub(super) upgrade: String,
}

/// Renders each upgraded node after each upgrade, including the settings of earlier ones. `render` renders the nodes of
/// a plan.
///
/// # Errors
/// Rendering fails.
pub fn render_upgrades(
    plan: &Plan,
    rendered: &Rendered,
    halt_key: Option<&str>,
    render: impl Fn(&Plan) -> Result<Rendered, ChainError>,
) -> Result<UpgradeSpecs, ChainError> {
    let mut all = UpgradeSpecs::new();
    let mut keep = |by: &str, specs: &[NodeSpec], more: &BTreeMap<NodeName, Settings>, moved: &dyn Fn(&str) -> bool| {
        for spec in specs.iter().filter(|spec| moved(&spec.name)) {
            // A node is always started before it is upgraded.
            let mut spec = NodeSpec {
                started: true,
                ..spec.clone()
            };
            if let Some(Settings { env, args, .. }) = more.get(&spec.name) {
                // Settings apply only to the component that serves RPC.
                for component in spec
                    .components
                    .iter_mut()
                    .filter(|one| one.ports.iter().any(|port| port == RPC))
                {
                    component.env.extend(env.clone());
                    component.args.extend(args.clone());
                }
            }
            all.insert((spec.name.clone(), by.to_owned()), spec);
        }
    };
    let moved_ever = |name: &str| {
        plan.upgrades()
            .any(|(_, upgrade)| upgrade.nodes().any(|node| node == name))
    };
    let mut now = plan.clone();
    let mut more: BTreeMap<NodeName, Settings> = BTreeMap::new();
    keep(INITIAL, &rendered.nodes, &more, &moved_ever);
    let mut before = BTreeMap::new();
    for (step, upgrade) in plan.upgrades() {
        let moves = |name: &str| upgrade.nodes().any(|node| node == name);
        before.insert(&upgrade.id, (now.network.nodes.clone(), more.clone()));
        let undone = upgrade.undoes.as_ref().and_then(|of| before.get(of)).cloned();
        for (index, node) in now
            .network
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, node)| moves(&node.name))
        {
            if let Some((nodes, settings)) = &undone {
                node.clone_from(&nodes[index]);
                let settings = settings.get(&node.name).cloned().unwrap_or_default();
                more.insert(node.name.clone(), settings);
            } else {
                let Settings { config, env, args } = upgrade.settings.clone();
                node.version.clone_from(&upgrade.to);
                node.config.extend(config);
                let settings = more.entry(node.name.clone()).or_default();
                settings.env.extend(env);
                settings.args.extend(args);
            }
            if let Some(key) = halt_key {
                let halts = |after: &dyn Fn(usize) -> bool| {
                    let mut all = plan.upgrades().filter(|(at, _)| after(at.index));
                    all.find_map(|(_, other)| other.halt.filter(|_| other.nodes().any(|name| *name == node.name)))
                };
                // If no step halts the node, the scenario's own value of the key is kept.
                match (halts(&|at| at > step.index), halts(&|_| true)) {
                    (Some(height), _) => drop(node.config.insert(key.to_owned(), height.into())),
                    (None, Some(_)) => drop(node.config.remove(key)),
                    (None, None) => {}
                }
            }
        }
        if let Some(KeyMove { from, to, .. }) = &upgrade.keys
            && let (Some(from), Some(to)) = (now.node_index(from), now.node_index(to))
        {
            let nodes = &mut now.network.nodes;
            let keys = (nodes[from].key_owner().clone(), nodes[to].key_owner().clone());
            (nodes[to].signs_as, nodes[from].signs_as) = (Some(keys.0), Some(keys.1));
        }
        keep(&upgrade.id, &render(&now)?.nodes, &more, &moves);
    }
    Ok(all)
}

/// Returns the chain's fatal log patterns, if the plan needs them as evidence.
pub(super) fn fatal_log_patterns(plan: &Plan, adapter: &dyn Chain) -> &'static [&'static str] {
    if plan.upgrades().next().is_some() {
        adapter.info().fatal_log_patterns
    } else {
        &[]
    }
}

/// The version change of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeUpgrade {
    /// The step's id.
    id: String,
    node: NodeName,
    from: String,
    to: String,
    rollback: bool,
    /// The version string that it must report afterwards; `None` if unknown.
    expected_version: Option<String>,
    /// The genesis that it must report afterwards, if that changes.
    genesis: Option<String>,
    spec: NodeSpec,
    /// Set if it halts on its own first.
    stop: Option<ExpectedHalt>,
    /// For a key swap, the signing state files that move with the key.
    key_files: Option<&'static [&'static str]>,
    /// Set if a snapshot is saved before the upgrade and restored on rollback: the signing state files to preserve.
    snapshot: Option<&'static [&'static str]>,
}

/// The halt that a node must reach on its own before it is upgraded.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedHalt {
    /// The height of its last block.
    pub(super) height: u64,
    /// The timeout.
    pub(super) within: Ms,
    /// Whether its process exits; otherwise it halts but keeps responding.
    pub(super) exits: bool,
}

/// The failure of a batch.
#[derive(Debug)]
pub(super) enum BatchError {
    /// Something outside the chain failed. It may already have been recorded.
    Infrastructure(String),
    /// Checks failed, for single nodes or for the whole batch.
    Failed(Vec<FailedCheck>),
}

/// A check that a batch failed.
#[derive(Clone, Debug)]
pub(super) struct FailedCheck {
    code: &'static str,
    /// The node; `None` for the whole batch.
    node: Option<NodeName>,
    expected: String,
    observed: String,
}

impl Network {
    /// Upgrades the nodes, and rolls back on failure if the scenario requests it.
    pub(super) async fn upgrade(&self, upgrade: &Upgrade) -> Result<(), StepFailure> {
        if let Some(proposal) = &upgrade.proposal {
            self.pass_proposal(&upgrade.id, proposal, &Vec::from_iter(upgrade.nodes()))
                .await?;
        }
        let mut done: Vec<&Batch> = Vec::new();
        for batch in &upgrade.batches {
            if self.is_rolled_back(upgrade, batch) {
                continue;
            }
            if !done.is_empty() {
                tokio::time::sleep(upgrade.pause.duration()).await;
            }
            let mut moves = self.plan_upgrade(upgrade, batch)?;
            if let Some(height) = upgrade.halt_height() {
                let stop = ExpectedHalt {
                    height,
                    within: self.height_timeout(height).await,
                    exits: upgrade.halt.is_some(),
                };
                moves.iter_mut().for_each(|one| one.stop = Some(stop));
            }
            done.push(batch);
            let failure = match Box::pin(self.upgrade_batch(&batch.forward, &moves, upgrade.gate)).await {
                Ok(()) => {
                    upgrade.keys.iter().for_each(|keys| self.swap_known_keys(keys));
                    continue;
                }
                Err(BatchError::Infrastructure(observed)) => return Err(infra_failure(upgrade, observed)),
                Err(BatchError::Failed(failures)) => batch_failure(failures, None),
            };
            if upgrade.on_failure != OnFailure::Stop {
                Box::pin(self.roll_back(upgrade, &done)).await?;
            }
            return Err(failure);
        }
        Ok(())
    }

    /// Returns whether a batch of a `rollback` step has nothing to undo, because the upgrade never reached it or was
    /// rolled back automatically. Stopping these nodes in addition to the failed one could cost the quorum.
    fn is_rolled_back(&self, upgrade: &Upgrade, batch: &Batch) -> bool {
        let before = lock(&self.previous_revisions);
        let moved = |of: &String| (batch.nodes().iter()).any(|node| before.contains_key(&(of.clone(), node.clone())));
        upgrade.undoes.as_ref().is_some_and(|of| !moved(of))
    }

    /// Swaps the two nodes' consensus keys, and their pending power requests, in the engine's state.
    fn swap_known_keys(&self, KeyMove { from, to, .. }: &KeyMove) {
        let mut keys = lock(&self.keys);
        let of = |node| validator_key(&self.plan, &keys, node);
        if let (Some(old), Some(new)) = (of(from), of(to)) {
            keys.insert(to.clone(), old);
            keys.insert(from.clone(), new);
        }
        let mut unconfirmed = lock(&self.unconfirmed);
        let powers = [(to, unconfirmed.remove(from)), (from, unconfirmed.remove(to))];
        unconfirmed.extend(
            powers
                .into_iter()
                .filter_map(|(node, power)| Some((node.clone(), power?))),
        );
    }

    /// Returns the timeout for reaching a height: three times the block time per block, plus the start timeout.
    pub(super) async fn height_timeout(&self, height: u64) -> Ms {
        let left = height.saturating_sub(self.engine.query(Message::Missing).await.quorum_height);
        let blocks = self.plan.network.block_time.0.saturating_mul(left);
        Ms(blocks.saturating_mul(3)) + self.plan.timeouts.start
    }

    /// Rolls batches back, last one first. Stops at the first failure, because taking more nodes down could cost the
    /// quorum.
    async fn roll_back(&self, upgrade: &Upgrade, done: &[&Batch]) -> Result<(), StepFailure> {
        for batch in done.iter().rev() {
            let moves = self.plan_rollback(upgrade, batch)?;
            match Box::pin(self.upgrade_batch(&batch.rollback, &moves, upgrade.gate)).await {
                Ok(()) => lock(&self.previous_revisions)
                    .retain(|(id, node), _| *id != upgrade.id || !batch.nodes().contains(node)),
                Err(BatchError::Infrastructure(observed)) => return Err(infra_failure(upgrade, observed)),
                Err(BatchError::Failed(failures)) => return Err(batch_failure(failures, Some(ROLLBACK_FAILED))),
            }
        }
        Ok(())
    }

    /// Plans the upgrade of a batch, and stores each node's previous revision for a rollback.
    fn plan_upgrade(&self, upgrade: &Upgrade, batch: &Batch) -> Result<Vec<NodeUpgrade>, StepFailure> {
        let mut revisions = lock(&self.revisions);
        let moves = batch.nodes().iter().map(|node| {
            let to = Revision {
                version: upgrade.to.clone(),
                upgrade: upgrade.id.clone(),
            };
            let from = revisions.insert(node.clone(), to.clone()).unwrap_or_default();
            lock(&self.previous_revisions).insert((upgrade.id.clone(), node.clone()), from.clone());
            self.plan_node(upgrade, node, (from, to), Some(upgrade.expect_version.clone()), false)
        });
        moves.collect()
    }

    fn plan_rollback(&self, upgrade: &Upgrade, batch: &Batch) -> Result<Vec<NodeUpgrade>, StepFailure> {
        let mut revisions = lock(&self.revisions);
        let moves = batch.nodes().iter().map(|node| {
            let to = lock(&self.previous_revisions)
                .get(&(upgrade.id.clone(), node.clone()))
                .cloned();
            let to = to.unwrap_or_default();
            let from = revisions.insert(node.clone(), to.clone()).unwrap_or_default();
            let version = self.plan.versions.get(&to.version);
            let expected_version = version.and_then(|version| version.reported_version.clone());
            self.plan_node(upgrade, node, (from, to), expected_version, true)
        });
        moves.collect()
    }

    fn plan_node(
        &self,
        upgrade: &Upgrade,
        node: &NodeName,
        (from, to): (Revision, Revision),
        expected_version: Option<String>,
        rollback: bool,
    ) -> Result<NodeUpgrade, StepFailure> {
        let spec = self.upgrade_specs.get(&(node.clone(), to.upgrade)).cloned();
        let spec = spec.ok_or_else(|| {
            infra_failure(
                upgrade,
                format!("no spec was rendered for {node} at version {}", to.version),
            )
        })?;
        let signed = self.adapter.info().signing_state_files.unwrap_or_default();
        let before = self.upgrade_specs.get(&(node.clone(), from.upgrade));
        let reports = self.adapter.capabilities().genesis_reports;
        let before = before.and_then(|spec| reports?.configured_genesis(spec));
        Ok(NodeUpgrade {
            id: upgrade.id.clone(),
            node: node.clone(),
            from: from.version,
            to: to.version,
            rollback,
            expected_version,
            genesis: reports
                .and_then(|reports| reports.configured_genesis(&spec))
                .filter(|now| Some(now) != before.as_ref()),
            spec,
            stop: None,
            key_files: self
                .adapter
                .info()
                .files_moved_with_key
                .filter(|_| upgrade.keys.is_some()),
            snapshot: (upgrade.on_failure == OnFailure::Restore).then_some(signed),
        })
    }

    /// Replaces the nodes of a batch, and waits for its gate.
    async fn upgrade_batch(&self, fault: &Fault, moves: &[NodeUpgrade], gate: Gate) -> Result<(), BatchError> {
        // Wait for nodes that concurrent faults keep down.
        let nodes = fault.targets.nodes().to_vec();
        let free = |reply| Message::Unaffected(nodes.clone(), reply);
        if self.engine.query_within(self.plan.timeouts.start, free).await.is_none() {
            let observed = format!("{} did not recover from other faults in time", nodes.join(", "));
            return Err(BatchError::Infrastructure(observed));
        }
        let (request, all) = (fault.clone(), moves.to_vec());
        let replaced = self.faults.request(|reply| Request::Replace(request, all, reply)).await;
        let outcome = async {
            replaced.map_err(BatchError::Infrastructure)??;
            // Check the gate first, because it best explains why a node does not respond.
            let height = self.wait_for_gate(fault, gate).await?;
            let others = join_all(moves.iter().map(|one| self.check_genesis(one))).await;
            let others: Vec<FailedCheck> = others.into_iter().flatten().collect();
            if !others.is_empty() {
                return Err(BatchError::Failed(others));
            }
            Ok(height)
        };
        match outcome.await {
            Ok(height) => {
                for one in moves {
                    one.record(&self.engine, UpgradeState::Gated { height });
                }
                Ok(())
            }
            Err(BatchError::Failed(failures)) => {
                for failure in &failures {
                    let missed = |one: &&NodeUpgrade| failure.node.as_ref().is_none_or(|node| *node == one.node);
                    for one in moves.iter().filter(missed) {
                        self.record_failed_check(one, failure.clone()).await;
                    }
                }
                Err(BatchError::Failed(failures))
            }
            Err(undone) => Err(undone),
        }
    }

    /// Checks that a node whose genesis was changed reports the new one.
    async fn check_genesis(&self, one: &NodeUpgrade) -> Option<FailedCheck> {
        let (given, rpc) = (one.genesis.as_ref()?, self.rpc.get(&one.node)?);
        let genesis = self.adapter.capabilities().genesis_reports?;
        let request = || async { genesis.reported_genesis(rpc).await.map_err(|error| error.to_string()) };
        let observed = match poll_until(self.plan.timeouts.start, request).await {
            Ok(reports) if reports == *given => {
                one.record(
                    &self.engine,
                    UpgradeState::Genesis {
                        reported_genesis: reports,
                    },
                );
                return None;
            }
            Ok(reports) => format!("it reports: {reports}"),
            Err(observed) => format!("it does not report its genesis: {observed}"),
        };
        Some(FailedCheck {
            code: "upgrade/genesis",
            node: Some(one.node.clone()),
            expected: format!("{} runs with the new genesis: {given}", one.node),
            observed,
        })
    }

    /// Records a node's failed check.
    async fn record_failed_check(&self, one: &NodeUpgrade, failure: FailedCheck) {
        let FailedCheck {
            code,
            expected,
            observed,
            ..
        } = failure;
        if code == EXITED {
            // Wait for the supervisor's exit record, which includes the last log lines.
            let ended = |reply| Message::Exited(one.node.clone(), reply);
            let _reply = self.engine.query_within(EXIT_RECORD_TIMEOUT, ended).await;
        }
        let code = if one.rollback { ROLLBACK_FAILED } else { code }.to_owned();
        one.record(
            &self.engine,
            UpgradeState::Failed {
                code,
                expected,
                observed,
            },
        );
    }

    /// Waits until a batch has caught up and the network has made progress, and returns the quorum height.
    async fn wait_for_gate(&self, fault: &Fault, Gate { blocks, within }: Gate) -> Result<u64, BatchError> {
        let from = self.engine.query(Message::Missing).await.quorum_height;
        let request = |reply| Message::Gate(fault.id.clone(), from.saturating_add(blocks), reply);
        let observed = match self.engine.query_within(within, request).await {
            Some(observed) => observed,
            None => {
                let now = |reply| Message::GateNow(fault.id.clone(), from.saturating_add(blocks), reply);
                self.engine.query(now).await
            }
        };
        let failure = |code, node, observed| FailedCheck {
            code,
            node,
            expected: format!(
                "{} caught up and the network committed {blocks} blocks from height {from}, within {within}",
                fault.targets.nodes().join(", ")
            ),
            observed,
        };
        match observed {
            GateStatus::Passed(height) => Ok(height),
            GateStatus::Exited(node) => Err(BatchError::Failed(vec![failure(
                EXITED,
                Some(node),
                "its process exited".to_owned(),
            )])),
            GateStatus::Waiting(node, observed) => {
                Err(BatchError::Failed(vec![failure("upgrade/gate", node, observed)]))
            }
        }
    }
}

/// The code for a process that exited unexpectedly.
const EXITED: &str = "upgrade/exited";
/// The code for any failure during a rollback.
const ROLLBACK_FAILED: &str = "upgrade/rollback-failed";

impl NodeUpgrade {
    fn record(&self, engine: &EngineHandle, state: UpgradeState) {
        engine.record(Record::Upgrade {
            id: self.id.clone(),
            node: self.node.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            rollback: self.rollback,
            state,
        });
    }
}

/// Stops nodes, starts them with the new version, and waits until they respond and report it. Records the fault's
/// states along the way.
pub(super) async fn replace(
    engine: &EngineHandle,
    prober: &Prober,
    fault: &Fault,
    moves: &[NodeUpgrade],
    timeout: Ms,
) -> Result<(), BatchError> {
    let nodes: Vec<NodeName> = moves.iter().map(|one| one.node.clone()).collect();
    let record = |state, detail: String| {
        engine.record(Record::Fault {
            id: fault.id.clone(),
            state,
            targets: nodes.clone(),
            detail,
        });
    };
    let broken = |error: InfraError| {
        engine.record(error.clone().into());
        BatchError::Infrastructure(error.to_string())
    };
    // Until the nodes halt, the chain is judged as usual.
    let stops = moves.iter().filter_map(|one| Some((&one.node, one.stop?)));
    let halt_failures = join_all(stops.map(|(node, stop)| stop.check(engine, node))).await;
    let halt_failures: Vec<FailedCheck> = halt_failures.into_iter().flatten().collect();
    let what = match moves.first() {
        Some(one) if one.key_files.is_some() => "swap consensus keys".to_owned(),
        one => format!("to {}", one.map(|one| one.to.as_str()).unwrap_or_default()),
    };
    record(FaultState::Planned, what);
    for one in moves {
        one.record(engine, UpgradeState::Begun);
    }
    if !halt_failures.is_empty() {
        return Err(BatchError::Failed(halt_failures));
    }
    let before = try_join_all(nodes.iter().map(|node| prober.state(node)));
    let before = before.await.map_err(BatchError::Infrastructure)?;
    try_join_all(
        nodes
            .iter()
            .map(|node| prober.ops.nodes.control(node, ProcessOp::Stop(STOP_GRACE))),
    )
    .await
    .map_err(broken)?;
    record(FaultState::Injected, String::new());
    let gone = try_join_all(
        nodes
            .iter()
            .map(|node| prober.verify_gone(node, None, super::faults::VERIFY_TIMEOUT)),
    );
    let gone = gone.await.map_err(|probe_failure| {
        if let Some(state) = probe_failure.state() {
            record(state, probe_failure.observed.clone());
        }
        BatchError::Infrastructure(probe_failure.observed)
    })?;
    record(FaultState::Verified, gone.join("; "));
    for one in moves {
        let Some(signed) = one.snapshot else { continue };
        let copied = if one.rollback {
            snapshots::restore((&prober.ops, engine), &one.node, &one.id, signed).await
        } else {
            snapshots::save(&prober.ops, &one.node, &one.id).await
        };
        copied.map_err(BatchError::Infrastructure)?;
    }
    match moves {
        [from, to] if from.key_files.is_some() => swap_keys(prober, from, to).await.map_err(broken)?,
        _ => drop(
            try_join_all(
                moves
                    .iter()
                    .map(|one| prober.ops.nodes.control(&one.spec.name, ProcessOp::Replace(&one.spec))),
            )
            .await
            .map_err(broken)?,
        ),
    }
    record(FaultState::Reverted, String::new());
    for one in moves {
        one.record(engine, UpgradeState::Replaced);
    }
    // Wait for every node even if one has failed, so that the state of the whole batch is known.
    let restarted =
        join_all((moves.iter().zip(&before)).map(|(one, before)| prober.wait_for_restart(&one.node, before, timeout)));
    let mut failures = Vec::new();
    let mut evidence = Vec::new();
    for (one, restarted) in moves.iter().zip(restarted.await) {
        match one.verify(restarted, timeout) {
            Ok((observed, reports)) => {
                one.record(
                    engine,
                    UpgradeState::Verified {
                        reported_version: reports,
                    },
                );
                evidence.push(observed);
            }
            Err(failure) => failures.push(failure),
        }
    }
    if !failures.is_empty() {
        return Err(BatchError::Failed(failures));
    }
    record(FaultState::RevertVerified, evidence.join("; "));
    Ok(())
}

/// Restarts two stopped nodes with each other's consensus keys, and copies the signing state to the new owner.
///
/// The old owner keeps that state too: if it starts before it has its new key, it does not double-sign, and a height
/// that is too high is harmless for the new key. It starts first, after which it can no longer start with its old key.
/// The new owner starts only once it is certain that this has not happened in between.
async fn swap_keys(prober: &Prober, from: &NodeUpgrade, to: &NodeUpgrade) -> Result<(), InfraError> {
    let ops = &prober.ops;
    let refused = |observed: String| InfraError {
        code: "infra/key-not-moved".to_owned(),
        node: Some(from.node.clone()),
        expected: format!("the consensus key of {} is unused until {} has it", from.node, to.node),
        observed: format!("{observed}; {} was not started, to prevent double signing", to.node),
    };
    let generation = || async { prober.generation(&from.node).await.map_err(refused) };
    let before = generation().await?;
    for file in from.key_files.unwrap_or_default() {
        let text = ops.volumes()?.read(&from.node, file).await?;
        let write = SnapshotOp::Write {
            file: (*file).to_owned(),
            text: text.clone(),
        };
        ops.volumes()?.copy(&to.node, &write).await?;
        if ops.volumes()?.read(&to.node, file).await? != text {
            return Err(refused(format!("{file} differs on {}", to.node)));
        }
    }
    ops.nodes
        .control(&from.spec.name, ProcessOp::Replace(&from.spec))
        .await?;
    let started = poll_until(super::faults::VERIFY_TIMEOUT, || async {
        let now = prober.generation(&from.node).await?;
        if now > before {
            Ok(now)
        } else {
            Err(format!("{} has not started", from.node))
        }
    });
    match started.await.map_err(refused)? {
        now if now == before + 1 => ops.nodes.control(&to.spec.name, ProcessOp::Replace(&to.spec)).await,
        now => Err(refused(format!(
            "it has started {} times since it was stopped",
            now - before
        ))),
    }
}

impl ExpectedHalt {
    /// Waits for the node to halt as expected; returns the failure if it does not.
    pub(super) async fn check(self, engine: &EngineHandle, node: &NodeName) -> Option<FailedCheck> {
        let Self {
            height,
            within,
            exits: ends,
        } = self;
        let stopped = |reply| {
            let of = if ends { Message::ExitedAt } else { Message::HaltedAt };
            of(node.clone(), height, reply)
        };
        let observed = match engine.query_within(within, stopped).await {
            Some(Ok(())) => return None,
            Some(Err(observed)) => observed,
            None => {
                let status = engine.query(Message::Missing).await;
                format!("it did not; the quorum is at height {}", status.quorum_height)
            }
        };
        let how = if ends {
            "exits with code 0"
        } else {
            "halts but keeps responding"
        };
        Some(FailedCheck {
            code: "upgrade/halt",
            node: Some(node.clone()),
            expected: format!("{node} {how} at height {height}, within {within}"),
            observed,
        })
    }
}

impl NodeUpgrade {
    /// Checks the result of the node's restart, and returns the evidence and its reported version.
    fn verify(
        &self,
        restarted: Result<(String, String), StartFailure>,
        timeout: Ms,
    ) -> Result<(String, String), FailedCheck> {
        let failure = |code, expected, observed| FailedCheck {
            code,
            node: Some(self.node.clone()),
            expected,
            observed,
        };
        let up = || format!("{} runs version {} and responds within {timeout}", self.node, self.to);
        match (restarted, &self.expected_version) {
            (Ok((_, reports)), Some(expected_version)) if reports != *expected_version => Err(failure(
                "upgrade/version",
                format!(
                    "{} reports {expected_version}, as expected of version {}",
                    self.node, self.to
                ),
                format!("it reports {reports}"),
            )),
            (Ok(observed), _) => Ok(observed),
            (Err(StartFailure::Exited(observed)), _) => Err(failure(EXITED, up(), observed)),
            (Err(StartFailure::Unreachable(observed)), _) => Err(failure("upgrade/unreachable", up(), observed)),
        }
    }
}

/// Converts a batch's failed checks into a step failure. The first provides the code and the expectation; the records
/// have the rest.
pub(super) fn batch_failure(failures: Vec<FailedCheck>, code: Option<&'static str>) -> StepFailure {
    let observed: Vec<String> = failures.iter().map(|one| one.observed.clone()).collect();
    let first = failures.into_iter().next();
    let (of_first, expected) = first.map(|one| (one.code, one.expected)).unwrap_or_default();
    StepFailure::Step {
        code: code.unwrap_or(of_first),
        class: Class::ExpectationFailed,
        expected,
        observed: observed.join("; "),
    }
}

/// Returns the step failure for an upgrade that could not be carried out.
fn infra_failure(upgrade: &Upgrade, observed: String) -> StepFailure {
    StepFailure::Step {
        code: "infra/fault-failed",
        class: Class::Infrastructure,
        expected: format!("the nodes of {} are upgraded to version {}", upgrade.id, upgrade.to),
        observed,
    }
}
