//! Every code that a finding can carry, for `trialnet explain`.

/// Code, title, and what to make of it.
pub const CODES: &[(&str, &str, &str)] = &[
    // Safety.
    (
        "safety/fork",
        "two nodes gave different blocks for one height",
        "Every height is compared as soon as two nodes have given it, also for nodes that were killed since. The node that is named is in the smaller group; both headers stand in the finding. On a BFT chain this takes more than a third of the power acting wrongly, or a node that reports what it did not commit. On Ethereum a height is compared once so many blocks stand on it that it counts as final (half of the sealers and one); what is above may differ and is no fork.",
    ),
    (
        "safety/app-state",
        "two nodes have different application states at one height",
        "The same blocks have led to different states: the application is not deterministic, or a node runs another version of it, or its data is damaged. The node that is named is in the smaller group.",
    ),
    (
        "safety/hash-change",
        "a node gave another hash for a height than before",
        "A committed block was replaced on this node, or the node does not report what it has. On Ethereum this is a reorganisation deeper than blocks that count as final.",
    ),
    (
        "safety/height-back",
        "a node's height went back",
        "A node may begin anew only when its data was removed by a step. Lost writes, a restored snapshot or a rollback show like this. On Ethereum a height may go back by less than the depth at which blocks count as final.",
    ),
    (
        "safety/parent-link",
        "a block does not follow from the block below it",
        "The parent that a node gave in the header of h+1 is not the hash that it gave for h.",
    ),
    (
        "safety/minority-growth",
        "a side without a quorum went on by itself",
        "While a verified fault cut this side from the rest it passed the highest height at the cut by more than the blocks that may have been under way. If the fault later turns out to have had no effect, this counts as infrastructure.",
    ),
    (
        "safety/grew-without-quorum",
        "the chain grew although no side had a quorum",
        "Under the verified faults that were on no group of connected nodes held enough power to decide, and yet a height appeared above the highest at the cut and the blocks that may have been under way.",
    ),
    (
        "safety/tx-lost",
        "a committed transaction is gone",
        "A node that had reported the transaction as committed does not know it any more, and its data was not removed by a step.",
    ),
    // Liveness.
    (
        "liveness/stall",
        "the quorum's height did not grow for too long",
        "By the arithmetic of quorums the network had to go on under the faults that may have been on, and did not for longer than `max_stall`. Time begins anew with each change of the faults, though not with the batches of an upgrade that the chain has to bear; but three times `max_stall` is too long however often they change.",
    ),
    (
        "liveness/lag",
        "a node is too far behind",
        "Three samples in a row were more than `max_lag` blocks behind the quorum's height, and no declared fault explains it.",
    ),
    (
        "liveness/silent",
        "a node does not answer, or its responses are invalid",
        "Its RPC refused or broke connections, or gave something else than an answer, for longer than three seconds, and no declared fault is on it.",
    ),
    (
        "liveness/hang",
        "a node takes requests and does not answer them",
        "Connections to its RPC are accepted, and no answer came in time for longer than three seconds, and no declared fault is on it.",
    ),
    (
        "liveness/garbage",
        "a node gives an answer that cannot be true",
        "For longer than three seconds it reported a validator set that is empty or has no voting power, and no declared fault is on it. Under such a set nothing could be decided, so it is never believed: the powers that were known before go on to count.",
    ),
    (
        "liveness/exit",
        "a process ended that no step ended",
        "The finding has the exit code or signal, and the log line that states the cause (or else the last lines); the whole log is in the run folder.",
    ),
    (
        "liveness/restart",
        "a process was started again and no step did it",
        "Something restarted the node: look for an earlier exit, and at what supervises the process.",
    ),
    (
        "liveness/not-recovered",
        "a node was not with the others again in time",
        "After the last step all faults end. Within `limits.settle` every node has to pass the highest height of that moment and stay within `max_lag` for three samples. After each fault of a rehearsal the same is asked of its targets, within `recovery` of `[chaos]`. A node that has ended by itself is not awaited: `liveness/exit` says it.",
    ),
    // Upgrades.
    (
        "upgrade/exited",
        "the process of an upgraded node ended by itself",
        "It was started as the other version on the data that it has, and ended before it had passed its gate. How, and its last lines, stand in the finding; the whole log is in the run folder. Most often the new version cannot read what the old one has written, or does not take its configuration.",
    ),
    (
        "upgrade/silent",
        "an upgraded node does not answer",
        "Its process was started as the other version, runs, and did not answer over RPC within `limits.start`.",
    ),
    (
        "upgrade/version",
        "an upgraded node calls itself another version than expected",
        "Over RPC it does not say what its version `reports`, or what `expect_version` says: another program runs than the one that was meant, or it carries the number of another release.",
    ),
    (
        "upgrade/genesis",
        "an upgraded node does not run by the genesis that it was given",
        "The upgrade changed its genesis, such as the height of a hard fork, and over RPC it tells another or none: its program has kept what was in its data, or an argument overrules the file.",
    ),
    (
        "upgrade/halt",
        "a node did not stop at the height that it was given",
        "With `strategy = \"at-height\"` every node's own configuration says after which block it ends, in good order (exit code 0). This one ran on, ended otherwise, or was beyond that height. With a `plan` it has to stand still at exactly that height while its process lives and its RPC answers.",
    ),
    (
        "upgrade/plan",
        "the chain did not pass the plan of an upgrade",
        "With `plan` the step proposes an upgrade to the chain's governance and has every validator vote for it. No node took the proposal or a vote, it was not decided in time, it was rejected, or its height was over before it could count: then give a greater `height`.",
    ),
    (
        "upgrade/gate",
        "an upgraded node, or the network with it, does not go on",
        "Its gate was not passed in time: the nodes of the batch have to be with the others again, beyond the highest height of the moment at which they answered, and the quorum's height has to grow by `gate.grow` within `gate.within`. The node that is named is not with the others; without a name it is the network that does not grow.",
    ),
    (
        "upgrade/rollback-failed",
        "a node could not go back to the version that it had",
        "The upgrade had failed, and its way back has failed too: the older version did not start on the data that the newer one has written, did not answer, says that it is another one, or does not follow. Nothing more is taken back then, since to take further nodes away could cost the network its quorum.",
    ),
    // Expectations.
    (
        "expect/not-refused",
        "an eviction went through that the disruption budget had to refuse",
        "The step says `refused = true`: the namespace's PodDisruptionBudget must not let this pod go, because the network would lose its quorum. The API server evicted it all the same: look at the budget's `minAvailable` and at how many pods it counts as healthy.",
    ),
    (
        "expect/height",
        "the height is not as expected",
        "Without `nodes` the quorum's height is meant, with `nodes` the height of each.",
    ),
    (
        "expect/progress",
        "the chain did not go on as expected",
        "The quorum's height did not grow by as many blocks as the step asks for. This counts as failed liveness. A step that starts under a fault counts only the blocks committed while that fault is active.",
    ),
    (
        "expect/halt",
        "the chain grew although a halt was expected",
        "The fault is on and some connected group of nodes still holds a quorum, so that growing broke no promise of the chain; the expectation does not fit the fault.",
    ),
    (
        "expect/recovery",
        "a fault's targets did not come back in time",
        "From the verified revert on each target (of a partition: each node) has to pass the highest height of that moment and stay within `max_lag` of the quorum for three samples. Of a fault that nobody ends the time runs from the begin of the step. A revert that fails is `infra/revert-failed` instead.",
    ),
    (
        "expect/lag",
        "a node is not as far behind as expected",
        "Blocks behind the quorum's height.",
    ),
    (
        "expect/peers",
        "a node has another number of peers than expected",
        "As the node's RPC says.",
    ),
    (
        "expect/version",
        "a node runs another version than expected",
        "What the node calls itself over RPC is compared with the expected name, and with what `[versions]` says that this version reports.",
    ),
    (
        "expect/validators",
        "the validator set is not as expected",
        "As each node reports it. A change takes force a few heights after its transaction.",
    ),
    (
        "expect/log",
        "the log does not have the expected line, or has one it must not have",
        "Lines count from the begin of the last step before this one that did something; with `never = true` from the begin of the run.",
    ),
    (
        "expect/restarts",
        "processes ended or restarted by themselves another number of times than expected",
        "Only exits and restarts that no step caused are counted, over the whole run.",
    ),
    (
        "expect/tx",
        "a transaction was not committed as expected",
        "It has to be committed with code 0, at one height, on every node in question.",
    ),
    (
        "expect/balances",
        "the balances do not add up",
        "After one and the same block every node in question has to say the same sum of all balances, and it has to be what there is by the chain's own rules: with the Cosmos SDK the bank module's supply of what is staked; with geth what the genesis has given out, less the fees that were burnt. Both stand in the finding. Where a node has not said it in time nothing is known, and the expectation was not evaluated.",
    ),
    (
        "expect/load",
        "none of a load's transactions was accepted, or committed",
        "The counts stand in the finding: the nodes that the load is sent to were down, or refused everything. Or they took them, and of those that were followed, each for a minute at most, none was committed with success by the end of the run. Whether all of a load was accepted or committed is not judged. Send it to nodes without a fault, or look at why they refuse.",
    ),
    // Evidence.
    (
        "evidence/not-evaluated",
        "an expectation or a step was not evaluated to its end",
        "There is no observation that decides it, and no known cause for that; an expectation with `for` needs answers all the time. A run without this evidence cannot pass.",
    ),
    (
        "evidence/fault-ended",
        "a fault ended before the expectation that started under it was met",
        "Any chain grows again once a fault is reverted, so a `progress`, `height`, `tx`, `lag` or `peers` expectation with `within` that starts under a fault has to be met while that fault is active. To test the chain under the fault, leave out `down` or `for`, and end the fault with a `heal` step after the expectation. To test the chain after the fault, put `expect.recovery` before the expectation.",
    ),
    (
        "evidence/coverage",
        "not every height was compared between two nodes",
        "A fork at such a height would have gone unseen. Observe more nodes, or for longer; a network of one node has nothing to compare and is exempt.",
    ),
    (
        "evidence/app-state",
        "no application state was seen",
        "The chain reached height 10 and two nodes or more answered, but none gave its application's state, so that different states would have gone unseen. See in the nodes' logs why they refuse `/block_results` and `/abci_info`, or switch the invariant `app-state` off.",
    ),
    (
        "evidence/no-samples",
        "no node gave a single sample",
        "Nothing was observed, so nothing is known.",
    ),
    (
        "evidence/unreachable",
        "a node was never observed",
        "It was started, no declared fault was on it, and it gave no sample.",
    ),
    (
        "evidence/nothing-grew",
        "nothing was expected and nothing grew",
        "A run that shows nothing does not pass. Add an expectation, or let it run for some blocks.",
    ),
    (
        "evidence/nothing-rehearsed",
        "no fault of the rehearsal struck",
        "`[chaos]` has a schedule, and every fault of it was left out or never had its time. A rehearsal in which nothing happens proves nothing: let the steps leave room (nodes that the steps have struck and that are not with the others again count against the budget), raise the budget, or make faults rarer and shorter.",
    ),
    (
        "evidence/gap",
        "a node was not observed for some time",
        "Nobody asked it for longer than `max_stall`, so that a stall could not have been seen. Usually trialnet did not get the CPU.",
    ),
    (
        "evidence/starved",
        "trialnet was starved of CPU",
        "Polls came late by more than a fifth of the limit that was to be judged, so the limit says nothing of the chain. In a cluster the same holds when trialnet's own process beside a node answers late: its container gets no processor, or the way there is slow. Use fewer nodes or slower blocks on this machine.",
    ),
    (
        "evidence/load-short",
        "less than half of a load was sent",
        "At most 64 transactions are under way at once, so nodes that answer slowly hold the others up; or this machine is too slow for the rate. What was judged under this load was judged under another one. Ask for a lower rate, or send it to more nodes.",
    ),
    (
        "evidence/not-ready",
        "the network was never ready",
        "Ready means: the quorum has reached height 1, and every node that starts by itself answers.",
    ),
    (
        "evidence/fault-unverified",
        "it is unknown whether a fault had its effect",
        "The run ended before a probe saw it.",
    ),
    (
        "evidence/revert-unverified",
        "it is unknown whether a fault was taken back",
        "The run ended before a probe saw it.",
    ),
    // Membership.
    (
        "membership/not-in-force",
        "the chain's validators did not become what a step asked for",
        "A `validators` step ends when the validator set that most nodes report has the new power. The application may not know such transactions (CometBFT's `persistent_kvstore` does), too few sealers may have voted, or the chain stands still. The finding says what the set was.",
    ),
    (
        "membership/refused",
        "nobody took a change of the validators",
        "No node took the transaction or the vote; their words stand in the finding. The removal of a key that is no validator is never sent, since it halts every CometBFT node.",
    ),
    // The run.
    (
        "run/interrupted",
        "somebody ended the run",
        "A signal asked trialnet to stop. What had been proved until then stands.",
    ),
    (
        "run/cut-off",
        "the records end in the middle of the run",
        "Trialnet itself was killed, or the file is not complete. What had been proved until then stands.",
    ),
    (
        "run/limit",
        "the steps took longer than `limits.run`",
        "Raise `limits.run`, or look at the step that was running.",
    ),
    (
        "run/when",
        "what a step waited for did not come in time",
        "The condition under `when` was not met within its limit, so the step was not begun.",
    ),
    (
        "run/join",
        "a background step did not end in time",
        "The step that `join` names was still running at the limit.",
    ),
    // Infrastructure.
    (
        "infra/program-missing",
        "a program is not there",
        "The chain's program was not found on PATH, at the given path, or in the version's image. The finding says how to get it.",
    ),
    (
        "infra/guard-died",
        "the guard process died",
        "The guard owns the nodes; when it dies they all end at once. Look for an out-of-memory kill or a stray signal.",
    ),
    (
        "infra/start-timeout",
        "the network was not ready in time",
        "Within `limits.start` the quorum did not commit a first block, or some node gave no valid response; the finding says which, and quotes an invalid response. Look at the node's log.",
    ),
    (
        "infra/exit-at-start",
        "a process ended while the network started",
        "The finding has its exit code and the log line that states the cause (or else the last lines): usually a configuration that the program refuses, or an address that is taken.",
    ),
    (
        "infra/fault-no-effect",
        "a fault had not the effect that was asked",
        "No probe from outside the injector saw its effect in time, or the effect vanished before its end: while a fault is on it is looked at every ten seconds, shortly before its end, and once more when something was found. A link fault also has no effect if the nodes bypass the link proxies by peer discovery, UDP or QUIC: turn those off, or set `link_faults = \"packets\"` under [backend.kubernetes]. What was judged in its window proves nothing.",
    ),
    (
        "infra/revert-failed",
        "a fault could not be taken back",
        "The injector said undone and a probe still saw the effect. What was judged afterwards proves nothing; the teardown removes the nodes in any case.",
    ),
    (
        "infra/fault-stronger",
        "a fault struck what no step names",
        "A process was told to end without a step that says so; or a probe saw links cut or slow that the fault should have left alone, or slower than asked: a fault was stronger than declared, and what was judged in its window proves nothing. The node that is named is at most of these links.",
    ),
    (
        "infra/lease-lost",
        "the lease of the faults ran out",
        "Whoever carries the faults out has not heard from trialnet in time and has reverted them by itself, as it has to.",
    ),
    (
        "infra/stress-ended",
        "what a fault used beside a program has ended",
        "The process that used processors or memory beside a program for a `stress` ended before its time: the memory of the container may not have done for it and the program (`memory_limit`), or somebody has ended it. What was judged meanwhile proves nothing.",
    ),
    (
        "infra/address",
        "no free addresses",
        "The addresses or ports that the nodes need are taken. `trialnet ps` shows runs that are up, `trialnet gc` removes left ones.",
    ),
    (
        "infra/io",
        "a file or directory could not be read or written",
        "The finding names it and the system's reason.",
    ),
    (
        "infra/job-failed",
        "a preparing job failed",
        "A chain's own program that runs before the nodes ended with an error or took too long.",
    ),
    (
        "infra/found-pods",
        "the pods that were found do not fit the file",
        "With `attach` each pod that the selector matches is one node of the file, in the natural order of their names. The finding names the pods that were found; pods that are on their way out, or have ended, do not count. Nor is a pod removed that nobody would make again, or whose data would go with it unsaid.",
    ),
    (
        "infra/found-powers",
        "found nodes vote with other powers than the file says",
        "With `attach` nobody knows which pod has which key, so that the `power` of each group says how its nodes vote, and every sum follows from it. Give the groups the powers that the finding names, in the same proportions, and let the file hold every validator.",
    ),
    (
        "infra/jailed",
        "the chain has jailed a validator, which no step says",
        "A chain of the Cosmos SDK takes the power of who signs too few blocks. All sums were made with that power, so that nobody can say whether the chain had to go on. Say it, by `validators = { jailed = [\"…\"] }` after the fault; or make `signed_blocks_window` longer than the fault.",
    ),
    (
        "infra/rpc",
        "a request to a node failed",
        "A request that a step needs (not the observation) got no valid answer, though the node answers others. Where the node of a `tx` step answers nobody and no fault explains that, its silence is the finding instead.",
    ),
    (
        "expect/tx-refused",
        "a node refused a transaction",
        "The node that a `tx` step names did not take the transaction. Its words stand in the finding.",
    ),
    (
        "infra/fault-failed",
        "a fault could not be injected, or its effect was not seen",
        "The step ends there. What the injector or the probe saw last stands in the finding.",
    ),
    (
        "infra/key-not-moved",
        "a validator's key could not be moved to another node",
        "What a key has signed has to come to the new node with it, and nobody may sign with it meanwhile. Where that is not certain the new node is not started.",
    ),
    (
        "infra/repeat-late",
        "a fault had to strike again, and the one before it was not over",
        "With `every` and `times` a fault strikes at fixed moments, and at most five seconds late (what the platform brings back: `limits.start`). A node that takes longer to come back needs a longer `every`.",
    ),
    (
        "infra/start-failed",
        "a node that a step started does not answer",
        "Its log in the run folder says why.",
    ),
    (
        "infra/guard-protocol",
        "the guard said something that trialnet does not understand",
        "Trialnet's executable was probably replaced in the middle of a run. Run the scenario again.",
    ),
    (
        "infra/guard-setup",
        "the guard could not be started",
        "The words of the system stand in the finding. `trialnet doctor` checks what a guard needs.",
    ),
    (
        "infra/guard-silent",
        "the guard did not answer in time",
        "The machine may be overloaded, or the guard was stopped by a signal.",
    ),
    (
        "infra/home",
        "a node's home could not be written or removed",
        "The words of the system stand in the finding: permissions, or a full disk.",
    ),
    (
        "infra/job-timeout",
        "a program that prepares the chain did not end in time",
        "What it printed stands in the finding.",
    ),
    (
        "infra/no-addresses",
        "every slot of loopback addresses is taken",
        "Too many runs are up on this machine, or dead ones are left: `trialnet ps` shows them, `trialnet gc` removes what is left.",
    ),
    (
        "infra/node-down",
        "a node that an action needs is not running",
        "It ended before, by itself or by another fault.",
    ),
    (
        "infra/node-runs",
        "a node that was to be started runs already",
        "Only a node that is down can be started.",
    ),
    (
        "infra/not-offered",
        "this backend cannot do what a step asks",
        "Plans are refused for that before anything starts; look at what the backend was asked to do.",
    ),
    (
        "infra/run-folder",
        "the run folder cannot be used, or could not be written to its end",
        "The words of the system stand in the finding: permissions, or a full disk. A verdict that nobody can check is none, so that such a run does not pass; what was proved of the chain stands. Give another --run-dir if need be.",
    ),
    (
        "infra/too-many-nodes",
        "the network has more nodes than a slot of loopback addresses",
        "The local backend runs up to 254 nodes.",
    ),
    (
        "infra/torn-down",
        "something was asked of a network that is being removed",
        "It follows from an earlier end of the run; look at the first finding.",
    ),
    (
        "infra/internal",
        "a bug of trialnet",
        "A part of trialnet failed; the network was removed all the same. Please report it with the run folder.",
    ),
    (
        "infra/tunnel",
        "trialnet lost its connection to a node",
        "The way to the node is down, not necessarily the node: the API server or the machine that the pod is on does not answer for a quarter of a minute, or a busy cluster has not opened it for half a minute. What the tunnel saw last stands in the finding.",
    ),
    (
        "infra/observer-lost",
        "what the observer in the cluster saw cannot be had",
        "With `observe.from = \"cluster\"` a pod observes the nodes, and trialnet fetches its records. It could not be reached for a minute, or its pod was replaced, and its records went with it. What was judged until then stands.",
    ),
    (
        "infra/image",
        "the cluster does not have the image of a component",
        "It could not be pulled, or is not on the machine's disk although nothing pulls it. The finding names the image and what the kubelet says; check the name in `[versions]`, the pull secrets, and whether the image was loaded.",
    ),
    (
        "infra/crash-loop",
        "a container ends again and again by itself",
        "No step caused it. Its exit code and its last lines stand in the finding, everything that it wrote in the run folder.",
    ),
    (
        "infra/container",
        "a container cannot be made",
        "The kubelet's words stand in the finding: a Secret or ConfigMap that is not there, a program that is not in the image, a user that may not run.",
    ),
    (
        "infra/unschedulable",
        "no machine of the cluster has room for a pod",
        "The scheduler's words stand in the finding. Ask for fewer nodes or resources, or use a bigger cluster; `trialnet doctor` says what there is.",
    ),
    (
        "infra/disk-full",
        "a file system ran out of space or inodes",
        "The file system of the run directory or of a node's data is full, and no `fill` step filled it. Liveness and expectation failures from then on are not attributed to the chain. Free some space, or choose another --run-dir; on Kubernetes, raise `storage`.",
    ),
    (
        "infra/out-of-file-descriptors",
        "trialnet or a node reached its limit of open files",
        "Liveness and expectation failures from then on are not attributed to the chain. Raise the limit with `ulimit -n`. If a node reaches any limit, it leaks descriptors.",
    ),
    (
        "infra/out-of-memory",
        "a node ran out of memory",
        "The OOM killer killed a process, or an allocation failed: the container reached its limit, or the host has no more memory. Liveness and expectation failures from then on are not attributed to the chain, unless a `stress` step used the memory. Raise `memory_limit` in the group's `resources`, or run fewer nodes.",
    ),
    (
        "infra/evicted",
        "the kubelet evicted a pod",
        "A cluster node ran out of disk space or memory, or rejected the pod. The finding has the kubelet's message.",
    ),
    (
        "infra/pod-evicted",
        "a pod was evicted externally",
        "A drain, an autoscaler or a preemption removed a pod of the run, and no step says so. The finding has the cluster's reason. Run again on cluster nodes that are not being drained.",
    ),
    (
        "infra/pod-deleted",
        "a pod was deleted externally",
        "A person or a controller deleted a pod of the run, and no step says so. Nothing after that is held against the chain. The API server's audit log shows who deleted it. If an operator may replace attached pods, turn the invariant `restarts` off.",
    ),
    (
        "infra/volume",
        "a volume of a pod cannot be made or mounted",
        "The words of the cluster stand in the finding: a storage class that is not there, no space, or a disk that another machine holds.",
    ),
    (
        "infra/pod-refused",
        "the cluster refuses to make a pod",
        "Pod Security or another admission of the cluster does not allow it. Its words stand in the finding.",
    ),
    (
        "infra/other-chain",
        "a node belongs to another chain",
        "It reports another chain id than the first node that was seen: its genesis differs, or the address belongs to somebody else.",
    ),
    (
        "infra/node-state",
        "a node was not in the state that an action needs",
        "For example starting a node that runs already.",
    ),
    (
        "infra/supervisor-protocol",
        "a supervisor was asked something that it does not understand",
        "The program in the pods is of another version than the trialnet that speaks to it. Run the scenario again; for a network that is attached, use the same version.",
    ),
    (
        "infra/supervisor-silent",
        "a supervisor does not answer",
        "The way to its pod is broken, the pod is gone, or its machine is overloaded. The finding says what was tried and what the cluster says of the pod.",
    ),
    (
        "infra/supervisor-refused",
        "a supervisor rejected the token",
        "The control port of a pod accepts only the run that created the pod. For a running network the token is in the Secret trialnet-desk; if that was changed, remove the network with `trialnet down`.",
    ),
    (
        "infra/agent-refused",
        "an agent of the cluster does not know this run",
        "The agents that make packets be lost answer only to a run that shows its token, through a port-forward, and act only on the pods that the token names. Another version of trialnet started them, or their Secret in trialnet-system was changed: let the runs that share them end, or run `trialnet gc`.",
    ),
    (
        "infra/agent-failed",
        "an agent of the cluster could not do what a fault needs",
        "The kernel of that machine did not take the rules, or the pod's network namespace could not be entered. The finding has the kernel's words, and the agent's own log is in trialnet-system.",
    ),
    (
        "infra/agent-cannot",
        "a machine of the cluster cannot do what a fault needs",
        "The agent tries it when it starts: to make packets be lost the kernel has to have nf_tables with sets that expire and random numbers, and to halt processes of found pods it has to let the agent trace them. In networks that trialnet makes, `delay`, `partition`, `isolate` and `pause` need nothing of the machine.",
    ),
    (
        "infra/agent-silent",
        "an agent of the cluster does not run or does not answer",
        "Faults that make packets be lost, and all on found pods but a removal, need a privileged pod of trialnet on each cluster node that hosts a pod of the run, in the namespace trialnet-system. The finding says what the cluster says of it. Rules that nobody renews are forgotten by the kernel.",
    ),
    (
        "infra/prober",
        "the process that looks at a fault's effect failed",
        "A supervisor starts a second process of trialnet in its container to see whether faults have their effect. It could not be started or ended early: look for an out-of-memory kill or a limit of processes.",
    ),
    (
        "infra/object-too-large",
        "a node's files do not fit into one object of the cluster",
        "The files of a node travel as a ConfigMap, its keys as a Secret, and Kubernetes takes at most 1 MiB of each. Make them smaller, or bring large files in the image.",
    ),
    (
        "infra/render",
        "the nodes' files could not be made",
        "The chain's adapter says why.",
    ),
];
