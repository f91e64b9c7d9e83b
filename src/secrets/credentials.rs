//! Recognizes credentials that no scenario has declared: by the name of a variable, a field or a file.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use itertools::Itertools as _;
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// The length in bytes below which a value is not taken for a credential because of its name, as in `TOKEN=uatom`.
const MIN_CREDENTIAL_LENGTH: usize = 6;
/// The endings of a word that make a name that of a credential, as in `PGPASSWORD` or `TOKEN_PROD`.
const CREDENTIAL_ENDINGS: [&str; 10] = [
    "APIKEY",
    "CREDENTIAL",
    "KEYPAIR",
    "MNEMONIC",
    "PASSWD",
    "PASSWORD",
    "PHRASE",
    "PRIVKEY",
    "SECRET",
    "TOKEN",
];
/// The words that do so only at the end of a name.
const CREDENTIAL_LAST_WORDS: [&str; 8] = [
    "AUTH",
    "AUTHORIZATION",
    "COOKIE",
    "JWT",
    "PASS",
    "PAT",
    "PRIVATEKEY",
    "PWD",
];
/// The last words of names whose values only describe a credential, or a blockchain's token.
const DESCRIBING_WORDS: [&str; 16] = [
    "ADDR", "ADDRESS", "ALGO", "AMOUNT", "BACKEND", "CONTRACT", "DENOM", "DIR", "FILE", "ID", "NAME", "PATH", "SUPPLY",
    "SYMBOL", "TYPE", "URL",
];
/// The size in bytes above which a file is not one of keys.
const MAX_KEY_FILE: usize = 64 << 10;
/// The size in bytes above which a binary file is not a key.
const MAX_BINARY_KEY: usize = 4 << 10;
/// The number of characters from which a word in a line of its own is taken for a key.
const MIN_BARE_KEY: usize = 20;
/// The length of the shortest BIP-39 mnemonic.
const MIN_MNEMONIC_WORDS: usize = 12;
/// The name under which the password of a URL in a sent step is masked.
const URL_PASSWORD: &str = "URL_PASSWORD";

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
    let word = word.trim_suffix('S');
    word == "KEY" || CREDENTIAL_ENDINGS.iter().any(|ending| word.ends_with(ending))
}

fn can_be_credential(value: &str) -> bool {
    let is_path = value.contains('/') && Path::new(value).exists();
    value.trim().len() >= MIN_CREDENTIAL_LENGTH && !is_path
}

/// Returns the credentials that are a part of a variable's value: the password of a URL, the fields of a JSON document
/// and, if the whole value `is_secret`, the items of a list.
pub(super) fn in_variable(value: &str, is_secret: bool) -> Vec<String> {
    let mut found = Vec::new();
    match serde_json::from_str(value) {
        Ok(json @ Value::Object(_)) if value.len() <= MAX_KEY_FILE => in_json(&json, false, &mut found),
        _ => {
            in_url(value, &mut found);
            if is_secret && value.contains(',') {
                found.extend(value.split(',').map(unquote));
            }
        }
    }
    found.retain(|value| can_be_credential(value) && !value.contains(super::START));
    found
}

/// Returns the credentials in a sent step, each with a name: the entries of `env` and `headers` that are named like
/// credentials, and the passwords of URLs.
pub(super) fn in_step(step: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut pending = vec![("", step)];
    while let Some((key, value)) = pending.pop() {
        match value {
            Value::String(text) => {
                let mut passwords = Vec::new();
                in_url(text, &mut passwords);
                found.extend(
                    passwords
                        .into_iter()
                        .map(|password| (URL_PASSWORD.to_owned(), password)),
                );
            }
            Value::Array(list) => pending.extend(list.iter().map(|element| (key, element))),
            Value::Object(table) => {
                for (name, entry) in table {
                    match entry.as_str() {
                        Some(text) if ["env", "headers"].contains(&key) && is_credential(name, text) => {
                            found.push((name.to_ascii_uppercase().replace('-', "_"), text.to_owned()));
                        }
                        _ => pending.push((name, entry)),
                    }
                }
            }
            _ => {}
        }
    }
    found.retain(|(_, value)| can_be_credential(value) && is_plain_value(value));
    found
}

