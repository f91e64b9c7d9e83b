//! Chooses the agent: the trialnet binary that runs in every container, and must match the cluster's architecture.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{Kubernetes, ObserveFrom, Provider};

use super::elf;
use crate::provider::{API_SERVER_TIMEOUT, with_retries};

/// The supported CPU architectures, each as (Kubernetes name, Rust name).
const ARCHITECTURES: [(&str, &str); 2] = [("amd64", "x86_64"), ("arm64", "aarch64")];

/// The properties of a cluster that decide which images it can run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Platform {
    /// Whether images can be loaded from the host. Otherwise the cluster has to pull them.
    pub can_load: bool,
    /// The architecture for which images are built, such as `amd64`.
    pub arch: String,
    /// Whether the cluster nodes differ in CPU architecture, so that pods need a node selector for [`Self::arch`].
    pub is_mixed: bool,
}

impl Platform {
    /// Returns the platform without contacting the cluster, by assuming that it has the host's CPU architecture.
    #[must_use]
    pub fn assume(provider: Provider) -> Self {
        Self::new(provider, &BTreeSet::new())
    }

    /// Determines the platform from the cluster's Node objects, or from the host if they cannot be listed.
    pub async fn read(provider: Provider, client: &kube::Client) -> Self {
        if provider == Provider::Existing {
            // Trialnet builds no images for it.
            return Self::assume(provider);
        }
        let api = kube::Api::<Node>::all(client.clone());
        let all = ListParams::default();
        let nodes = match Box::pin(with_retries(API_SERVER_TIMEOUT, || api.list(&all))).await {
            Ok(nodes) => nodes,
            Err(error) => {
                tracing::debug!("cannot list the cluster nodes: {error}");
                return Self::assume(provider);
            }
        };
        let architectures = nodes
            .into_iter()
            .filter_map(|node| Some(node.status?.node_info?.architecture));
        Self::new(provider, &architectures.collect())
    }

    /// Picks one of the cluster's `architectures`, preferably the host's, for which the chain's binaries are built.
    fn new(provider: Provider, architectures: &BTreeSet<String>) -> Self {
        let host = ARCHITECTURES.iter().find(|(_, rust)| *rust == std::env::consts::ARCH);
        let host = host.map_or(std::env::consts::ARCH, |(name, _)| name);
        let arch = architectures.get(host).or(architectures.first());
        Self {
            can_load: provider != Provider::Existing,
            arch: arch.map_or(host, String::as_str).to_owned(),
            is_mixed: architectures.len() > 1,
        }
    }
}

/// The source of the agent, the trialnet binary that runs in every container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Agent {
    /// A registry image, set by `agent_image` in `[backend.kubernetes]`.
    Image(String),
    /// A binary on the host, from which trialnet builds the image that its pods run.
    Binary(PathBuf),
    /// The running executable: a test binary that registers custom chains, which `trialnet-agent` does not contain.
    TestBinary(PathBuf),
}

impl Agent {
    /// Chooses where the trialnet binary for the pods comes from: `agent_image` if the scenario sets it, or else the
    /// host binary that [`find_agent`] returns. `exe` is the running executable, and `has_own_chains` says whether it
    /// registers chains besides the built-in ones.
    ///
    /// # Errors
    /// `infra/image-name` if the cluster needs `agent_image`; `infra/agent-binary` if no binary fits.
    pub fn choose(
        settings: &Kubernetes,
        platform: &Platform,
        exe: &Path,
        has_own_chains: bool,
    ) -> Result<Self, InfraError> {
        if let Some(name) = &settings.agent_image {
            return Ok(Self::Image(name.clone()));
        }
        if !platform.can_load {
            let message = "images cannot be loaded into this cluster, and [backend.kubernetes] has no `agent_image`";
            return Err(InfraError::new(InfraCode::ImageName, message).with_help(
                "build the image with `trialnet image --name REGISTRY/trialnet:TAG --output trialnet.tar`, push it, \
                 and set `agent_image = \"REGISTRY/trialnet:TAG\"`",
            ));
        }
        let arch = &platform.arch;
        if has_own_chains {
            if let Some(exe) = use_as_agent(exe, arch) {
                return Ok(Self::TestBinary(exe));
            }
            if settings.observe == ObserveFrom::Cluster {
                let message = format!(
                    "the in-cluster observer needs the chains that this executable registers, but the executable is \
                     not a Linux binary for {arch}"
                );
                let help = "set `from = \"host\"` in [observe], or run on a Linux host of that architecture";
                return Err(InfraError::new(InfraCode::AgentBinary, message).with_help(help));
            }
        }
        find_agent(exe, arch).map(Self::Binary)
    }
}

