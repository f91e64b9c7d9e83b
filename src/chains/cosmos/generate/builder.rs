//! Fills and changes the fields of a message, by their types, their options and their names. Messages are in the JSON
//! form of Protocol Buffers.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bech32::{Bech32, Hrp};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;
use trialnet_model::random::SeededRng;

use super::actors::Actor;
use super::facts::{Fact, Facts};
use crate::cosmos::schema::Schema;

/// The most tokens in a plain amount: a thousandth of one unit of voting power. Boundary values exceed any balance.
pub(super) const MAX_AMOUNT: u64 = 1000;
/// How deep messages are nested at most.
const MAX_DEPTH: usize = 5;

/// The words by which the name of a field without options shows that it holds an account's address.
const ADDRESS_WORDS: [&str; 15] = [
    "addr",
    "admin",
    "creator",
    "depositor",
    "executor",
    "grantee",
    "granter",
    "owner",
    "proposer",
    "receiver",
    "recipient",
    "sender",
    "signer",
    "voter",
    "delegator",
];

/// Whole numbers at the limits of common types.
const LARGE_NUMBERS: [&str; 5] = [
    "9223372036854775807",
    "9223372036854775808",
    "18446744073709551616",
    "340282366920938463463374607431768211456",
    "115792089237316195423570985008687907853269984665640564039457584007913129639935",
];

/// What a string holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Address,
    ValidatorAddress,
    Denom,
    Integer,
    /// A decimal; `is_scaled` if it is written as a multiple of 10^-18.
    Decimal {
        is_scaled: bool,
    },
    TypeUrl,
    Text,
}

/// What the values of all messages are drawn from.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) schema: &'a Schema,
    pub(super) facts: &'a Facts,
    /// There is at least one.
    pub(super) actors: &'a [Actor],
    /// Messages that have succeeded, for a message that contains others.
    pub(super) valid_messages: &'a [Value],
    pub(super) denom: &'a str,
    pub(super) height: u64,
}

/// Builds one message.
pub(super) struct Builder<'a> {
    sources: Sources<'a>,
    rng: &'a mut SeededRng,
    /// The values that most fields get.
    fact: &'a Fact,
    /// The usual actor, amount and decimal. Fields often have to agree, as the inputs and outputs of a transfer do.
    actor: usize,
    amount: u64,
    tenths: u64,
    is_boundary: bool,
}

impl<'a> Builder<'a> {
    pub(super) fn new(sources: Sources<'a>, rng: &'a mut SeededRng, fact: &'a Fact) -> Self {
        Self {
            actor: rng.below(sources.actors.len() as u64) as usize,
            amount: rng.log_uniform(1, 10).min(MAX_AMOUNT),
            tenths: if rng.one_in(2) { 10 } else { rng.between(1, 10) },
            is_boundary: false,
            sources,
            rng,
            fact,
        }
    }

    /// Returns a plain message of this type, without `@type`.
    pub(super) fn build(&mut self, descriptor: &MessageDescriptor) -> Value {
        self.draw_message(descriptor, 0)
    }

    /// Returns a plain message of this type as an `Any`.
    pub(super) fn build_any(&mut self, descriptor: &MessageDescriptor) -> Value {
        self.draw_any(descriptor, 0)
    }

    /// Gives one field of an `Any` another plain value, preferably a field that `error` names.
    pub(super) fn repair(&mut self, any: &mut Value, error: &str) {
        if let Some(descriptor) = self.sources.schema.type_of(any) {
            self.change_field(&descriptor, any, &error.to_lowercase().replace([' ', '_', '-'], ""), 0);
        }
    }

    /// Gives one field of an `Any` a boundary value.
    pub(super) fn push_to_boundary(&mut self, any: &mut Value) {
        self.is_boundary = true;
        self.repair(any, "");
        self.is_boundary = false;
    }

