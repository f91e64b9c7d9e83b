//! Contracts: code that a transaction leaves on an Ethereum chain, and calls of it.

use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Call, Expect, Step, Tx, TxBody, What};

use super::{Check, Refer};
use crate::raw::At;

/// The longest code that Ethereum takes (EIP-3860), in bytes.
const LONGEST: usize = 49_152;

impl Check<'_> {
    /// A contract to be made.
    pub(super) fn tx_code(&mut self, code: &At<String>) -> Option<TxBody> {
        self.has_contracts(code)?;
        Some(TxBody::Code(self.digits(code)?))
    }

    /// A call of a contract that an earlier step has made and waited for.
    pub(super) fn call(&mut self, call: &At<String>, input: Option<&At<String>>) -> Option<Call> {
        self.has_contracts(call)?;
        self.refer(call, Refer::Tx)?;
        let named = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Tx(Tx { id, body, .. }) if *id == call.value => Some(body),
            _ => None,
        });
        // What is not there has a problem of its own.
        if !matches!(named, None | Some(TxBody::Code(_))) {
            let message = format!("`{}` makes no contract", call.value);
            let help = "name a step with `tx = { code = \"0x…\" }`";
            return self.odd(code::TX, &call.at, message, "nothing to call", help);
        }
        let awaited = |step: &Step| matches!(&step.action, Action::Expect(Expect { what: What::Tx { of }, .. }) if *of == call.value);
        if named.is_some() && !self.plan.steps.iter().any(awaited) {
            let message = format!("nobody waits until the contract `{}` is there", call.value);
            let help = format!(
                "a call of nothing succeeds: first `expect.tx = {{ of = \"{}\" }}`",
                call.value
            );
            return self.odd(code::TX, &call.at, message, "perhaps not there yet", &help);
        }
        let input = match input {
            Some(input) => self.digits(input)?,
            None => String::new(),
        };
        Some(Call {
            contract: call.value.clone(),
            input,
        })
    }

    /// Complains about an `input` that nobody gets: `keys` are those of its table.
    pub(super) fn input_of_a_call(
        &mut self,
        input: Option<&At<String>>,
        keys: &[(String, Range<usize>)],
    ) -> Option<()> {
        let Some(input) = input.filter(|_| keys.iter().all(|(key, _)| key != "call")) else {
            return Some(());
        };
        let message = "`input` is what a `call` hands over";
        let help = "leave it out, or say `call`";
        self.odd(code::TX, &input.key, message, "to nobody", help)
    }

    fn has_contracts(&mut self, at: &At<String>) -> Option<()> {
        if self.adapter?.contract_tx(&self.plan, "", None, "").is_some() {
            return Some(());
        }
        let message = "trialnet knows contracts only on Ethereum";
        let help = "send a `value`, or use `chain = \"ethereum\"`";
        self.odd(code::NOT_OFFERED, &at.key, message, "not on this chain", help)
    }

    /// What stands in hexadecimal behind `0x`, without that.
    fn digits(&mut self, text: &At<String>) -> Option<String> {
        let bytes = text.value.strip_prefix("0x").map(hex::decode);
        if let Some(Ok(bytes)) = bytes
            && (1..=LONGEST).contains(&bytes.len())
        {
            return Some(hex::encode(bytes));
        }
        let message = format!("these are not 1 to {LONGEST} bytes in hexadecimal");
        let help = "write two digits for each byte after `0x`, as compilers print them";
        self.odd(code::TX, &text.at, message, "not these", help)
    }
}
