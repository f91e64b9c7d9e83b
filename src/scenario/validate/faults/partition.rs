//! The `partition` fault.

use trialnet_model::quorum::effects;

use super::prelude::*;
use crate::validate::steps::fault::select_link_ends;

tables! {
    /// Partitions the network by cutting the links between sides.
    Partition "`partition`" = "sides" {
        /// The sides, each a list of nodes. A node can be on only one side. A twin that is not listed is on the
        /// side of its validator.
        sides: Vec<At<Selectors>> = required,
        /// Where to put nodes that are not listed. If omitted, `sides` must list every node.
        others: Others,
        /// Whether traffic is dropped in both directions or in one. Default: "both".
        direction: Direction,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["for", "every", "times", "on_restart"],
    examples: &[
        r#"sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]], for = "5s""#,
        r#"sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]], direction = "one-way", for = "5s""#
    ],
    sets_key: "sides",
    ..FaultType::new::<Partition>()
});

impl FaultTable for Partition {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let given = self.sides.as_ref()?;
        let sides = resolve_sides(step, given, self.others.value(), out)?;
        let one_way = self.direction.as_ref().filter(|given| given.value == Direction::OneWay);
        if one_way.is_some() && sides.len() != 2 {
            let message = format!("a one-way partition requires exactly two sides, found {}", sides.len());
            let help = "list two sides that cover all nodes, for example with `others = \"with-first\"`";
            return out.reject(code::PARTITION, &given.at, message, "expected two sides", help);
        }
        let links = LinkSet::Between(sides.iter().map(|side| step.net.names(side)).collect());
        if step.net.chain.is_some() && effects::linked_nodes(&step.net.plan, &links).is_empty() {
            let message = "this partition does not cut any links";
            let help = "put nodes that are peers on different sides";
            return out.reject(code::PARTITION, step.span(), message, "no effect", help);
        }
        Some(Lowered {
            selected_by: one_way.map(|direction| direction.with(())),
            ..lower(links, one_way.is_some())
        })
    }
}

/// Returns a fault that cuts `links`: in both directions or, with `one_way`, from the first side to the second.
pub(crate) fn lower(links: LinkSet, one_way: bool) -> Lowered {
    if one_way {
        let description = "partition {links}, one-way from the first side to the second";
        Lowered::new(Disruption::Link(links, Impairment::OneWayCut), description)
    } else {
        Lowered::new(Disruption::Link(links, Impairment::Cut), "partition {links}")
    }
}

/// Resolves the sides of a partition to nodes. The sides must be disjoint and cover every node.
fn resolve_sides(
    step: &FaultStep<'_>,
    given: &At<Vec<At<Selectors>>>,
    others: Option<Others>,
    out: &mut Reporter<'_>,
) -> Option<Vec<Nodes>> {
    let sides: Vec<Option<Nodes>> = given.iter().map(|side| select_link_ends(step, side, out)).collect();
    let mut sides: Vec<Nodes> = sides.into_iter().collect::<Option<_>>()?;
    if sides.is_empty() {
        let message = "a partition requires at least one side";
        let help = "write `sides = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]]`";
        return out.reject(code::PARTITION, &given.at, message, "no sides", help);
    }
    let mut disjoint = true;
    for (earlier, later) in (0..sides.len()).flat_map(|later| (0..later).map(move |earlier| (earlier, later))) {
        let twice = &sides[earlier] & &sides[later];
        if !twice.is_empty() {
            disjoint = false;
            let message = format!("nodes on more than one side: {}", step.net.list(&twice));
            let help = "put each node on exactly one side";
            let problem = out.report(code::PARTITION, &given[later].at, message, "listed again here", help);
            problem.add_related(&given[earlier].at, "first listed here");
        }
    }
    let listed: Nodes = sides.iter().flatten().copied().collect();
    let rest = &step.net.all_nodes() - &listed;
    match others {
        _ if rest.is_empty() => {}
        Some(Others::Alone) => sides.extend(rest.into_iter().map(|node| Nodes::from([node]))),
        Some(Others::WithFirst) => sides[0].extend(rest),
        None if step.ctx.has_parse_error => return None,
        None => {
            let message = format!("nodes not on any side: {}", step.net.list(&rest));
            let help = "add them to a side, or set `others = \"alone\"` (each on its own side) or `others = \
                        \"with-first\"`";
            return out.reject(code::PARTITION, &given.at, message, "does not cover every node", help);
        }
    }
    for (signer, validator) in step
        .net
        .plan
        .double_signers()
        .filter(|(signer, _)| !listed.contains(signer))
    {
        sides.iter_mut().find(|side| side.contains(&validator))?.insert(signer);
    }
    disjoint.then_some(sides)
}

keywords! {
    /// Where a partition puts the nodes that are not listed.
    pub(crate) enum Others {
        /// Puts each node that `sides` does not list on a side of its own.
        Alone = "alone",
        /// Adds the unlisted nodes to the first side.
        WithFirst = "with-first",
    }

    /// The direction in which a partition drops traffic.
    pub(crate) enum Direction {
        /// Drops traffic in both directions.
        Both = "both",
        /// Drops packets from the first side to the second only. Requires exactly two sides and a backend with
        /// packet-level faults.
        OneWay = "one-way",
    }
}
