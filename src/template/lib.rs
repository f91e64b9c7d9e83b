//! Renders the MiniJinja templates in chain definitions, services and steps. An undefined name is always an error.

pub mod bech32;
pub mod tls;

mod bytes;
mod exposure;
mod limits;
mod operation;
mod syntax;
mod templates;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Enumerator, Object, ObjectRepr, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State, UndefinedBehavior, Value};
use serde_json::Value as Json;
use trialnet_files::template_text;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::kubernetes::objects::{Change, Release};
use trialnet_model::plan::command::{CommandLine, ExecOutput};

use self::bech32::bech32_address;
use self::bytes::invalid;
pub use self::exposure::{Exposure, secret, track_exposure};
pub use self::limits::remember_refusals;
pub use self::templates::Templates;

/// The most segments in a dotted key. Documents are serialized and dropped recursively, so their depth needs a bound.
pub const MAX_SEGMENTS: usize = 32;

/// The text that stands for a value that is known only during a run, such as the output of a job. A template that
/// reads it cannot be checked completely before the run.
pub const PLACEHOLDER: &str = "<output>";

/// The value of the variable `omit`. A file whose template renders as this text is not written.
pub const OMIT: &str = "<omit>";

/// The characters that are special on a command line. Inside the output of an expression, each is replaced with a
/// character from Unicode's private use area until the line has been split, so that a value stays in one argument.
const SPECIAL: &str = " \t\r\n'\"\\#";
/// The replacement of the first character of [`SPECIAL`]; the others follow it.
const FIRST_REPLACEMENT: u32 = 0x10_FF00;
/// Precedes the output of each expression on a command line, so that an empty value still forms an argument.
const VALUE_START: char = '\u{10FEFF}';

static TEXT: LazyLock<Environment<'static>> = LazyLock::new(|| environment(|text| text));
static COMMAND: LazyLock<Environment<'static>> = LazyLock::new(|| environment(|text| protect(&text)));

thread_local! {
    /// The last name that the current rendering looked up in vain, and the names that the same table has.
    static UNKNOWN: RefCell<Option<(String, Vec<String>)>> = const { RefCell::new(None) };
    /// Whether the current rendering has read a [`PLACEHOLDER`].
    static READ_PLACEHOLDER: Cell<bool> = const { Cell::new(false) };
    /// The message with which the current rendering has called `fail`.
    static FAILURE: Cell<Option<String>> = const { Cell::new(None) };
}

/// The reason why a template cannot be rendered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TemplateError {
    /// What is wrong, such as ``unknown name `hom` ``.
    pub message: String,
    /// The line of the template that has the mistake; empty if that is not known.
    pub line: String,
    /// If a name is unknown: that name, and the names that are valid in its place.
    pub unknown: Option<(String, Vec<String>)>,
    /// Whether the template is too large, or takes too much work.
    pub exceeds_limit: bool,
}

impl TemplateError {
    /// Creates an error that belongs to no line.
    pub fn new(message: impl std::fmt::Display) -> Self {
        Self {
            message: message.to_string(),
            line: String::new(),
            unknown: None,
            exceeds_limit: false,
        }
    }
}

/// A value that has been converted for templates once, so that the variables of many nodes can share it.
#[derive(Clone, Debug)]
pub struct SharedValue(Value);

impl SharedValue {
    /// Converts a JSON value.
    #[must_use]
    pub fn new(value: &Json) -> Self {
        Self(from_json(value))
    }

    /// Returns a list. Elements that are tables can also be selected by their `name`.
    #[must_use]
    pub fn list(elements: impl IntoIterator<Item = Self>) -> Self {
        let values = elements.into_iter().map(|element| element.0).collect();
        Self(Value::from_object(List(values)))
    }

