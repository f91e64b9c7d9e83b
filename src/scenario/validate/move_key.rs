//! Validates moving a validator's key to another node. The move is planned as an upgrade of both nodes that changes
//! only their keys.

use trialnet_model::codes::scenario as code;
use trialnet_model::upgrade::{Gate, KeyMove, OnFailure, Settings, Strategy, Upgrade};
use trialnet_model::{Action, Keys, Ms, Step};

use super::upgrade::{DEFAULT_GATE_BLOCKS, batch};
use super::{Checker, StepContext};
use crate::diag::Span;
use crate::raw::{self, At};
use crate::select::Nodes;

impl Checker<'_> {
    pub(super) fn move_key(
        &mut self,
        ctx: &StepContext,
        membership: &raw::Membership,
        key: &At<raw::MoveKey>,
    ) -> Option<Action> {
        let (from_at, to_at) = (key.from.as_ref()?, key.to.as_ref()?);
        if let Some((other_key, at)) = membership.present.other_than(&["move", "within"]) {
            let message =
                format!("`{other_key}` cannot be combined with `move`, which does not change the validator set");
            let help = "use a separate step for each change";
            return self.reject(code::VALIDATORS, at, message, "conflicting key", help);
        }
        let within = self.timeout_or_start(&membership.within);
        self.require_movable_key(&key.key)?;
        let (from, to) = (self.resolve_node(from_at)?, self.resolve_node(to_at)?);
        self.check_move_roles(from_at, to_at, (from, to))?;
        let nodes = Nodes::from([from, to]);
        self.require_running(&[from].into(), &from_at.at)?;
        self.require_running(&[to].into(), &to_at.at)?;
        self.require_persistent_data(ctx)?;
        let moves = |step: &&Step| match &step.action {
            Action::Upgrade(upgrade) => upgrade
                .nodes()
                .any(|node| [from_at, to_at].iter().any(|at| at.value == *node)),
            _ => false,
        };
        let between = self.unjoined_steps().find(moves).map(|step| step.index + 1);
        if let Some(at) = between {
            let message =
                format!("step {at} may still be upgrading one of these nodes, which would restore its old key");
            let help = "add a `join` step for that upgrade before this step";
            let label = "conflicts with a background upgrade";
            return self.reject(code::VALIDATORS, &key.key, message, label, help);
        }
        let version = self.common_version(ctx, &nodes)?;
        let expect_version = self.expected_version(&version, None)?;
        let power = std::mem::take(&mut self.powers[from]);
        self.powers[to] = power;
        let name = |node| self.name(node);
        // The engine starts the nodes in this order, so the key's previous owner comes first.
        let names = [name(from), name(to)];
        Some(Action::Upgrade(Upgrade {
            id: ctx.id.clone(),
            to: version.value,
            settings: Settings::default(),
            undoes: None,
            keys: Some(KeyMove {
                from: name(from),
                to: name(to),
                power,
            }),
            halt: None,
            halt_messages: Vec::new(),
            proposal: None,
            strategy: Strategy::AllAtOnce,
            batches: vec![batch(&ctx.id, 0, &names)],
            pause: Ms(0),
            gate: Gate {
                blocks: DEFAULT_GATE_BLOCKS,
                within: within?,
            },
            on_failure: OnFailure::Stop,
            expect_version,
            max_unavailable: None,
        }))
    }

    /// Rejects `validators.move` if the chain or the `keys` setting does not allow a key to move with its signing
    /// state.
    fn require_movable_key(&mut self, at: &Span) -> Option<()> {
        let chain = self.chain?;
        let help = "replace the validator instead: `validators = { add = [\"full-0\"], remove = [\"validator-0\"] }`";
        if chain.info().files_moved_with_key.is_none() {
            let message = format!(
                "cannot move a key on {}: its signing state cannot be separated from the node's other data, so it \
                 could double-sign",
                chain.info().name
            );
            return self.reject_on_chain(at, message, help);
        }
        if self.plan.network.keys == Keys::InPlace {
            let message = "cannot move a key with `keys = \"in-place\"`: the only copy is on its node's volume";
            let help = "use `keys = \"random\"`";
            return self.reject(code::VALIDATORS, at, message, "cannot be moved", help);
        }
        Some(())
    }

    /// Checks that `from` is a validator and `to` is not.
    fn check_move_roles(&mut self, from_at: &At<String>, to_at: &At<String>, (from, to): (usize, usize)) -> Option<()> {
        self.require_not_jailed(from, &from_at.at)?;
        self.require_not_jailed(to, &to_at.at)?;
        let (at, message, help) = if from == to {
            (
                to_at,
                format!("`{to_at}` already has this key"),
                "choose a different node",
            )
        } else if self.powers[from] == 0 {
            (
                from_at,
                format!("`{from_at}` is not a validator at this step"),
                "set `from` to the validator to replace",
            )
        } else if self.powers[to] > 0 {
            (
                to_at,
                format!("`{to_at}` is already a validator with its own key"),
                "choose a full node, or remove this node from the validator set first",
            )
        } else {
            return Some(());
        };
        if self.may_have_rejected(&["validators", "tx"]) {
            return None;
        }
        self.reject(code::VALIDATORS, &at.at, message, "invalid node for `move`", help)
    }
}
