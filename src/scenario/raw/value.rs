//! Parses individual values: strings, numbers, durations, lists, maps, and values with several possible types.

use std::collections::BTreeSet;
use std::sync::Mutex;

use serde_json::{Value, json};
use toml::Spanned;
use toml::de::{DeInteger, DeValue};
use trialnet_model::Ms;
use trialnet_model::codes::scenario as code;
use trialnet_model::number::would_round;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::sync::lock;
use trialnet_template::MAX_SEGMENTS;

use super::read::{At, Input, Read};
use super::table::Definitions;
use crate::diag::Problem;

impl Read for String {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let help = match from.value {
            DeValue::String(text) => return Some(text.as_ref().to_owned()),
            DeValue::Integer(number) => format!("write `{} = \"{number}\"`", from.name),
            DeValue::Float(number) => format!("write `{} = \"{number}\"`", from.name),
            DeValue::Boolean(_) if from.name == "skip" => "give the reason, or remove the key".to_owned(),
            _ => String::new(),
        };
        from.wrong_type("a string", &help, out)
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "string" })
    }
}

impl Read for bool {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let help = "write `true` or `false`, without quotes";
        from.value.as_bool().or_else(|| from.wrong_type("a boolean", help, out))
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "boolean" })
    }
}

impl Read for u64 {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::Integer(number) = from.value else {
            let help = match from.value {
                DeValue::String(text) if text.parse::<u64>().is_ok() => {
                    format!("remove the quotes: `{} = {text}`", from.name)
                }
                _ => String::new(),
            };
            return from.wrong_type("an integer", &help, out);
        };
        let read = parse_u64(number);
        if read.is_none() {
            let message = format!(
                "`{}` must be an integer between 0 and {}, found {number}",
                from.name,
                u64::MAX
            );
            out.push(Problem::new(code::OUT_OF_RANGE, &from.at, message).label("out of range"));
        }
        read
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "integer", "minimum": 0 })
    }
}

fn parse_u64(number: &DeInteger<'_>) -> Option<u64> {
    u64::from_str_radix(number.as_str(), number.radix()).ok()
}

impl Read for f64 {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let read = match from.value {
            DeValue::Float(number) => number.as_str().parse().ok(),
            DeValue::Integer(number) if number.radix() == 10 => number.as_str().parse().ok(),
            _ => None,
        };
        read.or_else(|| from.wrong_type("a number", "", out))
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "number" })
    }
}

/// A single value stands for a list of one, unless it is a table.
impl<T: Read> Read for Vec<At<T>> {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let array = match from.value {
            DeValue::Array(array) => array,
            _ if from.name == "steps" => {
                return from.wrong_type("a list", "start each step with `[[steps]]`, in double brackets", out);
            }
            DeValue::Table(_) | DeValue::Boolean(_) if from.name == "heal" => {
                let help = "write `heal = \"all\"`, or give the `id` of a fault";
                return from.wrong_type("a string or a list", help, out);
            }
            DeValue::Table(_) if T::schema(&mut Definitions::new()).get("$ref").is_some() => {
                return from.wrong_type("a list", "wrap the table in [ ]", out);
            }
            DeValue::Table(_) => return from.wrong_type("a list", "write the values in [ ], without keys", out),
            // It would become one argument with a space in it.
            DeValue::String(text) if from.name == "args" && text.contains(' ') => {
                return from.wrong_type("a list", "write a list with one string per argument", out);
            }
            _ => return Some(vec![At::new(&from.at, T::read(from, out)?)]),
        };
        let elements = array.iter().map(|element| Input {
            name: from.name,
            key: element.span(),
            at: element.span(),
            value: element.get_ref(),
        });
        from.check_count(array.len(), out)?;
        let mut read = Vec::with_capacity(array.len());
        for element in elements {
            read.extend(element.read(out));
        }
        // The remaining steps are still worth checking if one is invalid, but a partial list of nodes would mean
        // something else.
        (from.name == "steps" || read.len() == array.len()).then_some(read)
    }

    fn schema(definitions: &mut Definitions) -> Value {
        let element = T::schema(definitions);
        let list = json!({ "type": "array", "items": element });
        let is_table = element.get("$ref").is_some();
        if is_table {
            list
        } else {
            json!({ "anyOf": [list, element] })
        }
    }
}

