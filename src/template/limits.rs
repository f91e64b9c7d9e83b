//! The limits of a template's size, work and output, which `docs/reference/limits.md` states.
//!
//! MiniJinja's fuel bounds the time and the memory of a rendering. It does not cover the compiler, which recurses once
//! for each operator of a chain such as `1 + 1 + 1`, nor the formatter and the filters that trialnet adds.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Error, ErrorKind, State, Value};
use trialnet_model::{format_size, hash64};

use crate::{List, Table, TemplateError};

/// The work of one rendering. An instruction costs one unit, and so do 64 bytes of data.
pub(crate) const MAX_FUEL: u64 = 3_000_000;
/// The fuel for one operation on an elliptic curve.
pub(crate) const CURVE_FUEL: u64 = 1_000;
/// The size in bytes of the longest output.
pub(crate) const MAX_OUTPUT: usize = 64 << 20;
/// The same for a command line. Linux passes no more to a program.
pub(crate) const MAX_COMMAND: usize = 2 << 20;
/// The same for a list or a table. Its elements may be shared, so its text can be far larger than its memory.
const MAX_PRINTED: usize = 2 << 20;
/// The most tokens in a template, which bounds the compiler's memory.
const MAX_TOKENS: usize = 1_000_000;
/// The most tokens in an expression. Of a list, a table or arguments, only the longest element counts.
const MAX_EXPRESSION: usize = 500;
/// The most `elif` tags in a template. The compiler nests each in the previous one.
const MAX_BRANCHES: usize = 200;
/// The most levels of lists and tables in a variable.
const MAX_NESTING: usize = 32;
/// The name of the filter [`check_nesting`].
pub(crate) const CHECK_NESTING: &str = "_check_nesting";

thread_local! {
    /// During [`remember_refusals`], the error of each template that has exceeded a limit, by the hash of its text.
    static REFUSED: RefCell<Option<BTreeMap<u64, TemplateError>>> = const { RefCell::new(None) };
}

/// Calls `validate`, during which a template that has exceeded a limit once fails at once. Validation renders a
/// template for many nodes and runs, and would otherwise use up the limit for each of them.
pub fn remember_refusals<T>(validate: impl FnOnce() -> T) -> T {
    let outer = REFUSED.replace(Some(BTreeMap::new()));
    let result = validate();
    REFUSED.set(outer);
    result
}

/// Returns the error for a `template` that has exceeded a limit while it was rendered. `limit` completes "the
/// template exceeds …".
pub(crate) fn refuse(template: &str, limit: &str) -> TemplateError {
    let error = TemplateError {
        exceeds_limit: true,
        ..TemplateError::new(format!("the template exceeds {limit}"))
    };
    REFUSED.with_borrow_mut(|refused| {
        if let Some(refused) = refused {
            refused.insert(hash64(template), error.clone());
        }
    });
    error
}

/// Describes the limit that `error` stands for, if any. `max_output` is the limit of the [`Output`].
pub(crate) fn describe_limit(error: &Error, max_output: usize) -> Option<String> {
    Some(match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, Some(limit)) => limit.to_owned(),
        (ErrorKind::OutOfFuel, None) => {
            format!("the work limit of {MAX_FUEL} steps, each an operation or 64 bytes of data")
        }
        (ErrorKind::WriteFailure, _) => format!("the output limit of {}", format_size(max_output as u64)),
        (_, Some("recursion limit exceeded")) => "the limit of about 80 nested macro calls".to_owned(),
        (_, Some("range has too many elements")) => "the limit of 100000 elements in a `range`".to_owned(),
        _ => return None,
    })
}

