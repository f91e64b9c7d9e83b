//! The codes of infrastructure errors.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Code;

/// Defines [`InfraCode`] and its table from entries of the form `Variant = "code", "title";`.
macro_rules! infra_codes {
    ($($name:ident = $code:literal, $title:literal;)*) => {
        /// The kind of an [`InfraError`](crate::error::InfraError). Serialized as its code, such as `infra/io`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum InfraCode {
            $(#[doc = $title] #[serde(rename = $code)] $name,)*
        }

        /// The code and title of each [`InfraCode`], in the order of its variants.
        pub(super) const CODES: &[Code] = &[$(($code, $title),)*];
    };
}

impl InfraCode {
    /// Returns the code that users see, such as `infra/io`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        CODES[self as usize].0
    }

    /// Returns whether something other than trialnet has deleted or evicted a pod, or the run's namespace.
    #[must_use]
    pub const fn is_deletion(self) -> bool {
        matches!(self, Self::PodDeleted | Self::PodEvicted | Self::NamespaceGone)
    }

    /// Returns whether a step gets this error for a mistake in its own text, such as a misspelled program or field. The
    /// nodes and trialnet's control of them are then intact.
    #[must_use]
    pub const fn is_mistake_in_step(self) -> bool {
        matches!(
            self,
            Self::Command | Self::InvalidRequest | Self::InvalidTx | Self::Render
        )
    }

    /// Returns whether trialnet has lost control of the nodes, so that liveness can no longer be judged.
    #[must_use]
    pub const fn loses_control(self) -> bool {
        matches!(
            self,
            Self::DiskLost | Self::SupervisorExited | Self::LeaseLost | Self::ContainerKilled
        )
    }
}

impl fmt::Display for InfraCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

