//! A run in progress, as the control API sees it: validates the steps that it is sent, and reports their results.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use anstream::adapter::strip_str;
use itertools::Itertools as _;
use serde_json::json;
use tokio::sync::{SetOnce, broadcast};
use tokio::time::Instant;
use trialnet_engine::Control;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::Event;
use trialnet_model::sync::lock;
use trialnet_model::verdict::{Finding, Report, StepEnd, StepReport, Verdict};
use trialnet_model::{Action, Ms, Plan};
use trialnet_report::layout::{REPLAY, SCENARIO};
use trialnet_report::{exit, finding, summary};
use trialnet_scenario::script::{Draft, Script};
use trialnet_scenario::{LoadedScenario, Options, RenderStyle, Severity};
use trialnet_tasks as tasks;

use crate::api::{
    Account, ControlError, FinishRequest, FinishResult, HealRequest, HealResult, RunEvent, RunInfo, Stage, Status,
    StepRequest, StepResult, StepSource, StepState,
};
use crate::progress::Progress;
use crate::status::{Networks, qualify};

/// The maximum length of each part of a finding that an error quotes, in characters.
const FINDING_WIDTH: usize = 300;
/// How much longer than a failed session its replay lasts, because the failure may come a little later there.
const FAILURE_MARGIN: Ms = Ms::secs(5);

/// Who has sent a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The command of a `run` step of the same run. It sends the step again in a replay.
    Step,
    External,
}

/// The state behind the control API of one run.
pub struct LiveRun {
    /// The facts about the run that never change.
    pub info: RunInfo,
    /// Set when the records have ended. The network may still be held.
    pub report: SetOnce<Report>,
    /// Set after the teardown, to the descriptions of the resources that it could not remove.
    pub leftovers: SetOnce<Vec<String>>,
    loaded: LoadedScenario,
    validation: Options,
    /// The run ID and the handle of each network.
    networks: Vec<(String, Control)>,
    started: Instant,
    /// How long the replay of a session continues after the last step; set when the session ends.
    tail: OnceLock<Ms>,
    progress: Mutex<Progress>,
    /// Created on first use, which most runs never have.
    script: OnceLock<Mutex<Script>>,
    /// Held from the validation of a step until it is in the script.
    admission: tokio::sync::Mutex<()>,
    /// Held while a step changes the network, because validation assumes that such steps run in order.
    change: tokio::sync::Mutex<()>,
}

impl LiveRun {
    /// Creates the state of a run of `loaded`. Sent steps are validated with `validation`. `networks` has the run ID and
    /// the handle of each network.
    #[must_use]
    pub fn new(info: RunInfo, loaded: LoadedScenario, validation: Options, networks: Vec<(String, Control)>) -> Self {
        Self {
            info,
            report: SetOnce::new(),
            leftovers: SetOnce::new(),
            progress: Mutex::new(Progress::new(&loaded.plan)),
            loaded,
            validation,
            networks,
            started: Instant::now(),
            tail: OnceLock::new(),
            script: OnceLock::new(),
            admission: tokio::sync::Mutex::new(()),
            change: tokio::sync::Mutex::new(()),
        }
    }

    /// Processes an event of the network at this position in [`trialnet_model::ScenarioPlan::networks`].
    pub fn apply(&self, network: usize, event: &Event) {
        let was_running = self.stage() == Stage::Running;
        lock(&self.progress).apply(network, event);
        if was_running && self.stage() != Stage::Running && self.networks[network].1.is_open_ended() {
            let progress = lock(&self.progress);
            let margin = if progress.findings().is_empty() {
                Ms(0)
            } else {
                FAILURE_MARGIN
            };
            self.tail.get_or_init(|| progress.position().idle + margin);
            drop(progress);
            self.write_replay();
        }
    }

    /// Returns how far the run has come.
    pub fn stage(&self) -> Stage {
        lock(&self.progress).stage()
    }

