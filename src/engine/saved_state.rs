//! Saves the state of a network, and gives nodes their initial data. [`trialnet_chain::saved_state`] has the format.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use trialnet_chain::saved_state::{MANIFEST, Manifest, SavedFiles, saved_paths, visit_saved_files};
use trialnet_chain::{Chain, HOME};
use trialnet_judge::Judge;
use trialnet_model::Plan;
use trialnet_model::definition::spec::{Content, File, NodeSpec, WritePolicy};
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::files::archive::Selection;
use trialnet_model::files::progress::Progress;

use crate::network::Network;

async fn describe_state(network: &Network) -> Option<Manifest> {
    let inputs = network.prepared.inputs.as_ref()?;
    let plan = inputs.complete_plan(&network.faults.current_plan());
    let started = network.faults.started_nodes();
    let is_gateway = |name: &str| plan.service(name).is_some_and(|service| service.is_gateway);
    let targets = plan.target_names().enumerate();
    let saved = targets.filter(|(index, name)| started.contains(*name) && !plan.is_twin(*index) && !is_gateway(name));
    let names: Vec<_> = saved.map(|(_, name)| name.clone()).collect();
    let heights = network.engine.query(move |judge| {
        names
            .iter()
            .map(|name| (name.clone(), judge.view().height(name).unwrap_or(0)))
            .collect()
    });
    Some(Manifest {
        heights: heights.await,
        hashes: network.engine.query(Judge::hashes_to_save).await,
        key_secret: plan.key_secret?.0,
        time: inputs.addresses().time,
        outputs: inputs.outputs.clone(),
        plan,
    })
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
    let write = || create_private(&run_dir.join("homes").join(MANIFEST))?.write_all(&serde_json::to_vec(&manifest)?);
    write().context(InfraCode::SavedState, "cannot describe the kept data")
}

/// A file that is removed when this is dropped, so that an interrupted run leaves no incomplete archive.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        // It no longer exists if it was complete.
        drop(std::fs::remove_file(&self.0));
    }
}

/// Saves the files of the stopped nodes and of the services. An existing archive is replaced only by a complete one.
pub(crate) async fn save_archive(network: &Network, to: &Path) -> Result<(), InfraError> {
    let write = async {
        let manifest = describe_state(network)
            .await
            .ok_or("trialnet did not create these nodes")?;
        let partial =
            PartialFile(to.with_added_extension(format!("partial-{}-{}", std::process::id(), network.plan.scenario)));
        let mut archive = tar::Builder::new(create_private(&partial.0)?);
        let json = serde_json::to_vec(&manifest)?;
        archive.append_data(&mut file_header(json.len() as u64), MANIFEST, &json[..])?;
        for name in manifest.heights.keys() {
            download(network, name, &mut archive).await?;
        }
        archive.into_inner()?.sync_all()?;
        Ok::<_, BoxError>(fs_err::rename(&partial.0, to)?)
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

/// Appends the files of the node or service `name` to `archive`, as `NAME.tar`.
async fn download(network: &Network, name: &str, archive: &mut tar::Builder<fs_err::File>) -> Result<(), BoxError> {
    let volumes = network.ops.volumes()?;
    let paths = saved_paths(&network.plan, network.chain, name);
    let packed = volumes.copy(name, &SnapshotOp::Pack { paths }).await;
    packed.map_err(|error| error.prefixed(name))?;
    let size: u64 = volumes.read(name, SnapshotOp::ARCHIVE_SIZE).await?.parse()?;
    let progress = Progress::start(format!("saving the data of {name}"), size);
    // This writes only the header. A tar file consists of whole blocks, so the content needs no padding.
    archive.append_data(&mut file_header(size), format!("{name}.tar"), io::empty())?;
    for number in 0.. {
        let part = BASE64.decode(volumes.read(name, &SnapshotOp::archive_part(number)).await?)?;
        if part.is_empty() {
            break;
        }
        archive.get_mut().write_all(&part)?;
        progress.advance(part.len() as u64);
    }
    Ok(())
}

/// Returns `specs` with the archives that the backend unpacks before each first start. They are written into `scratch`.
pub(crate) fn add_initial_data(
    plan: &Plan,
    chain: &dyn Chain,
    specs: &[NodeSpec],
    scratch: &Path,
) -> io::Result<Vec<NodeSpec>> {
    let data = &plan.network.data;
    let of_target = |name: &str| scratch.join(format!("{name}.tar"));
    let of_group = |name: &str| scratch.join(format!("{name}.group.tar"));
    visit_saved_files(plan, chain, |name, files| match files {
        SavedFiles::Kept(selection) => pack(&selection, "", &of_target(name)),
        SavedFiles::Packed(section) => {
            let progress = Progress::start(format!("reading the data of {name}"), section.size());
            let mut reader = io::BufReader::with_capacity(1 << 20, progress.track(section));
            io::copy(&mut reader, &mut create_private(&of_target(name))?).map(drop)
        }
    })?;
    for (group, directory) in &data.groups {
        pack(&directory.select_files()?, &directory.to, &of_group(group))?;
    }
    let mut specs = specs.to_vec();
    for (index, spec) in specs.iter_mut().enumerate() {
        let path = match plan.network.nodes.get(index) {
            Some(node) if data.groups.contains_key(&node.group) => of_group(&node.group),
            _ if data.heights.contains_key(&spec.name) => of_target(&spec.name),
            _ => continue,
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

/// Writes the tar file `to`, in which the selected files are below `prefix`.
fn pack(selection: &Selection, prefix: &str, to: &Path) -> io::Result<()> {
    let progress = Progress::start("packing the initial data", selection.size);
    selection.pack(prefix.as_ref(), progress.track(create_private(to)?))
}
