//! The lives of the faults, what they amount to together, and what must not happen while they are on.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::quorum::{Effect, Forecast};
use trialnet_model::record::FaultState;
use trialnet_model::verdict::Class;
use trialnet_model::{
    Action, Expect, Fault, FaultKind, Invariant, Lasts, Ms, NodeName, Plan, Repeat, Step, Targets, Timed, What, Window,
};

use super::Judge;
use super::effects::{effect_of, forecast, sides, slack};
use super::fault_scope::Commits;
use super::notes::Draft;

/// So many samples in a row have to be with the others.
pub(super) const STEADY: u32 = 3;

/// A fault as the records tell its life.
#[derive(Clone, Debug)]
pub(super) struct Life {
    pub(super) fault: Fault,
    /// Whether the platform brings its targets back by itself.
    pub(super) comes_back: bool,
    /// The step that injects it; `None`: a fault of the rehearsal.
    pub(super) step: Option<usize>,
    /// The fault of which it is one more time, by its id.
    pub(super) again: Option<String>,
    /// As resolved.
    pub(super) targets: Vec<usize>,
    pub(super) planned: Option<Ms>,
    pub(super) injected: Option<Ms>,
    pub(super) verified: Option<Ms>,
    pub(super) reverted: Option<Ms>,
    pub(super) revert_verified: Option<Ms>,
    /// No probe saw its effect, or it vanished; or it was more than asked.
    pub(super) no_effect: Option<Ms>,
    /// It struck more than it names.
    pub(super) stronger: bool,
    /// It could not be taken back.
    pub(super) stuck: Option<Ms>,
    /// How high its targets had said they were before it began, if what they say from then on may never be kept.
    pub(super) kept: BTreeMap<usize, u64>,
    /// Others have taken the places of some of its targets, for whom it is over.
    pub(super) dropped: Option<Ms>,
    /// These targets, and when.
    pub(super) left: BTreeMap<usize, Ms>,
    /// Targets that a `start` has brought back while it holds others down.
    started: BTreeSet<usize>,
    /// Somebody began to end it.
    pub(super) ending: Option<Ms>,
    /// Of a batch of an upgrade: its nodes ended by themselves, as they have to, before anybody took them.
    pub(super) early: bool,
    /// It was ended by hand, not by a step or by its time.
    pub(super) by_hand: Option<Ms>,
    /// Of a batch of an upgrade: it has passed its gate, or was taken back.
    pub(super) gated: Option<Ms>,
    /// Of such a batch: it did not come so far, which is found.
    pub(super) failed: Option<Ms>,
    /// For so long after the revert its targets are not judged: the limit of its `expect.recovery`, or `limits.settle`.
    pub(super) patience: Ms,
    /// M when the revert was verified, and how many samples in a row each node has been with the others since.
    pub(super) recovery: Option<(u64, BTreeMap<usize, u32>)>,
    pub(super) recovered: Option<Ms>,
    /// Why the rehearsal left it out.
    pub(super) skipped: Option<String>,
    /// Of a fault of the rehearsal: its recovery was asked for.
    pub(super) overdue_judged: bool,
    /// M when the effect was verified, and what grew beyond it.
    pub(super) cut: Option<Cut>,
    /// The blocks committed while it was active; `None` until it is verified.
    pub(super) commits: Option<Commits>,
    /// When Kubernetes first restarted a target, for a fault that ends in this way.
    pub(super) restarted: Option<Ms>,
}

/// Growth after a cut.
#[derive(Clone, Debug)]
pub(super) struct Cut {
    /// One block time after *verified*; samples sent later are judged.
    pub(super) from: Ms,
    /// The highest height of any sample sent before.
    pub(super) base: u64,
    /// The first node that grew beyond `base` and the slack: its height, and when.
    pub(super) grew: Option<(usize, u64, Ms)>,
}

/// What the faults that may be in force amount to; the pessimistic view, by which liveness is judged.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) set: Vec<usize>,
    /// Nodes that are not part of the network yet.
    absent: Vec<usize>,
    pub(super) since: Ms,
    pub(super) forecast: Option<Forecast>,
    /// Since when the network has to go on without a break.
    pub(super) goes_on: Option<Ms>,
    /// By node: whether it is on a side with a quorum.
    pub(super) quorum_side: Vec<bool>,
    /// What slow links add to `max_stall`.
    pub(super) slow: Ms,
    /// The most that they have added since Q last grew.
    pub(super) slow_of_late: Ms,
}

/// What the faults that are certainly on amount to; by it a side without quorum must not grow.
#[derive(Clone, Debug, Default)]
pub(super) struct Certain {
    pub(super) set: Vec<usize>,
    absent: Vec<usize>,
    /// The voting powers by which it was reckoned.
    powers: Vec<u64>,
    cut: Option<Cut>,
    /// By node: whether it is up on a side without a quorum.
    without: Vec<bool>,
    /// Whether no side has a quorum.
    pub(super) halted: bool,
}

