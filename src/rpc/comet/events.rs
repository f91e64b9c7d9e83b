//! The result of executing a transaction, with its ABCI events.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::nullable;
use crate::TxDetails;
use crate::json::Number;

/// The response of `/tx`.
#[derive(Deserialize)]
pub(super) struct FoundTx {
    pub(super) tx_result: Execution,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Execution {
    pub(super) code: Number,
    log: String,
    gas_used: Number,
    #[serde(deserialize_with = "nullable")]
    events: Vec<Event>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Event {
    r#type: String,
    #[serde(deserialize_with = "nullable")]
    attributes: Vec<Attribute>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attribute {
    #[serde(deserialize_with = "nullable")]
    key: String,
    #[serde(deserialize_with = "nullable")]
    value: String,
}

impl Execution {
    /// Returns the details, with the first value of each attribute of each type of event. The events of a Cosmos SDK
    /// transaction's messages count before those of its fee, which is a transfer too.
    pub(super) fn into_details(mut self) -> TxDetails {
        decode_attributes(&mut self.events);
        let first_message = self.events.iter().position(starts_message);
        self.events.rotate_left(first_message.unwrap_or(0));
        let mut events = Map::new();
        for Event { r#type, attributes } in self.events {
            let known = events.entry(r#type).or_insert_with(|| json!({}));
            for Attribute { key, value } in attributes {
                if known.get(&key).is_none() {
                    // A typed event has its strings in JSON.
                    known[key] = serde_json::from_str::<String>(&value).unwrap_or(value).into();
                }
            }
        }
        TxDetails {
            gas_used: self.gas_used.0,
            events: Value::Object(events),
            contract: String::new(),
            error: if self.code.0 == 0 { String::new() } else { self.log },
        }
    }
}

fn starts_message(event: &Event) -> bool {
    event.r#type == "message" && event.attributes.iter().any(|attribute| attribute.key == "action")
}

/// Decodes the attributes of CometBFT 0.34, which are in Base64. A response does not say which format it has, but no
/// real set of keys decodes to printable names.
fn decode_attributes(events: &mut [Event]) {
    let is_name = |bytes: Vec<u8>| bytes.iter().all(u8::is_ascii_graphic);
    let mut all = events.iter().flat_map(|event| &event.attributes);
    if !all.all(|attribute| BASE64.decode(&attribute.key).is_ok_and(is_name)) {
        return;
    }
    for attribute in events.iter_mut().flat_map(|event| &mut event.attributes) {
        for text in [&mut attribute.key, &mut attribute.value] {
            *text = String::from_utf8_lossy_owned(BASE64.decode(&*text).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn details(code: u64, encode: fn(&str) -> String) -> TxDetails {
        let event = |kind: &str, key, value| json!({ "type": kind, "attributes": [{ "key": encode(key), "value": encode(value) }] });
        let events = [
            event("transfer", "amount", "1fee"),
            event("tx", "acc_seq", "a/0"),
            event("message", "action", "send"),
            event("transfer", "amount", "5stake"),
            event("transfer", "amount", "6stake"),
            event("cosmos.group.v1.EventCreateGroup", "group_id", "\"7\""),
        ];
        let result = json!({ "code": code, "log": "a log", "gas_used": "90", "events": events });
        serde_json::from_value::<Execution>(result).unwrap().into_details()
    }

    #[test]
    fn an_attribute_has_the_first_value_that_a_message_gave_it() {
        let plain = details(0, str::to_owned);
        assert_eq!(plain.events["transfer"]["amount"], "5stake");
        assert_eq!(plain.events["tx"]["acc_seq"], "a/0");
        assert_eq!(plain.events["cosmos.group.v1.EventCreateGroup"]["group_id"], "7");
        assert_eq!((plain.gas_used, plain.error.as_str()), (90, ""));
        assert_eq!(details(0, |text| BASE64.encode(text)), plain);
        assert_eq!(details(5, str::to_owned).error, "a log");
    }
}
