//! The unvalidated scenario file: tables of optional values with their source spans.
//!
//! These types, and those of the steps in [`crate::validate`], are the single definition of the language's keys. The
//! parser, the key lists in diagnostics and the JSON schema are generated from them.
//!
//! Parsing continues after an error: an invalid value
//! leaves its field empty and reports a problem, so the rest of the file is still checked. Serde is not used because it
//! stops at the first error.

mod definition;
mod differing;
mod expect;
mod explore;
mod groups;
mod images;
mod load;
mod matrix;
mod network;
mod networks;
mod objects;
mod overrides;
mod params;
mod program;
mod query;
pub(crate) mod read;
mod run;
mod service;
mod spelling;
mod steps;
pub(crate) mod table;
pub(crate) mod value;

use trialnet_model::verdict::Verdict;
use trialnet_model::{Invariant, Isolation, LinkFaults, Ms, NodePorts, ObserveFrom, PatchKind, Provider, PullPolicy};

pub(crate) use self::definition::*;
pub(crate) use self::differing::add_differing_groups;
pub(crate) use self::expect::*;
pub(crate) use self::explore::*;
pub(crate) use self::groups::{add_default_roles, expand_validators, inherit_settings};
pub(crate) use self::images::*;
pub(crate) use self::load::*;
pub(crate) use self::matrix::{Case, Matrix, cases, run_name};
pub(crate) use self::network::*;
pub(crate) use self::networks::{NamedNetwork, split_networks};
pub(crate) use self::objects::*;
pub(crate) use self::overrides::*;
pub(crate) use self::params::*;
pub(crate) use self::program::expand_programs;
pub(crate) use self::query::*;
pub(crate) use self::read::*;
pub(crate) use self::run::*;
pub(crate) use self::service::*;
pub(crate) use self::spelling::{EXPECT_REJECTION, meaningless_key};
pub(crate) use self::steps::*;
pub(crate) use self::table::*;
pub(crate) use self::value::*;

