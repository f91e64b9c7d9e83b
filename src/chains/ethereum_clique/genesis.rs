//! Translates geth's `genesis.json` to the `Eth.Genesis.*` configuration keys.

use serde_json::Value;
use trialnet_chain::ConfigProblem;
use trialnet_chain::genesis::file_check::Format;
use trialnet_model::Network;

use super::config;

/// The size in bytes of the largest genesis file. Its accounts become configuration keys, which are kept in memory.
pub(super) const MAX_SIZE: u64 = 256 << 20;

const FORMAT: Format = Format {
    name: "geth",
    used: &["config", "alloc", "gasLimit"],
    ignored: &[
        "nonce",
        "timestamp",
        "extraData",
        "difficulty",
        "mixHash",
        "coinbase",
        "number",
        "gasUsed",
        "parentHash",
        "baseFeePerGas",
        "excessBlobGas",
        "blobGasUsed",
    ],
    nested: &[
        ("config", &["chainId", "berlinBlock", "londonBlock", "clique"]),
        ("clique", &["epoch"]),
    ],
};

/// The prefix of the configuration keys that describe the accounts of the genesis.
pub(super) const ALLOC: &str = "Eth.Genesis.Alloc.";

/// Returns the configuration key of a dotted path into `genesis.json`, such as `config.londonBlock`.
pub(super) fn config_key(path: &str) -> String {
    let segments = path.split('.').enumerate().map(|(depth, segment)| {
        let digits = segment.trim_start_matches("0x").to_lowercase();
        match (path.starts_with("alloc."), depth) {
            (true, 1) => format!("0x{digits}"),
            (true, 3) => format!("0x{digits:0>64}"),
            _ => segment
                .split_at_checked(1)
                .map_or_default(|(first, rest)| first.to_uppercase() + rest),
        }
    });
    format!("Eth.Genesis.{}", segments.collect::<Vec<_>>().join("."))
}

/// Validates a key that starts with [`ALLOC`]. Returns its value as geth's `config.toml` represents it.
pub(super) fn check_alloc(key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    let parts: Vec<&str> = key[ALLOC.len()..].split('.').collect();
    let text = value.as_str().unwrap_or_default();
    let converted = match parts[1..] {
        _ if !has_length(parts[0], 20) => None,
        ["Balance"] if text.starts_with("0x") => pad_to_word(text).map(Into::into),
        ["Balance"] => quantity::<u128>(value).map(|wei| format!("{wei:#x}").into()),
        ["Nonce"] => quantity::<i64>(value).map(Into::into),
        ["Code"] => value.as_str().and_then(decode_hex).map(Into::into),
        ["Storage", slot] if has_length(slot, 32) => value.as_str().and_then(pad_to_word).map(Into::into),
        _ => None,
    };
    let help = "an address has a `balance` and a `nonce` (decimal or hex), and `code` and `storage.SLOT` (hex)";
    converted.ok_or_else(|| ConfigProblem::of_value(format!("`{key}` cannot be {value}")).with_help(help))
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.trim_start_matches("0x")).ok()
}

/// Returns whether `text` is `length` bytes in hex.
fn has_length(text: &str, length: usize) -> bool {
    decode_hex(text).is_some_and(|bytes| bytes.len() == length)
}

/// Pads a hexadecimal number to 32 bytes; `None` if it is invalid or longer.
fn pad_to_word(text: &str) -> Option<String> {
    let word = format!("0x{:0>64}", text.trim_start_matches("0x"));
    if !has_length(&word, 32) {
        return None;
    }
    Some(word)
}

/// Parses a JSON number, or a decimal or hexadecimal string.
fn quantity<T: TryFrom<u128>>(value: &Value) -> Option<T> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let (digits, radix) = text
        .strip_prefix("0x")
        .map_or((text.as_str(), 10), |digits| (digits, 16));
    T::try_from(u128::from_str_radix(digits, radix).ok()?).ok()
}

/// Copies the chain ID, accounts, gas limit, fork heights and epoch of a `genesis.json` to `network`, unless it already
/// sets them.
pub(super) fn import(file: &Value, network: &mut Network) -> Result<(), String> {
    FORMAT.check(file)?;
    if file.pointer("/config/shanghaiTime").is_some_and(Value::is_number) {
        return Err("it activates Shanghai, which geth does not support with Clique".into());
    }
    let chain_id = file.pointer("/config/chainId").map(Value::to_string);
    network.overrides.chain_id = network.overrides.chain_id.take().or(chain_id);
    let mut fields = Vec::new();
    flatten("alloc".into(), &file["alloc"], &mut fields);
    let forks = ["config.berlinBlock", "config.londonBlock"];
    for path in ["gasLimit", "config.clique.epoch"].into_iter().chain(forks) {
        if let Some(number) = trialnet_chain::genesis::path::get(file, path).and_then(quantity::<u64>) {
            fields.push((path.to_owned(), number.into()));
        } else if forks.contains(&path) && file["config"].is_object() {
            // A fork that a chain configuration omits never happens.
            fields.push((path.to_owned(), Value::Bool(false)));
        }
    }
    for (path, value) in fields {
        let key = config_key(&path);
        config::check(&key, &value).map_err(|problem| problem.message)?;
        network.config.entry(key).or_insert(value);
    }
    Ok(())
}

/// Appends the dotted path and the value of each leaf of `value`, which is at `path`.
fn flatten(path: String, value: &Value, leaves: &mut Vec<(String, Value)>) {
    match value {
        Value::Object(table) => {
            for (key, inner) in table {
                flatten(format!("{path}.{key}"), inner, leaves);
            }
        }
        Value::Null => {}
        _ => leaves.push((path, value.clone())),
    }
}