    /// Makes the run end. Only a session can still pass, and only without `interrupt`.
    pub fn request_finish(&self, interrupt: bool) {
        let is_past_steps = self.stage() == Stage::Finishing;
        for (_, control) in &self.networks {
            if !interrupt && (control.is_open_ended() || is_past_steps) {
                control.finish();
            } else {
                control.interrupt();
            }
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<RunEvent>> {
        lock(&self.progress).events.subscribe()
    }

    pub(crate) fn started_networks(&self) -> Networks {
        Networks(
            self.networks
                .iter()
                .filter_map(|(_, control)| control.inspector())
                .collect(),
        )
    }

    pub(crate) fn accounts(&self) -> Vec<Account> {
        self.started_networks().accounts(self.validation.chains)
    }

    /// Determines whether the process `pid` belongs to this run.
    pub(crate) fn identify_sender(&self, pid: Option<u32>) -> Sender {
        let Some(pid) = pid else { return Sender::External };
        for (run, _) in &self.networks {
            if trialnet_host::process_table::is_in_run(pid, run) {
                return Sender::Step;
            }
        }
        Sender::External
    }

    pub(crate) async fn status(&self) -> Status {
        let networks = self.started_networks();
        let nodes = networks.read_nodes().await;
        let state = self.stage();
        Status {
            info: self.info.clone(),
            directory: std::env::current_dir().ok(),
            state,
            chain_id: networks.chain_id(),
            nodes,
            faults: networks.faults(state == Stage::Held),
            findings: self.findings(),
            accounts: self.accounts(),
            env: networks.env(),
        }
    }

    /// Validates a step, runs it and waits for its result.
    pub(crate) async fn run_step(
        self: &Arc<Self>,
        request: StepRequest,
        sender: Sender,
    ) -> Result<StepResult, ControlError> {
        let mut change = None;
        let (admission, draft) = loop {
            let admission = self.admission.lock().await;
            self.require_open()?;
            let run = Arc::clone(self);
            let request = request.clone();
            let compiled = tasks::spawn_blocking(move || run.compile(request)).await;
            let draft = compiled.context(InfraCode::Internal, "cannot validate the step")??;
            if self.can_overlap(&draft) {
                break (admission, draft);
            }
            if change.is_none() {
                change = self.change.try_lock().ok();
            }
            if change.is_some() {
                break (admission, draft);
            }
            // Other steps may be accepted meanwhile, so this one is then validated again.
            drop(admission);
            change = Some(self.change.lock().await);
        };
        let known_findings = lock(&self.progress).findings();
        let accepted = self.networks[draft.network].1.send(draft.step.clone()).await;
        let accepted = accepted.map_err(to_refusal)?;
        let number = self.script().commit(draft.clone(), sender == Sender::External);
        self.write_replay();
        drop(admission);

        let (result, undecided) = match accepted.result.await {
            Ok(Ok(result)) => (Some(result), StepState::Running),
            Ok(Err(error)) => {
                self.script().mark_refused(number);
                self.write_replay();
                return Err(to_refusal(error));
            }
            Err(_) => (
                self.wait_for_final_result(draft.network, accepted.index).await.cloned(),
                StepState::Aborted,
            ),
        };
        let mut state = result
            .as_ref()
            .map_or(undecided, |result| to_step_state(result.state, undecided));
        let has_begun = result.as_ref().is_some_and(|result| result.began_ms.is_some());
        let (mut observed, result) = result.map_or_default(|report| (report.observed, report.result));
        let mut findings = lock(&self.progress).findings();
        findings.retain(|finding| !known_findings.contains(finding));
        // An action can complete although the judge has a finding about it.
        if state == StepState::Passed
            && let Some(own) = self.find_worst_finding(draft.network, accepted.index)
        {
            state = if own.class == Verdict::Inconclusive {
                StepState::Inconclusive
            } else {
                StepState::Failed
            };
            observed.clone_from(&own.observed);
            if !findings.contains(&own) {
                findings.push(own);
            }
        }
        if state == StepState::Failed {
            self.script().mark_failed(number, has_begun);
            self.write_replay();
        }
        Ok(StepResult {
            id: draft.step.step.id.map(String::from),
            state,
            exit_code: step_exit_code(state, &findings),
            observed,
            result,
            findings,
            warnings: draft
                .warnings
                .problems()
                .iter()
                .map(|problem| problem.message.clone())
                .collect(),
            last_event: lock(&self.progress).last_event,
        })
    }

    /// Reverts faults: those of sent steps with a `heal` step, which is replayed, and all others manually.
    pub(crate) async fn heal(
        self: &Arc<Self>,
        request: HealRequest,
        sender: Sender,
    ) -> Result<HealResult, ControlError> {
        self.require_open()?;
        let mut healed = Vec::new();
        // One step reverts all faults of a network before it verifies any revert, which another fault could hide.
        for (network, ids) in self.select_faults(request.faults.as_deref())?.into_iter().enumerate() {
            let plan = self.script().plans()[network].clone();
            let mut of_sent_steps = Vec::new();
            for id in &ids {
                match find_sent_fault(&plan, id) {
                    Some(first) => of_sent_steps.push(first),
                    None => self.networks[network].1.heal(id).await?,
                }
            }
            if !of_sent_steps.is_empty() {
                let mut step = serde_json::Map::new();
                step.insert(
                    "heal".to_owned(),
                    json!(of_sent_steps.into_iter().unique().collect_vec()),
                );
                if let Some(name) = plan.network_name() {
                    step.insert("network".to_owned(), name.into());
                }
                let request = StepRequest {
                    step: StepSource::Json(step),
                    id: None,
                };
                let result = self.run_step(request, sender).await?;
                if result.state != StepState::Passed {
                    return Err(self.explain(InfraCode::RevertFailed, "the revert was not verified"));
                }
            }
            healed.extend(ids.iter().map(|id| qualify(&plan, id)));
        }
        Ok(HealResult {
            healed,
            last_event: lock(&self.progress).last_event,
        })
    }

    /// Ends the run, and waits until its network has been removed.
    pub(crate) async fn finish(&self, request: FinishRequest) -> FinishResult {
        self.request_finish(request.interrupt);
        let leftovers = self.leftovers.wait().await.clone();
        let report = self.report.wait().await.clone();
        let mut plan = self.loaded.plan.clone();
        plan.networks_mut().clone_from_slice(self.script().plans());
        let run_dir = self.info.run_dir.clone();
        let summary = summary::summary(
            &report,
            &plan,
            &run_dir.join(SCENARIO),
            &run_dir,
            summary::Layout::REMOTE,
        );
        FinishResult {
            verdict: report.verdict,
            exit_code: exit::for_outcome(&plan, &report),
            summary: strip_str(&summary).to_string(),
            report,
            run_dir,
            leftovers,
        }
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        lock(self.script.get_or_init(|| Mutex::new(Script::new(&self.loaded))))
    }

    fn compile(&self, request: StepRequest) -> Result<Draft, ControlError> {
        let text = match request.step {
            StepSource::Toml(text) => text,
            StepSource::Json(step) => toml::to_string(&step).context(
                InfraCode::InvalidRequest,
                "the step has a value that TOML lacks, such as null",
            )?,
        };
        let position = lock(&self.progress).position();
        let compiled = self
            .script()
            .compile(&text, request.id.as_deref(), &position, &self.validation);
        compiled.map_err(|diagnostics| {
            let first = diagnostics
                .problems()
                .iter()
                .find(|problem| problem.severity == Severity::Error);
            ControlError {
                exit_code: exit::USAGE,
                code: first.map_or("", |problem| problem.code).to_owned(),
                message: diagnostics.render(RenderStyle::PLAIN),
            }
        })
    }

    /// Returns whether a step can begin while another one changes the network.
    fn can_overlap(&self, draft: &Draft) -> bool {
        match &draft.step.step.action {
            Action::Expect(_)
            | Action::Resource(_)
            | Action::Run(_)
            | Action::Wait(_)
            | Action::Load(_)
            | Action::Join { .. } => true,
            // The other step may be the injection of one of these faults.
            Action::Heal { faults } => faults.iter().all(|id| lock(&self.progress).is_verified(id)),
            _ => false,
        }
    }

    /// Returns the worst finding about a step or, for a `join`, about the step that it has waited for.
    fn find_worst_finding(&self, network: usize, step: usize) -> Option<Finding> {
        let findings = self.findings();
        let script = self.script();
        let plan = &script.plans()[network];
        let subject = match &plan.steps[step].action {
            Action::Join { id, .. } => plan.steps.iter().position(|other| other.id.as_ref() == Some(id))?,
            _ => step,
        };
        let own = findings
            .into_iter()
            .filter(|finding| finding.step == Some(subject) && finding.network == plan.network_name);
        own.min_by_key(|finding| finding.class)
    }

    fn write_replay(&self) {
        let script = self.script();
        let tail = self.tail.get().copied().unwrap_or_default();
        let replay = script.replay(self.started.elapsed().into(), tail);
        if let Err(error) = trialnet_secrets::write_masked(&self.info.run_dir.join(REPLAY), replay) {
            tracing::warn!("{error}");
        }
    }

    /// Waits until the records have ended, and returns the result of a step from the report.
    async fn wait_for_final_result(&self, network: usize, step: usize) -> Option<&StepReport> {
        let mut report = self.report.wait().await;
        if let Some(name) = self.loaded.plan.networks()[network].network_name() {
            report = report.networks.get(name)?;
        }
        report.steps.iter().find(|result| result.index == step)
    }

    /// Returns for each network the IDs of the faults that `names` select or, without `names`, of all active faults.
    fn select_faults(&self, names: Option<&[String]>) -> Result<Vec<Vec<String>>, ControlError> {
        let ended = lock(&self.progress).position().ended_faults;
        let script = self.script();
        let mut selected = Vec::new();
        let mut unknown = names.unwrap_or_default().to_vec();
        for (plan, (_, control)) in script.plans().iter().zip(&self.networks) {
            let active = control.inspector().map(|network| network.faults()).unwrap_or_default();
            let mut ids: Vec<_> = active.iter().rev().map(|active| active.fault.id.clone()).collect();
            // A repeated fault can also be healed between two occurrences.
            for repeat in &plan.repeats {
                if !ended.contains(&repeat.fault.id)
                    && let Some(first) = find_sent_fault(plan, &repeat.fault.id)
                {
                    ids.push(first.into());
                }
            }
            if let Some(names) = names {
                ids.retain(|id| names.iter().any(|name| is_named(plan, id, name)));
                unknown.retain(|name| !ids.iter().any(|id| is_named(plan, id, name)));
            }
            selected.push(ids.into_iter().unique().map(String::from).collect());
        }
        if let Some(name) = unknown.first() {
            let active = self
                .started_networks()
                .faults(false)
                .iter()
                .map(|fault| &fault.id)
                .join(", ");
            let active = if active.is_empty() { "none" } else { &active };
            return Err(ControlError::new(
                InfraCode::InvalidRequest,
                format!("fault \"{name}\" is not active; active faults: {active}"),
            ));
        }
        Ok(selected)
    }

    fn findings(&self) -> Vec<Finding> {
        match self.report.get() {
            Some(report) => report.findings.clone(),
            None => lock(&self.progress).findings(),
        }
    }

    fn require_open(&self) -> Result<(), ControlError> {
        match self.stage() {
            Stage::Starting | Stage::Running => Ok(()),
            Stage::Finishing | Stage::Held => Err(self.explain(InfraCode::RunEnded, "the run accepts no more steps")),
        }
    }

    /// Returns an error that quotes the run's worst finding, if it has one.
    fn explain(&self, code: InfraCode, message: &str) -> ControlError {
        let Some(worst) = self.findings().into_iter().min_by_key(|finding| finding.class) else {
            return ControlError::new(code, message);
        };
        let message = format!("{message}: {}", strip_str(&finding::one_line(&worst, FINDING_WIDTH)));
        ControlError {
            exit_code: exit::code(worst.class.min(Verdict::Infrastructure)),
            ..ControlError::new(code, message)
        }
    }
}

/// Returns the response to a step that the engine has not run. A mistake in its text has the exit code of any other.
fn to_refusal(error: InfraError) -> ControlError {
    if !error.code().is_mistake_in_step() {
        return error.into();
    }
    ControlError {
        exit_code: exit::USAGE,
        ..error.prefixed("the step was refused").into()
    }
}

/// Returns whether `name` selects the fault `id` of the network of `plan`, with or without the network's name.
fn is_named(plan: &Plan, id: &str, name: &str) -> bool {
    id == name || qualify(plan, id) == name
}

/// If a sent step injects the fault `id`, returns the ID of its first occurrence.
fn find_sent_fault<'a>(plan: &'a Plan, id: &str) -> Option<&'a str> {
    let repeated_by = plan
        .repeats
        .iter()
        .find(|repeat| repeat.fault.id == id)
        .map(|repeat| repeat.step);
    let (step, first) = plan
        .faults()
        .find(|(step, fault)| fault.id == id || repeated_by == Some(step.index))?;
    if !plan.is_sent(step.index) {
        return None;
    }
    Some(&first.id)
}

/// Converts the judge's result of a step. `undecided` stands for a step that has none.
const fn to_step_state(end: StepEnd, undecided: StepState) -> StepState {
    match end {
        StepEnd::Ok => StepState::Passed,
        StepEnd::Failed => StepState::Failed,
        StepEnd::Inconclusive => StepState::Inconclusive,
        StepEnd::NotReached => undecided,
    }
}

/// Returns the exit code for a step in this state, given the findings since it was sent.
fn step_exit_code(state: StepState, findings: &[Finding]) -> u8 {
    let without_finding = match state {
        StepState::Passed | StepState::Running => return exit::PASSED,
        StepState::Failed => Verdict::ExpectationFailed,
        StepState::Inconclusive => Verdict::Inconclusive,
        StepState::Aborted => Verdict::Interrupted,
    };
    exit::code(
        findings
            .iter()
            .map(|finding| finding.class)
            .min()
            .unwrap_or(without_finding),
    )
}
