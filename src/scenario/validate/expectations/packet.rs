//! The `packet` expectation.

use trialnet_model::plan::ibc::PacketState;

use super::prelude::*;

tables! {
    /// Follows the IBC packet of a `tx` step with `transfer` on both networks, until it reaches a state. By default,
    /// the step waits for `timeouts.start`.
    ExpectPacket "`packet`" = "of" {
        /// The state that the packet must reach. Default: "acknowledged".
        state: PacketState,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless("a packet is in the state of two networks, and not of a node"),
    tests: Tests::Event,
    same: Part::IS_EVENT,
    statistic: Part::IS_EVENT,
    of: Applies,
    within: Applies,
    r#for: Part::HAPPENS_ONCE,
    never: Meaningless("a packet ends in exactly one state, so expect that one"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[networks.hub]
chain = "cosmos-sdk"
accounts.alice = "1000stake"
validators = 1

[networks.zone]
chain = "cosmos-sdk"
accounts.bob = "1000stake"
validators = 1

[services.relayer]
extends = "hermes"
binary = "hermes"
connects = ["hub", "zone"]

[[steps]]
id = "pay"
network = "hub"
tx.transfer = { from = "alice", to = "zone/bob", amount = "100stake" }

[[steps]]
network = "hub"
expect.packet = { of = "pay" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectPacket>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectPacket {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let state = self.state.value().unwrap_or(PacketState::Acknowledged);
        let condition = find_transfer(step).map(|of| Condition::Packet { of, state });
        step.on_event(condition)
    }
}

crate::raw::keywords!(impl PacketState);

/// Returns the ID of the step that has sent the packet.
fn find_transfer(step: &mut ExpectStep<'_, '_>) -> Option<StepId> {
    let of = step.earlier_step(RefKind::Tx)?;
    if step.ctx.plan.transfers().all(|(id, _)| *id != of.value) && !step.ctx.may_have_rejected(&["tx"]) {
        let message = format!("`{of}` is not a transfer");
        let help = "use `expect.tx`, or send the tokens with `tx.transfer`";
        return step.out.reject(code::TX, &of.at, message, "has no packet", help);
    }
    Some(of.value)
}
