//! Renders the keys that `trialnet explain` documents as pages of the book, with one section for each example.

use std::fmt::Write as _;

use itertools::Itertools as _;
use trialnet_scenario::reference::{self, DEFINITION, FileKind, Key};

use super::anchor_of;

/// The keys of a step that are neither an action nor a table.
const STEP_OPTIONS: [&str; 8] = [
    "id",
    "name",
    "network",
    "during",
    "continue",
    "fails_with",
    "background",
    "allow",
];

const CONVENTIONS: &str = "A duration is a string such as `\"500ms\"`, `\"5s\"` or `\"1m30s\"`. `NAME` stands for a \
                           name that you choose.";

/// Keys that many tables have, and that a page describes once.
struct SharedKeys {
    title: &'static str,
    /// Tables that have the keys, each with their names. Another table's key is the same if its description is.
    keys: &'static [(&'static str, &'static str)],
}

const FAULT_KEYS: SharedKeys = SharedKeys {
    title: "Fault keys",
    keys: &[
        ("steps.delay", "nodes pick between for every times on_restart"),
        ("steps.kill", "wipe unsafe_double_sign expect_blocked"),
    ],
};

const WINDOW_KEYS: SharedKeys = SharedKeys {
    title: "Window keys",
    keys: &[("steps.expect.height", "within for never")],
};

const PROGRAM_KEYS: SharedKeys = SharedKeys {
    title: "Program keys",
    keys: &[("versions.NAME", "binary url sha256 image program user")],
};

const REQUEST_KEYS: SharedKeys = SharedKeys {
    title: "Request keys",
    keys: &[(
        "steps.expect.rpc",
        "request params body grpc command component pointer with transform port path headers tls proto descriptor_set",
    )],
};

impl SharedKeys {
    fn keys(&self) -> impl Iterator<Item = &'static Key> {
        let paths =
            (self.keys.iter()).flat_map(|(table, names)| names.split(' ').map(move |name| format!("{table}.{name}")));
        paths.map(|path| reference::key(&path).expect(&path))
    }
}

