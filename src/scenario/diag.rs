//! Diagnostics for scenario files. Each problem has a stable code, a source span and help text; one report lists them
//! all.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use miette::{Diagnostic, GraphicalReportHandler, GraphicalTheme, LabeledSpan, NamedSource, SourceCode};
use trialnet_model::count;
pub(crate) use trialnet_model::list;

/// A byte range in a scenario file.
pub(crate) type Span = Range<usize>;

/// The most errors, and the most warnings, that are reported for one file. Quoting each takes time.
const MAX_PROBLEMS: usize = 100;

/// All problems in a scenario file, sorted by position.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    file: String,
    source: String,
    problems: Vec<Problem>,
}

/// The name and the text of a file that diagnostics quote.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceFile {
    pub(crate) name: String,
    pub(crate) text: String,
}

/// One problem in a scenario file, or in a file that it includes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The stable code, such as `scenario/unknown-key`, which `trialnet explain` describes.
    pub code: &'static str,
    /// Whether the problem keeps the scenario from running.
    pub severity: Severity,
    /// One sentence that says what is wrong.
    pub message: String,
    /// The byte range that the problem refers to, in the file that has the problem.
    pub span: Range<usize>,
    /// The short text shown under the highlighted source range.
    pub label: String,
    /// Advice that tells the user how to fix the problem, if there is any.
    pub help: Option<String>,
    /// Other byte ranges of the file that help explain the problem, each with its label.
    pub related: Vec<(Range<usize>, String)>,
    /// A valid example of the step or the table that has an error; `None` for a warning, or if there is none.
    pub example: Option<Example>,
    /// The key that an unknown key was probably meant to be.
    pub(crate) meant_key: Option<&'static str>,
    /// The included file that has the problem; `None` for the scenario file.
    pub(crate) file: Option<Arc<SourceFile>>,
}

/// A part of the example that `trialnet explain` shows for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Example {
    /// The name under which `trialnet explain` describes the key.
    pub key: String,
    /// One step or table, as TOML.
    pub text: String,
}

/// Whether a [`Problem`] is an error or a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The scenario is invalid, or certainly contradicts itself.
    Error,
    /// The scenario is risky, or its outcome cannot be determined in advance. It can run.
    Warning,
}

/// Options for rendering [`Diagnostics`] as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenderStyle {
    /// Whether to use color. No information is conveyed by color alone.
    pub color: bool,
    /// Whether to use Unicode box-drawing characters instead of ASCII.
    pub unicode: bool,
    /// The maximum width of messages, in columns. Source lines are not wrapped.
    pub width: usize,
}

impl RenderStyle {
    /// A terminal-independent style for files, pipes and snapshots.
    pub const PLAIN: Self = Self {
        color: false,
        unicode: true,
        width: 100,
    };
}

impl Diagnostics {
    pub(super) fn new(file: &str, source: &str, mut problems: Vec<Problem>) -> Self {
        problems.sort_by_key(|problem| {
            (
                problem.file.clone(),
                problem.span.start,
                problem.code,
                problem.message.clone(),
            )
        });
        problems.dedup();
        drop_excess(&mut problems);
        Self {
            file: file.to_owned(),
            source: source.to_owned(),
            problems,
        }
    }

    /// Returns the problems, sorted by position.
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Gives the problems these examples, in order.
    pub(crate) fn set_examples(&mut self, examples: Vec<Option<Example>>) {
        for (problem, example) in self.problems.iter_mut().zip(examples) {
            problem.example = example;
        }
    }