/// Checks that `template` can be compiled safely, and returns it with a call of [`check_nesting`] after each `set` tag.
/// Its lines keep their numbers. Syntax errors are left to the compiler.
pub(crate) fn guard(template: &str) -> Result<Cow<'_, str>, TemplateError> {
    if let Some(error) = find_refusal(template) {
        return Err(error);
    }
    // A token has at least one byte, and only a namespace carries a value from one iteration to the next.
    if template.len() <= MAX_EXPRESSION && !template.contains("namespace") {
        return Ok(template.into());
    }
    let mut length = ExpressionLength::default();
    let mut assignment = Assignment::default();
    let mut branches = 0;
    let mut guarded = String::new();
    let mut copied = 0;
    let tokens = tokenize(template, false, SyntaxConfig::default()).map_while(Result::ok);
    for (index, (token, span)) in tokens.enumerate() {
        if matches!(token, Token::Ident("elif")) {
            branches += 1;
        }
        if length.add(&token) > MAX_EXPRESSION {
            let limit = format!("the limit of {MAX_EXPRESSION} names, values and operators in one expression");
            return Err(refuse(template, &limit));
        }
        if branches > MAX_BRANCHES {
            return Err(refuse(template, &format!("the limit of {MAX_BRANCHES} `elif` tags")));
        }
        if index == MAX_TOKENS {
            let limit = format!("the limit of {MAX_TOKENS} names, values and operators");
            return Err(refuse(template, &limit));
        }
        if let Some(variables) = assignment.add(&token) {
            // The last tag gets the original end, which may strip the following white space.
            let end = span.start_offset as usize;
            let check = format!(" %}}{{% if [{}] | {CHECK_NESTING} %}}{{% endif ", variables.join(", "));
            guarded.extend([&template[copied..end], &check]);
            copied = end;
        }
    }
    if copied == 0 {
        return Ok(template.into());
    }
    Ok((guarded + &template[copied..]).into())
}

fn find_refusal(template: &str) -> Option<TemplateError> {
    REFUSED.with_borrow(|refused| {
        let refused = refused.as_ref().filter(|refused| !refused.is_empty())?;
        refused.get(&hash64(template)).cloned()
    })
}

