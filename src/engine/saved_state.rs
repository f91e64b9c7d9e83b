//! Saves the state of a network, and gives nodes their initial data. [`trialnet_state`] has the format.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Write as _};
use std::mem::DropGuard;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use trialnet_chain::{Chain, HOME};
use trialnet_files::archive::Selection;
use trialnet_files::progress::Progress;
use trialnet_judge::Judge;
use trialnet_model::definition::spec::{Content, File, NodeSpec, WritePolicy};
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::plan::data::DataDirectory;
use trialnet_model::stored::Versioned;
use trialnet_model::{NodeName, Plan};
use trialnet_secrets::saved;
use trialnet_state::{
    MANIFEST, Manifest, SavedFiles, find_rendered_genesis, hash_copied_genesis, identify_accounts, saved_paths,
    visit_saved_files, write_inventory,
};

use crate::network::Network;

/// Returns the manifest of a network, without the heights and hashes that the judge knows.
/// `None` if trialnet did not create the nodes.
pub(crate) fn describe_setup(network: &Network, is_saved: impl Fn(&str) -> bool) -> Option<Manifest> {
    let inputs = network.prepared.inputs.as_ref()?;
    let mut plan = inputs.complete_plan(&network.faults.current_plan());
    // Otherwise the manifest would grow with each session. Later runs read only the genesis and these steps.
    if let Some(saved) = plan.saved_from.as_mut()
        && saved.power_changes().next().is_none()
        && saved.proposers().next().is_none()
        && let Some(earlier) = saved.saved_from.take()
    {
        *saved = earlier;
    }
    let names = plan.lasting_names().filter(|name| is_saved(name));
    let specs = &network.prepared.rendered.nodes;
    Some(Manifest {
        heights: names.map(|name| (name.clone(), 0)).collect(),
        hashes: plan.network.data.hashes.clone(),
        versions: BTreeMap::new(),
        key_secret: plan.key_secret?.0,
        time: inputs.addresses().time,
        outputs: saved::mask_outputs(&inputs.outputs),
        genesis_digest: hash_copied_genesis(&plan, specs),
        genesis: find_rendered_genesis(&plan, specs).map(str::to_owned),
        accounts: identify_accounts(&plan.network),
        digest: String::new(),
        plan: saved::mask_plan(&plan, |key| network.chain.configuration().is_in_genesis(key)),
    })
}

/// Adds the heights and hashes that the nodes of a later run must have.
pub(crate) async fn add_history(network: &Network, manifest: &mut Manifest) {
    for (name, height) in &mut manifest.heights {
        let name = name.clone();
        *height = (network
            .engine
            .query(move |judge| judge.view().height(&name).unwrap_or(0)))
        .await;
    }
    manifest.hashes = network.engine.query(Judge::hashes_to_save).await;
}

async fn describe_state(network: &Network) -> Option<Manifest> {
    let started = network.faults.started_nodes();
    let mut manifest = describe_setup(network, |name| started.contains(name))?;
    add_history(network, &mut manifest).await;
    manifest.mark_killed(network.faults.injector.stopper.killed());
    Some(manifest)
}

/// Creates a file that only its owner can read, because it holds private keys.
fn create_private(path: &Path) -> io::Result<fs_err::File> {
    path.parent().map_or(Ok(()), fs_err::create_dir_all)?;
    fs_err::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

/// Writes the manifest next to the homes that the run directory keeps, so that a later run can start from them.
pub(crate) async fn save_manifest(network: &Network, run_dir: &Path) -> Result<(), InfraError> {
    let Some(manifest) = describe_state(network).await else {
        return Ok(());
    };
    write_manifest(&run_dir.join("homes"), &manifest).context(InfraCode::SavedState, "cannot describe the kept data")
}

fn write_manifest(homes: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut file = create_private(&homes.join(MANIFEST))?;
    file.write_all(&serde_json::to_vec(&Versioned::new(manifest))?)?;
    write_inventory(homes, manifest)
}

/// Saves the files of the stopped nodes and of the services. An existing archive is replaced only by a complete one.
pub(crate) async fn save_archive(network: &Network, to: &Path) -> Result<(), InfraError> {
    let write = async {
        let manifest = describe_state(network)
            .await
            .ok_or("trialnet did not create these nodes")?;
        let partial = to.with_added_extension(format!("partial-{}-{}", std::process::id(), network.plan.scenario));
        // An interrupted run must leave no incomplete archive. A complete one has been renamed by then.
        let partial = DropGuard::new(partial, |path| drop(std::fs::remove_file(path)));
        let mut archive = tar::Builder::new(create_private(&partial)?);
        let json = serde_json::to_vec(&Versioned::new(&manifest))?;
        archive.append_data(&mut file_header(json.len() as u64), MANIFEST, &json[..])?;
        for name in manifest.heights.keys() {
            let size = pack_files(network, name).await?;
            // This writes only the header. A tar file consists of whole blocks, so the content needs no padding.
            archive.append_data(&mut file_header(size), format!("{name}.tar"), io::empty())?;
            download(network, name, size, archive.get_mut()).await?;
        }
        archive.into_inner()?.sync_all()?;
        Ok::<_, BoxError>(fs_err::rename(&*partial, to)?)
    };
    write.await.context(
        InfraCode::SavedState,
        format!("cannot save the state to {}", to.display()),
    )
}

fn file_header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o600);
    header.set_size(size);
    header
}