/// Finds the trialnet binary for pods on the architecture `arch`: a file `trialnet-agent-<target triple>` next to the
/// running executable `exe`, or else `exe` itself.
///
/// If `exe` is in cargo's `deps` directory, the parent directory is searched too.
///
/// # Errors
/// `infra/agent-binary` if there is none, or if the file beside `exe` is not what its name says.
pub fn find_agent(exe: &Path, arch: &str) -> Result<PathBuf, InfraError> {
    let rust = ARCHITECTURES.iter().find(|(name, _)| *name == arch);
    let name = format!(
        "trialnet-agent-{}-unknown-linux-musl",
        rust.map_or(arch, |(_, rust)| rust)
    );
    let dir = exe.parent().unwrap_or(exe);
    let mut candidates = vec![dir.join(&name)];
    if dir.ends_with("deps") {
        candidates.push(dir.with_file_name(&name));
    }
    let message = if let Some(found) = candidates.into_iter().find(|path| path.exists()) {
        let problem = match elf::open(&found) {
            Ok(elf) if elf.arch == arch => return Ok(found),
            Ok(elf) => format!("it is built for {}", elf.arch),
            Err(error) => error.to_string(),
        };
        format!(
            "{} is not a trialnet-agent binary for {arch}: {problem}",
            found.display()
        )
    } else if let Some(exe) = use_as_agent(exe, arch) {
        return Ok(exe);
    } else {
        format!("there is no trialnet-agent for {arch}, and this executable is not a Linux {arch} binary")
    };
    let help = format!(
        "copy {name} to {} from a release archive, build it with `cargo xtask agent`, or set `agent_image` in \
         [backend.kubernetes]",
        dir.display()
    );
    Err(InfraError::new(InfraCode::AgentBinary, message).with_help(help))
}

/// Returns a path from which `exe` can be copied into an image; `None` unless it is a Linux binary for `arch`.
fn use_as_agent(exe: &Path, arch: &str) -> Option<PathBuf> {
    // If the file is replaced while trialnet runs, /proc still has the running binary.
    let running = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    let is_running = running.read_link().is_ok_and(|target| {
        let target = target.to_string_lossy();
        exe == Path::new(target.trim_end_matches(" (deleted)")) || exe == Path::new(target.as_ref())
    });
    let path = if is_running { running } else { exe.to_owned() };
    elf::open(&path).is_ok_and(|elf| elf.arch == arch).then_some(path)
}

