//! Text colors. Color never carries meaning alone; the text must convey it too.

use owo_colors::OwoColorize;

/// Styles a failure (red).
#[must_use]
pub fn bad(text: &str) -> String {
    text.red().bold().to_string()
}

/// Styles a success (green).
#[must_use]
pub fn good(text: &str) -> String {
    text.green().bold().to_string()
}

/// Styles a warning (yellow): an active fault, missing evidence or an infrastructure error.
#[must_use]
pub fn warn(text: &str) -> String {
    text.yellow().bold().to_string()
}

/// Makes text bold, as for a heading.
#[must_use]
pub fn bold(text: &str) -> String {
    text.bold().to_string()
}

/// Dims text, as for secondary details.
#[must_use]
pub fn dim(text: &str) -> String {
    text.dimmed().to_string()
}
