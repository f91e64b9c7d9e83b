//! Prepares the groups that the user's own Kubernetes objects deploy.

mod releases;

use std::sync::Mutex;

use itertools::Itertools as _;
use trialnet_backend::{Deployer, Namespace, Objects, unsupported};
use trialnet_chain::definition::RenderedGroup;
use trialnet_chain::variables::NetworkVariables;
use trialnet_chain::{Chain, JobOutputs};
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::objects::{Change, GroupState};
use trialnet_model::sync::lock;
use trialnet_model::{Action, GroupName, Plan, Step};
use trialnet_template::Variables;

use self::releases::ReleaseValues;

/// The values of the variables that only the templates of objects have.
#[derive(Default)]
pub(crate) struct ObjectVariables {
    /// The namespace in the primary cluster.
    namespace: String,
    /// The deployed groups in each state that the plan gives them.
    groups: Mutex<Vec<PreparedGroup>>,
    releases: Mutex<ReleaseValues>,
}

struct PreparedGroup {
    state: GroupState,
    namespace: String,
    rendered: RenderedGroup,
}

impl ObjectVariables {
    /// Generates the files of the plan's deployed groups, has the backend build their images, and passes it the objects
    /// that create the groups.
    pub(crate) async fn prepare(
        plan: &Plan,
        chain: &dyn Chain,
        deployer: &dyn Deployer,
        addresses: &Addresses,
        outputs: &JobOutputs,
    ) -> Result<Self, InfraError> {
        let this = Self {
            namespace: deployer.namespace_of(None).map_or("", Namespace::name).to_owned(),
            ..Self::default()
        };
        let deployed = &plan.kubernetes.deployed;
        let shared = NetworkVariables::new(chain, plan, addresses, outputs).shared;
        let mut states: Vec<GroupState> = deployed.iter().map(|group| plan.initial_state(group)).collect();
        states.extend(plan.steps.iter().filter_map(|step| step.change.as_ref()?.group.clone()));
        this.add_states(states, plan, chain, deployer, addresses, outputs)
            .await?;
        for group in deployed {
            let namespace = require_namespace(deployer, &group.name)?;
            let variables = this.add_variables(shared.clone(), Some(&plan.initial_state(group)));
            for change in &group.changes {
                let failure = format!("cannot render the objects of the group {}", group.name);
                let change = variables.render_change(change).context(InfraCode::Render, failure)?;
                let change = lock(&this.releases).complete(change)?;
                namespace.check_objects(&change).await?;
                lock(&this.releases).keep(&change);
                namespace.add_objects(change);
            }
        }
        this.check_steps(&plan.steps, deployer, &shared).await?;
        Ok(this)
    }

    /// Generates the files of deployed groups in these `states`, and has the backend build their images.
    pub(crate) async fn add_states(
        &self,
        states: Vec<GroupState>,
        plan: &Plan,
        chain: &dyn Chain,
        deployer: &dyn Deployer,
        addresses: &Addresses,
        outputs: &JobOutputs,
    ) -> Result<(), InfraError> {
        for (name, states) in states.into_iter().into_group_map_by(|state| state.name.clone()) {
            let namespace = require_namespace(deployer, &name)?;
            let mut groups = Vec::new();
            let mut specs = Vec::new();
            for state in states {
                let failure = format!("cannot generate the files of the group {name}");
                let rendered = RenderedGroup::new(chain, plan, addresses, outputs, &state);
                let rendered = rendered.context(InfraCode::Render, failure)?;
                specs.extend(rendered.specs.first().cloned());
                groups.push(PreparedGroup {
                    state,
                    namespace: namespace.name().to_owned(),
                    rendered,
                });
            }
            for (group, images) in groups.iter_mut().zip(namespace.prepare_images(&specs).await?) {
                group.rendered.images = images;
            }
            lock(&self.groups).extend(groups);
        }
        Ok(())
    }

    /// Checks the objects of the steps, so that a missing CRD or chart is reported before the start.
    pub(crate) async fn check_steps(
        &self,
        steps: &[Step],
        deployer: &dyn Deployer,
        shared: &Variables,
    ) -> Result<(), InfraError> {
        let mut releases = lock(&self.releases).clone();
        // The groups whose values are unknown from some step on.
        let mut unknown = Vec::new();
        for step in steps {
            let (change, state, group) = match (&step.action, &step.change) {
                (Action::Resource(check), _) => {
                    let (object, fields) = (check.object.clone(), serde_json::Value::Null);
                    (Change::Patch { object, fields }, None, check.group.as_ref())
                }
                (_, Some(step)) => {
                    let state = step.group.as_ref();
                    (step.change.clone(), state, state.map(|state| &state.name))
                }
                _ => continue,
            };
            // A template that uses the output of an earlier step is checked when its own step runs.
            let rendered = self.add_variables(shared.clone(), state).render_change(&change);
            if matches!(change, Change::Release(_)) && (rendered.is_err() || unknown.contains(&group)) {
                unknown.push(group);
                continue;
            }
            let Ok(change) = rendered else { continue };
            let change = releases.complete(change)?;
            releases.keep(&change);
            if let Some(namespace) = deployer.namespace_of(group.map(GroupName::as_str)) {
                namespace.check_objects(&change).await?;
            }
        }
        Ok(())
    }

    /// Makes the rendered `change` of a step. A Helm release keeps the values that the change does not set.
    pub(crate) async fn make_change(&self, objects: &dyn Objects, change: Change) -> Result<(), InfraError> {
        let change = lock(&self.releases).complete(change)?;
        objects.change(&change).await?;
        lock(&self.releases).keep(&change);
        Ok(())
    }

    /// Returns `variables` with `namespace` and, if there is a group in `state`, with `group` and `version`.
    pub(crate) fn add_variables(&self, variables: Variables, state: Option<&GroupState>) -> Variables {
        match lock(&self.groups).iter().find(|group| Some(&group.state) == state) {
            Some(group) => group
                .rendered
                .add_variables(variables.with("namespace", &group.namespace.as_str().into())),
            None => variables.with("namespace", &self.namespace.as_str().into()),
        }
    }
}

fn require_namespace<'a>(deployer: &'a dyn Deployer, group: &str) -> Result<&'a dyn Namespace, InfraError> {
    deployer
        .namespace_of(Some(group))
        .ok_or_else(|| unsupported("create Kubernetes objects"))
}