    /// Returns this table with one more key. Any other value counts as an empty table.
    #[must_use]
    pub fn with_key(&self, key: &str, value: &Json) -> Self {
        let mut table = self.0.downcast_object_ref::<Table>().cloned().unwrap_or_default();
        table.0.insert(key.to_owned(), from_json(value));
        Self(Value::from_object(table))
    }
}

/// The values that a template can use, by name. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Variables(BTreeMap<String, Value>);

impl Variables {
    /// Returns these variables with one more. The elements of a list of tables can also be selected by their `name`.
    #[must_use]
    pub fn with(mut self, name: &str, value: &Json) -> Self {
        self.0.insert(name.to_owned(), from_json(value));
        self
    }

    /// Returns these variables with one more, without converting or copying its value.
    #[must_use]
    pub fn with_shared(mut self, name: &str, value: SharedValue) -> Self {
        self.0.insert(name.to_owned(), value.0);
        self
    }

    /// Returns the value of a variable; `null` if there is none with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Json {
        serde_json::json!(self.0.get(name).map(exposure::read))
    }

    /// Returns these variables with `node`: the element of `nodes` that has this name, if any.
    #[must_use]
    pub fn with_node(mut self, name: &str) -> Self {
        if let Some(nodes) = self.0.get("nodes")
            && let Ok(node) = nodes.get_attr(name)
        {
            self.0.insert("node".to_owned(), node);
        }
        self
    }

    /// Returns these variables with `service`: the element of `services` that has this name.
    #[must_use]
    pub fn with_service(mut self, name: &str) -> Self {
        if let Some(services) = self.0.get("services")
            && let Ok(service) = services.get_attr(name)
        {
            self.0.insert("service".to_owned(), service);
        }
        self
    }

    /// Returns these variables with the table `steps`, which holds the streams of each command by the ID of its step. A
    /// template that reads a stream whose beginning is missing fails.
    #[must_use]
    pub fn with_step_outputs(mut self, outputs: &BTreeMap<String, ExecOutput>) -> Self {
        let mut steps = BTreeMap::new();
        for (id, output) in outputs {
            let mut streams = BTreeMap::new();
            for (name, text) in [("stdout", &output.stdout), ("stderr", &output.stderr)] {
                let value = if text.starts_with(ExecOutput::CUT) {
                    let limit = trialnet_model::format_size(ExecOutput::MAX_STREAM as u64);
                    let message = format!("the {name} of step `{id}` exceeds {limit}; write it to a file instead");
                    Value::from(Error::new(ErrorKind::InvalidOperation, message))
                } else {
                    Value::from(text.trim())
                };
                streams.insert(name.to_owned(), value);
            }
            steps.insert(id.clone(), Value::from_object(Table(streams)));
        }
        self.0.insert("steps".to_owned(), Value::from_object(Table(steps)));
        self
    }

    /// Returns these variables with the `results` of other steps than commands in the table `steps`, by step ID.
    #[must_use]
    pub fn with_step_results(mut self, results: &BTreeMap<String, Json>) -> Self {
        let known = self.0.get("steps").and_then(Value::downcast_object_ref::<Table>);
        let mut steps = known.cloned().unwrap_or_default();
        steps
            .0
            .extend(results.iter().map(|(id, result)| (id.clone(), from_json(result))));
        self.0.insert("steps".to_owned(), Value::from_object(steps));
        self
    }

    /// Returns these variables with one more for each key of the JSON object `table`.
    #[must_use]
    pub fn with_all(mut self, table: &Json) -> Self {
        for (name, value) in table.as_object().into_iter().flatten() {
            self = self.with(name, value);
        }
        self
    }

    /// Returns these variables with the table `networks`, which holds the variables of each network by name. Adds
    /// nothing if there are no networks.
    #[must_use]
    pub fn with_networks(mut self, networks: impl IntoIterator<Item = (String, Self)>) -> Self {
        let entries = networks.into_iter().map(|(name, network)| (name, network.context()));
        let table = Table(entries.collect());
        if !table.0.is_empty() {
            self.0.insert("networks".to_owned(), Value::from_object(table));
        }
        self
    }

    /// Renders a template as text.
    ///
    /// # Errors
    /// If the template is invalid, uses an undefined name or exceeds a limit.
    pub fn render(&self, template: &str) -> Result<String, TemplateError> {
        self.evaluate(&TEXT, template, limits::MAX_OUTPUT)
    }

    /// Like [`Self::render`], for a template that may have to be read from its file.
    ///
    /// # Errors
    /// As [`Self::render`], or if the file cannot be read.
    pub fn render_text(&self, template: &TemplateText) -> Result<String, TemplateError> {
        self.render(template_text::read(template).map_err(TemplateError::new)?)
    }

    /// Renders every string in a JSON value. A string that is exactly one `{{ expression }}` becomes the expression's
    /// value, which may be a number, a boolean, a list or a table.
    ///
    /// # Errors
    /// As [`Self::render`].
    pub fn render_json(&self, template: &Json) -> Result<Json, TemplateError> {
        match template {
            Json::String(text) => {
                // Rendering comes first, because it enforces the limits and reports the errors.
                let rendered = self.render(text)?;
                Ok(self.evaluate_expression(text).unwrap_or(Json::String(rendered)))
            }
            Json::Array(list) => list.iter().map(|element| self.render_json(element)).collect(),
            Json::Object(table) => {
                let mut rendered = serde_json::Map::new();
                for (key, value) in table {
                    rendered.insert(key.clone(), self.render_json(value)?);
                }
                Ok(Json::Object(rendered))
            }
            Json::Null | Json::Bool(_) | Json::Number(_) => Ok(template.clone()),
        }
    }

    /// Renders a command line as one list of arguments. Line breaks separate arguments like spaces.
    ///
    /// # Errors
    /// As [`Self::render`], or if a quote is not closed.
    pub fn render_args(&self, command: &CommandLine) -> Result<Vec<String>, TemplateError> {
        self.render_commands(command).map(|commands| commands.concat())
    }

    /// Renders a command line as one list of arguments per line that is not empty. A backslash at the end of a line
    /// continues it. A [`CommandLine::List`] is always one command.
    ///
    /// # Errors
    /// As [`Self::render_args`].
    pub fn render_commands(&self, command: &CommandLine) -> Result<Vec<Vec<String>>, TemplateError> {
        let template = match command {
            CommandLine::Text(template) => template,
            CommandLine::List(args) => {
                let args: Result<_, _> = args.iter().map(|arg| self.render(arg)).collect();
                return args.map(|args| vec![args]);
            }
        };
        split_commands(&self.evaluate(&COMMAND, template, limits::MAX_COMMAND)?)
    }

    /// Renders the templates of a change.
    ///
    /// # Errors
    /// As [`Self::render`].
    pub fn render_change(&self, change: &Change) -> Result<Change, TemplateError> {
        Ok(match change {
            Change::Apply(texts) => {
                let rendered = texts
                    .iter()
                    .map(|text| self.render_text(text).map(TemplateText::Inline));
                Change::Apply(rendered.collect::<Result<_, _>>()?)
            }
            Change::Patch { object, fields } => Change::Patch {
                object: self.render(object)?,
                fields: self.render_json(fields)?,
            },
            Change::Release(release) => Change::Release(Release {
                values: self.render_json(&release.values)?,
                ..release.clone()
            }),
        })
    }

    /// Returns the value of `text` if it is exactly one valid `{{ expression }}`.
    fn evaluate_expression(&self, text: &str) -> Option<Json> {
        let source = text.strip_circumfix("{{", "}}")?;
        let expression = TEXT.compile_expression(source).ok()?;
        let value = expression.eval(self.context()).ok()?;
        serde_json::to_value(value).ok()
    }

    fn context(&self) -> Value {
        Value::from_object(Table(self.0.clone()))
    }

    /// Renders a template. Returns [`PLACEHOLDER`] if that fails on a value that may derive from a placeholder.
    /// The result may have `max_output` bytes.
    fn evaluate(
        &self,
        environment: &Environment<'_>,
        template: &str,
        max_output: usize,
    ) -> Result<String, TemplateError> {
        let guarded = limits::guard(template)?;
        UNKNOWN.set(None);
        READ_PLACEHOLDER.set(false);
        let mut output = limits::Output::new(max_output);
        let compiled = environment.template_from_str(&guarded);
        let context = self.context();
        let rendered = exposure::observe(template, &context, || {
            compiled?.render_captured_to(context.clone(), &mut output).map(drop)
        });
        let Err(error) = rendered else {
            return Ok(output.into_text());
        };
        if let Some(limit) = limits::describe_limit(&error, max_output) {
            return Err(limits::refuse(template, &limit));
        }
        let depends_on_values = matches!(error.kind(), ErrorKind::UndefinedError | ErrorKind::InvalidOperation);
        let failure = FAILURE.take();
        let mut unknown = UNKNOWN.take();
        // A lookup can fail harmlessly, as in `is defined`, so it need not be the cause of the error.
        if !depends_on_values || failure.is_some() {
            unknown = None;
        }
        let message = match (&unknown, error.detail()) {
            _ if let Some(message) = failure => message,
            (Some((name, _)), _) => format!("unknown name `{name}`"),
            (None, _) if depends_on_values && READ_PLACEHOLDER.get() => return Ok(PLACEHOLDER.to_owned()),
            (None, Some(detail)) => format!("{}: {detail}", error.kind()),
            (None, None) => error.kind().to_string(),
        };
        let line = error.line().and_then(|line| template.lines().nth(line.checked_sub(1)?));
        let line = line.unwrap_or_default().trim().to_owned();
        Err(TemplateError {
            message,
            line,
            unknown,
            exceeds_limit: false,
        })
    }
}

