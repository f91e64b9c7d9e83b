//! Recognizes credentials that no scenario has declared: by the name of a variable, a field or a file.

use std::path::Path;

use serde_json::Value;

/// The length in bytes below which a value is not taken for a credential because of its name, as in `TOKEN=uatom`.
const MIN_CREDENTIAL_LENGTH: usize = 6;
/// The endings of a word that make a name that of a credential, as in `PGPASSWORD` or `TOKEN_PROD`.
const CREDENTIAL_ENDINGS: [&str; 10] = [
    "APIKEY",
    "CREDENTIAL",
    "CREDENTIALS",
    "MNEMONIC",
    "PASSWD",
    "PASSWORD",
    "PHRASE",
    "PRIVKEY",
    "SECRET",
    "TOKEN",
];
/// The words that do so only at the end of a name.
const CREDENTIAL_LAST_WORDS: [&str; 6] = ["AUTH", "JWT", "PASS", "PAT", "PRIVATEKEY", "PWD"];
/// The last words of names whose values only describe a credential, or a blockchain's token.
const DESCRIBING_WORDS: [&str; 16] = [
    "ADDR", "ADDRESS", "ALGO", "AMOUNT", "BACKEND", "CONTRACT", "DENOM", "DIR", "FILE", "ID", "NAME", "PATH", "SUPPLY",
    "SYMBOL", "TYPE", "URL",
];
/// The size in bytes above which a file is not one of keys.
const MAX_KEY_FILE: usize = 64 << 10;

/// Returns whether the variable or parameter `name` is named like a credential, and `value` can be one.
#[must_use]
pub fn is_credential(name: &str, value: &str) -> bool {
    is_credential_name(name) && can_be_credential(value)
}

fn is_credential_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<&str> = name.split(|char: char| !char.is_ascii_alphabetic()).collect();
    let Some(last) = words.iter().rfind(|word| !word.is_empty()) else {
        return false;
    };
    if DESCRIBING_WORDS.contains(last) || words.contains(&"PUBLIC") || words.contains(&"PUB") {
        return false;
    }
    CREDENTIAL_LAST_WORDS.contains(last) || words.iter().any(|word| is_credential_word(word))
}

fn is_credential_word(word: &str) -> bool {
    word == "KEY" || CREDENTIAL_ENDINGS.iter().any(|ending| word.ends_with(ending))
}

fn can_be_credential(value: &str) -> bool {
    let is_path = value.contains('/') && Path::new(value).exists();
    value.trim().len() >= MIN_CREDENTIAL_LENGTH && !is_path
}

/// Returns the credentials in the `text` of a user's file, if only its owner may read it or if it is named like a key.
/// The rest of the file, such as an address, is not secret, and reports need it.
pub(super) fn in_file(name: &str, text: &str, is_private: bool) -> Vec<String> {
    if text.len() > MAX_KEY_FILE || !(is_private || is_credential_name(name)) {
        return Vec::new();
    }
    let text = text.trim();
    let mut found = Vec::new();
    if let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(text) {
        in_json(&json, false, &mut found);
    } else {
        in_assignments(text, &mut found);
        if text.contains("PRIVATE KEY-----") || found.is_empty() && !text.contains('\n') {
            found = vec![text.to_owned()];
        }
    }
    found.retain(|value| can_be_credential(value) && !value.contains("{{"));
    found
}

/// Adds the strings below the fields that are named like credentials.
fn in_json(value: &Value, is_below_credential: bool, found: &mut Vec<String>) {
    match value {
        Value::String(text) if is_below_credential => found.push(text.clone()),
        Value::Array(list) => {
            for element in list {
                in_json(element, is_below_credential, found);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                if !name.contains("pub") && !name.ends_with("type") {
                    in_json(field, is_below_credential || is_credential_name(name), found);
                }
            }
        }
        _ => {}
    }
}

/// Adds the values of lines such as `DB_PASSWORD=…` or `token: "…"`.
fn in_assignments(text: &str, found: &mut Vec<String>) {
    for line in text.lines() {
        if let Some((name, value)) = line.split_once(['=', ':'])
            && !name.trim().trim_prefix("export ").contains(' ')
            && is_credential_name(name)
            && can_be_credential(value)
        {
            found.push(value.trim().trim_matches(['"', '\'']).to_owned());
        }
    }
}
