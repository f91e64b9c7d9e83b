//! Validates Ethereum contract deployments and calls.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Call, Condition, Expect, Step, Tx, TxBody};

use super::{Checker, RefKind};
use crate::raw::At;

/// Maximum size of Ethereum init code (EIP-3860), in bytes.
const MAX_CODE_BYTES: usize = 49_152;

impl Checker<'_> {
    /// Validates a contract deployment.
    pub(super) fn tx_code(&mut self, code: &At<String>) -> Option<TxBody> {
        self.require_contracts(code)?;
        Some(TxBody::Code(self.hex_digits(code)?))
    }

    /// Validates a call. Earlier steps must deploy the contract and wait for the deployment.
    pub(super) fn contract_call(&mut self, call: &At<String>, input: Option<&At<String>>) -> Option<Call> {
        self.require_contracts(call)?;
        self.resolve_ref(call, RefKind::Tx)?;
        let named = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Tx(Tx { id, body, .. }) if *id == call.value => Some(body),
            _ => None,
        });
        // A step that is missing from the plan has already been reported.
        if !matches!(named, None | Some(TxBody::Code(_))) {
            let message = format!("step `{}` does not deploy a contract", call.value);
            let help = "refer to a step with `tx = { code = \"0x…\" }`";
            return self.reject(code::TX, &call.at, message, "not a contract", help);
        }
        let awaited = |step: &Step| matches!(&step.action, Action::Expect(Expect { condition: Condition::Tx { of }, .. }) if *of == call.value);
        if named.is_some() && !self.plan.steps.iter().any(awaited) {
            let message = format!("no step waits for contract `{}` to be deployed", call.value);
            let help = format!(
                "a call to an address without code always succeeds; add `expect.tx = {{ of = \"{}\" }}` before this \
                 step",
                call.value
            );
            return self.reject(code::TX, &call.at, message, "may not be deployed yet", &help);
        }
        let input = match input {
            Some(input) => self.hex_digits(input)?,
            None => String::new(),
        };
        Some(Call {
            contract: call.value.clone(),
            input,
        })
    }

    /// Reports an `input` without a `call`. `keys` are the keys of the enclosing table.
    pub(super) fn check_call_input(
        &mut self,
        input: Option<&At<String>>,
        keys: &[(String, Range<usize>)],
    ) -> Option<()> {
        let Some(input) = input.filter(|_| keys.iter().all(|(key, _)| key != "call")) else {
            return Some(());
        };
        let message = "`input` requires `call`";
        let help = "add `call`, or remove `input`";
        self.reject(code::TX, &input.key, message, "no effect", help)
    }

    fn require_contracts(&mut self, at: &At<String>) -> Option<()> {
        if self.adapter?.capabilities().contracts.is_some() {
            return Some(());
        }
        let message = "contracts are only supported on Ethereum";
        let help = "send a `value`, or use `chain = \"ethereum\"`";
        self.reject(code::UNSUPPORTED, &at.key, message, "not supported on this chain", help)
    }

    /// Validates `0x`-prefixed hex and returns the digits without the prefix.
    fn hex_digits(&mut self, text: &At<String>) -> Option<String> {
        let bytes = text.value.strip_prefix("0x").map(hex::decode);
        if let Some(Ok(bytes)) = bytes
            && (1..=MAX_CODE_BYTES).contains(&bytes.len())
        {
            return Some(hex::encode(bytes));
        }
        let message = format!("expected 1 to {MAX_CODE_BYTES} bytes in hexadecimal");
        let help = "write `0x` followed by two hex digits per byte";
        self.reject(code::TX, &text.at, message, "invalid hex data", help)
    }
}
