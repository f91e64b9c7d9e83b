//! Validates the messages of a transaction or a proposal. Only the chain's binary can check their fields.

use serde_json::Value;
use trialnet_chain::parse_messages;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Messages, format_size};
use trialnet_template::{PLACEHOLDER, track_exposure};

use super::context::StepContext;
use crate::raw::At;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Validates a `message`, and returns its template.
pub(super) fn validate_messages(ctx: &StepContext<'_>, message: &At<Value>, out: &mut Reporter<'_>) -> Option<Value> {
    if ctx.net.chain?.capabilities().messages.is_none() {
        let help = "send a `value`, or call the chain's own tool in a `run` step";
        return out.reject_on_chain(&message.key, "this chain does not take messages as JSON", help);
    }
    let variables = ctx.step_variables(None)?;
    let (rendered, exposure) = track_exposure(|| variables.render_json(message));
    let rendered = check_template(&message.at, rendered, out)?;
    // An account prints as a table, whose keys must not reach the chain.
    if exposure.has_whole_table {
        let help = "name one of its fields, as in `{{ accounts.bob.address }}`, `{{ nodes[0].operator.address }}` or \
                    `{{ nodes[0].operator.validator_address }}`";
        let text = "the message has a whole account, with its private key";
        return out.reject(code::TX, &message.at, text, "in this message", help);
    }
    let is_complete = !rendered.as_str().is_some_and(|text| text.contains(PLACEHOLDER));
    if is_complete && let Err(reason) = parse_messages(rendered) {
        let help = out.key_hint(ctx.net.chain, "tx.message");
        return out.reject(code::TX, &message.at, reason, "invalid message", help);
    }
    let mut pending = vec![&message.value];
    while let Some(part) = pending.pop() {
        check_file(ctx, part, message, out)?;
        match part {
            Value::Object(table) => pending.extend(table.values()),
            Value::Array(list) => pending.extend(list),
            _ => {}
        }
    }
    Some(message.value.clone())
}

/// Checks the file that a `part` of `message` includes, if any.
fn check_file(ctx: &StepContext<'_>, part: &Value, message: &At<Value>, out: &mut Reporter<'_>) -> Option<()> {
    let Some(path) = Messages::file_of(part) else {
        // Any other table may be a field of a contract's own message.
        if let Some(name) = part["file"].as_str()
            && part.as_object()?.len() == 1
            && out.source.resolve(name, &message.at).is_file()
        {
            let help = format!("write `file = \"./{name}\"`");
            return out.reject(
                code::TX,
                &message.at,
                "the path of a file must start with `./`",
                "has a file",
                help,
            );
        }
        return Some(());
    };
    let (reason, help) = match trialnet_files::text::open(path).and_then(|file| file.metadata()) {
        Ok(file) if file.len() <= Messages::MAX_FILE => return Some(()),
        Ok(_) => (
            format!("it is larger than {}", format_size(Messages::MAX_FILE)),
            out.key_hint(ctx.net.chain, "tx.message.file"),
        ),
        Err(error) => (error.to_string(), "a relative path starts at the scenario's directory"),
    };
    let text = format!("cannot include {}: {reason}", out.source.shown(path).display());
    out.reject(code::TX, &message.at, text, "in this message", help)
}

/// Rejects the account `from` if it is only an address.
pub(super) fn require_key(ctx: &StepContext<'_>, from: &At<String>, out: &mut Reporter<'_>) -> Option<()> {
    let Some(AccountSource::Address(_)) = ctx.plan.network.overrides.account_sources.get(&from.value) else {
        return Some(());
    };
    let message = format!("`{from}` is only an address, so it cannot sign");
    out.reject(
        code::TX,
        &from.at,
        message,
        "has no key",
        "give the account a `mnemonic` instead",
    )
}
