//! `trialnet render`: prints a scenario's Kubernetes objects without contacting a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use trialnet_chain::chain_by_name;
use trialnet_kubernetes::api::Manifest;
use trialnet_kubernetes::credentials::Credentials;
use trialnet_kubernetes::image::Platform;
use trialnet_kubernetes::objects::images::Images;
use trialnet_kubernetes::objects::{Image, Options, RunScope};
use trialnet_kubernetes::{node_agents, objects};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::spec::NodeSpec;
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Provider, ScenarioPlan, env};

use super::context::Context;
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

    /// Print the objects of a run in this existing namespace [default: a new namespace, trialnet-SCENARIO-SEED].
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

/// Prints the objects of a scenario's networks in the order they are applied.
pub(super) async fn run(args: &RenderArgs, context: Context<'_>) -> Result<u8, CommandError> {
    let Context { ui, exe, cancel } = context;
    let plan = args
        .load
        .load_one(&args.file, BackendKind::Kubernetes, args.seed, ui)?
        .plan;
    // The tag of an image depends on its binary.
    let Some(downloaded) = crate::run::download_binaries(plan.networks(), cancel).await else {
        return Ok(exit::INTERRUPTED);
    };
    downloaded?;
    let networks = render_networks(&plan, args.namespace.as_deref(), |plan, specs| {
        PodImages::choose(
            plan,
            specs,
            Platform::assume(plan.kubernetes.provider.unwrap_or(Provider::Kind)),
            exe,
        )
    })?;
    // All networks share one set of node agents.
    let agent_user = plan
        .networks()
        .iter()
        .position(|network| network.agent_requirements().any());
    let yaml: Result<String, _> = match (args.agents, agent_user) {
        (true, None) => Ok(String::new()),
        (true, Some(position)) => {
            let (_, options) = &networks[position];
            node_agents::objects(options).iter().map(Manifest::yaml).collect()
        }
        (false, _) => {
            let redact = |object: Manifest| if args.show_secrets { object } else { object.redacted() };
            let objects = networks.into_iter().flat_map(|(objects, _)| objects);
            objects.map(|object| redact(object).yaml()).collect()
        }
    };
    ui.out(&yaml?);
    if args.agents {
        return Ok(exit::PASSED);
    }
    for group in plan.networks().iter().flat_map(|network| &network.kubernetes.deployed) {
        let reason = "they depend on addresses that the cluster assigns";
        ui.err(&format!(
            "the objects of the group {} are not shown: {reason}",
            group.name
        ));
    }
    if plan
        .networks()
        .iter()
        .any(|network| !network.kubernetes.contexts.is_empty())
    {
        ui.err("the objects are shown as for one cluster, without the relays that connect the clusters");
    }
    if agent_user.is_some() {
        ui.err("this scenario also needs node agents in a separate namespace; print them with `--agents`");
    }
    Ok(exit::PASSED)
}

/// Renders the objects of each network in the shared `namespace`, or else in one of its own.
fn render_networks(
    plan: &ScenarioPlan,
    namespace: Option<&str>,
    images: impl Fn(&Plan, &[NodeSpec]) -> Result<PodImages, InfraError>,
) -> Result<Vec<(Vec<Manifest>, Options)>, InfraError> {
    let seeds = (0..).map(|position| plan.seed().wrapping_add(position));
    let run_ids: Vec<String> = seeds.map(derive_run_id).take(plan.networks().len()).collect();
    let mut rendered = Vec::new();
    for (network, run) in plan.networks().iter().zip(&run_ids) {
        rendered.push(objects_with_images(network, run, &run_ids, namespace, |specs| {
            images(network, specs)
        })?);
    }
    Ok(rendered)
}

/// Derives a run ID from a seed, to make the output reproducible. A real run has a random ID.
fn derive_run_id(seed: u64) -> String {
    format!("{:08x}", seed & 0xffff_ffff)
}

/// The images that the pods of a network use.
#[derive(Clone, Debug)]
pub struct PodImages {
    /// The image that contains trialnet's own binary.
    pub own: Image,
    /// The image of each container that runs a chain binary, by node name and component name.
    pub components: BTreeMap<(NodeName, String), Image>,
}

impl PodImages {
    /// Chooses the images as a run on this `platform` would, without loading them. `exe` is the trialnet binary.
    pub(super) fn choose(plan: &Plan, specs: &[NodeSpec], platform: Platform, exe: &Path) -> Result<Self, InfraError> {
        let mut images = Images::new(&plan.kubernetes, platform, exe)?;
        Ok(Self {
            components: images.choose(specs)?,
            own: images.agent,
        })
    }
}

