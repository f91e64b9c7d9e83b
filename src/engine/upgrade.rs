//! Upgrades: batch by batch to another version, each through its gate; and back, where that fails and the file says so.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use trialnet_chain::{ChainAdapter, ChainError, RPC, Rendered, validator_key};
use trialnet_judge::GateSeen;
use trialnet_model::error::Trouble;
use trialnet_model::record::{FaultState, Record, UpgradeState};
use trialnet_model::spec::NodeSpec;
use trialnet_model::upgrade::{Batch, Gate, KeyMove, OnFailure, Settings, Upgrade};
use trialnet_model::verdict::Class;
use trialnet_model::volume::Copying;
use trialnet_model::{Fault, Ms, NodeName, Plan, STOP_GRACE};

use super::faults::Request;
use super::probe::{Away, Prober, until};
use super::steps::{Failure, Network};
use super::{Desk, Message, lock, snapshots};

/// How long the judge has to hear of what was seen already.
const HEARD: Ms = Ms(2000);

/// What nodes are after each upgrade that moves them, by its id; by [`AT_FIRST`] what they are before any.
pub(crate) type Later = BTreeMap<(NodeName, String), NodeSpec>;

/// What stands for the id of an upgrade where there was none.
const AT_FIRST: &str = "";

/// What a node is now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revision {
    /// Its version.
    pub(super) version: String,
    /// The upgrade that made it so, or [`AT_FIRST`].
    pub(super) by: String,
}

/// Renders the nodes that a plan upgrades as what each upgrade makes of them, settings of earlier ones included. `render` makes the nodes of a plan.
///
/// # Errors
/// What cannot be rendered.
pub fn later(
    plan: &Plan,
    rendered: &Rendered,
    halt_key: Option<&str>,
    render: impl Fn(&Plan) -> Result<Rendered, ChainError>,
) -> Result<Later, ChainError> {
    let mut all = Later::new();
    let mut keep = |by: &str, specs: &[NodeSpec], more: &BTreeMap<NodeName, Settings>, moved: &dyn Fn(&str) -> bool| {
        for spec in specs.iter().filter(|spec| moved(&spec.name)) {
            // Wherever one is moved it has been started before.
            let mut spec = NodeSpec {
                started: true,
                ..spec.clone()
            };
            if let Some(Settings { env, args, .. }) = more.get(&spec.name) {
                // Of several components the one that is the node to others.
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
    keep(AT_FIRST, &rendered.nodes, &more, &moved_ever);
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
                // Where no step lets it end, the key is the file's own.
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
            let keys = (nodes[from].key_of().clone(), nodes[to].key_of().clone());
            (nodes[to].signs_as, nodes[from].signs_as) = (Some(keys.0), Some(keys.1));
        }
        keep(&upgrade.id, &render(&now)?.nodes, &more, &moves);
    }
    Ok(all)
}

/// The texts in nodes' logs by which their programs say that they are broken, where the plan needs them as evidence.
pub(super) fn alarms(plan: &Plan, adapter: &dyn ChainAdapter) -> &'static [&'static str] {
    if plan.upgrades().next().is_some() {
        adapter.alarms()
    } else {
        &[]
    }
}

/// A node on its way from one version to another.
#[derive(Clone, Debug)]
pub(super) struct Move {
    /// The step's id.
    id: String,
    node: NodeName,
    from: String,
    to: String,
    back: bool,
    /// What it calls itself afterwards; `None`: that is not known.
    called: Option<String>,
    /// What it has to tell of its genesis afterwards, where that is another than before.
    genesis: Option<String>,
    spec: NodeSpec,
    /// It stops by itself before.
    stop: Option<Stop>,
    /// Its consensus key changes places with another's, and with it these files, in which it remembers what it has signed.
    with_key: Option<&'static [&'static str]>,
    /// Its data are copied before it moves, and the copy is put back on the way back, but for these files, in which it remembers what it has signed.
    copies: Option<&'static [&'static str]>,
}