/// Splits the rendered text of a command line into commands and their arguments.
fn split_commands(text: &str) -> Result<Vec<Vec<String>>, TemplateError> {
    let mut commands = Vec::new();
    let mut pending = String::new();
    // A quoted argument may span several lines. Remembering its quote avoids splitting all of them for each line.
    let mut open_quote = "";
    for line in text.replace("\\\n", "").split_inclusive('\n') {
        pending.push_str(line);
        let continued = format!("{open_quote}{line}");
        if shlex::split(&continued).is_none() {
            let is_single = shlex::split(&format!("{continued}'")).is_some();
            open_quote = if is_single { "'" } else { "\"" };
        } else if let Some(words) = shlex::split(&pending) {
            if !words.is_empty() {
                commands.push(words.iter().map(|word| unprotect(word)).collect());
            }
            pending.clear();
            open_quote = "";
        }
    }
    if !pending.is_empty() {
        let message = format!("a quote is not closed in `{:.200}`", unprotect(pending.trim()));
        return Err(TemplateError::new(message));
    }
    Ok(commands)
}

/// Creates the template engine. `escape` transforms the output of each expression.
fn environment(escape: fn(String) -> String) -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(limits::MAX_FUEL));
    let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
    environment.set_syntax(syntax.expect("the default delimiters are valid"));
    environment.set_formatter(move |out, _, value| {
        let text = match value.kind() {
            // The result of an inline `if` without `else`.
            ValueKind::Undefined => return Ok(()),
            // Flags and configuration files take `true`, not Python's `True`.
            ValueKind::Bool => value.is_true().to_string(),
            _ => limits::print(value)?,
        };
        Ok(out.write_str(&escape(text))?)
    });
    environment.add_filter("fromjson", parse_json);
    environment.add_filter(limits::CHECK_NESTING, limits::check_nesting);
    bytes::add_filters(&mut environment);
    environment.add_filter("cosmos_address", |public_key: &str, prefix: &str| {
        let public_key = hex::decode(public_key).map_err(invalid)?;
        bech32_address(&public_key, prefix).map_err(invalid)
    });
    environment.add_filter("rfc3339", |seconds: u32| {
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.into());
        humantime::format_rfc3339_seconds(time).to_string()
    });
    environment.add_filter("set_toml", |state: &State<'_, '_>, text: &str, settings: Value| {
        limits::charge_for_parsing(state, text.len() + limits::print(&settings)?.len())?;
        set_toml(text, &settings).map_err(invalid)
    });
    environment.add_filter("default_toml", default_toml);
    environment.add_function("fail", |message: &Value| -> Result<Value, Error> {
        FAILURE.set(Some(limits::print(message)?));
        Err(ErrorKind::InvalidOperation.into())
    });
    environment.add_global("omit", OMIT);
    environment
}

