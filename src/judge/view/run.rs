//! The plan, the time and the phases of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trialnet_model::codes::InfraCode;
use trialnet_model::record::{Phase, Record};
use trialnet_model::{Action, Capability, Expect, Invariant, Ms, Network, Plan, Step, StepId};

/// The plan, when each phase of the run began, and the conditions that affect the whole run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run {
    /// The judge's only copy of the plan.
    plan: Arc<Plan>,
    /// The index of each `load` step, by ID.
    load_steps: BTreeMap<StepId, usize>,
    /// The indices of the steps that have an `allow` key.
    allowing_steps: Vec<usize>,
    is_full_mesh: bool,
    /// The time of the latest record.
    now: Ms,
    begun: Option<Ms>,
    starting: Option<Ms>,
    /// When the backend last finished a stage of the start; zero if it has reported none.
    last_milestone: Ms,
    ready: Option<Ms>,
    /// The quorum height when the network became ready.
    ready_height: u64,
    settling: Option<Ms>,
    auditing: Option<Ms>,
    /// When the teardown began. Later responses of the nodes are ignored.
    closed: Option<Ms>,
    /// Whether the nodes are being audited although the run is closed, because it has ended with a failure.
    audits_after_failure: bool,
    ended: Option<Ms>,
    interrupted: bool,
    /// The other network of the scenario whose failure ended this network's run early, if any.
    stopped_by: Option<String>,
    /// Whether the infrastructure that ran the nodes is gone, so that liveness is no longer judged.
    infra_lost: bool,
    /// A pod or the namespace was deleted externally, which explains whatever happens to the nodes afterwards.
    deleted_externally: bool,
    /// The version that each binary has stated, by the scenario's name for it.
    binary_versions: BTreeMap<String, String>,
}

