//! The checks that chain binaries or their images are available.

use itertools::Itertools;
use trialnet_chains::{Registry, chain_by_name};
use trialnet_host::binary::find_program;
use trialnet_host::downloads;
use trialnet_kubernetes::image::{Platform, is_foreign, is_script};
use trialnet_model::definition::spec::Program;
use trialnet_model::{BackendKind, Plan, Provider};
use trialnet_run::find_installed_version;

use super::CheckResult;

/// Returns, for each chain that is installed, the binary that a scenario without a version runs.
pub(super) fn list_installed() -> impl Iterator<Item = CheckResult> {
    Registry::current().chains().filter_map(|chain| {
        let version = find_installed_version(chain)?;
        let path = find_program(&chain.version(&version)?.binary?, None).ok()?;
        Some(CheckResult::pass(
            chain.info().name,
            format!("version {version}, {}", path.display()),
        ))
    })
}

/// Returns one check per binary that the plans run, at the start or after an upgrade. `runs_host_binaries` is `false`
/// for a cluster into which trialnet cannot load a binary from this host.
pub(super) fn check_plans(plans: &[Plan], runs_host_binaries: bool) -> impl Iterator<Item = CheckResult> {
    let mut checks = Vec::new();
    for plan in plans {
        for (version, programs) in chain_by_name(&plan.network.chain).plan_programs(plan) {
            match programs {
                Ok(programs) => checks.extend(
                    programs
                        .iter()
                        .filter_map(|(name, program)| check_program(name, program, plan.backend, runs_host_binaries)),
                ),
                Err(error) => checks.push(CheckResult::fail(
                    &format!("version {version}"),
                    "no binary",
                    error.reason,
                )),
            }
        }
    }
    checks.into_iter().unique()
}

/// Checks that a binary or an image is available. Returns `None` for trialnet's own binary, and for one whose
/// download has not succeeded, which is a check of its own.
fn check_program(name: &str, program: &Program, backend: BackendKind, runs_host_binaries: bool) -> Option<CheckResult> {
    let Program::Chain {
        binary,
        download,
        image,
        hint,
        table,
        ..
    } = program
    else {
        return None;
    };
    if runs_host_binaries
        && download
            .as_ref()
            .is_some_and(|download| !downloads::is_cached(download))
    {
        return None;
    }
    let arch = Platform::assume(Provider::Kind).arch;
    let in_container = backend.properties().runs_images;
    let binary = binary.as_deref().filter(|_| runs_host_binaries);
    let found = binary.map(|binary| find_program(binary, download.as_deref()));
    let (path, missing) = match found {
        Some(Ok(path)) if in_container && (is_foreign(&path, &arch) || image.is_some() && is_script(&path)) => {
            (None, format!("{} is not a Linux binary for {arch}", path.display()))
        }
        Some(Ok(path)) => (Some(path), String::new()),
        Some(Err(problem)) => (None, problem),
        None => (None, "no binary is set".to_owned()),
    };
    Some(match (path, image) {
        (Some(path), _) => CheckResult::pass(name, path.to_string_lossy()),
        _ if !in_container => CheckResult::fail(name, missing, hint),
        (None, Some(image)) => CheckResult::pass(
            name,
            format!("image {image}, which the cluster must have or be able to pull"),
        ),
        (None, None) if runs_host_binaries => {
            let help = format!("{hint}; or set `image` in {table}");
            CheckResult::fail(name, format!("{missing}, and the scenario sets no image"), help)
        }
        (None, None) => {
            let help = format!("build an image with `trialnet image`, push it, and set `image` in {table}");
            CheckResult::fail(
                name,
                "the scenario sets no image, and trialnet cannot load a binary into this cluster",
                help,
            )
        }
    })
}