fn parse_json(state: &State<'_, '_>, text: &str) -> Result<Value, Error> {
    limits::charge_for_parsing(state, text.len())?;
    let json = serde_json::from_str(text).map_err(invalid)?;
    Ok(from_json(&json))
}

/// Returns the TOML document `text` with the keys of the document `defaults` that it lacks.
fn default_toml(state: &State<'_, '_>, text: &str, defaults: &str) -> Result<String, Error> {
    limits::charge_for_parsing(state, text.len() + defaults.len())?;
    let mut document: toml::Table = text.parse().map_err(invalid)?;
    add_missing_keys(&mut document, defaults.parse().map_err(invalid)?);
    toml::to_string(&document).map_err(invalid)
}

/// Returns the TOML document `text` with the values of `settings`, a table whose keys are dotted paths.
fn set_toml(text: &str, settings: &Value) -> Result<String, Box<dyn std::error::Error>> {
    let mut document: toml::Table = text.parse()?;
    let settings: BTreeMap<String, toml::Value> = serde_json::from_value(serde_json::to_value(settings)?)?;
    for (path, value) in settings {
        // Documents are serialized and dropped recursively.
        if path.split('.').count() > MAX_SEGMENTS {
            return Err(format!("a key may have at most {MAX_SEGMENTS} dot-separated parts").into());
        }
        let mut sections = path.split('.');
        let key = sections.next_back().unwrap_or_default();
        let mut table = &mut document;
        for section in sections {
            let inner = table.entry(section).or_insert_with(|| toml::Table::new().into());
            table = inner
                .as_table_mut()
                .ok_or_else(|| format!("`{section}` in `{path}` is not a table"))?;
        }
        table.insert(key.to_owned(), value);
    }
    Ok(toml::to_string(&document)?)
}

