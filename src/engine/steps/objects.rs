//! Changes and checks the user's own Kubernetes objects, and follows the rollouts that a change causes.

use std::sync::Arc;

use futures::future::select_ok;
use serde_json::Value;
use tokio::time::Instant;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::fault::timeline::{FaultTimeline, Point};
use trialnet_model::kubernetes::objects::{ResourceCheck, StepChange};
use trialnet_model::record::reading::Reading;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::{Action, Fault, Ms, NodeName, Plan, Step};
use trialnet_tasks::try_join_all;
use trialnet_template::Variables;

use super::attempts::record_attempts;
use super::failure::StepFailure;
use super::readings::{render_predicate, select_value};
use crate::environment::Environment;
use crate::network::Network;
use crate::probe::{ProbeFailure, poll_probe};

/// Runs the `apply`, `patch` and `expect.resource` steps.
pub(super) struct Objects {
    environment: Arc<Environment>,
}

impl Objects {
    pub(super) fn new(environment: Arc<Environment>) -> Self {
        Self { environment }
    }

    /// Runs an `apply` or `patch` step: makes its change, and waits for the effect that its action declares.
    pub(super) async fn change_objects(
        self: &Arc<Self>,
        network: &Arc<Network>,
        step: &Step,
        change: &StepChange,
    ) -> Result<(), StepFailure> {
        match &step.action {
            Action::Start { nodes } => self.add_pods(network, step, nodes, change).await,
            Action::Fault(fault) if fault.impact().keeps_dead() => self.remove_pods(network, fault, change).await,
            Action::Fault(fault) => {
                let rollout = {
                    let this = Arc::clone(self);
                    let network = Arc::clone(network);
                    let fault = fault.clone();
                    let change = change.clone();
                    async move { this.roll_out(&network, &fault, &change).await }
                };
                let targets = fault.targets.nodes().to_vec();
                let rolled_out = async { network.faults.spawn_restart("rollout", targets, rollout)?.await }.await;
                rolled_out.map_err(|error| {
                    let error = InfraError::new(InfraCode::FaultFailed, error.to_string());
                    StepFailure::infra(error.code(), change.change.to_string(), error)
                })?
            }
            _ => self.make_change(network, change, &[]).await,
        }
    }

    /// Renders a change and sends it to the cluster. Controllers may then create, replace or remove the pods of
    /// `nodes`.
    async fn make_change(&self, network: &Network, step: &StepChange, nodes: &[NodeName]) -> Result<(), StepFailure> {
        let made = async {
            let variables = network
                .prepared
                .objects
                .add_variables(self.environment.variables(network), step.group.as_ref());
            let change = variables.render_change(&step.change);
            let change = change.context(InfraCode::Render, "cannot render the step's templates")?;
            let objects = network
                .ops
                .objects(step.group.as_ref().map(|group| group.name.as_str()))?;
            objects.set_replacing(nodes, true);
            network.prepared.objects.make_change(objects, change).await
        };
        made.await
            .map_err(|error: InfraError| StepFailure::infra(error.code(), step.change.to_string(), error))
    }

    /// Makes a change, and waits until the pod of each of the fault's targets is replaced and responds.
    async fn roll_out(&self, network: &Network, fault: &Fault, change: &StepChange) -> Result<(), StepFailure> {
        let engine = &network.engine;
        let prober = &network.faults.prober;
        let id = &fault.id;
        let nodes = fault.targets.nodes();
        let version = match (&change.expect_version, &change.group) {
            (Some(declared), Some(group)) => {
                let versions = &network.prepared.versions;
                versions.expected(&network.plan, &group.version, declared)
            }
            _ => None,
        };
        let version = version.as_deref();
        let reporting = version.map(|version| format!(" and report version {version}"));
        let expected = format!(
            "new pods of {} respond{} within {}",
            nodes.join(", "),
            reporting.unwrap_or_default(),
            change.within
        );
        let failed = |failure| rollout_failure(change, expected.clone(), &failure);
        let before = prober.states(nodes).await.map_err(|error| failed(error.into()))?;
        engine.record_fault(id, FaultState::Planned, nodes, "");
        self.make_change(network, change, nodes).await?;
        engine.record_fault(id, FaultState::Injected, nodes, "");
        let deadline = Instant::now() + change.within.duration();

        let first = nodes.iter().zip(&before).map(|(node, before)| {
            Box::pin(poll_probe(change.within, move || {
                prober.check_replaced(node, before, false, None)
            }))
        });
        let (evidence, _) = select_ok(first.into_iter().collect::<Vec<_>>()).await.map_err(failed)?;
        engine.record_evidence(id, FaultState::Verified, nodes, evidence);

        // All nodes must respond at once, because a controller may replace a pod twice.
        let left = Ms::from(deadline.saturating_duration_since(Instant::now()));
        let all = poll_probe(left, || async {
            let mut evidence = Vec::new();
            for (node, before) in nodes.iter().zip(&before) {
                evidence.extend(prober.check_rolled_out(node, before, version).await?);
            }
            Ok(evidence)
        });
        let evidence = all.await.map_err(failed)?;
        if let Some(objects) = &network.ops.objects {
            objects.set_replacing(nodes, false);
        }
        engine.record_fault(id, FaultState::Reverted, nodes, "");
        engine.record_evidence(id, FaultState::RevertVerified, nodes, evidence);
        Ok(())
    }