impl Life {
    /// The lives of all faults of a plan, before they begin.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let of_steps = plan
            .faults()
            .map(|(step, fault)| Self::new(plan, Some(step.index), fault));
        let repeats = plan.repeats.iter().filter_map(|Repeat { step, fault, .. }| {
            let (_, first) = plan.faults().find(|(of, _)| of.index == *step)?;
            let patience = Self::new(plan, Some(*step), first).patience;
            Some(Self {
                again: Some(first.id.clone()),
                patience,
                ..Self::new(plan, Some(*step), fault)
            })
        });
        let batches = plan.upgrades().flat_map(|(step, upgrade)| {
            let both = upgrade.batches.iter().flat_map(|batch| [&batch.forth, &batch.back]);
            both.map(|fault| Self::new(plan, Some(step.index), fault))
        });
        let rehearsed = plan.chaos.iter().flat_map(|chaos| {
            let life = |timed: &Timed| Self {
                patience: chaos.recovery,
                ..Self::new(plan, None, &timed.fault)
            };
            chaos.schedule.iter().map(life)
        });
        let mut all: Vec<Self> = of_steps.chain(repeats).chain(batches).chain(rehearsed).collect();
        // Each fault before its repetitions, for reports; nothing is reckoned by it.
        all.sort_by_key(|life| life.step.unwrap_or(usize::MAX));
        all
    }

    fn new(plan: &Plan, step: Option<usize>, fault: &Fault) -> Self {
        let targets = match &fault.targets {
            Targets::Nodes(names) => names.iter().filter_map(|name| plan.node_index(name)).collect(),
            Targets::Leader { .. } => Vec::new(),
        };
        let patience = plan.steps.iter().find_map(|step| match &step.action {
            Action::Expect(Expect {
                what: What::Recovery { of },
                window: Window::Within(within),
                ..
            }) if *of == fault.id => Some(*within),
            _ => None,
        });
        Self {
            fault: fault.clone(),
            comes_back: plan.comes_back(fault),
            step,
            again: None,
            targets,
            planned: None,
            injected: None,
            verified: None,
            reverted: None,
            revert_verified: None,
            no_effect: None,
            stronger: false,
            stuck: None,
            kept: BTreeMap::new(),
            dropped: None,
            left: BTreeMap::new(),
            started: BTreeSet::new(),
            ending: None,
            early: false,
            by_hand: None,
            gated: None,
            failed: None,
            patience: patience.unwrap_or(plan.limits.settle),
            recovery: None,
            recovered: None,
            skipped: None,
            overdue_judged: false,
            cut: None,
            commits: None,
            restarted: None,
        }
    }

    /// Whether an id of the file means it: its own, or that of the first of its series.
    pub(super) fn is_of(&self, id: &str) -> bool {
        self.fault.id == id || self.again.as_deref() == Some(id)
    }

    /// Whether it is one more time of a fault and its effect is still to be seen.
    pub(super) const fn comes_again(&self) -> bool {
        self.again.is_some() && self.verified.is_none() && self.skipped.is_none() && !self.broken()
    }

    /// Whether it is on this node, once it is on.
    pub(super) fn holds(&self, node: usize) -> bool {
        self.targets.contains(&node) && !self.left.contains_key(&node) && !self.started.contains(&node)
    }

    /// Whether a `start` has brought this target back, while others are still held.
    pub(super) fn gave_back(&self, node: usize) -> bool {
        self.started.contains(&node)
    }

    /// Whether it explains what the node does: also for a while after it was dropped there, for whoever took the node's place has to come up.
    fn explains(&self, node: usize, now: Ms) -> bool {
        let left = self.left.get(&node);
        let struck = self.targets.contains(&node) && !self.started.contains(&node);
        struck && left.is_none_or(|at| now <= *at + self.patience)
    }

    /// From the step's begin until a probe saw that it is gone.
    pub(super) const fn declared(&self) -> bool {
        self.is_moving() || self.planned.is_some() && self.revert_verified.is_none() && self.skipped.is_none()
    }

    /// Whether what its targets do may still be its doing: declared, or reverted and its targets not yet with the others.
    pub(super) fn in_force(&self, now: Ms) -> bool {
        match self.revert_verified {
            _ if self.is_moving() => true,
            _ if self.planned.is_none() || self.skipped.is_some() => false,
            None => true,
            Some(at) => self.recovered.is_none() && now <= at + self.patience,
        }
    }

    /// The moment from which its effect is no longer certain.
    pub(super) fn certain_until(&self) -> Option<Ms> {
        let timed = match (self.fault.lasts, self.verified) {
            (Lasts::For(time), Some(verified)) => Some(verified + time),
            _ => None,
        };
        let ended = [
            self.ending,
            self.dropped,
            self.reverted,
            self.revert_verified,
            self.no_effect,
        ];
        (ended.into_iter().chain([timed])).flatten().min()
    }

    /// Whether its effect is certainly there: verified, and nobody has begun to end it.
    fn certain(&self, now: Ms) -> bool {
        // What the platform brings back may be there again before its absence was even recorded, what was drained on another machine. Nobody knows
        // when a node has to write. A chain that goes on past the height of a plan breaks its word, but no safety.
        self.verified.is_some()
            && !matches!(self.fault.lasts, Lasts::Itself)
            && !self.comes_back
            && !matches!(
                self.fault.kind,
                FaultKind::Drain | FaultKind::Fill(_) | FaultKind::ReadOnly | FaultKind::Halt(_)
            )
            && self.certain_until().is_none_or(|until| now < until)
    }

    /// Whether it may well last to the very end: nobody has to start a process again that was to stay dead, or to have the program of a plan.
    pub(super) fn may_stay(&self) -> bool {
        let dead = matches!(self.fault.kind, FaultKind::Kill | FaultKind::Stop | FaultKind::Halt(_));
        let held = matches!(self.fault.lasts, Lasts::UntilHealed | Lasts::Platform) && !self.comes_back;
        dead && held && self.reverted.is_none()
    }

    /// Whether it explains that a process of its targets ends without being asked.
    fn ends_processes(&self) -> bool {
        match &self.fault.kind {
            // `crash@12`: the height stands after the word. No other misbehaviour excuses a node that dies.
            FaultKind::Misbehave { how, .. } => how.split(['@', '=']).next() == Some("crash"),
            kind => kind.ends_processes() || kind.stops_writing(),
        }
    }

    /// Whether it does nothing to a process that was started after it had struck. Where it struck one component, others may end for that later.
    const fn strikes_once(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Kill | FaultKind::Stop | FaultKind::Restart)
            && self.fault.component.is_none()
    }

    /// Whether it explains that trialnet ends or starts a process of its targets. One that misbehaves and cannot be told to stop
    /// is started anew.
    pub(super) const fn restarts_processes(&self) -> bool {
        self.fault.kind.ends_processes()
            || matches!(self.fault.kind, FaultKind::Misbehave { .. })
            || self.stops_writing()
    }

    /// Whether it explains that its targets do not answer.
    const fn silences(&self) -> bool {
        match &self.fault.kind {
            FaultKind::Kill
            | FaultKind::Remove(_)
            | FaultKind::Drain
            | FaultKind::Machine(_)
            | FaultKind::Stop
            | FaultKind::Restart
            | FaultKind::Upgrade
            | FaultKind::Pause
            | FaultKind::ReadOnly
            | FaultKind::Misbehave { .. } => true,
            FaultKind::Fill(fill) => fill.is_whole(),
            FaultKind::Stress(stress) => stress.cpu > 0,
            FaultKind::Halt(_)
            | FaultKind::Cordon
            | FaultKind::Partition { .. }
            | FaultKind::Isolate
            | FaultKind::Delay { .. }
            | FaultKind::Loss { .. }
            | FaultKind::Bandwidth { .. } => false,
        }
    }

    /// Whether a `start` step ends it for the nodes that it names.
    pub(super) const fn ends_by_start(&self) -> bool {
        self.restarts_processes() && !self.stops_writing() && !self.comes_back && !self.fault.kind.strikes_machines()
    }

    /// Whether the data of its targets go with a pod, at a moment that only the platform knows.
    const fn removes_data(&self) -> bool {
        self.fault.wipe && matches!(self.fault.kind, FaultKind::Remove(_) | FaultKind::Drain)
    }

    /// Whether its targets cannot write: they may end for it, and what they said last may never have been written.
    const fn stops_writing(&self) -> bool {
        self.fault.kind.stops_writing()
    }

    /// The moment from which its targets are on their way back, as far as is known.
    pub(super) fn back_since(&self) -> Ms {
        self.revert_verified.or(self.reverted).unwrap_or_default()
    }

    const fn is_partition(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Partition { .. })
    }

    /// Whether it certainly keeps the whole of each target from doing anything.
    const fn stills(&self) -> bool {
        let still = matches!(
            self.fault.kind,
            FaultKind::Kill | FaultKind::Stop | FaultKind::Pause | FaultKind::Machine(_)
        );
        still && self.fault.component.is_none()
    }

    /// Why what was judged under it proves nothing, if it was not what was asked.
    pub(super) fn flaw(&self) -> Option<String> {
        let id = &self.fault.id;
        self.no_effect?;
        Some(match (self.stronger, self.verified) {
            (true, _) => format!("\"{id}\" struck more than it names"),
            (false, Some(_)) => format!("the effect of \"{id}\" vanished"),
            (false, None) => format!("\"{id}\" had no effect"),
        })
    }

    /// Whether it had its effect and was really taken back, as far as is known.
    pub(super) const fn broken(&self) -> bool {
        self.no_effect.is_some() || self.stuck.is_some() || self.failed.is_some()
    }
}

