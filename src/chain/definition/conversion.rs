//! The first start of the validator that converts another network's data.

use trialnet_model::Plan;
use trialnet_model::definition::spec::{NodeSpec, WritePolicy};
use trialnet_model::plan::data::Conversion;
use trialnet_template::Variables;

use crate::adapter::Chain;
use crate::adapter::layout::RPC;
use crate::error::ChainError;

/// Adds `operator`, if the chain has one, to the `variables` of the `node` that converts.
#[must_use]
pub fn conversion_variables(chain: &dyn Chain, plan: &Plan, node: &str, variables: Variables) -> Variables {
    match chain.capabilities().converted_accounts {
        Some(accounts) => variables.with("operator", &accounts.describe_operator(plan, node)),
        None => variables,
    }
}

/// Changes the validator's `spec` so that it starts the conversion. `variables` are those of the validator.
///
/// # Errors
/// If the template of the arguments is invalid.
pub fn start_with_conversion(
    chain: &dyn Chain,
    plan: &Plan,
    Conversion { node, args }: &Conversion,
    variables: Variables,
    spec: &mut NodeSpec,
) -> Result<(), ChainError> {
    let args = conversion_variables(chain, plan, node, variables).render_args(args);
    let args = args.map_err(|error| ChainError::of_template("data.convert", &error))?;
    for component in &mut spec.components {
        if component.ports.iter().any(|port| port == RPC) {
            component.args.clone_from(&args);
        }
        // The data may include the keys and the signing state of another validator.
        for file in component
            .files
            .iter_mut()
            .filter(|file| file.write == WritePolicy::Once)
        {
            file.write = WritePolicy::Always;
        }
    }
    Ok(())
}