impl Read for Ms {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let (message, help) = match from.value {
            DeValue::String(text) => {
                let reason = match parse_duration(text) {
                    Ok(time) => return Some(time),
                    Err(reason) => reason,
                };
                let help = match text.trim().parse::<u64>() {
                    Ok(number) => format!("write \"{number}s\" for seconds, or \"{number}ms\" for milliseconds"),
                    Err(_) => "valid units are ms, s, m and h, for example \"500ms\", \"5s\" or \"1m30s\"".into(),
                };
                (format!("invalid duration \"{text}\": {reason}"), help)
            }
            DeValue::Integer(number) => {
                let help = format!("write `{} = \"{number}s\"` for seconds, or \"{number}ms\"", from.name);
                (format!("missing unit in duration `{}`", from.name), help)
            }
            DeValue::Float(number) => {
                let millis = (number.as_str().parse::<f64>().unwrap_or(1.0) * 1000.0).round();
                let help = format!("write `{} = \"{millis}ms\"` for {number} seconds", from.name);
                (format!("missing unit in duration `{}`", from.name), help)
            }
            DeValue::Table(_) if from.name == "wait" => {
                let help = "write `wait = \"5s\"`, or wait for a condition with `expect.height = { at_least = 10 }`";
                return from.wrong_type("a duration", help, out);
            }
            _ => {
                let help = "a duration is a string with a unit, such as \"500ms\" or \"1m30s\"";
                return from.wrong_type("a duration", help, out);
            }
        };
        let problem = Problem::new(code::BAD_DURATION, &from.at, message);
        out.push(problem.label("expected a string with a unit").help(help));
        None
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "string", "pattern": "^\\s*[0-9]+\\s*[a-zA-Zµ]", "examples": ["500ms", "5s", "1m30s"] })
    }
}

pub(crate) fn parse_duration(text: &str) -> Result<Ms, String> {
    let duration = trialnet_model::duration::parse(text).map_err(|error| error.to_string())?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err("must be a whole number of milliseconds".into());
    }
    Ok(duration.into())
}

/// A group's `power`: one voting power for all of its nodes, or a list with one per node.
#[derive(Clone, Debug)]
pub(crate) enum Power {
    Uniform(u64),
    PerNode(Vec<At<u64>>),
}

impl Read for Power {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Array(_) => Vec::read(from, out).map(Self::PerNode),
            DeValue::Integer(_) => u64::read(from, out).map(Self::Uniform),
            _ => {
                let help = "write `power = 10`, or a list with one number per node: `power = [40, 30, 20, 10]`";
                from.wrong_type("an integer or a list of integers", help, out)
            }
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        Vec::<At<u64>>::schema(definitions)
    }
}

/// A number of nodes, or a keyword that stands for one, such as "half". A number is kept as its digits.
#[derive(Clone, Debug)]
pub(crate) struct NodeCount(String);

impl NodeCount {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Read for NodeCount {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Integer(_) => Some(Self(u64::read(from, out)?.to_string())),
            DeValue::String(text) => Some(Self(text.as_ref().to_owned())),
            _ => from.wrong_type("an integer or a keyword", "", out),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [u64::schema(definitions), String::schema(definitions)] })
    }
}

/// The `advances` of an `expect.finality`: a number of blocks, or `true` for one.
#[derive(Clone, Debug)]
pub(crate) struct Advances(pub(crate) u64);

impl Read for Advances {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Boolean(advances) => Some(Self(u64::from(*advances))),
            DeValue::Integer(_) => u64::read(from, out).map(Self),
            _ => from.wrong_type("`true` or a number of blocks", "write `advances = true`", out),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [bool::schema(definitions), u64::schema(definitions)] })
    }
}

/// An upgrade's `height`: a block height such as `40`, or a number of further blocks such as `"+20"`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpgradeHeight {
    pub(crate) number: u64,
    pub(crate) relative: bool,
}

impl Read for UpgradeHeight {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let (number, relative) = match from.value.as_str().map(|text| text.strip_prefix('+').map(str::parse)) {
            Some(Some(Ok(number))) => (number, true),
            None if from.value.is_integer() => (u64::read(from, out)?, false),
            _ => {
                let help = "write `height = 40`, or `height = \"+20\"` for 20 blocks after the start of the step";
                return from.wrong_type("an integer or a relative height", help, out);
            }
        };
        Some(Self { number, relative })
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [u64::schema(definitions), { "type": "string", "pattern": "^\\+[0-9]+$" }] })
    }
}

impl Read for CommandLine {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::String(text) => Some(Self::Text(text.as_ref().to_owned())),
            DeValue::Array(_) => {
                let args = Vec::<At<String>>::read(from, out)?;
                Some(Self::List(args.into_iter().map(|arg| arg.value).collect()))
            }
            _ => from.wrong_type("a string or a list of strings", "", out),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        Vec::<At<String>>::schema(definitions)
    }
}

/// A TOML table whose keys the user chooses, such as group names, as (key, value) pairs in file order.
#[derive(Clone, Debug)]
pub(crate) struct Named<T>(pub(crate) Vec<(At<String>, At<T>)>);

impl Named<String> {
    /// Returns the entries of an optional table without their spans.
    pub(crate) fn to_map(table: Option<&At<Self>>) -> std::collections::BTreeMap<String, String> {
        let entries = table.into_iter().flat_map(|table| &table.0);
        entries
            .map(|(name, text)| (name.value.clone(), text.value.clone()))
            .collect()
    }
}

/// Returns the elements of an optional list without their spans.
pub(crate) fn values<T: Clone>(list: Option<&At<Vec<At<T>>>>) -> Vec<T> {
    list.into_iter()
        .flat_map(|list| &list.value)
        .map(|element| element.value.clone())
        .collect()
}