    /// Returns whether there are no problems.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.problems.is_empty()
    }

    /// Returns the 1-based line and column of a problem. Columns count characters.
    #[must_use]
    pub fn line_column(&self, problem: &Problem) -> (usize, usize) {
        line_column(self.file_of(problem).1, problem.span.start)
    }

    /// Returns the name and the text of the file that has `problem`.
    #[must_use]
    pub fn file_of<'a>(&'a self, problem: &'a Problem) -> (&'a str, &'a str) {
        match &problem.file {
            Some(file) => (&file.name, &file.text),
            None => (&self.file, &self.source),
        }
    }

    /// Renders each problem with its source lines, followed by the summary.
    #[must_use]
    pub fn render(&self, style: RenderStyle) -> String {
        let mut theme = GraphicalTheme::unicode();
        if !style.unicode {
            theme.characters = GraphicalTheme::ascii().characters;
        }
        if !style.color {
            theme.styles = GraphicalTheme::none().styles;
        }
        let handler = GraphicalReportHandler::new_themed(theme)
            .with_width(style.width)
            .with_wrap_lines(false)
            .with_links(false)
            .with_context_lines(1)
            .without_syntax_highlighting();
        let mut text = String::new();
        for problem in &self.problems {
            if self.labels_long_line(problem) {
                text.push_str(&self.render_without_source(problem));
                continue;
            }
            let (name, source) = self.file_of(problem);
            let diagnostic = MietteProblem {
                problem,
                source: &NamedSource::new(name, source.to_owned()),
                width: style.width,
            };
            handler
                .render_report(&mut text, &diagnostic)
                .expect("writing to a string cannot fail");
            if let Some(Example { key, text: example }) = &problem.example {
                let lines = example.replace('\n', "\n    ");
                text.extend(["  example, from `trialnet explain ", key, "`:\n    ", &lines, "\n"]);
            }
            text.push('\n');
        }
        text.push_str(&self.summary());
        text.push('\n');
        text
    }

    /// Returns whether `problem` points into a line that is too long to quote. The renderer, miette, would panic on it.
    fn labels_long_line(&self, problem: &Problem) -> bool {
        const MAX_COLUMN: usize = 10_000;
        let spans = problem.related.iter().map(|(span, _)| span).chain([&problem.span]);
        let mut ends = spans.flat_map(|span| [span.start, span.end]);
        ends.any(|at| line_column(self.file_of(problem).1, at).1 > MAX_COLUMN)
    }

    fn render_without_source(&self, problem: &Problem) -> String {
        let (line, column) = self.line_column(problem);
        let (file, _) = self.file_of(problem);
        let Problem { code, message, .. } = problem;
        let help = match &problem.help {
            Some(help) => format!("  help: {help}\n"),
            None => String::new(),
        };
        format!("{code}\n\n  {file}:{line}:{column}: {message}\n{help}\n")
    }

    /// Returns a one-line summary with the numbers of errors and warnings.
    #[must_use]
    pub fn summary(&self) -> String {
        let (errors, warnings): (Vec<_>, Vec<_>) = self
            .problems
            .iter()
            .partition(|problem| problem.severity == Severity::Error);
        let counts = [(errors.len(), "error"), (warnings.len(), "warning")].into_iter();
        let counts = counts.filter(|(number, _)| *number > 0);
        let counts: Vec<_> = counts.map(|(number, noun)| count_problems(number, noun)).collect();
        let consequence = if errors.is_empty() { "" } else { "; nothing was started" };
        let more = errors
            .first()
            .or(warnings.first())
            .map_or_default(|problem| format!(" Run `trialnet explain {}` for details.", problem.code));
        format!("{}: {}{consequence}.{more}", self.file, counts.join(", "))
    }
}

fn count_problems(number: usize, noun: &str) -> String {
    let bound = if number == MAX_PROBLEMS { "at least " } else { "" };
    format!("{bound}{}", count(number, noun))
}

/// Keeps only the first [`MAX_PROBLEMS`] errors, and as many warnings.
fn drop_excess(problems: &mut Vec<Problem>) {
    let mut errors = 0;
    let mut warnings = 0;
    problems.retain(|problem| {
        let seen = match problem.severity {
            Severity::Error => &mut errors,
            Severity::Warning => &mut warnings,
        };
        *seen += 1;
        *seen <= MAX_PROBLEMS
    });
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(RenderStyle::PLAIN))
    }
}

