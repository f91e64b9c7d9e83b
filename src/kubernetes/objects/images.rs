//! Chooses the image for each component of a network.

use std::collections::BTreeMap;
use std::path::Path;

use trialnet_agent::binary::find_binary;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::spec::{NodeSpec, Program};
use trialnet_model::{Kubernetes, NodeName, PullPolicy};

use super::Image;
use crate::image;
use crate::image::{BuiltImage, TrialnetImage};

/// The images of a network, including those built from binaries on the host.
#[derive(Clone, Debug)]
pub struct Images {
    /// Trialnet's own image, built on the host.
    pub own: TrialnetImage,
    /// The reference by which pods use trialnet's image.
    pub own_image: Image,
    /// Other images built on the host, by the binary name in the specs.
    pub built: BTreeMap<String, BuiltImage>,
    /// The image of each component that is not trialnet itself, by node and component.
    pub images: BTreeMap<(NodeName, String), Image>,
}

impl Images {
    /// Chooses the images, building them from trialnet's executable and from binaries on the host. If `can_load` is
    /// false, the cluster instead pulls the images named in the settings and versions. Nothing is written or loaded
    /// yet.
    ///
    /// # Errors
    /// As [`component_images`] and [`registry_agent_image`], or if an image cannot be built from a binary.
    pub fn resolve(specs: &[NodeSpec], settings: &Kubernetes, can_load: bool, exe: &Path) -> Result<Self, InfraError> {
        let own = image::from_trialnet(exe)?;
        let own_image = if can_load {
            Image {
                name: own.image.tag.clone(),
                program: None,
                pull: PullPolicy::Never,
            }
        } else {
            registry_agent_image(settings)?
        };
        let mut all = Self {
            own,
            own_image,
            built: BTreeMap::new(),
            images: BTreeMap::new(),
        };
        all.images = all.add_nodes(specs, settings, can_load)?;
        Ok(all)
    }

    /// Chooses the images for additional nodes, building at most one image per binary.
    ///
    /// # Errors
    /// As [`Images::resolve`].
    pub fn add_nodes(
        &mut self,
        specs: &[NodeSpec],
        settings: &Kubernetes,
        can_load: bool,
    ) -> Result<BTreeMap<(NodeName, String), Image>, InfraError> {
        component_images(specs, settings.pull_policy, can_load, |binary| {
            let Some(path) = find_binary(binary).filter(|_| can_load) else {
                return Ok(None);
            };
            let one = match self.built.get(binary) {
                Some(known) => known.clone(),
                None => image::from_binary(&path)?,
            };
            let image = Image {
                name: one.tag.clone(),
                program: Some(one.program.clone()),
                pull: PullPolicy::Never,
            };
            self.built.insert(binary.to_owned(), one);
            Ok(Some(image))
        })
    }
}

/// Returns trialnet's own image for a cluster that has to pull it.
///
/// # Errors
/// `infra/image-name` if `agent_image` is not set.
pub fn registry_agent_image(settings: &Kubernetes) -> Result<Image, InfraError> {
    let Some(name) = &settings.agent_image else {
        return Err(infra_error(
            NO_IMAGE_NAME,
            "a registry name for trialnet's own image, since images cannot be loaded into this cluster from the host",
            "[backend.kubernetes] has no `agent_image`; build the image with `trialnet image --name \
             REGISTRY/trialnet:TAG --output trialnet.tar`, push it, and set `agent_image = \"REGISTRY/trialnet:TAG\"`",
        ));
    };
    Ok(Image {
        name: name.clone(),
        program: None,
        pull: settings.pull_policy.unwrap_or(PullPolicy::IfNotPresent),
    })
}

/// The error code for an image without a name that the cluster can pull.
const NO_IMAGE_NAME: &str = "infra/image-name";

/// Returns the image of each component other than trialnet itself, by node and component.
///
/// `built` returns the image built from a host binary, or `None` if the binary is missing or the cluster cannot load
/// images. It is called once per binary, and not for image-only versions. Other images come from a registry with the
/// policy `pull` (default `IfNotPresent`). `can_load` only selects the error message.
///
/// # Errors
/// If a component has neither a binary nor an image; any error from `built`.
pub fn component_images(
    specs: &[NodeSpec],
    pull: Option<PullPolicy>,
    can_load: bool,
    mut built: impl FnMut(&str) -> Result<Option<Image>, InfraError>,
) -> Result<BTreeMap<(NodeName, String), Image>, InfraError> {
    let mut known: BTreeMap<&str, Option<Image>> = BTreeMap::new();
    let mut images = BTreeMap::new();
    for (spec, component) in specs
        .iter()
        .flat_map(|spec| spec.components.iter().map(move |one| (spec, one)))
    {
        let Program::Chain {
            binary,
            image,
            program,
            hint,
            table,
            ..
        } = &component.program
        else {
            continue;
        };
        let built = match binary.as_deref() {
            None => None,
            Some(binary) => match known.get(binary) {
                Some(built) => built.clone(),
                None => {
                    let built = built(binary)?;
                    known.insert(binary, built.clone());
                    built
                }
            },
        };
        let pulled = || {
            image.as_ref().map(|name| Image {
                name: name.clone(),
                program: Some(program.clone()),
                pull: pull.unwrap_or(PullPolicy::IfNotPresent),
            })
        };
        let Some(image) = built.or_else(pulled) else {
            let required = binary.as_deref().unwrap_or(program);
            if !can_load {
                return Err(no_image_error(&spec.name, table, required, program));
            }
            return Err(node_infra_error(
                "infra/binary-not-found",
                &spec.name,
                format!("the binary {required} on this host, or an image that contains it"),
                format!("found neither: {hint}; or set `image` in {table}"),
            ));
        };
        images.insert((spec.name.clone(), component.name.clone()), image);
    }
    Ok(images)
}

