//! Prepares a network before any node starts: reserves addresses, runs setup jobs, and generates the nodes' specs.
//!
//! The specs that nodes get in later upgrades are generated here too, so that a missing binary is reported at the
//! start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::runtime::{Handle, RuntimeFlavor};
use trialnet_backend::{Deployer, Observer};
use trialnet_chain::definition::differing::draw_settings;
use trialnet_chain::definition::service::service_layout;
use trialnet_chain::variables::NetworkVariables;
use trialnet_chain::{
    Chain, ChainError, ExternalKeys, NodeLayout, RPC, Rendered, next_jobs, render_config_templates, render_network,
    validator_key,
};
use trialnet_model::definition::spec::{Addresses, Component, JobOutput, NodeRequest, NodeSpec, Program};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::inputs::Difference;
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_model::plan::upgrade::{KeyMove, Upgrade};
use trialnet_model::quorum::effects;
use trialnet_model::record::{Query, Record};
use trialnet_model::sync::lock;
use trialnet_model::{Action, Capability, Ms, Node, NodeName, ObserveFrom, Plan, Step, StepId, SyncMode};
use trialnet_observer::pod::{ClientSource, Settings as ObserverSettings};
use trialnet_secrets::saved::restore_outputs;
use trialnet_state::{Manifest, hash_copied_genesis, restore_genesis};
use trialnet_tasks::try_join_all;

use crate::binaries::{BinaryVersions, Questions};
use crate::dispatcher::EngineHandle;
use crate::links::all_links;
use crate::objects::ObjectVariables;

/// The spec of a node after an upgrade, by node and upgrade ID. The ID [`INITIAL`] selects the original spec.
pub(crate) type UpgradeSpecs = BTreeMap<(NodeName, StepId), NodeSpec>;

/// The placeholder upgrade ID that stands for a node's original spec, before any upgrade.
pub(crate) const INITIAL: &str = "";

const RENDER_FAILED: &str = "cannot generate the nodes' files";

/// The generated specs of a network's nodes, ready to be deployed.
#[derive(Default)]
pub(crate) struct Prepared {
    pub(crate) rendered: Rendered,
    /// The inputs from which the nodes' files were generated; `None` if the run attaches to existing pods.
    pub(crate) inputs: Option<RenderInputs>,
    pub(crate) upgrade_specs: Mutex<Arc<UpgradeSpecs>>,
    pub(crate) objects: ObjectVariables,
    pub(crate) versions: BinaryVersions,
}

impl Prepared {
    /// Generates the specs and objects for `step`, which was sent during the run and is the last step of `plan`, and
    /// has the backend check their binaries or load their images.
    pub(crate) async fn add_step(
        &self,
        plan: &Plan,
        step: &Step,
        chain: &dyn Chain,
        deployer: &dyn Deployer,
        engine: &EngineHandle,
    ) -> Result<(), InfraError> {
        let Some(inputs @ RenderInputs { addresses, outputs, .. }) = &self.inputs else {
            return Ok(());
        };
        let questions = Questions {
            plan,
            chain,
            deployer,
            engine,
            addresses,
            outputs,
        };
        let steps = std::slice::from_ref(step);
        tokio::try_join!(
            questions.ask_versions(steps, &self.versions),
            questions.check_config(steps, false)
        )?;
        if let Action::Upgrade(upgrade) = &step.action {
            let specs = run_blocking(|| {
                render_upgrades(plan, &self.rendered, chain.info().halt_key, |plan| {
                    inputs.render_completed(plan, chain)
                })
            });
            let specs = specs.context(InfraCode::Render, RENDER_FAILED)?;
            let own = specs.iter().filter(|((_, id), _)| *id == upgrade.id || id == INITIAL);
            let own: Vec<NodeSpec> = own.map(|(_, spec)| spec.clone()).collect();
            deployer.prepare_replacements(&own).await?;
            *lock(&self.upgrade_specs) = Arc::new(specs);
        }
        if step.change.is_some() || matches!(step.action, Action::Resource(_)) {
            let states = step.change.as_ref().and_then(|change| change.group.clone());
            self.objects
                .add_states(
                    states.into_iter().collect::<Vec<_>>(),
                    plan,
                    chain,
                    deployer,
                    addresses,
                    outputs,
                )
                .await?;
            let shared = NetworkVariables::new(chain, plan, addresses, outputs).shared;
            self.objects.check_steps(steps, deployer, &shared).await?;
        }
        Ok(())
    }
}

