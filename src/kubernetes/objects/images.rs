//! Chooses the image for each component of a network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use trialnet_agent::process::launch::ProgramSearch;
use trialnet_host::binary::{AGENT_PATH, find_program};
use trialnet_model::definition::spec::{Component, NodeSpec, Program, repository_name};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Kubernetes, NodeName, PullPolicy};
use trialnet_tasks as tasks;

use super::Image;
use crate::image::{self, Agent, BuiltImage, Platform};
use crate::provider::Cluster;
use crate::recent::Recent;

/// The image of each node component, by (node, component). Components that run the trialnet binary have no entry.
pub type ComponentImages = BTreeMap<(NodeName, String), Image>;

/// Chooses the images of a run, and builds those that come from binaries on the host.
#[derive(Clone, Debug)]
pub struct Images {
    /// The image of the trialnet binary that runs in every pod.
    pub agent: Image,
    platform: Platform,
    /// Whether this executable registers custom chains that the trialnet binary in the pods does not contain.
    agent_lacks_chains: bool,
    /// The pull policy for images that come from a registry.
    pull: PullPolicy,
    /// The `images` setting: the images that replace binaries, by the binary's file name.
    replacements: BTreeMap<String, String>,
    /// The programs that the `images` setting names, by the same key.
    replacement_programs: BTreeMap<String, String>,
    /// The images built so far, by the host path of their binary and its `LD_LIBRARY_PATH`. Trialnet's own image has
    /// the [`agent_key`].
    built: BTreeMap<(PathBuf, String), BuiltImage>,
}

fn agent_key() -> (PathBuf, String) {
    (AGENT_PATH.into(), String::new())
}

impl Images {
    /// Chooses or builds the image of the trialnet binary. `exe` is the running executable. Blocks on file I/O.
    ///
    /// # Errors
    /// As [`Agent::choose`] and [`image::from_agent`].
    pub fn new(
        settings: &Kubernetes,
        platform: Platform,
        exe: &Path,
        has_own_chains: bool,
    ) -> Result<Self, InfraError> {
        let pull = settings.pull_policy.unwrap_or(PullPolicy::IfNotPresent);
        let mut built = BTreeMap::new();
        let agent = Agent::choose(settings, &platform, exe, has_own_chains)?;
        let agent_lacks_chains = has_own_chains && !matches!(agent, Agent::TestBinary(_));
        let (name, agent_pull) = match agent {
            Agent::Image(name) => (name, pull),
            Agent::Binary(path) | Agent::TestBinary(path) => {
                let image = built.entry(agent_key()).or_insert(image::from_agent(&path)?);
                (image.tag.clone(), PullPolicy::Never)
            }
        };
        let agent = Image {
            name,
            program: None,
            search: None,
            pull: agent_pull,
            has_agent: true,
        };
        Ok(Self {
            agent,
            platform,
            agent_lacks_chains,
            pull,
            replacements: settings.images.clone(),
            replacement_programs: settings.image_programs.clone(),
            built,
        })
    }

    /// Builds the images that the node specs in `groups` need. Returns the new `Images` and, for each group, the image
    /// of each of its components.
    ///
    /// # Errors
    /// As [`Images::new`] and [`Images::choose`].
    pub async fn build(
        (cluster, client): (&Cluster, &kube::Client),
        settings: &Kubernetes,
        exe: &Path,
        has_own_chains: bool,
        groups: Vec<Vec<NodeSpec>>,
    ) -> Result<(Self, Vec<ComponentImages>), InfraError> {
        let platform = Platform::read(cluster.provider, client).await;
        let settings = settings.clone();
        let exe = exe.to_owned();
        let building = tasks::spawn_blocking(move || {
            let mut images = Self::new(&settings, platform, &exe, has_own_chains)?;
            let mut chosen = Vec::new();
            for specs in &groups {
                chosen.push(images.choose(specs)?);
            }
            Ok::<_, InfraError>((images, chosen))
        });
        let (images, mut chosen) = building
            .await
            .context(InfraCode::Internal, "cannot build the images")??;
        Box::pin(add_entry_points(cluster, &mut chosen)).await;
        Ok((images, chosen))
    }