impl Judge {
    /// Takes in a state of a fault's life.
    pub(super) fn fault_state(&mut self, id: &str, state: FaultState, targets: &[String], detail: &str) {
        let Some(at) = self.faults.iter().position(|life| life.fault.id == id) else {
            return;
        };
        let now = self.now;
        let resolved: Vec<usize> = targets.iter().filter_map(|name| self.index(name)).collect();
        let m = self.heights.m;
        let grace = self.grace();
        let life = &mut self.faults[at];
        // Of these two states the record names others than all that it strikes.
        if !resolved.is_empty() && !matches!(state, FaultState::Dropped | FaultState::Stronger) {
            life.targets.clone_from(&resolved);
        }
        match state {
            FaultState::Planned => {
                life.planned = life.planned.or(Some(now));
                if life.strikes_once() {
                    // That a process was started anew before says nothing of what this does to it.
                    for node in &life.targets {
                        self.nodes[*node].raised = false;
                    }
                }
                if life.stops_writing() {
                    let nodes = &self.nodes;
                    life.kept = life.targets.iter().map(|node| (*node, nodes[*node].floor)).collect();
                }
            }
            FaultState::Injected => life.injected = life.injected.or(Some(now)),
            FaultState::Verified => {
                life.verified = life.verified.or(Some(now));
                life.commits
                    .get_or_insert(Commits::new(m, now, self.plan.poll_interval()));
                life.cut = Some(Cut {
                    from: now + grace,
                    base: m,
                    grew: None,
                });
            }
            FaultState::ByHand => {
                life.ending = life.ending.or(Some(now));
                life.by_hand = life.by_hand.or(Some(now));
            }
            FaultState::Reverted => life.reverted = life.reverted.or(Some(now)),
            FaultState::RevertVerified => {
                life.reverted = life.reverted.or(Some(now));
                life.revert_verified = life.revert_verified.or(Some(now));
                life.recovery = Some((m, BTreeMap::new()));
                self.settle_anew();
            }
            // Of a network that is being removed nothing can be said.
            FaultState::NoEffect | FaultState::Stronger | FaultState::RevertFailed if self.closed.is_some() => {}
            FaultState::NoEffect => self.fault_broken(at, "infra/fault-no-effect", &[], detail),
            FaultState::Stronger => self.fault_broken(at, "infra/fault-stronger", &resolved, detail),
            FaultState::RevertFailed => self.fault_broken(at, "infra/revert-failed", &[], detail),
            FaultState::AlreadyEnded => {}
            FaultState::Dropped => {
                life.dropped = life.dropped.or(Some(now));
                life.left.extend(resolved.into_iter().map(|node| (node, now)));
            }
            FaultState::Skipped => life.skipped = Some(detail.to_owned()),
        }
        // Whatever else happens, a fault that has a state was planned.
        if !matches!(state, FaultState::AlreadyEnded | FaultState::Skipped) {
            let life = &mut self.faults[at];
            life.planned = life.planned.or(Some(now));
        }
        self.view_stale = true;
    }

