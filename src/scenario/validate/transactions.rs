//! Validates transactions: `tx` steps, load, and Ethereum contract deployments and calls.

use trialnet_chain::Queries;
use trialnet_chain::ethereum::{GENESIS_ALLOC, NETWORK_ID};
use trialnet_chain::parse_messages;
use trialnet_chain::template::PLACEHOLDER;
use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Call, Condition, Load, Messages, Step, Tx, TxBody};

use super::{Checker, RefKind, StepContext};
use crate::diag::{Problem, Span};
use crate::raw::{self, At, PresentKeys, Selectors};
use crate::select::Nodes;

/// Maximum size of Ethereum init code (EIP-3860), in bytes.
const MAX_CODE_BYTES: usize = 49_152;

impl Checker<'_> {
    pub(super) fn load(&mut self, ctx: &StepContext, raw: &At<raw::Load>) -> Option<Action> {
        self.require_transactions(&ctx.key)?;
        let duration = self.positive_duration(&raw.r#for);
        self.advance_time(ctx, duration.unwrap_or_default());
        self.check_call_input(raw.input.as_ref(), &raw.present)?;
        let call = match (&raw.call, &raw.common.size) {
            (Some(call), Some(size)) => {
                let message = "`size` cannot be combined with `call`: the size of a call is that of its `input`";
                let problem = self.report(code::TX, &size.key, message, "no effect", "remove `size`");
                problem.add_related(&call.key, "call set here");
                return None;
            }
            (Some(call), None) => Some(self.contract_call(call, raw.input.as_ref())?),
            (None, _) => None,
        };
        let load = self.common_load(&raw.common, &ctx.key)?;
        Some(Action::Load(Load {
            id: ctx.id.clone(),
            duration: Some(duration?),
            size: call.as_ref().map_or(load.size, |call| call.input.len() / 2),
            call,
            ..load
        }))
    }

    /// Validates the top-level `[load]`, against the network's initial state.
    pub(super) fn steady_load(&mut self, raw: &At<raw::SteadyLoad>) -> Option<Load> {
        self.steady_rate = Some(raw.rate.as_ref().map_or(f64::INFINITY, |rate| rate.value));
        self.require_transactions(&raw.key)?;
        self.common_load(raw, &raw.key)
    }

    /// Validates the keys that `[load]` and `load` steps share. The returned load has no duration; a step sets its own.
    fn common_load(&mut self, raw: &raw::SteadyLoad, key: &Span) -> Option<Load> {
        let rate = raw.rate.as_ref().and_then(|At { value: rate, at, .. }| {
            if *rate > 0.0 && *rate <= 1_000_000.0 {
                return Some(*rate);
            }
            let message =
                format!("`rate` must be greater than 0 and at most 1000000 transactions per second, found {rate}");
            self.problems
                .push(Problem::new(code::OUT_OF_RANGE, at, message).label("out of range"));
            None
        });
        let size = self.number_or(&raw.size, "size", 32..=65_536, 64);
        let nodes = self.recipients(raw.nodes.as_ref(), key)?;
        Some(Load {
            id: Load::WHOLE_RUN_ID.to_owned(),
            rate: rate?,
            duration: None,
            size: usize::try_from(size?).ok()?,
            call: None,
            nodes: self.names(&nodes),
        })
    }

    pub(super) fn tx(&mut self, ctx: &StepContext, tx: &At<raw::Tx>) -> Option<Action> {
        self.require_transactions(&ctx.key)?;
        let input = tx.input.as_ref();
        self.check_call_input(input, &tx.present)?;
        let body = match tx
            .present
            .among(&["value", "power", "code", "call", "message"])
            .as_slice()
        {
            [("value", _)] => tx.value.value.as_ref().and_then(|value| self.tx_value(value)),
            [("power", _)] => tx.power.as_ref().and_then(|power| self.tx_power(power)),
            [("code", _)] => tx.code.as_ref().and_then(|code| self.tx_code(code)),
            [("message", _)] => tx
                .message
                .as_ref()
                .and_then(|message| self.tx_messages(message, tx.from.as_ref())),
            [_] => (tx.call.as_ref()).and_then(|call| self.contract_call(call, input).map(TxBody::Call)),
            several => {
                let message = match several {
                    [] => "`tx` requires one of `value`, `power`, `message`, `code` or `call`",
                    _ => "`value`, `power`, `message`, `code` and `call` are mutually exclusive",
                };
                let help = "write `tx = { value = \"key=value\" }` or `tx = { power = { validator = \"validator-0\", \
                            to = 20 } }`";
                self.reject(code::TX, &ctx.key, message, "in this `tx`", help)
            }
        };
        if let Some(from) = tx.from.as_ref().filter(|_| !tx.present.has("message")) {
            let help = "add `message`, or remove `from`";
            return self.reject(code::TX, &from.key, "`from` requires `message`", "no effect", help);
        }
        let node = match &tx.node {
            Some(name) => {
                let node = self.resolve_node(name)?;
                self.require_running(&[node].into(), &name.at)?;
                node
            }
            None => *self.recipients(None, &ctx.key)?.first()?,
        };
        Some(Action::Tx(Tx {
            id: ctx.id.clone(),
            body: body?,
            node: self.name(node),
        }))
    }

    /// Adds the top-level `[load]` to the plan as a background step. The step is appended last, so that the other steps
    /// keep the numbers that they have in the file.
    pub(super) fn add_steady_load(&mut self, at: &At<raw::SteadyLoad>, load: Load) {
        if let Some(step) = self.api_outage_step() {
            let message =
                format!("`[load]` needs the API server to reach the nodes, but step {step} causes an API outage");
            let help = "use `load` steps that finish before the outage";
            self.report(code::API_OUTAGE, &at.key, message, "needs the API server", help);
            return;
        }
        self.spans.push(at.key.clone());
        self.plan.steps.push(Step {
            index: self.plan.steps.len(),
            id: Some(load.id.clone()),
            name: None,
            when: None,
            change: None,
            continue_on_failure: false,
            background: true,
            allow: Vec::new(),
            line: self.line(&at.key),
            action: Action::Load(load),
        });
    }

    /// Resolves the nodes that receive transactions: those selected, or all started nodes without an active fault.
    pub(super) fn recipients(&mut self, nodes: Option<&At<Selectors>>, key: &Span) -> Option<Nodes> {
        let Some(selectors) = nodes else {
            if !self.nodes_known {
                return None;
            }
            let free = &self.timeline.healthy_nodes() - &self.plan.network.discovery.seed_nodes();
            if free.is_empty() {
                let message = "no node can receive the transaction: every started node may have an active fault";
                let help = "list the nodes explicitly, or heal a fault first";
                return self.reject(code::EMPTY_SELECTION, key, message, "no eligible nodes", help);
            }
            return Some(free);
        };
        self.select_running(selectors)
    }

    fn tx_value(&mut self, value: &At<String>) -> Option<TxBody> {
        let fits = value.split_once('=').is_some_and(|(key, rest)| {
            let plain = |text: &str| !text.is_empty() && text.len() <= 1000 && !text.contains(['=', ':', '"', '\\']);
            plain(key) && plain(rest) && key != "val" && value.chars().all(|letter| letter.is_ascii_graphic())
        });
        // A `send_tx` query builds the transaction from any text.
        if fits
            || self
                .plan
                .network
                .queries()
                .is_some_and(|queries| queries.send_tx.is_some())
        {
            return Some(TxBody::Raw(value.value.clone()));
        }
        let message = format!("invalid transaction \"{value}\"");
        let help = "use printable ASCII with exactly one `=` and no spaces, `:` or quotes; to change a validator, use \
                 `power`";
        self.reject(code::TX, &value.at, message, "expected `key=value`", help)
    }

    /// Validates `tx.message` and `tx.from`. Only the chain's binary can check the fields of a message.
    fn tx_messages(&mut self, message: &At<serde_json::Value>, from: Option<&At<String>>) -> Option<TxBody> {
        if self.chain?.capabilities().messages.is_none() {
            let help = "send a `value`, or call the chain's own tool in a `run` step";
            return self.reject_on_chain(&message.key, "this chain does not take messages as JSON", help);
        }
        let rendered = self.check_template(&message.at, self.step_variables(None)?.render_json(message))?;
        let is_complete = !rendered.as_str().is_some_and(|text| text.contains(PLACEHOLDER));
        if let Some(reason) = parse_messages(rendered).err().filter(|_| is_complete) {
            let help = "write `message = { \"@type\" = \"/cosmos.bank.v1beta1.MsgSend\", … }`";
            return self.reject(code::TX, &message.at, reason, "invalid message", help);
        }
        let accounts = &self.plan.network.overrides.accounts;
        let Some(from) = from.filter(|from| accounts.contains_key(&from.value)) else {
            let (at, text) = (
                from.map_or(&message.key, |from| &from.at),
                "`from` must name the account that signs",
            );
            let help = "declare `accounts.alice = \"1000000stake\"` in `[network]`, and set `from = \"alice\"`";
            return self.reject(code::TX, at, text, "no such account", help);
        };
        Some(TxBody::Messages(Messages {
            from: from.value.clone(),
            template: message.value.clone(),
        }))
    }

    fn tx_power(&mut self, power: &At<raw::TxPower>) -> Option<TxBody> {
        let help = "remove this step";
        let message = "cannot change voting power: the keys of attached pods are unknown";
        self.forbid_attached(&power.key, message, help)?;
        let message = "a `tx` step cannot change the validators of a defined chain";
        self.forbid_defined(&power.key, message, "use a `validators` step")?;
        if self.plan.network.consensus.has_equal_votes() {
            let message = "a transaction cannot change this chain's validators, which are added and removed by vote";
            let help = "use a `validators` step: `validators = { add = [\"full-0\"] }`";
            return self.reject_on_chain(&power.key, message, help);
        }
        let index = self.resolve_node(power.validator.as_ref()?)?;
        let at = &power.to.as_ref()?.at;
        self.require_not_jailed(index, at)?;
        let to = self.number_in_range(&power.to, "to", 0, super::network::MAX_POWER)?;
        let name = self.name(index);
        let others: u64 = self.powers.iter().sum::<u64>() - self.powers[index];
        let (message, help) = if to == 0 && self.powers[index] == 0 {
            (
                format!("`{name}` is not a validator at this step, and removing an unknown validator halts every node"),
                "give it voting power first, or remove a different node",
            )
        } else if to == 0 && others == 0 {
            (
                format!("cannot remove `{name}`: it is the last validator"),
                "give another node voting power first",
            )
        } else if to == self.powers[index] {
            let message = format!(
                "`{name}` already has this voting power, so trialnet cannot tell when the transaction takes effect; \
                 if a later update of this validator lands in the same block, every node halts"
            );
            (message, "set a different power, or remove this step")
        } else {
            self.powers[index] = to;
            return Some(TxBody::Power {
                validator: name,
                power: to,
            });
        };
        self.reject(code::TX, at, message, "would break the chain", help)
    }

    /// Validates `tx.code`, the bytecode of a contract to deploy.
    fn tx_code(&mut self, code: &At<String>) -> Option<TxBody> {
        self.require_contracts(code)?;
        Some(TxBody::Code(self.hex_digits(code)?))
    }

    /// Validates a contract call. Earlier steps must deploy the contract and wait for the deployment.
    fn contract_call(&mut self, call: &At<String>, input: Option<&At<String>>) -> Option<Call> {
        self.require_contracts(call)?;
        self.resolve_ref(call, RefKind::Tx)?;
        let named = self.plan.steps.iter().find_map(|step| match &step.action {
            Action::Tx(Tx { id, body, .. }) if *id == call.value => Some(body),
            _ => None,
        });
        // A step that is missing from the plan has already been reported.
        if !matches!(named, None | Some(TxBody::Code(_))) {
            let message = format!("step `{call}` does not deploy a contract");
            let help = "refer to a step with `tx = { code = \"0x…\" }`";
            return self.reject(code::TX, &call.at, message, "not a contract", help);
        }
        let condition = Condition::Tx { of: call.value.clone() };
        let awaited = |step: &Step| matches!(&step.action, Action::Expect(expect) if expect.condition == condition);
        if named.is_some() && !self.plan.steps.iter().any(awaited) {
            let message = format!("no step waits for contract `{call}` to be deployed");
            let help = format!(
                "a call to an address without code always succeeds; add `expect.tx = {{ of = \"{call}\" }}` before \
                 this step"
            );
            return self.reject(code::TX, &call.at, message, "may not be deployed yet", help);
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
    fn check_call_input(&mut self, input: Option<&At<String>>, keys: &PresentKeys) -> Option<()> {
        let Some(input) = input.filter(|_| !keys.has("call")) else {
            return Some(());
        };
        let message = "`input` requires `call`";
        let help = "add `call`, or remove `input`";
        self.reject(code::TX, &input.key, message, "no effect", help)
    }

    /// Rejects the Ethereum transactions at `at`, unless the chain definition's genesis funds their senders and has the
    /// chain ID for which trialnet signs them.
    pub(super) fn require_funded_senders(&mut self, at: &Span) -> Option<()> {
        let message = "the genesis of attached pods does not fund the senders of trialnet's transactions";
        self.forbid_attached(at, message, "send transactions with your own tool in a `run` step")?;
        let definition = self.plan.network.definition.as_ref()?;
        let Some(name) = [GENESIS_ALLOC, NETWORK_ID]
            .into_iter()
            .find(|name| !definition.mentions(name))
        else {
            return Some(());
        };
        let message = format!("no template of the chain definition uses `{name}`, so nodes would refuse transactions");
        let help = "in the genesis, set `alloc` to `{{ genesis_alloc | tojson }}` and `chainId` to `{{ network_id }}`; \
                    or add `send_tx` to `[queries]`";
        self.reject(code::UNSUPPORTED, at, message, "needs funded senders", help)
    }

    fn require_contracts(&mut self, at: &At<String>) -> Option<()> {
        let can_sign = self.plan.network.queries().is_none_or(Queries::signs_ethereum_txs);
        if self.chain?.capabilities().contracts.is_some() && can_sign {
            return Some(());
        }
        let message = "contracts are only supported on Ethereum";
        let help = "send a `value`, or use `chain = \"ethereum\"`";
        self.reject_on_chain(&at.key, message, help)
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