    /// Loads the built images into the cluster, and those of the `chosen` ones that the host's container engine has.
    /// Runs that need the same built images at about the same time share one check of the cluster nodes.
    ///
    /// # Errors
    /// As [`image::load`].
    pub async fn load(&self, cluster: &Cluster, chosen: &[ComponentImages]) -> Result<(), InfraError> {
        static LOADED: Recent<(Cluster, Vec<String>), ()> = Recent::new();
        let built: Vec<_> = self.built.values().cloned().collect();
        let tags: Vec<_> = built.iter().map(|image| image.tag.clone()).collect();
        let loading = Box::pin(image::load(cluster, &built));
        LOADED.get_or_query((cluster.clone(), tags.clone()), loading).await?;
        let mut names = BTreeSet::new();
        for image in chosen.iter().flat_map(BTreeMap::values) {
            if image.pull != PullPolicy::Always && !tags.contains(&image.name) {
                names.insert(&image.name);
            }
        }
        for name in names {
            Box::pin(image::copy_from_host(cluster, name)).await?;
        }
        Ok(())
    }

    /// Returns the `kubernetes.io/arch` that pods must select; `None` if any cluster node can run the images.
    #[must_use]
    pub fn required_arch(&self) -> Option<String> {
        (self.platform.is_mixed && !self.built.is_empty()).then(|| self.platform.arch.clone())
    }

    /// Chooses the image of each component in `specs`. Builds it from the binary on the host if the cluster can load
    /// and run that; otherwise uses the scenario's `image`.
    ///
    /// # Errors
    /// If a component has neither a usable binary nor an image.
    pub fn choose(&mut self, specs: &[NodeSpec]) -> Result<ComponentImages, InfraError> {
        let mut images = BTreeMap::new();
        for spec in specs {
            for component in &spec.components {
                if let Some(image) = self.choose_for(component).map_err(|error| error.on_node(&spec.name))? {
                    images.insert((spec.name.clone(), component.name.clone()), image);
                }
            }
        }
        Ok(images)
    }

    /// Returns an image that the scenario names. The chain's binary in it is `program`, unless there are `guesses`.
    fn named(&self, name: &str, program: &str, guesses: Option<&[String]>) -> Image {
        // An image is often named after its program, or after the chain whose daemon that is.
        let namesakes = ["", "d"].map(|suffix| format!("{}{suffix}", repository_name(name)));
        let names = guesses.unwrap_or_default();
        // The user's own objects run the program without a search.
        let likeliest = names.iter().find(|name| namesakes.contains(name)).or(names.first());
        Image {
            name: name.to_owned(),
            program: Some(likeliest.map_or(program, String::as_str).to_owned()),
            search: guesses.map(|names| ProgramSearch {
                names: names.to_vec(),
                commands: namesakes.map(|name| vec![name]).into(),
            }),
            pull: self.pull,
            has_agent: false,
        }
    }

    /// Returns the image of the host's binary at `path`. It includes the agent, if that comes from the host too.
    fn build_from(&mut self, path: PathBuf, library_path: String) -> Result<Image, InfraError> {
        let key = (path, library_path);
        if !self.built.contains_key(&key) {
            let mut image = image::from_binary(&key.0, None, &key.1)?;
            if let Some(agent) = self.built.get(&agent_key()) {
                image = image.with_agent(agent);
            }
            self.built.insert(key.clone(), image);
        }
        let built = &self.built[&key];
        Ok(Image {
            name: built.tag.clone(),
            program: Some(built.program.clone()),
            search: None,
            pull: PullPolicy::Never,
            has_agent: self.built.contains_key(&agent_key()),
        })
    }

