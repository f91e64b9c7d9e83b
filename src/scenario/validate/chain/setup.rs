//! Renders the jobs, components and files of a chain definition with placeholders, to find their mistakes.

use trialnet_chain::definition::{job_variables, placeholder_outputs};
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{Chain, JobOutputs};
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Definition;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{Network, Node, Plan};
use trialnet_template::Variables;

use super::jobs::{check_inputs, is_host_path};
use crate::diag::Span;
use crate::raw::{self, OptionalKey as _};
use crate::validate::component::{check_component, check_env, check_files, copies_files, require_executable};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Checks the jobs, components and files of a definition. Returns placeholders for the outputs of its jobs.
pub(super) fn check_setup(
    net: &CheckedNetwork,
    chain: &dyn Chain,
    keys: &raw::Definition,
    definition: &Definition,
    span: &Span,
    out: &mut Reporter<'_>,
) -> JobOutputs {
    check_peer_ports(net, span, out);
    let setup = Setup {
        plan: &net.plan,
        chain,
        keys,
        definition,
        addresses: placeholder_addresses(chain, &net.plan),
        nodes: select_nodes(&net.plan.network, keys, definition, out),
    };
    let outputs = setup.check_jobs(span, out);
    setup.check_nodes(&outputs, out);
    outputs
}

/// Returns the indices of the nodes for which the templates are rendered.
fn select_nodes(network: &Network, keys: &raw::Definition, definition: &Definition, out: &Reporter<'_>) -> Vec<usize> {
    let mut nodes: Vec<usize> = (0..network.nodes.len()).collect();
    let job_inputs = definition.jobs.iter().flat_map(|job| &job.inputs);
    let reads_host = job_inputs.chain(&definition.inputs).any(|input| is_host_path(input));
    // The nodes of a group differ only in their values, and in their files on the host.
    if !reads_host && !copies_files(keys.files.as_ref(), out) {
        nodes.dedup_by_key(|index| network.nodes[*index].group.clone());
    }
    nodes
}

/// A definition, and the network for which its templates are rendered.
struct Setup<'a> {
    plan: &'a Plan,
    chain: &'a dyn Chain,
    keys: &'a raw::Definition,
    definition: &'a Definition,
    addresses: Addresses,
    /// See [`select_nodes`].
    nodes: Vec<usize>,
}

impl Setup<'_> {
    /// Checks each job with the outputs of the earlier ones. Returns placeholders for all outputs.
    fn check_jobs(&self, span: &Span, out: &mut Reporter<'_>) -> JobOutputs {
        let network = &self.plan.network;
        // A chain that is written in Rust may run a job only in some networks.
        let used_jobs = self.chain.definition(network).jobs;
        let tables = self.keys.jobs.iter().flat_map(|jobs| &jobs.value);
        let mut outputs = JobOutputs::new();
        for (index, (table, job)) in tables.zip(&self.definition.jobs).enumerate() {
            if used_jobs.iter().all(|used| used.name != job.name) {
                if !out.source.is_builtin_at(&table.at) {
                    let message = format!(
                        "`{}` does not run its job `{}` in this network",
                        network.chain, job.name
                    );
                    let help = "give this job another name";
                    out.report(code::DEFINITION, &table.at, message, "no effect", help);
                }
                continue;
            }
            if job.per_node && network.persistence.is_lost(true) {
                let at = table.per.key_span().unwrap_or(span);
                let message = "a job with `per = \"node\"` requires `persistence = \"volume\"`";
                let help = "remove `persistence` from the scenario";
                out.report(code::DEFINITION, at, message, "its files would be lost", help);
            }
            let described = NetworkVariables::new(self.chain, self.plan, &self.addresses, &outputs);
            for node in &self.nodes {
                let variables = job_variables(&described, job.per_node.then_some(*node));
                if let Some(run) = &table.run {
                    check_template(&run.at, variables.render_commands(run), out);
                }
                check_env(table.env.as_ref(), &variables, out);
                check_files(table.files.as_ref(), &variables, out);
                check_inputs(table.inputs.as_ref(), &self.definition.jobs[..index], &variables, out);
            }
            outputs.extend(placeholder_outputs(self.plan, job));
        }
        outputs
    }

    /// Checks the templates that are rendered after all jobs have run.
    fn check_nodes(&self, outputs: &JobOutputs, out: &mut Reporter<'_>) {
        let described = NetworkVariables::new(self.chain, self.plan, &self.addresses, outputs);
        for (name, template) in self.keys.vars.iter().flat_map(|vars| &vars.value.0) {
            if let Some(error) = described.invalid_vars.get(&name.value) {
                check_template::<()>(&template.at, Err(error.clone()), out);
            }
        }
        // This fails only on invalid settings, which have their own checks.
        let Ok(computed) = self.chain.variables(self.plan, &self.addresses, outputs) else {
            return;
        };
        let described = described.with_computed(&computed);
        for index in &self.nodes {
            self.check_node(&self.plan.network.nodes[*index], &described.of_node(*index), out);
        }
    }

    fn check_node(&self, node: &Node, variables: &Variables, out: &mut Reporter<'_>) {
        if let Some(id) = &self.keys.validator_id {
            check_template(&id.at, variables.render(id), out);
        }
        let tables = self.keys.components.iter().flat_map(|tables| &tables.value.0);
        for ((name, table), component) in tables.zip(&self.definition.components) {
            // The node's own program is checked with its version.
            if !component.runs_node_version() {
                let executable = component.at_version(self.plan, &node.version).executable;
                let subject = format!("component `{name}`");
                require_executable(code::DEFINITION, &executable, &subject, &name.at, out);
            }
            check_component(table, variables, out);
        }
        check_files(self.keys.files.as_ref(), variables, out);
        check_inputs(self.keys.inputs.as_ref(), &self.definition.jobs, variables, out);
    }
}

/// Reports validators that need a quorum but have no port through which they could connect.
fn check_peer_ports(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) {
    let network = &net.plan.network;
    let voting = network.nodes.iter().filter(|node| node.power > 0).count();
    let needs_quorum = !matches!(
        network.consensus,
        ConsensusModel::Unknown | ConsensusModel::LongestChain { .. }
    );
    if needs_quorum && voting > 1 && network.peer_ports.is_empty() {
        let message = format!("{voting} validators cannot form a quorum, because the chain has no peer port");
        let help = "add a port named `p2p` to a component and pass `peer.dial.p2p` of each of `peers` to the \
                    node, or remove `consensus`";
        out.report(code::DEFINITION, span, message, "nodes have no peers", help);
    }
}
