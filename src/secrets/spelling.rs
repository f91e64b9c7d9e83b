//! The forms in which programs write a value.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use itertools::Itertools as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The length in bytes below which the base64 and hex forms of a value would occur by chance.
const MIN_ENCODED_LENGTH: usize = 6;
/// The characters that RFC 3986 does not allow in a URL's query value.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The characters that JavaScript's `encodeURIComponent` encodes.
const RESERVED_IN_JAVASCRIPT: &AsciiSet = &RESERVED
    .remove(b'!')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*');

/// Returns the distinct spellings of `value`, each with the suffix of its reference, such as `:json`. The first is
/// `value` itself, without a suffix.
pub(super) fn spellings(value: &str) -> Vec<(String, String)> {
    let json = escape_json(value);
    let url = utf8_percent_encode(value, RESERVED).to_string();
    let mut forms = vec![
        ("", value.to_owned()),
        (":json", json.clone()),
        (":json-ascii", escape_as_code_units(&json, |char| !char.is_ascii())),
        (":json-html", escape_as_code_units(&json, |char| "<>&".contains(char))),
        (":json-slash", json.replace('/', "\\/")),
        (":json-twice", escape_json(&json)),
        (":url", url.clone()),
        (":url-form", url.replace("%20", "+")),
        (":url-path", url.replace("%2F", "/")),
        (
            ":url-js",
            utf8_percent_encode(value, RESERVED_IN_JAVASCRIPT).to_string(),
        ),
    ];
    if value.len() >= MIN_ENCODED_LENGTH {
        forms.push((":hex", hex::encode(value)));
        forms.push((":hex-upper", hex::encode_upper(value)));
        let suffixes = [
            (":base64", ":base64url"),
            (":base64-1", ":base64url-1"),
            (":base64-2", ":base64url-2"),
        ];
        for (offset, (standard, url_safe)) in suffixes.into_iter().enumerate() {
            let encoded = base64_at(offset, value);
            forms.push((standard, encoded.clone()));
            forms.push((url_safe, encoded.replace('+', "-").replace('/', "_")));
        }
    }
    // Programs print a key in hex in either case.
    if value.trim_prefix("0x").bytes().all(|byte| byte.is_ascii_hexdigit()) {
        forms.push((":lower", value.to_ascii_lowercase()));
        forms.push((":upper", value.to_ascii_uppercase()));
    }
    let distinct = forms.into_iter().unique_by(|(_, text)| text.clone());
    distinct.map(|(suffix, text)| (suffix.to_owned(), text)).collect()
}

/// Returns the content of the JSON string for `text`.
fn escape_json(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

/// Writes the `selected` characters as `\uXXXX`, as the JSON encoders of Python and Go do.
fn escape_as_code_units(text: &str, selected: fn(char) -> bool) -> String {
    let mut escaped = String::new();
    for char in text.chars() {
        if !selected(char) {
            escaped.push(char);
            continue;
        }
        for unit in char.encode_utf16(&mut [0; 2]) {
            write!(escaped, "\\u{unit:04x}").expect("a string accepts any text");
        }
    }
    escaped
}

/// Returns the base64 characters that depend only on `value`, if it begins `offset` bytes into a group of three, as the
/// password does in the header of HTTP basic authentication.
fn base64_at(offset: usize, value: &str) -> String {
    let shifted = [&[0; 2][..offset], value.as_bytes()].concat();
    let encoded = STANDARD_NO_PAD.encode(&shifted);
    encoded[(offset * 8).div_ceil(6)..shifted.len() * 8 / 6].to_owned()
}