    fn choose_for(&mut self, component: &Component) -> Result<Option<Image>, InfraError> {
        let is_devnode = component.args.first().is_some_and(|arg| arg == "devnode");
        if self.agent_lacks_chains && component.program == Program::Trialnet && !is_devnode {
            let message = format!(
                "the node's code is compiled into this executable, but its pod would run the agent image {}",
                self.agent.name
            );
            let help = "run on Linux with a local cluster and without `agent_image`, or give the node its own image";
            return Err(InfraError::new(InfraCode::AgentBinary, message).with_help(help));
        }
        let Program::Chain {
            binary,
            download,
            image,
            program,
            guesses,
            hint,
            table,
            ..
        } = &component.program
        else {
            return Ok(None);
        };
        if let Some(binary) = component.program.file_name()
            && let Some(name) = self.replacements.get(binary)
        {
            return Ok(Some(match self.replacement_programs.get(binary) {
                Some(program) => self.named(name, program, None),
                None => self.named(name, program, guesses.as_deref()),
            }));
        }
        let Platform { can_load, arch, .. } = &self.platform;
        let on_host = match binary {
            Some(binary) if *can_load => find_program(binary, download.as_deref()),
            _ => Err("no binary is set".to_owned()),
        };
        // Without an `image`, the attempt to build one from a script reports the cause.
        if let Ok(path) = &on_host
            && !image::is_foreign(path, arch)
            && (image.is_none() || !image::is_script(path))
        {
            let library_path = component.env.get("LD_LIBRARY_PATH").cloned().unwrap_or_default();
            return self.build_from(path.clone(), library_path).map(Some);
        }
        if let Some(name) = image {
            return Ok(Some(self.named(name, program, guesses.as_deref())));
        }
        let binary = binary.as_deref().unwrap_or(program);
        let program = guesses.iter().flatten().next().unwrap_or(program);
        let (code, message, help) = match on_host {
            Ok(path) => (
                InfraCode::ImageBinary,
                format!(
                    "{} is not a Linux binary for {arch}, the cluster's architecture",
                    path.display()
                ),
                format!("set `binary` in {table} to a static Linux binary for {arch}, or set `image`"),
            ),
            Err(problem) if *can_load => (
                InfraCode::BinaryNotFound,
                format!("found neither the binary {binary} on this host nor an image that contains it: {problem}"),
                format!("{hint}; or set `image` in {table}"),
            ),
            Err(_) => (
                InfraCode::ImageName,
                format!("images cannot be loaded into this cluster, and {table} has only the host binary {binary}"),
                format!(
                    "build its image with `trialnet image {binary} --as {program} --name REGISTRY/{program}:TAG \
                     --output {program}.tar`, push it, and set `image = \"REGISTRY/{program}:TAG\"` in that table, \
                     or add the image to `images` in the cluster file"
                ),
            ),
        };
        Err(InfraError::new(code, message).with_help(help))
    }
}