    /// A fault is not what was asked; `besides` are those that it struck and does not name.
    fn fault_broken(&mut self, at: usize, code: &'static str, besides: &[usize], detail: &str) {
        let now = self.now;
        let life = &mut self.faults[at];
        let step = life.step;
        let word = life.fault.kind.word();
        let id = life.fault.id.clone();
        let expected = match code {
            "infra/revert-failed" => {
                life.stuck = life.stuck.or(Some(now));
                format!("a probe sees that {word} \"{id}\" is gone")
            }
            // What was struck besides may be what the chain suffers from: it is as little evidence as no effect.
            _ => {
                life.no_effect = life.no_effect.or(Some(now));
                if code == "infra/fault-stronger" {
                    life.stronger = true;
                    format!("{word} \"{id}\" strikes what it names and nothing else")
                } else {
                    format!("a probe sees the effect of {word} \"{id}\" to its end")
                }
            }
        };
        let node = match (besides, life.targets.as_slice()) {
            ([first, ..], _) | ([], [first]) => Some(*first),
            _ => None,
        };
        let height = node.map_or(self.heights.q, |i| self.nodes[i].best);
        if step.is_some_and(|step| self.notes.about_step(code, step)) {
            return;
        }
        // It was started and has ended by itself, which was found.
        let ended = |i: &usize| self.nodes[*i].gone && self.nodes[*i].exit.is_some();
        let told = !self.off(Invariant::Restarts) && self.faults[at].targets.iter().any(ended);
        if code == "infra/revert-failed" && told {
            return;
        }
        self.find(Draft {
            node,
            height: (height > 0).then_some(height),
            expected,
            seen: detail.to_owned(),
            step,
            ..Draft::new(code, Class::Infrastructure, now)
        });
    }

    /// A `start` step has brought nodes back: what held them down is over for them, also where it goes on for others.
    pub(super) fn brought_back(&mut self, nodes: &[NodeName], began: Ms) {
        let nodes: Vec<usize> = nodes.iter().filter_map(|name| self.index(name)).collect();
        for life in &mut self.faults {
            let before = life.declared() && life.planned.is_some_and(|planned| planned <= began);
            if before && life.ends_by_start() && life.ends_processes() {
                let back = life.targets.iter().filter(|i| nodes.contains(i));
                life.started.extend(back);
            }
        }
        self.view_stale = true;
    }

