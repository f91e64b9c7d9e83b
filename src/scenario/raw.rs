//! The unvalidated scenario file: tables of optional values with their source spans.
//!
//! These types, and those in [`crate::faults`], are the single definition of the language's keys. The parser, the key
//! lists in diagnostics and the JSON schema are generated from them. Parsing continues after an error: an invalid value
//! leaves its field empty and reports a problem, so the rest of the file is still checked. Serde is not used because it
//! stops at the first error.

mod expect;
mod matrix;
mod network;
mod read;
mod steps;
mod table;
mod value;

use trialnet_model::verdict::Verdict;
use trialnet_model::{Invariant, LinkFaults, Ms, ObserveFrom, Provider, PullPolicy};

pub(crate) use self::expect::*;
pub(crate) use self::matrix::{Case, Matrix, cases};
pub(crate) use self::network::*;
pub(crate) use self::read::*;
pub(crate) use self::steps::*;
pub(crate) use self::table::*;
pub(crate) use self::value::*;

/// A list of node selectors: `"validator-0"`, `"group:validator"`, `"role:full"`, `"all"` or `"@id"` (the targets of an
/// earlier fault). A leading `!` excludes the matching nodes.
pub(crate) type Selectors = Vec<At<String>>;

tables! {
    /// A trialnet scenario: a network, the steps to run against it, and the expected results.
    Scenario "the scenario" {
        /// Version of the scenario format. Must be 2.
        format: u64 = required,
        /// Name of the scenario: up to 40 lower-case letters, digits and dashes.
        name: String = required,
        /// The initial network.
        network: Network = required,
        /// The steps, run in order.
        steps: Vec<At<Step>> = required,
        /// One-sentence description of the scenario.
        description: String,
        /// Seed for all random choices. Default: a random seed, which is printed. `--seed` overrides it.
        seed: u64,
        /// Version definitions by name. Only needed for versions that the chain adapter does not know.
        versions: Named<Version>,
        /// Timeouts for starting the network, running the steps and letting nodes catch up.
        timeouts: Timeouts,
        /// Invariants that are checked throughout the run. Each has a safe default.
        invariants: Invariants,
        /// The result that a test runner expects from this scenario. `run` still reports the actual verdict.
        outcome: Outcome,
        /// Background transaction load, from the time the network is ready until the steps finish.
        load: SteadyLoad,
        /// A chaos schedule: faults injected at seeded random times, concurrently with the steps and within a fault
        /// budget.
        chaos: Chaos,
        /// Backend-specific settings. Other backends ignore them.
        backend: Backend,
        /// Settings for the observer, which polls the nodes.
        observe: Observe,
        /// Runs the scenario once for each combination of values. Takes lists for `seed` and for dotted keys of
        /// `network`, for example version = ["0.38.17", "0.38.26"] and "groups.validator.count" = [4, 7].
        matrix: Matrix,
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
        /// Name of the kind or minikube cluster.
        cluster: String,
        /// Node image for a kind cluster that trialnet creates.
        node_image: String,
        /// Storage class of the volumes. Default: the cluster's default class.
        storage_class: String,
        /// Size of each volume. Default: "1Gi", or "64Mi" with `persistence = "memory"`.
        storage: String,
        /// Image pull policy.
        pull_policy: PullPolicy,
        /// The image of trialnet's agent, which `trialnet image` builds. Required with the provider "existing".
        /// Default on kind and minikube: an image built from a binary on the host.
        agent_image: String,
        /// Image pull secrets, each as "namespace/name" or as a name in the `default` namespace. They are copied
        /// into the run's namespace.
        pull_secrets: Vec<At<String>>,
        /// Hard limits of the namespace's ResourceQuota, for example { "requests.cpu" = "2" }.
        quota: Named<String>,
        /// How `partition`, `isolate` and `delay` are injected. Default: "proxies".
        link_faults: LinkFaults,
    }

    /// Settings for the observer, which polls the nodes.
    Observe "`observe`" {
        /// Where the observer runs: "host" (default) in the trialnet process, or "cluster" in a pod next to the
        /// nodes.
        from: ObserveFrom,
    }

    /// Timeouts for starting the network, running the steps and letting nodes catch up.
    Timeouts "`timeouts`" {
        /// Timeout from starting the first process until every node responds and the first block exists. Default:
        /// 2m.
        start: Ms,
        /// Timeout from the time the network is ready until the last step finishes. Default: 10m.
        run: Ms,
        /// Timeout for a started node to catch up, and for the recovery check after the last step. Default: 30s.
        settle: Ms,
    }

    /// Invariants that are checked throughout the run.
    Invariants "`invariants`" {
        /// Longest time that the quorum height may stall while the active faults leave a quorum.
        max_stall: Ms,
        /// Maximum number of blocks that a node without an active fault may lag behind the quorum height.
        max_lag: u64,
        /// Invariants to disable. They are listed with the verdict.
        disabled: Vec<At<Invariant>>,
    }

    /// The result that a test runner expects from a scenario that is meant to fail.
    Outcome "`outcome`" {
        /// The expected verdict.
        verdict: Verdict = required,
        /// Code of a finding that must be reported.
        code: String,
        /// The node that the expected finding must refer to.
        node: String,
        /// Text that the expected finding's observed value must contain.
        message_contains: String,
        /// Allows no findings besides the expected one, and requires every step without a finding to succeed.
        only: bool,
        /// Codes of further findings that are allowed on the same node as the expected finding. Implies `only`.
        allowed_codes: Vec<At<String>>,
    }
}

