//! The documentation of the scenario language by key, for `trialnet explain` and the book's reference. It is read from
//! the JSON schema and from `reference/examples.toml`.

use std::sync::LazyLock;

use serde_json::Value;
use trialnet_chain::ChainSet;

use crate::expectation_type::ExpectationType;
use crate::fault_type::FaultType;
use crate::raw;
use crate::step_type::StepType;

/// The key whose value can be a chain definition. The keys of a definition file are those below it.
pub const DEFINITION: &str = "network.chain";
/// The part of a path that stands for a name that the user chooses, such as that of a group.
pub(crate) const ANY_NAME: &str = "NAME";
/// The tables that repeat the keys of `network` and of a step.
const REPEATING_TABLES: [&str; 2] = ["networks.NAME.", "chaos.schedule."];
/// The longest line of an example. TOML cannot wrap an inline table, so a longer one is written as dotted keys.
const EXAMPLE_WIDTH: usize = 76;

/// The examples by kind of file and by path, except those of the faults, the other steps and the expectations.
static EXAMPLES: LazyLock<toml_edit::DocumentMut> =
    LazyLock::new(|| (include_str!("reference/examples.toml").parse()).expect("the unit tests parse the examples"));

/// The examples of the steps that are not faults, and then of the expectations, by path.
static STEP_EXAMPLES: LazyLock<Vec<(String, &str)>> = LazyLock::new(|| {
    let mut steps: Vec<_> = StepType::all().collect();
    steps.sort_by_key(|kind| kind.keyword == "expect");
    let steps = steps
        .into_iter()
        .map(|kind| (format!("steps.{}", kind.keyword), kind.examples));
    let expectations = ExpectationType::all().map(|kind| (format!("steps.expect.{}", kind.keyword), kind.examples));
    let mut all = Vec::new();
    for (path, examples) in steps.chain(expectations) {
        for (key, example) in examples {
            all.push((format!("{path}.{key}").trim_suffix('.').to_owned(), example.trim()));
        }
    }
    all
});

/// A key of the scenario language.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The dotted path from the top level, such as `steps.kill.nodes` or `network.groups.NAME.count`.
    pub path: String,
    /// The type of the value, such as "list or string".
    pub value_type: String,
    /// Whether the key's table must have it.
    pub required: bool,
    /// The key's documentation.
    pub description: String,
    /// The documentation of the table that is the key's value; empty if there is none, or if it is the same.
    pub details: String,
    /// The keywords that the schema lists for the key.
    keywords: Vec<(String, String)>,
    /// The table with fixed keys that the value can be or contain.
    pub table: Option<Table>,
}

/// A table with fixed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The dotted path of the table: that of its key, followed by `NAME` if the user names the table.
    pub path: String,
    /// Whether the table is an element of a list, like `[[steps]]`.
    pub is_in_list: bool,
    /// An opaque ID, which is the same at all paths that take this kind of table.
    pub id: String,
}

/// A kind of file that users write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A scenario.
    Scenario,
    /// A chain definition.
    Definition,
}

impl FileKind {
    /// Returns the example of a whole file.
    #[must_use]
    pub fn example(self) -> &'static str {
        self.find_example("").unwrap_or_default()
    }

    fn examples(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let table = match self {
            Self::Scenario => &EXAMPLES["scenario"],
            Self::Definition => &EXAMPLES["definition"],
        };
        let entries = table.as_table().into_iter().flatten();
        let of_steps = if self == Self::Scenario {
            &STEP_EXAMPLES[..]
        } else {
            &[]
        };
        (entries.filter_map(|(path, example)| Some((path, example.as_str()?.trim_end()))))
            .chain(of_steps.iter().map(|(path, example)| (path.as_str(), *example)))
    }

    fn find_example(self, path: &str) -> Option<&'static str> {
        let (_, example) = self.examples().find(|(other, _)| *other == path)?;
        Some(example)
    }

    /// Returns the keys that have an example of their own: the faults, and then the others in the order of a file.
    #[must_use]
    pub fn keys_with_examples(self) -> Vec<&'static Key> {
        let of_file: Vec<&Key> = keys().iter().filter(|key| key.location().0 == self).collect();
        let mut found: Vec<&Key> = of_file.iter().copied().filter(|key| key.is_fault()).collect();
        for (path, _) in self.examples() {
            found.extend(of_file.iter().find(|key| key.location().1 == path));
        }
        found
    }
}