    /// Whether a step failed with this code for what a finding about one of its faults, or about the ground under their targets, says already.
    pub(super) fn told_of_fault(&self, code: &str, step: usize) -> bool {
        let healed = |life: &Life| match self.plan.steps.get(step).map(|step| &step.action) {
            Some(Action::Heal { faults }) => faults.iter().any(|id| life.is_of(id)),
            _ => false,
        };
        let troubled = |life: &Life| life.targets.iter().any(|i| self.nodes[*i].troubled);
        self.faults.iter().any(|life| match code {
            "infra/fault-failed" => life.step == Some(step) && (life.no_effect.is_some() || troubled(life)),
            "infra/revert-failed" => healed(life) && life.stuck.is_some(),
            _ => false,
        })
    }

    /// Notes that a node's process has started, which ends the faults that leave its restart to Kubernetes.
    pub(super) fn note_restart(&mut self, node: usize) {
        for life in &mut self.faults {
            if life.comes_back && life.declared() && life.targets.contains(&node) {
                life.restarted.get_or_insert(self.now);
            }
        }
    }

    /// Remembers that these faults are being ended.
    pub(super) fn ending(&mut self, ids: impl Fn(&Life) -> bool) {
        let now = self.now;
        for life in &mut self.faults {
            if life.declared() && ids(life) {
                life.ending = life.ending.or(Some(now));
                self.view_stale = true;
            }
        }
    }

    /// Whether nothing of a fault is left, as far as is known: its revert was seen, or it is known to be broken.
    #[must_use]
    pub fn is_over(&self, id: &str) -> bool {
        let over = |life: &Life| life.revert_verified.is_some() || life.broken() || life.skipped.is_some();
        self.faults.iter().filter(|life| life.fault.id == id).all(over)
    }

    /// A fault and its repetitions, without those that were left out.
    pub(super) fn series(&self, id: &str) -> Vec<usize> {
        let of = |at: &usize| self.faults[*at].is_of(id) && self.faults[*at].skipped.is_none();
        (0..self.faults.len()).filter(of).collect()
    }

    /// The ids of the faults that are on.
    pub(super) fn faults_on(&self) -> Vec<String> {
        self.faults
            .iter()
            .filter(|life| life.declared())
            .map(|life| life.fault.id.clone())
            .collect()
    }

    /// What messages that are under way may take after a cut: one block time, and the greatest delay that is on, both ways.
    pub(super) fn grace(&self) -> Ms {
        let slow = self.slowest();
        self.plan.network.block_time + slow + slow
    }

    fn slowest(&self) -> Ms {
        let slow = |life: &Life| match &life.fault.kind {
            FaultKind::Delay { latency, jitter, .. } if life.in_force(self.now) => *latency + *jitter,
            _ => Ms(0),
        };
        self.faults.iter().map(slow).max().unwrap_or_default()
    }

    /// Nodes that are not part of the network yet: not started, or started late and not with the others so far.
    pub(super) fn absent(&self) -> Vec<usize> {
        let absent = |i: &usize| !self.nodes[*i].started || self.nodes[*i].join_by.is_some();
        (0..self.nodes.len()).filter(absent).collect()
    }

    pub(super) fn effects(&self, set: &[usize], absent: &[usize]) -> Vec<Effect> {
        let of = |&at: &usize| {
            let life = &self.faults[at];
            let held = life.targets.iter().copied().filter(|i| !life.started.contains(i));
            effect_of(&self.plan, &life.fault, &held.collect::<Vec<_>>())
        };
        let mut effects: Vec<Effect> = set.iter().filter_map(of).collect();
        if !absent.is_empty() {
            effects.push(Effect::Down(absent.iter().copied().collect()));
        }
        effects
    }

    /// What must happen if only these faults are on, and which nodes are then on a side with a quorum.
    pub(super) fn under(&self, set: &[usize]) -> (Forecast, Vec<bool>) {
        let absent = self.absent();
        let effects = self.effects(set, &absent);
        if effects.is_empty() {
            return (Forecast::MustGoOn, vec![true; self.nodes.len()]);
        }
        let mut quorum_side = vec![false; self.nodes.len()];
        for side in sides(&self.net, &effects).into_iter().filter(|side| side.quorum) {
            for node in side.nodes.into_iter().filter(|node| *node < self.nodes.len()) {
                quorum_side[node] = true;
            }
        }
        let forecast = match forecast(&self.net, &effects) {
            Forecast::MustGoOn if self.may_lack_links() => Forecast::Undetermined,
            forecast => forecast,
        };
        (forecast, quorum_side)
    }

