//! Every code that a finding can carry, for `trialnet explain`.

/// The code, title and explanation of each finding.
pub const CODES: &[(&str, &str, &str)] = &[
    // Safety.
    (
        "safety/fork",
        "two nodes reported different blocks at the same height",
        "Each height is compared as soon as two nodes have reported it, including nodes that were killed later. The \
         finding names a node in the smaller group and shows both headers. On a BFT chain, a fork requires more than a \
         third of the voting power to be faulty, or a node that reports a block it did not commit. On Ethereum, a \
         height is compared once it has enough confirmations to count as final (half of the sealers plus one); newer \
         blocks may differ.",
    ),
    (
        "safety/app-state",
        "two nodes have different application states at the same height",
        "The same blocks produced different states: the application is not deterministic, a node runs a different \
         version of it, or a node's data is corrupted. The finding names a node in the smaller group.",
    ),
    (
        "safety/hash-change",
        "a node changed the hash that it reports for a height",
        "A committed block was replaced on this node, or the node misreports its blocks. On Ethereum, this is a \
         reorganization of blocks that count as final.",
    ),
    (
        "safety/height-regression",
        "a node's height decreased",
        "A node's height may be reset only if a step removed its data. Typical causes are lost writes, a restored \
         snapshot or a rollback. On Ethereum, the height may decrease by less than the finality depth.",
    ),
    (
        "safety/parent-link",
        "a block's parent hash does not match the previous block",
        "The parent hash in a node's header for height h+1 differs from the hash that the same node reported for \
         height h.",
    ),
    (
        "safety/minority-growth",
        "a side without a quorum committed blocks",
        "While a verified fault cut this side off from the rest, it exceeded the highest height at the time of the \
         cut by more than the blocks that may have been in flight. If the fault later turns out to be ineffective, \
         this counts as an infrastructure error.",
    ),
    (
        "safety/grew-without-quorum",
        "the chain grew although no side had a quorum",
        "Under the active, verified faults, no group of connected nodes held a quorum. The chain still exceeded the \
         highest height at the time of the cut by more than the blocks that may have been in flight.",
    ),
    (
        "safety/tx-lost",
        "a committed transaction was lost",
        "A node that reported the transaction as committed no longer has it, and no step removed the node's data.",
    ),
    // Liveness.
    (
        "liveness/stall",
        "the chain stalled",
        "According to the quorum analysis, the chain had to make progress under the faults that may have been active, \
         but the quorum height did not grow for longer than `max_stall`. Each change of the faults resets the timer, \
         except for upgrade batches that the chain must tolerate. A stall of more than three times `max_stall` fails \
         however often the faults change.",
    ),
    (
        "liveness/lag",
        "a node is too far behind",
        "The node was more than `max_lag` blocks behind the quorum height in three consecutive samples, and no \
         declared fault explains it.",
    ),
    (
        "liveness/unreachable",
        "a node is unreachable, or its responses are invalid",
        "For more than three seconds, the node's RPC endpoint refused or dropped connections, or returned invalid \
         responses. No declared fault explains it.",
    ),
    (
        "liveness/hang",
        "a node accepts requests but does not respond",
        "For more than three seconds, the node's RPC endpoint accepted connections but requests timed out. No \
         declared fault explains it.",
    ),
    (
        "liveness/invalid-response",
        "a node reports an impossible validator set",
        "For more than three seconds, the node reported a validator set that is empty or has no voting power, and no \
         declared fault explains it. Such a set could never commit a block, so the judge ignores it and keeps the \
         previous voting powers.",
    ),
    (
        "liveness/exit",
        "a process exited unexpectedly",
        "No step caused the exit. The finding has the exit code or signal, and the log line that states the cause (or \
         else the last lines). The full log is in the run directory.",
    ),
    (
        "liveness/restart",
        "a process restarted unexpectedly",
        "No step caused the restart. Look for an earlier exit, and check what supervises the process.",
    ),
    (
        "liveness/not-recovered",
        "a node did not catch up in time",
        "All faults are reverted after the last step. Within `timeouts.settle`, every node must pass the highest \
         height at that time and stay within `max_lag` for three samples. The targets of each chaos fault must do the \
         same within `recovery` of `[chaos]`. A node that exited unexpectedly is reported as `liveness/exit` instead.",
    ),
    // Upgrades.
    (
        "upgrade/exited",
        "an upgraded node exited",
        "The node was started with the new version on its existing data, and exited before passing its gate. The \
         finding has the exit status and the last log lines; the full log is in the run directory. Usually the new \
         version cannot read the old version's data, or rejects its configuration.",
    ),
    (
        "upgrade/unreachable",
        "an upgraded node does not respond",
        "The node was started with the new version and is running, but did not respond over RPC within \
         `timeouts.start`.",
    ),
    (
        "upgrade/version",
        "an upgraded node reports an unexpected version",
        "The version reported over RPC does not match the version's `reported_version` value or `expect_version`. \
         Either the wrong binary is running, or the binary carries the number of another release.",
    ),
    (
        "upgrade/genesis",
        "an upgraded node does not use its new genesis",
        "The upgrade changed the genesis, for example a hard fork's height, but over RPC the node reports a different \
         value or none. The binary kept the value stored in its data, or an argument overrides the file.",
    ),
    (
        "upgrade/halt",
        "a node did not halt at the upgrade height",
        "With `strategy = \"at-height\"`, each node is configured to exit cleanly (exit code 0) after a given block. \
         This node kept running, exited in another way, or passed that height. With a `plan`, the node must halt at \
         exactly that height while its process keeps running and its RPC endpoint responds.",
    ),
    (
        "upgrade/plan",
        "the upgrade proposal did not pass",
        "With `plan`, the step submits an upgrade proposal to the chain's governance and votes for it with every \
         validator. No node accepted the proposal or a vote, the proposal was rejected or not decided in time, or the \
         chain reached the upgrade height before it passed. In the last case, set a greater `height`.",
    ),
    (
        "upgrade/gate",
        "an upgraded node or the chain does not make progress",
        "The batch did not pass its gate in time. Its nodes must catch up and pass the highest height at the time \
         they first responded, and the quorum height must grow by `gate.blocks` within `gate.within`. If the finding \
         names a node, that node has not caught up; otherwise the chain did not grow.",
    ),
    (
        "upgrade/rollback-failed",
        "a node could not be rolled back to its previous version",
        "The upgrade failed, and so did the rollback: the old version did not start on the data written by the new \
         one, did not respond, reported the wrong version, or did not catch up. No further nodes are rolled back, \
         because stopping them could cost the network its quorum.",
    ),
    // Expectations.
    (
        "expect/not-blocked",
        "the disruption budget did not block an eviction",
        "The step sets `expect_blocked = true`, so the namespace's PodDisruptionBudget must block the eviction to \
         preserve the quorum. The API server evicted the pod anyway. Check the budget's `minAvailable` and how many \
         pods it counts as healthy.",
    ),
    (
        "expect/height",
        "the height is not as expected",
        "Without `nodes`, the quorum height is checked. With `nodes`, the height of each listed node is checked.",
    ),
    (
        "expect/progress",
        "the chain did not make the expected progress",
        "The quorum height did not grow by the requested number of blocks. This counts as a liveness failure. A step \
         that starts under a fault counts only the blocks committed while that fault is active.",
    ),
    (
        "expect/halt",
        "the chain grew although a halt was expected",
        "The fault is active, but a connected group of nodes still holds a quorum, so the growth is not a safety \
         violation. The expectation does not match the fault.",
    ),
    (
        "expect/recovery",
        "a fault's targets did not recover in time",
        "After the revert is verified, each target (for a partition, each node) must pass the highest height at that \
         time and stay within `max_lag` of the quorum height for three samples. If nothing reverts the fault, the \
         timeout runs from the start of the step. A failed revert is reported as `infra/revert-failed` instead.",
    ),
    (
        "expect/lag",
        "a node's lag is not as expected",
        "Lag is the number of blocks that a node is behind the quorum height.",
    ),
    (
        "expect/peers",
        "a node's peer count is not as expected",
        "The peer count comes from the node's RPC endpoint.",
    ),
    (
        "expect/version",
        "a node runs an unexpected version",
        "The version that the node reports over RPC is compared with the expected name, and with that version's \
         `reported_version` value in `[versions]`.",
    ),
    (
        "expect/validators",
        "the validator set is not as expected",
        "The set that each node reports is checked. A change takes effect a few blocks after its transaction.",
    ),
    (
        "expect/log",
        "an expected log line is missing, or a forbidden one appeared",
        "Lines count from the start of the last preceding step that is not an expectation. With `never = true`, they \
         count from the start of the run.",
    ),
    (
        "expect/restarts",
        "the number of exits and restarts is not as expected",
        "Only exits and restarts that no step caused are counted, over the whole run.",
    ),
    (
        "expect/tx",
        "a transaction was not committed as expected",
        "The transaction must be committed with code 0, at the same height, on every checked node.",
    ),
    (
        "expect/balances",
        "the balances do not add up",
        "At the same height, every checked node must report the same sum of all balances, and that sum must equal the \
         total supply. For the Cosmos SDK, that is the bank module's supply of the staking token; for geth, the \
         genesis allocation minus burned fees. The finding shows both values. If a node does not report in time, the \
         expectation is not evaluated.",
    ),
    (
        "expect/load",
        "no transaction of a load was accepted or committed",
        "Either the receiving nodes were down or rejected every transaction, or none of the tracked transactions \
         (each tracked for up to a minute) was committed successfully by the end of the run. The finding has the \
         counts. Partial acceptance or commitment is not a failure. Send the load to nodes without a fault, or check \
         why they reject it.",
    ),
    // Evidence.
    (
        "evidence/not-evaluated",
        "an expectation or a step was not fully evaluated",
        "The observations needed to decide it are missing, for no known reason. An expectation with `for` needs \
         responses throughout its window. A run without this evidence cannot pass.",
    ),
    (
        "evidence/fault-ended",
        "a fault ended before the expectation that started under it was met",
        "Any chain grows again once a fault is reverted, so a `progress`, `height`, `tx`, `lag` or `peers` \
         expectation with `within` that starts under a fault has to be met while that fault is active. To test the \
         chain under the fault, leave out `down` or `for`, and end the fault with a `heal` step after the expectation. \
         To test the chain after the fault, put `expect.recovery` before the expectation.",
    ),
    (
        "evidence/coverage",
        "not every height was compared between two nodes",
        "A fork at such a height would go undetected. Observe more nodes, or observe for longer. A single-node \
         network is exempt.",
    ),
    (
        "evidence/app-state",
        "no application state was observed",
        "The chain reached height 10 and at least two nodes responded, but none returned its application state, so \
         diverging states would go undetected. Check in the nodes' logs why `/block_results` and `/abci_info` fail, or \
         disable the `app-state` invariant.",
    ),
    (
        "evidence/no-samples",
        "no node returned a sample",
        "Without observations, the run cannot be judged.",
    ),
    (
        "evidence/unreachable",
        "a node was never observed",
        "The node was started and no declared fault targeted it, but it never returned a sample.",
    ),
    (
        "evidence/no-progress",
        "no expectation was met and no block was committed",
        "A run that demonstrates nothing does not pass. Add an expectation, or run long enough for some blocks.",
    ),
    (
        "evidence/no-faults-injected",
        "no chaos fault was injected",
        "`[chaos]` generated a schedule, but every fault was skipped or never became due, so the run proves nothing. \
         Leave more of the fault budget free (nodes that steps have targeted count against it until they catch up), \
         raise the budget, or make faults rarer and shorter.",
    ),
    (
        "evidence/gap",
        "a node was not observed for some time",
        "The node was not polled for longer than `max_stall`, so a stall could have been missed. Usually trialnet was \
         starved of CPU.",
    ),
    (
        "evidence/starved",
        "trialnet was starved of CPU",
        "Polls were late by more than a fifth of the timeout being judged, so exceeding it proves nothing about the \
         chain. In a cluster, this also happens when trialnet's process in a node's pod responds late, because its \
         container is starved of CPU or the connection is slow. Use fewer nodes or a longer block time on this host.",
    ),
    (
        "evidence/load-short",
        "less than half of a load was sent",
        "At most 64 transactions are in flight at once, so slow nodes throttle the load; the host may also be too \
         slow for the rate. The results therefore apply to a smaller load than requested. Lower the rate, or send the \
         load to more nodes.",
    ),
    (
        "evidence/not-ready",
        "the network was never ready",
        "The network is ready when the quorum height is at least 1 and every auto-started node responds.",
    ),
    (
        "evidence/fault-unverified",
        "a fault's effect was not verified",
        "The run ended before a probe confirmed the effect.",
    ),
    (
        "evidence/revert-unverified",
        "a fault's revert was not verified",
        "The run ended before a probe confirmed the revert.",
    ),
    // Membership.
    (
        "membership/not-in-force",
        "a validator set change did not take effect",
        "A `validators` step ends when the validator set that most nodes report has the new voting power. The \
         application may not support such transactions (CometBFT's `persistent_kvstore` does), too few sealers may \
         have voted, or the chain may have halted. The finding shows the observed set.",
    ),
    (
        "membership/refused",
        "no node accepted a validator set change",
        "Every node rejected the transaction or the vote; the finding has their responses. Trialnet never sends the \
         removal of a key that is not a validator, because that halts every CometBFT node.",
    ),
    // The run.
    (
        "run/interrupted",
        "the run was interrupted",
        "A signal stopped trialnet. Findings up to that point remain valid.",
    ),
    (
        "run/incomplete",
        "the records end in the middle of the run",
        "Trialnet was killed, or the file is incomplete. Findings up to that point remain valid.",
    ),
    (
        "run/timeout",
        "the steps took longer than `timeouts.run`",
        "Raise `timeouts.run`, or check the step that was running.",
    ),
    (
        "run/when",
        "a step's `when` condition timed out",
        "The `when` condition was not met within its timeout, so the step did not start.",
    ),
    (
        "run/join",
        "a background step did not finish in time",
        "The step that `join` names was still running when the timeout expired.",
    ),
    // Infrastructure.
    (
        "infra/binary-not-found",
        "a binary was not found",
        "The chain's binary was not found on PATH, at the given path, or in the version's image. The finding explains \
         how to install it.",
    ),
    (
        "infra/supervisor-exited",
        "the local supervisor died",
        "The local supervisor owns the node processes, so they all terminate when it dies. Look for an OOM kill or a \
         stray signal.",
    ),
    (
        "infra/start-timeout",
        "the network was not ready in time",
        "Within `timeouts.start`, the quorum did not commit a first block, or a node returned no valid response. The \
         finding states which, and quotes any invalid response. Check the node's log.",
    ),
    (
        "infra/exit-at-start",
        "a process exited during startup",
        "The finding has the exit code and the log line that states the cause (or else the last lines). Usually the \
         binary rejects its configuration, or an address is already in use.",
    ),
    (
        "infra/fault-no-effect",
        "a fault did not have the requested effect",
        "No independent probe confirmed the effect in time, or the effect vanished before the revert. An active fault \
         is probed every ten seconds, shortly before its revert, and after a finding. A link fault also has no effect \
         if the nodes bypass the link proxies by peer discovery, UDP or QUIC: turn those off, or set `link_faults = \
         \"packets\"` under [backend.kubernetes]. Results from the fault's window prove nothing.",
    ),
    (
        "infra/revert-failed",
        "a fault could not be reverted",
        "The injector reported the revert, but a probe still observed the effect. Later results prove nothing. The \
         teardown removes the nodes regardless.",
    ),
    (
        "infra/fault-exceeded-scope",
        "a fault exceeded its scope",
        "A process was terminated although no step targets it, or a probe found links that were cut or slowed outside \
         the fault's scope, or slowed more than requested. Results from the fault's window prove nothing. The finding \
         names the node with the most affected links.",
    ),
    (
        "infra/lease-lost",
        "the fault lease expired",
        "Trialnet did not renew the lease in time, so the component that applies the faults reverted them \
         automatically, as designed.",
    ),
    (
        "infra/stress-ended",
        "a stressor exited early",
        "The process that consumed CPU or memory for a `stress` fault exited before the revert. The container may \
         have too little memory for both the stressor and the node (`memory_limit`), or the stressor was killed \
         externally. Results from the fault's window prove nothing.",
    ),
    (
        "infra/address",
        "no free addresses",
        "The addresses or ports that the nodes need are in use. `trialnet ps` lists active runs, and `trialnet gc` \
         removes leftover ones.",
    ),
    (
        "infra/io",
        "a file or directory could not be read or written",
        "The finding has the path and the operating system's error.",
    ),
    (
        "infra/job-failed",
        "a setup job failed",
        "A chain command that runs before the nodes start failed or timed out.",
    ),
    (
        "infra/attach-pods",
        "the attached pods do not match the scenario",
        "With `attach`, each pod that the selector matches becomes one node of the scenario, in the natural order of \
         the pod names. The finding lists the matching pods; terminating and terminated pods do not count. Trialnet \
         also refuses to remove a pod that no controller would recreate, or whose data would be lost without the \
         scenario declaring it.",
    ),
    (
        "infra/attach-powers",
        "the voting powers of the attached nodes differ from the scenario",
        "With `attach`, trialnet does not know which pod holds which key, so the quorum analysis relies on each \
         group's `power`. Set the groups' powers in the proportions that the finding shows, and include every \
         validator in the scenario.",
    ),
    (
        "infra/jailed",
        "the chain jailed a validator unexpectedly",
        "A Cosmos SDK chain removes the voting power of a validator that signs too few blocks. The quorum analysis \
         assumed that power, so it no longer shows whether the chain had to make progress. Declare the jailing with \
         `validators = { jailed = [\"…\"] }` after the fault, or make `signed_blocks_window` longer than the fault.",
    ),
    (
        "infra/rpc",
        "a request to a node failed",
        "A step's request got no valid response, although the node responds to other requests. If the node of a `tx` \
         step does not respond at all and no fault explains it, that is reported instead.",
    ),
    (
        "expect/tx-refused",
        "a node rejected a transaction",
        "The node that a `tx` step names did not accept the transaction. The finding has its response.",
    ),
    (
        "infra/fault-failed",
        "a fault could not be injected or verified",
        "The step fails at that point. The finding has the last result of the injector or the probe.",
    ),
    (
        "infra/key-not-moved",
        "a validator's key could not be moved to another node",
        "The key's signing state must move to the new node with it, and no node may sign with the key in the \
         meantime. If trialnet cannot ensure that, it does not start the new node.",
    ),
    (
        "infra/repeat-late",
        "a fault's next repetition was due before the previous one ended",
        "With `every` and `times`, a fault is injected at fixed times and may be at most five seconds late \
         (`timeouts.start` if Kubernetes restarts the target). If a node takes longer to recover, increase `every`.",
    ),
    (
        "infra/start-failed",
        "a node that a step started does not respond",
        "Check the node's log in the run directory.",
    ),
    (
        "infra/supervisor-setup",
        "the local supervisor could not be started",
        "The finding has the operating system's error. `trialnet doctor` checks the local supervisor's requirements.",
    ),
    (
        "infra/home",
        "a node's home directory could not be written or removed",
        "The finding has the operating system's error, usually missing permissions or a full disk.",
    ),
    (
        "infra/job-timeout",
        "a setup job timed out",
        "The finding has the job's output.",
    ),
    (
        "infra/no-addresses",
        "all loopback address ranges are in use",
        "Too many runs are active on this host, or dead runs were left behind. `trialnet ps` lists them, and \
         `trialnet gc` removes the leftovers.",
    ),
    (
        "infra/node-down",
        "a node that an action needs is not running",
        "The node exited earlier, either unexpectedly or because of another fault.",
    ),
    (
        "infra/node-running",
        "a node that was to be started is already running",
        "Only a node that is down can be started.",
    ),
    (
        "infra/unsupported",
        "the backend does not support a step",
        "Such plans are normally rejected before the run starts. Check which operation the finding names.",
    ),
    (
        "infra/run-directory",
        "the run directory is unusable or could not be fully written",
        "The finding has the operating system's error, usually missing permissions or a full disk. A run without \
         complete records cannot be verified, so it does not pass; findings about the chain remain valid. If \
         necessary, choose another --run-dir.",
    ),
    (
        "infra/too-many-nodes",
        "the network has more nodes than one loopback address range holds",
        "The local backend runs up to 254 nodes.",
    ),
    (
        "infra/torn-down",
        "a request was made during the teardown",
        "This is a consequence of the run ending early. Check the first finding.",
    ),
    (
        "infra/internal",
        "a bug in trialnet",
        "A trialnet component failed; the network was still removed. Please report the bug and include the run \
         directory.",
    ),
    (
        "infra/port-forward",
        "trialnet lost its connection to a node",
        "The port-forward to the node is down; the node itself may be healthy. The API server or the pod's cluster \
         node did not respond for 15 seconds, or a busy cluster did not open the port-forward within 30 seconds. The \
         finding has the port-forward's last error.",
    ),
    (
        "infra/observer-lost",
        "the in-cluster observer's records are unavailable",
        "With `observe.from = \"cluster\"`, a pod observes the nodes and trialnet fetches its records. That pod was \
         unreachable for a minute, or it was replaced and its records were lost. Findings up to that point remain \
         valid.",
    ),
    (
        "infra/image",
        "a component's image is not available in the cluster",
        "The image could not be pulled, or it is missing on the cluster node and pulling is disabled. The finding has \
         the image and the kubelet's message. Check the name in `[versions]`, the pull secrets, and whether the image \
         was loaded.",
    ),
    (
        "infra/crash-loop",
        "a container is in a crash loop",
        "No step caused the exits. The finding has the exit code and the last log lines; the full log is in the run \
         directory.",
    ),
    (
        "infra/container",
        "a container cannot be created",
        "The finding has the kubelet's message. Typical causes are a missing Secret or ConfigMap, a binary that is \
         not in the image, or a user that is not permitted.",
    ),
    (
        "infra/unschedulable",
        "a pod cannot be scheduled",
        "The finding has the scheduler's message. Request fewer nodes or resources, or use a larger cluster. \
         `trialnet doctor` shows the available capacity.",
    ),
    (
        "infra/disk-full",
        "a file system ran out of space or inodes",
        "The file system of the run directory or of a node's data is full, and no `disk_fill` step filled it. \
         Liveness and expectation failures from then on are not attributed to the chain. Free some space, or choose \
         another --run-dir; on Kubernetes, raise `storage`.",
    ),
    (
        "infra/out-of-file-descriptors",
        "trialnet or a node reached its limit of open files",
        "Liveness and expectation failures from then on are not attributed to the chain. Raise the limit with `ulimit \
         -n`. If a node reaches any limit, it leaks descriptors.",
    ),
    (
        "infra/out-of-memory",
        "a node ran out of memory",
        "The OOM killer killed a process, or an allocation failed: the container reached its limit, or the host has \
         no more memory. Liveness and expectation failures from then on are not attributed to the chain, unless a \
         `stress` step used the memory. Raise `memory_limit` in the group's `resources`, or run fewer nodes.",
    ),
    (
        "infra/evicted",
        "the kubelet evicted a pod",
        "A cluster node ran out of disk space or memory, or rejected the pod. The finding has the kubelet's message.",
    ),
    (
        "infra/pod-evicted",
        "a pod was evicted externally",
        "A drain, an autoscaler or a preemption removed a pod of the run, and no step requested it. The finding has \
         the cluster's reason. Run again on cluster nodes that are not being drained.",
    ),
    (
        "infra/pod-deleted",
        "a pod was deleted externally",
        "A person or a controller deleted a pod of the run, and no step requested it. Later failures are not \
         attributed to the chain. The API server's audit log shows who deleted it. If an operator may replace attached \
         pods, disable the `restarts` invariant.",
    ),
    (
        "infra/volume",
        "a pod's volume cannot be provisioned or mounted",
        "The finding has the cluster's message. Typical causes are a missing storage class, insufficient space, or a \
         disk that is attached to another cluster node.",
    ),
    (
        "infra/pod-refused",
        "the cluster rejected a pod",
        "Pod Security or another admission controller does not allow the pod. The finding has its message.",
    ),
    (
        "infra/other-chain",
        "a node belongs to another chain",
        "The node reports a different chain ID from the first observed node. Its genesis differs, or an unrelated \
         node is listening on its address.",
    ),
    (
        "infra/node-state",
        "a node was not in the state that an action needs",
        "For example, a step tried to start a node that is already running.",
    ),
    (
        "infra/supervisor-protocol",
        "trialnet and a supervisor do not understand each other's messages",
        "The supervisor was started from another version of trialnet: the binary was replaced during the run, or the \
         pods run another version. Run the scenario again; for a session, use the version that created it.",
    ),
    (
        "infra/supervisor-timeout",
        "a supervisor does not respond",
        "On Kubernetes, the connection to the supervisor's pod is broken, the pod is gone, or its cluster node is \
         overloaded; the finding has the failed operation and the pod's status. On the local backend, the host may be \
         overloaded, or a signal paused the local supervisor.",
    ),
    (
        "infra/supervisor-refused",
        "a supervisor rejected the token",
        "The control port of a pod accepts only the run that created the pod. For a running network the token is in \
         the Secret trialnet-session; if that was changed, remove the network with `trialnet down`.",
    ),
    (
        "infra/agent-refused",
        "a node agent rejected the run's token",
        "Node agents serve only runs that present a valid token through a port-forward, and act only on the pods that \
         the token names. A different version of trialnet started the agents, or their Secret in trialnet-system was \
         changed. Wait for the runs that share them to finish, or run `trialnet gc`.",
    ),
    (
        "infra/agent-failed",
        "a node agent could not apply a fault",
        "The cluster node's kernel rejected the rules, or the agent could not enter the pod's network namespace. The \
         finding has the kernel's error, and the agent's log is in the trialnet-system namespace.",
    ),
    (
        "infra/agent-unsupported",
        "a cluster node does not support a fault",
        "The node agent checks for support when it starts. Dropping packets requires nf_tables with set timeouts and \
         random numbers, and pausing processes in attached pods requires ptrace. In networks that trialnet creates, \
         `delay`, `partition`, `isolate` and `pause` need no support from the cluster node.",
    ),
    (
        "infra/agent-timeout",
        "a node agent is not running or does not respond",
        "Faults that drop packets, and all faults on attached pods except removal, need a privileged trialnet pod in \
         the trialnet-system namespace on each cluster node that hosts a pod of the run. The finding has that pod's \
         status. Rules that are not renewed expire in the kernel.",
    ),
    (
        "infra/prober",
        "the probe process failed",
        "A supervisor starts a second trialnet process in its container to verify faults. That process could not be \
         started or exited early. Look for an OOM kill or a process limit.",
    ),
    (
        "infra/object-too-large",
        "a node's files do not fit into one Kubernetes object",
        "A node's files are delivered in a ConfigMap and its keys in a Secret, and Kubernetes limits each to 1 MiB. \
         Make the files smaller, or put large files in the image.",
    ),
    (
        "infra/render",
        "the nodes' files could not be generated",
        "The finding has the chain adapter's error.",
    ),
];