    /// Makes one actor the only signer of an `Any`, and returns its index: `required`, or else the actor that the
    /// message names already, if any.
    pub(super) fn assign_signer(&mut self, any: &mut Value, required: Option<usize>) -> usize {
        let Some(descriptor) = self.sources.schema.type_of(any) else {
            return self.actor;
        };
        let mut signer = required;
        self.set_signer(&descriptor, any, &mut signer);
        signer.unwrap_or(self.actor)
    }

    fn set_signer(&mut self, descriptor: &MessageDescriptor, message: &mut Value, signer: &mut Option<usize>) {
        let actors = self.sources.actors;
        for field in self.sources.schema.signer_fields(descriptor) {
            let slot = &mut message[field.name()];
            if slot.is_null() {
                *slot = self.draw_field(&field, 0);
            }
            let elements = match slot {
                Value::Array(list) => list.as_mut_slice(),
                single => std::slice::from_mut(single),
            };
            for element in elements {
                if let Kind::Message(inner) = field.kind() {
                    self.set_signer(&inner, element, signer);
                    continue;
                }
                let of_fact = self
                    .fact
                    .draw(self.rng, field.name(), 1, |text| find_actor(actors, text).is_some());
                let in_message = element.as_str().and_then(|text| find_actor(actors, text));
                let in_fact = of_fact.and_then(|text| find_actor(actors, text));
                // The first signer field decides for all others.
                let index = *signer.get_or_insert(in_message.or(in_fact).unwrap_or(self.actor));
                let actor = &actors[index];
                *element = match self.content_of(&field) {
                    Content::ValidatorAddress => actor.operator.as_str().into(),
                    _ => actor.address.as_str().into(),
                };
            }
        }
    }

    fn change_field(&mut self, descriptor: &MessageDescriptor, message: &mut Value, error: &str, depth: usize) {
        let fields: Vec<FieldDescriptor> = descriptor.fields().filter(|field| !field.is_map()).collect();
        let mut weights = Vec::new();
        for (index, field) in fields.iter().enumerate() {
            let is_suspect = is_named(field, &message[field.name()], error);
            weights.push((index, if is_suspect { 8 } else { 1 }));
        }
        let Some(field) = self.rng.weighted(&weights).map(|index| &fields[index]) else {
            return;
        };
        let inner = match &mut message[field.name()] {
            Value::Array(list) => list.first_mut(),
            single => Some(single),
        };
        if let (Kind::Message(kind), Some(inner @ Value::Object(_))) = (field.kind(), inner)
            && !self.rng.one_in(4)
        {
            let kind = self.sources.schema.type_of(inner).unwrap_or(kind);
            return self.change_field(&kind, inner, error, depth + 1);
        }
        message[field.name()] = self.draw_field(field, depth);
        let is_omitted = self.rng.one_in(8);
        if is_omitted && let Some(fields) = message.as_object_mut() {
            fields.remove(field.name());
        }
    }

    fn draw_message(&mut self, descriptor: &MessageDescriptor, depth: usize) -> Value {
        let mut message = serde_json::Map::new();
        for field in descriptor.fields() {
            if field.is_map() || field.name() == "pagination" {
                continue;
            }
            // Only one field of a `oneof` may be set.
            let has_alternative = field
                .containing_oneof()
                .is_some_and(|oneof| oneof.fields().any(|other| message.contains_key(other.name())));
            let is_nested = matches!(field.kind(), Kind::Message(_));
            let is_omitted = if is_nested {
                depth >= MAX_DEPTH || self.rng.one_in(8)
            } else {
                self.rng.one_in(30)
            };
            if !has_alternative && !is_omitted {
                message.insert(field.name().to_owned(), self.draw_field(&field, depth));
            }
        }
        message.into()
    }

    fn draw_any(&mut self, descriptor: &MessageDescriptor, depth: usize) -> Value {
        let mut message = self.draw_message(descriptor, depth);
        message["@type"] = format!("/{}", descriptor.full_name()).into();
        message
    }