/// Builds the error for a version that has only a host binary.
fn no_image_error(node: &str, table: &str, binary: &str, program: &str) -> InfraError {
    let name = format!("REGISTRY/{program}:TAG");
    node_infra_error(
        NO_IMAGE_NAME,
        node,
        format!("an image in {table} that the cluster can pull, since images cannot be loaded into it from the host"),
        format!(
            "only the host binary {binary}; build its image with `trialnet image {binary} --as {program} --name \
             {name} --output {program}.tar`, push it, and set `image = \"{name}\"` in that table"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::tests::{component, node};

    fn chain(binary: &str, image: Option<&str>) -> Program {
        Program::Chain {
            binary: Some(binary.into()),
            image: image.map(str::to_owned),
            program: "chaind".into(),
            hint: "make it".into(),
            table: "`[versions.\"1\"]`".into(),
            unset_env: vec!["CHAIN_".into()],
        }
    }

    fn specs(program: Program) -> Vec<NodeSpec> {
        let one = |name: &str| {
            let mut component = component("core");
            component.program = program.clone();
            node(name, vec![component])
        };
        vec![one("a-0"), one("a-1")]
    }

    #[test]
    fn local_images_are_preferred_and_built_once() {
        let specs = specs(chain("chaind-1", Some("chain/chaind:1")));
        let own = Image {
            name: "trialnet.local/chaind:0".into(),
            program: Some("/bin/chaind".into()),
            pull: PullPolicy::Never,
        };
        let mut calls = 0;
        let images = component_images(&specs, None, true, |_| {
            calls += 1;
            Ok(Some(own.clone()))
        })
        .unwrap();
        assert_eq!((calls, images.len()), (1, 2));
        assert_eq!(images[&("a-1".to_owned(), "core".to_owned())], own);
        let images = component_images(&specs, Some(PullPolicy::Always), false, |_| Ok(None)).unwrap();
        let pulled = &images[&("a-0".to_owned(), "core".to_owned())];
        assert_eq!(pulled.name, "chain/chaind:1");
        assert_eq!(
            pulled.program.as_deref(),
            Some("chaind"),
            "the binary in the image has no version suffix"
        );
        assert_eq!(pulled.pull, PullPolicy::Always);
    }

    #[test]
    fn a_missing_image_error_includes_the_remedy() {
        let specs_of = |binary| specs(chain(binary, None));
        let error = component_images(&specs_of("chaind"), None, true, |_| Ok(None)).unwrap_err();
        assert_eq!(error.code, "infra/binary-not-found");
        assert!(error.observed.contains("make it"), "{error}");
        assert!(error.observed.contains("[versions.\"1\"]"), "{error}");
        let error = component_images(&specs_of("chaind-1"), None, false, |_| Ok(None)).unwrap_err();
        assert_eq!(error.code, "infra/image-name");
        assert!(
            error
                .observed
                .contains("trialnet image chaind-1 --as chaind --name REGISTRY/chaind:TAG"),
            "{error}"
        );
        assert_eq!(
            component_images(&specs(Program::Trialnet), None, true, |_| Ok(None)),
            Ok(BTreeMap::new())
        );
    }

    #[test]
    fn trialnets_own_image_is_pulled_by_its_name() {
        let mut settings = Kubernetes::default();
        let error = registry_agent_image(&settings).unwrap_err();
        assert_eq!(error.code, "infra/image-name");
        assert!(error.observed.contains("trialnet image --name"), "{error}");
        settings.agent_image = Some("here/trialnet:1".into());
        let image = registry_agent_image(&settings).unwrap();
        assert_eq!(
            (image.name.as_str(), image.pull),
            ("here/trialnet:1", PullPolicy::IfNotPresent)
        );
        settings.pull_policy = Some(PullPolicy::Always);
        assert_eq!(registry_agent_image(&settings).unwrap().pull, PullPolicy::Always);
    }

    #[test]
    fn an_image_only_version_uses_no_host_binary() {
        let specs = specs(Program::Chain {
            binary: None,
            image: Some("chain/chaind:1".into()),
            program: "chaind".into(),
            hint: String::new(),
            table: "`[versions.\"1\"]`".into(),
            unset_env: vec!["CHAIN_".into()],
        });
        let images = component_images(&specs, None, true, |_| panic!("no image should be built")).unwrap();
        assert_eq!(images[&("a-0".to_owned(), "core".to_owned())].name, "chain/chaind:1");
    }
}
