//! Fails if a stored type changes while the format's version does not.
//!
//! The types are read from the source code, because samples show only the variants and the fields that they use.
//! Rustfmt's layout makes that simple: a declaration ends at the first closing line with its own indentation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use fs_err as fs;
use itertools::Itertools as _;
use regex::Regex;
use trialnet_model::STORED_FORMAT;
use trialnet_model::codes::{self, FindingCode};

/// The directories that declare the stored types.
const SOURCES: [&str; 3] = ["src/model", "src/state", "src/report/suite"];
/// The types of the stored files.
const ROOTS: [&str; 10] = [
    "Plan",
    "PlanDocument",
    "TimedRecord",
    "Report",
    "Manifest",
    "Inventory",
    "Session",
    "Entry",
    "JournalHeader",
    "JournalEntry",
];

/// The declarations by the name of their type. Several modules may use one name.
type Declarations = BTreeMap<String, BTreeSet<String>>;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read_declarations() -> Declarations {
    let mut declarations = Declarations::new();
    let mut pending: Vec<PathBuf> = SOURCES.iter().map(|source| repository().join(source)).collect();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension() == Some("rs".as_ref()) && !path.to_string_lossy().ends_with("tests.rs") {
            add_declarations(&fs::read_to_string(&path).unwrap(), &mut declarations);
        }
    }
    declarations
}

/// Adds the aliases, keyword enums and serializable types in `source`, without what does not affect their JSON.
fn add_declarations(source: &str, declarations: &mut Declarations) {
    let head = Regex::new(r"(?m)((?:^ *#\[[^\]]*\]\n)*)^( *)(?:pub(?:\(\w+\))? )?((struct|enum|type) (\w+).*)\n");
    let comment = Regex::new(r"(?m)^ *//.*\n").unwrap();
    let code = comment.replace_all(source, "");
    let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
    for found in head.unwrap().captures_iter(code) {
        let (_, [attributes, indent, first_line, kind, name]) = found.extract();
        let rest = &code[found.get_match().end()..];
        let body = match first_line.ends_with('{') {
            true => rest.split_inclusive(&format!("\n{indent}}}")).next().unwrap(),
            false => "",
        };
        let is_alias = kind == "type" && indent.is_empty();
        let is_keyword_enum = kind == "enum" && body.contains(" = \"") && !indent.is_empty();
        if attributes.contains("erialize") || is_alias || is_keyword_enum {
            let text = normalize(&format!("{attributes}{first_line}\n{body}"));
            declarations.entry(name.to_owned()).or_default().insert(text);
        }
    }
}

/// Removes the indentation, visibility, module paths, and attributes other than those of serde and `#[default]`.
fn normalize(declaration: &str) -> String {
    let noise = Regex::new(r"#\[(derive|expect|doc|non_exhaustive)[^\]]*\]|\bpub(\(\w+\))? |\b([a-z_]+::)+").unwrap();
    let text = noise.replace_all(declaration, "");
    text.lines().map(str::trim).filter(|line| !line.is_empty()).join("\n")
}

/// Returns the declarations that the `roots` refer to, directly or not.
fn select_reachable(mut declarations: Declarations, roots: &[&str]) -> Declarations {
    let mut reachable = Declarations::new();
    let mut pending: Vec<String> = roots.iter().map(|root| (*root).to_owned()).collect();
    while let Some(name) = pending.pop() {
        let Some(texts) = declarations.remove(&name) else {
            continue;
        };
        for text in &texts {
            pending.extend(text.split(|c: char| !c.is_alphanumeric()).map(str::to_owned));
        }
        reachable.insert(name, texts);
    }
    reachable
}

fn describe_shapes() -> String {
    let reachable = select_reachable(read_declarations(), &ROOTS);
    for root in ROOTS {
        assert!(
            reachable.contains_key(root),
            "`{root}` is no longer declared in {SOURCES:?}"
        );
    }
    // Macros declare the variants of these.
    let findings = FindingCode::ALL.iter().map(|code| code.as_str());
    let errors = codes::all()
        .map(|(code, ..)| *code)
        .filter(|code| code.starts_with("infra/"));
    let codes = findings.chain(errors).sorted().join("\n");
    format!("{}\n\n{codes}\n", reachable.values().flatten().join("\n\n"))
}

/// Lists the lines of the changed `blocks` that are in none of the changed `others`, with the names of their types.
fn describe_own_lines(blocks: &BTreeSet<&str>, others: &BTreeSet<&str>) -> String {
    let shared: BTreeSet<&str> = others.difference(blocks).flat_map(|block| block.lines()).collect();
    let mut own = Vec::new();
    for line in blocks.difference(others).flat_map(|block| block.lines()) {
        if line.starts_with("struct ") || line.starts_with("enum ") || !shared.contains(line) {
            own.push(line);
        }
    }
    own.join("\n")
}

#[test]
fn a_stored_type_changes_only_with_the_format() {
    let path = repository().join(format!("fixtures/stored/shapes-{STORED_FORMAT}.txt"));
    let current = describe_shapes();
    // An existing file is never replaced, so that blessing all generated files cannot hide a change.
    if !path.exists() && crate::support::is_blessing() {
        fs::write(&path, &current).unwrap();
    }
    let frozen = fs::read_to_string(&path).expect("run this test with TRIALNET_BLESS=1 to freeze a new format");
    let frozen: BTreeSet<&str> = frozen.split("\n\n").collect();
    let current: BTreeSet<&str> = current.split("\n\n").collect();
    assert!(
        frozen == current,
        "stored types have changed. Follow fixtures/stored/README.md.\n\nBEFORE\n{}\n\nNOW\n{}",
        describe_own_lines(&frozen, &current),
        describe_own_lines(&current, &frozen),
    );
}

const SOURCE: &str = r#"
#[derive(Serialize)]
pub struct Root {
    /// Text.
    pub inner: crate::a::Inner,
}
#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Inner {
    A {
        size: Size,
    },
    B(Word),
}
pub type Size = u64;
keywords! {
    pub enum Word {
        Yes = "yes",
    }
}
#[derive(Serialize)]
struct Unrelated(u8);
"#;

#[test]
fn only_a_change_of_the_json_changes_the_shapes() {
    let original = shapes_of(SOURCE);
    for (from, to, is_change) in [
        ("Text.", "Other text.", false),
        ("crate::a::", "", false),
        ("Clone, ", "", false),
        ("(u8)", "(u16)", false),
        ("inner:", "outer:", true),
        ("kebab-case", "snake_case", true),
        ("    B(Word),\n", "    B(Word),\n    C,\n", true),
        ("u64", "String", true),
        ("\"yes\"", "\"true\"", true),
    ] {
        assert_eq!(
            shapes_of(&SOURCE.replace(from, to)) != original,
            is_change,
            "{from} -> {to}"
        );
    }
}

fn shapes_of(source: &str) -> Declarations {
    let mut declarations = Declarations::new();
    add_declarations(source, &mut declarations);
    select_reachable(declarations, &["Root"])
}
