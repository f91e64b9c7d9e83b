//! JSON-RPC messages, and parsers that limit the size of the values in a node's response.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::RpcError;
use crate::refusal::decode_body;

/// The largest number accepted in a node's response: `i64::MAX`. Chains use signed integers, and a `u64` up to this
/// limit can be incremented without overflow.
pub(crate) const MAX_NUMBER: u64 = i64::MAX.unsigned_abs();

pub(crate) fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    serde_json::from_slice(body).map_err(|error| describe_invalid(&error))
}

pub(crate) fn describe_invalid(error: &serde_json::Error) -> RpcError {
    match error.is_data() {
        true => RpcError::invalid_response(truncate(error.to_string())),
        false => RpcError::invalid_response("the response is not valid JSON"),
    }
}

/// Puts quotation marks around each number in a JSON text for which `should_quote` is true.
pub(crate) fn quote_numbers(json: &[u8], should_quote: fn(&str) -> bool) -> Cow<'_, [u8]> {
    let mut quoted = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut is_in_string = false;
    while let Some(byte) = json.get(at) {
        let mut length = 1;
        match byte {
            b'"' => is_in_string = !is_in_string,
            // An escaped quotation mark does not end the string.
            b'\\' => length = 2,
            b'-' | b'0'..=b'9' if !is_in_string => {
                length = json[at..].iter().take_while(|byte| is_in_number(**byte)).count();
                let number = &json[at..at + length];
                if str::from_utf8(number).is_ok_and(should_quote) {
                    quoted.extend([&json[copied..at], b"\"", number, b"\""].concat());
                    copied = at + length;
                }
            }
            _ => {}
        }
        at += length;
    }
    match copied {
        0 => Cow::Borrowed(json),
        _ => Cow::Owned([&quoted, &json[copied..]].concat()),
    }
}

fn is_in_number(byte: u8) -> bool {
    byte.is_ascii_digit() || b"+-.eE".contains(&byte)
}

/// How many bytes of a response an error message quotes.
pub(crate) const QUOTED_BYTES: usize = 200;

/// Returns the start of a response body on one line, for an error message.
pub(crate) fn quote(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES)]).replace(char::is_control, " ");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match body.len() {
        0 => "an empty body".to_owned(),
        1..=QUOTED_BYTES => format!("`{text}`"),
        _ => format!("`{text}…`"),
    }
}

/// The length of the longest hash that records and messages hold as it is.
pub(crate) const MAX_HASH: usize = 128;

/// Converts a hex hash or address of at most 64 bytes to upper case, and rejects other text. Empty text is valid.
pub(crate) fn normalize_hex(mut text: String) -> Result<String, RpcError> {
    if text.len() > MAX_HASH || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(RpcError::invalid_value(text, "a hash"));
    }
    text.make_ascii_uppercase();
    Ok(text)
}

/// Truncates text from a node to 400 characters, because it is stored in records.
pub(crate) fn truncate(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(400) {
        text.truncate(end);
        text.shrink_to_fit();
    }
    text
}

/// Converts the member `error` of a response. JSON-RPC allows any value as its `data`, and some servers send a text in
/// place of the whole object. `None` for the values with which older servers say that there is no error.
fn parse_error(error: &Value) -> Option<RpcError> {
    if error.is_null() || *error == "" || *error == false {
        return None;
    }
    let code = decode_value(&error["code"]).parse::<i64>().unwrap_or(0);
    let mut parts: Vec<String> = [&error["message"], &error["data"]]
        .into_iter()
        .filter(|part| !part.is_null())
        .map(decode_value)
        .collect();
    if parts.is_empty() {
        return Some(RpcError::refused(code, decode_value(error)));
    }
    let mut others = error.as_object().cloned().unwrap_or_default();
    others.retain(|name, _| !["code", "message", "data"].contains(&name.as_str()));
    if !others.is_empty() {
        parts.push(decode_value(&others.into()));
    }
    Some(RpcError::refused(code, parts.join(": ")))
}

/// Returns the content of a string, or the JSON text of any other value without its escapes.
fn decode_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        _ => decode_body(value.to_string().as_bytes()),
    }
}

/// Builds a JSON-RPC request.
pub(crate) fn request(id: usize, method: &str, params: &Value) -> Value {
    json!({ "jsonrpc": "2.0", "id": id, "method": method, "params": params })
}

/// The JSON-RPC envelope of a response: a result of type `T`, or an error.
#[derive(Deserialize)]
pub(crate) struct Response<T = Value> {
    #[serde(default)]
    pub(crate) id: Value,
    result: Option<T>,
    #[serde(default)]
    error: Value,
}

