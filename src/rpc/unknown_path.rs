//! Tells the two meanings of HTTP's status 404 apart: the server lacks the requested item, or it has no such path.
//!
//! Every web framework has its own page for an unknown path, so the server is asked for that page.

use reqwest::{RequestBuilder, StatusCode};

use crate::refusal::decode_body;
use crate::{Connection, MAX_BODY, RpcError};

/// A path that no server has.
pub(crate) const NO_SUCH_PATH: &str = "/trialnet-no-such-path";

impl Connection {
    /// Returns whether the `body` of a 404 response for `path` is the server's page for unknown paths. `probe` is the
    /// same request for [`NO_SUCH_PATH`].
    pub(crate) async fn is_unknown_path(
        &self,
        path: &str,
        body: &[u8],
        probe: RequestBuilder,
    ) -> Result<bool, RpcError> {
        let page = wording(body, path);
        // These name no item. A part of the server may have them, even if its root has another page.
        if ["", "notfound", "pagenotfound"].contains(&page.as_str()) || body.trim_ascii_start().starts_with(b"<") {
            return Ok(true);
        }
        let (status, _, default) = self.fetch(probe, MAX_BODY).await?;
        Ok(status == StatusCode::NOT_FOUND && wording(&default.body, NO_SUCH_PATH) == page)
    }
}

/// Returns the letters of a page in lower case, without the requested `path`. Digits may belong to a timestamp.
fn wording(body: &[u8], path: &str) -> String {
    let without_query = path.split('?').next().unwrap_or_default();
    let text = decode_body(body).replace(path, "").replace(without_query, "");
    text.to_lowercase()
        .chars()
        .filter(|char| char.is_alphabetic())
        .collect()
}
