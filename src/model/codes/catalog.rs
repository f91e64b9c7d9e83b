//! Collects the codes of all modules.

use super::{Code, findings, infra, run_directory, scenario};

/// The code lists of all modules.
const LISTS: &[&[Code]] = &[
    scenario::CODES,
    findings::CODES,
    infra::CODES,
    crate::fault::misbehave::CODES,
    run_directory::CODES,
];

/// Returns all codes, grouped by module.
pub fn all() -> impl Iterator<Item = &'static Code> {
    LISTS.iter().copied().flatten()
}

/// Returns the catalog entry of a code such as `safety/fork`; `None` if the code is unknown.
#[must_use]
pub fn find(code: &str) -> Option<&'static Code> {
    all().find(|(known, _)| *known == code)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn codes_are_unique_and_have_titles() {
        let mut codes = BTreeSet::new();
        for (code, title) in all() {
            assert!(codes.insert(code), "{code} is defined twice");
            assert!(code.contains('/'), "{code} has no category prefix");
            assert!(
                title.len() > 8 && title.len() <= 100,
                "{code}: title of {} characters",
                title.len()
            );
        }
    }

    #[test]
    fn codes_are_found() {
        assert!(find("scenario/unknown-key").is_some());
        assert!(find("scenario/no-such").is_none());
    }
}
