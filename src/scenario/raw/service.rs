//! The keys of `[services]`.

use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::service::ServiceStart;

use super::definition::{Component, FileContent};
use super::network::Resources;
use super::query::RequestKeys;
use super::read::At;
use super::table::{keywords, tables};
use super::value::{Named, Selectors};

tables! {
    /// A process or pod that is not a node, such as a relayer, a remote signer or an indexer. Its templates have the
    /// network's variables, and `service` in place of `node`. Unless it starts with the nodes, they also have `latest`
    /// and `steps`.
    Service "a service" {
        /// The definition from which the service inherits its keys: "hermes", "tmkms", or the path of a file.
        extends: String,
        /// The networks that the service is a client of. It gets a funded account with its name on each, and reaches
        /// each through a gateway, so that `cut_link` and `isolate` can cut it off.
        connects: Vec<At<String>>,
        /// Template of commands, one per line, that run in the service once, when it is first ready.
        setup: CommandLine,
        /// Templates of files by their path in the service's home. A restart keeps the service's changes. A path that
        /// is itself a template gives one file for each name in `connects`, which both templates read as `network`.
        files: Named<FileContent>,
        /// The check that must pass within `timeouts.start` after each start. Default: the process runs.
        ready: Ready,
        /// The network with which the service is deployed, in a scenario with `networks`. Default: the first.
        network: String,
        /// When the service starts. Default: "auto".
        start: ServiceStart,
        /// The nodes that cannot take part in consensus without the service, such as the validator of a remote signer.
        /// They count as down while a fault keeps the service down.
        required_by: Selectors,
        /// Resource requests and limits of the service's container.
        resources: Resources,
        ..component: Component,
    }

    /// A service's readiness check. Set one of: a request that must succeed, a `log` line that must appear, or a `port`
    /// that must accept connections. Together with a request, `port` selects where the request is sent.
    Ready "`ready`" {
        /// Text that the service logs when it is ready.
        log: String,
        ..request: RequestKeys,
    }
}

keywords!(impl ServiceStart);