/// Adds its entry point to each image whose program the pods search for, as far as it can be read.
async fn add_entry_points(cluster: &Cluster, chosen: &mut [ComponentImages]) {
    let mut known = BTreeMap::new();
    for image in chosen.iter_mut().flat_map(BTreeMap::values_mut) {
        let Some(search) = &mut image.search else { continue };
        if !known.contains_key(&image.name) {
            let command = image::read_entry_point(cluster, &image.name, image.pull).await;
            known.insert(image.name.clone(), command);
        }
        search.commands.splice(..0, known[&image.name].clone());
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::Provider;

    use super::*;
    use crate::objects::tests::{component, node};

    fn chain(binary: &str, image: Option<&str>) -> Program {
        Program::Chain {
            binary: Some(binary.into()),
            download: None,
            image: image.map(str::to_owned),
            program: "chaind".into(),
            guesses: None,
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

    /// Returns the images for a cluster with an `agent_image`, on a host whose executable is unusable.
    fn images(platform: Platform, pull_policy: Option<PullPolicy>) -> Images {
        let settings = Kubernetes {
            agent_image: Some("here/trialnet:1".into()),
            pull_policy,
            ..Kubernetes::default()
        };
        Images::new(&settings, platform, Path::new("/nowhere"), false).unwrap()
    }

    fn kind() -> Platform {
        Platform::assume(Provider::Kind)
    }

    fn first(images: &mut Images, program: Program) -> Result<Image, InfraError> {
        Ok(images.choose(&specs(program))?.pop_first().unwrap().1)
    }

    #[test]
    fn local_images_are_preferred_and_built_once() {
        let mut local = images(
            Platform {
                is_mixed: true,
                ..kind()
            },
            None,
        );
        assert_eq!(local.required_arch(), None);
        let chosen = local.choose(&specs(chain("true", Some("chain/chaind:1")))).unwrap();
        assert_eq!((local.built.len(), chosen.len()), (1, 2));
        let image = &chosen[&("a-1".into(), "core".to_owned())];
        assert!(image.name.starts_with("trialnet.local/true:") && image.pull == PullPolicy::Never);
        assert!(!image.has_agent, "the agent's image comes from a registry");
        assert_eq!(local.required_arch(), Some(kind().arch));

        let mut remote = images(Platform::assume(Provider::Existing), Some(PullPolicy::Always));
        let pulled = first(&mut remote, chain("true", Some("chain/chaind:1"))).unwrap();
        assert_eq!(
            (pulled.name.as_str(), pulled.pull),
            ("chain/chaind:1", PullPolicy::Always)
        );
        assert_eq!(
            pulled.program.as_deref(),
            Some("chaind"),
            "the binary in the image has no version suffix"
        );
    }

    #[test]
    fn a_binary_for_another_platform_is_replaced_by_the_image() {
        let mut images = images(
            Platform {
                arch: "riscv64".into(),
                ..kind()
            },
            None,
        );
        let image = first(&mut images, chain("true", Some("chain/chaind:1"))).unwrap();
        assert_eq!(image.name, "chain/chaind:1");
        let error = first(&mut images, chain("true", None)).unwrap_err();
        assert_eq!(error.code(), InfraCode::ImageBinary);
        assert!(error.to_string().contains("not a Linux binary for riscv64"), "{error}");
    }

    #[test]
    fn a_script_is_replaced_by_the_image() {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, "#!/bin/sh\nexec node chaind.js\n").unwrap();
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let (mut images, script) = (images(kind(), None), script.path().to_str().unwrap());
        let image = first(&mut images, chain(script, Some("chain/chaind:1"))).unwrap();
        assert_eq!(image.name, "chain/chaind:1");
        assert_eq!(
            first(&mut images, chain(script, None)).unwrap_err().code(),
            InfraCode::ImageBinary
        );
    }

    #[test]
    fn a_missing_image_error_includes_the_remedy() {
        let error = first(&mut images(kind(), None), chain("no-such-chaind", None)).unwrap_err();
        assert_eq!((error.code(), error.node()), (InfraCode::BinaryNotFound, Some("a-0")));
        assert!(
            error
                .to_string()
                .contains("make it; or set `image` in `[versions.\"1\"]`"),
            "{error}"
        );
        let mut remote = images(Platform::assume(Provider::Existing), None);
        let error = first(&mut remote, chain("chaind-1", None)).unwrap_err();
        assert_eq!(error.code(), InfraCode::ImageName);
        let command = "trialnet image chaind-1 --as chaind --name REGISTRY/chaind:TAG";
        assert!(error.to_string().contains(command), "{error}");
        assert!(remote.choose(&specs(Program::Trialnet)).unwrap().is_empty());
    }

    #[test]
    fn the_agent_image_is_pulled_by_every_cluster() {
        for provider in [Provider::Kind, Provider::Minikube, Provider::Existing] {
            let Images { agent, built, .. } = images(Platform::assume(provider), None);
            assert_eq!(
                (agent.name.as_str(), agent.pull),
                ("here/trialnet:1", PullPolicy::IfNotPresent)
            );
            assert!(built.is_empty());
        }
        assert_eq!(images(kind(), Some(PullPolicy::Always)).agent.pull, PullPolicy::Always);
    }

    #[test]
    fn a_node_that_is_part_of_a_test_binary_needs_that_binary() {
        let mut images = Images {
            agent_lacks_chains: true,
            ..images(kind(), None)
        };
        let mut specs = specs(Program::Trialnet);
        assert_eq!(images.choose(&specs).unwrap_err().code(), InfraCode::AgentBinary);
        specs[0].components[0].args = vec!["devnode".into()];
        assert!(images.choose(&specs[..1]).is_ok());
    }

    #[test]
    fn an_image_only_version_uses_no_host_binary() {
        let program = Program::Chain {
            binary: None,
            download: None,
            image: Some("chain/chaind:1".into()),
            program: "true".into(),
            guesses: None,
            hint: String::new(),
            table: "`[versions.\"1\"]`".into(),
            unset_env: vec!["CHAIN_".into()],
        };
        assert_eq!(
            first(&mut images(kind(), None), program).unwrap().name,
            "chain/chaind:1"
        );
    }
}
