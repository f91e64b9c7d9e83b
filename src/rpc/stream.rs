//! Parses a response that grows with a block while it arrives, so that only the needed fields take memory.

use std::io::{self, Cursor, Read};

use reqwest::{RequestBuilder, Response};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use trialnet_tasks as tasks;

use crate::connection::{Received, send, transport_error};
use crate::json::{self, describe_invalid, from_json};
use crate::{Connection, MAX_BODY, RpcError};

/// The maximum size of a streamed response in bytes. CometBFT's largest block has 100 MiB, and its events may be larger.
const MAX_STREAM: usize = 1 << 30;

impl Connection {
    /// Sends a JSON-RPC request, and returns its result. The timeout applies to each [`MAX_BODY`] bytes.
    pub(crate) async fn stream_result<T>(&self, request: RequestBuilder) -> Result<T, RpcError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let streamed = Box::pin(self.stream(request)).await;
        streamed.map_err(|error| self.attribute_error(error))
    }

    async fn stream<T: DeserializeOwned + Send + 'static>(&self, request: RequestBuilder) -> Result<T, RpcError> {
        let begin = async {
            let (mut response, source) = send(request).await?;
            let body = read_part(&mut response).await?;
            Ok((response, Received { source, body }))
        };
        let (mut response, first) = self.with_timeout(begin).await?;
        if first.body.len() < MAX_BODY {
            return first.decode(|body| from_json::<json::Response<T>>(body)?.require_result());
        }
        let (parts, rest) = mpsc::channel(1);
        let reader = io::BufReader::new(Parts {
            current: Cursor::new(first.body),
            rest,
        });
        let parsed = tasks::spawn_blocking(move || serde_json::from_reader::<_, json::Response<T>>(reader));
        let mut size = MAX_BODY;
        loop {
            let part = self.with_timeout(read_part(&mut response)).await?;
            size += part.len();
            if size > MAX_STREAM {
                return Err(RpcError::too_large(MAX_STREAM));
            }
            // The parser ends at its first error.
            if part.is_empty() || parts.send(part).await.is_err() {
                break;
            }
        }
        drop(parts);
        let parsed = parsed.await.map_err(RpcError::not_sent)?;
        parsed.map_err(|error| describe_invalid(&error))?.require_result()
    }
}

/// Reads at least [`MAX_BODY`] further bytes of a response, or all that remain.
async fn read_part(response: &mut Response) -> Result<Vec<u8>, RpcError> {
    let mut part = Vec::new();
    while part.len() < MAX_BODY
        && let Some(chunk) = response.chunk().await.map_err(|error| transport_error(&error))?
    {
        part.extend_from_slice(&chunk);
    }
    Ok(part)
}

/// The parts of a body, for a parser that blocks.
struct Parts {
    current: Cursor<Vec<u8>>,
    rest: mpsc::Receiver<Vec<u8>>,
}

impl Read for Parts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 {
            self.current = Cursor::new(self.rest.blocking_recv().unwrap_or_default());
        }
        self.current.read(buffer)
    }
}