    fn draw_field(&mut self, field: &FieldDescriptor, depth: usize) -> Value {
        if !field.is_list() {
            return self.draw_value(field, depth);
        }
        if self.is_boundary && self.rng.one_in(2) {
            self.is_boundary = false;
            let element = self.draw_value(field, depth);
            let length = self.pick(&[0, 2, 30]);
            return vec![element; length].into();
        }
        let length = if self.rng.one_in(8) { 2 } else { 1 };
        (0..length).map(|_| self.draw_value(field, depth)).collect()
    }

    fn draw_value(&mut self, field: &FieldDescriptor, depth: usize) -> Value {
        match field.kind() {
            Kind::String => self.draw_string(field).into(),
            Kind::Bytes if self.sources.schema.options_of(field).custom_type.is_empty() => {
                let length = if self.is_boundary {
                    self.pick(&[0, 1, 33, 5000])
                } else {
                    32
                };
                BASE64.encode(self.rng.bytes(length)).into()
            }
            // Some decimals and integers are declared as bytes.
            Kind::Bytes => BASE64.encode(self.draw_string(field)).into(),
            Kind::Bool => self.rng.one_in(4).into(),
            Kind::Enum(_) if self.is_boundary => self.pick(&[-1, 0, 99]).into(),
            Kind::Enum(kind) => {
                let numbers: Vec<i32> = kind.values().map(|value| value.number()).collect();
                self.rng.choose(&numbers).copied().into()
            }
            Kind::Double | Kind::Float => self.pick(&[0.0, 0.5, 1.0]).into(),
            Kind::Uint64 | Kind::Fixed64 => self.draw_number(field, 0, u64::MAX.into()),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => self.draw_number(field, i64::MIN.into(), i64::MAX.into()),
            Kind::Uint32 | Kind::Fixed32 => self.draw_number(field, 0, u32::MAX.into()),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => self.draw_number(field, i32::MIN.into(), i32::MAX.into()),
            Kind::Message(kind) => self.draw_nested(field, &kind, depth + 1),
        }
    }