fn add_missing_keys(table: &mut toml::Table, defaults: toml::Table) {
    for (key, default) in defaults {
        match (table.get_mut(&key), default) {
            (Some(toml::Value::Table(inner)), toml::Value::Table(defaults)) => add_missing_keys(inner, defaults),
            (Some(_), _) => {}
            (None, default) => {
                table.insert(key, default);
            }
        }
    }
}

fn replacements() -> impl Iterator<Item = (char, char)> {
    SPECIAL.chars().zip((FIRST_REPLACEMENT..).filter_map(char::from_u32))
}

/// Replaces the [`SPECIAL`] characters in the output of an expression.
fn protect(text: &str) -> String {
    // Replacing is slow, and this text is refused anyway.
    if text.len() > limits::MAX_COMMAND {
        return text.to_owned();
    }
    let mut protected = String::from(VALUE_START);
    for char in text.chars() {
        let replacement = replacements().find(|(from, _)| *from == char);
        protected.push(replacement.map_or(char, |(_, to)| to));
    }
    protected
}

/// Reverses [`protect`].
fn unprotect(word: &str) -> String {
    let mut restored = String::new();
    for char in word.chars().filter(|char| *char != VALUE_START) {
        let replacement = replacements().find(|(_, to)| *to == char);
        restored.push(replacement.map_or(char, |(from, _)| from));
    }
    restored
}