/// The inputs that, together with the plan, reproduce a network's files byte for byte.
#[derive(Clone, Debug)]
pub(crate) struct RenderInputs {
    addresses: Addresses,
    /// The output of each of the chain's setup jobs, by job name.
    pub(crate) outputs: BTreeMap<String, JobOutput>,
    /// The configuration keys that the chain detected from `outputs`, and those that contain an account's address.
    detected: BTreeMap<String, serde_json::Value>,
    /// The version strings that nodes report, by the scenario's name for the version.
    reported: BTreeMap<String, String>,
    /// The configuration keys in which nodes differ from the others, by node name.
    pub(crate) settings: BTreeMap<NodeName, BTreeMap<String, serde_json::Value>>,
    /// The numbers of trialnet's accounts, if a conversion has created them.
    pub(crate) account_numbers: BTreeMap<String, u64>,
    /// The genesis of the saved state that the network continues, if a template has rendered it.
    saved_genesis: Option<String>,
}

impl RenderInputs {
    /// Returns the reserved addresses.
    pub(crate) fn addresses(&self) -> Addresses {
        self.addresses.clone()
    }

    /// Returns `plan` with the configuration keys that the chain detected, and the versions that its binaries stated.
    pub(crate) fn complete_plan(&self, plan: &Plan) -> Plan {
        let mut plan = plan.clone();
        plan.network.config.extend(self.detected.clone());
        for (name, version) in &mut plan.versions {
            if let Some(reported) = self.reported.get(name) {
                version.reported_version = Some(reported.clone());
            }
        }
        for node in &mut plan.network.nodes {
            node.config
                .extend(self.settings.get(&node.name).cloned().unwrap_or_default());
        }
        plan.network
            .overrides
            .account_numbers
            .extend(self.account_numbers.clone());
        plan
    }

    /// Regenerates the nodes' specs (files and command lines) exactly as they were deployed.
    ///
    /// # Errors
    /// Rendering fails, for example because another version of trialnet created the plan.
    pub(crate) fn render(&self, plan: &Plan, chain: &dyn Chain) -> Result<Rendered, InfraError> {
        let plan = self.complete_plan(plan);
        self.render_completed(&plan, chain)
            .context(InfraCode::Render, RENDER_FAILED)
    }

    /// Generates the nodes' specs for `plan` as it is.
    fn render_completed(&self, plan: &Plan, chain: &dyn Chain) -> Result<Rendered, ChainError> {
        let mut rendered = render_network(chain, plan, &self.addresses, &self.outputs)?;
        if let Some(genesis) = &self.saved_genesis {
            restore_genesis(plan, &mut rendered.nodes, genesis);
        }
        Ok(rendered)
    }
}

