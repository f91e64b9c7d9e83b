//! Uploads a node's large files through a port-forward to its pod's init container; see [`large_files`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::data::large_files::{self, CHUNK, STALL_TIMEOUT};
use trialnet_files::progress::Progress;
use trialnet_model::NodeName;
use trialnet_model::containers::RECEIVE;
use trialnet_model::definition::spec::{Content, File, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};

use crate::api::port_forward;
use crate::api::watch::Pod;
use crate::objects;
use crate::run::RunPods;

/// The delay between attempts to upload a node's files.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The task that uploads a node's files. Dropping it ends the task.
pub(super) type Uploader = AbortOnDropHandle<Option<()>>;

/// The reason why an upload has failed.
#[derive(Debug)]
enum Failure {
    /// The file on the host cannot be read, which another attempt would not change.
    Source(io::Error),
    /// The port-forward has broken, or the init container does not listen.
    Connection(io::Error),
}

/// Starts uploading the large files of `spec` to each of the node's pods that asks for them. Returns `None` if the node
/// has no such files.
pub(super) fn spawn(pods: &Arc<RunPods>, spec: &NodeSpec) -> Option<Uploader> {
    let files: Vec<File> = objects::select_uploads(spec).into_iter().cloned().collect();
    if files.is_empty() {
        return None;
    }
    let task = pods.spawn(serve(Arc::clone(pods), spec.name.clone(), files));
    Some(AbortOnDropHandle::new(task))
}

fn is_receiving(pod: Pod) -> bool {
    pod.containers.iter().any(|one| one.name == RECEIVE && one.is_running())
}

async fn serve(pods: Arc<RunPods>, node: NodeName, files: Vec<File>) {
    let mut watcher = pods.watcher.clone();
    let pod = pods.scope.pod_name(&node);
    loop {
        while !watcher.pod_of(&node).is_some_and(is_receiving) {
            watcher.changed().await;
        }
        let client = pods.api.client().clone();
        let sent = match port_forward::connect(client, &pods.scope.namespace, &pod, large_files::PORT).await {
            Ok(stream) => send_requested(stream, &node, &files).await,
            Err((_, reason)) => Err(Failure::Connection(io::Error::other(reason))),
        };
        match sent {
            Ok(()) => {}
            // If the init container has failed, the pod's status reports the cause.
            Err(Failure::Connection(error)) => tracing::debug!("cannot upload files to {pod}: {error}"),
            Err(Failure::Source(error)) => {
                let failure = InfraError::new(InfraCode::Home, format!("cannot upload a file to {pod}"));
                return pods.record(failure.caused_by(error).on_node(&node));
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sends each file that the init container names, until it closes the connection.
async fn send_requested(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    node: &NodeName,
    files: &[File],
) -> Result<(), Failure> {
    let mut names = BufReader::new(stream).lines();
    while let Some(name) = names.next_line().await.map_err(Failure::Connection)? {
        // A pod of the previous revision may ask for another file.
        let Some(file) = files
            .iter()
            .find(|file| large_files::derive_name(&file.content) == name)
        else {
            break;
        };
        let progress = Progress::start(
            format!("uploading {} to {node}", file.path.display()),
            file.content.size(),
        );
        let source: Box<dyn AsyncRead + Send + Unpin + '_> = match &file.content {
            Content::Bytes(bytes) => Box::new(&bytes[..]),
            Content::Path { path, .. } => Box::new(fs_err::tokio::File::open(path).await.map_err(Failure::Source)?),
        };
        let mut source = source.take(progress.total);
        let mut buffer = vec![0; CHUNK];
        while source.limit() > 0 {
            let read = source.read(&mut buffer).await.map_err(Failure::Source)?;
            if read == 0 {
                return Err(Failure::Source(io::Error::other("the file has shrunk during the run")));
            }
            let written = timeout(STALL_TIMEOUT, names.get_mut().write_all(&buffer[..read])).await;
            written
                .unwrap_or_else(|late| Err(late.into()))
                .map_err(Failure::Connection)?;
            progress.advance(read as u64);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use trialnet_model::definition::spec::WritePolicy;

    use super::*;

    /// Requests `content` from an uploader, and returns the result together with the bytes that were sent.
    async fn request(content: Content) -> (Result<(), Failure>, String) {
        let (host, mut pod) = tokio::io::duplex(1024);
        let name = large_files::derive_name(&content) + "\n";
        pod.write_all(name.as_bytes()).await.unwrap();
        pod.shutdown().await.unwrap();
        let file = File {
            volume: "home".into(),
            path: "genesis.json".into(),
            content,
            secret: false,
            write: WritePolicy::Always,
        };
        let (result, mut sent) = (send_requested(host, &"a".into(), &[file]).await, String::new());
        pod.read_to_string(&mut sent).await.unwrap();
        (result, sent)
    }

    #[tokio::test]
    async fn exactly_the_stated_size_is_sent() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "state").unwrap();
        let of_size = |size| Content::Path {
            path: file.path().to_owned(),
            size,
        };
        for (content, expected) in [("key".into(), "key"), (of_size(5), "state"), (of_size(2), "st")] {
            let (result, sent) = request(content).await;
            result.unwrap();
            assert_eq!(sent, expected);
        }
        assert_matches!(request(of_size(6)).await.0, Err(Failure::Source(_)));
    }
}
