//! The rules for the names that users choose.

/// The maximum length of a scenario's name.
pub(crate) const MAX_SCENARIO_NAME: usize = 40;

/// Returns the closest valid name, or an empty string if there is none.
pub(crate) fn suggest_name(name: &str, longest: usize) -> String {
    let mut tidy = String::new();
    for letter in name.chars() {
        let letter = letter.to_ascii_lowercase();
        if letter.is_ascii_lowercase() || (letter.is_ascii_digit() && !tidy.is_empty()) {
            tidy.push(letter);
        } else if !tidy.is_empty() && !tidy.ends_with('-') {
            tidy.push('-');
        }
    }
    tidy.truncate(longest);
    tidy.trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_valid_names() {
        assert_eq!(suggest_name("Kill One!", 40), "kill-one");
        assert_eq!(suggest_name("--", 40), "");
        assert_eq!(suggest_name("a_b", 2), "a");
        assert_eq!(suggest_name("3 ä 2", 40), "");
    }
}