/// Returns all keys. A table precedes its keys.
#[must_use]
pub fn keys() -> &'static [Key] {
    static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
        let (schema, mut keys) = (crate::schema_without_chains(), Vec::new());
        collect_keys("", &schema, &schema["$defs"], &mut keys);
        keys
    });
    &KEYS
}

/// Returns the key with exactly this [`Key::path`].
#[must_use]
pub fn key(path: &str) -> Option<&'static Key> {
    keys().iter().find(|key| key.path == path)
}

/// Returns the keys whose paths end with the dotted `name`, which may leave out or fill in each `NAME`.
#[must_use]
pub fn search(name: &str) -> Vec<&'static Key> {
    let (repeated, original): (Vec<_>, Vec<_>) = keys()
        .iter()
        .filter(|key| ends_with_name(&key.path, name))
        .partition(|key| REPEATING_TABLES.iter().any(|table| key.path.starts_with(table)));
    if original.is_empty() { repeated } else { original }
}

/// Returns whether `path` ends with the dotted `name`, which either leaves out or fills in each `NAME`.
fn ends_with_name(path: &str, name: &str) -> bool {
    let mut fixed = path.rsplit('.').filter(|part| *part != ANY_NAME);
    if name.rsplit('.').all(|word| fixed.next() == Some(word)) {
        return true;
    }
    let mut parts = path.rsplit('.');
    name.rsplit('.')
        .all(|word| parts.next().is_some_and(|part| part == word || part == ANY_NAME))
}

impl Key {
    /// Returns the path as users write it: without `steps.` for the keys of a step.
    #[must_use]
    pub fn name(&self) -> &str {
        self.path.trim_prefix("steps.")
    }

    /// Returns the keywords that the key accepts, each with its documentation.
    #[must_use]
    pub fn keywords(&self, chains: &ChainSet) -> Vec<(&str, &str)> {
        if self.path == DEFINITION || self.path == "networks.NAME.chain" {
            return raw::Chain::list_names(chains);
        }
        let keywords = self.keywords.iter();
        keywords.map(|(word, text)| (word.as_str(), text.as_str())).collect()
    }

    /// Returns the kind of file that the key is usually written in, and its path there.
    #[must_use]
    pub fn location(&self) -> (FileKind, &str) {
        match (self.path.strip_prefix(DEFINITION)).and_then(|rest| rest.strip_prefix('.')) {
            Some(path) => (FileKind::Definition, path),
            None => (FileKind::Scenario, &self.path),
        }
    }

    /// Returns whether the key is that of a fault in a step, such as `steps.kill`.
    #[must_use]
    pub fn is_fault(&self) -> bool {
        self.fault().is_some()
    }

    fn fault(&self) -> Option<&'static FaultType> {
        FaultType::find(FaultType::long_form(self.path.strip_prefix("steps.")?))
    }

    /// Returns the last part of the path.
    #[must_use]
    pub fn last_name(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }

    /// Returns the key of the table that contains this key; `None` at the top level.
    #[must_use]
    pub fn parent(&self) -> Option<&'static Self> {
        let (parent, _) = self.path.rsplit_once('.')?;
        key(parent.trim_suffix(".NAME"))
    }

    /// Returns the keys of the table that is this key's value.
    #[must_use]
    pub fn children(&self) -> Vec<&'static Self> {
        let below = keys().iter().filter(|key| key.path.starts_with(&self.path));
        below.filter(|key| key.parent() == Some(self)).collect()
    }

    /// Returns the key's example as TOML, or else that of the nearest table that contains the key.
    #[must_use]
    pub fn example(&self) -> Option<String> {
        match (self.own_example(), self.location().0) {
            (Some(example), FileKind::Scenario) => Some(example),
            (Some(example), FileKind::Definition) => Some(format!("# In a chain definition\n{example}")),
            (None, _) => self.parent()?.example(),
        }
    }

    /// Returns the key's own example, as it is written in the file of its [`Key::location`].
    #[must_use]
    pub fn own_example(&self) -> Option<String> {
        if let Some(fault) = self.fault() {
            if let Some((_, short)) = FaultType::find_shorthand(self.last_name()) {
                return Some(format_fault_step(short.keyword, short.example));
            }
            let steps = fault.examples.iter().map(|keys| format_fault_step(fault.keyword, keys));
            return Some(steps.collect::<Vec<_>>().join("\n\n"));
        }
        let (file, path) = self.location();
        file.find_example(path).map(str::to_owned)
    }
}

