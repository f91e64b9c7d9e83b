//! Reads the files to which a plan refers with a [`TemplateText`].

use std::io;
use std::path::Path;

use trialnet_model::definition::template_text::TemplateText;
use trialnet_secrets as secrets;

use crate::text;

/// Returns a reference to the file at the absolute `path`, from which `text` has been read. The credentials in it
/// become secrets of this process.
#[must_use]
pub fn refer_to(path: &Path, text: &str) -> TemplateText {
    secrets::add_file(path, text.as_bytes());
    TemplateText::of_file(path, text, secrets::is_private_file(path))
}

/// Returns the text of `template`.
///
/// # Errors
/// If the plan has been parsed, and the file cannot be read or has changed.
pub fn read(template: &TemplateText) -> io::Result<&str> {
    let file = match template {
        TemplateText::Inline(text) => return Ok(text),
        TemplateText::File(file) => file,
    };
    if let Some(text) = file.text() {
        return Ok(text);
    }
    let path = file.path();
    let text = text::read(Path::new(path), text::MAX_TEMPLATE)
        .map_err(|error| io::Error::other(format!("cannot read {path}: {error}")))?;
    file.set_text(text)
        .ok_or_else(|| io::Error::other(format!("{path} has changed since the scenario was loaded")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parsed_reference_reads_its_file_unless_that_has_changed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "my key\r\n").unwrap();
        let template = refer_to(file.path(), "my key\n");
        let stored = serde_json::to_string(&template).unwrap();
        assert!(!format!("{stored} {template:?}").contains("my key"), "{stored}");

        let parsed: TemplateText = serde_json::from_str(&stored).unwrap();
        assert_eq!(read(&parsed).unwrap(), "my key\n");
        assert!(parsed.is_private());

        std::fs::write(&file, "another key").unwrap();
        let error = read(&serde_json::from_str(&stored).unwrap()).unwrap_err();
        assert!(error.to_string().contains("has changed"), "{error}");
    }

    #[test]
    fn a_stored_text_equals_the_file_that_has_it() {
        let stored: TemplateText = serde_json::from_str("\"{{ a }}\"").unwrap();
        assert_eq!(stored, refer_to(Path::new("/a"), "{{ a }}"));
        assert_ne!(stored, refer_to(Path::new("/a"), "{{ b }}"));
    }
}