/// Reserves addresses, runs the chain's setup jobs, and generates each node's files. Starts no node.
pub(crate) async fn prepare(
    plan: &Plan,
    chain: &dyn Chain,
    deployer: &dyn Deployer,
    engine: &EngineHandle,
) -> Result<Prepared, InfraError> {
    if !plan.network_has(Capability::StartedByRun) {
        return prepare_existing_nodes(plan, chain, deployer).await;
    }
    let mut addresses = deployer.reserve(&node_requests(plan, chain), &all_links(plan)).await?;
    addresses.time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut saved = Manifest::default();
    if let Some(path) = &plan.network.data.from {
        let failure = format!("cannot use the saved state {}", path.display());
        saved = Manifest::read(path).context(InfraCode::SavedState, &failure)?;
        saved.check_unchanged(plan).context(InfraCode::SavedState, failure)?;
        addresses.time = saved.time;
    }
    let outputs = run_jobs(plan, chain, deployer, &addresses, restore_outputs(saved.outputs)).await?;
    let versions = BinaryVersions::default();
    let questions = Questions {
        plan,
        chain,
        deployer,
        engine,
        addresses: &addresses,
        outputs: &outputs,
    };
    tokio::try_join!(
        questions.ask_versions(&plan.steps, &versions),
        questions.check_config(&plan.steps, true)
    )?;
    let mut inputs = RenderInputs {
        reported: plan
            .versions
            .keys()
            .filter_map(|name| Some((name.clone(), versions.reported(plan, name)?)))
            .collect(),
        addresses: addresses.clone(),
        detected: chain.detect(plan, &outputs).context(InfraCode::Render, RENDER_FAILED)?,
        settings: plan
            .network
            .differing_nodes(Difference::Settings)
            .map(|node| (node.name.clone(), draw_settings(chain, plan, node, &outputs)))
            .collect(),
        outputs,
        account_numbers: BTreeMap::new(),
        saved_genesis: saved.genesis,
    };
    let with_addresses = render_config_templates(chain, &inputs.complete_plan(plan));
    inputs
        .detected
        .extend(with_addresses.context(InfraCode::Render, RENDER_FAILED)?);
    let plan = &inputs.complete_plan(plan);
    let render = |plan: &Plan| inputs.render_completed(plan, chain);
    let rendered = run_blocking(|| render(plan)).context(InfraCode::Render, RENDER_FAILED)?;
    if saved.genesis_digest.is_some() && saved.genesis_digest != hash_copied_genesis(plan, &rendered.nodes) {
        let error = InfraError::new(
            InfraCode::SavedState,
            "the genesis file has changed since the network was set up",
        );
        return Err(error.with_help("restore the file, or start a new network"));
    }
    for notice in &rendered.notices {
        engine.record(Record::Warning(notice.clone()));
    }
    let upgrade_specs =
        render_upgrades(plan, &rendered, chain.info().halt_key, render).context(InfraCode::Render, RENDER_FAILED)?;
    // Detect missing binaries before anything runs. State sync nodes and services get new files when they start, and a
    // validator gets its usual arguments after a conversion.
    let nodes = plan.network.nodes.iter().zip(&rendered.nodes);
    let converts = plan.network.data.conversion.is_some();
    let replaced = nodes.filter_map(|(node, spec)| (node.sync == SyncMode::State || converts).then_some(spec));
    let later = replaced.chain(&rendered.nodes[plan.network.nodes.len()..]);
    let replacements: Vec<NodeSpec> = upgrade_specs.values().chain(later).cloned().collect();
    deployer.prepare_replacements(&replacements).await?;
    let objects = ObjectVariables::prepare(plan, chain, deployer, &addresses, &inputs.outputs).await?;
    Ok(Prepared {
        objects,
        versions,
        rendered,
        inputs: Some(inputs),
        upgrade_specs: Mutex::new(Arc::new(upgrade_specs)),
    })
}

/// Runs `work`, which may write a large genesis for minutes, without delaying other tasks such as signal handling.
pub(crate) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs the setup jobs that `outputs` lacks, those of one round concurrently. Returns all outputs by job name.
async fn run_jobs(
    plan: &Plan,
    chain: &dyn Chain,
    deployer: &dyn Deployer,
    addresses: &Addresses,
    mut outputs: BTreeMap<String, JobOutput>,
) -> Result<BTreeMap<String, JobOutput>, InfraError> {
    loop {
        let jobs =
            next_jobs(chain, plan, addresses, &outputs).context(InfraCode::Render, "cannot generate a setup job")?;
        if jobs.is_empty() {
            return Ok(outputs);
        }
        let finished = try_join_all(jobs.iter().map(|job| deployer.run_job(job))).await?;
        outputs.extend(jobs.into_iter().map(|job| job.name).zip(finished));
    }
}

/// Builds placeholder specs for nodes that were started before the run. The specs contain only the RPC port.
async fn prepare_existing_nodes(
    plan: &Plan,
    chain: &dyn Chain,
    deployer: &dyn Deployer,
) -> Result<Prepared, InfraError> {
    deployer.reserve(&node_requests(plan, chain), &all_links(plan)).await?;
    let mut prepared = Prepared::default();
    prepared.rendered.nodes = plan.network.nodes.iter().map(attached_spec).collect();
    Ok(prepared)
}