fn format_fault_step(keyword: &str, keys: &str) -> String {
    let table = format!("{{ {keys} }}");
    let mut lines = vec![format!("{keyword} = {table}")];
    if lines[0].len() > EXAMPLE_WIDTH
        && let Ok(toml_edit::Value::InlineTable(table)) = table.parse()
    {
        lines = table
            .iter()
            .map(|(key, value)| format_assignment(&format!("{keyword}.{key}"), value))
            .collect();
    }
    format!("[[steps]]\n{}", lines.join("\n"))
}

/// Formats `key = value`, with one line for each element of a long list.
fn format_assignment(key: &str, value: &toml_edit::Value) -> String {
    let line = format!("{key} = {}", value.to_string().trim());
    match value.as_array() {
        Some(list) if line.len() > EXAMPLE_WIDTH => {
            let elements: Vec<String> = list.iter().map(|value| value.to_string().trim().to_owned()).collect();
            format!("{key} = [\n    {},\n]", elements.join(",\n    "))
        }
        _ => line,
    }
}

/// Returns the definition that `schema` refers to, or `schema` itself if it is no reference.
pub(crate) fn resolve<'a>(schema: &'a Value, definitions: &'a Value) -> &'a Value {
    let name = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/"));
    name.map_or(schema, |name| &definitions[name])
}

fn collect_keys(prefix: &str, table: &Value, definitions: &Value, keys: &mut Vec<Key>) {
    for (name, value) in table["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        let inner = find_table(&path, value, definitions);
        let description = describe(value);
        let details = inner.as_ref().map(|(_, table)| describe(table));
        let choices = list_choices(value).into_iter();
        let keywords = choices.filter_map(|choice| Some((choice["const"].as_str()?.to_owned(), describe(choice))));
        keys.push(Key {
            value_type: describe_type(value),
            required: is_required(table, name),
            details: details.filter(|details| *details != description).unwrap_or_default(),
            description,
            keywords: keywords.collect(),
            table: inner.as_ref().map(|(table, _)| table.clone()),
            path,
        });
        if let Some((Table { path, .. }, table)) = inner
            && !REPEATING_TABLES.contains(&prefix)
        {
            collect_keys(&format!("{path}."), table, definitions, keys);
        }
    }
}

/// Whether the schema of a `table` requires a key, or else its other spelling.
fn is_required(table: &Value, key: &str) -> bool {
    let lists = [&table["required"], &table["else"]["required"]];
    lists
        .iter()
        .filter_map(|list| list.as_array())
        .flatten()
        .any(|name| name == key)
}

/// Returns the table with fixed keys that the value at `path` can be or contain, and its schema.
fn find_table<'a>(path: &str, value: &'a Value, definitions: &'a Value) -> Option<(Table, &'a Value)> {
    if let Some(id) = value["$ref"].as_str() {
        let table = Table {
            path: path.to_owned(),
            is_in_list: false,
            id: id.to_owned(),
        };
        Some((table, resolve(value, definitions)))
    } else if let Some(entry) = value.get("additionalProperties") {
        find_table(&format!("{path}.{ANY_NAME}"), entry, definitions)
    } else if let Some(element) = value.get("items") {
        let (mut table, schema) = find_table(path, element, definitions)?;
        table.is_in_list = true;
        Some((table, schema))
    } else {
        (list_choices(value).into_iter()).find_map(|choice| find_table(path, choice, definitions))
    }
}

/// Returns the alternatives of a value, with those that have alternatives themselves expanded.
fn list_choices(value: &Value) -> Vec<&Value> {
    let choices = value["anyOf"].as_array().or(value["oneOf"].as_array());
    let mut expanded = Vec::new();
    for choice in choices.into_iter().flatten() {
        let inner = list_choices(choice);
        if inner.is_empty() {
            expanded.push(choice);
        } else {
            expanded.extend(inner);
        }
    }
    expanded
}

fn describe(value: &Value) -> String {
    value["description"].as_str().unwrap_or_default().to_owned()
}