keywords! {
    Provider {
        /// kind (Kubernetes in Docker). Images are loaded into the cluster nodes.
        "kind" => Self::Kind,
        /// minikube. Images are loaded with the `minikube` command.
        "minikube" => Self::Minikube,
        /// Any other cluster. Images are pulled from a registry.
        "existing" => Self::Existing,
    }

    PullPolicy {
        /// Always pulls the image.
        "always" => Self::Always,
        /// Pulls the image only if the cluster node does not have it.
        "if-not-present" => Self::IfNotPresent,
        /// Never pulls the image.
        "never" => Self::Never,
    }

    LinkFaults {
        /// TCP proxies inside the pods inject link faults. Needs no privileges, but the nodes must dial only the peer
        /// addresses that trialnet gives them.
        "proxies" => Self::Proxies,
        /// The privileged node agent applies link faults to all packets between two pods. Works with peer discovery,
        /// UDP and QUIC.
        "packets" => Self::Packets,
    }

    ObserveFrom {
        /// The observer runs in the trialnet process.
        "host" => Self::Host,
        /// The observer runs in a pod in the run's namespace. It queries the nodes directly, so it keeps working during
        /// an API server outage.
        "cluster" => Self::Cluster,
    }

    Invariant {
        /// All nodes have the same block hash at each height.
        "fork" => Self::Fork,
        /// All nodes have the same application state at each height.
        "app-state" => Self::AppState,
        /// The hash that a node reported for a height never changes.
        "hash-change" => Self::HashChange,
        /// A node's height never decreases.
        "height-regression" => Self::HeightRegression,
        /// The parent of block h+1 is block h.
        "parent-link" => Self::ParentLink,
        /// A partition side without a quorum makes no progress.
        "minority" => Self::Minority,
        /// The chain never stalls for longer than `max_stall`.
        "max-stall" => Self::MaxStall,
        /// No node lags by more than `max_lag` blocks.
        "max-lag" => Self::MaxLag,
        /// No node exits or restarts unless a step caused it.
        "restarts" => Self::Restarts,
        /// The block at every height is compared between at least two nodes.
        "coverage" => Self::Coverage,
    }

    Verdict {
        /// The chain violated a safety property.
        "safety-violated" => Self::SafetyViolated,
        /// The chain did not make progress when it should have.
        "liveness-failed" => Self::LivenessFailed,
        /// An expectation in the scenario was not met.
        "expectation-failed" => Self::ExpectationFailed,
        /// Something outside the chain failed.
        "infrastructure" => Self::Infrastructure,
        /// The run was interrupted.
        "interrupted" => Self::Interrupted,
        /// The run produced too little evidence for a verdict, and the cause is unknown.
        "inconclusive" => Self::Inconclusive,
        /// All checks were evaluated and passed.
        "passed" => Self::Passed,
    }
}