pub(super) fn render_scenario() -> String {
    let page = Page::new(
        FileKind::Scenario,
        &[FAULT_KEYS, WINDOW_KEYS, PROGRAM_KEYS, REQUEST_KEYS],
    );
    let mut chapters =
        (page.sections.iter().copied()).into_group_map_by(|key| match key.path.split('.').collect_vec()[..] {
            _ if key.is_fault() => "faults",
            ["steps"] | ["steps", "when", ..] => "steps",
            ["steps", "expect", ..] => "expectations",
            ["steps", ..] => "actions",
            _ => "tables",
        });
    let [tables, steps, faults, actions, expectations] =
        ["tables", "steps", "faults", "actions", "expectations"].map(|name| chapters.remove(name).unwrap());
    let top_level = [tables, steps].concat();
    let mut body = format!(
        "\nEvery key of a scenario file. `trialnet explain KEY` prints the same texts, and `trialnet schema` a JSON \
         schema for editors. {CONVENTIONS} An example without a network is for four devnode validators. \
         [Networks](networks.md) explains the selectors that keys such as `nodes` take.\n\n"
    );
    let actions_of = |keys: &[&'static Key]| filter_children(keys, Some("steps"));
    let conditions = filter_children(&expectations, Some("steps.expect"));
    write_index(&mut body, "Top level", &filter_children(&top_level, None));
    write_index(&mut body, "Faults", &actions_of(&faults));
    write_index(&mut body, "Other actions", &actions_of(&actions));
    write_index(&mut body, "Expectations", &conditions);
    page.write_top_level(&mut body, &top_level);

    write_overview(&mut body, "Faults", &actions_of(&faults));
    page.write_sections(&mut body, &faults);
    write_overview(&mut body, "Other actions", &actions_of(&actions));
    page.write_sections(&mut body, &actions);
    write_overview(&mut body, "Expectations", &conditions);
    page.write_sections(&mut body, &expectations);
    page.write_shared_keys(&mut body);
    body
}

pub(super) fn render_definition() -> String {
    let page = Page::new(FileKind::Definition, &[PROGRAM_KEYS, REQUEST_KEYS]);
    let mut body = format!(
        "\nEvery key of a chain definition, which a scenario names in [`network.chain`](scenario.md#network). \
         `trialnet schema --definition` prints a JSON schema for editors. {CONVENTIONS}\n\n"
    );
    write_index(
        &mut body,
        "Top level",
        &filter_children(&page.sections, Some(DEFINITION)),
    );
    page.write_top_level(&mut body, &page.sections);
    page.write_shared_keys(&mut body);
    body
}

struct Page {
    file: FileKind,
    /// The keys that have a section, in their order on the page.
    sections: Vec<&'static Key>,
    shared: &'static [SharedKeys],
}

impl Page {
    fn new(file: FileKind, shared: &'static [SharedKeys]) -> Self {
        let mut sections = file.keys_with_examples();
        sections.retain(|key| !is_step_option(key));
        let anchors = sections.iter().map(|key| anchor_of(&heading_of(key)));
        assert_eq!(
            anchors.duplicates().collect_vec(),
            [""; 0],
            "headings have the same anchor"
        );
        Self { file, sections, shared }
    }

    /// Writes the keys at the top level of the file, and then the sections of `tables`.
    fn write_top_level(&self, body: &mut String, tables: &[&Key]) {
        writeln!(body, "\n## Top level").unwrap();
        write_example(body, self.file.example());
        let root = (self.file == FileKind::Definition).then_some(DEFINITION);
        self.write_keys(body, filter_children(&reference::keys().iter().collect_vec(), root));
        self.write_sections(body, tables);
    }

    fn write_sections(&self, body: &mut String, keys: &[&Key]) {
        for key in keys {
            let path = key.location().1;
            let level = match path.split('.').collect_vec()[..] {
                [_] => "##",
                ["steps", "expect", _] => "###",
                ["steps", _, _, ..] => "####",
                _ => "###",
            };
            writeln!(body, "\n{level} {}", heading_of(key)).unwrap();
            match self.find_first_with_table(key).filter(|first| first != key) {
                Some(first) => writeln!(body, "\n{} It has the keys of {}.", key.description, link_to(first)).unwrap(),
                None => writeln!(body, "\n{}", describe_section(key)).unwrap(),
            }
            write_example(body, &key.own_example().unwrap());
            if self.find_first_with_table(key) == Some(key) {
                self.write_keys_of(body, key);
            }
        }
    }

    /// Writes the keys of a table, except those that a chapter or another table lists.
    fn write_keys_of(&self, body: &mut String, table: &Key) {
        let mut keys = table.children();
        let rest = match table.path.as_str() {
            "steps" => {
                keys.retain(|key| is_step_option(key) || key.path == "steps.when");
                "The action is a [fault](#faults), [another action](#other-actions) or an [expectation](#expectations)."
                    .to_owned()
            }
            "steps.expect" => return,
            "networks" => {
                keys.retain(|key| reference::key(&format!("network.{}", key.last_name())).is_none());
                "The other keys are those of [`[network]`](#network).".to_owned()
            }
            "chaos.schedule" => {
                let fault_of =
                    |key: &Key| reference::key(&format!("steps.{}", key.last_name())).filter(|key| key.is_fault());
                let faults = keys.iter().filter_map(|key| fault_of(key)).map(link_to).join(", ");
                keys.retain(|key| fault_of(key).is_none());
                format!("The fault is one of {faults}.")
            }
            _ => return self.write_keys(body, keys),
        };
        self.write_keys(body, keys);
        writeln!(body, "\n{rest}").unwrap();
    }

    /// Lists keys, starting with the required ones. Shared keys are only named, at the end.
    fn write_keys(&self, body: &mut String, mut keys: Vec<&Key>) {
        let mut shared_lines = Vec::new();
        for shared in self.shared {
            let mut names = shared.keys().filter_map(|one| {
                let is_same = |key: &&Key| key.last_name() == one.last_name() && key.description == one.description;
                Some(format!("`{}`", keys.remove(keys.iter().position(is_same)?).last_name()))
            });
            let (title, names) = (shared.title, names.join(", "));
            shared_lines.extend((!names.is_empty()).then(|| format!("- [{title}](#{}): {names}", anchor_of(title))));
        }
        keys.sort_by_key(|key| !key.required);
        let mut lines = keys.iter().map(|key| self.format_key(key)).chain(shared_lines);
        writeln!(body, "\n{}", lines.join("\n")).unwrap();
    }

    fn write_shared_keys(&self, body: &mut String) {
        writeln!(
            body,
            "\n## Shared keys\n\nEach table above names those that it accepts."
        )
        .unwrap();
        for shared in self.shared {
            let keys = shared.keys().map(|key| self.format_key(key)).join("\n");
            writeln!(body, "\n### {}\n\n{keys}", shared.title).unwrap();
        }
    }

    /// Formats a key as a list item, with its keywords below it.
    fn format_key(&self, key: &Key) -> String {
        let mut name = format!("`{}`", key.last_name());
        let mut description = key.description.clone();
        if self.sections.contains(&key) {
            name = format!("[{name}](#{})", anchor_of(&heading_of(key)));
        } else if key.path == DEFINITION {
            description += " See [Chain definition keys](definition.md).";
        } else if key.table.is_some() {
            let first = self.find_first_with_table(key);
            let first = first.unwrap_or_else(|| panic!("add an example of `{}` to examples.toml", key.path));
            write!(description, " See {}.", link_to(first)).unwrap();
        }
        let value_type = key.value_type.replace("string such as \"500ms\"", "duration");
        // A scenario with `networks` has no `network`.
        let required = if key.required && key.path != "network" {
            ", required"
        } else {
            ""
        };
        let mut item = format!("- **{name}** ({value_type}{required}): {description}");
        for (keyword, description) in key.keywords(&trialnet_chains::BUILTIN) {
            write!(item, "\n  - `\"{keyword}\"`: {description}").unwrap();
        }
        item
    }

    /// Returns the first section that has the same kind of table as `key`. That section lists the table's keys.
    fn find_first_with_table(&self, key: &Key) -> Option<&'static Key> {
        let id = &key.table.as_ref()?.id;
        (self.sections.iter().copied()).find(|other| other.table.as_ref().is_some_and(|table| table.id == *id))
    }
}