/// Returns the spec of a node that runs already, of which trialnet knows only the RPC port.
fn attached_spec(node: &Node) -> NodeSpec {
    NodeSpec {
        name: node.name.clone(),
        components: vec![Component {
            name: "found".to_owned(),
            program: Program::Attached,
            version: node.version.clone(),
            args: Vec::new(),
            env: BTreeMap::new(),
            has_secret: false,
            ports: vec![RPC.to_owned()],
            files: Vec::new(),
            user: None,
            resources: trialnet_model::Resources::default(),
        }],
        volumes: Vec::new(),
        started: true,
    }
}

/// Returns the ports and volumes to reserve for each node, and then for each service.
pub fn node_requests(plan: &Plan, chain: &dyn Chain) -> Vec<NodeRequest> {
    let layout = chain.layout(&plan.network);
    let mut requests = Vec::new();
    for node in plan.target_names() {
        let NodeLayout { ports, volumes, .. } = plan.service(node).map_or_else(|| layout.clone(), service_layout);
        let node = node.clone();
        requests.push(NodeRequest { node, ports, volumes });
    }
    requests
}

/// Generates the spec that each node has after each of the plan's upgrades. Settings of earlier upgrades carry over.
///
/// `render` generates the node specs of a plan. `halt_key` is the chain's configuration key for a halt height.
///
/// # Errors
/// `render` fails, or an upgrade of one component would change anything but that component's command.
pub fn render_upgrades(
    plan: &Plan,
    rendered: &Rendered,
    halt_key: Option<&str>,
    render: impl Fn(&Plan) -> Result<Rendered, ChainError>,
) -> Result<UpgradeSpecs, ChainError> {
    let mut specs = UpgradeSpecs::new();
    for spec in &rendered.nodes {
        if plan.upgrades().any(|(_, upgrade)| includes(upgrade, &spec.name)) {
            store_spec(&mut specs, &INITIAL.into(), spec);
        }
    }
    let mut now = plan.clone();
    let mut before = BTreeMap::new();
    let mut previous = rendered.nodes.clone();
    for (step, upgrade) in plan.upgrades() {
        let extra = &mut now.network.overrides.upgrades;
        before.insert(&upgrade.id, (now.network.nodes.clone(), extra.clone()));
        let undone = upgrade.undoes.as_ref().and_then(|of| before.get(of));
        let nodes = now.network.nodes.iter_mut().enumerate();
        for (index, node) in nodes.filter(|(_, node)| includes(upgrade, &node.name)) {
            let settings = extra.entry(node.name.clone()).or_default();
            if let Some((nodes, extra)) = undone {
                node.clone_from(&nodes[index]);
                *settings = extra.get(&node.name).cloned().unwrap_or_default();
            } else {
                node.version.clone_from(&upgrade.to);
                node.config.extend(upgrade.settings.config.clone());
                settings.push(ProcessSettings {
                    env: upgrade.settings.env.clone(),
                    args: CommandLine::List(upgrade.settings.args.clone()),
                    files: BTreeMap::new(),
                });
            }
            if let Some(key) = halt_key {
                // If no step halts the node, the scenario's own value of the key is kept.
                if let Some(height) = first_halt(plan, &node.name, step.index + 1) {
                    node.config.insert(key.to_owned(), height.into());
                } else if first_halt(plan, &node.name, 0).is_some() {
                    node.config.remove(key);
                }
            }
        }
        if let Some(KeyMove { from, to, .. }) = &upgrade.keys
            && let (Some(from), Some(to)) = (now.node_index(from), now.node_index(to))
        {
            let nodes = &mut now.network.nodes;
            let moved_key = nodes[from].key_owner().clone();
            let replaced_key = nodes[to].key_owner().clone();
            nodes[to].signs_as = Some(moved_key);
            nodes[from].signs_as = Some(replaced_key);
        }
        for (spec, old) in render(&now)?.nodes.into_iter().zip(&mut previous) {
            if includes(upgrade, &spec.name) {
                if let Some(component) = upgrade.component() {
                    require_same_rest(old, &spec, component)?;
                }
                store_spec(&mut specs, &upgrade.id, &spec);
                *old = spec;
            }
        }
    }
    Ok(specs)
}

fn store_spec(specs: &mut UpgradeSpecs, upgrade: &StepId, spec: &NodeSpec) {
    let mut spec = spec.clone();
    // A node is always started before it is upgraded.
    spec.started = true;
    specs.insert((spec.name.clone(), upgrade.to_owned()), spec);
}