impl std::error::Error for Diagnostics {}

impl Problem {
    pub(super) fn new(code: &'static str, span: &Span, message: impl Into<String>) -> Self {
        Self {
            code,
            severity: Severity::Error,
            message: message.into(),
            span: span.clone(),
            label: "here".into(),
            help: None,
            related: Vec::new(),
            example: None,
            meant_key: None,
            file: None,
        }
    }

    pub(super) fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Adds a labeled reference to another part of the scenario file that helps explain the problem.
    pub(super) fn add_related(&mut self, span: &Span, label: impl Into<String>) {
        self.related.push((span.clone(), label.into()));
    }
}

/// Returns the 1-based line and column of a byte offset. Columns count characters.
pub(super) fn line_column(source: &str, at: usize) -> (usize, usize) {
    let mut at = at.min(source.len());
    while !source.is_char_boundary(at) {
        at -= 1;
    }
    let before = &source[..at];
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    (
        before.matches('\n').count() + 1,
        before[line_start..].chars().count() + 1,
    )
}

/// Returns help text that names a character in `line` that only looks like a space or a quote, if there is one. Web
/// pages and rich-text editors insert them.
pub(super) fn describe_lookalike(line: &str) -> Option<String> {
    for character in line.chars() {
        let (kind, ascii) = match character {
            '\u{2018}'..='\u{201F}' => ("a typographic quote", "`\"` or `'`"),
            _ if character.is_whitespace() && !character.is_ascii() => ("a special space", "an ordinary space"),
            _ => continue,
        };
        return Some(format!(
            "this line has {kind} (U+{:04X}); replace it with {ascii}",
            u32::from(character)
        ));
    }
    None
}

/// Returns help text that suggests the closest known word, if there is one, and lists the known words.
pub fn did_you_mean<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.into_iter().collect();
    let list = if known.is_empty() {
        "there are no valid values here".to_owned()
    } else {
        format!("known: {}", list(&known, 40))
    };
    match nearest(word, &known) {
        Some(near) => format!("did you mean `{near}`? ({list})"),
        None => list,
    }
}

/// Returns the known word most similar to `word`, if it is close enough to suggest.
pub(super) fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // No known word is that long, and comparing would take minutes.
    if word.len() > 200 {
        return None;
    }
    let lower = word.to_lowercase().replace('_', "-");
    known
        .iter()
        .map(|candidate| {
            let other = candidate.to_lowercase().replace('_', "-");
            (
                *candidate,
                strsim::damerau_levenshtein(&lower, &other),
                strsim::jaro_winkler(&lower, &other),
            )
        })
        .filter(|(_, edits, similarity)| *edits <= 1 || *similarity > 0.84)
        .min_by(|a, b| a.1.cmp(&b.1).then(b.2.total_cmp(&a.2)))
        .map(|(candidate, _, _)| candidate)
}

/// Wraps text to `width` columns at spaces. Never breaks inside backticks, so that users can copy commands and keys.
fn wrap(text: &str, width: usize) -> String {
    let mut wrapped = String::new();
    let mut column = 0;
    let mut quoted = false;
    let words = text.split_inclusive(|letter: char| {
        quoted ^= letter == '`';
        letter == ' ' && !quoted
    });
    for word in words {
        let length = word.trim_end().chars().count();
        if column > 0 && column + length > width {
            wrapped.truncate(wrapped.trim_end().len());
            wrapped.push('\n');
            column = 0;
        }
        wrapped.push_str(word);
        column += word.chars().count();
    }
    wrapped
}

/// Adapts a [`Problem`] to miette's `Diagnostic` trait.
#[derive(Debug)]
struct MietteProblem<'a> {
    problem: &'a Problem,
    source: &'a NamedSource<String>,
    width: usize,
}

