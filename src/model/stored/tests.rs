//! Tests the earlier shapes that the samples in `fixtures/stored` lack.

use serde_json::{Value, json};

use super::*;
use crate::Ms;
use crate::record::Record;

/// Returns a record of format 2 as the current format writes it.
fn migrate_record(record: &Value) -> Value {
    let line = json!({ "at": 1, "record": record }).to_string();
    json!(Format::FIRST.parse_record(line.as_bytes()).unwrap().record)
}

fn predicate(key: &str, value: u64) -> Value {
    let mut test = json!({ "equals": null, "at_least": null, "at_most": null, "matches": null, "same": false });
    test[key] = value.into();
    test
}

fn plan_of_format_2() -> Value {
    let mut plan = json!(Plan::default());
    plan["format"] = 2.into();
    plan
}

#[test]
fn conditions_of_format_2_become_series_and_responses() {
    let metric = json!({ "name": "txs", "labels": {}, "endpoint": ["metrics", "/"] });
    let request = json!({ "operation": { "http": { "path": "/", "body": null } }, "port": "rpc" });
    let (mut old_request, mut new_request) = (request.clone(), request.clone());
    old_request["with"] = json!({ "first": request });
    new_request["with"] = json!([["first", request]]);
    let test = predicate("at_least", 2);
    for (old, new) in [
        (
            json!({ "lag": { "at_least": null, "at_most": 3 } }),
            json!({ "series": { "series": "lag", "statistic": "last", "test": predicate("at_most", 3) } }),
        ),
        (
            json!({ "peers": { "at_least": 3, "at_most": 3 } }),
            json!({ "series": { "series": "peers", "statistic": "last", "test": predicate("equals", 3) } }),
        ),
        (
            json!({ "value": [{ "metric": metric }, test] }),
            json!({ "series": { "series": metric, "statistic": "last", "test": test } }),
        ),
        (
            json!({ "value": [{ "increase": metric }, test] }),
            json!({ "series": { "series": metric, "statistic": "increase", "test": test } }),
        ),
        (
            json!({ "value": [{ "response": { "request": old_request, "pointer": "/a" } }, test] }),
            json!({ "response": [{ "request": new_request, "pointer": "/a" }, test] }),
        ),
    ] {
        let migrated = migrate_record(&json!({ "condition": { "step": 0, "condition": old } }));
        assert_eq!(migrated["condition"]["condition"], new);
    }
}

#[test]
fn renamed_causes_and_readings_of_format_2_are_read() {
    let failure = json!({ "rpc-failure": { "node": "a", "sent": 0, "cause": "tunnel", "detail": "tunnel" } });
    let migrated = migrate_record(&failure);
    assert_eq!(migrated["rpc-failure"]["cause"], "port-forward");
    assert_eq!(migrated["rpc-failure"]["detail"], "tunnel");

    let evidence = json!([{ "kind": "unreachable", "node": "a", "cause": "tunnel", "detail": "" }]);
    let fault = json!({ "id": "f", "state": "verified", "targets": [], "detail": "", "evidence": evidence });
    let migrated = migrate_record(&json!({ "fault": fault }));
    assert_eq!(migrated["fault"]["evidence"][0]["cause"], "port-forward");

    for (old, new) in [
        (
            json!({ "failed": ["tunnel", ""] }),
            json!({ "failed": ["port-forward", ""] }),
        ),
        (
            json!({ "counter": "7" }),
            json!({ "counters": { "sum": "7", "series": [[0, "7"]] } }),
        ),
    ] {
        let migrated = migrate_record(&json!({ "reading": { "step": 0, "node": "a", "reading": old } }));
        assert_eq!(migrated["reading"]["reading"], new);
    }
}

#[test]
fn the_current_format_has_no_earlier_shapes() {
    let line = br#"{"at":1,"record":"signers-followed"}"#;
    assert!(Format::FIRST.parse_record(line).is_ok());
    assert!(Format::CURRENT.parse_record(line).is_err());
}

#[test]
fn a_plan_of_format_2_keeps_its_extension_its_directories_and_its_grace_period() {
    let mut old = plan_of_format_2();
    let node = json!({
        "name": "a-0", "group": "a", "role": "validator", "power": 1, "version": "1", "config": {}, "start": "auto",
    });
    old["network"]["nodes"] = json!([node]);
    old["network"]["extension"] = json!({ "name": "own" });
    old["network"]["data"] = json!({ "heights": {}, "groups": { "a": { "from": "/data", "to": "db" } } });
    old["saved_from"] = plan_of_format_2();
    let plan = json::parse_plan(old.to_string().as_bytes()).unwrap();
    assert_eq!(plan.network.stored_definition().unwrap().name, "own");
    assert!(plan.network.is_extended);
    assert_eq!(plan.network.data.directories["a-0"].to, "db");
    assert_eq!(plan.network.data.earlier_runs, 1);
    assert_eq!(plan.timeouts.stop, Some(Ms::secs(10)));
    assert_eq!(
        (plan.format, plan.genesis_plan().format),
        (STORED_FORMAT, STORED_FORMAT)
    );
}

#[test]
fn a_migration_keeps_the_order_of_accounts() {
    let mut plan = Plan {
        format: 2,
        ..Plan::default()
    };
    for name in ["zoe", "adam"] {
        plan.network.overrides.accounts.insert(name.to_owned(), "1".to_owned());
    }
    let read = json::parse_plan(&serde_json::to_vec(&plan).unwrap()).unwrap();
    assert_eq!(Vec::from_iter(read.network.overrides.accounts.keys()), ["zoe", "adam"]);
}

#[test]
fn a_later_plan_is_refused_by_its_format_whatever_else_it_has() {
    let error = json::parse_plan(br#"{ "format": 99, "network": "new" }"#).unwrap_err();
    assert!(error.to_string().starts_with("format 99 is unknown"), "{error}");
}

#[test]
fn the_nesting_of_saved_plans_is_limited() {
    let text = r#"{"format":3,"saved_from":"#.repeat(100_000) + "null" + &"}".repeat(100_000);
    let error = json::parse_plan(text.as_bytes()).unwrap_err();
    assert!(error.to_string().contains("recursion limit"), "{error}");
}

#[test]
fn a_line_that_a_full_disk_has_torn_becomes_an_infrastructure_error() {
    let torn = br#"{"at":5,"record":{"samp{"at":9,"record":"end"}"#;
    let [gap, next] = Format::FIRST.recover_records(torn).unwrap();
    assert!(matches!(gap.record, Record::InfraError(error) if error.code() == crate::error::InfraCode::DiskFull));
    assert_eq!((gap.at, next.record), (Ms(9), Record::End));
    assert_eq!(Format::CURRENT.recover_records(torn), None);
    let joined = br#"{"at":5,"record":"tick"}{"at":9,"record":"end"}"#;
    assert_eq!(Format::FIRST.recover_records(joined), None);
}