tables! {
    /// A trialnet scenario: a network, the steps to run against it, and the expected results.
    Scenario "the scenario" {
        /// The network to start: its chain, nodes and configuration. A scenario with `networks` does not have it.
        network: Network = required,
        /// Several networks by name, instead of `network`. Each is judged separately.
        networks: Named<NamedNetwork>,
        /// The steps, run in order. Without any, the run checks that the network starts and makes blocks.
        steps: Vec<At<Step>>,
        /// Name of the scenario: up to 40 lower-case letters, digits and dashes. Default: the name of the file.
        name: String,
        /// Version of the scenario format. Default: 2, which is the only one.
        format: u64,
        /// One-sentence description of the scenario.
        description: String,
        /// Labels by which `--tag` and `--skip-tag` select scenarios. Each is written like a `name`.
        tags: Vec<At<String>>,
        /// The reason not to run this scenario. It is reported as skipped, unless `--run-skipped` is given or the
        /// reason is empty.
        skip: String,
        /// Path of a base scenario. Tables are merged key by key, and any other value, including `steps`, replaces the
        /// inherited one.
        extends: String,
        /// The scenario's parameters by name, each as a table or as its default value.
        params: Named<ParameterEntry>,
        /// Seed for all random choices. Default: a random seed, which is printed. `--seed` overrides it.
        seed: u64,
        /// Version definitions by name. Only needed for versions that trialnet does not have built in for the chain.
        versions: Named<Version>,
        /// Processes or pods that are not nodes, such as relayers, remote signers and indexers, by name.
        services: Named<Service>,
        /// Timeouts for starting the network, running the steps, letting nodes catch up and stopping them.
        timeouts: Timeouts,
        /// Settings for the checks that run throughout every run, such as those for forks and stalls. All have
        /// defaults.
        invariants: Invariants,
        /// The result that a scenario must have if it is meant to fail. With that result, `trialnet run` exits with 0.
        /// With a pass, it exits with 100.
        outcome: Outcome,
        /// Background transaction load, from the time the network is ready until the steps finish.
        load: SteadyLoad,
        /// A chaos schedule: faults injected at seeded random times, concurrently with the steps. Its `budget` limits
        /// how many nodes are affected at once.
        chaos: Chaos,
        /// The search space of `trialnet explore`. Other commands ignore it.
        explore: Explore,
        /// Settings for the `run` steps on the host.
        commands: Commands,
        /// Resources for steps that are sent during the run, with `trialnet inject` or the control API. With this
        /// table, `steps` need not start the manual nodes.
        prepare: Prepare,
        /// Settings for a specific backend, such as Kubernetes. Each backend ignores the settings of the others.
        backend: Backend,
        /// The file with the settings of the Kubernetes cluster.
        cluster: Cluster,
        /// The project in which a run was started. Trialnet adds this table to the copy in a run directory.
        origin: Origin,
        /// Settings for the observer, which polls the nodes.
        observe: Observe,
        /// Runs the scenario once for each combination of values. Takes lists for `seed`, for `params.NAME` and for
        /// dotted keys of `network`, for example
        /// version = ["0.38.17", "0.38.26"] and validators = [4, 7].
        matrix: Matrix,
    }

    /// The resources that cannot be added to running nodes. The scenario's own steps need no entry here.
    Prepare "`prepare`" {
        /// The validators that may get a `twin`.
        twins: Selectors,
        /// The nodes that may get `disk_delay`, `disk_errors` or `power_loss`. They run on a FUSE file system.
        disks: Selectors,
        /// The nodes that may get a `delay` or an `isolate` with `port`. Their clients get proxies.
        ports: Selectors,
        /// The nodes that may get `cordon`, `drain` or `node_failure`. Each gets a cluster node of its own.
        cluster_nodes: Selectors,
        /// The nodes that may become validators. Only Clique needs this.
        validators: Selectors,
        /// Number of accounts that the genesis funds, on chains with accounts: one per `tx` or upgrade proposal, and 64
        /// per `load`. Default: 0, or 400 with `trialnet up`.
        senders: u64,
        /// Whether to turn the nodes' metrics on, for `expect.metric`. Default: false, or true with `trialnet up`.
        metrics: bool,
    }

    /// Backend-specific settings.
    Backend "`backend`" {
        /// Settings for the Kubernetes backend.
        kubernetes: Kubernetes,
    }

    /// Settings for the Kubernetes backend. Command-line flags take precedence.
    Kubernetes "`backend.kubernetes`" {
        /// Type of cluster. Default: detected from the context.
        provider: Provider,
        /// The kubeconfig context. Default: the current context, if its cluster is local.
        context: String,
        /// Name of the kind, k3d or minikube cluster.
        cluster: String,
        /// Node image for a kind cluster that trialnet creates.
        node_image: String,
        /// Storage class of the volumes. Default: the cluster's default class.
        storage_class: String,
        /// Size of each volume. Default: "1Gi", or "64Mi" with `persistence = "memory"`.
        storage: String,
        /// Pull policy for the images that trialnet does not build itself. Default: "if-not-present".
        pull_policy: PullPolicy,
        /// The image with the trialnet helper binary that runs in each pod; `trialnet image` builds it. Required with
        /// the provider "existing". Default on a local cluster: an image built from a binary on the host.
        agent_image: String,
        /// Image pull secrets, each as "namespace/name" or as a name in the `default` namespace. They are copied
        /// into the run's namespace.
        pull_secrets: Vec<At<String>>,
        /// Hard limits of the namespace's ResourceQuota, for example { "requests.cpu" = "2" }.
        quota: Named<String>,
        /// How link faults such as `partition`, `isolate` and `delay` are injected. Default: "proxies".
        link_faults: LinkFaults,
        /// Whether nodes dial their peers by DNS names that resolve to the pods, so that a replaced pod has a new
        /// address. Implies `link_faults = "packets"`. Default: false.
        dial_by_name: bool,
        /// An existing namespace to run in, which other workloads and runs may share. Default: a new one for each run.
        namespace: String,
        /// Images to use instead of binaries on the host, by the file name of the `binary`, for example
        /// { "cometbft-0.38.17" = "registry.example/cometbft:0.38.17" }. A table also names the `program`.
        images: Named<Replacement>,
        /// The traffic that the run's NetworkPolicy blocks. Default: "full".
        isolation: Isolation,
        /// Further destinations that the run's pods may connect to: address ranges such as "10.20.0.0/16", and the
        /// names of namespaces. Default: none; the pods reach only each other and the cluster's DNS.
        allow_egress: Vec<At<String>>,
        /// The ports that a network in several clusters may expose on NodePorts. Default: "none".
        node_ports: NodePorts,
        /// Whether a PodDisruptionBudget keeps a quorum of validators from being evicted. Default: true.
        disruption_budget: bool,
        /// Changes to the objects that trialnet creates, such as labels and tolerations. Applied in order.
        patches: Vec<At<ObjectPatch>>,
    }

    /// A change to the Kubernetes objects that trialnet creates.
    ObjectPatch "a patch" {
        /// A strategic merge patch, as a table or as YAML text. It can set `metadata.labels`, `metadata.annotations`
        /// and the `spec` of pods. The container name "*" matches all containers of its list.
        patch: PatchFields = required,
        /// The kind of the objects to patch. Default: "Pod".
        kind: PatchKind,
        /// The groups and services whose objects are patched, including their setup jobs. Default: all objects.
        groups: Vec<At<String>>,
    }

    /// The settings of a cluster that are kept outside the scenario. `--cluster-file` sets this table.
    Cluster "`cluster`" {
        /// Path of a TOML file with the keys of `[backend.kubernetes]` at its top level. They replace the scenario's,
        /// except that the scenario's `patches` are applied after the file's.
        file: String = required,
    }

    /// The project in which a run was started. If the copy in its run directory is run in another checkout, the paths
    /// below `directory` move to that checkout.
    Origin "`origin`" {
        /// Absolute path of the project: its Git repository, or else the directory in which trialnet was started.
        directory: String = required,
        /// Path of the scenario file in the project. The checkout is the nearest directory above the current one that
        /// has this file, or else its directory.
        file: String = required,
    }

    /// Settings for the observer, which polls the nodes.
    Observe "`observe`" {
        /// Where the observer runs: "host" in the trialnet process, or "cluster" in a pod next to the nodes. Default:
        /// "cluster" for more than 20 nodes on Kubernetes if the scenario allows it, and otherwise "host".
        from: ObserveFrom,
    }

    /// Timeouts for starting the network, running the steps and letting nodes catch up.
    Timeouts "`timeouts`" {
        /// Timeout from starting the first process until every node responds and the first block exists. The setup
        /// gets as long, and on Kubernetes so does each stage of it. Default: 2m, plus the chain's `genesis_delay`,
        /// plus 3s for each MiB of `genesis.from`, up to 1h.
        start: Ms,
        /// Timeout from the time the network is ready until the last step finishes. Default: 10m, plus the same
        /// time for `genesis.from`.
        run: Ms,
        /// Timeout for a started node to catch up, and for all nodes to recover after the last step. Default: 30s,
        /// or 12 epochs with proof of stake.
        settle: Ms,
        /// Time that a node has between SIGTERM and SIGKILL, up to 1h. Default: until it has made no progress for 30s,
        /// up to 5m; or 10s at the end of a run that keeps no data.
        stop: Ms,
    }

    /// Invariants that are checked throughout the run.
    Invariants "`invariants`" {
        /// Longest time that the chain may produce no block while the active faults leave it a quorum.
        max_stall: Ms,
        /// Maximum number of blocks that a node without an active fault may be behind the height that a quorum has
        /// reached.
        max_lag: u64,
        /// Longest time that a chain with a finalized height may finalize no block while a quorum is online. Default:
        /// 12 epochs with proof of stake, twice `max_stall` with BFT or Raft, and otherwise 128 blocks more than
        /// `max_stall` and the finality depth.
        max_finality_stall: Ms,
        /// Invariants that are not checked. The run's result lists the disabled invariants.
        disabled: Vec<At<Invariant>>,
        /// If true, nodes, services and commands get `ANTITHESIS_SDK_LOCAL_OUTPUT`, and the assertions that they write
        /// to that path must hold. Default: false.
        assertions: bool,
        /// If true, the steps continue after an invariant has failed. By default, a run ends at once, and a
        /// session continues.
        r#continue: bool,
    }

    /// The expected result of a scenario that is meant to fail.
    Outcome "`outcome`" {
        /// The verdict with which the run must end.
        verdict: Verdict = required,
        /// The values of `[matrix]` keys or of `params.NAME` for which this outcome applies. Of several `[[outcome]]`
        /// tables, the first that applies is used. If none applies, the run must pass.
        when: Config,
        /// Code of a finding (a problem detected during the run) that the run must report.
        code: String,
        /// The node that the finding in `code` must refer to, or "any". Without this key and `message_contains`, the
        /// finding must follow a step that has acted on its node.
        node: String,
        /// Text that must appear in the observed value that the finding in `code` reports.
        message_contains: String,
        /// If true, the finding that `code` names must be the run's only finding, and every step that has no finding
        /// must succeed, unless an invariant ends the run first. `liveness/fatal-error` does not count as a finding.
        only: bool,
        /// Codes of additional findings that are tolerated on the node that the expected finding (`code`) refers to.
        /// Setting this key implies `only = true`.
        allowed_codes: Vec<At<String>>,
    }
}

keywords!(
    impl Provider,
    PullPolicy,
    Isolation,
    NodePorts,
    PatchKind,
    LinkFaults,
    ObserveFrom,
    Invariant,
    Verdict
);