/// Makes the backend pack the files of the stopped node or service `name`, and returns the size of the tar file.
pub(crate) async fn pack_files(network: &Network, name: &NodeName) -> Result<u64, BoxError> {
    let volumes = network.ops.volumes()?;
    let paths = saved_paths(&network.plan, network.chain, name);
    let packed = volumes.copy(name, &SnapshotOp::Pack { paths }).await;
    packed.map_err(|error| error.prefixed(name))?;
    Ok(volumes.read(name, SnapshotOp::ARCHIVE_SIZE).await?.parse()?)
}

/// Writes the tar file of `size` bytes that [`pack_files`] has made to `to`.
pub(crate) async fn download(
    network: &Network,
    name: &NodeName,
    size: u64,
    to: &mut (impl io::Write + Send),
) -> Result<(), BoxError> {
    let volumes = network.ops.volumes()?;
    let progress = Progress::start(format!("saving the data of {name}"), size);
    for number in 0.. {
        let part = BASE64.decode(volumes.read(name, &SnapshotOp::archive_part(number)).await?)?;
        if part.is_empty() {
            break;
        }
        to.write_all(&part)?;
        progress.advance(part.len() as u64);
    }
    Ok(())
}

/// Returns `specs` with the archives that the backend unpacks before each first start. They are written into `scratch`.
/// `runs_in_place` says whether the backend runs the nodes in the plan's state directory.
pub(crate) fn add_initial_data(
    plan: &Plan,
    chain: &dyn Chain,
    specs: &[NodeSpec],
    scratch: &Path,
    runs_in_place: bool,
) -> io::Result<Vec<NodeSpec>> {
    let data = &plan.network.data;
    let has_saved_data = runs_in_place && data.from == data.state_dir;
    if !has_saved_data {
        visit_saved_files(plan, chain, |name, files| {
            write_archive(name, files, &archive_path(scratch, name))
        })?;
    }
    // Nodes with the same directory share its archive.
    let mut packed = BTreeMap::new();
    let mut specs = specs.to_vec();
    for spec in &mut specs {
        let path = match data.directories.get(&spec.name) {
            _ if data.heights.contains_key(&spec.name) && has_saved_data => continue,
            _ if data.heights.contains_key(&spec.name) => archive_path(scratch, &spec.name),
            Some(DataDirectory { from, to, .. }) => match packed.entry((from, to)) {
                Entry::Occupied(entry) => PathBuf::clone(entry.get()),
                Entry::Vacant(entry) => {
                    let path = archive_path(scratch, &spec.name);
                    pack(&Selection::of_directory(from)?, to, &path)?;
                    entry.insert(path).clone()
                }
            },
            None => continue,
        };
        let archive = File {
            volume: HOME.into(),
            path: "data.tar".into(),
            content: Content::Path {
                size: fs_err::metadata(&path)?.len(),
                path,
            },
            secret: false,
            write: WritePolicy::Unpack,
        };
        // It comes first, so that this run's configuration replaces the saved one.
        spec.components[0].files.insert(0, archive);
    }
    Ok(specs)
}

fn archive_path(scratch: &Path, name: &str) -> PathBuf {
    scratch.join(format!("{name}.tar"))
}

/// Writes the saved files of the node or service `name` to an archive at `path`.
fn write_archive(name: &str, files: SavedFiles, path: &Path) -> io::Result<()> {
    match files {
        SavedFiles::Kept(selection) => pack(&selection, "", path),
        SavedFiles::Packed(section) => {
            let progress = Progress::start(format!("reading the data of {name}"), section.size());
            let mut reader = io::BufReader::with_capacity(1 << 20, progress.track(section));
            io::copy(&mut reader, &mut create_private(path)?).map(drop)
        }
    }
}

/// Writes the tar file `to`, in which the selected files are below `prefix`.
fn pack(selection: &Selection, prefix: &str, to: &Path) -> io::Result<()> {
    let progress = Progress::start("packing the initial data", selection.size);
    selection.pack(prefix.as_ref(), progress.track(create_private(to)?))
}
