//! Upgrades: who is on the way to which version, which versions run side by side, and whether a batch may be followed by the next.

use std::sync::Arc;

use trialnet_model::crash::TAIL_LABEL;
use trialnet_model::record::UpgradeState;
use trialnet_model::upgrade::{KeyMove, Upgrade};
use trialnet_model::verdict::{Class, MixedReport, MoveReport, UpgradeReport};
use trialnet_model::{Action, FaultKind, Ms, NodeName, Step};

use super::faults::Life;
use super::nodes::Track;
use super::notes::Draft;
use super::{Judge, list};

/// So long, or three blocks, nothing has to grow for a chain to stand still.
const STILL: Ms = Ms::secs(3);

/// What is known of the gate of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateSeen {
    /// Its nodes are with the others and the network has grown; the quorum's height.
    Passed(u64),
    /// The process of this node has ended, so that it cannot be passed any more.
    Ended(NodeName),
    /// It is not passed: the node that is not with the others, if it is one, and what was seen.
    Waits(Option<NodeName>, String),
}

/// A node on its way from one version to another.
#[derive(Clone, Debug)]
pub(super) struct Moving {
    step: usize,
    node: usize,
    from: String,
    to: String,
    back: bool,
    begun: Ms,
    replaced: Option<Ms>,
    verified: Option<Ms>,
    reports: Option<String>,
    genesis: Option<String>,
    gated: Option<Ms>,
    failed: Option<(Ms, String)>,
}

/// A time in which nodes of the network ran different versions.
#[derive(Clone, Debug)]
pub(super) struct Mixed {
    from: Ms,
    to: Option<Ms>,
    versions: Vec<String>,
}

impl Life {
    /// Whether it is a batch of an upgrade that has not passed its gate: until then whatever its nodes do is its doing.
    pub(super) const fn is_moving(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Upgrade) && self.planned.is_some() && self.gated.is_none()
    }

    /// Whether it has ended or halted a node, and is not over.
    fn holds_down(&self, node: usize) -> bool {
        let down = self.fault.kind.ends_processes() || self.fault.kind == FaultKind::Pause;
        down && self.declared() && self.holds(node)
    }
}

impl Judge {
    /// Takes in how far a node has come.
    pub(super) fn moved(&mut self, id: &str, node: &str, (from, to): (&str, &str), back: bool, state: &UpgradeState) {
        let now = self.now;
        let of_it = |step: &&Step| matches!(&step.action, Action::Upgrade(upgrade) if upgrade.id == id);
        let Some(step) = self.plan.steps.iter().find(of_it).map(|step| step.index) else {
            return;
        };
        let Some(i) = self.index(node) else { return };
        if *state == UpgradeState::Begun {
            self.moves.push(Moving {
                step,
                node: i,
                from: from.to_owned(),
                to: to.to_owned(),
                back,
                begun: now,
                replaced: None,
                verified: None,
                reports: None,
                genesis: None,
                gated: None,
                failed: None,
            });
            return;
        }
        let known = |one: &&mut Moving| (one.step, one.node, one.back) == (step, i, back);
        let Some(one) = self.moves.iter_mut().rev().find(known) else {
            return;
        };
        match state {
            UpgradeState::Begun => {}
            UpgradeState::Replaced => {
                one.replaced = Some(now);
                to.clone_into(&mut self.runs[i]);
                self.mix();
                let plan = Arc::clone(&self.plan);
                if let Action::Upgrade(Upgrade { keys: Some(keys), .. }) = &plan.steps[step].action
                    && keys.to == node
                {
                    self.keys_moved(&keys.from, &keys.to);
                }
            }
            UpgradeState::Verified { reports } => {
                one.verified = Some(now);
                one.reports = Some(reports.clone());
            }
            UpgradeState::Genesis { reports } => one.genesis = Some(reports.clone()),
            UpgradeState::Gated { .. } => {
                one.gated = Some(now);
                self.gated(step, i, back);
            }
            UpgradeState::Failed { code, expected, seen } => {
                one.failed = Some((now, seen.clone()));
                let (begun, words) = (one.begun, self.last_words(i, seen));
                for at in self.lives_of(step, i, back) {
                    self.faults[at].failed = Some(now);
                }
                self.view_stale = true;
                let height = self.nodes[i].last.as_ref().map(|seen| seen.height);
                self.find(Draft {
                    node: Some(i),
                    height,
                    expected: expected.clone(),
                    seen: words,
                    step: Some(step),
                    ..Draft::new(code.clone(), Class::ExpectationFailed, begun)
                });
            }
        }
    }