/// Renders the Kubernetes objects of a plan, and returns them together with the rendering options. The callback
/// `images` chooses the container images. `namespace` overrides the plan's shared namespace. The objects have no owner,
/// so they never expire.
///
/// # Errors
/// If a node, an upgrade of a node or an object cannot be rendered, or if `images` fails.
pub fn objects_with_images(
    plan: &Plan,
    run: &str,
    related_runs: &[String],
    namespace: Option<&str>,
    images: impl FnOnce(&[NodeSpec]) -> Result<PodImages, InfraError>,
) -> Result<(Vec<Manifest>, Options), InfraError> {
    let settings = &plan.kubernetes;
    let shared = namespace.or(settings.namespace.as_deref());
    let scope = RunScope::of_run(run, &objects::namespace_name(&plan.title(), run), shared);
    scope.check_settings(settings)?;
    let chain = chain_by_name(&plan.network.chain);
    let links = trialnet_engine::all_links(plan);
    let addresses = objects::addresses(&trialnet_engine::node_requests(plan, chain), &links, &scope)?;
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
    // Later jobs depend on the outputs of the first, and have similar pods.
    let jobs =
        trialnet_chain::next_jobs(chain, plan, &addresses, &BTreeMap::new()).context(InfraCode::Render, failure)?;
    let specs = rendered
        .nodes
        .iter()
        .cloned()
        .chain(jobs.iter().map(objects::job::spec));
    let images = images(&Vec::from_iter(specs))?;
    let (voting, min_available) = backend::min_available(plan).unzip();
    let options = Options {
        run: run.to_owned(),
        related_runs: related_runs.to_vec(),
        scenario: plan.title(),
        owner: None,
        scope,
        lease_uid: None,
        settings: settings.clone(),
        persistence: plan.network.persistence,
        fault_lease: Ms::secs(10),
        arch: None,
        own_image: images.own,
        images: images.components,
        // Pull secrets would have to be read from a cluster.
        credentials: Credentials::new(),
        voting: voting.unwrap_or_default(),
        min_available,
        dedicated: plan.dedicated_nodes(),
        fuse_nodes: plan.fuse_nodes(),
        reveals_secrets: false,
        reserved_kube_nodes: objects::ReservedKubeNodes::default(),
        relay_pods: 0,
        pinned_to: None,
        shapes: Vec::new(),
        token_digest: String::new(),
        expires: None,
    };
    let mut objects = objects::setup::preview(&options);
    for job in &jobs {
        let image = options
            .images
            .get(&(objects::job::spec(job).name, objects::job::CONTAINER.to_owned()));
        objects.push(objects::job::pod(job, image.unwrap_or(&options.own_image), &options));
    }
    objects.extend(objects::network(&rendered.nodes, &addresses, &links, &options)?);
    if let Some(observer) = trialnet_engine::observer(plan, chain, &rendered) {
        objects.extend(objects::observer::objects(&observer, &addresses, &options)?);
    }
    Ok((objects, options))
}

#[cfg(test)]
mod tests {
    use trialnet_model::PullPolicy;

    use super::*;

    fn choose_images(specs: &[NodeSpec]) -> PodImages {
        let own = Image {
            name: "image".to_owned(),
            program: Some("node".to_owned()),
            pull: PullPolicy::Never,
        };
        let mut components = BTreeMap::new();
        for spec in specs {
            for component in &spec.components {
                components.insert((spec.name.clone(), component.name.clone()), own.clone());
            }
        }
        PodImages { own, components }
    }

    #[test]
    fn each_network_is_rendered_in_its_own_namespace_or_with_its_own_prefix() {
        let network = "chain = 'devnode'\ngroups.v = { role = 'validator', count = 4 }";
        let text = format!(
            "format = 2\nname = 'two'\n[networks.zone]\n{network}\n[networks.hub]\n{network}\n\
             [services.relayer]\nbinary = 'sleep'\nargs = '{{{{ networks.hub.nodes[0].rpc }}}}'\n\
             [[steps]]\nwait = '1s'\n"
        );
        let options = crate::run::options(BackendKind::Kubernetes, Some(1));
        let runs = trialnet_scenario::load_all_text("two.toml", &text, &options).unwrap();
        for (namespace, expected) in [
            (None, ["trialnet-two-zone-00000001", "trialnet-two-hub-00000002"]),
            (Some("test"), ["name: tn-00000001-", "name: tn-00000002-"]),
        ] {
            let networks = render_networks(&runs[0].plan, namespace, |_, specs| Ok(choose_images(specs))).unwrap();
            assert_eq!(networks.len(), expected.len());
            for ((objects, _), namespace) in networks.iter().zip(expected) {
                assert!(!objects.is_empty());
                for object in objects {
                    let yaml = object.yaml().unwrap();
                    assert!(yaml.contains(namespace), "{yaml}");
                }
            }
        }
    }
}
