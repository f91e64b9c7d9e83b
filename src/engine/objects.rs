//! Prepares the groups that the user's own Kubernetes objects deploy.

use trialnet_chain::template::{NetworkVariables, RenderedGroup, Variables};
use trialnet_chain::{Chain, JobOutputs};
use trialnet_model::Plan;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::objects::GroupState;
use trialnet_model::spec::Addresses;

use crate::backend::Deployer;

/// The values of the variables that only the templates of objects have.
#[derive(Default)]
pub(crate) struct ObjectVariables {
    namespace: String,
    /// The deployed groups in each state that the plan gives them.
    groups: Vec<(GroupState, RenderedGroup)>,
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
        let mut this = Self {
            namespace: deployer.namespace().to_owned(),
            groups: Vec::new(),
        };
        let deployed = &plan.kubernetes.deployed;
        if deployed.is_empty() {
            return Ok(this);
        }
        let mut states: Vec<GroupState> = deployed.iter().map(|group| plan.initial_state(group)).collect();
        states.extend(plan.steps.iter().filter_map(|step| step.change.as_ref()?.group.clone()));
        let mut specs = Vec::new();
        for state in states {
            let failure = format!("cannot generate the files of the group {}", state.name);
            let group = RenderedGroup::new(chain, plan, addresses, outputs, &state);
            let group = group.context(InfraCode::Render, failure)?;
            specs.extend(group.specs.first().cloned());
            this.groups.push((state, group));
        }
        for ((_, group), images) in this.groups.iter_mut().zip(deployer.prepare_images(&specs).await?) {
            group.images = images;
        }
        let shared = NetworkVariables::new(plan, addresses, outputs).shared;
        for group in deployed {
            let variables = this.add_variables(shared.clone(), Some(&plan.initial_state(group)));
            for change in &group.changes {
                let failure = format!("cannot render the objects of the group {}", group.name);
                let change = variables.render_change(change).context(InfraCode::Render, failure)?;
                deployer.add_objects(&change).await?;
            }
        }
        Ok(this)
    }

    /// Returns `variables` with `namespace` and, if there is a group in `state`, with `group` and `version`.
    pub(crate) fn add_variables(&self, variables: Variables, state: Option<&GroupState>) -> Variables {
        let variables = variables.with("namespace", &self.namespace.as_str().into());
        match self.groups.iter().find(|(known, _)| Some(known) == state) {
            Some((_, group)) => group.add_variables(variables),
            None => variables,
        }
    }
}
