//! `trialnet render`: the objects of a network, without a cluster.

use std::collections::BTreeMap;
use std::path::Path;

use trialnet_chain::{ChainError, adapter};
use trialnet_kubernetes::api::Manifest;
use trialnet_kubernetes::credentials::Credentials;
use trialnet_kubernetes::objects::images::Images;
use trialnet_kubernetes::objects::{Image, Object, Options};
use trialnet_kubernetes::{objects, packets};
use trialnet_model::error::{Trouble, trouble};
use trialnet_model::spec::NodeSpec;
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Provider};
use trialnet_report::ui::Ui;
use trialnet_scenario::Loaded;

use super::{RenderArgs, runs};
use crate::{exit, run};

/// Prints the objects of a scenario's network, in the order of applying. `exe` is trialnet itself.
#[must_use]
pub fn run(args: &RenderArgs, ui: &Ui, exe: &Path) -> u8 {
    let plan = match runs::load_one(&args.file, BackendKind::Kubernetes, args.seed, &args.only, ui) {
        Ok(Loaded { plan, .. }) => plan,
        Err(code) => return code,
    };
    let needs_agents = plan.duties().any();
    let stream = objects_of(&plan, args.namespace.as_deref(), exe).and_then(|(objects, options)| {
        if args.agents && !needs_agents {
            return Ok(String::new());
        }
        if args.agents {
            let agents = packets::objects(&packets::Making {
                own: options.own.clone(),
                image: options.own_image.clone(),
                secrets: objects::copies(&options, packets::SYSTEM),
            });
            return agents.iter().map(Manifest::yaml).collect::<Result<String, _>>();
        }
        let show = |object: Object| if args.show_secrets { object } else { object.redacted() };
        objects.into_iter().map(|object| show(object).yaml()).collect()
    });
    let stream = match stream {
        Ok(stream) => stream,
        Err(trouble) => {
            ui.error(&trouble, None);
            return exit::INFRASTRUCTURE;
        }
    };
    ui.out(&stream);
    if needs_agents && !args.agents {
        ui.err("a run of it needs agents in a namespace of their own besides; `--agents` prints them");
    }
    exit::PASSED
}

/// The objects of a plan as a run of it would apply them, except that nobody owns the namespace and it never expires; with what they depend on.
fn objects_of(plan: &Plan, namespace: Option<&str>, exe: &Path) -> Result<(Vec<Object>, Options), Trouble> {
    objects_with_images(plan, namespace, |specs| {
        let settings = &plan.kubernetes;
        let made = Images::of(specs, settings, settings.provider != Some(Provider::Existing), exe)?;
        Ok(PodImages {
            own_command: made.own.command,
            own: made.own_image,
            components: made.images,
        })
    })
}

/// The images that the pods of a network use.
#[derive(Clone, Debug)]
pub struct PodImages {
    /// The command that runs trialnet in its own image.
    pub own_command: Vec<String>,
    /// Trialnet's own image.
    pub own: Image,
    /// The image of each other component, by node and component.
    pub components: BTreeMap<(NodeName, String), Image>,
}

/// Renders the objects of a plan with the images that `images` chooses for its nodes. Does no I/O of its own.
///
/// # Errors
/// If a node, an upgrade of a node or an object cannot be rendered, or if `images` fails.
pub fn objects_with_images(
    plan: &Plan,
    namespace: Option<&str>,
    images: impl FnOnce(&[NodeSpec]) -> Result<PodImages, Trouble>,
) -> Result<(Vec<Object>, Options), Trouble> {
    let adapter = adapter(plan.network.chain);
    let links = trialnet_engine::all_links(plan);
    let addresses = objects::addresses(&trialnet_engine::wanted(plan, adapter), &links)?;
    // What jobs would make is there only in a run.
    let render = |plan: &Plan| adapter.render(plan, &addresses, &adapter.stand_ins(plan));
    let failed = |error: ChainError| trouble("infra/render", "the network can be rendered", error.to_string());
    let rendered = render(plan).map_err(failed)?;
    // Like a run, fail if an upgrade cannot be rendered.
    trialnet_engine::later(plan, &rendered, adapter.halt_key(), render).map_err(failed)?;
    // A run draws its id; here the same file and seed give the same text.
    let run = format!("{:08x}", plan.seed & 0xffff_ffff);
    let namespace = namespace.map_or_else(|| objects::namespace_name(&plan.scenario, &run), str::to_owned);
    let settings = &plan.kubernetes;
    let images = images(&rendered.nodes)?;
    let (voting, min_available) = run::min_available(plan).unzip();
    let options = Options {
        run,
        scenario: plan.scenario.clone(),
        owner: None,
        namespace,
        settings: settings.clone(),
        persistence: plan.network.persistence,
        lease: Ms::secs(10),
        own: images.own_command,
        own_image: images.own,
        images: images.components,
        // No cluster is asked.
        credentials: Credentials::new(),
        voting: voting.unwrap_or_default(),
        min_available,
        alone: plan.alone(),
        kept: Vec::new(),
        pinned_to: None,
        shapes: Vec::new(),
        token_digest: String::new(),
        expires: None,
    };
    let mut objects = objects::network(&rendered.nodes, &addresses, &links, &options)?;
    if let Some(observer) = trialnet_engine::observer(plan, adapter, &rendered) {
        objects.extend(objects::observer::objects(&observer, &addresses, &options)?);
    }
    Ok((objects, options))
}
