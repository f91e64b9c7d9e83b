//! The keys of `[[steps]]`, `[load]` and `[chaos]`, except for faults and expectations.

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_model::Ms;
use trialnet_model::plan::governance::Vote;
use trialnet_model::plan::upgrade::{OnFailure, Strategy};

use super::expect::Expect;
use super::expect::PredicateKeys;
use super::objects::{Apply, Patch};
use super::read::{At, Input, Read};
use super::run::Run;
use super::table::{Definitions, keywords, tables};
use super::value::{Config, Named, NodeCount, Selectors, UpgradeHeight};
use crate::diag::Problem;
use crate::fault_type::AnyFault;

tables! {
    /// A step: exactly one action, plus optional common keys.
    Step "a step" {
        /// ID that other steps use to refer to this step. Default for faults: `step-N`.
        id: String,
        /// Display name of the step in the output and the reports.
        name: String,
        /// The network that the step acts on, in a scenario with `networks`. Optional for `wait`, `join` and a `run` on
        /// the host.
        network: String,
        /// A condition that must be met before the step starts.
        when: When,
        /// ID of a fault during which the expectation must be met, even if Kubernetes decides when it ends, as for a
        /// deleted pod. Otherwise the run is inconclusive. Only for a step that waits with `within`.
        during: String,
        /// Continues with the next step even if this one fails. Only for `expect`, `run`, `upgrade` and `rollback`
        /// steps.
        r#continue: bool,
        /// Code of a finding that must occur while this step runs, such as "upgrade/exited", on one of the step's nodes
        /// if it names any. The step then succeeds, and later steps must repair the nodes. Only for `expect`, `run`,
        /// `upgrade`, `rollback` and `wait` steps.
        fails_with: String,
        /// Starts the next step without waiting for this one. Only for `load`, `wait`, `restart`, `upgrade`, `apply`,
        /// `patch`, `run` and `expect` steps.
        background: bool,
        /// Codes that the quorum analysis does not report for this step, such as "quorum/undetermined". Allowing
        /// "quorum/contradiction" also makes the judge trust this step over its own quorum calculation. On a
        /// fault, "liveness/stall" lets the chain stall until the fault is reverted.
        allow: Vec<At<String>>,
        /// Makes the Kubernetes API server unresponsive for this duration, from 2s to 45s. Requires a kind cluster
        /// and an in-cluster observer.
        api_outage: Ms,
        /// Starts nodes that have `start = "manual"` or were stopped or killed.
        start: StartNodes,
        /// Changes how many nodes of a group are running, by starting or stopping nodes.
        scale: Scale,
        /// Upgrades nodes to another version, keeping their data.
        upgrade: Upgrade,
        /// Rolls back an upgrade.
        rollback: Rollback,
        /// Creates or updates Kubernetes objects from manifests.
        apply: Apply,
        /// Changes a Kubernetes object, or the values of a Helm release.
        patch: Patch,
        /// Adds or removes validators or changes their voting power, then waits until the on-chain validator set
        /// reflects the change.
        validators: Membership,
        /// Corrupts files of nodes that are down.
        corrupt_files: CorruptFiles,
        /// Takes a snapshot of the data of nodes that are down.
        snapshot: Snapshot,
        /// Restores the data of nodes that are down from a `snapshot`.
        restore: Restore,
        /// Reverts the faults with these IDs, or "all" that are active.
        heal: Vec<At<String>>,
        /// Waits for this duration.
        wait: Ms,
        /// Sends transactions at a fixed rate.
        load: Load,
        /// Runs a command on the host or inside a node, and checks its exit code.
        run: Run,
        /// Sends one transaction.
        tx: Tx,
        /// Cosmos SDK: submits a governance proposal, votes with the validators, and waits until it has been executed.
        propose: Propose,
        /// Makes a node mine blocks, on a chain whose definition has a `mine` request.
        mine: Mine,
        /// Waits for a background step to finish.
        join: Join,
        /// Checks a condition on the network, such as its height. The step fails if the condition is not met.
        expect: Expect,
        ..fault: AnyFault<false>,
    }

    /// Delays a step until a height, a time, a point in an upgrade, or an event.
    When "`when`" {
        /// Waits until a quorum of the validators has reached this block height.
        height: u64,
        /// Maximum time to wait. Default: `timeouts.start`, plus two block times for each block up to `height`.
        within: Ms,
        /// Delays the step by this duration.
        after: Ms,
        /// ID of a background `upgrade` to wait on. Requires `nodes_done`.
        progress_of: String,
        /// Number of nodes that must have been upgraded and have passed the upgrade's health check. Requires
        /// `progress_of`.
        nodes_done: u64,
        /// Waits until a node has logged a line that matches this regular expression, since the last step other than
        /// an expectation began.
        log: String,
        /// Waits until a metric of a node passes a test.
        metric: WhenMetric,
        /// If true, waits until a node reports that it is syncing, or is at least two blocks behind the quorum.
        catching_up: bool,
        /// Waits until the chain has made no block for this long.
        halted: Ms,
        /// Waits for this many calls of `fsync` or `fdatasync` by one node, and holds the last call until the step's
        /// fault is injected. The node runs on a FUSE file system.
        fsync: u64,
        /// The nodes on any of which the event of `log`, `metric`, `catching_up` or `fsync` may occur. Default: all.
        nodes: Selectors,
        /// If true, the step starts after `within` even if its event has not occurred. By default, it then fails.
        optional: bool,
    }

    /// A test of a metric that nodes serve at `/metrics` on their port `metrics`.
    WhenMetric "`when.metric`" {
        /// Name of the metric, including a suffix such as `_count`.
        name: String = required,
        /// Labels that a series must have, for example { step = "Commit" }.
        labels: Named<String>,
        ..predicate: PredicateKeys,
    }

    /// The faults are either generated from the seed for a `duration`, or listed in `schedule`. Times are relative to
    /// when the network is ready, and the run continues until the last fault ends. A generated fault waits for earlier
    /// ones to make room in `budget`. A fault that would still exceed it is skipped, and the reason is recorded.
    Chaos "`chaos`" {
        /// How long after the network is ready new faults may start.
        duration: Ms,
        /// Mean interval between the starts of faults, at least 50ms. The schedule has `duration` / `every` faults; a
        /// warning says if `budget` has no room for them. Default: the longest `for` plus `margin`.
        every: Ms,
        /// Minimum and maximum duration of each fault. Default: 6 and 10 block times, but at least ["2s", "3s"].
        r#for: Vec<At<Ms>>,
        /// The kinds of fault: a name, a list of names, or a table of weights such as { kill = 2, pause = 1 }. A kind
        /// is any fault that `schedule` accepts, or "one_way" for a one-way partition. Each occurs at least once if
        /// there are enough faults. Default: `kill`, `pause`, `stop`, `restart`, `isolate`, `partition` and `delay`.
        kinds: Kinds,
        /// Nodes that generated faults may target. Default: all nodes that start with the network.
        nodes: Selectors,
        /// How many nodes may have a fault at the same time: "f" (default) for as many as can fail without halting the
        /// chain, or a count such as 1. Even with a count, the faults may halt the chain only if `allow_halt = true`.
        budget: NodeCount,
        /// Allows the scheduled faults to halt the chain. `budget` must then be a node count.
        allow_halt: bool,
        /// Confirms that validators may double-sign. Required if `kinds` lists `twin`.
        unsafe_double_sign: bool,
        /// Minimum and maximum latency of a `delay`. Default: ["20ms", "200ms"].
        latency: Vec<At<Ms>>,
        /// Minimum and maximum percentage of packets that a `packet_loss` drops, from 1 to 90. Default: [5, 20].
        percent: Vec<At<u64>>,
        /// Time that targets get to catch up after a fault ends. When generating the schedule, trialnet counts them
        /// against `budget` for this long. Default: 3 block times, but at least 3s.
        margin: Ms,
        /// Timeout for a fault's targets to catch up after it ends. Default: `timeouts.settle`.
        recovery: Ms,
        /// An explicit schedule, used instead of generating one.
        schedule: Vec<At<Scheduled>>,
    }

    /// An entry of `chaos.schedule`: exactly one fault, which must end on its own and cannot use `pick = "leader"`.
    Scheduled "a scheduled fault" {
        /// Start time, relative to when the network is ready.
        at: Ms = required,
        /// ID of the fault. Default: `chaos-N`.
        id: String,
        ..fault: AnyFault<true>,
    }

    /// Starts nodes.
    StartNodes "`start`" {
        /// Nodes to start.
        nodes: Selectors = required,
    }

    /// Sets the number of running nodes in a group. Starts the stopped nodes with the lowest numbers (like `start`), or
    /// stops the running nodes with the highest numbers (like `stop`).
    Scale "`scale`" {
        /// Name of the node group to scale.
        group: String = required,
        /// Number of nodes that should be running, from 0 to the group's `count`.
        to: u64 = required,
    }

    /// Changes the version (a downgrade is allowed), the settings, or both, keeping the nodes' data. Nodes are upgraded
    /// in batches, and each batch must pass a health check (`gate`) before the next one starts.
    Upgrade "`upgrade`" {
        /// Target version: one that trialnet has built in for the chain, or an entry of `versions`. Omit it to change
        /// only the settings.
        to: String,
        /// Configuration to merge into the nodes' current configuration. Genesis keys are allowed only if a running
        /// chain accepts them, such as Ethereum's hard fork heights.
        config: Config,
        /// Templates of environment variables to merge into the nodes' current environment.
        env: Named<String>,
        /// Templates of arguments to append to those of the upgraded nodes.
        args: Vec<At<String>>,
        /// Nodes to upgrade. Default: all started nodes that have no active fault and run a different version.
        nodes: Selectors,
        /// Restarts only this component of each node, for example "execution", while the others keep running. `to` must
        /// change only this component's program. Default: all components.
        component: String,
        /// How the nodes are divided into batches. Default: "at-height" with `plan`, and otherwise "rolling".
        strategy: Strategy,
        /// The height at which the nodes halt. Only with `strategy = "at-height"`. With `plan`, it can be relative:
        /// "+20" is 20 blocks above the chain's height when the step starts. Default with `plan`: soon after the vote.
        height: UpgradeHeight,
        /// Name of the upgrade plan to propose through on-chain governance. It must match the name of the upgrade
        /// handler in the new binary. Only with `strategy = "at-height"`. All nodes halt at `height` and keep serving
        /// RPC. Without `to` or new settings, no node is upgraded and the chain stays halted. Without `height`, the
        /// name of an earlier step's plan means that `nodes` halt at it while they replay the chain.
        plan: String,
        /// Whether each node replaces its own binary at the height of `plan`, as under Cosmovisor. Trialnet restarts
        /// nothing. Requires `expect_version`. Default: false.
        supervised: bool,
        /// Whether to propose `plan` as an expedited proposal, which has a shorter voting period and needs a larger
        /// majority. Requires Cosmos SDK 0.50 or later. Default: false.
        expedited: bool,
        /// The `info` of `plan`: a text, or a table that is sent as JSON. Cosmovisor downloads the binaries that it
        /// names. Default: none.
        info: serde_json::Value,
        /// Cosmos SDK: the module versions and parameters that the upgrade may change, such as "modules.bank" or
        /// "params.staking". Any other change fails the step. Default: any.
        changes: Vec<At<String>>,
        /// Number of nodes per batch. Required with `strategy = "batch"`. With "canary", it applies to the batches
        /// after the first node and defaults to 1.
        batch: u64,
        /// Time to wait after a batch passes its health check (`gate`), before the next batch starts. Default: none.
        pause: Ms,
        /// The health check that each batch must pass before the next one starts.
        gate: Gate,
        /// Maximum number of nodes that the upgrade takes down at the same time. Validation checks that the chain keeps
        /// its quorum with this many of the upgraded nodes down, whichever they are.
        max_unavailable: u64,
        /// What to do if an upgraded node does not restart, reports the wrong version or fails the health check
        /// (`gate`). Default: "stop".
        on_failure: OnFailure,
        /// The version string that the nodes must report afterwards. Default: the target version's
        /// `reported_version`, or else the version that its binary states.
        expect_version: String,
    }

    /// Rolls back an upgrade. Its nodes return to their previous version and settings, in reverse batch order, and keep
    /// their current data. Each batch must pass the upgrade's health check (`gate`).
    Rollback "`rollback`" {
        /// ID of the `upgrade` step. Default: the latest one.
        of: String,
    }

    /// The health check after each upgrade batch. The upgraded nodes must get past the highest block that any node had
    /// when they came back up, and the chain must commit new blocks.
    Gate "`gate`" {
        /// Number of new blocks that the chain must commit, at least 1. Default: 2.
        blocks: u64,
        /// Timeout for this health check, measured from when the upgraded nodes respond. Default: `timeouts.start`.
        within: Ms,
    }

    /// Adds or removes validators or changes their voting power. Changes are applied one at a time, each after the
    /// on-chain validator set reflects the previous one.
    Membership "`validators`" {
        /// Nodes to add as validators, using the keys they already have. They do not need to be started.
        add: Selectors,
        /// Voting power of each added validator. Default: 10, as for a group.
        power: u64,
        /// New voting power by node name, for example { validator-0 = 20 }.
        powers: Named<u64>,
        /// Validators to remove from the set. The nodes keep running.
        remove: Selectors,
        /// Moves a validator's key to another node. Can only be combined with `within`.
        r#move: MoveKey,
        /// Waits until the chain jails these validators for downtime, which removes their voting power. Can only be
        /// combined with `within`.
        jailed: Selectors,
        /// Unjails these validators, which must be online again, and restores their voting power. Can only be combined
        /// with `within`.
        unjail: Selectors,
        /// Timeout for all validator changes of this step together. Default: `timeouts.start`.
        within: Ms,
    }

    /// Moves a validator's key: stops two nodes and swaps their consensus keys and signing state. `to` takes over as
    /// the validator, and `from` continues as a full node.
    MoveKey "`move`" {
        /// The validator that currently has the key.
        from: String = required,
        /// The node that receives the key. It must be started and must not be a validator.
        to: String = required,
    }

    /// Flips bits in files of nodes that are down. This cannot be reverted. The nodes may lose data, so a decrease of
    /// their height is not reported as a violation.
    CorruptFiles "`corrupt_files`" {
        /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
        nodes: Selectors = required,
        /// File pattern, relative to the node's home directory (its first volume). `*` matches any part of a name:
        /// "data/cs.wal/*".
        file: String = required,
        /// Number of bytes to corrupt in each file, from 1 to 4096, chosen using the seed. Default: 16.
        bytes: u64,
    }

    /// Takes a snapshot of the data of nodes that are down, for a later `restore`.
    Snapshot "`snapshot`" {
        /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
        nodes: Selectors = required,
    }

    /// Restores nodes' data from a `snapshot`; the nodes must then catch up. A validator's signing state is kept if the
    /// chain stores it in a separate file (CometBFT, Cosmos SDK).
    Restore "`restore`" {
        /// ID of the `snapshot` step. An earlier `kill` or `stop` must be keeping its nodes down. Default: the latest
        /// snapshot.
        of: String,
        /// Also restores the signing state, so that a validator may double-sign. Required to restore a validator on a
        /// chain that does not keep its signing state in separate files.
        unsafe_double_sign: bool,
    }

    /// Sends transactions at a fixed rate, or at one that rises until the chain no longer keeps up.
    Load "`load`" {
        /// How long to send transactions; for a ramp, at each rate.
        r#for: Ms = required,
        /// Makes each transaction call an Ethereum contract: the ID of the `tx` step that deployed it.
        call: String,
        /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
        input: String,
        ..common: SteadyLoad,
    }

    /// Sends transactions at a fixed rate in the background, until the steps and the chaos schedule finish.
    SteadyLoad "`load`" {
        /// Transactions per second: greater than 0, at most 1000000. In a step, a table makes the load a ramp. Required
        /// unless the load is generated, whose default is 10.
        rate: Rate,
        /// If true, the transactions are generated: on a Cosmos SDK chain from all of its message types, and otherwise
        /// from the `operations` of its definition. Some are meant to fail. Default: false.
        generate: bool,
        /// Generated transactions of an earlier run, to send again at the same heights. `explore` writes this list.
        replay: Vec<At<Value>>,
        /// Transaction size in bytes, from 32 to 65536. Default: 64.
        size: u64,
        /// If true, clients record their writes or transfers, and every node is checked against them at the end of the
        /// run. `rate` is then an upper limit. Default: false.
        checked: bool,
        /// Nodes that receive the transactions, round-robin. Default: all nodes that are started and have no active
        /// fault when the load begins.
        nodes: Selectors,
        /// Sends the transactions through this Kubernetes Service, from a pod, instead of to `nodes`: "NAME", or
        /// "NAME:PORT" with the name or number of the Service's port.
        service: String,
    }

    /// A rate that rises in stages. The load ends after the first stage of which the chain commits less than 90 %, and
    /// reports the highest sustained rate.
    Ramp "`rate`" {
        /// Transactions per second in the first stage.
        from: f64 = required,
        /// Transactions per second in the last stage.
        to: f64 = required,
        /// How much the rate rises from one stage to the next. Default: `from`.
        step: f64,
    }

    /// A transfer over the first open IBC channel to another network.
    Transfer "`transfer`" {
        /// The account of this network that sends the tokens and pays the fee.
        from: String = required,
        /// The account that receives, as "NETWORK/ACCOUNT".
        to: String = required,
        /// The tokens, such as "100coin". To send vouchers back, put their network first: "40hub/coin".
        amount: String = required,
        /// How long the packet can be received. Default: "1h".
        timeout: Ms,
    }

    /// Makes a node mine blocks.
    Mine "`mine`" {
        /// The node that mines.
        node: String = required,
        /// Number of blocks. Default: 1.
        blocks: u64,
    }

    /// Sends one transaction: `value`, `amount`, `power`, `code`, `call`, `message` or `transfer`. Later templates read
    /// its result as `steps.ID`.
    Tx "`tx`" {
        /// A `key=value` transaction for the chain's built-in key-value application.
        value: String,
        /// Sends tokens, such as "500stake" or "1ether". Requires `to`.
        amount: String,
        /// The recipient of `amount`: the name of an account or a node, or the template of an address.
        to: String,
        /// Changes a validator's voting power.
        power: TxPower,
        /// Deploys an Ethereum contract: its creation bytecode, as hex with a `0x` prefix.
        code: String,
        /// Calls a contract: the ID of the `tx` step that deployed it.
        call: String,
        /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
        input: String,
        /// Cosmos SDK: a message of any module, as a table with the key `@type`; a list of messages; or the JSON text
        /// of either. Strings are templates, `{ file = "./PATH" }` stands for a file's bytes, and the field for the
        /// signer may be omitted. Requires `from`.
        message: serde_json::Value,
        /// Cosmos SDK: sends tokens to another network over IBC.
        transfer: Transfer,
        /// The account in `network.accounts`, or the node whose operator, signs `message`, `amount`, `code` or `call`
        /// and pays the fee. Default, except for `message`: a funded account of this step.
        from: String,
        /// Expects the chain to reject the transaction with an error that contains this text, such as "insufficient
        /// funds". The step then waits for the result.
        fails: String,
        /// The node that receives the transaction. Default: the first started node without an active fault.
        node: String,
    }

    /// A governance proposal with `params`, `message` or both. Later templates read `steps.ID.proposal_id`.
    Propose "`propose`" {
        /// The parameters to change, by module, such as { staking.max_validators = 150 }. The others keep their values.
        /// Strings are templates.
        params: serde_json::Value,
        /// The messages to execute, in the form of `tx.message`. Their authority may be omitted.
        message: serde_json::Value,
        /// The votes by node or group name, such as { validator-0 = "no" }. Default: "yes".
        votes: Named<Vote>,
        /// Whether the proposal is expedited. Requires Cosmos SDK 0.50 or later. Default: false.
        expedited: bool,
        /// Expects the proposal not to take effect, for a reason that contains this text: "rejected" for a lost vote,
        /// or a part of the chain's error.
        fails: String,
    }

    /// Changes a validator's voting power.
    TxPower "`power`" {
        /// Name of the validator's node.
        validator: String = required,
        /// New voting power. 0 removes the validator.
        to: u64 = required,
    }

    /// Waits for a background step to finish.
    Join "`join`" {
        /// ID of the background step.
        id: String = required,
        /// Maximum time to wait for the background step. Default: `timeouts.run`.
        within: Ms,
    }
}

