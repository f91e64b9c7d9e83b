//! The checks that chain binaries or their images are available.

use itertools::Itertools;
use trialnet_agent::binary::find_binary;
use trialnet_chain::ChainError;
use trialnet_chain::service::service_program;
use trialnet_kubernetes::image::{Platform, is_foreign, is_script};
use trialnet_model::spec::Program;
use trialnet_model::{BackendKind, Node, Plan, Provider};

use super::Check;

/// Chain binaries to look for when no scenario is given.
const CHAIN_BINARIES: &[&str] = &[
    "cometbft-0.37.18",
    "cometbft-0.38.17",
    "cometbft-0.38.26",
    "cometbft-1.0.1",
    "geth-1.12.2",
    "geth-1.13.15",
    "simd-0.45.16",
    "simd-0.46.16",
];

/// Returns one optional check per binary in [`CHAIN_BINARIES`].
pub(super) fn check_known_binaries() -> impl Iterator<Item = Check> {
    CHAIN_BINARIES.iter().map(|binary| {
        if let Some(path) = find_binary(binary) {
            return Check::pass(binary, path.to_string_lossy());
        }
        let (name, version) = binary.split_once('-').unwrap_or((binary, ""));
        let install = match name {
            "geth" => format!("go install github.com/ethereum/go-ethereum/cmd/geth@v{version}"),
            // Its go.mod has `replace` directives, which `go install` rejects.
            "simd" => format!("go build ./simapp/simd in github.com/cosmos/cosmos-sdk at v{version}"),
            _ => format!("go install github.com/cometbft/cometbft/cmd/cometbft@v{version}"),
        };
        let help =
            format!("run {install}, and rename the binary to {binary}; only scenarios with this version need it");
        Check::fail(binary, "not on PATH", help).optional()
    })
}

/// The programs of a node, each with a display name.
type Programs = Result<Vec<(String, Program)>, ChainError>;

/// Returns the version and the programs of each node of a plan, and of each upgrade. Empty for attached pods.
pub(crate) fn list_programs(plan: &Plan) -> Vec<(String, Programs)> {
    let upgraded = plan.upgrades().filter_map(|(_, upgrade)| {
        Some(Node {
            version: upgrade.to.clone(),
            ..plan.network.nodes.first()?.clone()
        })
    });
    let chain = trialnet_chain::chain_by_name(&plan.network.chain);
    let nodes = plan.network.nodes.iter().cloned().chain(upgraded);
    let nodes = nodes.filter(|_| plan.network.attach.is_none());
    let of_nodes = nodes.map(|node| (node.version.clone(), chain.programs(plan, &node)));
    let services =
        (plan.services.iter()).map(|service| (format!("service {}", service.name), service_program(service)));
    of_nodes.chain([(String::new(), Ok(services.collect()))]).collect()
}

/// Returns one check per binary that the plans run, at the start or after an upgrade. `runs_host_binaries` is `false`
/// for a cluster into which trialnet cannot load a binary from this host.
pub(super) fn check_plans(plans: &[Plan], runs_host_binaries: bool) -> impl Iterator<Item = Check> {
    let mut checks = Vec::new();
    for plan in plans {
        for (version, programs) in list_programs(plan) {
            match programs {
                Ok(programs) => checks.extend(
                    programs
                        .iter()
                        .filter_map(|(name, program)| check_program(name, program, plan.backend, runs_host_binaries)),
                ),
                Err(error) => checks.push(Check::fail(&format!("version {version}"), "no binary", error.reason)),
            }
        }
    }
    checks.into_iter().unique()
}

/// Checks that a binary or an image is available. Returns `None` for trialnet's own binary.
fn check_program(name: &str, program: &Program, backend: BackendKind, runs_host_binaries: bool) -> Option<Check> {
    let Program::Chain {
        binary,
        image,
        hint,
        table,
        ..
    } = program
    else {
        return None;
    };
    let path = binary.as_deref().filter(|_| runs_host_binaries).and_then(find_binary);
    let path = path.filter(|path| backend != BackendKind::Kubernetes || image.is_none() || !is_script(path));
    let (binary, arch) = (
        binary.as_deref().unwrap_or_default(),
        Platform::assume(Provider::Kind).arch,
    );
    let is_foreign = backend == BackendKind::Kubernetes && path.as_ref().is_some_and(|path| is_foreign(path, &arch));
    let (path, missing) = match is_foreign {
        true => (None, format!("{binary} is not a Linux binary for {arch}")),
        false => (path, format!("the binary {binary} was not found")),
    };
    Some(match (path, image) {
        (Some(path), _) => Check::pass(name, path.to_string_lossy()),
        _ if backend != BackendKind::Kubernetes => Check::fail(name, missing, hint),
        (None, Some(image)) => Check::pass(
            name,
            format!("image {image}, which the cluster must have or be able to pull"),
        ),
        (None, None) if runs_host_binaries => {
            let help = format!("{hint}; or set `image` in {table}");
            Check::fail(name, format!("{missing}, and the scenario sets no image"), help)
        }
        (None, None) => {
            let help = format!("build an image with `trialnet image`, push it, and set `image` in {table}");
            Check::fail(
                name,
                "the scenario sets no image, and trialnet cannot load a binary into this cluster",
                help,
            )
        }
    })
}