fn describe_type(value: &Value) -> String {
    let mut choices: Vec<String> = list_choices(value).into_iter().map(describe_type).collect();
    choices.dedup();
    if value.get("items").is_some() {
        "list".to_owned()
    } else if !choices.is_empty() {
        choices.join(" or ")
    } else if value.get("$ref").is_some() || value["type"] == "object" {
        "table".to_owned()
    } else if value.get("const").is_some() || value.get("enum").is_some() {
        "string".to_owned()
    } else if let Some(example) = value["examples"].get(0) {
        format!("string such as {example}")
    } else {
        value["type"].as_str().unwrap_or("any value").to_owned()
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;

    use super::*;
    use crate::{Options, load_all};

    #[test]
    fn every_step_and_expectation_has_its_own_example() {
        for table in ["steps", "steps.expect"] {
            for child in key(table).unwrap().children() {
                let example = child.own_example().unwrap_or_default();
                assert!(example.contains(child.name()), "{}: {example}", child.path);
            }
        }
    }

    /// Completes an example with four devnode validators and a step, unless it has its own network or steps.
    fn complete(example: &str) -> String {
        let mut text = String::new();
        if !example.contains("[network") {
            text += "network = { chain = 'devnode', groups.validator = { role = 'validator', count = 4 } }\n";
        }
        if !example.contains("[[steps]]") {
            text += "steps = [{ wait = '1s' }]\n";
        }
        text + example
    }

    #[test]
    fn the_examples_are_valid_and_have_no_warnings() {
        let options = Options {
            seed: Some(1),
            backend: BackendKind::Kubernetes,
            chains: &trialnet_chains::BUILTIN,
        };
        // The directory has the files that the examples name.
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        for name in [
            "scripts",
            "snapshot",
            "net/node0",
            "net/node1",
            "net/node2",
            "net/node3",
        ] {
            std::fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        write("app.toml", "pruning = 'nothing'");
        write("staging.toml", "storage = '2Gi'");
        write("base.toml", FileKind::Definition.example());
        let mut problems = Vec::new();
        for file in [FileKind::Scenario, FileKind::Definition] {
            for (path, example) in file.examples() {
                assert!(example.lines().all(|line| line.len() <= EXAMPLE_WIDTH), "{path}");
                if file == FileKind::Scenario {
                    write("example.toml", &complete(example));
                } else {
                    let header = "format = 2\nextends = './base.toml'\n";
                    write(
                        "chain.toml",
                        &[if path.is_empty() { "" } else { header }, example].concat(),
                    );
                    write(
                        "example.toml",
                        &complete("[network]\nchain = './chain.toml'\nvalidators = 4"),
                    );
                }
                let found = load_all(&dir.path().join("example.toml"), &options);
                let (Ok(found) | Err(found)) = found.map(|mut runs| runs.remove(0).warnings);
                problems.extend((!found.is_empty()).then(|| format!("{path}: {found}")));
            }
        }
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }

    #[test]
    fn each_example_belongs_to_a_key_and_shows_it() {
        for file in [FileKind::Scenario, FileKind::Definition] {
            let keys = file.keys_with_examples();
            for (path, example) in file.examples().filter(|(path, _)| !path.is_empty()) {
                let key = keys.iter().find(|key| key.location().1 == path).expect(path);
                assert!(example.contains(key.last_name()), "{path}: {example}");
            }
        }
    }

    #[test]
    fn the_examples_of_the_faults_are_the_validated_ones() {
        for (action, fault) in crate::fault_text::examples(&trialnet_chains::BUILTIN) {
            let shown = key(&format!("steps.{}", fault.keyword)).unwrap().example().unwrap();
            let steps = &shown.parse::<toml::Table>().unwrap()["steps"];
            let action = toml::Value::Table(action.parse().unwrap());
            assert!(steps.as_array().unwrap().contains(&action), "{shown}");
        }
    }

    #[test]
    fn a_list_of_keywords_has_its_keywords() {
        let operations = key("steps.disk_delay.operations").unwrap();
        let keywords: Vec<_> = operations.keywords.iter().map(|(keyword, _)| keyword).collect();
        assert_eq!(keywords, ["read", "write", "sync"]);
    }

    #[test]
    fn a_key_is_found_by_the_end_of_its_path() {
        for (name, path) in [
            ("progress", "steps.expect.progress"),
            ("kill.nodes", "steps.kill.nodes"),
            ("groups.count", "network.groups.NAME.count"),
            ("network.groups.validator.count", "network.groups.NAME.count"),
        ] {
            assert_eq!(search(name), [key(path).unwrap()], "{name}");
        }
        assert!(search("gress").is_empty());
    }
}
