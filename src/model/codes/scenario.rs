//! The `trialnet explain` entries for scenario problems: each code with its meaning and remedy.
//!
//! The constants and the table are generated from one list, so every code has an explanation.

/// Defines a constant for each code, and the table of all codes.
macro_rules! codes {
    ($($name:ident = $code:literal, $title:literal, $text:literal;)*) => {
        $(#[doc = $title] pub const $name: &str = $code;)*

        /// The codes of scenario problems: code, title, text.
        pub const CODES: &[crate::codes::Code] = &[$(($code, $title, $text)),*];
    };
}

codes! {
    UNREADABLE = "scenario/unreadable", "the file cannot be read",
        "The scenario, or a file that it names, does not exist, is not readable, exceeds its size limit, or is not \
         UTF-8 text. A byte order mark and CRLF line ends are accepted. Check the path, convert the file, or create a \
         scenario with `trialnet init FILE`.";
    SYNTAX = "scenario/syntax", "the file is not valid TOML",
        "The file violates TOML 1.0 at the marked position. Common causes are a missing quote or bracket, a trailing \
         comma in an inline table, and a duplicate key. Only syntax errors are reported, because the rest of the file \
         cannot be parsed reliably. See https://toml.io.";
    FORMAT = "scenario/format", "unsupported version of the scenario language",
        "`format` is the version of the scenario language that the file uses. It is optional in a scenario. This \
         version of trialnet reads format 2, and a newer format requires a newer trialnet.";
    UNKNOWN_KEY = "scenario/unknown-key", "a table has an unknown key",
        "Unknown keys are errors so that typos are not silently ignored. The message lists the table's valid keys and \
         suggests the closest one. The chain's own configuration keys belong under `[network.config]` or a group's \
         `config`.";
    MISSING_KEY = "scenario/missing-key", "a table is missing a required key",
        "The marked table omits a key that has no default. Add the key. `trialnet schema` prints the required and \
         optional keys of each table as a JSON Schema, which editors can use.";
    WRONG_TYPE = "scenario/wrong-type", "a value has the wrong type",
        "The key requires a different type, for example a table instead of a string. Durations are strings with a \
         unit, and numbers are not quoted. A single string or number stands for a list of one.";
    UNKNOWN_VALUE = "scenario/unknown-value", "a value is not one of the allowed keywords",
        "Some keys accept only a fixed set of keywords, or the name of a component. The message lists them and \
         suggests the closest one.";
    BAD_DURATION = "scenario/bad-duration", "a duration is invalid or has no unit",
        "Durations are strings with a unit: \"500ms\", \"5s\", \"1m30s\", \"2h\". A bare number is rejected because \
         it could mean seconds or milliseconds. The smallest unit is the millisecond.";
    OUT_OF_RANGE = "scenario/out-of-range", "a number or duration is out of range",
        "The value has the right type but is too small or too large, such as a group of zero nodes or a block time of \
         one hour. The message gives the allowed range.";
    BAD_NAME = "scenario/bad-name", "a name is invalid",
        "Scenario, group and step names become part of file names, process titles and Kubernetes object names. They \
         must be short, contain only lower-case letters, digits and dashes, start with a letter, and not end with a \
         dash.";
    NO_NODES = "scenario/no-nodes", "the network has no node to start",
        "The network needs `validators` or at least one group, and at least one node with `start = \"auto\"`.";
    POWER = "scenario/power", "invalid voting power",
        "Validators have a voting power of at least 1; other nodes have none. A list of powers needs one number per \
         node in the group. At least one validator must have voting power, or no quorum is possible.";
    UNKNOWN_VERSION = "scenario/unknown-version", "a version is not defined by the chain adapter or the file",
        "A version must be built into the chain adapter or defined in a `[versions.\"NAME\"]` table: `binary` (a \
         path, or a name on PATH) for the local backend, and `image` for container backends.";
    DOWNLOAD = "scenario/download", "a download is incomplete or invalid",
        "`url` must start with `https://` or `http://`, and requires `sha256`: the 64 hex digits that `sha256sum FILE` \
         prints for the file. `binary` then names a file in the archive, instead of one on this host.";
    CONFIG = "scenario/config", "a configuration key or value is invalid for the chain",
        "Keys under `config` are the chain's own settings. The adapter validates those that it knows for the nodes' \
         version, so that typos are caught before anything starts.";
    GENESIS = "scenario/genesis", "a genesis file, a genesis field or an account's balance is invalid",
        "`genesis.from` names a JSON genesis in the chain's own format, or the saved response of a node's `/genesis`. \
         The devnode takes none. The staking token of a Cosmos SDK genesis cannot be changed, and a Clique genesis \
         must not activate Shanghai. `genesis.set` changes existing fields, and `genesis.add` adds new ones. A balance \
         is written like \"1000stake,5utoken\" on the Cosmos SDK, and like \"5ether\" on Ethereum.";
    MATRIX = "scenario/matrix", "a matrix produces no runs, or duplicate runs",
        "`[matrix]` runs a file once for each combination of its values: `version = [\"0.38.17\", \"0.38.26\"]`, \
         `\"groups.validator.count\" = [4, 7]`, `seed = [1, 2, 3]`. Valid keys are `seed`, `params.NAME` and the \
         dotted keys of `[network]`; \
         a matrix value overrides the value in the file. Each run has its own name, which `trialnet list` \
         prints and `--only` accepts. All runs are validated before the first one starts.";
    PARAMETER = "scenario/parameter", "a parameter has no valid value, or is used incorrectly",
        "`[params]` declares the values that differ between runs, and any value of the scenario reads one as \
         `{{ params.NAME }}`. A parameter gets its value from `--set NAME=VALUE`, from `[matrix]`, from the \
         environment variable that its `env` names, or from its `default`, in this order of precedence. A secret \
         parameter is read only from the environment, and can be used only in `env` tables. A key that is not a \
         template can also have statements such as `{% if params.size > 10 %}`, which read only `params`.";
    DATA = "scenario/data", "the network cannot start from this data",
        "`data.from` names the archive that an earlier run has written to its `data.save`, or a run directory of \
         `--keep always`. The network continues that chain, so it must have the same chain and validators, and it \
         inherits the chain ID, the genesis and the accounts. A saved state and a group's data directory are only \
         data: no entry or link in them may lead outside a node's home. `trialnet up --state DIR` continues the \
         network in DIR in the same way; delete DIR to start a new one.";
    EXTENDS = "scenario/extends", "a scenario or a service cannot extend its base",
        "A scenario's `extends` is the path of another scenario file. A service's `extends` is the name of a built-in \
         service, or the path of a file with the keys of a service. Tables are merged key by key, and any other value \
         replaces the inherited one.";
    NETWORKS = "scenario/networks", "a step or a service does not fit the scenario's networks",
        "A scenario has either `[network]`, or one `[networks.NAME]` per network. With `[networks]`, each step names \
         its network: `network = \"hub\"`. Only `wait`, `join` and a `run` on the host need not. A step can refer \
         only to faults of its own network, and no step may disrupt another network.";
    ONE_ACTION = "scenario/one-action", "a step has no action, or more than one",
        "A step has exactly one action (`kill`, `partition`, `expect`, `wait`, …) in addition to `id`, `name`, \
         `when`, `continue` and `background`, and an `expect` has exactly one condition. Write a separate `[[steps]]` \
         table for each.";
    VACUOUS_EXPECTATION = "scenario/vacuous-expectation", "an expectation can never fail",
        "The expectation holds in every run, so it cannot tell a healthy network from a broken one. This is a \
         warning. Tighten the bound, or check the version for a typo.";
    NO_EFFECT = "scenario/no-effect", "a key has no effect in this context",
        "The key is valid but has no effect here, which is probably a mistake. Examples: `continue` on a step without \
         an expectation, `never = false`, or `background` on a `never` expectation (which always runs concurrently \
         with later steps).";
    NO_SHELL = "scenario/no-shell", "a command has a variable or a pipe, but no shell runs it",
        "A `run` step starts its program directly, so `$NAME`, `|` and `>` are passed as plain arguments. This is a \
         warning. Write `[\"sh\", \"-c\", \"…\"]`, or use a template such as `{{ nodes[0].rpc }}`.";
    BACKGROUND = "scenario/background", "a step cannot run in the background, or a join has no background step",
        "`background = true` applies to `load`, `wait`, `restart`, `upgrade` and `expect`. Faults do not need it: \
         they stay active during later steps until their `for` expires or they are healed. `join` waits for an earlier \
         background step, given by its id.";
    DUPLICATE_ID = "scenario/duplicate-id", "two steps have the same id",
        "Step ids must be unique within a file. Faults, loads and transactions without an id are named `step-N` after \
         their 1-based position, which may collide with an explicit id.";
    UNKNOWN_ID = "scenario/unknown-id", "a reference to a step that does not exist",
        "`heal`, `of`, `join` and `\"@id\"` refer to an earlier step by its id. The message lists the valid ids.";
    LATE_REFERENCE = "scenario/late-reference", "a reference to a later step",
        "Steps run in order, so a step can refer only to earlier steps. Reorder the two steps.";
    WRONG_KIND = "scenario/wrong-kind", "a reference to a step of the wrong kind",
        "`heal`, `halt`, `recovery` and `\"@id\"` refer to faults (`halt` may also refer to a `validators` step), \
         `expect.tx` to a `tx` step, and `join` to a background step. A `restart` completes on its own and cannot be \
         healed.";
    UNKNOWN_NODE = "scenario/unknown-node", "unknown node, group or role",
        "Select nodes by name (`\"validator-0\"`), group (`\"group:validator\"`, or the bare group name if it is \
         unambiguous), role (`\"role:full\"`), `\"all\"`, or the targets of an earlier fault (`\"@id\"`). A leading \
         `!` excludes the matching nodes. The message lists the valid names.";
    EMPTY_SELECTION = "scenario/empty-selection", "a selection is empty",
        "The list selects no nodes or no links. This is an error because a fault without targets would let later \
         expectations pass without testing anything. If `nodes` is omitted, it defaults to all started nodes without a \
         declared fault.";
    NOT_STARTED = "scenario/not-started", "a step refers to a node that has not been started yet",
        "A node with `start = \"manual\"` exists only after a `start` step. Before that, it cannot be targeted or \
         queried.";
    NEVER_STARTED = "scenario/never-started", "no step starts the nodes of a manually started group",
        "Nodes in a group with `start = \"manual\"` run only after a `start` step names them. Without that step, the \
         run would appear complete without testing them. Add a `start` step, or remove `start = \"manual\"`.";
    NOT_PREPARED = "scenario/not-prepared", "a running network was not prepared for a step",
        "Some steps need a resource that cannot be added to running nodes: a peer address for a twin, the FUSE file \
         system, a cluster node of the target's own, a setting, or a funded account in the genesis. A run prepares \
         these for the steps of its file. For steps that are sent later, list them under [prepare], or pass --prepare \
         to `trialnet up`.";
    ALREADY_STARTED = "scenario/already-started", "a step starts a node that is already running",
        "`start` applies to nodes with `start = \"manual\"` and to nodes that a `kill` or `stop` keeps down. Use \
         `heal` to resume a paused node and `restart` to restart a running one.";
    ALREADY_DOWN = "scenario/already-down", "a fault or expectation targets a node that is down",
        "An earlier fault keeps the node down at that point, so another fault could not be verified and the node \
         could not answer a query. Heal the earlier fault first, or choose other nodes.";
    PARTITION = "scenario/partition", "the sides do not form a valid partition",
        "Each node must be on exactly one side. If some nodes are not listed, set `others` to \"alone\" (each on its \
         own side) or \"with-first\". A partition must cut at least one link. `direction = \"one-way\"` requires \
         exactly two sides and blocks traffic from the first to the second. The two lists of a `cut_link` must not \
         overlap.";
    TOPOLOGY = "scenario/topology", "the groups' peers do not form one network",
        "A group with `peers` or `topology` has only the links that it or another group asks for. Every node must be \
         connected to all others, directly or through other nodes, both at the start and once all nodes have started. \
         Seed nodes do not count as a connection, and must be full nodes that start with the network. All members of \
         a Raft cluster must be peers.";
    PICK = "scenario/pick", "a pick is invalid or cannot be satisfied",
        "`pick` is a string: a number such as \"1\", \"half\", \"f\" (the most nodes that can fail without a halt), \
         \"f+1\" (the fewest whose failure halts the chain), \"minority\" (less than half of the voting power), or \
         \"leader\" (the current proposer). The candidates are the listed nodes that are started and have no declared \
         fault.";
    UNSUPPORTED = "scenario/unsupported", "the nodes or the chain do not support a feature",
        "The scenario uses a feature that the chain lacks, or that needs a capability that its nodes lack. For \
         example, local processes have no node agent, and the pods of `deploy` and `attach` have no supervisor. The \
         message gives the reason and an alternative. The book's compatibility reference lists all capabilities.";
    KILL = "scenario/kill", "a kill has incompatible options",
        "`method = \"process\"` (the default) immediately kills all of a node's processes, or one `component`; `for` \
         sets how long they stay down. \"delete\" (with an optional `grace`), \"force-delete\" and \"evict\" remove \
         the whole pod, which Kubernetes then recreates. Of these, only an eviction can set `expect_blocked`.";
    KUBE_NODES = "scenario/kube-nodes", "a cluster node fault is invalid",
        "Each node targeted by `drain`, `cordon` or `node_failure` is scheduled on a cluster node that it shares with \
         no other node of the network. The targets must therefore be known before the run, and their volumes must not \
         be bound to a cluster node before the pod is scheduled. A drain with `expect_blocked` affects no nodes, so it \
         has no duration and loses no data.";
    REGIONS = "scenario/regions", "the regions or their latency table are invalid",
        "`regions = { eu = [\"group:eu\"], us = [\"group:us\"] }` with `latency = { eu-us = \"40ms\" }`, in \
         `[network]` or in a `delay`, adds the latency to each direction of the links between regions. Every pair of \
         regions needs an entry, named after both regions with a dash between them; \"0ms\" leaves the links \
         unchanged, and `eu-eu` applies within a region. A node can be in at most one region; the links of a node in \
         no region are unchanged. `jitter` applies to all pairs. The latency of `[network]` lasts for the whole run, \
         and delays add to it.";
    REPEAT = "scenario/repeat", "a fault cannot be repeated as specified",
        "`every` and `times` repeat a kill, stop, pause, partition, isolate, delay, packet_loss, bandwidth, stress, \
         disk_fill or disk_read_only fault. The first occurrence is injected immediately, and the others at multiples \
         of `every` after the first is verified. A repeated `partition` or `isolate` is a flapping link; a repeated \
         `kill` is a crash loop. Each occurrence must end on its own (through `for`, or a restart by \
         Kubernetes), and `every` must be at least one second longer than an occurrence. The step completes when the \
         first occurrence is verified; the others run concurrently with later steps under the ids `ID.2`, `ID.3`, and \
         so on. Healing `ID` ends all occurrences, `expect.recovery` is evaluated after the last one, and the run \
         continues until then.";
    ON_RESTART = "scenario/on-restart", "a fault cannot be reapplied to a replacement container",
        "`on_restart` sets what happens to a fault when a target's pod or container is replaced. \"reapply\" (the \
         default) keeps the fault active. \"drop\" ends it for that target as soon as the cluster reports the \
         replacement, and records the time; the target's links are then cleared at both ends, and the fault ends when \
         no targets remain. The quorum analysis treats such a fault as definitely active only until a step that may \
         replace one of its targets. A pause applies to specific processes and is not reapplied to a new container: \
         set \"drop\" if a replacement is expected, or the lost pause is reported as `infra/fault-no-effect`. A \
         read-only volume is writable in the new container for about a second, until the fault is reapplied.";
    STRESS = "scenario/stress", "a stress fault is empty or could cause an OOM kill",
        "`stress = { nodes = [\"validator-0\"], cpu = 2, memory = \"128Mi\", for = \"30s\" }` runs a stressor in each \
         container of the target nodes while the fault is active: `cpu` is the number of busy threads and `memory` is \
         the amount to allocate. Both count toward the container's limits (`resources`), so `memory` requires a \
         `memory_limit` that is large enough for all stress faults that may be active at once. Otherwise the kernel \
         would OOM-kill a process; use `kill` to test that.";
    DISK_FILL = "scenario/disk-fill", "the volume to fill has no size limit, or its owner is unknown",
        "`disk_fill = { nodes = [\"validator-0\"], percent = 100, for = \"20s\" }` keeps each target's first volume \
         filled to that percentage while the fault is active. It uses an unlinked file, so the space is freed even if \
         trialnet crashes. A node that exits because it cannot write is restarted when the fault ends; a node that \
         stalls without exiting needs a `restart`. Blocks that it reported but could not write are then lost, so its \
         height may regress, but not below the height that it reported before the fault. At 100 percent, the quorum \
         analysis treats the targets as possibly down; below that, they must make progress. The volume must have its \
         own size limit: `persistence = \"memory\"` with `[backend.kubernetes] storage = \"64Mi\"` creates a \
         memory-backed volume, which counts toward the `memory_limit` of its containers.";
    DISK_READ_ONLY = "scenario/disk-read-only", "`disk_read_only` cannot target the leader",
        "`disk_read_only = { nodes = [\"validator-0\"], for = \"20s\" }` kills the nodes (SIGKILL), remounts their \
         first volume read-only in their containers, and restarts them. The kill is necessary because a file system \
         cannot be remounted read-only while a file is open for writing. A node that exits as a result is restarted \
         when the fault ends; one that keeps running may then need a `restart`. The quorum analysis treats the targets \
         as possibly down. Blocks that a node reported but could not write are lost, so its height may regress, but \
         not below the height that it reported before the fault. The privileged node agent performs the remount. If \
         trialnet stops renewing the fault's lease, the container is terminated when the lease expires, and the \
         replacement container gets a fresh mount.";
    CORRUPT_FILES = "scenario/corrupt-files", "file corruption targets a node that may be running, or no file",
        "`corrupt_files = { nodes = [\"validator-0\"], file = \"data/cs.wal/*\", bytes = 16 }` flips bits in the \
         files of nodes that an earlier `kill` or `stop` keeps down until a later `heal` or `start`. The seed \
         determines which bytes change. The path is relative to the node's home directory, its first volume. Like \
         `wipe`, this is a declared data loss, so the node's height may reset. The node is still expected to start and \
         recover; if it exits, the finding is `liveness/exit`.";
    API_OUTAGE = "scenario/api-outage", "an API server outage overlaps with something that needs the API server",
        "`api_outage = \"20s\"` pauses the API server of a kind cluster. The step lasts for that duration, and the \
         chain must keep making progress, so the nodes must be observed from inside the cluster (`[observe] from = \
         \"cluster\"`). During the outage, trialnet cannot renew leases, heal faults or send transactions, so active \
         faults, `network.latency`, running background steps and `[chaos]` are not allowed. The outage ends on its \
         own, even if trialnet is killed.";
    SNAPSHOT = "scenario/snapshot", "a snapshot would be inconsistent or would not persist",
        "`snapshot = { nodes = [\"validator-3\"] }` copies the data of nodes that an earlier `kill` or `stop` keeps \
         down. `restore = { of = \"old\" }` takes the id of that step and replaces the data with the copy; the nodes \
         must be down again. The copy is stored in the node's own volume, which must be persistent; `wipe` does not \
         delete it. After a restore, the node starts at the snapshot's height and must catch up. A validator keeps its \
         current signing state.";
    UPGRADE = "scenario/upgrade", "an upgrade cannot be performed or verified as specified",
        "`upgrade = { to = \"0.38.26\", nodes = [\"group:validator\"], strategy = \"rolling\" }` stops nodes and \
         restarts them with another version on their existing data. It proceeds to the next batch once the upgraded \
         nodes have caught up and the chain has produced `gate.blocks` more blocks. The data must be persistent \
         (`persistence = \"volume\"`), and the nodes must be on a different version beforehand. On a chain whose \
         binaries trialnet cannot ask for their version, the upgrade needs `reported_version` or `expect_version`. \
         `batch` sets the batch size for \"batch\" and \"canary\", and `max_unavailable` limits it. `config`, `env` \
         and `args` change the nodes' settings, with or without `to`. With \"at-height\", the nodes exit on their own \
         at `height`, if the chain has such a setting. Adding `plan`, for example \"v045-to-v046\", makes it a \
         governance upgrade (Cosmos SDK): trialnet submits the proposal and has all validators vote, and every node \
         must halt at exactly `height`, still running and responding, before it is upgraded. Without `to` or new \
         settings, no node is upgraded and all stay at that height. `rollback = { of = \"roll\" }` reverts a completed \
         upgrade, starting with the most recently upgraded node; an older version is treated like any other.";
    VALIDATORS = "scenario/validators", "a validator set change has no effect or would break the chain",
        "`validators = { add = [\"full-0\"], remove = [\"validator-3\"], powers = { validator-0 = 20 } }` adds \
         validators, removes validators and changes voting powers, one at a time and in that order. The step completes \
         when the chain's validator set reflects the changes; from then on, the quorum analysis uses the new powers. \
         An added node must not already be a validator, and a removed node must be one: removing a key that is not a \
         validator halts every CometBFT node. At least one validator must remain. On a Cosmos SDK chain, one unit of \
         power is a stake of one million tokens; on Clique, the sealers vote on the change and each has a power of \
         one. `move = { from = \"validator-0\", to = \"full-0\" }` moves a validator's key to a full node, which \
         requires stopping both.";
    KEYS_LOST = "scenario/keys-lost", "keys generated in place need a persistent volume",
        "With `keys = \"in-place\"`, a Job generates each validator's key in the node's volume, which holds the only \
         copy. With `persistence = \"ephemeral\"` or \"memory\", that volume is deleted with the Job's pod, before the \
         node starts. Use `persistence = \"volume\"` or `keys = \"random\"`.";
    TWIN = "scenario/twin", "a twin cannot be started or selected here",
        "`twin` starts a second instance of a validator, named `VALIDATOR-twin`, and requires `unsafe_double_sign = \
         true`. A validator has one twin at a time, which runs the version that the validator started with. Link \
         faults and expectations can select a twin by its name; no other step can.";
    WIPE = "scenario/wipe", "data loss is undeclared, or `wipe` is invalid here",
        "`wipe = true` declares that a node loses its data, after which its height may reset. With `persistence = \
         \"ephemeral\"`, it is required on any step that terminates a node's process or pod; with \"memory\", on any \
         step that terminates its pod; with \"volume\", it is optional on steps that terminate a process. A wipe \
         keeps the signing state (data/priv_validator_state.json in CometBFT, or a chain definition's \
         `signing_state`). If the chain has none, or the whole volume is lost, a wiped validator may double-sign, \
         which requires `unsafe_double_sign = true`. That key also deletes a signing state that could be kept.";
    KUBERNETES = "scenario/kubernetes", "a setting is invalid for Kubernetes",
        "Quantities use Kubernetes notation (\"50m\" of CPU, \"128Mi\" of memory). A request must not exceed its \
         limit. Names must be valid Kubernetes names: lower-case letters, digits and dashes.";
    OBJECT_PATCH = "scenario/object-patch", "a patch for trialnet's Kubernetes objects is invalid",
        "An entry of `patches` can set labels, annotations and the `spec` of pods. It cannot change the fields on \
         which the supervisor, the faults or the cleanup depend, such as a container's command or an object's \
         finalizers.";
    APP = "scenario/app", "the application definition is invalid",
        "`[network.app]` needs a `binary`, or an `image` and the `program` in it. Its `args` must contain \
         `{{ socket }}`, which is the path of its Unix socket. The application replaces CometBFT's built-in one; \
         the devnode does not support external applications.";
    QUERY = "scenario/query", "a query or a request to a node is invalid",
        "A request has one of three keys: `request` (an HTTP path such as \"/status\", or a JSON-RPC method), `grpc` \
         (\"package.Service/Method\") or `command`. A JSON pointer, in `pointer` or after a `#`, selects a value from \
         the response: `height = \"/status#/result/height\"`. A chain definition needs a `client` or a `height` query. \
         The page \"Templates and queries\" of the book describes all keys.";
    DEFINITION = "scenario/definition", "a chain definition is incomplete or invalid",
        "A chain definition says what to run (`[components.NAME]` with `binary`, or `image` and `program`), how to \
         prepare the nodes (`files` and `[[jobs]]`), and how to query them (`client` or `[queries]`). One component \
         must have a port named `rpc`. `trialnet init --chain custom` writes an example, and `trialnet chain check \
         FILE` tests a definition.";
    SERVICE = "scenario/service", "a service is invalid, or a step cannot target it",
        "`[services.NAME]` needs a program, and a name that no node or group has. Its `ready` check is an open `port`, \
         a request or a `log` line. Steps select a service only by its name: process and resource faults, `start`, \
         `run`, and `expect.log`, `expect.restarts`, `expect.rpc` and `expect.metric`.";
    TEMPLATE = "scenario/template", "a template is invalid or uses an unknown name",
        "Templates use the syntax of MiniJinja (Jinja2): `{{ node.home }}` inserts a value, and \
         `{% for peer in peers %}…{% endfor %}` repeats text. An unknown name is always an error; the message lists \
         the valid names. Write `{{ '{{' }}` for literal braces. The page \"Templates and queries\" of the book \
         lists all variables and filters, and \"Limits and platforms\" the limits of a template's work and output.";
    DEPLOY = "scenario/deploy", "invalid `deploy`, `apply` or `patch`",
        "A group with `deploy` gets its pods from your manifests or Helm chart, and needs a `selector` that matches \
         them. `apply` and `patch` change objects; declare what that does to the group's pods with `rollout` or \
         `replicas`. Each rendered manifest must be YAML whose documents have `apiVersion`, `kind` and \
         `metadata.name`. The page \"Your own charts and pods\" of the book has examples.";
    MISBEHAVE = "scenario/misbehave", "unknown or invalid misbehavior",
        "`behavior` is the name of a devnode misbehavior. Some take `=VALUE` or `:PEER+PEER`, and a trailing \
         `@HEIGHT` sets the starting height. Examples: \"wrong-hash@12\", \"height-regression=3@20\", \
         \"withhold-votes:validator-1\". `trialnet explain` lists the misbehaviors as `misbehave/NAME`.";
    WINDOW = "scenario/window", "a time window is missing or contradictory",
        "An expectation takes at most one of `within` (eventually), `for` (continuously) and `never = true` (until \
         the end of the run). Without any of them, it is checked immediately; `log` requires one. `when` takes \
         `height` with `within`, or `after`, or `progress_of` (a background `upgrade`) with `nodes_done` and `within`.";
    BOUNDS = "scenario/bounds", "an expectation can never pass, or states no condition",
        "The expectation has no bound, contradictory bounds, or a value that no node can report at that step: more \
         peers than there are nodes, a version that no node runs, or a height that the chain has already passed. An \
         expectation that always holds gets the warning `scenario/vacuous-expectation` instead.";
    TX = "scenario/tx", "a transaction would be rejected or would break the chain",
        "A `tx` step sends `value = \"key=value\"` or `power = { validator = …, to = … }`. On Ethereum, it can also \
         deploy a contract with `code = \"0x…\"`, or call the contract of an earlier step with `call = \"ID\"` and an \
         `input`. On a Cosmos SDK chain, it can send a `message` that the account `from` signs. Removing a key that is \
         not a validator halts every CometBFT node; removing the last validator halts any chain.";
    CHAOS = "scenario/chaos", "a chaos schedule cannot be generated or executed",
        "`[chaos]` either generates a schedule from the seed, which requires `duration`, or takes an explicit \
         `[[chaos.schedule]]`, which cannot be combined with the generator's keys. Each scheduled fault starts at \
         `at`, names its nodes and must end on its own. An empty schedule is rejected because it would test nothing. \
         A generated schedule gets a warning if the budget has no room for `duration` / `every` faults, or if it lacks \
         one of its `kinds`.";
    RUN_TIMEOUT = "scenario/run-timeout", "the steps take longer than the run timeout",
        "Either the steps' waits and `for` windows add up to more than `timeouts.run` (10m by default), so the run \
         could never finish, or a `within` deadline falls after that timeout, so the run could time out first (a \
         warning). Increase `timeouts.run` or shorten the steps.";
    QUORUM_CHAOS = "quorum/chaos", "a chaos schedule may halt the chain",
        "Unless `allow_halt = true`, the nodes that are down or cut off at once must not exceed the fault tolerance \
         of the chain's consensus. Either the explicit schedule exceeds it, or the steps' faults exceed it together \
         with chaos faults, which can be injected at any time. The message shows the quorum calculation. Target fewer \
         nodes, or set `allow_halt = true` with a numeric `budget`.";
    QUORUM_PICK = "quorum/pick", "the available voting power cannot satisfy a pick",
        "`f`, `f+1`, `half` and `minority` are based on the voting power that remains under the faults that may be \
         active at that step. The message shows the quorum calculation. Heal earlier faults first, add validators, or \
         pick fewer nodes.";
    NO_ELIGIBLE_NODES = "quorum/no-eligible-nodes", "an expectation may have no eligible nodes",
        "Without `nodes`, expectations on lag, peers, version, validators, restarts and logs, as well as `expect.tx` \
         and `expect.balances`, check only nodes that have no active fault. At this step, every node has one, so \
         nothing would be checked. Set `nodes` explicitly, or heal the fault first.";
    CONTRADICTION = "quorum/contradiction", "an expectation contradicts the quorum analysis",
        "Under the faults active at that step, the expectation cannot hold: it expects progress when the chain must \
         halt, or a halt when the chain must make progress. The message shows the quorum calculation. Change the \
         faults, heal them earlier, or change the expectation. If the calculation does not describe your chain, add \
         `allow = [\"quorum/contradiction\"]` to the step.";
    UNDECLARED_HALT = "quorum/undeclared-halt", "a fault halts the chain, but no step expects the halt",
        "The active faults leave no quorum, and there is no `expect.halt` before the fault can end. Add one, so that \
         the run verifies the halt, or target fewer nodes.";
    UNDETERMINED = "quorum/undetermined", "the quorum analysis cannot determine whether the chain makes progress",
        "Whether the step succeeds depends on timing or on the choice of targets. A fault with a duration counts as \
         possibly active until a step heals it or expects its recovery. Add such a step, name the target nodes, or \
         allow more time. If the scenario is correct, add `allow = [\"quorum/undetermined\"]` to the step.";
    MAX_UNAVAILABLE = "quorum/max-unavailable", "an upgrade may take down more nodes at once than the quorum tolerates",
        "`max_unavailable` asserts that the chain makes progress while any set of that many upgraded nodes is down, \
         in addition to the faults that may be active. The message shows a quorum calculation in which it may not. \
         Lower the value, or omit it if a brief halt is acceptable; each batch is then analyzed like a `restart` of \
         its nodes.";
    FAULT_TOO_SHORT = "scenario/fault-too-short", "a fault will end before the expectation under it is met",
        "An expectation that starts while a fault is active must be met before the scenario ends that fault, or the \
         run is inconclusive (`evidence/fault-ended`). At the network's block time, this fault is too short. This is a \
         warning. To test the chain under the fault, lengthen the fault, or remove its `for` and `heal` it after the \
         expectation. To test the chain after the fault, put `expect.recovery` before the expectation.";
    RECOVERY_IMPOSSIBLE = "quorum/recovery-impossible", "recovery is expected from a fault that is still active",
        "`expect.recovery` is measured from the time that the fault's revert is verified, but nothing ends the \
         fault. Add a `heal` or `start` step before it, or give the fault a `for`.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_scenario_or_quorum_prefix() {
        for (code, _, _) in CODES {
            assert!(code.starts_with("scenario/") || code.starts_with("quorum/"), "{code}");
        }
    }
}