/// Returns whether `text` is a value, and not a template, a shell's variable or a reference that stands for one.
fn is_plain_value(text: &str) -> bool {
    !text.contains("{{") && !text.starts_with('$') && !text.contains(super::START)
}

/// Adds the password of each URL in `text`, as in `postgres://user:password@host` or `?password=…`, as it is written
/// and decoded.
fn in_url(text: &str, found: &mut Vec<String>) {
    for rest in text.split("://").skip(1) {
        let url = rest.split(char::is_whitespace).next().unwrap_or_default();
        for password in list_url_passwords(url) {
            let decoded = percent_decode_str(&password).decode_utf8_lossy().into_owned();
            found.extend([password, decoded].into_iter().dedup());
        }
    }
}

/// Returns the passwords in a URL without its scheme.
fn list_url_passwords(url: &str) -> Vec<String> {
    let mut passwords = Vec::new();
    let authority = url.split('/').next().unwrap_or_default();
    if let Some((user_info, _)) = authority.rsplit_once('@')
        && let Some((user, password)) = user_info.split_once(':')
        && !password.is_empty()
    {
        // A short password occurs in other texts too, so only this occurrence counts.
        if password.len() < MIN_CREDENTIAL_LENGTH {
            passwords.push(format!("//{user}:{password}@"));
        } else {
            passwords.push(password.to_owned());
        }
    }
    for pair in url.split(['?', '&', '"', '\'']).skip(1) {
        if let Some((name, password)) = pair.split_once('=')
            && name.eq_ignore_ascii_case("password")
        {
            passwords.push(password.to_owned());
        }
    }
    passwords
}

/// Returns whether a file says of itself that it has a private key or a mnemonic, in a field or in the PEM format.
#[must_use]
pub fn has_private_key(content: &str) -> bool {
    if content.len() > MAX_KEY_FILE {
        return false;
    }
    let letters = content.replace(['_', '-', ' '], "").to_ascii_lowercase();
    ["privatekey", "privkey", "mnemonic"]
        .iter()
        .any(|word| letters.contains(word))
}

/// Returns the credentials in the `content` of a user's file, if only its owner may read it or if it is named like a
/// key. The rest of the file, such as an address, is not secret, and reports need it.
pub(super) fn in_file(name: &str, content: &[u8], is_private: bool) -> Vec<String> {
    if content.len() > MAX_KEY_FILE || !(is_private || is_credential_name(name)) {
        return Vec::new();
    }
    let mut found = Vec::new();
    match str::from_utf8(content) {
        Ok(text) if name.contains("pgpass") => {
            let passwords = text.lines().filter_map(|line| line.splitn(5, ':').nth(4));
            found.extend(passwords.map(|password| password.replace("\\:", ":").replace("\\\\", "\\")));
        }
        Ok(text) if name.contains("netrc") => {
            for (keyword, value) in text.split_whitespace().tuple_windows() {
                if keyword == "password" {
                    found.push(unquote(value));
                }
            }
        }
        Ok(text) => in_text(text.trim(), &mut found),
        Err(_) if content.len() <= MAX_BINARY_KEY => {
            found.extend([hex::encode(content), STANDARD_NO_PAD.encode(content)]);
        }
        Err(_) => {}
    }
    // An expression of a template is not a value.
    found.retain(|value| can_be_credential(value) && !value.contains("{{"));
    found
}

fn in_text(text: &str, found: &mut Vec<String>) {
    if let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(text) {
        // A list without field names, such as the bytes of a key, is secret as a whole.
        in_json(&json, json.is_array(), found);
    } else if text.contains("PRIVATE KEY-----") {
        found.push(text.to_owned());
    } else if text.starts_with('<') {
        in_xml(text, found);
    } else {
        in_lines(text, found);
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| has_content(line)).collect();
        if found.is_empty() && lines.len() == 1 {
            found.push(lines[0].to_owned());
        } else {
            found.extend(lines.into_iter().filter(|line| is_bare_key(line)).map(str::to_owned));
        }
    }
}