fn from_json(json: &Json) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(value) => Value::from(*value),
        Json::Number(number) => match number.as_i128() {
            Some(integer) => Value::from(integer),
            None => Value::from(number.as_f64()),
        },
        Json::String(text) => Value::from(text),
        Json::Array(list) => Value::from_object(List(list.iter().map(from_json).collect())),
        Json::Object(_) if let Some(secret) = exposure::from_marked(json) => secret,
        Json::Object(table) => {
            let entries = table.iter().map(|(key, value)| (key.clone(), from_json(value)));
            Value::from_object(Table(entries.collect()))
        }
    }
}

/// A table that notes failed lookups, because MiniJinja's errors do not list the valid names.
#[derive(Clone, Debug, Default)]
struct Table(BTreeMap<String, Value>);

impl Table {
    /// Returns the placeholder that may stand for the file `name`. Before a run, a job's `files` has one for each
    /// pattern or directory among its `outputs`.
    fn find_placeholder(&self, name: &str) -> Option<&Value> {
        for (pattern, value) in &self.0 {
            let literal = pattern.split(['*', '?', '[']).next().unwrap_or_default();
            let is_inside = literal.len() < pattern.len() || name.as_bytes().get(literal.len()) == Some(&b'/');
            if value.as_str() == Some(PLACEHOLDER) && name.starts_with(literal) && is_inside {
                return Some(value);
            }
        }
        None
    }
}

impl Object for Table {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let value = self
            .0
            .get(name)
            .or_else(|| self.find_placeholder(name))
            .map(exposure::read);
        match &value {
            Some(value) if value.as_str() == Some(PLACEHOLDER) => READ_PLACEHOLDER.set(true),
            Some(_) => {}
            // MiniJinja looks up its own functions, such as `range`, among the variables first.
            None if TEXT.globals().any(|(global, _)| global == name) => {}
            None => UNKNOWN.set(Some((name.to_owned(), self.0.keys().cloned().collect()))),
        }
        value
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        exposure::list(self);
        Enumerator::Values(self.0.keys().map(Value::from).collect())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.0.len())
    }
}

/// A list whose elements can be selected by index or, if they are tables, by their `name`.
#[derive(Debug)]
struct List(Vec<Value>);

impl Object for List {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let Some(name) = key.as_str() else {
            return self.0.get(key.as_usize()?).cloned();
        };
        let found = self.0.iter().find(|element| name_of(element).as_deref() == Some(name));
        if found.is_none() {
            UNKNOWN.set(Some((name.to_owned(), self.0.iter().filter_map(name_of).collect())));
        }
        found.cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.0.len())
    }
}

