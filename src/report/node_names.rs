//! Formats a list of nodes briefly.

use indexmap::IndexMap;
use itertools::Itertools as _;
use trialnet_model::count;

use crate::text::ellipsize;

/// Approximate maximum width of a node list, in characters.
pub(crate) const NAMES_WIDTH: usize = 60;

/// Formats node names with index ranges: `validator-0..3,7, full-0`. A long list is truncated and prefixed with its
/// count.
///
/// Prefixes appear in the order of their first node, and indices ascend. Ranges are inclusive.
#[must_use]
pub fn format_node_names<N: AsRef<str>>(nodes: &[N]) -> String {
    let mut groups: IndexMap<&str, Vec<u64>> = IndexMap::new();
    for node in nodes {
        let (prefix, index) = split_name(node.as_ref());
        groups.entry(prefix).or_default().extend(index);
    }
    let all = groups
        .into_iter()
        .map(|(prefix, indices)| format_group(prefix, indices))
        .join(", ");
    if all.chars().count() <= NAMES_WIDTH {
        return all;
    }
    format!("{} ({})", count(nodes.len(), "node"), ellipsize(&all, NAMES_WIDTH - 12))
}

/// Splits `validator-3` into `validator` and 3. Other names are returned whole, without an index.
fn split_name(name: &str) -> (&str, Option<u64>) {
    if let Some((prefix, digits)) = name.rsplit_once('-')
        && let Ok(index) = digits.parse::<u64>()
        // Otherwise `node-007` would be indistinguishable from `node-7`.
        && index.to_string() == digits
    {
        return (prefix, Some(index));
    }
    (name, None)
}

/// Formats the nodes that share a prefix. Three or more consecutive indices become a range.
fn format_group(prefix: &str, mut indices: Vec<u64>) -> String {
    if indices.is_empty() {
        return prefix.to_owned();
    }
    indices.sort_unstable();
    indices.dedup();
    let mut ranges = indices.chunk_by(|a, b| b - a == 1).map(|range| match range {
        [first, _, .., last] => format!("{first}..{last}"),
        few => few.iter().join(","),
    });
    format!("{prefix}-{}", ranges.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(prefix: &str, indices: impl IntoIterator<Item = u32>) -> Vec<String> {
        indices.into_iter().map(|index| format!("{prefix}-{index}")).collect()
    }

    #[test]
    fn node_names_collapse_into_ranges() {
        assert_eq!(format_node_names(&nodes("validator", 0..4)), "validator-0..3");
        assert_eq!(format_node_names(&nodes("validator", [3, 0, 1])), "validator-0,1,3");
        assert_eq!(
            format_node_names(&["validator-0", "full-0", "validator-1", "validator-2"]),
            "validator-0..2, full-0"
        );
        assert_eq!(format_node_names(&["validator-0"]), "validator-0");
        assert_eq!(format_node_names::<&str>(&[]), "");
        assert_eq!(
            format_node_names(&["alone", "node-007", "node-7"]),
            "alone, node-007, node-7"
        );
        let mut many = nodes("validator", 0..10);
        many.extend(nodes("full", 0..90));
        assert_eq!(format_node_names(&many), "validator-0..9, full-0..89");
        let odd = format_node_names(&nodes("validator", (0..100).step_by(2)));
        assert!(
            odd.starts_with("50 nodes (validator-0,2,4,") && odd.ends_with("…)"),
            "{odd}"
        );
        assert!(odd.chars().count() <= NAMES_WIDTH + 2, "{odd}");
    }
}