    /// What was seen of a node, with how its process ended, if it did.
    fn last_words(&self, i: usize, seen: &str) -> String {
        let node = &self.nodes[i];
        match node.exit.as_ref().filter(|_| node.alive == Some(false)) {
            Some(exit) => format!("{seen}: {exit}"),
            None => seen.to_owned(),
        }
    }

    /// A node has passed its gate. With the last of its batch the batch is over, and so is each that had failed on these nodes: by the way back, or by a later step.
    fn gated(&mut self, step: usize, i: usize, back: bool) {
        let now = self.now;
        let done = |one: &Moving| one.gated.is_some();
        for at in self.lives_of(step, i, back) {
            let life = &self.faults[at];
            let passed = life.targets.iter().all(|node| {
                let last = |one: &&Moving| (one.step, one.node, one.back) == (step, *node, back);
                self.moves.iter().rev().find(last).is_some_and(done)
            });
            if !passed {
                continue;
            }
            let targets = life.targets.clone();
            for (other, life) in self.faults.iter_mut().enumerate() {
                let mended = life.failed.is_some() && life.targets.iter().all(|node| targets.contains(node));
                if other == at || mended {
                    life.gated = life.gated.or(Some(now));
                    life.failed = None;
                    life.reverted = life.reverted.or(Some(now));
                    life.revert_verified = life.revert_verified.or(Some(now));
                    life.recovered = life.recovered.or(Some(now));
                }
            }
        }
        self.view_stale = true;
    }

    /// The batch of a step that a node is in, on the way there or on the way back.
    fn lives_of(&self, step: usize, i: usize, back: bool) -> Vec<usize> {
        let Some(Action::Upgrade(upgrade)) = self.plan.steps.get(step).map(|step| &step.action) else {
            return Vec::new();
        };
        let batches = upgrade.batches.iter();
        let ids = batches.map(|batch| if back { &batch.back } else { &batch.forth });
        let ids: Vec<&str> = ids.map(|fault| fault.id.as_str()).collect();
        let of_it = |at: &usize| {
            let life = &self.faults[*at];
            ids.contains(&life.fault.id.as_str()) && life.targets.contains(&i)
        };
        (0..self.faults.len()).filter(of_it).collect()
    }

    /// Which versions run side by side from now on, once an upgrade has begun.
    pub(super) fn mix(&mut self) {
        if self.moves.is_empty() {
            return;
        }
        let now = self.now;
        let started = self.nodes.iter().zip(&self.runs).filter(|(node, _)| node.started);
        let mut versions: Vec<String> = started.map(|(_, version)| version.clone()).collect();
        versions.sort();
        versions.dedup();
        let open = self.mixed.last_mut().filter(|mixed| mixed.to.is_none());
        match (open, versions.len() > 1) {
            (Some(open), true) if open.versions == versions => {}
            (open, mixed) => {
                if let Some(open) = open {
                    open.to = Some(now);
                }
                if mixed {
                    self.mixed.push(Mixed {
                        from: now,
                        to: None,
                        versions,
                    });
                }
            }
        }
    }

    /// What is known of the gate of a batch, by the id of its fault; `goal` is the height that the quorum has to have reached.
    #[must_use]
    pub fn gate(&self, id: &str, goal: u64) -> GateSeen {
        let Some(at) = self.faults.iter().position(|life| life.fault.id == id) else {
            return GateSeen::Waits(None, format!("there is no \"{id}\""));
        };
        let life = &self.faults[at];
        let gone = |i: &&usize| self.nodes[**i].alive == Some(false) && !self.is_struck(**i);
        if let Some(i) = life.targets.iter().find(gone) {
            return GateSeen::Ended(self.nodes[*i].name.clone());
        }
        let (q, lag) = (self.heights.q, self.plan.invariants.max_lag);
        // One that was with the others once may stand still since.
        let with_others = |i: &usize| {
            let node = &self.nodes[*i];
            let near = |height: u64| self.blocks_behind(q, height) <= lag;
            node.silence.is_none() && node.last.as_ref().is_some_and(|seen| near(seen.height))
        };
        let away = if life.recovered.is_some() {
            life.targets.iter().copied().find(|i| !with_others(i))
        } else {
            let returning = self.returning(at);
            returning.first().or(life.targets.first()).copied()
        };
        match away {
            None if q >= goal => GateSeen::Passed(q),
            away => {
                let name = away.map(|i| self.nodes[i].name.clone());
                GateSeen::Waits(name, format!("the quorum's height is {q}; {}", self.heights_words()))
            }
        }
    }