impl<T: Read> Read for Named<T> {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let entries = from.table(&format!("`{}`", from.name), out)?;
        let mut named = Vec::new();
        for entry in &entries {
            if let Some(value) = entry.read(out) {
                named.push((At::new(&entry.key, entry.name.to_owned()), value));
            }
        }
        // Reject a partial table, because every reference to a dropped name would cause a follow-on error.
        (named.len() == entries.len()).then_some(Self(named))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "type": "object", "additionalProperties": T::schema(definitions) })
    }
}

/// Accepts any TOML value, and converts it to JSON.
impl Read for Value {
    fn read(from: &Input<'_, '_>, _out: &mut Vec<Problem>) -> Option<Self> {
        Some(to_json(from.value))
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({})
    }
}

/// A chain-specific `config` table, flattened to (dotted key, value) pairs: `a = { b = 1 }` and `"a.b" = 1` are equal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Config(pub(crate) Vec<(At<String>, At<Value>)>);

impl Read for Config {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let entries = from.dotted_entries("`config`", out)?;
        // Chains build and drop the tables of a key recursively. The first part may name a file, such as `app`.
        if let Some((_, entry)) = entries
            .iter()
            .find(|(key, _)| key.split('.').nth(MAX_SEGMENTS + 1).is_some())
        {
            let message = format!("a key may have at most {MAX_SEGMENTS} dot-separated parts");
            let problem = Problem::new(code::CONFIG, &entry.key, message).label("too many parts");
            out.push(problem.help("write the key as the chain's configuration file has it"));
            return None;
        }
        let read = entries
            .into_iter()
            .map(|(key, entry)| Some((At::new(&entry.key, key), entry.read(out)?)));
        read.collect::<Option<_>>().map(Self)
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "object" })
    }
}

/// A patch for Kubernetes objects, as it is written.
#[derive(Clone, Debug)]
pub(crate) struct PatchFields {
    /// A map, or YAML text.
    pub(crate) written: Value,
    /// The dotted keys of the map; empty for text.
    pub(crate) keys: Vec<At<String>>,
}

impl Read for PatchFields {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let keys = match from.value {
            DeValue::Table(_) => Config::read(from, out)?.0.into_iter().map(|(key, _)| key).collect(),
            DeValue::String(_) => Vec::new(),
            _ => return from.wrong_type("a table or YAML text", "write a strategic merge patch", out),
        };
        Some(Self {
            written: to_json(from.value),
            keys,
        })
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "anyOf": [{ "type": "object" }, { "type": "string" }] })
    }
}

/// Converts a TOML value to JSON. A number that JSON would round becomes a string.
pub(crate) fn to_json(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix()).map_or_else(
            |_| parse_u64(number).map_or_else(|| number.to_string().into(), Into::into),
            Into::into,
        ),
        DeValue::Float(number) if would_round(number.as_str()) => number.as_str().into(),
        DeValue::Float(number) => number.as_str().parse::<f64>().map_or(Value::Null, Into::into),
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Datetime(when) => when.to_string().into(),
        DeValue::Array(array) => array.iter().map(|element| to_json(element.get_ref())).collect(),
        DeValue::Table(table) => table
            .iter()
            .map(|(key, value)| (key.get_ref().as_ref().to_owned(), to_json(value.get_ref())))
            .collect(),
    }
}

/// Returns the TOML number with these `digits`, or a string if TOML has no such number.
pub(crate) fn to_number(digits: &str) -> DeValue<'static> {
    // Only the parser can create a number, which borrows its text. Each text is kept once for the whole process.
    static TEXTS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut texts = lock(&TEXTS);
    let text = match texts.get(digits) {
        Some(known) => *known,
        None => &*digits.to_owned().leak(),
    };
    texts.insert(text);
    DeValue::parse(text).map_or(DeValue::String(text.into()), Spanned::into_inner)
}

/// A list of node selectors: `"validator-0"`, `"group:validator"`, `"role:full"`, `"cluster:CONTEXT"`, `"all"` or
/// `"@id"` (the targets of an earlier fault). A leading `!` excludes the matching nodes.
pub(crate) type Selectors = Vec<At<String>>;

/// Link latency: one value for all links, or one per pair of regions (keyed like `eu-us`).
#[derive(Clone, Debug)]
pub(crate) enum LinkLatency {
    Uniform(Ms),
    ByRegion(Named<Ms>),
}

impl Read for LinkLatency {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => Named::read(from, out).map(Self::ByRegion),
            _ => Ms::read(from, out).map(Self::Uniform),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [Ms::schema(definitions), Named::<Ms>::schema(definitions)] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(parse_duration("1m30s"), Ok(Ms(90_000)));
        assert_eq!(parse_duration("500ms"), Ok(Ms(500)));
        assert!(parse_duration("5").is_err());
        assert!(parse_duration("10us").is_err());
        assert!(parse_duration("").is_err());
    }
}
