//! Copies files from one node to others, through the backend.

use trialnet_backend::Volumes;
use trialnet_files::progress::Progress;
use trialnet_model::NodeName;
use trialnet_model::error::InfraError;
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_tasks::try_join_all;

/// Replaces the files at `paths` in the nodes `to`, which are down, with those of the node `from`, one part at a time.
pub(crate) async fn copy_files(
    volumes: &dyn Volumes,
    from: &NodeName,
    to: &[&NodeName],
    paths: &[String],
) -> Result<(), InfraError> {
    volumes.copy(from, &SnapshotOp::Pack { paths: paths.into() }).await?;
    let size = volumes.read(from, SnapshotOp::ARCHIVE_SIZE).await?.parse().unwrap_or(0);
    let progress = Progress::start(format!("copying the data of {from}"), size);
    for file in (0..).map(SnapshotOp::archive_part) {
        let text = volumes.read(from, &file).await?;
        let length = text.len();
        let write = SnapshotOp::Write { file, text };
        try_join_all(to.iter().map(|node| volumes.copy(node, &write))).await?;
        if length == 0 {
            break;
        }
        progress.advance(base64::decoded_len_estimate(length) as u64);
    }
    drop(progress);
    // An empty archive replaces the large one.
    volumes.copy(from, &SnapshotOp::Pack { paths: Vec::new() }).await?;
    let unpack = SnapshotOp::Unpack { paths: paths.into() };
    try_join_all(to.iter().map(|node| volumes.copy(node, &unpack))).await?;
    Ok(())
}