infra_codes! {
    BinaryNotFound = "infra/binary-not-found", "a binary was not found";
    Download = "infra/download", "a binary could not be downloaded";
    Checksum = "infra/checksum", "a download does not have the expected checksum";
    SupervisorExited = "infra/supervisor-exited", "the local supervisor died";
    DiskLost = "infra/disk-lost", "the FUSE file system of a node has stopped";
    StartTimeout = "infra/start-timeout", "the network was not ready in time";
    ExitAtStart = "infra/exit-at-start", "a process exited during startup";
    SavedState = "infra/saved-state", "the nodes' data could not be saved, read or converted";
    StopTimeout = "infra/stop-timeout", "a node was killed before it had shut down";
    ServiceNotReady = "infra/service-not-ready", "a service did not become ready";
    ServiceExited = "infra/service-exited", "a service exited";
    FaultNoEffect = "infra/fault-no-effect", "a fault did not have the requested effect";
    RevertFailed = "infra/revert-failed", "a fault could not be reverted";
    FaultExceededScope = "infra/fault-exceeded-scope", "a fault exceeded its scope";
    LeaseLost = "infra/lease-lost", "the fault lease expired";
    StressEnded = "infra/stress-ended", "a stressor exited early";
    Address = "infra/address", "no free addresses";
    Exposed = "infra/exposed", "local nodes would be reachable from other hosts";
    Io = "infra/io", "a file or directory could not be read or written";
    Command = "infra/command", "a command could not be started";
    CommandLost = "infra/command-lost", "the result of a command was lost";
    JobFailed = "infra/job-failed", "a setup job failed";
    AttachPods = "infra/attach-pods", "the attached pods do not match the scenario";
    Helm = "infra/helm", "Helm could not install or upgrade a release";
    ClusterLink = "infra/cluster-link", "the nodes of one cluster cannot reach those of another";
    PodsUnreachable = "infra/pods-unreachable", "the pods of two nodes cannot connect to each other";
    NotIsolated = "infra/not-isolated", "the cluster does not enforce the run's NetworkPolicy";
    AttachPowers = "infra/attach-powers", "the voting powers of the attached nodes differ from the scenario";
    Jailed = "infra/jailed", "the chain jailed a validator unexpectedly";
    Rpc = "infra/rpc", "a request to a node failed";
    InvalidTx = "infra/invalid-tx", "trialnet could not build a valid transaction";
    FaultFailed = "infra/fault-failed", "a fault could not be injected or verified";
    KeyNotMoved = "infra/key-not-moved", "a validator's key could not be moved to another node";
    RepeatLate = "infra/repeat-late", "a fault's next repetition was due before the previous one ended";
    StartFailed = "infra/start-failed", "a step could not start or reach a node or service";
    SupervisorSetup = "infra/supervisor-setup", "the local supervisor could not be started";
    Home = "infra/home", "a node's home directory could not be written or removed";
    JobTimeout = "infra/job-timeout", "a setup job timed out";
    NoAddresses = "infra/no-addresses", "all loopback address ranges are in use";
    NodeDown = "infra/node-down", "a node that an action needs is not running";
    NodeRunning = "infra/node-running", "a node that was to be started is already running";
    Unsupported = "infra/unsupported", "the backend does not support a step";
    RunDirectory = "infra/run-directory", "the run directory is unusable or could not be fully written";
    TooManyNodes = "infra/too-many-nodes", "the network has more nodes than one loopback address range holds";
    TornDown = "infra/torn-down", "a request was made during the teardown";
    Internal = "infra/internal", "a bug in trialnet";
    PortForward = "infra/port-forward", "trialnet lost its connection to a node";
    ObserverLost = "infra/observer-lost", "the in-cluster observer's records are unavailable";
    Image = "infra/image", "a component's image is not available in the cluster";
    CrashLoop = "infra/crash-loop", "a container is in a crash loop";
    ContainerKilled = "infra/container-killed", "the kubelet killed a container after a failed probe or hook";
    Container = "infra/container", "a container cannot be created";
    Unschedulable = "infra/unschedulable", "a pod cannot be scheduled";
    DiskFull = "infra/disk-full", "a file system ran out of space or inodes";
    OutOfFileDescriptors = "infra/out-of-file-descriptors", "trialnet or the host reached its limit of open files";
    OutOfMemory = "infra/out-of-memory", "a node ran out of memory";
    Evicted = "infra/evicted", "the kubelet evicted a pod";
    PodEvicted = "infra/pod-evicted", "a pod was evicted externally";
    PodDeleted = "infra/pod-deleted", "a pod was deleted externally";
    Volume = "infra/volume", "a pod's volume cannot be provisioned or mounted";
    PodRefused = "infra/pod-refused", "the cluster rejected a pod";
    OtherChain = "infra/other-chain", "a node belongs to another chain";
    NodeState = "infra/node-state", "a node was not in the state that an action needs";
    SupervisorProtocol = "infra/supervisor-protocol",
        "trialnet and a supervisor do not understand each other's messages";
    SupervisorTimeout = "infra/supervisor-timeout", "a supervisor does not respond";
    SupervisorRefused = "infra/supervisor-refused", "a supervisor rejected the token";
    AgentRefused = "infra/agent-refused", "a node agent rejected the run's token";
    AgentFailed = "infra/agent-failed", "a node agent could not apply a fault";
    AgentUnsupported = "infra/agent-unsupported", "a cluster node does not support a fault";
    AgentTimeout = "infra/agent-timeout", "a node agent is not running or does not respond";
    Prober = "infra/prober", "the probe process failed";
    ObjectTooLarge = "infra/object-too-large", "a setup job or a command line does not fit into one Kubernetes object";
    VolumeTooSmall = "infra/volume-too-small", "a node's files do not fit into its volume";
    Render = "infra/render", "the nodes' files could not be generated";
    ConfigKey = "infra/config-key", "a binary does not have a key of `config`";
    ClusterForbidden = "infra/cluster-forbidden", "the cluster denied a request";
    Quota = "infra/quota", "a cluster quota is too small";
    ObjectRefused = "infra/object-refused", "an object may not be created";
    NamespaceGone = "infra/namespace-gone", "the run's namespace or lease was deleted externally";
    ObjectInvalid = "infra/object-invalid", "the cluster rejected an object as invalid";
    ObjectMissing = "infra/object-missing", "an object no longer exists, or the cluster does not support its kind";
    ObjectConflict = "infra/object-conflict", "an object was modified concurrently";
    EvictionRefused = "infra/eviction-refused", "a disruption budget blocked a pod eviction";
    ClusterBusy = "infra/cluster-busy", "the API server is reachable but cannot serve requests";
    ClusterUnreachable = "infra/cluster-unreachable", "the API server does not respond";
    ClusterConfig = "infra/cluster-config", "the cluster for the run cannot be determined";
    ClusterRemote = "infra/cluster-remote", "the cluster is not verified to be local";
    ClusterVersion = "infra/cluster-version", "the cluster's Kubernetes version is too old";
    ClusterCreate = "infra/cluster-create", "a kind cluster could not be created or deleted";
    ImageBinary = "infra/image-binary", "an image cannot be built from a binary";
    AgentBinary = "infra/agent-binary", "there is no agent for the cluster's architecture";
    ImageName = "infra/image-name", "an image has no name that the cluster could pull";
    ImageLoad = "infra/image-load", "an image could not be loaded into the cluster";
    PullSecret = "infra/pull-secret", "a Secret with registry credentials cannot be copied";
    KubeNodesInsufficient = "infra/kube-nodes-insufficient", "the cluster has too few schedulable nodes";
    KubeNodeMissing = "infra/kube-node-missing", "a node's pod is not scheduled on a cluster node";
    KubeNodeShared = "infra/kube-node-shared",
        "the target cluster node also hosts a chain node that the fault does not target";
    KubeNodeDocker = "infra/kube-node-docker", "a cluster node cannot be stopped, paused or restarted";
    KubeNodeState = "infra/kube-node-state",
        "a cluster node is already unschedulable, or is not in the state that a fault requires";
    ApiOutageNoEffect = "infra/api-outage-no-effect", "the API server responds during an injected outage";
    NotReplaced = "infra/not-replaced", "a node's pod was not replaced by one of the new version";
    RunNotFound = "infra/run-not-found", "no matching network is running";
    RunAmbiguous = "infra/run-ambiguous", "several runs match";
    RunEnded = "infra/run-ended", "the run accepts no more steps";
    InvalidRequest = "infra/invalid-request", "a request to a run is invalid";
    Control = "infra/control", "the control API of a run cannot be reached";
}
