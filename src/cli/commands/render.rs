//! `trialnet render`: prints a scenario's Kubernetes objects without contacting a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use itertools::Itertools as _;
use trialnet_chains::chain_by_name;
use trialnet_host::env;
use trialnet_kubernetes::api::Manifest;
use trialnet_kubernetes::credentials::Credentials;
use trialnet_kubernetes::image::Platform;
use trialnet_kubernetes::objects::images::Images;
use trialnet_kubernetes::objects::{Image, Options, RunScope};
use trialnet_kubernetes::{node_agents, objects};
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Provider, PullPolicy, ScenarioPlan};
use trialnet_report::exit;
use trialnet_run::backend;

use super::context::Context;
use super::scenarios::LoadArgs;
use crate::error::CommandError;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("deny_warnings", |flag| flag.requires("file")))]
#[command(mut_arg("only", |flag| flag.requires("file")), mut_arg("set", |flag| flag.requires("file")))]
pub(crate) struct RenderArgs {
    /// The scenario file.
    #[arg(value_hint = ValueHint::FilePath, required_unless_present = "agents")]
    file: Option<PathBuf>,

    #[command(flatten)]
    load: LoadArgs,

    /// Seed for all random choices, and for the printed keys, which are not secret. A run generates its own.
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// Print the objects of a run in this existing namespace [default: a new namespace, trialnet-SCENARIO-SEED].
    /// With --agents, a namespace whose pods the agents serve; can then be repeated.
    #[arg(long = "namespace", value_name = "NAME")]
    namespaces: Vec<String>,

    /// Print the values in Secrets, such as private keys, instead of REDACTED.
    #[arg(long)]
    show_secrets: bool,

    /// Print the node agents (a privileged DaemonSet) for an administrator to install, with new secret keys.
    #[arg(long, conflicts_with = "show_secrets")]
    agents: bool,

    /// The image of the node agents [default: `agent_image` of the scenario or the cluster file].
    #[arg(long, value_name = "IMAGE", requires = "agents", conflicts_with = "show_secrets")]
    image: Option<String>,
}