    fn draw_nested(&mut self, field: &FieldDescriptor, kind: &MessageDescriptor, depth: usize) -> Value {
        let Sources {
            schema, valid_messages, ..
        } = self.sources;
        match kind.full_name() {
            "google.protobuf.Duration" if self.is_boundary => self.pick(&["-1s", "0.000000001s", "9223372036s"]).into(),
            "google.protobuf.Duration" => self.pick(&["0s", "1s", "4s", "10s"]).into(),
            "google.protobuf.Timestamp" if self.is_boundary => self
                .pick(&["0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "9999-12-31T23:59:59Z"])
                .into(),
            "google.protobuf.Timestamp" => {
                let time = SystemTime::now() + Duration::from_secs(self.rng.between(3, 20));
                humantime::format_rfc3339_seconds(time).to_string().into()
            }
            "google.protobuf.Any" => {
                let types = schema.implementations_of(field);
                if let Some(valid) = self.rng.choose(valid_messages)
                    && types.is_none()
                    && !self.rng.one_in(4)
                {
                    // The inner message may have to come from another signer, such as an account of a module.
                    let mut message = valid.clone();
                    if self.rng.one_in(2) {
                        self.repair(&mut message, "");
                    }
                    return message;
                }
                let kind = self.rng.choose(types.unwrap_or(&schema.messages));
                kind.map_or(Value::Null, |kind| self.draw_any(kind, depth))
            }
            _ => self.draw_message(kind, depth),
        }
    }

    /// Returns a whole number from `min` to `max`, as a string.
    fn draw_number(&mut self, field: &FieldDescriptor, min: i128, max: i128) -> Value {
        let known = self.recall(field.name(), 0, |text| {
            text.parse().is_ok_and(|number: i128| (min..=max).contains(&number))
        });
        if let Some(known) = known {
            return known.into();
        }
        let soon = i128::from(self.rng.between(1, 20));
        let number = match field.name() {
            _ if self.is_boundary => self.pick(&[min, 0, 1, max / 2 + 1, max]),
            name if name.contains("height") => i128::from(self.sources.height) + soon - 5,
            name if name.contains("time") => {
                let now = i128::from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
                // A timestamp may be in seconds or in nanoseconds.
                let scale = if name.contains("timestamp") {
                    self.pick(&[1, 1_000_000_000])
                } else {
                    1
                };
                (now + soon) * scale
            }
            _ => self.pick(&[0, 1, 1, 2, soon]),
        };
        number.clamp(min, max).to_string().into()
    }

    fn content_of(&self, field: &FieldDescriptor) -> Content {
        let options = self.sources.schema.options_of(field);
        let name = field.name();
        let is_address = options.has_type("AddressString") || ADDRESS_WORDS.iter().any(|word| name.contains(word));
        if options.has_type("Dec") {
            Content::Decimal {
                is_scaled: !options.custom_type.is_empty(),
            }
        } else if options.has_type("Int") || options.has_type("Uint") {
            Content::Integer
        } else if options.has_type("ValidatorAddressString") || (is_address && name.contains("validator")) {
            Content::ValidatorAddress
        } else if is_address {
            Content::Address
        } else if name.contains("denom") {
            Content::Denom
        } else if name.contains("type_url") || name.starts_with("msg") {
            Content::TypeUrl
        } else {
            Content::Text
        }
    }

    fn draw_string(&mut self, field: &FieldDescriptor) -> String {
        let content = self.content_of(field);
        let name = field.name();
        if self.is_boundary {
            return self.draw_boundary_string(content);
        }
        let Sources {
            actors, schema, denom, ..
        } = self.sources;
        let other = self.rng.below(actors.len() as u64) as usize;
        let actor = &actors[if self.rng.one_in(2) { self.actor } else { other }];
        match content {
            Content::Address if self.rng.one_in(10) => self.draw_unused_address(20),
            Content::Address => self.recall_address(name, &actor.address),
            Content::ValidatorAddress => self.recall_address(name, &actor.operator),
            Content::Denom if self.rng.one_in(8) => self.recall(name, 0, |_| true).unwrap_or(denom.to_owned()),
            Content::Denom => denom.to_owned(),
            Content::Integer if self.rng.one_in(5) => self.recall(name, 0, is_small).unwrap_or("1".to_owned()),
            Content::Integer => self.amount.to_string(),
            Content::Decimal { is_scaled: true } => format!("{}{:017}", self.tenths, 0),
            Content::Decimal { is_scaled: false } => format!("{}.{}", self.tenths / 10, self.tenths % 10),
            Content::TypeUrl => self.recall(name, 1, |text| text.starts_with('/')).unwrap_or_else(|| {
                let kind = self.rng.choose(&schema.messages);
                kind.map(|kind| format!("/{}", kind.full_name())).unwrap_or_default()
            }),
            Content::Text => {
                let unrelated = u64::from(self.rng.one_in(4));
                // A field without options may still be an amount.
                let known = self.recall(name, unrelated, |text| {
                    is_small(text) || !text.starts_with(char::is_numeric)
                });
                // "1" is a valid name, weight, threshold and share.
                known.unwrap_or_else(|| self.pick(&["1", "1", "1", "1", "2", "0.5", "", "trialnet"]).to_owned())
            }
        }
    }

    fn draw_boundary_string(&mut self, content: Content) -> String {
        let large = self.pick(&LARGE_NUMBERS);
        let actor = &self.sources.actors[self.actor];
        match content {
            Content::Address | Content::ValidatorAddress => match self.rng.below(4) {
                0 => actor.address.to_uppercase(),
                1 => actor.operator.to_uppercase(),
                2 => {
                    let length = self.pick(&[1, 32, 255]);
                    self.draw_unused_address(length)
                }
                // Such as the account of a module.
                _ => {
                    let fact = self.sources.facts.draw(self.rng, "");
                    let known = fact.draw(self.rng, "", 1, |text| prefix_of(text).is_some());
                    known.unwrap_or_default().to_owned()
                }
            },
            Content::Integer => self.pick(&["0", "1", "-1", large]).to_owned(),
            Content::Decimal { is_scaled: true } => {
                self.pick(&["0", "1", "-1", "1000000000000000001", large]).to_owned()
            }
            Content::Denom => self.pick(&["", "a", "unknown", "ibc/0"]).to_owned(),
            Content::Decimal { is_scaled: false } | Content::TypeUrl | Content::Text => match self.rng.below(4) {
                0 => "x".repeat(self.pick(&[256, 10_000])),
                // Many such fields are parsed as numbers.
                _ => self
                    .pick(&[
                        "",
                        "0",
                        "-1",
                        "0.000000000000000001",
                        "1e-50000",
                        "1e50000",
                        large,
                        "\0\u{fffd}",
                    ])
                    .to_owned(),
            },
        }
    }

    fn draw_unused_address(&mut self, length: usize) -> String {
        let prefix = prefix_of(&self.sources.actors[0].address).unwrap_or_default();
        bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), &self.rng.bytes(length)).unwrap_or_default()
    }