impl<T> Response<T> {
    /// Returns the response's result, which must not be `null`, or its error.
    pub(crate) fn require_result(self) -> Result<T, RpcError> {
        let result = self.into_result()?;
        result.ok_or_else(|| RpcError::invalid_response("the response has neither result nor error"))
    }

    /// Returns the response's result, or its error. `None` is a `null` result: the requested item does not exist.
    pub(crate) fn into_result(self) -> Result<Option<T>, RpcError> {
        parse_error(&self.error).map_or(Ok(self.result), Err)
    }
}

/// Parses the response to `count` calls whose IDs count from 0, and returns the result of each.
pub(crate) fn parse_responses<T: DeserializeOwned>(
    body: &[u8],
    count: usize,
) -> Result<Vec<Result<Option<T>, RpcError>>, RpcError> {
    // A node that rejects a batch responds with a single error.
    if body.trim_ascii_start().starts_with(b"{") {
        let result = from_json::<Response<T>>(body)?.into_result()?;
        if count != 1 {
            return Err(RpcError::invalid_response(
                "the node sent a single response to a batch request",
            ));
        }
        return Ok(vec![Ok(result)]);
    }
    // JSON-RPC allows the responses of a batch in any order.
    let responses = from_json::<Vec<Response<T>>>(body)?.into_iter();
    let mut by_id: BTreeMap<_, _> = responses.map(|response| (response.id.as_u64(), response)).collect();
    let mut results = Vec::with_capacity(count);
    for id in 0..count as u64 {
        let result = match by_id.remove(&Some(id)) {
            Some(response) => response.into_result(),
            None => Err(RpcError::invalid_response(format!(
                "no response to request {id} in a batch of {count}"
            ))),
        };
        results.push(result);
    }
    Ok(results)
}

/// Parses a JSON-RPC response and returns its result, which may be `null`.
pub(crate) fn parse_result(body: &[u8]) -> Result<Value, RpcError> {
    Ok(from_json::<Response>(body)?.into_result()?.unwrap_or_default())
}

/// A number up to [`MAX_NUMBER`]: a JSON number, or a string that is decimal (as Go writes 64-bit integers) or `0x`
/// hex.
#[derive(Default, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Number(pub(crate) u64);

impl TryFrom<Value> for Number {
    type Error = RpcError;

    fn try_from(value: Value) -> Result<Self, RpcError> {
        number(&value).map(Self)
    }
}

/// Parses a JSON number, or a string with a decimal or `0x` hex number, of at most [`MAX_NUMBER`].
pub(crate) fn number(value: &Value) -> Result<u64, RpcError> {
    let number = match value {
        // Rust's parser accepts a sign.
        Value::String(text) if text.contains('+') => None,
        Value::String(text) => match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        },
        other => other.as_u64(),
    };
    let number = number.filter(|number| *number <= MAX_NUMBER);
    number.ok_or_else(|| RpcError::invalid_value(value, "a number"))
}

/// Fails if a response lists more than `limit` of the `items`, such as "headers".
pub(crate) fn check_count(items: &str, limit: u64, received: usize) -> Result<(), RpcError> {
    if received as u64 <= limit {
        return Ok(());
    }
    Err(RpcError::invalid_response(format!(
        "expected at most {limit} {items}, but received {received}"
    )))
}

/// Fails unless the `received` height is the `requested` one. `item` names the data in the error, such as "block".
pub(crate) fn check_height(item: &str, requested: u64, received: u64) -> Result<(), RpcError> {
    if requested == received {
        return Ok(());
    }
    let detail = format!("requested {item} {requested}, but received {item} {received}");
    Err(RpcError::invalid_response(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_error_is_the_nodes_refusal() {
        for (error, code, message) in [
            (json!({ "code": -5, "message": "no", "data": "why" }), -5, "no: why"),
            (
                json!({ "code": 3, "message": "no", "data": { "a": 1 } }),
                3,
                r#"no: {"a":1}"#,
            ),
            (json!({ "code": "7", "message": null, "data": [1] }), 7, "[1]"),
            (json!({ "name": "UNKNOWN_BLOCK" }), 0, r#"{"name":"UNKNOWN_BLOCK"}"#),
            (json!("not found"), 0, "not found"),
        ] {
            let body = json!({ "id": 1, "error": error }).to_string();
            assert_eq!(
                parse_result(body.as_bytes()),
                Err(RpcError::refused(code, message.to_owned()))
            );
        }
        assert_eq!(parse_result(br#"{ "result": 1, "error": null }"#), Ok(json!(1)));
    }

    #[test]
    fn a_number_has_no_sign() {
        assert!(number(&json!("+5")).is_err() && number(&json!("0x+5")).is_err());
    }
}