/// How a node stops by itself before it is replaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stop {
    /// With the block of this height as its last.
    pub(super) height: u64,
    /// At the latest after this time.
    pub(super) within: Ms,
    /// Its process ends; else it stands still, and goes on to answer.
    pub(super) ends: bool,
}

/// Why a batch did not get where it should.
#[derive(Debug)]
pub(super) enum Unmoved {
    /// Something outside the chain failed; unless it is said here only, it is in the records.
    Undone(String),
    /// The nodes, or the network with them, did not do what they have to: what each of them did not, or what they all together.
    Failed(Vec<Shortfall>),
}

/// What a batch did not do.
#[derive(Clone, Debug)]
pub(super) struct Shortfall {
    code: &'static str,
    /// `None`: all nodes of the batch together.
    node: Option<NodeName>,
    expected: String,
    seen: String,
}

impl Network {
    /// Moves nodes to another version, and back if that fails and the file says so.
    pub(super) async fn upgrade(&self, upgrade: &Upgrade) -> Result<(), Failure> {
        if let Some(proposal) = &upgrade.proposal {
            self.pass(&upgrade.id, proposal, &Vec::from_iter(upgrade.nodes()))
                .await?;
        }
        let mut done: Vec<&Batch> = Vec::new();
        for batch in &upgrade.batches {
            if self.is_back(upgrade, batch) {
                continue;
            }
            if !done.is_empty() {
                tokio::time::sleep(upgrade.pause.duration()).await;
            }
            let mut moves = self.forth(upgrade, batch)?;
            if let Some(height) = upgrade.stops_at() {
                let stop = Stop {
                    height,
                    within: self.until_height(height).await,
                    ends: upgrade.halt.is_some(),
                };
                moves.iter_mut().for_each(|one| one.stop = Some(stop));
            }
            done.push(batch);
            let failure = match Box::pin(self.move_batch(&batch.forth, &moves, upgrade.gate)).await {
                Ok(()) => {
                    upgrade.keys.iter().for_each(|keys| self.keys_moved(keys));
                    continue;
                }
                Err(Unmoved::Undone(seen)) => return Err(undone(upgrade, seen)),
                Err(Unmoved::Failed(shortfalls)) => failed(shortfalls, None),
            };
            if upgrade.on_failure != OnFailure::Stop {
                Box::pin(self.roll_back(upgrade, &done)).await?;
            }
            return Err(failure);
        }
        Ok(())
    }

    /// Whether there is nothing to take back of a batch of a `rollback` step: the upgrade failed before it came to these nodes, or went back by itself.
    /// To stop them all the same, beside the one on which it failed, could cost the network its quorum.
    fn is_back(&self, upgrade: &Upgrade, batch: &Batch) -> bool {
        let before = lock(&self.before);
        let moved = |of: &String| (batch.nodes().iter()).any(|node| before.contains_key(&(of.clone(), node.clone())));
        upgrade.undoes.as_ref().is_some_and(|of| !moved(of))
    }

