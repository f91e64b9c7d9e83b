//! Annotations for GitHub Actions, which shows them on the run's page and in the files of a pull request.
//!
//! The format is that of the workflow commands `error` and `warning`.

use std::fmt;

use trialnet_host::env;
use trialnet_model::sync::lock;

use super::{PrintedError, Ui, printable};

/// A message about a line of a file.
#[derive(Debug)]
pub struct Annotation {
    /// Whether the message is an error, as opposed to a warning.
    pub is_error: bool,
    /// The path of the file, relative to the repository's root.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The heading.
    pub title: String,
    /// The text below the heading.
    pub message: String,
}

impl Ui {
    /// Prints an annotation to stderr if trialnet runs in GitHub Actions.
    pub fn annotate(&self, annotation: &Annotation) {
        if annotation.is_error {
            lock(&self.history.errors).push(PrintedError {
                code: Some(annotation.title.clone()),
                file: Some(annotation.file.clone()),
                line: Some(annotation.line),
                message: annotation.message.clone(),
            });
        }
        if env::var(env::GITHUB_ACTIONS).is_some() {
            self.write(&self.err, &annotation.to_string());
        }
    }
}

impl fmt::Display for Annotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without these escapes, a node's output could add a command.
        let escape = |text: &str| printable(text).replace('%', "%25").replace('\n', "%0A");
        let property = |text: &str| escape(text).replace(':', "%3A").replace(',', "%2C");
        let level = if self.is_error { "error" } else { "warning" };
        let (file, line, title) = (property(&self.file), self.line, property(&self.title));
        write!(
            f,
            "::{level} file={file},line={line},title={title}::{}",
            escape(&self.message)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_the_command() {
        let annotation = Annotation {
            is_error: true,
            file: "a,b.toml".to_owned(),
            line: 7,
            title: "a: failed".to_owned(),
            message: "100%\n::notice::x".to_owned(),
        };
        assert_eq!(
            annotation.to_string(),
            "::error file=a%2Cb.toml,line=7,title=a%3A failed::100%25%0A: :notice::x"
        );
    }
}