impl fmt::Display for MietteProblem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&wrap(&self.problem.message, self.width.saturating_sub(4)))
    }
}

impl std::error::Error for MietteProblem<'_> {}

impl Diagnostic for MietteProblem<'_> {
    fn code<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        Some(Box::new(self.problem.code))
    }

    fn severity(&self) -> Option<miette::Severity> {
        Some(match self.problem.severity {
            Severity::Error => miette::Severity::Error,
            Severity::Warning => miette::Severity::Warning,
        })
    }

    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        let help = self.problem.help.as_ref()?;
        Some(Box::new(wrap(help, self.width.saturating_sub(8))))
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        Some(self.source)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        let first = LabeledSpan::new_primary_with_span(Some(self.problem.label.clone()), self.problem.span.clone());
        let related = self.problem.related.iter();
        let others = related.map(|(span, label)| LabeledSpan::new_with_span(Some(label.clone()), span.clone()));
        Some(Box::new(std::iter::once(first).chain(others)))
    }
}

/// Adds the problems of the matrix run named `run` to `merged`, which pairs each problem with the runs that have it.
/// Problems of different runs with the same code and span count as one, even if their messages differ.
pub(crate) fn merge_problems(merged: &mut Vec<(Problem, Vec<String>)>, run: &String, mut problems: Vec<Problem>) {
    // The search below is quadratic. A template has the same problem for each node.
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert((problem.code, problem.span.start, problem.message.clone())));
    drop_excess(&mut problems);
    for problem in problems {
        let same = merged.iter_mut().find(|(old, runs)| {
            runs.last() != Some(run)
                && old.code == problem.code
                && old.severity == problem.severity
                && old.span == problem.span
        });
        match same {
            Some((_, runs)) => runs.push(run.clone()),
            None => merged.push((problem, vec![run.clone()])),
        }
    }
}

/// Returns the problems in `merged`. If only some of the `count` runs or networks have a problem, its message names
/// them.
pub(crate) fn label_problems(merged: Vec<(Problem, Vec<String>)>, count: usize) -> impl Iterator<Item = Problem> {
    merged.into_iter().map(move |(mut problem, names)| {
        if names.len() < count {
            problem.message = format!("{} (in {})", problem.message, list(&names, 3));
        }
        problem
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_characters() {
        assert_eq!(line_column("a\nbé = 1", 5), (2, 3));
        assert_eq!(line_column("", 0), (1, 1));
        assert_eq!(line_column("a\n", 99), (2, 1));
    }

    #[test]
    fn lines_wrap_at_spaces_outside_backticks() {
        assert_eq!(wrap("one two three", 8), "one two\nthree");
        assert_eq!(wrap("write `a = 1` now", 8), "write\n`a = 1`\nnow");
        assert_eq!(wrap("averylongword x", 4), "averylongword\nx");
        assert_eq!(wrap("", 4), "");
    }

    #[test]
    fn only_similar_words_are_suggested() {
        assert_eq!(nearest("halth", &["halt", "height"]), Some("halt"));
        assert_eq!(nearest("max-lag", &["max_lag", "max_stall"]), Some("max_lag"));
        assert_eq!(nearest("zebra", &["halt", "height"]), None);
    }

    #[test]
    fn a_report_shows_code_location_source_and_help() {
        let source = "format = 2\nnam = \"x\"\n";
        let problem = Problem::new("scenario/unknown-key", &(11..14), "unknown key `nam`").help("did you mean `name`?");
        let text = Diagnostics::new("a.toml", source, vec![problem]).render(RenderStyle::PLAIN);
        for part in [
            "scenario/unknown-key",
            "a.toml:2:1",
            "nam = \"x\"",
            "did you mean `name`?",
            "1 error",
        ] {
            assert!(text.contains(part), "no {part} in\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "a plain report contains color codes");
    }
}
