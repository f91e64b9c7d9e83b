//! Identifies the binaries, images and files that an attempt uses, for the journal.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use trialnet_host::binary::find_program;
use trialnet_host::binary::running::checksum;
use trialnet_model::definition::spec::Program;
use trialnet_model::sync::lock;
use trialnet_model::{Capability, Plan};
use trialnet_report::run_dir::portable_path;
use trialnet_report::suite::Checksums;
use trialnet_scenario::LoadedScenario;

/// The length of a checksum in a note.
const SHOWN: usize = 12;

/// Where the content of a program or a file is.
enum Input {
    File(PathBuf),
    /// The SHA-256 that the scenario states.
    Download(String),
    Image(String),
}

/// Returns the checksums of what this host has. An image that only a registry has is left out.
pub(super) async fn read(loaded: &LoadedScenario) -> Checksums {
    let mut inputs = BTreeMap::new();
    for plan in loaded.plan.networks() {
        add_programs(plan, &mut inputs);
    }
    // Each CI job may have a cluster of its own.
    let cluster_file = loaded.plan.first().kubernetes.cluster_file.as_deref().map(Path::new);
    for path in loaded
        .included_files
        .iter()
        .filter(|path| Some(path.as_path()) != cluster_file)
    {
        inputs.insert(name_of(&path.to_string_lossy()), Input::File(path.clone()));
    }
    let mut checksums = Checksums::new();
    for (name, input) in inputs {
        let found = match input {
            Input::File(path) => trialnet_tasks::spawn_blocking(move || hash_file(path))
                .await
                .ok()
                .flatten(),
            Input::Download(sha256) => Some(sha256),
            Input::Image(image) => trialnet_kubernetes::read_image_id(&image).await,
        };
        checksums.extend(found.map(|checksum| (name, checksum)));
    }
    checksums
}

fn add_programs(plan: &Plan, inputs: &mut BTreeMap<String, Input>) {
    let versions = trialnet_chains::chain_by_name(&plan.network.chain).plan_programs(plan);
    let runs_images = plan.backend.has(Capability::Pod);
    for (_, program) in versions.into_iter().flat_map(|(_, programs)| programs).flatten() {
        let Program::Chain {
            binary,
            download,
            image,
            ..
        } = program
        else {
            continue;
        };
        let file_name = binary.as_deref().and_then(|binary| binary.rsplit('/').next());
        if let Some(image) = file_name
            .and_then(|name| plan.kubernetes.images.get(name))
            .filter(|_| runs_images)
        {
            inputs.insert(image.clone(), Input::Image(image.clone()));
        } else if let Some(download) = download {
            let name = format!("{} ({:.SHOWN$})", download.file_name(), download.sha256);
            inputs.insert(name, Input::Download(download.sha256));
        } else if let Some(binary) = &binary
            && let Ok(path) = find_program(binary, None)
        {
            inputs.insert(name_of(binary), Input::File(path));
        } else if let Some(image) = image.filter(|_| runs_images) {
            inputs.insert(image.clone(), Input::Image(image));
        }
    }
}

/// Returns the name of a binary or a file, which is the same in every checkout.
fn name_of(path: &str) -> String {
    let plain: PathBuf = Path::new(path).components().collect();
    portable_path(&plain.to_string_lossy())
}

/// Returns the checksum of a file. The runs of a suite share it while the file stays unchanged. Blocks.
fn hash_file(path: PathBuf) -> Option<String> {
    type Version = (PathBuf, u64, i64, i64);
    static KNOWN: Mutex<BTreeMap<Version, String>> = Mutex::new(BTreeMap::new());
    let file = std::fs::File::open(&path).ok()?;
    let metadata = file.metadata().ok()?;
    let version = (path, metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
    // Runs that start together wait here for one of them to read the file.
    let mut known = lock(&KNOWN);
    if !known.contains_key(&version) {
        known.insert(
            version.clone(),
            checksum(std::io::BufReader::with_capacity(1 << 20, file)).ok()?,
        );
    }
    known.get(&version).cloned()
}

/// Returns a sentence for each binary, image or file of a failed run that its repetition does not have.
pub(super) fn describe_changes(failed: &Checksums, current: &Checksums) -> Vec<String> {
    let mut changes = Vec::new();
    for (name, old) in failed {
        match current.get(name) {
            Some(new) if new == old => {}
            Some(new) => changes.push(format!(
                "{name} has changed since the failure: its SHA-256 was {old:.SHOWN$}, and is {new:.SHOWN$}"
            )),
            None => changes.push(format!("the failed run had {name}, which its repetition does not use")),
        }
    }
    changes
}