    /// Whether another fault than an upgrade has taken a node away: they may strike meanwhile, and its end says nothing of the upgrade then.
    fn is_struck(&self, i: usize) -> bool {
        let other = |life: &&Life| life.fault.kind != FaultKind::Upgrade;
        self.faults.iter().filter(other).any(|life| life.holds_down(i))
    }

    /// A node has ended by itself: where an upgrade wants that of it, which may be before its step has begun, that is its doing.
    pub(super) fn halts(&mut self, i: usize) {
        let name = &self.nodes[i].name;
        let upgrades = self.plan.upgrades().map(|(_, upgrade)| upgrade);
        let ends = |upgrade: &&Upgrade| {
            upgrade
                .halt
                .is_some_and(|height| self.halted(name, height) == Some(Ok(())))
        };
        let batches = upgrades.filter(ends).flat_map(|upgrade| &upgrade.batches);
        let ids: Vec<String> = batches
            .filter(|batch| batch.nodes().contains(name))
            .map(|batch| batch.forth.id.clone())
            .collect();
        self.begin(&ids);
    }

    /// What these faults do has begun, maybe before their steps.
    fn begin(&mut self, ids: &[String]) {
        for life in self.faults.iter_mut().filter(|life| ids.contains(&life.fault.id)) {
            life.early |= life.planned.is_none();
            life.planned = life.planned.or(Some(self.now));
            self.view_stale = true;
        }
    }

    /// Whether a node that has ended did so by itself, in good order and with the block of this height as its last; what it did instead. `None`: it has not
    /// ended, or by another fault. Its last block may not have been seen any more.
    #[must_use]
    pub fn halted(&self, node: &str, height: u64) -> Option<Result<(), String>> {
        let i = self.index(node)?;
        let node = &self.nodes[i];
        if node.alive != Some(false) {
            return None;
        }
        let near = height.saturating_sub(self.plan.invariants.max_lag)..=height;
        if node.code == Some(0) && near.contains(&node.best) {
            return Some(Ok(()));
        }
        (!self.is_struck(i)).then(|| Err(end_of(node)))
    }

    /// Where the chain has reached the height of a plan that has passed, it is the doing of the plan's step that it stands still.
    pub(super) fn stopped_by_plans(&mut self) {
        let m = self.heights.m;
        let reached: Vec<_> = self.proposals.extract_if(.., |(_, height)| *height <= m).collect();
        for (id, _) in reached {
            let upgrades = self.plan.upgrades().filter(|(_, upgrade)| upgrade.id == id);
            let batches = upgrades.flat_map(|(_, upgrade)| &upgrade.batches);
            let mut stopped: Vec<String> = batches.map(|batch| batch.forth.id.clone()).collect();
            stopped.push(id);
            self.begin(&stopped);
        }
    }

    /// Whether a node stands still at a height for a plan: it runs, answers, and nobody has gone on for a while; what it does instead. `None`: it is not there yet.
    #[must_use]
    pub fn stands(&self, node: &str, height: u64) -> Option<Result<(), String>> {
        let i = self.index(node)?;
        let node = &self.nodes[i];
        if node.alive == Some(false) {
            return (!self.is_struck(i)).then(|| Err(end_of(node)));
        }
        let last = node.last.as_ref()?;
        if last.height > height {
            return Some(Err(format!("it went on to height {}", last.height)));
        }
        let still = STILL.max(Ms(3 * self.plan.network.block_time.0));
        let long = last.sent.since(self.heights.m_grew) >= still;
        (last.height == height && node.silence.is_none() && long).then_some(Ok(()))
    }

    /// How many nodes of an upgrade have passed their gates.
    #[must_use]
    pub fn moved_of(&self, id: &str) -> usize {
        let of_it = |(_, upgrade): &(&Step, &Upgrade)| upgrade.id == id;
        let step = self.plan.upgrades().find(of_it).map(|(step, _)| step.index);
        let passed = |one: &&Moving| Some(one.step) == step && !one.back && one.gated.is_some();
        self.moves.iter().filter(passed).count()
    }

    /// Whether no fault holds any of these nodes down, as far as is known; an upgrade that has failed holds nobody.
    #[must_use]
    pub fn are_free(&self, nodes: &[NodeName]) -> bool {
        let nodes: Vec<usize> = nodes.iter().filter_map(|node| self.index(node)).collect();
        let holds = |life: &Life| {
            let taken = !life.early || life.injected.is_some();
            !life.broken() && taken && nodes.iter().any(|i| life.holds_down(*i))
        };
        !self.faults.iter().any(holds)
    }