    /// Makes a change, and waits until `nodes` have pods that respond.
    async fn add_pods(
        &self,
        network: &Network,
        step: &Step,
        nodes: &[NodeName],
        change: &StepChange,
    ) -> Result<(), StepFailure> {
        let expected = format!("{} get pods that respond within {}", nodes.join(", "), change.within);
        self.make_change(network, change, nodes).await?;
        let prober = &network.faults.prober;
        let responses = nodes
            .iter()
            .map(|node| prober.wait_for_rpc(node, change.within, |_| {}));
        let responded = try_join_all(responses).await;
        let evidence = responded
            .map_err(|failure| rollout_failure(change, expected, &failure))?
            .concat();
        if let Some(objects) = &network.ops.objects {
            objects.set_replacing(nodes, false);
        }
        network.faults.set_present(nodes, true);
        for fault in find_ended_removals(&network.plan, step) {
            let engine = &network.engine;
            let id = &fault.id;
            let targets = fault.targets.nodes();
            engine.record_fault(id, FaultState::Reverted, targets, "");
            engine.record_evidence(id, FaultState::RevertVerified, targets, evidence.clone());
        }
        Ok(())
    }

    /// Makes a change, and waits until the processes of the fault's targets are gone.
    async fn remove_pods(&self, network: &Network, fault: &Fault, change: &StepChange) -> Result<(), StepFailure> {
        let engine = &network.engine;
        let prober = &network.faults.prober;
        let id = &fault.id;
        let nodes = fault.targets.nodes();
        let expected = format!("the pods of {} are gone within {}", nodes.join(", "), change.within);
        engine.record_fault(id, FaultState::Planned, nodes, "");
        network.faults.set_present(nodes, false);
        self.make_change(network, change, nodes).await?;
        engine.record_fault(id, FaultState::Injected, nodes, "");
        let gone = nodes
            .iter()
            .map(|node| poll_probe(change.within, move || prober.check_gone(node, None)));
        let gone = try_join_all(gone).await;
        let evidence = gone.map_err(|failure| rollout_failure(change, expected, &failure))?;
        engine.record_evidence(id, FaultState::Verified, nodes, evidence.concat());
        Ok(())
    }

    /// Runs an `expect.resource` step: reads the object as often as the step's window requires.
    pub(super) async fn check_resource(
        &self,
        network: &Arc<Network>,
        step: usize,
        check: &ResourceCheck,
    ) -> Result<(), StepFailure> {
        let variables = self.environment.variables(network);
        let rendered = render_check(check, &variables)
            .map_err(|error| StepFailure::infra(InfraCode::Render, format!("a valid test that {check}"), error))?;
        let check = Arc::new(rendered);
        let window = check.window;
        network.engine.record(Record::Test {
            step,
            expected: check.to_string(),
            predicate: Box::new(check.predicate.clone()),
        });
        let shared = Arc::clone(network);
        let attempt = move || {
            let network = Arc::clone(&shared);
            let check = Arc::clone(&check);
            async move {
                let object = async { network.ops.objects(check.group.as_deref())?.read(&check.object).await }.await;
                let object = object.map_err(|error| StepFailure::infra(error.code(), check.to_string(), error))?;
                Ok(read_field(object.as_ref(), &check.pointer))
            }
        };
        record_attempts(network, step, window, attempt).await
    }
}

/// Returns the earlier removals of pods that end with `step`, because it adds the last of their nodes again.
fn find_ended_removals<'a>(plan: &'a Plan, step: &Step) -> Vec<&'a Fault> {
    let timeline = FaultTimeline::new(plan);
    let mut ended = Vec::new();
    for (removal, fault) in plan.faults() {
        if removal.change.is_some()
            && let Some(lifetime) = timeline.of_step(removal.index)
            && lifetime.interval.ends == Point::after(step.index)
        {
            ended.push(fault);
        }
    }
    ended
}

fn render_check(check: &ResourceCheck, variables: &Variables) -> Result<ResourceCheck, BoxError> {
    Ok(ResourceCheck {
        object: variables.render(&check.object)?,
        group: check.group.clone(),
        pointer: variables.render(&check.pointer)?,
        predicate: *render_predicate(&check.predicate, variables)?,
        window: check.window,
    })
}

/// Returns the failure of a step whose pods did not change as declared. It is trialnet's if the probe was inconclusive.
fn rollout_failure(change: &StepChange, expected: String, failure: &ProbeFailure) -> StepFailure {
    match failure.state() {
        Some(_) => StepFailure::unmet(FindingCode::ExpectRollout, expected, failure).with_timeout(change.within),
        None => StepFailure::infra(InfraCode::FaultFailed, expected, failure),
    }
}

/// Returns the field of `object` at `pointer`, and its description.
fn read_field(object: Option<&Value>, pointer: &str) -> (Reading, String) {
    let reading = match object {
        Some(object) => select_value(object, pointer),
        None => Reading::Missing("the object does not exist".to_owned()),
    };
    let text = match &reading {
        Reading::Missing(reason) | Reading::Failed(_, reason) => reason.clone(),
        found => trialnet_model::abbreviate(&found.value().map(Value::to_string).unwrap_or_default()),
    };
    (reading, text)
}