fn is_step_option(key: &Key) -> bool {
    (key.path.strip_prefix("steps.")).is_some_and(|name| STEP_OPTIONS.contains(&name))
}

/// Returns those of `keys` that are directly in the table at the path `parent`, or else at the top level.
fn filter_children(keys: &[&'static Key], parent: Option<&str>) -> Vec<&'static Key> {
    let is_child = |key: &&Key| key.parent().map(|parent| parent.path.as_str()) == parent;
    keys.iter().copied().filter(is_child).collect()
}

/// Returns the key's path as users write it: a dotted key in a step, and a table header elsewhere.
fn heading_of(key: &Key) -> String {
    let path = key.table.as_ref().map_or(&key.path, |table| &table.path);
    if let Some(name) = path.strip_prefix("steps.") {
        // The step `load` would otherwise have the anchor of `[load]`.
        let suffix = if reference::key(name).is_some() { " step" } else { "" };
        return format!("`{name}`{suffix}");
    }
    let path = path.strip_prefix(&format!("{DEFINITION}.")).unwrap_or(path);
    match &key.table {
        Some(table) if table.is_in_list => format!("`[[{path}]]`"),
        _ => format!("`[{path}]`"),
    }
}

fn link_to(key: &Key) -> String {
    let heading = heading_of(key);
    format!("[{}](#{})", heading.trim_end_matches(" step"), anchor_of(&heading))
}

/// Describes a key's table. The first sentence of a table's documentation restates that of its key, so only one of them
/// is shown. The entry that links to the section has the key's documentation.
fn describe_section(key: &Key) -> String {
    match key.details.split_once(". ") {
        _ if key.details.len() > key.description.len() => key.details.clone(),
        Some((_, rest)) => format!("{} {rest}", key.description),
        None => key.description.clone(),
    }
}

fn write_index(body: &mut String, title: &str, keys: &[&Key]) {
    let links = keys.iter().copied().map(link_to).join(", ");
    writeln!(body, "- **[{title}](#{}):** {links}", anchor_of(title)).unwrap();
}

fn write_overview(body: &mut String, title: &str, keys: &[&Key]) {
    writeln!(body, "\n## {title}\n\n| Key | Summary |\n|---|---|").unwrap();
    for key in keys {
        let summary = key.description.split_inclusive(". ").next().unwrap().trim_end();
        writeln!(body, "| {} | {summary} |", link_to(key)).unwrap();
    }
}

/// The unit tests of `trialnet_scenario::reference` validate the examples, with the files that they name.
fn write_example(body: &mut String, example: &str) {
    writeln!(body, "\n```toml,ignore\n{example}\n```").unwrap();
}