    /// Whether the process of a node is known to be gone.
    #[must_use]
    pub fn is_gone(&self, node: &str) -> bool {
        self.index(node).is_some_and(|i| self.nodes[i].alive == Some(false))
    }

    /// How often a node has ended without a cause in the plan; `None`: there is no such node.
    #[must_use]
    pub fn restarts(&self, node: &str) -> Option<u64> {
        Some(self.nodes[self.index(node)?].restarts)
    }

    /// What became of an upgrade in a few words.
    pub(super) fn upgrade_words(&self, step: usize, upgrade: &Upgrade) -> String {
        let moved = self.moved_of(&upgrade.id);
        let back = self.moves.iter().filter(|one| one.step == step && one.back);
        let back: Vec<String> = back
            .filter(|one| one.gated.is_some())
            .map(|one| self.nodes[one.node].name.clone())
            .collect();
        if let Some(KeyMove { from, to, .. }) = &upgrade.keys {
            return match moved {
                2 => format!("{to} validates with the key of {from}"),
                _ => format!("{to} did not take the place of {from}"),
            };
        }
        let words = format!("{moved} of {} nodes moved to {}", upgrade.nodes().count(), upgrade.to);
        if back.is_empty() {
            return words;
        }
        format!("{words}; back again: {}", list(back))
    }

    /// What was seen of a node, with what its log complained of: since something was done to it the first line, and of one that has just fallen
    /// behind the last. That says more than where its program ended.
    pub(super) fn with_complaint(&self, draft: &Draft) -> String {
        let seen = draft.seen.as_str();
        let Some(i) = draft.node else { return seen.to_owned() };
        let mut of_it = self.complaints.iter().filter(|(_, of, _)| *of == i);
        let line = if draft.code.starts_with("upgrade/") {
            of_it.find(|(at, _, _)| *at >= draft.since)
        } else if draft.code.starts_with("liveness/") {
            of_it.next_back()
        } else {
            None
        };
        let Some((_, _, line)) = line else {
            return seen.to_owned();
        };
        let head = seen.split_once(TAIL_LABEL).map_or(seen, |(head, _)| head);
        if head.contains(line.trim()) {
            return head.to_owned();
        }
        format!("{head}; its log says: {line}")
    }

    pub(super) fn upgrade_reports(&self) -> Vec<UpgradeReport> {
        let ms = |at: Ms| self.since_ready(at);
        let report = |(step, upgrade): (&Step, &Upgrade)| UpgradeReport {
            id: upgrade.id.clone(),
            step: step.index,
            to: upgrade.to.clone(),
            nodes: (self.moves.iter())
                .filter(|one| one.step == step.index)
                .map(|one| MoveReport {
                    node: self.nodes[one.node].name.clone(),
                    from: one.from.clone(),
                    to: one.to.clone(),
                    back: one.back,
                    begun_ms: ms(one.begun),
                    replaced_ms: one.replaced.map(ms),
                    verified_ms: one.verified.map(ms),
                    reports: one.reports.clone(),
                    genesis: one.genesis.clone(),
                    gated_ms: one.gated.map(ms),
                    failed_ms: one.failed.as_ref().map(|(at, _)| ms(*at)),
                })
                .collect(),
        };
        self.plan.upgrades().map(report).collect()
    }

    pub(super) fn mixed_reports(&self) -> Vec<MixedReport> {
        let ms = |at: Ms| self.since_ready(at);
        let report = |mixed: &Mixed| MixedReport {
            versions: mixed.versions.clone(),
            from_ms: ms(mixed.from),
            to_ms: mixed.to.map(ms),
        };
        self.mixed.iter().map(report).collect()
    }

    /// The version that each node runs in the end, where any was moved.
    pub(super) fn versions_now(&self) -> std::collections::BTreeMap<NodeName, String> {
        if self.moves.is_empty() {
            return std::collections::BTreeMap::new();
        }
        let nodes = self.nodes.iter().zip(&self.runs);
        nodes
            .map(|(node, version)| (node.name.clone(), version.clone()))
            .collect()
    }
}

/// How a node has ended, and where it was then.
fn end_of(node: &Track) -> String {
    let exit = node.exit.as_deref().unwrap_or("it was ended");
    format!("{exit}; it was at height {}", node.best)
}
