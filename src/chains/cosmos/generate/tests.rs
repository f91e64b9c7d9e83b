use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prost::Message as _;
use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use serde_json::json;
use trialnet_model::random::SeededRng;
use trialnet_model::{Tx, TxBody};
use trialnet_samples::{plan, set_tx_steps};

use super::actors::{Actor, Symbols, list_foreign_addresses};
use super::facts::Fact;
use super::list_flags;
use super::reads::list_lost_elements;
use super::search::{Search, shorten_error};
use crate::cosmos::schema::{Schema, module_of};

/// Returns the schema of a module that no chain has.
fn schema() -> Schema {
    let fields = [
        ("owner", Type::String),
        ("pool_id", Type::Uint64),
        ("denom", Type::String),
    ];
    let to_field = |(number, (name, kind)): (i32, (&str, Type))| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        r#type: Some(kind.into()),
        ..FieldDescriptorProto::default()
    };
    let file = FileDescriptorProto {
        name: Some("pool.proto".to_owned()),
        package: Some("example.pool.v1beta1".to_owned()),
        dependency: vec!["missing.proto".to_owned()],
        syntax: Some("proto3".to_owned()),
        message_type: vec![DescriptorProto {
            name: Some("MsgJoin".to_owned()),
            field: (1..).zip(fields).map(to_field).collect(),
            ..DescriptorProto::default()
        }],
        ..FileDescriptorProto::default()
    };
    Schema::new(vec![file.encode_to_vec()], &BTreeMap::new())
}

#[test]
fn fields_get_known_values_by_their_names_and_boundary_values_can_be_encoded() {
    let (plan, schema) = (plan("cosmos-sdk", 1, 0), Arc::new(schema()));
    let kind = schema
        .type_of(&json!({ "@type": "/example.pool.v1beta1.MsgJoin" }))
        .unwrap();
    assert_eq!(module_of(&kind), "example.pool");
    let actor = Actor::new(&plan, "a");
    let usual = [
        ("owner", actor.address.clone()),
        ("pool_id", "77".to_owned()),
        ("denom", "stake".to_owned()),
    ];
    let mut search = Search::new(Arc::clone(&schema), SeededRng::new(1, ""), vec![actor], &plan);
    let mut fact = Fact::default();
    fact.add("", &json!({ "pool_id": "77" }));
    let mut messages: Vec<_> = (0..100).map(|_| search.builder(&fact).build_any(&kind)).collect();
    for (field, value) in usual {
        let count = messages.iter().filter(|message| message[field] == value).count();
        assert!((50..100).contains(&count), "{count} messages have the usual {field}");
    }
    for message in &mut messages {
        search.builder(&fact).push_to_boundary(message);
        schema.encode_any(message).unwrap();
    }
    assert!(
        messages
            .iter()
            .any(|message| message["pool_id"] == "18446744073709551615")
    );
}

#[test]
fn a_recorded_message_fits_a_run_with_other_keys_at_another_time() {
    let describe = |name: &str, now: SystemTime| {
        let plan = plan("cosmos-sdk", 1, 0);
        let actors = [Actor::new(&plan, name)];
        let end = humantime::format_rfc3339_seconds(now + Duration::from_secs(9)).to_string();
        let message = json!({ "to": [actors[0].address, actors[0].operator], "end": end, "memo": "text" });
        (Symbols::new(&plan, &actors), message)
    };
    let (then, now) = (
        SystemTime::UNIX_EPOCH,
        SystemTime::UNIX_EPOCH + Duration::from_secs(5000),
    );
    let ((first, sent), (second, expected)) = (describe("a", then), describe("b", now));
    let recorded = first.symbolize(&sent, then + Duration::from_millis(500));
    assert_eq!(recorded["to"], json!(["$account-0", "$account-0.operator"]));
    assert_eq!(second.resolve(&recorded, now), expected);
}

#[test]
fn the_accounts_of_other_steps_are_foreign() {
    let mut plan = plan("cosmos-sdk", 1, 0);
    let tx = |id: &str| Tx {
        id: id.into(),
        body: TxBody::Raw(String::new()),
        node: "validator-0".into(),
        fails: None,
        from: None,
    };
    set_tx_steps(&mut plan, &[tx("own"), tx("other")]);
    let (own, other) = (Actor::new(&plan, "own"), Actor::new(&plan, "other"));
    assert_eq!(list_foreign_addresses(&plan, &[own]), [other.address].into());
}

#[test]
fn an_error_loses_what_every_error_has() {
    let error = "failed to execute message; message index: 0: no such pool [a/b.go:7] With gas wanted: '1'";
    assert_eq!(shorten_error(error), "no such pool");
}

#[test]
fn no_differing_setting_starts_or_stops_a_server() {
    let mut flags = Vec::new();
    list_flags(
        "app.",
        &"cache = true\n[api]\nenable = false\nswagger = false".parse().unwrap(),
        &mut flags,
    );
    flags.sort();
    assert_eq!(
        flags,
        [("app.api.swagger".to_owned(), false), ("app.cache".to_owned(), true)]
    );
}

#[test]
fn an_element_whose_amount_changes_is_not_lost() {
    let before = json!({ "members": [{ "owner": "alice", "share": "1" }, { "owner": "carol", "share": "2" }] });
    let lost = list_lost_elements(&before, &json!({ "members": [{ "owner": "alice", "share": "3" }] }));
    assert_eq!(
        lost.iter().map(Fact::longest_value).collect::<Vec<_>>(),
        [Some("carol")]
    );
}