    /// Whether there may be fewer links than the sums reckon with: found nodes count as everybody's peers, until one turns out to have fewer. Behind
    /// sentries, say, a network may fall apart that need not by the sum.
    fn may_lack_links(&self) -> bool {
        let others = self.nodes.len() as u64 - 1;
        self.plan.network.attach.is_some() && self.nodes.iter().any(|node| node.most_peers < Some(others))
    }

    /// Brings both views of the faults up to date; cheap where nothing has changed.
    pub(super) fn refresh(&mut self) {
        let now = self.now;
        // Nodes on their way in are among the absent ones.
        for at in 0..self.view.absent.len() {
            let node = &mut self.nodes[self.view.absent[at]];
            if node.join_by.is_some_and(|by| now > by) {
                node.join_by = None;
                self.view_stale = true;
            }
        }
        let force = |at: &usize| self.faults[*at].in_force(now);
        let sure = |at: &usize| self.faults[*at].certain(now);
        let all = 0..self.faults.len();
        let same = all.clone().filter(force).eq(self.view.set.iter().copied())
            && all.clone().filter(sure).eq(self.certain.set.iter().copied());
        if !self.view_stale && same {
            return;
        }
        let set: Vec<usize> = all.clone().filter(force).collect();
        let certain: Vec<usize> = all.filter(sure).collect();
        self.view_stale = false;
        let absent = self.absent();
        // Those on their way in may vote already.
        let away: Vec<usize> = (0..self.nodes.len()).filter(|i| !self.nodes[*i].started).collect();
        if certain != self.certain.set || away != self.certain.absent || self.net.powers != self.certain.powers {
            self.renew_certain(certain, &away);
        }
        let (forecast, quorum_side) = self.under(&set);
        // A height takes three messages one after the other, and a few rounds where time-outs are shorter than the links.
        let slow = Ms(self.slowest().0.saturating_mul(10));
        let grew = self.heights.q_grew > self.view.since;
        let before = if grew { self.view.slow } else { self.view.slow_of_late };
        // The batches of an upgrade are no change: how long the chain stands still through them is what is rehearsed.
        let other = |at: &&usize| self.faults[**at].fault.kind != FaultKind::Upgrade;
        let same = set.iter().filter(other).eq(self.view.set.iter().filter(other))
            && absent == self.view.absent
            && self.view.forecast == Some(forecast);
        let goes_on = (forecast == Forecast::MustGoOn).then(|| self.view.goes_on.unwrap_or(now));
        self.view = View {
            since: if same { self.view.since } else { now },
            goes_on,
            set,
            absent,
            forecast: Some(forecast),
            quorum_side,
            slow,
            slow_of_late: before.max(slow),
        };
    }

    fn renew_certain(&mut self, set: Vec<usize>, absent: &[usize]) {
        let effects = self.effects(&set, absent);
        let sides = sides(&self.net, &effects);
        let mut without = vec![false; self.nodes.len()];
        for side in sides.iter().filter(|side| !side.quorum) {
            for &node in side.nodes.iter().filter(|node| **node < self.nodes.len()) {
                without[node] = true;
            }
        }
        self.certain = Certain {
            cut: (!set.is_empty()).then(|| Cut {
                from: self.now + self.grace(),
                base: self.heights.m,
                grew: None,
            }),
            halted: !sides.iter().any(|side| side.quorum),
            set,
            absent: absent.to_vec(),
            powers: self.net.powers.clone(),
            without,
        };
    }

    /// Growth where there must be none.
    pub(super) fn cut_growth(&mut self, i: usize, height: u64, sent: Ms) {
        let slack = slack(&self.net);
        let now = self.now;
        for life in &mut self.faults {
            // An answer may be younger than its request: what counts is that it was here before the end.
            let until = life.certain_until();
            if let Some(cut) = &mut life.cut
                && until.is_none_or(|until| now < until)
            {
                cut.see(i, height, sent, slack);
            }
        }
        for changed in self.changed.values_mut() {
            if let Some(cut) = &mut changed.cut
                && changed.until.is_none_or(|until| now < until)
            {
                cut.see(i, height, sent, slack);
            }
        }
        let off = self.off(Invariant::Minority);
        let Some(cut) = &mut self.certain.cut else { return };
        if sent <= cut.from {
            cut.base = cut.base.max(height);
            return;
        }
        let base = cut.base;
        if height <= base.saturating_add(slack) || !self.certain.without[i] || off {
            return;
        }
        // One cause: what more grows under the same cut is counted.
        let first = cut.grew.is_none();
        cut.grew.get_or_insert((i, height, sent));
        let draft = self.growth_draft(i, height, base, sent);
        if first {
            self.find(draft);
        } else {
            self.notes.once_more(&draft.code, height);
        }
    }

    /// The finding that a node grew although its side has no quorum.
    pub(super) fn growth_draft(&self, i: usize, height: u64, base: u64, sent: Ms) -> Draft {
        let slack = slack(&self.net);
        let (code, whom) = if self.certain.halted {
            ("safety/grew-without-quorum", "no side has a quorum")
        } else {
            ("safety/minority-growth", "its side has no quorum")
        };
        Draft {
            node: Some(i),
            height: Some(height),
            expected: format!(
                "no height above {} while {whom}: the highest at the cut was {base}",
                base.saturating_add(slack)
            ),
            seen: format!("height {height}; {}", self.heights_words()),
            rests_on: self.certain.set.clone(),
            ..Draft::new(code, Class::SafetyViolated, sent)
        }
    }

