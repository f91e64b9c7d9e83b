//! The keys and the registration of the `upgrade` and `rollback` steps.

use trialnet_model::Ms;
use trialnet_model::capability::need;
use trialnet_model::plan::upgrade::{self, Strategy};

use super::{validate_rollback, validate_upgrade};
use crate::raw::{At, Config, Named, Selectors, UpgradeHeight, keywords, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};

tables! {
    /// Changes the version (a downgrade is allowed), the settings, or both, keeping the nodes' data. Nodes are upgraded
    /// in batches, and each batch must pass a health check (`gate`) before the next one starts.
    UpgradeTable "`upgrade`" = "to" {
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
        gate: GateTable,
        /// Maximum number of nodes that the upgrade takes down at the same time. Validation checks that the chain keeps
        /// its quorum with this many of the upgraded nodes down, whichever they are.
        max_unavailable: u64,
        /// What to do if an upgraded node does not restart, reports the wrong version or fails the health check
        /// (`gate`). Default: "stop".
        on_failure: upgrade::OnFailure,
        /// The version string that the nodes must report afterwards. Default: the target version's
        /// `reported_version`, or else the version that its binary states.
        expect_version: String,
    }

    /// Rolls back an upgrade. Its nodes return to their previous version and settings, in reverse batch order, and keep
    /// their current data. Each batch must pass the upgrade's health check (`gate`).
    RollbackTable "`rollback`" = "of" {
        /// ID of the `upgrade` step. Default: the latest one.
        of: String,
    }

    /// The health check after each upgrade batch. The upgraded nodes must get past the highest block that any node had
    /// when they came back up, and the chain must commit new blocks.
    GateTable "`gate`" {
        /// Number of new blocks that the chain must commit, at least 1. Default: 2.
        blocks: u64,
        /// Timeout for this health check, measured from when the upgraded nodes respond. Default: `timeouts.start`.
        within: Ms,
    }
}

keywords!(impl Strategy, upgrade::OnFailure);

register_step! {
    /// Upgrades nodes to another version, keeping their data.
    "upgrade": UpgradeTable => validate_upgrade,
    StepTraits {
        has_default_id: true,
        can_run_in_background: true,
        on_failure: OnFailure::CanContinue,
        selects_targets: true,
        need: Some(need::REPLACE),
    },
    &[
        ("", r#"
[network]
chain = "cometbft"
validators = 4
version = "0.38.17"

[[steps]]
upgrade = { to = "0.38.26" }
"#),
        ("gate", r#"
[network]
chain = "cometbft"
validators = 4
version = "0.38.17"

[[steps]]
upgrade = { to = "0.38.26", gate = { blocks = 5, within = "1m" } }
"#),
    ],
}

register_step! {
    /// Rolls back an upgrade.
    "rollback": RollbackTable => validate_rollback,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::CanContinue,
        selects_targets: true,
        need: Some(need::REPLACE),
    },
    &[
        ("", r#"
[network]
chain = "cometbft"
validators = 4
version = "0.38.17"

[[steps]]
upgrade = { to = "0.38.26" }

[[steps]]
rollback = {}
"#),
    ],
}