fn includes(upgrade: &Upgrade, name: &str) -> bool {
    upgrade.nodes().any(|node| node == name)
}

/// Returns the halt height of the node's first upgrade that has one, from the step `first_step` on.
fn first_halt(plan: &Plan, node: &NodeName, first_step: usize) -> Option<u64> {
    plan.upgrades()
        .filter(|(step, upgrade)| step.index >= first_step && includes(upgrade, node))
        .find_map(|(_, upgrade)| upgrade.halt)
}

/// Checks that two specs of a node differ only in the program, arguments and environment of `component`.
fn require_same_rest(old: &NodeSpec, new: &NodeSpec, component: &str) -> Result<(), ChainError> {
    for (old, changed) in old.components.iter().zip(&new.components) {
        let difference = if old.files != changed.files {
            "the node's files".to_owned()
        } else if old.user != changed.user {
            format!("the user of {}", old.name)
        } else if old.name != component && (old.args != changed.args || old.env != changed.env) {
            format!("the command line or environment of {}", old.name)
        } else {
            continue;
        };
        return Err(ChainError {
            subject: new.name.to_string(),
            reason: format!(
                "the upgrade of {component} also changes {difference}; remove `component` to restart the whole node"
            ),
        });
    }
    Ok(())
}

fn describe_client(plan: &Plan, chain: &'static dyn Chain) -> ClientSource {
    let queries = plan.network.queries().cloned();
    match trialnet_chain::client_factory(chain, queries.clone()).protocol() {
        Some(protocol) => ClientSource::Builtin(protocol),
        None => ClientSource::Chain {
            name: chain.info().name.to_owned(),
            queries: queries.map(Box::new),
        },
    }
}

/// Returns the configuration of the in-cluster observer; `None` if the scenario observes the nodes from the host.
pub fn observer(plan: &Plan, chain: &'static dyn Chain, rendered: &Rendered) -> Option<Observer> {
    if plan.kubernetes.observe != ObserveFrom::Cluster {
        return None;
    }
    let ports = chain.layout(&plan.network).ports.into_iter();
    let settings = ObserverSettings {
        protocol: trialnet_observer::pod::PROTOCOL,
        client: describe_client(plan, chain),
        ports: ports.map(|port| (port.name.to_string(), port.number)).collect(),
        config: observer_config(plan, chain, &rendered.keys, Vec::new()),
    };
    let nodes = &plan.network.nodes;
    Some(Observer {
        targets: nodes.iter().map(|node| (node.name.clone(), RPC.to_owned())).collect(),
        settings: serde_json::to_value(settings).expect("settings have only string keys"),
    })
}

pub(crate) fn observer_config(
    plan: &Plan,
    chain: &dyn Chain,
    keys: &ExternalKeys,
    targets: Vec<trialnet_observer::Target>,
) -> trialnet_observer::Config {
    trialnet_observer::Config {
        targets,
        interval: plan.poll_interval(),
        timeout: Ms::secs(2),
        validators: validators(plan, chain, keys),
        depth: effects::finality_depth(plan),
        records_branches: plan.network.records_branches(),
        initial_height: plan.network.initial_height,
        tested: plan.steps.iter().filter_map(tested_query).collect(),
    }
}

/// Returns the observer's query whose result a step tests, if that is recorded only on request.
pub(crate) const fn tested_query(step: &Step) -> Option<Query> {
    let Action::Expect(expect) = &step.action else {
        return None;
    };
    expect.condition.traits().query
}

/// Returns the node names by validator address, in upper-case hex.
pub(crate) fn validators(plan: &Plan, chain: &dyn Chain, keys: &ExternalKeys) -> BTreeMap<String, NodeName> {
    if !plan.can_identify_validators() {
        return BTreeMap::new();
    }
    let mut names = BTreeMap::new();
    for node in &plan.network.nodes {
        // A double signer has its validator's address, which must map to the validator.
        if node.double_signs_as().is_none()
            && let Some(key) = validator_key(chain, plan, keys, &node.name)
        {
            names.insert(key.address.to_uppercase(), node.name.clone());
        }
    }
    names
}