    /// Counts a sample for the faults whose targets are on their way back.
    pub(super) fn recovering(&mut self, i: usize, height: u64, sent: Ms) {
        let (q, lag) = (self.heights.q, self.plan.invariants.max_lag);
        if self.nodes[i].join_by.is_some() && self.has_joined(height) {
            self.nodes[i].join_by = None;
            self.view_stale = true;
        }
        if let Some((mark, from)) = self.settle_mark {
            let with = sent >= from && height > mark && q.saturating_sub(height) <= lag;
            let node = &mut self.nodes[i];
            node.settled = if with { node.settled + 1 } else { 0 };
        }
        for at in 0..self.faults.len() {
            let life = &mut self.faults[at];
            let (Some(since), None) = (life.revert_verified, life.recovered) else {
                continue;
            };
            let Some((mark, counts)) = &mut life.recovery else {
                continue;
            };
            if sent < since {
                continue;
            }
            let count = counts.entry(i).or_insert(0);
            if height > *mark && q.saturating_sub(height) <= lag {
                *count += 1;
            } else if *count < STEADY {
                *count = 0;
            }
            if self.returning(at).is_empty() && self.returned(at) {
                self.faults[at].recovered = Some(sent.max(since));
                self.view_stale = true;
            }
        }
    }

    /// The nodes that a fault has to give back: its targets; of a partition all nodes. Not those that another fault holds.
    fn concerned_by(&self, at: usize) -> Vec<usize> {
        let life = &self.faults[at];
        // What only slows the nodes of a batch down is no reason not to wait for them.
        let batch = matches!(life.fault.kind, FaultKind::Upgrade);
        let takes_away = |life: &Life| {
            let cuts = matches!(life.fault.kind, FaultKind::Partition { .. } | FaultKind::Isolate);
            cuts || life.ends_processes() || life.fault.kind == FaultKind::Pause
        };
        let held = |node: &usize| {
            // A batch that has failed holds nobody: its nodes are on their way back, or are left as they are. Nor does what only slows nodes down.
            let counts =
                |life: &Life| life.failed.is_none() && !life.fault.kind.only_slows() && (!batch || takes_away(life));
            let holds = |life: &Life| life.declared() && counts(life) && life.holds(*node);
            let by = |(other, life): (usize, &Life)| other != at && holds(life);
            self.faults.iter().enumerate().any(by)
        };
        let all = (0..self.nodes.len()).filter(|node| self.nodes[*node].started);
        let nodes: Vec<usize> = if life.is_partition() {
            all.collect()
        } else {
            life.targets.clone()
        };
        nodes.into_iter().filter(|node| !held(node)).collect()
    }

    /// The nodes of a reverted fault that are not with the others yet.
    pub(super) fn returning(&self, at: usize) -> Vec<usize> {
        let Some((_, counts)) = &self.faults[at].recovery else {
            return self.concerned_by(at);
        };
        let back = |node: &usize| counts.get(node).is_some_and(|count| *count >= STEADY);
        self.concerned_by(at).into_iter().filter(|node| !back(node)).collect()
    }

    fn returned(&self, at: usize) -> bool {
        !self.concerned_by(at).is_empty()
    }

    /// Whether a declared fault on the node explains that a process of it ends without being asked. A kill, stop or restart does not any more once
    /// its process was started again: what ends by itself then is the chain's doing, though nobody has seen yet that the fault is gone.
    pub(super) fn exit_excused(&self, i: usize) -> bool {
        let over = |life: &Life| self.nodes[i].raised && life.strikes_once();
        let by = |life: &Life| life.declared() && life.ends_processes() && life.explains(i, self.now) && !over(life);
        self.faults.iter().any(by) || self.evicted(i) || self.probed_to_death(i)
    }

    /// Whether the kubelet may have ended a pod of somebody else because a pause kept it from answering a liveness probe. That the pause then vanished
    /// early is found as such.
    fn probed_to_death(&self, i: usize) -> bool {
        let by =
            |life: &Life| life.fault.kind == FaultKind::Pause && life.in_force(self.now) && life.explains(i, self.now);
        self.plan.network.attach.is_some() && self.faults.iter().any(by)
    }

    /// Whether an eviction that should have been refused may have struck the node; if it did, the step has failed.
    fn evicted(&self, i: usize) -> bool {
        self.plan.steps.iter().any(|step| {
            let track = &self.steps[step.index];
            let went = track.began.is_some() && (track.ended.is_none() || track.failed.is_some());
            went && matches!(&step.action, Action::Evict { nodes, .. } if nodes.contains(&self.nodes[i].name))
        })
    }