/// The `kinds` of `[chaos]` with their weights. A kind in a list has the weight 1.
pub(crate) struct Kinds(pub(crate) Vec<(At<String>, At<u64>)>);

impl Read for Kinds {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let names: Vec<At<String>> = match from.value {
            DeValue::Table(_) => return Named::read(from, out).map(|weights| Self(weights.0)),
            DeValue::Array(_) => Vec::read(from, out)?,
            DeValue::String(_) => vec![At::new(&from.at, String::read(from, out)?)],
            _ => return from.wrong_type("a list or a table", "write `kinds = [\"kill\", \"pause\"]`", out),
        };
        Some(Self(names.iter().map(|name| (name.clone(), name.with(1))).collect()))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        let name = String::schema(definitions);
        json!({ "anyOf": [name, { "type": "array", "items": name }, Named::<u64>::schema(definitions)] })
    }
}

impl Chaos {
    /// Returns the entry of `kinds` for the fault kind with this name.
    pub(crate) fn weight_of(&self, kind: &str) -> Option<&At<u64>> {
        let mut weights = self.kinds.as_ref()?.value.0.iter();
        weights.find(|(name, _)| name.value == kind).map(|(_, weight)| weight)
    }
}

keywords!(impl Strategy, OnFailure, Vote);

/// The `rate` of a load: transactions per second, or a ramp.
pub(crate) enum Rate {
    Constant(f64),
    Ramp(Ramp),
}

impl Read for Rate {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => Ramp::read(from, out).map(Self::Ramp),
            _ => f64::read(from, out).map(Self::Constant),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [f64::schema(definitions), Ramp::schema(definitions)] })
    }
}