fn has_content(line: &str) -> bool {
    !line.is_empty() && !line.starts_with('#')
}

/// Returns whether a line is nothing but a key in hex or base64, or a mnemonic.
fn is_bare_key(line: &str) -> bool {
    let encoded = line.trim_end_matches('=');
    let is_encoded = encoded
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "+/_-".contains(char));
    let is_words = line.chars().all(|char| char.is_ascii_lowercase() || char == ' ');
    is_encoded && encoded.len() >= MIN_BARE_KEY || is_words && line.split(' ').count() >= MIN_MNEMONIC_WORDS
}

/// Adds the values below the fields that are named like credentials.
fn in_json(value: &Value, is_secret: bool, found: &mut Vec<String>) {
    match value {
        Value::String(text) if is_secret => found.push(text.clone()),
        Value::String(text) => in_url(text, found),
        Value::Array(list) if is_secret && list.iter().all(Value::is_number) => {
            found.extend([value.to_string(), value.to_string().replace(',', ", ")]);
        }
        Value::Array(list) => {
            for element in list {
                in_json(element, is_secret, found);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                if !name.contains("pub") && !name.ends_with("type") && name != "address" {
                    in_json(field, is_secret || is_credential_name(name), found);
                }
            }
        }
        _ => {}
    }
}

/// Adds the texts of the elements, and the values of the attributes, that are named like credentials.
fn in_xml(text: &str, found: &mut Vec<String>) {
    for element in text.split('<') {
        let Some((tag, content)) = element.split_once('>') else {
            continue;
        };
        // Attributes are in the odd parts. A value can also name the element, as in `<entry key="password">`.
        let parts: Vec<&str> = tag.split(['"', '\'']).collect();
        let mut names_secret = tag.split_whitespace().next().is_some_and(is_credential_name);
        for (before, value) in parts.iter().tuples() {
            let name = before
                .trim_end_matches(['=', ' '])
                .rsplit(' ')
                .next()
                .unwrap_or_default();
            if ["name", "key"].contains(&name) {
                names_secret |= is_credential_name(value);
            } else if is_credential_name(name) || names_secret && name == "value" {
                found.push((*value).to_owned());
            }
        }
        if names_secret && !tag.starts_with('/') {
            found.push(content.trim().to_owned());
        }
    }
}

/// Adds the values of lines such as `DB_PASSWORD=…` or `token: "…"`, as in a dotenv, TOML or YAML file, and the lines
/// that are indented below such a name.
fn in_lines(text: &str, found: &mut Vec<String>) {
    // The indentation of the name whose value continues in this line.
    let mut open_at = None;
    for line in text.lines() {
        let content = line.trim();
        if !has_content(content) {
            continue;
        }
        let indent = line.len() - line.trim_start().len();
        let is_continued = open_at.is_some_and(|open| indent > open || indent == open && content.starts_with("- "));
        let content = content.trim_prefix("- ").trim_prefix("export ");
        in_url(content, found);
        if is_continued {
            found.push(unquote(content.split_once(": ").map_or(content, |(_, value)| value)));
            continue;
        }
        open_at = None;
        if let Some((name, value)) = content.split_once(['=', ':'])
            && !name.trim().contains(' ')
            && is_credential_name(name)
        {
            found.push(unquote(value));
            open_at = Some(indent);
        }
    }
}

/// Returns a value without its quotes, or else without a comment after it.
fn unquote(value: &str) -> String {
    let value = value.trim().trim_prefix('[');
    for quote in ['"', '\''] {
        if let Some((quoted, _)) = value.strip_prefix(quote).and_then(|rest| rest.rsplit_once(quote)) {
            return quoted.to_owned();
        }
    }
    value
        .split_once(" #")
        .map_or(value, |(value, _)| value)
        .trim()
        .to_owned()
}