impl std::fmt::Display for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Image(name) => write!(f, "the image {name}"),
            Self::Binary(path) | Self::TestBinary(path) => {
                path.canonicalize().as_ref().unwrap_or(path).display().fmt(f)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    const AMD64: &str = "trialnet-agent-x86_64-unknown-linux-musl";
    const ARM64: &str = "trialnet-agent-aarch64-unknown-linux-musl";

    /// Writes the header of an executable for `amd64`, `arm64` or `macos`.
    fn write_binary(path: PathBuf, platform: &str) -> PathBuf {
        let mut header = [0; 64];
        let magic = if platform == "macos" {
            b"\xcf\xfa\xed\xfe\x0c\0\0"
        } else {
            b"\x7fELF\x02\x01\x01"
        };
        header[..7].copy_from_slice(magic);
        // The file type, the architecture and the entry point.
        (header[16], header[18], header[24]) = (2, if platform == "amd64" { 62 } else { 183 }, 1);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, header).unwrap();
        path
    }

    fn kind(arch: &str) -> Platform {
        Platform::new(Provider::Kind, &BTreeSet::from([arch.to_owned()]))
    }

    #[test]
    fn the_image_precedes_the_static_binary_and_that_the_executable() {
        let dir = tempfile::tempdir().unwrap();
        let exe = write_binary(dir.path().join("trialnet"), "amd64");
        let mut settings = Kubernetes::default();
        let choose = |settings: &Kubernetes| Agent::choose(settings, &kind("amd64"), &exe, false).unwrap();
        write_binary(dir.path().join(ARM64), "arm64");
        assert_eq!(choose(&settings), Agent::Binary(exe.clone()));
        let beside = write_binary(dir.path().join(AMD64), "amd64");
        assert_eq!(choose(&settings), Agent::Binary(beside));
        settings.agent_image = Some("here/agent:1".into());
        assert_eq!(choose(&settings), Agent::Image("here/agent:1".into()));
    }

    #[test]
    fn another_platform_needs_the_static_binary() {
        for host in ["macos", "amd64"] {
            let dir = tempfile::tempdir().unwrap();
            let exe = write_binary(dir.path().join("deps/scenarios-1234"), host);
            let error = find_agent(&exe, "arm64").unwrap_err();
            assert_eq!(error.code(), InfraCode::AgentBinary);
            let text = error.to_string();
            assert!(text.contains("cargo xtask agent") && text.contains(ARM64), "{text}");
            let beside = write_binary(dir.path().join(ARM64), "arm64");
            assert_eq!(find_agent(&exe, "arm64").unwrap(), beside);
        }
    }

    #[test]
    fn a_misnamed_binary_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let exe = write_binary(dir.path().join("trialnet"), "amd64");
        write_binary(dir.path().join(AMD64), "arm64");
        let error = find_agent(&exe, "amd64").unwrap_err();
        assert!(error.to_string().contains("it is built for arm64"), "{error}");
    }

    #[test]
    fn a_cluster_that_pulls_needs_the_image() {
        let platform = Platform::assume(Provider::Existing);
        let error = Agent::choose(&Kubernetes::default(), &platform, Path::new("trialnet"), false).unwrap_err();
        assert_eq!(error.code(), InfraCode::ImageName);
        assert!(error.to_string().contains("trialnet image --name"), "{error}");
    }

    #[test]
    fn a_test_binary_with_its_own_chains_is_its_own_agent() {
        let dir = tempfile::tempdir().unwrap();
        let exe = write_binary(dir.path().join("tests"), "amd64");
        write_binary(dir.path().join(AMD64), "amd64");
        let other = write_binary(dir.path().join(ARM64), "arm64");
        let choose = |arch, observe| {
            let settings = Kubernetes {
                observe,
                ..Kubernetes::default()
            };
            Agent::choose(&settings, &kind(arch), &exe, true)
        };
        assert_eq!(
            choose("amd64", ObserveFrom::Cluster).unwrap(),
            Agent::TestBinary(exe.clone())
        );
        assert_eq!(choose("arm64", ObserveFrom::Host).unwrap(), Agent::Binary(other));
        let error = choose("arm64", ObserveFrom::Cluster).unwrap_err();
        assert!(error.to_string().contains("in-cluster observer"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_cluster_nodes_decide_the_architecture() {
        let read = async |architectures: &[&str]| {
            let node = |arch| json!({ "status": { "nodeInfo": { "architecture": arch } } });
            let list = json!({ "metadata": {}, "items": architectures.iter().map(node).collect::<Vec<_>>() });
            let (client, _) = server(move |_| MockResponse::Json(200, list.clone()));
            let platform = Platform::read(Provider::Kind, &client).await;
            (platform.arch, platform.is_mixed)
        };
        let host = Platform::assume(Provider::Kind);
        assert_eq!(read(&["arm64", "arm64"]).await, ("arm64".to_owned(), false));
        assert_eq!(read(&["amd64"]).await, ("amd64".to_owned(), false));
        assert_eq!(read(&["arm64", "amd64"]).await, (host.arch.clone(), true));
        let (client, _) = server(|_| status(403, "Forbidden", "no"));
        assert_eq!(Platform::read(Provider::Kind, &client).await, host);
    }
}
