//! The codes of infrastructure errors.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Code;

/// Defines [`InfraCode`] and its table from entries of the form `Variant = "code", "title", "explanation";`.
macro_rules! infra_codes {
    ($($name:ident = $code:literal, $title:literal, $explanation:literal;)*) => {
        /// The kind of an [`InfraError`](crate::error::InfraError). Serialized as its code, such as `infra/io`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum InfraCode {
            $(#[doc = $title] #[serde(rename = $code)] $name,)*
        }

        /// The code, title and explanation of each [`InfraCode`], in the order of its variants.
        pub(super) const CODES: &[Code] = &[$(($code, $title, $explanation),)*];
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
    BinaryNotFound = "infra/binary-not-found", "a binary was not found",
        "The chain's binary was not found on PATH, at the given path, or in the version's image. A binary called \
         `NAME` stands in for `NAME-VERSION` only if it reports exactly that version. The finding says what was found, \
         and how to install the binary.";
    Download = "infra/download", "a binary could not be downloaded",
        "The request for a `url` failed, the transfer ended early, the cache is not writable, or the file cannot be \
         unpacked. It must be a binary, a `.gz` of one, a `.tar.gz` or a `.zip`, and no path or link in it may lead \
         outside. Trialnet uses the proxy in HTTPS_PROXY, HTTP_PROXY or ALL_PROXY, except for the hosts in NO_PROXY. \
         Nothing was cached.";
    Checksum = "infra/checksum", "a download does not have the expected checksum",
        "The file at `url` differs from the one that `sha256` describes, so trialnet has discarded it. The URL may \
         name another version or platform, or the file was truncated or replaced. `sha256` is the checksum of the \
         whole download, not of the binary in an archive.";
    SupervisorExited = "infra/supervisor-exited", "the local supervisor died",
        "The local supervisor is the helper process that owns all node processes, so they all terminate when it dies. \
         Look for an OOM kill or a stray signal.";
    DiskLost = "infra/disk-lost", "the FUSE file system of a node has stopped",
        "A node that gets disk faults reaches its home directory through a file system that a local disk server or \
         the node agent serves. That process has exited, so the node's file operations fail. Look for an OOM kill, a \
         stray signal, or a deleted pod of the node agent.";
    StartTimeout = "infra/start-timeout", "the network was not ready in time",
        "Within `timeouts.start`, the quorum did not commit a first block, or a node returned no valid response. The \
         finding states which, and quotes any invalid response. Check the node's log.";
    ExitAtStart = "infra/exit-at-start", "a process exited during startup",
        "The finding has the exit code and the log line that states the cause (or else the last lines). Usually the \
         binary rejects its configuration, or an address is already in use. Nodes get a clean environment: if the \
         binary needs a variable such as LD_LIBRARY_PATH, set it in `env` of the network, the version or the group. \
         A node that fails on the data of a saved state is reported as `liveness/exit` instead.";
    SavedState = "infra/saved-state", "the nodes' data could not be saved, read or converted",
        "The message has the cause. Saving and converting need free space of more than twice the size of a node's data \
         on its volume. An archive that cannot be read must be saved again, and one that a run starts from must not be \
         replaced meanwhile. The data of another network has other validators, so it needs `data.convert`.";
    StopTimeout = "infra/stop-timeout", "a node was killed before it had shut down",
        "After SIGTERM, a node has time while it changes its files, waits for its disk or computes. It is killed after \
         30 seconds without such progress, or after five minutes, and may then have lost data. If it needs longer, \
         set `timeouts.stop`.";
    ServiceNotReady = "infra/service-not-ready", "a service did not become ready",
        "A service did not pass its `ready` check within `timeouts.start`, or could not be started. The finding has \
         the result of the last check. The service's log is `logs/NAME.service.log` in the run directory.";
    ServiceExited = "infra/service-exited", "a service exited",
        "A service's process exited or was restarted although no fault targets it. The finding has the exit code and \
         the log line that states the cause. A service is not part of the chain, so this is not a failure of the \
         chain. For a command that is meant to end, use a `run` step. If the chain has halted too, the stall \
         determines the verdict.";
    FaultNoEffect = "infra/fault-no-effect", "a fault did not have the requested effect",
        "No independent probe confirmed the effect in time, or the effect vanished before the revert. An active fault \
         is probed every ten seconds, shortly before its revert, and after a finding. A link fault also has no effect \
         if the nodes bypass the link proxies by peer discovery, UDP or QUIC: turn those off, or set `link_faults = \
         \"packets\"` under [backend.kubernetes]. Results from the fault's window prove nothing.";
    RevertFailed = "infra/revert-failed", "a fault could not be reverted",
        "The injector reported the revert, but a probe still observed the effect. Later results prove nothing. The \
         teardown removes the nodes regardless.";
    FaultExceededScope = "infra/fault-exceeded-scope", "a fault exceeded its scope",
        "A process was terminated although no step targets it, or a probe found links that were cut or slowed outside \
         the fault's scope, or slowed more than requested. Results from the fault's window prove nothing. The finding \
         names the node with the most affected links.";
    LeaseLost = "infra/lease-lost", "the fault lease expired",
        "Faults stay active only while trialnet keeps renewing a lease. A renewal was late, so the component that \
         applies the faults reverted them automatically, as designed.";
    StressEnded = "infra/stress-ended", "a stressor exited early",
        "The process that consumed CPU or memory for a `stress` fault exited before the revert. The container may \
         have too little memory for both the stressor and the node (`memory_limit`), or the stressor was killed \
         externally. Results from the fault's window prove nothing.";
    Address = "infra/address", "no free addresses",
        "The addresses or ports that the nodes need are in use. `trialnet ps` lists active runs, and `trialnet gc` \
         removes leftover ones. If another program has a port of `publish`, stop it or publish another port.";
    Exposed = "infra/exposed", "local nodes would be reachable from other hosts",
        "The services of CITA-Cloud listen on all addresses, and do not authenticate clients. The local backend starts \
         them only where all addresses are loopback addresses. On Linux, run \
         `unshare -rn sh -c 'ip link set lo up && trialnet run FILE'`. Or use `--backend kubernetes`.";
    Io = "infra/io", "a file or directory could not be read or written",
        "The finding has the path and the operating system's error.";
    Command = "infra/command", "a command could not be started",
        "The program of a setup job, a `run` step or a query does not exist or is not executable. Commands run without \
         a shell, and an image that trialnet builds contains only the chain's binary.";
    CommandLost = "infra/command-lost", "the result of a command was lost",
        "The command has started, and may have changed the network. Then the connection to its container broke, or one \
         of its processes did not exit after SIGKILL. Run the scenario again.";
    JobFailed = "infra/job-failed", "a setup job failed",
        "A chain command that runs before the nodes start failed. The finding has the command and the cause. The \
         output of all the job's commands is in `logs/job.NAME.out` in the run directory.";
    AttachPods = "infra/attach-pods", "the attached pods do not match the scenario",
        "With `attach`, each pod that the selector matches becomes one node of the scenario, in the natural order of \
         the pod names. The finding lists the matching pods; terminating and terminated pods do not count. Trialnet \
         also refuses to remove a pod that no controller would recreate, or whose data would be lost without the \
         scenario declaring it. The selector of a group with `deploy` must match its number of pods too.";
    Helm = "infra/helm", "Helm could not install or upgrade a release",
        "Trialnet runs `helm upgrade --install` for a group with `deploy.chart`, and for a `patch` of its release. \
         Helm 3.13 or later must be on PATH. The finding has Helm's error. Helm may take `timeouts.start`, or a \
         step's `within`. Trialnet skips a chart's CRDs; install them before the run.";
    ClusterLink = "infra/cluster-link", "the nodes of one cluster cannot reach those of another",
        "A node dials a peer in another cluster at a NodePort of one of that cluster's nodes: at its external IP \
         address, or else at its internal one. The pods must be able to reach that address, and a firewall must \
         allow the ports 30000 to 32767. A monitor pod in each cluster tests this throughout the run.";
    PodsUnreachable = "infra/pods-unreachable", "the pods of two nodes cannot connect to each other",
        "Before the network starts, each node's pod resolves the names of its peers and connects to their pods. This \
         kept failing, usually because of a NetworkPolicy that denies all traffic. Trialnet's own policy allows the \
         run's pods to reach each other, unless `isolation` is \"none\". If the cluster's DNS is not in kube-system, \
         add its namespace or address range to `allow_egress`.";
    NotIsolated = "infra/not-isolated", "the cluster does not enforce the run's NetworkPolicy",
        "On a cluster that is not local, two pods test a policy before any node starts. One reached a port of the \
         other that the policy denies, so other workloads could reach the nodes, and the nodes could reach anything. \
         Either the network plugin ignores policies, or a policy of the namespace allows all traffic. To run without \
         isolation, set `isolation = \"none\"`.";
    AttachPowers = "infra/attach-powers", "the voting powers of the attached nodes differ from the scenario",
        "With `attach`, or if deployed pods make their own genesis, trialnet does not know which pod holds which key. \
         So the quorum analysis relies on each group's `power`. Set the groups' powers in the proportions that the \
         finding shows, and include every validator in the scenario.";
    Jailed = "infra/jailed", "the chain jailed a validator unexpectedly",
        "A Cosmos SDK chain removes the voting power of a validator that signs too few blocks. The quorum analysis \
         assumed that power, so it no longer shows whether the chain had to make progress. Declare the jailing with \
         `validators = { jailed = [\"…\"] }` after the fault, or make `signed_blocks_window` longer than the fault. Declare \
         a jailing for a double sign with `expect.evidence`.";
    Rpc = "infra/rpc", "a request to a node failed",
        "A step's request got no valid response, although the node responds to other requests. If the node of a `tx` \
         step does not respond at all and no fault explains it, the unresponsive node is reported instead of this \
         error. An `expect.rpc` or `expect.metric` step also reports a response that is too large for trialnet. If \
         the node's TLS certificate cannot be verified, set `ca` and `server_name` in the request's `tls` table. A \
         `tx` that times out while its node still reports its height is `expect/tx-refused` instead, unless `send_tx` \
         waits for the commit, or is not a single request to the port of the height query.";
    InvalidTx = "infra/invalid-tx", "trialnet could not build a valid transaction",
        "The chain's binary cannot encode the `message` of a `tx` step, or a node rejected a transaction because of its \
         fee, gas limit, sequence number, signature or encoding. An upgrade proposal or a vote that the chain refuses \
         counts too. The finding has the reason. On a Cosmos SDK chain, correct the message, fund its sender, or set \
         `gas_price`, `denom` or `bech32_prefix` in `[network.config]`.";
    FaultFailed = "infra/fault-failed", "a fault could not be injected or verified",
        "The step fails at that point. The finding has the last result of the injector or the probe.";
    KeyNotMoved = "infra/key-not-moved", "a validator's key could not be moved to another node",
        "The key's signing state must move to the new node with it, and no node may sign with the key in the \
         meantime. If trialnet cannot ensure that, it does not start the new node.";
    RepeatLate = "infra/repeat-late", "a fault's next repetition was due before the previous one ended",
        "With `every` and `times`, a fault is injected at fixed times and may be at most five seconds late \
         (`timeouts.start` if the target must start again). If a node takes longer to recover, increase `every`.";
    StartFailed = "infra/start-failed", "a step could not start or reach a node or service",
        "Check the node's log in the run directory. A node that runs but never responds is `liveness/not-recovered`.";
    SupervisorSetup = "infra/supervisor-setup", "the local supervisor could not be started",
        "The finding has the operating system's error. `trialnet doctor` checks the local supervisor's requirements.";
    Home = "infra/home", "a node's home directory could not be written or removed",
        "The finding has the operating system's error, usually missing permissions or a full disk. Or it names a \
         symbolic link that leads out of the home, which trialnet never follows.";
    JobTimeout = "infra/job-timeout", "a setup job timed out",
        "A chain command that runs before the nodes start did not finish. The finding has its output. Raise \
         `timeouts.start`, or the job's own `timeout` if the chain definition sets one.";
    NoAddresses = "infra/no-addresses", "all loopback address ranges are in use",
        "Too many runs are active on this host, or dead runs were left behind. `trialnet ps` lists them, and \
         `trialnet gc` removes the leftovers.";
    NodeDown = "infra/node-down", "a node that an action needs is not running",
        "The node exited earlier, either unexpectedly or because of another fault.";
    NodeRunning = "infra/node-running", "a node that was to be started is already running",
        "Only a node that is down can be started.";
    Unsupported = "infra/unsupported", "the backend does not support a step",
        "Validation normally rejects unsupported steps before the run. Check which operation the finding names.";
    RunDirectory = "infra/run-directory", "the run directory is unusable or could not be fully written",
        "The finding has the operating system's error, usually missing permissions or a full disk. A run without \
         complete records cannot be verified, so it does not pass; findings about the chain remain valid. If \
         necessary, choose another --dir.";
    TooManyNodes = "infra/too-many-nodes", "the network has more nodes than one loopback address range holds",
        "The local backend runs up to 254 nodes.";
    TornDown = "infra/torn-down", "a request was made during the teardown",
        "The run ended early while a request was pending. The first finding shows why it ended.";
    Internal = "infra/internal", "a bug in trialnet",
        "A trialnet component failed; the network was still removed. Please report the bug and include the run \
         directory.";
    PortForward = "infra/port-forward", "trialnet lost its connection to a node",
        "The port-forward to the node is down; the node itself may be healthy. The API server or the pod's cluster \
         node did not respond for `timeouts.settle`, and at least 30 seconds. The finding has the port-forward's \
         last error.";
    ObserverLost = "infra/observer-lost", "the in-cluster observer's records are unavailable",
        "With `observe.from = \"cluster\"`, a pod observes the nodes and trialnet fetches its records. That pod was \
         unreachable for a minute, or it was replaced and its records were lost. Findings up to that point remain \
         valid.";
    Image = "infra/image", "a component's image is not available in the cluster",
        "The image could not be pulled, or it is missing on the cluster node and pulling is disabled. The finding has \
         the image and the kubelet's message. Check the name in `[versions]`, the pull secrets, and whether the image \
         was loaded. A pull that fails for another reason than a missing image or denied access is tried three times.";
    CrashLoop = "infra/crash-loop", "a container is in a crash loop",
        "No step caused the exits. The finding has the exit code and the last log lines; the full log is in the run \
         directory.";
    ContainerKilled = "infra/container-killed", "the kubelet killed a container after a failed probe or hook",
        "The finding quotes the result of the liveness probe, the startup probe or the postStart hook. Check its \
         path, its port and its thresholds. If the scenario expects such restarts, disable the invariant `restarts`.";
    Container = "infra/container", "a container cannot be created",
        "The finding has the kubelet's message. Typical causes are a missing Secret or ConfigMap, a binary that is \
         not in the image, or a user that is not permitted.";
    Unschedulable = "infra/unschedulable", "a pod cannot be scheduled",
        "The finding has the scheduler's message. Request fewer nodes or resources, or use a larger cluster. \
         `trialnet doctor` shows the available capacity.";
    DiskFull = "infra/disk-full", "a file system ran out of space or inodes",
        "The file system of the run directory or of a node's data is full, and no `disk_fill` step filled it. Missed \
         deadlines, exits and failed commands from then on are not attributed to the chain. Free some space, or \
         choose another --dir; on Kubernetes, raise `storage`.";
    OutOfFileDescriptors = "infra/out-of-file-descriptors", "trialnet or the host reached its limit of open files",
        "Missed deadlines, exits and failed commands from then on are not attributed to the chain. Raise the limit \
         with `ulimit -n`. A node that fails at its own limit is a failure of the chain.";
    OutOfMemory = "infra/out-of-memory", "a node ran out of memory",
        "The host has no more memory, or a container reached its `memory_limit` while a fault such as `stress` used \
         a part of it. Run fewer nodes, reduce the fault's `memory`, or raise `memory_limit` in the group's \
         `resources`. A node that reaches its `memory_limit` by itself is a failure of the chain: `liveness/exit`.";
    Evicted = "infra/evicted", "the kubelet evicted a pod",
        "A cluster node ran out of disk space or memory, or rejected the pod. The finding has the kubelet's message.";
    PodEvicted = "infra/pod-evicted", "a pod was evicted externally",
        "A drain, an autoscaler or a preemption removed a pod of the run, and no step requested it. The finding has \
         the cluster's reason. Run again on cluster nodes that are not being drained.";
    PodDeleted = "infra/pod-deleted", "a pod was deleted externally",
        "A person or a controller deleted a pod of the run, and no step requested it. Later failures are not \
         attributed to the chain. The API server's audit log shows who deleted it. If a step's change makes a \
         controller replace pods, declare that with `rollout`. If an operator may replace attached pods at any time, \
         disable the `restarts` invariant.";
    Volume = "infra/volume", "a pod's volume cannot be provisioned or mounted",
        "The finding has the cluster's message. Typical causes are a missing storage class, insufficient space, or a \
         disk that is attached to another cluster node.";
    PodRefused = "infra/pod-refused", "the cluster rejected a pod",
        "Pod Security or another admission controller does not allow the pod. The finding has the controller's \
         message.";
    OtherChain = "infra/other-chain", "a node belongs to another chain",
        "The node reports a different chain ID from the first observed node. Its genesis differs, or an unrelated \
         node is listening on its address. A deployed pod that ignores the genesis which its templates have received \
         from trialnet is reported too.";
    NodeState = "infra/node-state", "a node was not in the state that an action needs",
        "For example, a step tried to start a node that is already running.";
    SupervisorProtocol = "infra/supervisor-protocol",
        "trialnet and a supervisor do not understand each other's messages",
        "The supervisor (the helper process that runs the nodes' processes) is from another version of trialnet: the \
         binary was replaced during the run, or the pods run another version. Run the scenario again.";
    SupervisorTimeout = "infra/supervisor-timeout", "a supervisor does not respond",
        "On Kubernetes, the connection to the supervisor's pod is broken, the pod is gone, or its cluster node is \
         overloaded; the finding has the failed operation and the pod's status. On the local backend, the host may be \
         overloaded, or a signal paused the local supervisor.";
    SupervisorRefused = "infra/supervisor-refused", "a supervisor rejected the token",
        "The control port of a pod accepts only the run that created the pod. Another process may have replaced the \
         pod or its configuration.";
    AgentRefused = "infra/agent-refused", "a node agent rejected the run's token",
        "Node agents (trialnet's privileged DaemonSet) act only on the pods of the namespace whose key has signed the \
         run's token. The installed agents are from another version of trialnet, or their keys were replaced during \
         the run; an administrator updates them with `trialnet render --agents`. If the token has expired or is not \
         valid yet, the clocks of the host and the cluster node differ by more than 55 minutes; synchronize them.";
    AgentFailed = "infra/agent-failed", "a node agent could not apply a fault",
        "The cluster node's kernel rejected the rules, or the agent could not enter the pod's network namespace. The \
         finding has the kernel's error, and the log of the agent's pod has the request.";
    AgentUnsupported = "infra/agent-unsupported", "a cluster node does not support a fault",
        "The node agent checks for support when it starts. Dropping packets requires nf_tables with set timeouts and \
         random numbers, and pausing processes in attached pods requires ptrace. In networks that trialnet creates, \
         `delay`, `partition`, `isolate` and `pause` need no support from the cluster node.";
    AgentTimeout = "infra/agent-timeout", "a node agent is not running or does not respond",
        "Faults that drop packets, and all faults on attached pods except pod removal, need a privileged trialnet pod \
         on each cluster node that hosts a pod of the run. The finding has that pod's status. \
         The agent's packet rules expire in the kernel unless it renews them. This code is also \
         reported if neither a node nor its supervisor responds for a minute.";
    Prober = "infra/prober", "the probe process failed",
        "To verify faults, trialnet starts a probe process in the node's container. That process could not be started \
         or exited early. Look for an OOM kill or a process limit.";
    ObjectTooLarge = "infra/object-too-large", "a setup job or a command line does not fit into one Kubernetes object",
        "A setup job and its input files are delivered in a Secret, and a node's command lines in a ConfigMap. \
         Kubernetes limits each to 1 MiB. Put large inputs in the image. The files of a node have no such limit.";
    VolumeTooSmall = "infra/volume-too-small", "a node's files do not fit into its volume",
        "Trialnet uploads large files, such as an exported genesis, to the volume of each node. They may take at most \
         half of it, because the node's database needs the rest. Raise `storage` in [backend.kubernetes].";
    Render = "infra/render", "the nodes' files could not be generated",
        "The finding has the chain adapter's error.";
    ConfigKey = "infra/config-key", "a binary does not have a key of `config`",
        "Before the nodes start, trialnet compares the scenario's keys with the files that the binary's own `init` \
         writes. Correct the key or its value. If only some versions have the key, set it in the `config` of their \
         group or upgrade. If the binary reads a key of `config.toml` that `init` does not write, prefix it with `core.`.";
    ClusterForbidden = "infra/cluster-forbidden", "the cluster denied a request",
        "An RBAC permission is missing (the finding names the verb and resource), or the credentials were rejected. \
         `trialnet rbac` prints the permissions that a run needs.";
    Quota = "infra/quota", "a cluster quota is too small",
        "A ResourceQuota rejected an object or has no capacity for a pod. Lower the group's `resources`, or raise the \
         quota that the finding names.";
    ObjectRefused = "infra/object-refused", "an object may not be created",
        "An admission rule (a policy, a LimitRange, Pod Security) rejected the object, and the finding includes its \
         message. Or the object is cluster-scoped: trialnet creates those only for a Helm chart on a local cluster, \
         and only if they affect nothing outside the run.";
    NamespaceGone = "infra/namespace-gone", "the run's namespace or lease was deleted externally",
        "The namespace or the Job that is the run's lease was deleted manually, or the lease expired because the host \
         was suspended or could not reach the cluster. `TRIALNET_EXPIRY` sets the lease's duration in seconds.";
    ObjectInvalid = "infra/object-invalid", "the cluster rejected an object as invalid",
        "The API server rejects a field's value, or its version does not support the field. `trialnet render` shows \
         the objects.";
    ObjectMissing = "infra/object-missing", "an object no longer exists, or the cluster does not support its kind",
        "The object was deleted externally, or the API server is too old. For a step with `service`, the namespace \
         has no such Service, or the Service has no port for the request.";
    ObjectConflict = "infra/object-conflict", "an object was modified concurrently",
        "Each of trialnet's updates conflicted with another. A controller is probably modifying the same object.";
    EvictionRefused = "infra/eviction-refused", "a disruption budget blocked a pod eviction",
        "So many nodes are already down that the chain would lose its quorum, so the API server returned 429. Take \
         fewer nodes down at a time, or set `expect_blocked = true` if the scenario is meant to test this.";
    ClusterBusy = "infra/cluster-busy", "the API server is reachable but cannot serve requests",
        "A request failed for all of `timeouts.start`; the finding includes the server's message. Typical causes are \
         overload, an unavailable etcd or a failing webhook.";
    ClusterUnreachable = "infra/cluster-unreachable", "the API server does not respond",
        "The cluster is down, the kubeconfig has an outdated address, or there is no network connection. The finding \
         includes the connection error. If the API server is only slow, raise `timeouts.start`.";
    ClusterConfig = "infra/cluster-config", "the cluster for the run cannot be determined",
        "There is no kubeconfig, the context does not exist, or the settings conflict. Select a context with \
         --context, or let trialnet create a kind cluster with --create.";
    ClusterRemote = "infra/cluster-remote", "the cluster is not verified to be local",
        "Trialnet creates and deletes namespaces and kills pods. It does so without confirmation only in a running \
         cluster of kind, k3d, minikube, Docker Desktop or Rancher Desktop that it has verified to be on this host. A \
         context name or a loopback address is no proof: it may be a tunnel. Start the cluster if it is stopped, or \
         name it with --context and --allow-remote on the command line.";
    ClusterVersion = "infra/cluster-version", "the cluster's Kubernetes version is too old",
        "Trialnet needs Kubernetes 1.30 or later, and has created nothing in this cluster. Upgrade the cluster, select \
         another one with --context, or let trialnet create a kind cluster with --create. `trialnet gc` also works on \
         older versions.";
    ClusterCreate = "infra/cluster-create", "a kind cluster could not be created or deleted",
        "The finding includes kind's output. `trialnet gc` removes any leftovers.";
    ImageBinary = "infra/image-binary", "an image cannot be built from a binary",
        "The file is a script, is built for another platform, or needs a missing library. Link it statically, or set \
         an `image` that the cluster can pull.";
    AgentBinary = "infra/agent-binary", "there is no agent for the cluster's architecture",
        "Every container runs trialnet's agent, which must be a Linux binary for the architecture of the cluster \
         nodes. On macOS, or for another architecture, trialnet cannot use its own executable. Build the static agents \
         with `cargo xtask agent` and put them beside the executable, or set `agent_image` in [backend.kubernetes].";
    ImageName = "infra/image-name", "an image has no name that the cluster could pull",
        "Images can be loaded only into a cluster on this host; any other cluster has to pull them. `trialnet \
         image` writes the image of trialnet, or of a version's binary, to a file. Push it to a registry that the \
         cluster can reach, and set `agent_image` in [backend.kubernetes] or `image` in the version.";
    ImageLoad = "infra/image-load", "an image could not be loaded into the cluster",
        "The finding includes the output of the command that failed. Clusters that are not on this host have to pull \
         their images: set an `image`.";
    PullSecret = "infra/pull-secret", "a Secret with registry credentials cannot be copied",
        "`pull_secrets` in [backend.kubernetes] names Secrets as \"namespace/name\", or as \"name\" in the namespace \
         `default`. They must have the type kubernetes.io/dockerconfigjson, as created by `kubectl create secret \
         docker-registry`, and are copied into each run's namespace.";
    KubeNodesInsufficient = "infra/kube-nodes-insufficient", "the cluster has too few schedulable nodes",
        "Each target of a `drain`, `cordon` or `node_failure` fault needs a dedicated cluster node, and the remaining \
         nodes need one more. Target fewer nodes, or use a larger cluster (`kind create cluster` with workers).";
    KubeNodeMissing = "infra/kube-node-missing", "a node's pod is not scheduled on a cluster node",
        "Another fault deleted the pod, and its replacement is pending or being created. Wait for the node to recover \
         before targeting its cluster node.";
    KubeNodeShared = "infra/kube-node-shared",
        "the target cluster node also hosts a chain node that the fault does not target",
        "The fault would affect the other chain node too, which the quorum analysis does not account for. Trialnet \
         schedules the nodes apart, so a pod has been moved since.";
    KubeNodeDocker = "infra/kube-node-docker", "a cluster node cannot be stopped, paused or restarted",
        "Cluster node failures work only on kind, whose cluster nodes are containers on this host that the container \
         engine can kill, pause and restart. The finding includes its output. Control-plane nodes are never targeted.";
    KubeNodeState = "infra/kube-node-state",
        "a cluster node is already unschedulable, or is not in the state that a fault requires",
        "The cluster node was cordoned outside trialnet or targeted by another run before the fault, or the fault was \
         reverted externally while active. `kubectl get nodes --show-labels` shows which run has labelled it.";
    ApiOutageNoEffect = "infra/api-outage-no-effect", "the API server responds during an injected outage",
        "`api_outage` pauses the API server processes in the control-plane containers of a kind cluster. Either they \
         were resumed externally, or the address in the kubeconfig leads to a different server.";
    NotReplaced = "infra/not-replaced", "a node's pod was not replaced by one of the new version",
        "An upgrade updates the node's StatefulSet and waits for a running pod whose `controller-revision-hash` label \
         equals the StatefulSet's `updateRevision`. `kubectl -n NAMESPACE describe statefulset NODE` shows why there \
         is none.";
    RunNotFound = "infra/run-not-found", "no matching network is running",
        "`trialnet up FILE` starts a network, and `trialnet ps` lists the running ones. Select a run by its scenario \
         name or run ID. Without one, `trialnet down` ends only a network that was started in the current directory or \
         Git repository. Only the user who started a run can reach it, and only from the same host.";
    RunAmbiguous = "infra/run-ambiguous", "several runs match",
        "More than one run matches. Pass the run ID, which is shown in the message and by `trialnet ps`.";
    RunEnded = "infra/run-ended", "the run accepts no more steps",
        "The run has finished its steps, or a failed invariant or an infrastructure error has ended it. `trialnet \
         status` shows the findings of a held network, and `trialnet down` prints the verdict. To go on after a failed \
         invariant, set `continue = true` under [invariants].";
    InvalidRequest = "infra/invalid-request", "a request to a run is invalid",
        "The request is malformed, or names a node, component or fault that the run does not have. It has changed \
         nothing. `trialnet status` lists the nodes and the active faults.";
    Control = "infra/control", "the control API of a run cannot be reached",
        "Each run listens on a Unix socket in the run registry (TRIALNET_STATE_DIR), whose path must be shorter \
         than about 80 bytes. If the run's process was killed, its network is removed without a verdict. A detached \
         run writes its own errors to trialnet.log in the run directory.";
}