    /// To which height a node may go back at most, where declared faults explain that: with its data all of it is lost; a node that cannot write loses what it
    /// said since. `None`: not at all.
    pub(super) fn kept_height(&self, i: usize) -> Option<u64> {
        let of = |life: &Life| {
            if !life.explains(i, self.now) {
                None
            } else if life.declared() && life.removes_data() {
                Some(0)
            } else if life.in_force(self.now) && life.stops_writing() {
                // Whether it was written shows only when the process starts anew, which may be after the heal.
                Some(life.kept.get(&i).copied().unwrap_or(0))
            } else {
                None
            }
        };
        self.faults.iter().filter_map(of).min()
    }

    /// Whether a declared fault on the node explains that trialnet ends or starts a process of it.
    pub(super) fn restart_excused(&self, i: usize) -> bool {
        let by = |life: &Life| life.declared() && life.restarts_processes() && life.explains(i, self.now);
        self.faults.iter().any(by) || self.evicted(i) || self.probed_to_death(i)
    }

    /// Whether the end of a fault comes by itself, or has begun: its time or the platform ends it, a step does so now, or its revert is being verified.
    /// Whoever ends it then says in bounded time that the revert is verified or has failed.
    pub(super) fn end_comes(&self, life: &Life) -> bool {
        let runs = |step: usize| self.steps[step].began.is_some() && self.steps[step].ended.is_none();
        let by_itself = match life.fault.lasts {
            Lasts::For(_) => life.verified.is_some(),
            Lasts::Platform => life.verified.is_some() && life.comes_back,
            // A restart of the rehearsal is in its keeper's hands from the beginning to its end.
            Lasts::Itself => life.step.is_none_or(runs),
            Lasts::UntilHealed => false,
        };
        let ends = |step: &Step| match &step.action {
            Action::Heal { faults } => faults.iter().any(|id| life.is_of(id)),
            Action::Start { nodes } => {
                let started = |i: &usize| nodes.contains(&self.nodes[*i].name);
                life.ends_by_start() && life.targets.iter().any(started)
            }
            _ => false,
        };
        let being_ended = || self.plan.steps.iter().any(|step| runs(step.index) && ends(step));
        life.reverted.is_some() || self.settle_mark.is_some() || by_itself || being_ended()
    }

    /// Whether a fault explains that the node does not answer, or nobody expects it to.
    pub(super) fn silence_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let by = |at: &usize| self.faults[*at].silences() && self.faults[*at].explains(i, self.now);
        let excused = !node.started || node.gone || node.troubled || node.join_by.is_some();
        excused || self.view.set.iter().any(by) || self.evicted(i)
    }

    /// Whether a fault kept the node from answering at some time since a moment.
    pub(super) fn silenced_since(&self, i: usize, since: Ms) -> bool {
        let then = |life: &Life| life.planned.is_some() && life.revert_verified.is_none_or(|at| at >= since);
        (self.faults.iter()).any(|life| life.silences() && life.targets.contains(&i) && then(life))
    }

    /// Whether a fault explains that the node is behind, or nobody expects it to follow.
    pub(super) fn lag_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let by = |at: &usize| !self.faults[*at].is_partition() && self.faults[*at].explains(i, self.now);
        // Whoever is not started, or on its way in, is on no side.
        let on_quorum_side = self.view.quorum_side.get(i).copied().unwrap_or(true);
        node.troubled || !on_quorum_side || self.view.set.iter().any(by)
    }

    /// Whether a declared fault is on the node now. A partition is one on those that it cuts off from the quorum.
    pub(super) fn under_fault(&self, i: usize) -> bool {
        self.struck_now(i, |_| true)
    }

    /// Whether a declared fault is on the node now that does more than slow it down, so that it need not answer or follow.
    pub(super) fn taken_away(&self, i: usize) -> bool {
        self.struck_now(i, |life| !life.fault.kind.only_slows())
    }

    fn struck_now(&self, i: usize, counts: impl Fn(&Life) -> bool) -> bool {
        let on_quorum_side = self.view.quorum_side.get(i).copied().unwrap_or(true);
        let by = |life: &Life| life.declared() && life.holds(i) && !(life.is_partition() && on_quorum_side);
        self.faults.iter().any(|life| counts(life) && by(life))
    }

    /// Whether the node has certainly done nothing since a moment, though it does not say so: a verified fault keeps all its processes from it.
    pub(super) fn is_still(&self, i: usize, since: Ms) -> bool {
        let by = |life: &Life| {
            let all_the_time = life.verified.is_some_and(|verified| verified <= since);
            life.stills() && life.holds(i) && all_the_time
        };
        self.certain.set.iter().any(|at| by(&self.faults[*at]))
    }
}

impl Cut {
    fn see(&mut self, node: usize, height: u64, sent: Ms, slack: u64) {
        if sent <= self.from {
            self.base = self.base.max(height);
        } else if height > self.base.saturating_add(slack) && self.grew.is_none() {
            self.grew = Some((node, height, sent));
        }
    }
}