/// How much of a tag such as `{% set a, b.c = 1, 2 %}` has been read, with its variables: `a` and `b`.
#[derive(Default)]
enum Assignment<'a> {
    #[default]
    Outside,
    TagStart,
    Targets(Vec<&'a str>),
    Attribute(Vec<&'a str>),
    Value(Vec<&'a str>),
}

impl<'a> Assignment<'a> {
    /// Adds the next token of a template. Returns the variables if it ends such a tag.
    fn add(&mut self, token: &Token<'a>) -> Option<Vec<&'a str>> {
        *self = match (std::mem::take(self), token) {
            (Self::Value(variables), Token::BlockEnd) => return Some(variables),
            (_, Token::BlockStart) => Self::TagStart,
            (Self::TagStart, Token::Ident("set")) => Self::Targets(Vec::new()),
            // A `set` block captures only text.
            (Self::TagStart, _) | (Self::Targets(_), Token::BlockEnd | Token::Pipe) => Self::Outside,
            (Self::Targets(mut variables), Token::Ident(name)) => {
                variables.push(name);
                Self::Targets(variables)
            }
            (Self::Targets(variables), Token::Dot) => Self::Attribute(variables),
            (Self::Attribute(variables), _) => Self::Targets(variables),
            (Self::Targets(variables), Token::Assign) => Self::Value(variables),
            (unchanged, _) => unchanged,
        };
        None
    }
}

/// The filter that fails if an element of `variables` is nested too deeply, or contains itself. MiniJinja prints,
/// compares and drops values recursively, which would overflow the stack.
pub(crate) fn check_nesting(state: &State<'_, '_>, variables: &Value) -> Result<bool, Error> {
    check_levels(state, variables, MAX_NESTING + 1).map(|()| false)
}

fn check_levels(state: &State<'_, '_>, value: &Value, levels: usize) -> Result<(), Error> {
    // Trialnet's own tables and lists come from JSON, whose nesting is limited.
    let is_own = value.downcast_object_ref::<Table>().is_some() || value.downcast_object_ref::<List>().is_some();
    if is_own {
        return Ok(());
    }
    let Some(object) = value.as_object() else {
        return Ok(());
    };
    if levels == 0 {
        let limit = format!("the limit of {MAX_NESTING} levels of lists and tables in a variable");
        return Err(Error::new(ErrorKind::OutOfFuel, limit));
    }
    for (key, element) in object.try_iter_pairs().into_iter().flatten() {
        state.consume_fuel(1)?;
        check_levels(state, &key, levels - 1)?;
        check_levels(state, &element, levels - 1)?;
    }
    Ok(())
}

/// An upper bound for the depth of the syntax tree of the current expression.
#[derive(Default)]
struct ExpressionLength {
    /// The tokens of the current element.
    current: usize,
    /// The tokens of the longest earlier element between the same brackets.
    longest: usize,
    /// These two numbers for each open bracket.
    outer: Vec<(usize, usize)>,
    /// The sum of the first numbers in `outer`.
    enclosing: usize,
}

impl ExpressionLength {
    /// Adds the next token of a template, and returns the length so far.
    fn add(&mut self, token: &Token<'_>) -> usize {
        match token {
            Token::TemplateData(_) | Token::VariableStart | Token::BlockStart => *self = Self::default(),
            Token::VariableEnd | Token::BlockEnd => {}
            Token::Comma => {
                self.longest = self.longest.max(self.current);
                self.current = 0;
            }
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                self.outer.push((self.current + 1, self.longest));
                self.enclosing += self.current + 1;
                self.current = 0;
                self.longest = 0;
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                let inner = self.longest.max(self.current);
                (self.current, self.longest) = self.outer.pop().unwrap_or_default();
                self.enclosing -= self.current;
                self.current += inner;
            }
            _ => self.current += 1,
        }
        self.enclosing + self.current
    }
}

/// Returns the text of `value`.
///
/// # Errors
/// `OutOfFuel` if it is a list or a table whose text is too long.
pub(crate) fn print(value: &Value) -> Result<String, Error> {
    if value.as_object().is_none() {
        return Ok(value.to_string());
    }
    let mut output = Output::new(MAX_PRINTED);
    if write!(output, "{value}").is_err() {
        let limit = format!(
            "the limit of {} for the text of a list or a table",
            format_size(MAX_PRINTED as u64)
        );
        return Err(Error::new(ErrorKind::OutOfFuel, limit));
    }
    Ok(output.into_text())
}

/// Charges the fuel for a filter that parses or hashes `length` bytes, which is much slower than copying them.
pub(crate) fn charge_for_parsing(state: &State<'_, '_>, length: usize) -> Result<(), Error> {
    state.consume_fuel(length as u64 / 4)
}

/// A buffer for text that fails instead of growing beyond a limit.
pub(crate) struct Output {
    bytes: Vec<u8>,
    limit: usize,
}

impl Output {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            bytes: Vec::new(),
            limit,
        }
    }

    pub(crate) fn into_text(self) -> String {
        String::from_utf8(self.bytes).expect("only whole strings are written")
    }
}

