use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::genesis::set_field;

fn read_text(text: &str, filter: Filter<'_>) -> (TempDir, io::Result<(Value, Option<GenesisSource>)>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("export.json");
    std::fs::write(&path, text).unwrap();
    let outline = read(&path, filter);
    (directory, outline)
}

fn expand_to_text(outline: &Value, source: &GenesisSource, directory: &TempDir) -> io::Result<String> {
    let mut content = Content::from(outline.to_string());
    expand(&mut content, source, directory.path())?;
    let Content::Path { path, size } = content else {
        panic!("the outline has no reference")
    };
    let text = std::fs::read_to_string(path).unwrap();
    assert_eq!(text.len() as u64, size);
    Ok(text)
}

/// Returns a genesis with a long list, a long string, a large map and a large list element.
fn large_document() -> Value {
    let entry = |n: u32| json!({ "n": n, "text": "\\\"],}:é\\" });
    let map: Map<String, Value> = (0..5_000).map(|n| (format!("key{n}"), entry(n))).collect();
    json!({ "app_state": { "module": {
        "list": (0..5_000).map(entry).collect::<Value>(),
        "blob": "x".repeat(100_000),
        "map": map,
        "contracts": [1, { "state": "y".repeat(2 * MAX_ELEMENT) }, [], {}],
        "params": { "limit": "1", "none": [], "empty": {}, "unset": null },
    } } })
}

#[test]
fn a_small_file_is_its_own_outline() {
    let document = json!({ "a": [1, -2, true, { "b": null }], "c": { "d": "e" } });
    let (_directory, outline) = read_text(&format!(" {document:#}\n"), &mut |_, _| false);
    assert_eq!(outline.unwrap(), (document, None));
}

#[test]
fn edits_of_a_small_outline_reach_the_large_file() {
    let mut document = large_document();
    for text in [document.to_string(), format!("{document:#}")] {
        let mut filter = |path: &str, text: &[u8]| {
            path == "app_state.module.list" && serde_json::from_slice::<Value>(text).unwrap()["n"] == 3_000
        };
        let (directory, outline) = read_text(&text, &mut filter);
        let (mut outline, source) = outline.unwrap();
        assert!(outline.to_string().len() < 10_000);
        for edited in [&mut outline, &mut document] {
            set_field(edited, "app_state.module.params.limit", &json!(2)).unwrap();
            set_field(edited, "app_state.module.list.1.text", &json!("second")).unwrap();
            let list = edited["app_state"]["module"]["list"].as_array_mut().unwrap();
            list.iter_mut().find(|entry| entry["n"] == 3_000).unwrap()["text"] = json!("required");
        }
        let expanded = expand_to_text(&outline, &source.unwrap(), &directory).unwrap();
        assert!(serde_json::from_str::<Value>(&expanded).unwrap() == document);
    }
}

#[test]
fn a_path_into_referenced_bytes_is_rejected() {
    let (_directory, outline) = read_text(&large_document().to_string(), &mut |_, _| false);
    let mut outline = outline.unwrap().0;
    for path in ["list.4000.n", "map.key1", "contracts.2"] {
        let error = set_field(&mut outline, &format!("app_state.module.{path}"), &json!(1)).unwrap_err();
        assert!(error.reason.contains("too large to edit"), "{error}");
    }
}

#[test]
fn numbers_keep_every_digit() {
    let text = r#"{"a":1000000000000000000000001,"b":[1,{"c":0.10000000000000000001}],"d":0.5}"#;
    let (directory, outline) = read_text(text, &mut |_, _| false);
    let (mut outline, source) = outline.unwrap();
    set_field(&mut outline, "d", &json!(2)).unwrap();
    let expanded = expand_to_text(&outline, &source.unwrap(), &directory).unwrap();
    assert_eq!(expanded, text.replace("0.5", "2"));
}

#[test]
fn only_the_first_expansion_needs_the_unchanged_source() {
    let (directory, outline) = read_text(r#"{ "a": 0.5 }"#, &mut |_, _| false);
    let (mut outline, source) = outline.unwrap();
    let source = source.unwrap();
    expand_to_text(&outline, &source, &directory).unwrap();
    std::fs::write(&source.path, "{}").unwrap();
    expand_to_text(&outline, &source, &directory).unwrap();
    outline["b"] = json!(1);
    let error = expand_to_text(&outline, &source, &directory).unwrap_err();
    assert!(error.to_string().contains("has changed"), "{error}");
}

#[test]
fn invalid_json_is_rejected_with_its_offset() {
    for (text, problem) in [
        ("", "the file is incomplete at byte 0"),
        ("[]", "expected one of `{` at byte 0"),
        (r#"{"a":[{"b":"c"#, "the file is incomplete at byte 13"),
        (r#"{"a":[1,]}"#, "invalid value at byte 8"),
        (r#"{"a":[1}"#, "expected one of `,]` at byte 7"),
        ("{a:1}", "invalid key"),
        ("{} log line", "expected the end of the file at byte 3"),
        (&r#"{"a":"#.repeat(100_000), "incomplete"),
    ] {
        let error = read_text(text, &mut |_, _| false).1.unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
}
