//! Replaces `{{ params.NAME }}` in all values of a scenario, and reports the placeholders that nothing would replace.

use serde_json::{Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;
use trialnet_model::format_size;
use trialnet_secrets as secrets;
use trialnet_template::{TemplateError, Templates, Variables};

use super::params::{Values, is_identifier, to_toml};
use crate::diag::{Problem, Span, did_you_mean};

/// The most bytes that expressions may insert into the values of one run.
const MAX_INSERTED: usize = 16 << 20;

/// The keys of command lines.
const COMMAND_KEYS: [&str; 4] = ["args", "command", "run", "setup"];
/// The keys below which any text is valid, such as a shell script.
const TEXT_KEYS: [&str; 8] = [
    "contains",
    "description",
    "files",
    "manifests",
    "matches",
    "message_contains",
    "patch",
    "values",
];
/// The other keys below which values are templates.
const TEMPLATE_KEYS: [&str; 22] = [
    "apply",
    "args",
    "command",
    "config",
    "deploy",
    "diagnostics",
    "env",
    "inputs",
    "message",
    "metric",
    "operations",
    "queries",
    "ready",
    "resource",
    "rpc",
    "run",
    "set",
    "setup",
    "subscription",
    "validator_id",
    "vars",
    "handshake",
];

pub(crate) fn substitute(root: &mut DeTable<'_>, values: &Values, out: &mut Vec<Problem>) {
    let mut substitution = Substitution {
        values,
        variables: Variables::default().with("params", &json!(values.public)),
        keys: Vec::new(),
        inserted: 0,
        out,
    };
    substitution.visit_table(root);
}

struct Substitution<'a> {
    values: &'a Values,
    variables: Variables,
    /// The keys that lead to the current value.
    keys: Vec<String>,
    /// The size in bytes of all values so far.
    inserted: usize,
    out: &'a mut Vec<Problem>,
}