/// Prints the objects of a scenario's networks in the order they are applied, or those of the node agents.
pub(super) async fn run(args: &RenderArgs, context: Context<'_>) -> Result<u8, CommandError> {
    let Context { ui, exe, cancel } = context;
    // `TRIALNET_SEED` stays set for other commands, so clap's `conflicts_with` would reject too much.
    if args.agents && args.seed.is_some() && args.seed != env::seed().ok().flatten() {
        let error = CommandError::usage("--seed has no effect with --agents, whose keys are always random");
        return Err(error.with_help("remove --seed; --only selects a run of a `[matrix]`"));
    }
    let plan = match &args.file {
        Some(file) => args.load.load_one(file, BackendKind::Kubernetes, args.seed, ui)?.plan,
        None => args.load.load_example(ui)?,
    };
    trialnet_secrets::keep_names(&plan);
    if args.agents {
        ui.out(&render_agents(args, plan.first())?);
        return Ok(exit::PASSED);
    }
    let Ok(namespace) = args.namespaces.iter().at_most_one() else {
        return Err(CommandError::usage("--namespace can be repeated only with --agents"));
    };
    // The tag of an image depends on its binary.
    let Some(downloaded) = trialnet_run::download_binaries(plan.networks(), cancel).await else {
        return Ok(exit::INTERRUPTED);
    };
    downloaded?;
    let networks = render_networks(&plan, namespace.map(String::as_str), |plan, specs| {
        PodImages::choose(
            plan,
            specs,
            Platform::assume(plan.kubernetes.provider.unwrap_or(Provider::Kind)),
            exe,
        )
    })?;
    let redact = |object: Manifest| if args.show_secrets { object } else { object.redacted() };
    let objects = networks.into_iter().flatten();
    let yaml: String = objects.map(|object| redact(object).yaml()).collect::<Result<_, _>>()?;
    if args.show_secrets {
        ui.data(&yaml);
    } else {
        ui.out(&yaml);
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
    if plan.networks().iter().any(|network| network.agent_requirements().any()) {
        ui.err("this scenario also needs the node agents; `--agents` prints their installation");
    }
    Ok(exit::PASSED)
}

/// Renders the installation of the node agents as YAML, with the labels, limits and pull secrets of `plan`.
fn render_agents(args: &RenderArgs, plan: &Plan) -> Result<String, CommandError> {
    let settings = &plan.kubernetes;
    let Some(name) = args.image.clone().or_else(|| settings.agent_image.clone()) else {
        return Err(CommandError::usage(
            "--agents needs --image; `trialnet image --name REGISTRY/NAME:TAG --output agent.tar` builds the image",
        ));
    };
    let images = PodImages {
        own: Image {
            name,
            program: None,
            search: None,
            pull: settings.pull_policy.unwrap_or(PullPolicy::IfNotPresent),
            has_agent: true,
        },
        components: BTreeMap::new(),
    };
    let namespaces = args
        .namespaces
        .iter()
        .chain(&settings.namespace)
        .unique()
        .cloned()
        .collect_vec();
    let objects = node_agents::installation(&network_options(plan, "", images), &namespaces);
    Ok(objects.iter().map(Manifest::yaml).collect::<Result<_, _>>()?)
}

/// Renders the objects of each network in the shared `namespace`, or else in one of its own.
fn render_networks(
    plan: &ScenarioPlan,
    namespace: Option<&str>,
    images: impl Fn(&Plan, &[NodeSpec]) -> Result<PodImages, InfraError>,
) -> Result<Vec<Vec<Manifest>>, InfraError> {
    let seeds = (0..).map(|position| plan.seed().wrapping_add(position));
    let run_ids: Vec<String> = seeds.map(derive_run_id).take(plan.networks().len()).collect();
    let mut rendered = Vec::new();
    for (network, run) in plan.networks().iter().zip(&run_ids) {
        let (objects, _) = objects_with_images(network, run, &run_ids, namespace, |specs| images(network, specs))?;
        rendered.push(objects);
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
        let mut images = Images::new(
            &plan.kubernetes,
            platform,
            exe,
            trialnet_chains::Registry::current().has_own_chains(),
        )?;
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
    let images = images(&specs.into_iter().collect::<Vec<_>>())?;
    let options = Options {
        related_runs: related_runs.to_vec(),
        scope,
        ..network_options(plan, run, images)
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
    objects.extend(plan.needs_client_pod().then(|| objects::client::stateful_set(&options)));
    Ok((objects, options))
}

/// Returns the options for the objects of a network in a namespace of its own, without anything that only a real run
/// knows.
pub(super) fn network_options(plan: &Plan, run: &str, images: PodImages) -> Options {
    let (voting, min_available) = backend::min_available(plan).unzip();
    Options {
        run: run.to_owned(),
        related_runs: Vec::new(),
        scenario: plan.title(),
        owner: None,
        scope: RunScope::whole(&objects::namespace_name(&plan.title(), run)),
        lease_uid: None,
        settings: plan.kubernetes.clone(),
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose_images(specs: &[NodeSpec]) -> PodImages {
        let own = Image {
            name: "image".to_owned(),
            program: Some("node".to_owned()),
            search: None,
            pull: PullPolicy::Never,
            has_agent: true,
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
        let options = trialnet_run::validation_options(BackendKind::Kubernetes, Some(1));
        let runs = trialnet_scenario::load_all_text("two.toml", &text, &options).unwrap();
        for (namespace, expected) in [
            (None, ["trialnet-two-zone-00000001", "trialnet-two-hub-00000002"]),
            (Some("test"), ["name: tn-00000001-", "name: tn-00000002-"]),
        ] {
            let networks = render_networks(&runs[0].plan, namespace, |_, specs| Ok(choose_images(specs))).unwrap();
            assert_eq!(networks.len(), expected.len());
            for (objects, namespace) in networks.iter().zip(expected) {
                assert!(!objects.is_empty());
                for object in objects {
                    let yaml = object.yaml().unwrap();
                    assert!(yaml.contains(namespace), "{yaml}");
                }
            }
        }
    }
}
