//! The `cut_link` fault.

use super::prelude::*;
use super::service_links::{cut_off, find_client};
use crate::validate::steps::fault::select_between;

tables! {
    /// Cuts the links between two sets of nodes, in both directions. All other links stay up.
    CutLink "`cut_link`" = "between" {
        /// Two lists of nodes. Only the links between the two lists are cut. A node can be in only one list.
        /// Alternatively, one service, and networks that it `connects`.
        between: Vec<At<Selectors>> = required,
    }
}

inventory::submit!(FaultType {
    // `between` is declared above, because the shared key of that name is optional.
    shared_keys: &["for", "every", "times", "on_restart"],
    examples: &[r#"between = [["validator-0"], ["validator-1"]], for = "5s""#],
    ..FaultType::new::<CutLink>()
});

impl FaultTable for CutLink {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let between = self.between.as_ref()?;
        if let [first, second] = &between[..] {
            for (one, other) in [(first, second), (second, first)] {
                if let Some(service) = find_client(step, one)
                    && !other.is_empty()
                {
                    return cut_off(service, Some(other), out);
                }
            }
        }
        let links = select_between(step, between, out)?;
        // Faults that only degrade links accept overlapping lists, so `select_between` does too.
        if let LinkSet::Between(sets) = &links {
            let twice: Nodes = step
                .net
                .plan
                .node_indices(sets[0].iter().filter(|node| sets[1].contains(node)));
            if !twice.is_empty() {
                let message = format!("nodes in both lists of `between`: {}", step.net.list(&twice));
                let help = "put each node in at most one list; to cut all links of a node, use `isolate`";
                let problem = out.report(code::PARTITION, &between[1].at, message, "listed again here", help);
                problem.add_related(&between[0].at, "first listed here");
                return None;
            }
        }
        Some(Lowered::new(
            Disruption::Link(links, Impairment::Cut),
            "cut the links between {links}",
        ))
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::Plan;
    use trialnet_model::codes::scenario as code;
    use trialnet_model::quorum::effects;

    use crate::Diagnostics;

    /// Loads a `cut_link` step with these keys on a network of `count` validators.
    fn load(count: usize, keys: &str) -> Result<Plan, Diagnostics> {
        let text = format!(
            "format = 2\nname = \"cut\"\n[network]\nchain = \"devnode\"\n\
             groups.validator = {{ role = \"validator\", count = {count} }}\n[[steps]]\ncut_link = {{ {keys} }}"
        );
        crate::validate::tests::load(&text)
    }

    #[track_caller]
    fn assert_rejected(count: usize, keys: &str, code: &str, message: &str) {
        let diagnostics = load(count, keys).expect_err("the step is invalid");
        let [problem] = diagnostics.problems() else {
            panic!("expected one problem: {diagnostics}");
        };
        assert_eq!((problem.code, problem.message.as_str()), (code, message));
    }

    #[test]
    fn cuts_only_the_links_between_the_sets() {
        let keys = r#"between = [["validator-0"], ["validator-1", "validator-2"]], for = "5s""#;
        let plan = load(4, keys).unwrap();
        let (_, fault) = plan.faults().next().unwrap();
        let cut = effects::cut_links(&plan, fault, fault.targets.nodes());
        let cut: std::collections::BTreeSet<_> = cut.into_iter().map(|(a, b)| (a.min(b), a.max(b))).collect();
        assert_eq!(cut.into_iter().collect::<Vec<_>>(), [(0, 1), (0, 2)]);
        assert!(plan.affected_nodes(fault).is_empty());
    }

    #[test]
    fn requires_two_sets() {
        assert_rejected(
            4,
            r#"for = "5s""#,
            code::MISSING_KEY,
            "missing key `between` in `cut_link`",
        );
        let message = "expected two lists of nodes in `between`, found 1";
        assert_rejected(4, r#"between = [["validator-0"]]"#, code::WRONG_TYPE, message);
    }

    #[test]
    fn rejects_an_empty_set() {
        let message = "an empty list in `between` selects no nodes";
        assert_rejected(4, r#"between = [["validator-0"], []]"#, code::EMPTY_SELECTION, message);
    }

    #[test]
    fn rejects_overlapping_sets() {
        let message = "nodes in both lists of `between`: validator-0";
        assert_rejected(4, r#"between = [["validator-0"], ["all"]]"#, code::PARTITION, message);
    }

    #[test]
    fn rejects_sets_without_a_link() {
        // With more than 20 validators, each is a peer only of those 1, 2, 4, 8… positions away.
        let keys = r#"between = [["validator-0"], ["validator-3"]]"#;
        assert_rejected(24, keys, code::EMPTY_SELECTION, "there are no links to cut");
    }
}