impl Substitution<'_> {
    fn visit_table(&mut self, table: &mut DeTable<'_>) {
        for (key, value) in table.iter_mut() {
            self.keys.push(key.get_ref().to_string());
            if self.keys != ["params"] {
                let is_shell = self.is_command() && has_shell_flag(value.get_ref());
                self.visit(value, is_shell);
            }
            self.keys.pop();
        }
    }

    /// `is_shell` says whether a shell expands the variables in the value.
    fn visit(&mut self, value: &mut Spanned<DeValue<'_>>, is_shell: bool) {
        let at = value.span();
        if let DeValue::String(text) = value.get_mut()
            && secrets::referenced_variables(text).next().is_some()
        {
            *text = self.restore_credentials(text).into();
        }
        match value.get_mut() {
            DeValue::Table(table) => self.visit_table(table),
            DeValue::Array(list) => {
                for element in list.as_mut() {
                    self.visit(element, is_shell);
                }
            }
            DeValue::String(text) if !self.is_any_text() && text.contains("{%") => {
                let text = text.to_string();
                if let Some(rendered) = self.render_statements(&text, &at) {
                    *value = to_toml(&rendered, &at);
                }
            }
            // A raw block is left to the template engine, which also has `params`.
            DeValue::String(text) if text.contains('{') && !text.contains("endraw") => {
                if !is_shell
                    && !self.is_below(&TEXT_KEYS)
                    && let Some(variable) = find_shell_variable(text)
                {
                    self.report_variable(&format!("${{{variable}}}"), variable, &at);
                }
                *value = to_toml(&self.replace_expressions(text, &at), &at);
            }
            _ => {}
        }
    }

    /// Returns a `text` of a stored scenario with the credentials that this process has.
    fn restore_credentials(&self, text: &str) -> String {
        let mut restored = text.to_owned();
        for (reference, credential) in &self.values.masked {
            restored = restored.replace(reference, credential);
        }
        // Only the process that uses a parameter with `secret = true` gets its value.
        if secrets::referenced_variables(&restored).any(|name| self.values.secret.values().any(|secret| secret == name))
        {
            return restored;
        }
        secrets::restore(&restored)
    }

    /// Whether the current value may keep braces, because it is a template or any text.
    fn is_any_text(&self) -> bool {
        self.is_in_template() || self.is_below(&TEXT_KEYS)
    }

    /// Renders a value that is not a template, and has statements such as `{% if %}`.
    fn render_statements(&mut self, text: &str, span: &Span) -> Option<Value> {
        if self.inserted > MAX_INSERTED {
            return None;
        }
        match self.variables.render(text) {
            Ok(rendered) => self.insert(text, rendered.into(), span),
            Err(error) => {
                self.report_error(text, error, span);
                None
            }
        }
    }

    fn is_command(&self) -> bool {
        self.keys.last().is_some_and(|key| COMMAND_KEYS.contains(&key.as_str()))
    }

    fn is_in_template(&self) -> bool {
        // A network's own `data` is not a template.
        self.is_below(&TEMPLATE_KEYS)
            || self.is_below(&["groups"]) && self.is_below(&["data"])
            || self.is_below(&["propose"]) && self.is_below(&["params"])
            || self.keys.iter().rev().take(2).eq(["to", "tx"])
    }

    fn is_below(&self, keys: &[&str]) -> bool {
        self.keys.iter().any(|key| keys.contains(&key.as_str()))
    }

    /// Returns `text` with the values of its parameters. A text that is exactly one expression gets the value's type.
    fn replace_expressions(&mut self, text: &str, span: &Span) -> Value {
        let mut result = String::new();
        let mut rest = text;
        while let Some(start) = rest.find("{{")
            && let Some(length) = rest[start..].find("}}")
        {
            let expression = &rest[start..start + length + 2];
            result += &rest[..start];
            rest = &rest[start + expression.len()..];
            match self.evaluate(expression, span) {
                Some(value) if expression == text && (value.is_array() || !self.is_command() && !self.is_env()) => {
                    return value;
                }
                // The template engine also has `params`, and keeps a value in one argument.
                _ if self.is_command() => result += expression,
                None => result += expression,
                Some(Value::String(value)) => result += &value,
                Some(value) => result += &value.to_string(),
            }
        }
        (result + rest).into()
    }

    /// Whether the current value is an environment variable of a process that trialnet starts.
    fn is_env(&self) -> bool {
        self.keys.iter().rev().nth(1).is_some_and(|key| key == "env")
            && !self.is_below(&["values", "patch", "config", "message", "set", "body"])
    }

    /// Whether the current value is the text that an `expect.log` searches for.
    fn is_logged_text(&self) -> bool {
        self.keys.iter().rev().take(3).eq(["contains", "log", "expect"])
    }

    /// Whether the current value is the mnemonic of an account.
    fn is_mnemonic(&self) -> bool {
        matches!(&self.keys[..], [.., accounts, _, key] if accounts == "accounts" && key == "mnemonic")
            && !self.is_below(&["steps"])
    }

    /// Returns the value of an expression in braces; `None` unless it depends on parameters and on nothing else.
    fn evaluate(&mut self, expression: &str, span: &Span) -> Option<Value> {
        let inner = expression[2..expression.len() - 2].trim();
        if let Some(variable) = inner.strip_prefix("env.").filter(|name| is_identifier(name)) {
            self.report_variable(expression, variable, span);
            return None;
        }
        if let Some(name) = inner.strip_prefix("params.")
            && let Some(variable) = self.values.secret.get(name)
            && (self.is_env() || self.is_logged_text() || self.is_mnemonic())
        {
            return Some(secrets::reference(variable).into());
        }
        if self.is_any_text() && !Templates::of_text(expression).read("params") || self.inserted > MAX_INSERTED {
            return None;
        }
        match self.variables.render_json(&expression.into()) {
            Ok(value) => self.insert(expression, value, span),
            Err(error) => {
                self.report_error(expression, error, span);
                None
            }
        }
    }

    /// Reports why `template` cannot be rendered, unless it may only need variables that it gets later.
    fn report_error(&mut self, template: &str, error: TemplateError, span: &Span) {
        let template = Templates::of_text(template);
        let unknown = error.unknown.as_ref().map(|(name, _)| name);
        let parameter = unknown.filter(|name| template.read_entry("params", name) && template.read_field(name));
        let (message, help) = match parameter {
            Some(name) if self.values.secret.contains_key(name) => (
                format!(
                    "the secret `{name}` can be used only in an `env` table, `expect.log.contains` or a `mnemonic`, \
                     without filters"
                ),
                format!(
                    "arguments and files are stored and shown; pass it as `env.NAME = \"{{{{ params.{name} }}}}\"`"
                ),
            ),
            Some(name) if self.values.public.is_empty() => (
                format!("unknown parameter `{name}`"),
                "declare it in `[params]`".to_owned(),
            ),
            Some(name) => (
                format!("unknown parameter `{name}`"),
                did_you_mean(name, self.values.public.keys().map(String::as_str)),
            ),
            None if self.is_any_text() => return,
            None => (
                error.message,
                "this key is not a template, so it can use only `{{ params.NAME }}`; `{{ '{{' }}` gives two braces"
                    .to_owned(),
            ),
        };
        self.out.push(
            Problem::new(code::PARAMETER, span, message)
                .label("in this value")
                .help(help),
        );
    }

    /// Returns the `value` of a `template`, unless it makes the scenario too large.
    fn insert(&mut self, template: &str, value: Value, span: &Span) -> Option<Value> {
        self.inserted += value.as_str().map_or_else(|| value.to_string().len(), str::len);
        if self.inserted <= MAX_INSERTED {
            self.values.mask_derived(template, &value);
            return Some(value);
        }
        let message = format!(
            "the expressions of a scenario may insert at most {}",
            format_size(MAX_INSERTED as u64)
        );
        let help = "move long texts into files of their own, and name those with `from`";
        self.out.push(
            Problem::new(code::PARAMETER, span, message)
                .label("exceeds the limit")
                .help(help),
        );
        None
    }

    fn report_variable(&mut self, written: &str, variable: &str, span: &Span) {
        let name = variable.to_lowercase();
        let problem = Problem::new(
            code::PARAMETER,
            span,
            format!("`{written}` does not read the environment"),
        );
        let help = format!(
            "declare `{name} = {{ env = \"{variable}\" }}` in `[params]`, and write `{{{{ params.{name} }}}}` here; \
             for a token or a password, also set `secret = true`"
        );
        self.out.push(problem.label("would not be replaced").help(help));
    }
}

/// Returns the name in the first `${NAME}` or `${NAME:-default}` of `text`.
fn find_shell_variable(text: &str) -> Option<&str> {
    let mut names = text
        .split("${")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(['}', ':'])?.0));
    names.find(|name| is_identifier(name))
}

/// Returns whether a command line passes a script to a shell, with a flag such as `-c` or `-ec`.
fn has_shell_flag(command: &DeValue<'_>) -> bool {
    match command {
        DeValue::String(text) => text
            .split_whitespace()
            .filter_map(|word| word.strip_prefix('-'))
            .any(|flags| flags.trim_matches(['e', 'u', 'x', 'l']) == "c"),
        DeValue::Array(words) => words.iter().any(|word| has_shell_flag(word.get_ref())),
        _ => false,
    }
}
