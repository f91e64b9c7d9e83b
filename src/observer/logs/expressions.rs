//! Searches a log for regular expressions, which unlike texts need a whole line. So does any pattern in a log with
//! masked secrets.

use regex::bytes::{Regex, RegexBuilder};
use trialnet_secrets::{Secrets, reference, referenced_variables};

use super::{MAX_MATCHES, OVERLAP, excerpt, strip_escapes};

/// The length in bytes above which a line is searched in pieces, so that a match may be missed.
pub(super) const MAX_LINE: usize = 4 * 1024 * 1024;

struct Expression {
    /// The pattern's name in records.
    name: String,
    regex: Regex,
    /// Whether a match in the current line has been reported.
    has_matched: bool,
    /// The excerpts of the matching lines that have not been taken yet.
    excerpts: Vec<String>,
}

/// The progress of the search in one log.
#[derive(Default)]
pub(super) struct ExpressionSearch {
    expressions: Vec<Expression>,
    secrets: Secrets,
    /// The unfinished last line.
    line: Vec<u8>,
    /// Whether the start of `line` has been dropped.
    is_cut: bool,
    /// Whether a match may be longer than the overlap of two pieces, unlike that of a text.
    has_regex: bool,
    /// Whether a line was too long to rule out a match.
    pub(super) has_gap: bool,
    /// The number of lines that have matched, for all expressions together.
    pub(super) count: u64,
}

impl ExpressionSearch {
    pub(super) fn new(secrets: Secrets) -> Self {
        Self {
            secrets,
            ..Self::default()
        }
    }

    /// Adds a search for a text. A reference to a secret in it matches each spelling of the value.
    pub(super) fn add_text(&mut self, name: String, text: &str) {
        let mut literal = regex::escape(text);
        for variable in referenced_variables(text) {
            let spellings: Vec<String> = self.secrets.spellings_of(variable).map(regex::escape).collect();
            if !spellings.is_empty() {
                let any = format!("(?:{})", spellings.join("|"));
                literal = literal.replace(&regex::escape(&reference(variable)), &any);
            }
        }
        let regex = RegexBuilder::new(&literal).size_limit(usize::MAX).build();
        self.push(name, regex.expect("an escaped text is a valid expression"));
    }

    pub(super) fn add(&mut self, name: String, regex: Regex) {
        self.has_regex = true;
        self.push(name, regex);
    }

    fn push(&mut self, name: String, regex: Regex) {
        self.expressions.push(Expression {
            name,
            regex,
            has_matched: false,
            excerpts: Vec::new(),
        });
    }

    /// Searches the lines that the next bytes of the log finish.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        if self.expressions.is_empty() {
            return;
        }
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                self.finish_line();
            } else if self.line.len() > MAX_LINE {
                self.search_line(false);
                self.line.drain(..self.line.len() - OVERLAP);
                self.is_cut = true;
                self.has_gap |= self.has_regex;
            }
        }
    }

    /// Searches the current line, and begins the next.
    pub(super) fn finish_line(&mut self) {
        self.search_line(true);
        self.line.clear();
        self.line.shrink_to(OVERLAP);
        self.is_cut = false;
        for expression in &mut self.expressions {
            expression.has_matched = false;
        }
    }

    /// Searches the current line. Unless it is finished, only a match that no further text can undo counts.
    pub(super) fn search_line(&mut self, is_finished: bool) {
        let text = strip_escapes(&self.line);
        let line = text.trim_suffix(b"\n");
        let line = line.trim_suffix(b"\r");
        // `^` must not match where the line was cut.
        let start = usize::from(self.is_cut);
        if text.is_empty() || line.len() < start {
            return;
        }
        let unmasked = self.secrets.unmask(line);
        let mut lines_as_written = vec![&*unmasked];
        // A secret may have several lines, each of which has its own start and end.
        if !self.secrets.is_empty() && unmasked.contains(&b'\n') {
            lines_as_written.extend(unmasked.split(|byte| *byte == b'\n'));
        }
        for line_as_written in lines_as_written {
            let start = start.min(line_as_written.len());
            for expression in &mut self.expressions {
                if !expression.has_matched
                    && let Some(found) = expression.regex.find_at(line_as_written, start)
                    && (is_finished || matches_every_continuation(&expression.regex, line_as_written, start))
                {
                    expression.has_matched = true;
                    self.count += 1;
                    if expression.excerpts.len() >= MAX_MATCHES {
                        continue;
                    }
                    // The excerpt must not end inside a secret.
                    let masked = self.secrets.mask(&unmasked);
                    expression
                        .excerpts
                        .push(excerpt(&masked, found.end().min(masked.len())));
                }
            }
        }
    }

    /// Removes the matches so far, and returns the pattern's name and the excerpt of each.
    pub(super) fn take_matches(&mut self) -> impl Iterator<Item = (String, String)> {
        self.expressions
            .iter_mut()
            .flat_map(|Expression { name, excerpts, .. }| excerpts.drain(..).map(|excerpt| (name.clone(), excerpt)))
    }
}

/// Returns whether `line` has a match whichever character follows. `$` and `\b` look ahead by one character, and only
/// tell word characters from others.
fn matches_every_continuation(regex: &Regex, line: &[u8], start: usize) -> bool {
    [b"x", b" "].into_iter().all(|next| {
        let end = regex.shortest_match_at(&[line, next].concat(), start);
        end.is_some_and(|end| end <= line.len())
    })
}
