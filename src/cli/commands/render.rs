//! `trialnet render`: prints a network's Kubernetes objects without contacting a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use trialnet_chain::chain_by_name;
use trialnet_kubernetes::api::Manifest;
use trialnet_kubernetes::credentials::Credentials;
use trialnet_kubernetes::image::Platform;
use trialnet_kubernetes::objects::images::Images;
use trialnet_kubernetes::objects::{Image, Options};
use trialnet_kubernetes::{node_agents, objects};
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::spec::NodeSpec;
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Provider, env};
use trialnet_report::ui::Ui;

use super::load::LoadArgs;
use crate::error::CommandError;
use crate::{backend, exit};

#[derive(Clone, Debug, Args)]
pub(crate) struct RenderArgs {
    /// The scenario file.
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,

    #[command(flatten)]
    load: LoadArgs,

    /// Seed for all random choices, and for the printed keys, which are not secret. A run generates its own.
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The namespace [default: trialnet-SCENARIO-SEED].
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,

    /// Print the values in Secrets, such as private keys, instead of REDACTED.
    #[arg(long)]
    show_secrets: bool,

    /// Print only the node agents (a privileged DaemonSet that all runs share); prints nothing if the scenario needs
    /// none.
    #[arg(long, conflicts_with_all = ["namespace", "show_secrets"])]
    agents: bool,
}

/// Prints the objects of a scenario's network in the order they are applied. `exe` is the trialnet binary.
pub(super) fn run(args: &RenderArgs, ui: &Ui, exe: &Path) -> Result<u8, CommandError> {
    let plan = args
        .load
        .load_one(&args.file, BackendKind::Kubernetes, args.seed, ui)?
        .plan;
    let (objects, options) = objects_with_images(&plan, args.namespace.as_deref(), |specs| {
        let platform = Platform::assume(plan.kubernetes.provider.unwrap_or(Provider::Kind));
        let mut images = Images::new(&plan.kubernetes, platform, exe)?;
        Ok(PodImages {
            components: images.choose(specs)?,
            own: images.agent,
        })
    })?;
    let needs_agents = plan.agent_requirements().any();
    let yaml: Result<String, _> = match (args.agents, needs_agents) {
        (true, false) => Ok(String::new()),
        (true, true) => node_agents::objects(&options).iter().map(Manifest::yaml).collect(),
        (false, _) => {
            let redact = |object: Manifest| if args.show_secrets { object } else { object.redacted() };
            objects.into_iter().map(|object| redact(object).yaml()).collect()
        }
    };
    ui.out(&yaml?);
    for group in plan.kubernetes.deployed.iter().filter(|_| !args.agents) {
        let reason = "they depend on addresses that the cluster assigns";
        ui.err(&format!(
            "the objects of the group {} are not shown: {reason}",
            group.name
        ));
    }
    if !plan.kubernetes.contexts.is_empty() && !args.agents {
        ui.err("the objects are shown as for one cluster, without the Services that connect the clusters");
    }
    if needs_agents && !args.agents {
        ui.err("this scenario also needs node agents in a separate namespace; print them with `--agents`");
    }
    Ok(exit::PASSED)
}

/// The images that the pods of a network use.
#[derive(Clone, Debug)]
pub struct PodImages {
    /// The image that contains trialnet's own binary.
    pub own: Image,
    /// The image of each container that runs a chain binary, by node name and component name.
    pub components: BTreeMap<(NodeName, String), Image>,
}

/// Renders the Kubernetes objects of a plan, and returns them together with the rendering options. The callback
/// `images` chooses the container images. The rendered namespace belongs to no run and never expires.
///
/// # Errors
/// If a node, an upgrade of a node or an object cannot be rendered, or if `images` fails.
pub fn objects_with_images(
    plan: &Plan,
    namespace: Option<&str>,
    images: impl FnOnce(&[NodeSpec]) -> Result<PodImages, InfraError>,
) -> Result<(Vec<Manifest>, Options), InfraError> {
    let chain = chain_by_name(&plan.network.chain);
    let links = trialnet_engine::all_links(plan);
    let addresses = objects::addresses(&trialnet_engine::node_requests(plan, chain), &links)?;
    // Job outputs exist only in a real run, so use placeholders.
    let render = |plan: &Plan| {
        let outputs = chain.placeholder_outputs(plan);
        trialnet_chain::render_network(chain, plan, &addresses, &outputs)
    };
    let failure = "cannot render the network";
    let rendered = render(plan).context(InfraCode::Render, failure)?;
    // Like a run, fail if an upgrade cannot be rendered.
    trialnet_engine::render_upgrades(plan, &rendered, chain.info().halt_key, render)
        .context(InfraCode::Render, failure)?;
    // A real run has a random ID; derive it from the seed to make the output reproducible.
    let run = format!("{:08x}", plan.seed & 0xffff_ffff);
    let namespace = namespace.map_or_else(|| objects::namespace_name(&plan.scenario, &run), str::to_owned);
    let settings = &plan.kubernetes;
    let images = images(&rendered.nodes)?;
    let (voting, min_available) = backend::min_available(plan).unzip();
    let options = Options {
        run,
        scenario: plan.scenario.clone(),
        owner: None,
        namespace,
        settings: settings.clone(),
        persistence: plan.network.persistence,
        lease: Ms::secs(10),
        arch: None,
        own_image: images.own,
        images: images.components,
        // Pull secrets would have to be read from a cluster.
        credentials: Credentials::new(),
        voting: voting.unwrap_or_default(),
        min_available,
        dedicated: plan.dedicated_nodes(),
        fuse_nodes: plan.fuse_nodes(),
        reserved_kube_nodes: Vec::new(),
        pinned_to: None,
        shapes: Vec::new(),
        token_digest: String::new(),
        expires: None,
    };
    let mut objects = objects::network(&rendered.nodes, &addresses, &links, &options)?;
    if let Some(observer) = trialnet_engine::observer(plan, chain, &rendered) {
        objects.extend(objects::observer::objects(&observer, &addresses, &options)?);
    }
    Ok((objects, options))
}