/// Returns the `name` of a list element, if it is a table that has one.
fn name_of(element: &Value) -> Option<String> {
    let table = element.downcast_object_ref::<Table>()?;
    Some(table.0.get("name")?.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_template_cannot_read_the_rest_of_a_cut_stream() {
        let output = ExecOutput {
            stdout: format!("{}7 bytes]\nthe rest", ExecOutput::CUT),
            stderr: " whole\n".to_owned(),
            ..ExecOutput::default()
        };
        let variables = Variables::default().with_step_outputs(&[("big".to_owned(), output)].into());
        assert_eq!(variables.render("{{ steps.big.stderr }}").unwrap(), "whole");
        for template in [
            "{{ 'FATAL' in steps.big.stdout }}",
            "{{ steps.big['stdout'] | length }}",
        ] {
            let error = variables.render(template).unwrap_err();
            assert!(error.message.contains("the stdout of step `big` exceeds"), "{error}");
        }
    }

    fn variables() -> Variables {
        let nodes =
            json!([{ "name": "a-0", "home": "/my home", "port": 80 }, { "name": "a-1", "home": "", "port": 81 }]);
        (Variables::default().with("nodes", &nodes))
            .with("height", &json!(16))
            .with("job", &json!({ "stdout": PLACEHOLDER }))
    }

    fn commands(text: &str) -> Vec<Vec<String>> {
        variables().render_commands(&CommandLine::Text(text.into())).unwrap()
    }

    #[test]
    fn a_value_stays_in_one_argument() {
        let text = "run --home {{ nodes[0].home }} {{ nodes['a-1'].home }} '{\"at\": {{ height }}}' {{ 'x' if false }}";
        assert_eq!(commands(text), [["run", "--home", "/my home", "", "{\"at\": 16}"]]);
    }

    #[test]
    fn each_line_is_a_command() {
        let text = "{% for node in nodes %}\nadd {{ node.port }} \\\n  now # a comment\n{% endfor %}\nsay 'a\nb' c";
        let expected = [["add", "80", "now"], ["add", "81", "now"], ["say", "a\nb", "c"]];
        assert_eq!(commands(text), expected);
        assert_eq!(
            commands("a \"'\n\n'\" 'b\n\"\n'\nc"),
            [&["a", "'\n\n'", "b\n\"\n"][..], &["c"]]
        );
        let unclosed = variables().render_args(&CommandLine::Text("say 'a".into()));
        assert_eq!(unclosed.unwrap_err().message, "a quote is not closed in `say 'a`");
    }

    #[test]
    fn an_unknown_name_lists_the_known_ones() {
        let unknown = |template| variables().render(template).unwrap_err().unknown.unwrap();
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let fields = ("hom".to_owned(), names(&["home", "name", "port"]));
        assert_eq!(unknown("{% for _ in range(2) %}{{ nodes[0].hom }}{% endfor %}"), fields);
        assert_eq!(unknown("{{ nodes[0].hom + 1 }}"), fields);
        assert_eq!(unknown("{{ nodes['b-0'].home }}").1, ["a-0", "a-1"]);
        assert_eq!(unknown("{{ job.stdout }} {{ heigth }}").1, ["height", "job", "nodes"]);
    }

    #[test]
    fn a_single_expression_keeps_its_type() {
        let template = json!(["{{ height }}", "{{ height | hex }}", { "at": "{{ height }}{{ 1 > 0 }}" }, false]);
        let rendered = variables().render_json(&template).unwrap();
        assert_eq!(rendered, json!([16, "0x10", { "at": "16true" }, false]));
    }

    #[test]
    fn set_toml_replaces_and_adds_dotted_keys() {
        let render = |settings: Json| {
            let template = "{% filter set_toml(config) %}a.b = 1\na.c = {{ height }}{% endfilter %}";
            variables().with("config", &settings).render(template)
        };
        let rendered = render(json!({ "a.b": 0.0, "d": ["x"] })).unwrap();
        assert_eq!(rendered, "d = [\"x\"]\n\n[a]\nb = 0.0\nc = 16\n");
        let error = render(json!({ "a.b.c": 1 })).unwrap_err();
        assert!(error.message.contains("`b` in `a.b.c` is not a table"), "{error}");
    }

    #[test]
    fn an_invalid_bech32_prefix_is_an_error() {
        let address = variables().render("{{ '02ab' | cosmos_address('osmo') }}").unwrap();
        assert!(address.starts_with("osmo1"), "{address}");
        let error = variables()
            .render("{{ '02ab' | cosmos_address('my chain') }}")
            .unwrap_err();
        assert!(error.message.contains("\"my chain\" is not a Bech32 prefix"), "{error}");
    }

    #[test]
    fn a_failure_on_a_placeholder_is_not_an_error() {
        let rendered = variables().render("{{ (job.stdout | fromjson).address }}");
        assert_eq!(rendered.unwrap(), PLACEHOLDER);
        variables().render("{{ job.stdout | fromjsn }}").unwrap_err();
        variables().render("{{ 'x' | fromjson }}").unwrap_err();
    }
}