    /// From now on whoever asks for a node's consensus key gets the one that it has, and a power that was asked for a key goes with it.
    fn keys_moved(&self, KeyMove { from, to, .. }: &KeyMove) {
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

    /// How long the chain may take to a height: three times as long as its blocks do, and the limit of a start besides.
    pub(super) async fn until_height(&self, height: u64) -> Ms {
        let left = height.saturating_sub(self.desk.ask(Message::Missing).await.quorum_height);
        let blocks = self.plan.network.block_time.0.saturating_mul(left);
        Ms(blocks.saturating_mul(3)) + self.plan.limits.start
    }

    /// Moves batches back to what their nodes were at first, the last one first. Ends at the first that does not get there: to take more nodes away
    /// could cost the network its quorum.
    async fn roll_back(&self, upgrade: &Upgrade, done: &[&Batch]) -> Result<(), Failure> {
        for batch in done.iter().rev() {
            let moves = self.back(upgrade, batch)?;
            match Box::pin(self.move_batch(&batch.back, &moves, upgrade.gate)).await {
                Ok(()) => lock(&self.before).retain(|(id, node), _| *id != upgrade.id || !batch.nodes().contains(node)),
                Err(Unmoved::Undone(seen)) => return Err(undone(upgrade, seen)),
                Err(Unmoved::Failed(shortfalls)) => return Err(failed(shortfalls, Some(ROLLBACK_FAILED))),
            }
        }
        Ok(())
    }

    /// The way of a batch to the new version. What each node is before is remembered as what it may have to go back to.
    fn forth(&self, upgrade: &Upgrade, batch: &Batch) -> Result<Vec<Move>, Failure> {
        let mut revisions = lock(&self.revisions);
        let moves = batch.nodes().iter().map(|node| {
            let to = Revision {
                version: upgrade.to.clone(),
                by: upgrade.id.clone(),
            };
            let from = revisions.insert(node.clone(), to.clone()).unwrap_or_default();
            lock(&self.before).insert((upgrade.id.clone(), node.clone()), from.clone());
            self.one(upgrade, node, (from, to), Some(upgrade.expect_version.clone()), false)
        });
        moves.collect()
    }

    fn back(&self, upgrade: &Upgrade, batch: &Batch) -> Result<Vec<Move>, Failure> {
        let mut revisions = lock(&self.revisions);
        let moves = batch.nodes().iter().map(|node| {
            let to = lock(&self.before).get(&(upgrade.id.clone(), node.clone())).cloned();
            let to = to.unwrap_or_default();
            let from = revisions.insert(node.clone(), to.clone()).unwrap_or_default();
            let version = self.plan.versions.get(&to.version);
            let called = version.and_then(|version| version.reports.clone());
            self.one(upgrade, node, (from, to), called, true)
        });
        moves.collect()
    }

    fn one(
        &self,
        upgrade: &Upgrade,
        node: &NodeName,
        (from, to): (Revision, Revision),
        called: Option<String>,
        back: bool,
    ) -> Result<Move, Failure> {
        let spec = self.later.get(&(node.clone(), to.by)).cloned();
        let spec = spec.ok_or_else(|| undone(upgrade, format!("nobody has made {node} as version {}", to.version)))?;
        let signed = self.adapter.signed().unwrap_or_default();
        let before = self.later.get(&(node.clone(), from.by));
        let before = before.and_then(|spec| self.adapter.genesis_given(spec));
        Ok(Move {
            id: upgrade.id.clone(),
            node: node.clone(),
            from: from.version,
            to: to.version,
            back,
            called,
            genesis: self
                .adapter
                .genesis_given(&spec)
                .filter(|now| Some(now) != before.as_ref()),
            spec,
            stop: None,
            with_key: self.adapter.moves_with_key().filter(|_| upgrade.keys.is_some()),
            copies: (upgrade.on_failure == OnFailure::Restore).then_some(signed),
        })
    }

    /// Replaces the nodes of a batch, and waits for its gate.
    async fn move_batch(&self, fault: &Fault, moves: &[Move], gate: Gate) -> Result<(), Unmoved> {
        // Other faults may strike meanwhile, also these nodes: whoever is down for one comes back first.
        let nodes = fault.targets.nodes().to_vec();
        let free = |reply| Message::Free(nodes.clone(), reply);
        if self.desk.ask_within(self.plan.limits.start, free).await.is_none() {
            let seen = format!("{} did not become free of other faults", nodes.join(", "));
            return Err(Unmoved::Undone(seen));
        }
        let (asked, all) = (fault.clone(), moves.to_vec());
        let replaced = self.faults.ask(|reply| Request::Replace(asked, all, reply)).await;
        let outcome = async {
            replaced.map_err(Unmoved::Undone)??;
            // First, since it tells best why a node does not answer.
            let height = self.gate(fault, gate).await?;
            let others = join_all(moves.iter().map(|one| self.other_genesis(one))).await;
            let others: Vec<Shortfall> = others.into_iter().flatten().collect();
            if !others.is_empty() {
                return Err(Unmoved::Failed(others));
            }
            Ok(height)
        };
        match outcome.await {
            Ok(height) => {
                for one in moves {
                    one.record(&self.desk, UpgradeState::Gated { height });
                }
                Ok(())
            }
            Err(Unmoved::Failed(shortfalls)) => {
                for shortfall in &shortfalls {
                    let missed = |one: &&Move| shortfall.node.as_ref().is_none_or(|node| *node == one.node);
                    for one in moves.iter().filter(missed) {
                        self.missed(one, shortfall.clone()).await;
                    }
                }
                Err(Unmoved::Failed(shortfalls))
            }
            Err(undone) => Err(undone),
        }
    }

    /// Asks a node whose genesis was changed by which one it runs; what it said, if not that.
    async fn other_genesis(&self, one: &Move) -> Option<Shortfall> {
        let (given, rpc) = (one.genesis.as_ref()?, self.rpc.get(&one.node)?);
        let ask = || async { self.adapter.genesis_told(rpc).await.map_err(|error| error.to_string()) };
        let seen = match until(self.plan.limits.start, ask).await {
            Ok(reports) if reports == *given => {
                one.record(&self.desk, UpgradeState::Genesis { reports });
                return None;
            }
            Ok(reports) => format!("it says: {reports}"),
            Err(seen) => format!("it does not say: {seen}"),
        };
        Some(Shortfall {
            code: "upgrade/genesis",
            node: Some(one.node.clone()),
            expected: format!("{} runs by the genesis that it was given: {given}", one.node),
            seen,
        })
    }

    /// Records what a node did not do.
    async fn missed(&self, one: &Move, shortfall: Shortfall) {
        let Shortfall {
            code, expected, seen, ..
        } = shortfall;
        if code == EXITED {
            // That it ended, and its last words, come from whoever owns the process.
            let ended = |reply| Message::Ended(one.node.clone(), reply);
            let _heard = self.desk.ask_within(HEARD, ended).await;
        }
        let code = if one.back { ROLLBACK_FAILED } else { code }.to_owned();
        one.record(&self.desk, UpgradeState::Failed { code, expected, seen });
    }

    /// Waits until the nodes of a batch are with the others again and the network has grown; the quorum's height then.
    async fn gate(&self, fault: &Fault, Gate { grow, within }: Gate) -> Result<u64, Unmoved> {
        let from = self.desk.ask(Message::Missing).await.quorum_height;
        let asked = |reply| Message::Gate(fault.id.clone(), from.saturating_add(grow), reply);
        let seen = match self.desk.ask_within(within, asked).await {
            Some(seen) => seen,
            None => {
                let now = |reply| Message::GateNow(fault.id.clone(), from.saturating_add(grow), reply);
                self.desk.ask(now).await
            }
        };
        let shortfall = |code, node, seen| Shortfall {
            code,
            node,
            expected: format!(
                "{} with the others again and the network grown by {grow} blocks, from {from}, within {within}",
                fault.targets.nodes().join(", ")
            ),
            seen,
        };
        match seen {
            GateSeen::Passed(height) => Ok(height),
            GateSeen::Ended(node) => Err(Unmoved::Failed(vec![shortfall(
                EXITED,
                Some(node),
                "its process ended by itself".to_owned(),
            )])),
            GateSeen::Waits(node, seen) => Err(Unmoved::Failed(vec![shortfall("upgrade/gate", node, seen)])),
        }
    }
}

/// The code of a process that ended by itself.
const EXITED: &str = "upgrade/exited";
/// The code of anything that fails on the way back.
const ROLLBACK_FAILED: &str = "upgrade/rollback-failed";

impl Move {
    fn record(&self, desk: &Desk, state: UpgradeState) {
        desk.record(Record::Upgrade {
            id: self.id.clone(),
            node: self.node.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            back: self.back,
            state,
        });
    }
}

/// Stops nodes, starts them as another version, and waits until they answer and say so. The records of the fault's life are written on the way.
pub(super) async fn replace(
    desk: &Desk,
    prober: &Prober,
    fault: &Fault,
    moves: &[Move],
    limit: Ms,
) -> Result<(), Unmoved> {
    let nodes: Vec<NodeName> = moves.iter().map(|one| one.node.clone()).collect();
    let record = |state, detail: String| {
        desk.record(Record::Fault {
            id: fault.id.clone(),
            state,
            targets: nodes.clone(),
            detail,
        });
    };
    let broken = |trouble: Trouble| {
        desk.record(trouble.clone().into());
        Unmoved::Undone(trouble.to_string())
    };
    // Until then the chain is judged as ever.
    let stops = moves.iter().filter_map(|one| Some((&one.node, one.stop?)));
    let halted = join_all(stops.map(|(node, stop)| stop.missed(desk, node))).await;
    let halted: Vec<Shortfall> = halted.into_iter().flatten().collect();
    let what = match moves.first() {
        Some(one) if one.with_key.is_some() => "their keys change places".to_owned(),
        one => format!("to {}", one.map(|one| one.to.as_str()).unwrap_or_default()),
    };
    record(FaultState::Planned, what);
    for one in moves {
        one.record(desk, UpgradeState::Begun);
    }
    if !halted.is_empty() {
        return Err(Unmoved::Failed(halted));
    }
    let before = try_join_all(nodes.iter().map(|node| prober.state(node)));
    let before = before.await.map_err(Unmoved::Undone)?;
    try_join_all(nodes.iter().map(|node| prober.ops.stop(node, STOP_GRACE)))
        .await
        .map_err(broken)?;
    record(FaultState::Injected, String::new());
    let gone = try_join_all(nodes.iter().map(|node| prober.gone(node, None, super::faults::VERIFY)));
    let gone = gone.await.map_err(|miss| {
        if let Some(state) = miss.state() {
            record(state, miss.seen.clone());
        }
        Unmoved::Undone(miss.seen)
    })?;
    record(FaultState::Verified, gone.join("; "));
    for one in moves {
        let Some(signed) = one.copies else { continue };
        let copied = if one.back {
            snapshots::put_back((&*prober.ops, desk), &one.node, &one.id, signed).await
        } else {
            snapshots::keep(&*prober.ops, &one.node, &one.id).await
        };
        copied.map_err(Unmoved::Undone)?;
    }
    match moves {
        [from, to] if from.with_key.is_some() => change_keys(prober, from, to).await.map_err(broken)?,
        _ => drop(
            try_join_all(moves.iter().map(|one| prober.ops.replace(&one.spec)))
                .await
                .map_err(broken)?,
        ),
    }
    record(FaultState::Reverted, String::new());
    for one in moves {
        one.record(desk, UpgradeState::Replaced);
    }
    // Each is heard to its end, also when another has failed: what the batch is then has to be known.
    let risen = join_all((moves.iter().zip(&before)).map(|(one, before)| prober.risen(&one.node, before, limit)));
    let mut shortfalls = Vec::new();
    let mut evidence = Vec::new();
    for (one, risen) in moves.iter().zip(risen.await) {
        match one.verified(risen, limit) {
            Ok((seen, reports)) => {
                one.record(desk, UpgradeState::Verified { reports });
                evidence.push(seen);
            }
            Err(shortfall) => shortfalls.push(shortfall),
        }
    }
    if !shortfalls.is_empty() {
        return Err(Unmoved::Failed(shortfalls));
    }
    record(FaultState::RevertVerified, evidence.join("; "));
    Ok(())
}

/// Two nodes that are down come back with each other's consensus keys, and the new holder with what its key has signed. The old holder remembers that too:
/// should anything start it before it has its other key, it signs nothing twice, and a height that is too high does no harm to that one. It starts first: from
/// then on nothing can start it with the key that it had. Only when it is certain that nothing has done so meanwhile does the new holder start.
async fn change_keys(prober: &Prober, from: &Move, to: &Move) -> Result<(), Trouble> {
    let ops = &prober.ops;
    let refused = |seen: String| Trouble {
        code: "infra/key-not-moved".to_owned(),
        node: Some(from.node.clone()),
        expected: format!("the consensus key of {} is at rest until {} has it", from.node, to.node),
        seen: format!("{seen}; {} was not started, so that nothing is signed twice", to.node),
    };
    let generation = || async { prober.generation(&from.node).await.map_err(refused) };
    let before = generation().await?;
    for file in from.with_key.unwrap_or_default() {
        let text = ops.read(&from.node, file).await?;
        let write = Copying::Write {
            file: (*file).to_owned(),
            text: text.clone(),
        };
        ops.copy(&to.node, &write).await?;
        if ops.read(&to.node, file).await? != text {
            return Err(refused(format!("{file} is another on {}", to.node)));
        }
    }
    ops.replace(&from.spec).await?;
    let started = until(super::faults::VERIFY, || async {
        let now = prober.generation(&from.node).await?;
        if now > before {
            Ok(now)
        } else {
            Err(format!("{} has not started", from.node))
        }
    });
    match started.await.map_err(refused)? {
        now if now == before + 1 => ops.replace(&to.spec).await,
        now => Err(refused(format!(
            "it has started {} times since it was stopped",
            now - before
        ))),
    }
}

impl Stop {
    /// Waits until a node has stopped so; what it did instead.
    pub(super) async fn missed(self, desk: &Desk, node: &NodeName) -> Option<Shortfall> {
        let Self { height, within, ends } = self;
        let stopped = |reply| {
            let of = if ends { Message::Halted } else { Message::Stands };
            of(node.clone(), height, reply)
        };
        let seen = match desk.ask_within(within, stopped).await {
            Some(Ok(())) => return None,
            Some(Err(seen)) => seen,
            None => {
                let missing = desk.ask(Message::Missing).await;
                format!("it did not; a quorum is at height {}", missing.quorum_height)
            }
        };
        let how = if ends {
            "ends by itself with the exit code 0"
        } else {
            "stands still, runs and answers"
        };
        Some(Shortfall {
            code: "upgrade/halt",
            node: Some(node.clone()),
            expected: format!("{node} {how} at height {height}, within {within}"),
            seen,
        })
    }
}

impl Move {
    /// Whether what was seen of the node is what was wanted: the evidence, and what it calls itself.
    fn verified(&self, risen: Result<(String, String), Away>, limit: Ms) -> Result<(String, String), Shortfall> {
        let shortfall = |code, expected, seen| Shortfall {
            code,
            node: Some(self.node.clone()),
            expected,
            seen,
        };
        let up = || format!("{} runs as version {} and answers within {limit}", self.node, self.to);
        match (risen, &self.called) {
            (Ok((_, reports)), Some(called)) if reports != *called => Err(shortfall(
                "upgrade/version",
                format!("{} calls itself {called}, as version {}", self.node, self.to),
                format!("it calls itself {reports}"),
            )),
            (Ok(seen), _) => Ok(seen),
            (Err(Away::Ended(seen)), _) => Err(shortfall(EXITED, up(), seen)),
            (Err(Away::Silent(seen)), _) => Err(shortfall("upgrade/silent", up(), seen)),
        }
    }
}

/// That a batch did not get where it should; the first of its nodes stands for all, of which the records tell.
pub(super) fn failed(shortfalls: Vec<Shortfall>, code: Option<&'static str>) -> Failure {
    let seen: Vec<String> = shortfalls.iter().map(|one| one.seen.clone()).collect();
    let first = shortfalls.into_iter().next();
    let (of_first, expected) = first.map(|one| (one.code, one.expected)).unwrap_or_default();
    Failure::Step {
        code: code.unwrap_or(of_first),
        class: Class::ExpectationFailed,
        expected,
        seen: seen.join("; "),
    }
}

/// What could not be carried out.
fn undone(upgrade: &Upgrade, seen: String) -> Failure {
    Failure::Step {
        code: "infra/fault-failed",
        class: Class::Infrastructure,
        expected: format!("the nodes of {} are replaced by version {}", upgrade.id, upgrade.to),
        seen,
    }
}
