//! Converts another network's data, such as a snapshot of mainnet, before the network starts.
//!
//! The validator starts alone, with the arguments of `data.convert`. Such a command changes the state in memory and
//! then runs the node, so the change is durable only once the node has committed blocks. The validator then stops, the
//! other nodes get its data, and all start as usual. The observer begins only afterwards.

use std::collections::BTreeMap;

use tokio::time::timeout;
use trialnet_backend::{NodeOps, ProcessOp};
use trialnet_chain::definition::conversion::start_with_conversion;
use trialnet_chain::variables::NetworkVariables;
use trialnet_chain::{Chain, RPC};
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::data::Conversion;
use trialnet_model::{Ms, NodeName, Plan};
use trialnet_rpc::{Client, Rpc};
use trialnet_tasks::try_join_all;
use trialnet_template::Variables;

use crate::access;
use crate::copy_files::copy_files;
use crate::dispatcher::EngineHandle;
use crate::network::RPC_TIMEOUT;
use crate::prepare::RenderInputs;
use crate::probe::poll_until;

/// How many blocks the validator must add. A block is stored before it is executed.
const BLOCKS: u64 = 2;
/// How long the validator may take to shut down without visible progress, unless `timeouts.stop` is set.
const STOP_IDLE_LIMIT: Ms = Ms::secs(60);

/// A conversion that is about to run.
pub(crate) struct Converter<'a> {
    plan: Plan,
    chain: &'static dyn Chain,
    conversion: &'a Conversion,
    /// The template variables of the validator.
    variables: Variables,
}

impl<'a> Converter<'a> {
    /// Returns `None` if the plan converts no data.
    pub(crate) fn new(plan: &'a Plan, chain: &'static dyn Chain, inputs: &RenderInputs) -> Option<Self> {
        let conversion = plan.network.data.conversion.as_ref()?;
        let (plan, addresses) = (inputs.complete_plan(plan), inputs.addresses());
        let variables = NetworkVariables::new(chain, &plan, &addresses, &inputs.outputs);
        Some(Self {
            variables: variables.of_node(plan.node_index(&conversion.node)?),
            plan,
            chain,
            conversion,
        })
    }

    /// Changes the `specs` to deploy, so that only the validator starts, and converts its data.
    pub(crate) fn change_specs(&self, specs: &mut [NodeSpec]) -> Result<(), InfraError> {
        for spec in specs {
            spec.started = spec.name == self.conversion.node;
            if spec.started {
                start_with_conversion(self.chain, &self.plan, self.conversion, self.variables.clone(), spec)
                    .context(InfraCode::Render, "cannot generate the conversion's arguments")?;
            }
        }
        Ok(())
    }

    /// Waits for the conversion, and then starts the nodes with their usual `specs`. Returns the numbers of trialnet's
    /// accounts.
    pub(crate) async fn convert(
        &self,
        ops: &NodeOps,
        engine: &EngineHandle,
        specs: &[NodeSpec],
    ) -> Result<BTreeMap<String, u64>, InfraError> {
        let node = &self.conversion.node;
        let limit = self.plan.timeouts.start;
        let base = ops.nodes.endpoint(node, RPC)?;
        let endpoint = access::endpoint(&ops.nodes, engine, node, base, self.variables.clone());
        let factory = trialnet_chain::client_factory(self.chain, self.plan.network.queries().cloned());
        let rpc = Client::default().node(endpoint, factory, RPC_TIMEOUT);

        self.wait_for_blocks(&rpc).await?;
        let mut numbers = BTreeMap::new();
        if let Some(accounts) = self.chain.capabilities().converted_accounts {
            let failure = "cannot fund trialnet's accounts on the converted chain";
            let funded = timeout(limit.duration(), accounts.fund(&self.plan, node, &rpc)).await;
            let in_time = funded.context(InfraCode::SavedState, failure)?;
            numbers = in_time.context(InfraCode::SavedState, failure)?;
        }
        let mut limits = self.plan.timeouts.stop_limits();
        limits.idle = limits.idle.max(STOP_IDLE_LIMIT);
        // The data of a killed validator may lack the conversion, so that is an error.
        ops.nodes.control(node, ProcessOp::Stop(limits, None)).await?;

        let others = self.plan.network.permanent_nodes().filter(|other| other.name != *node);
        let others: Vec<&NodeName> = others.map(|other| &other.name).collect();
        if !others.is_empty() {
            let paths = self.chain.definition(&self.plan.network).data_files;
            copy_files(ops.volumes()?, node, &others, &paths).await?;
        }
        let starts = specs.iter().filter(|spec| spec.started).map(|spec| {
            let op = if spec.name == *node {
                ProcessOp::Replace(spec, None)
            } else {
                ProcessOp::Start
            };
            ops.nodes.control(&spec.name, op)
        });
        try_join_all(starts).await?;
        Ok(numbers)
    }

    /// Waits until the validator responds, and has added [`BLOCKS`] blocks since. Each may take `timeouts.start`.
    async fn wait_for_blocks(&self, rpc: &Rpc) -> Result<(), InfraError> {
        let limit = self.plan.timeouts.start;
        let mut least = 1;
        for _ in 0..=BLOCKS {
            let read = || async {
                match rpc.status().await {
                    Ok(status) if status.height >= least => Ok(status.height),
                    Ok(status) => Err(format!("it stays at height {}", status.height)),
                    Err(error) => Err(format!("it does not respond: {error}")),
                }
            };
            match poll_until(limit, read).await {
                Ok(height) => least = height + 1,
                Err(late) => {
                    let reason = late.last;
                    let message = format!("`data.convert` made no block within timeouts.start = {limit}: {reason}");
                    return Err(InfraError::new(InfraCode::SavedState, message).on_node(&self.conversion.node));
                }
            }
        }
        Ok(())
    }
}
