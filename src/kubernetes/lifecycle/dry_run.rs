//! Submits a run's objects and pods as a server-side dry run, for `trialnet doctor`.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use trialnet_model::error::InfraError;

use super::{lease, teardown};
use crate::api::{Api, CONCURRENCY};
use crate::objects::lease::DEFAULT_EXPIRY;
use crate::objects::{Manifest, Options};

/// The result of a dry run in which the cluster admitted every object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// The number of objects, including the pods and claims that controllers would create.
    pub objects: usize,
    /// Why the cluster may not remove all of a killed run by itself; `None` if it will.
    pub cleanup_gap: Option<String>,
}

/// Checks that the cluster admits `objects`, which were built from `options` with a new run ID.
///
/// A dry run needs an existing namespace, so this creates the run's lease and namespace, and deletes them afterwards.
///
/// # Errors
/// The first rejection, or another failure of the API server.
pub async fn submit(api: &Api, mut objects: Vec<Manifest>, mut options: Options) -> Result<Admitted, InfraError> {
    objects.retain(|object| !matches!(object.kind(), "Namespace" | "Job"));
    let pods = objects.iter().filter_map(Manifest::to_pod);
    let derived = pods.chain(objects.iter().flat_map(Manifest::to_claims)).collect_vec();
    objects.extend(derived);
    let check = async {
        let gap = lease::create(api, &mut options, DEFAULT_EXPIRY).await?;
        let requests = objects.iter().map(|object| api.dry_run(object)).collect_vec();
        stream::iter(requests).buffered(CONCURRENCY).try_collect::<()>().await?;
        Ok(Admitted {
            objects: objects.len(),
            cleanup_gap: gap.map(|gap| gap.to_string()),
        })
    };
    let result = Box::pin(check).await;
    let deleted = if options.scope.is_shared() {
        teardown::delete_lease(api, &options.scope).await
    } else {
        Box::pin(teardown::begin(api, &options.scope.namespace)).await.map(drop)
    };
    // The lease expires anyway.
    if let Err(failure) = deleted {
        tracing::debug!("{failure}");
    }
    result
}