impl Run {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut run = Self {
            plan: Arc::new(plan.clone()),
            is_full_mesh: is_full_mesh(&plan.network),
            ..Self::default()
        };
        for step in &plan.steps {
            run.index_step(step.index, step);
        }
        run
    }

    fn index_step(&mut self, index: usize, step: &Step) {
        if let Action::Load(load) = &step.action {
            self.load_steps.entry(load.id.clone()).or_insert(index);
        }
        if !step.allow.is_empty() {
            self.allowing_steps.push(index);
        }
    }

    /// Returns the steps that have an `allow` key, in order.
    pub(crate) fn allowing_steps(&self) -> impl Iterator<Item = &Step> {
        self.allowing_steps.iter().map(|index| &self.plan.steps[*index])
    }

    /// Whether every node is a peer of every other node.
    pub(super) const fn is_full_mesh(&self) -> bool {
        self.is_full_mesh
    }

    pub(crate) const fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    /// Returns the version string that nodes of the version `name` report; `None` if it is unknown.
    pub(crate) fn reported_version(&self, name: &str) -> Option<&str> {
        let declared = self.plan.versions.get(name)?.reported_version.as_ref();
        declared.or(self.binary_versions.get(name)).map(String::as_str)
    }

    pub(crate) const fn now(&self) -> Ms {
        self.now
    }

    pub(crate) const fn begun(&self) -> Option<Ms> {
        self.begun
    }

    pub(crate) const fn starting(&self) -> Option<Ms> {
        self.starting
    }

    pub(crate) const fn ready(&self) -> Option<Ms> {
        self.ready
    }

    pub(crate) const fn ready_height(&self) -> u64 {
        self.ready_height
    }

    pub(crate) const fn settling(&self) -> Option<Ms> {
        self.settling
    }

    pub(crate) const fn auditing(&self) -> Option<Ms> {
        self.auditing
    }

    pub(crate) const fn closed(&self) -> Option<Ms> {
        self.closed
    }

    pub(crate) const fn audits_after_failure(&self) -> bool {
        self.audits_after_failure
    }

    pub(crate) const fn ended(&self) -> Option<Ms> {
        self.ended
    }

    pub(crate) const fn interrupted(&self) -> bool {
        self.interrupted
    }

    pub(crate) fn stopped_by(&self) -> Option<&str> {
        self.stopped_by.as_deref()
    }

    pub(super) const fn last_milestone(&self) -> Ms {
        self.last_milestone
    }

    pub(crate) const fn infra_lost(&self) -> bool {
        self.infra_lost
    }

    pub(crate) const fn deleted_externally(&self) -> bool {
        self.deleted_externally
    }

    /// Advances the time to that of a record.
    pub(super) fn advance_to(&mut self, at: Ms) {
        self.now = self.now.max(at);
    }

    /// Applies a record about the run as a whole. `quorum_height` is the current one.
    pub(super) fn on_record(&mut self, record: &Record, quorum_height: u64) {
        let now = Some(self.now);
        match record {
            Record::Begin { .. } => self.begun = self.begun.or(now),
            Record::Phase(Phase::Starting) => self.starting = self.starting.or(now),
            Record::Milestone(_) => self.last_milestone = self.now,
            Record::Ready if self.ready.is_none() => {
                self.ready = now;
                self.ready_height = quorum_height;
            }
            Record::Phase(Phase::Settling) => self.settling = self.settling.or(now),
            Record::Phase(Phase::Auditing) if self.closed.is_some() => self.audits_after_failure = true,
            Record::Phase(Phase::Auditing) => self.auditing = self.auditing.or(now),
            Record::Phase(Phase::TearingDown) => {
                self.closed = self.closed.or(now);
                self.audits_after_failure = false;
            }
            Record::End => self.ended = self.ended.or(now),
            Record::BinaryVersion { name, reported } => {
                self.binary_versions.insert(name.clone(), reported.clone());
            }
            Record::StepSent(sent) => {
                let index = Arc::make_mut(&mut self.plan).add_step(sent);
                self.index_step(index, &sent.step);
            }
            Record::Interrupted { .. } if self.closed.is_none() => self.interrupted = true,
            Record::Stopped { network } if self.closed.is_none() => {
                self.interrupted = true;
                self.stopped_by = Some(network.clone());
            }
            Record::InfraError(error) if !self.tolerates(error.code()) => {
                self.deleted_externally |= self.ends_with_deletion(error.code());
                self.infra_lost |= self.deleted_externally || error.code().loses_control();
            }
            _ => {}
        }
    }

    /// Whether an infrastructure error with this code is expected now.
    pub(crate) fn tolerates(&self, code: InfraCode) -> bool {
        // The teardown removes the node agents and the pods at the same time, and ends the leases.
        let is_from_teardown = self.closed.is_some() && matches!(code, InfraCode::DiskLost | InfraCode::LeaseLost);
        let is_accepted_restart = code == InfraCode::ContainerKilled && self.is_disabled(Invariant::Restarts);
        is_from_teardown || is_accepted_restart || self.accepts_deletion(code)
    }

    /// Whether `code` means that something other than trialnet removed a pod or the namespace, and the run must end.
    pub(super) fn ends_with_deletion(&self, code: InfraCode) -> bool {
        code.is_deletion() && !self.accepts_deletion(code)
    }

    /// Whether `code` reports a pod deletion that the scenario tolerates. A scenario tolerates pod deletions if it
    /// has attached pods and disables the `restarts` invariant.
    fn accepts_deletion(&self, code: InfraCode) -> bool {
        code == InfraCode::PodDeleted
            && !self.plan.all_nodes_have(Capability::KnownSpec)
            && self.is_disabled(Invariant::Restarts)
    }

    pub(crate) fn is_disabled(&self, invariant: Invariant) -> bool {
        self.plan.invariants.disabled.contains(&invariant)
    }

    /// Converts `at` to milliseconds after the network became ready; negative for earlier times. If the network has not
    /// become ready, the time of the last record is used as zero.
    pub(crate) fn since_ready(&self, at: Ms) -> i64 {
        let [at, ready] = [at, self.ready.unwrap_or(self.now)].map(|time| i64::try_from(time.0).unwrap_or(i64::MAX));
        at - ready
    }

    pub(crate) fn expectation(&self, step: usize) -> Option<&Expect> {
        match &self.plan.steps.get(step)?.action {
            Action::Expect(expect) => Some(expect),
            _ => None,
        }
    }

    pub(crate) fn is_expect(&self, step: usize) -> bool {
        self.expectation(step).is_some()
    }

    pub(super) fn membership_step(&self, id: &StepId) -> Option<usize> {
        let (step, _) = self.plan.memberships().find(|(_, membership)| membership.id == *id)?;
        Some(step.index)
    }

    pub(super) fn load_step(&self, id: &StepId) -> Option<usize> {
        self.load_steps.get(id).copied()
    }

    pub(crate) fn upgrade_step(&self, id: &StepId) -> Option<usize> {
        let (step, _) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == *id)?;
        Some(step.index)
    }

    /// Whether `text` contains one of the chain's messages about a halt at `height`.
    pub(super) fn reports_halt(&self, text: &str, height: u64) -> bool {
        let mut messages = self.plan.upgrades().flat_map(|(_, upgrade)| &upgrade.halt_messages);
        messages.any(|message| text.contains(&message.replace("{height}", &height.to_string())))
    }
}

fn is_full_mesh(network: &Network) -> bool {
    let links: BTreeSet<_> = network.links.iter().map(|&(a, b)| (a.max(b), a.min(b))).collect();
    (0..network.nodes.len()).all(|a| (0..a).all(|b| links.contains(&(a, b))))
}