    /// Returns a known address with the same prefix as `fallback` for the field `name`, or else `fallback`.
    fn recall_address(&mut self, name: &str, fallback: &str) -> String {
        let known = self.recall(name, 1, |text| prefix_of(text) == prefix_of(fallback));
        known.unwrap_or_else(|| fallback.to_owned())
    }

    /// Usually returns a known value for the field `name`: from the message's fact, or else from any other. See
    /// [`Fact::draw`].
    fn recall(&mut self, name: &str, unrelated: u64, fits: impl Fn(&str) -> bool) -> Option<String> {
        if self.is_boundary || self.rng.one_in(6) {
            return None;
        }
        if let Some(known) = self.fact.draw(self.rng, name, unrelated, &fits)
            && !self.rng.one_in(8)
        {
            return Some(known.to_owned());
        }
        for _ in 0..4 {
            let fact = self.sources.facts.draw(self.rng, "");
            if let Some(known) = fact.draw(self.rng, name, unrelated, &fits) {
                return Some(known.to_owned());
            }
        }
        None
    }

    fn pick<T: Copy + Default>(&mut self, items: &[T]) -> T {
        self.rng.choose(items).copied().unwrap_or_default()
    }
}

/// Returns the index of the actor that has `address`, as an account or as an operator.
fn find_actor(actors: &[Actor], address: &str) -> Option<usize> {
    actors
        .iter()
        .position(|actor| actor.address == address || actor.operator == address)
}

/// Returns whether `text` is an amount from 1 to [`MAX_AMOUNT`].
fn is_small(text: &str) -> bool {
    text.parse().is_ok_and(|amount: u64| (1..=MAX_AMOUNT).contains(&amount))
}

/// Returns the human-readable part of a text that has the form of a Bech32 address.
fn prefix_of(text: &str) -> Option<&str> {
    /// The characters for 20 bytes and the checksum.
    const MIN_DATA: usize = 38;
    let (prefix, data) = text.rsplit_once('1')?;
    if data.len() < MIN_DATA || !text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return None;
    }
    Some(prefix)
}

/// Returns whether `error`, in lower case and without separators, names `field`, its `value` or a field inside it.
fn is_named(field: &FieldDescriptor, value: &Value, error: &str) -> bool {
    let mut pending = vec![(field.name(), value)];
    while let Some((name, value)) = pending.pop() {
        if name.split('_').any(|word| word.len() > 3 && error.contains(word)) {
            return true;
        }
        match value {
            Value::String(text) if text.len() > 5 && error.contains(text.as_str()) => return true,
            Value::Array(list) => pending.extend(list.iter().map(|element| (name, element))),
            Value::Object(fields) => pending.extend(fields.iter().map(|(name, inner)| (name.as_str(), inner))),
            _ => {}
        }
    }
    false
}