impl std::io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.limit {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl fmt::Write for Output {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        std::io::Write::write_all(self, text.as_bytes()).map_err(|_| fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::plan::command::CommandLine;

    use super::*;
    use crate::Variables;

    fn error_of(template: &str) -> String {
        Variables::default().render(template).map(drop).unwrap_err().message
    }

    #[test]
    fn each_limit_is_named() {
        let shared = "{% set a = ['x' * 100000] * 100000 %}";
        let nesting = "{% set n = namespace(s=1) %}{% for _ in range(99999) %}{% set n.s = [n.s] %}{% endfor %}";
        let doubling = "{% set n = namespace(s='x') %}{% for _ in range(64) %}{% set n.s = n.s ~ n.s %}{% endfor %}";
        for (template, limit) in [
            (nesting.to_owned(), "32 levels"),
            (
                "{% set a = 1 %}".to_owned() + &"{% set a, b = [a], 1 %}".repeat(50),
                "32 levels",
            ),
            (
                "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}".to_owned(),
                "80 nested macro calls",
            ),
            (
                format!("{{{{ {}", format!("{}(", "-".repeat(400)).repeat(70)),
                "limit of 500 names",
            ),
            ("{{ range(100001) }}".to_owned(), "100000 elements"),
            (doubling.to_owned(), "work limit of 3000000 steps"),
            ("{{ ('x' * 1000000) | base58 }}".to_owned(), "work limit"),
            (
                "{% for _ in range(99) %}{{ 'x' * 700000 }}{% endfor %}".to_owned(),
                "output limit of 64 MiB",
            ),
            (format!("{shared}{{{{ a }}}}"), "2 MiB for the text of a list"),
            (format!("{shared}{{{{ fail(a) }}}}"), "2 MiB for the text of a list"),
            (
                format!("{shared}{{{{ '' | set_toml(dict(a=a)) }}}}"),
                "2 MiB for the text of a list",
            ),
            (format!("{{{{ 1{} }}}}", " + 1".repeat(50_000)), "limit of 500 names"),
            (format!("{{{{ 1{} }}}}", " | abs".repeat(50_000)), "limit of 500 names"),
            (format!("{{{{ a{} }}}}", "[0]".repeat(50_000)), "limit of 500 names"),
            (format!("{{{{ {}1 }}}}", "not ".repeat(50_000)), "limit of 500 names"),
            (
                format!("{{% if 0 %}}{}{{% endif %}}", "{% elif 0 %}".repeat(50_000)),
                "limit of 200 `elif`",
            ),
        ] {
            let message = error_of(&template);
            assert!(message.contains(limit), "{template:.100}: {message}");
        }
    }

    #[test]
    fn templates_at_the_limits_are_rendered() {
        for (template, expected) in [
            (format!("{{{{ 1{} }}}}", " + 1".repeat(249)), "250"),
            (format!("{{{{ {}1 }}}}", "not ".repeat(100)), "true"),
            (
                format!("{{{{ [{}] | length }}}}", "{'a': 1 + 1},".repeat(5_000)),
                "5000",
            ),
            (
                format!(
                    "{{% if 0 %}}{}{{% else %}}x{{% endif %}}",
                    "{% elif 0 %}".repeat(MAX_BRANCHES)
                ),
                "x",
            ),
        ] {
            assert_eq!(Variables::default().render(&template).unwrap(), expected);
        }
    }

    #[test]
    fn the_check_after_an_assignment_changes_neither_output_nor_lines() {
        let template = "{% set n = namespace(all=[]) -%} \n {% set none_yet = 1 if false %}\
            {% set text | upper %}a{% endset %}\
            {% for i in range(1000) %}{% set n.all = n.all + [i] %}{% endfor %}\
            {% raw %}{% set a = 1 %}{% endraw %} {{ text }} {{ n.all | length }}";
        assert_eq!(Variables::default().render(template).unwrap(), "{% set a = 1 %} A 1000");
        let error = Variables::default()
            .render(&format!("{template}\n{{{{ nod }}}}"))
            .unwrap_err();
        assert_eq!(error.line, "{{ nod }}");
    }

    #[test]
    fn a_genesis_may_list_a_hundred_thousand_accounts() {
        let template =
            r#"{% for n in range(100000) %}{"address": "{{ n | hex }}", "balance": "{{ n * 7 }}"},{% endfor %}"#;
        assert_eq!(
            Variables::default().render(template).unwrap().matches('{').count(),
            100_000
        );
    }

    #[test]
    fn a_command_line_has_a_lower_limit() {
        let command = CommandLine::Text("{% for _ in range(300) %}{{ 'x' * 10000 }} {% endfor %}".into());
        let error = Variables::default().render_args(&command).unwrap_err();
        assert!(error.message.contains("output limit of 2 MiB"), "{error}");
    }

    #[test]
    fn a_refusal_is_remembered_only_during_one_validation() {
        let render = |count: u32| {
            Variables::default()
                .with("count", &count.into())
                .render("{{ 'xx' * count }}")
        };
        remember_refusals(|| {
            let error = render(40_000_000).map(drop).unwrap_err();
            assert_eq!(render(1), Err(error));
        });
        assert_eq!(render(1).unwrap(), "xx");
    }
}
