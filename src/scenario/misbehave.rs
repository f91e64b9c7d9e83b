//! Validates devnode misbehaviors for a plan.

use trialnet_model::misbehave::{ALL, Misbehaviour, Spec};

use super::diag::did_you_mean;

/// Returns whether the misbehavior makes a node Byzantine, so that its voting power cannot be relied on. `nodes` are
/// the names of the network's nodes.
///
/// # Errors
/// A message and help text if the misbehavior is unknown or invalid.
pub(super) fn is_byzantine<'a>(
    behavior: &str,
    nodes: impl Iterator<Item = &'a str> + Clone,
) -> Result<bool, (String, String)> {
    let keyword = behavior.split(['=', ':', '@']).next().unwrap_or_default();
    if Misbehaviour::find(keyword).is_none() {
        let help = did_you_mean(keyword, ALL.iter().map(|known| known.name()));
        return Err((format!("unknown devnode misbehavior \"{keyword}\""), help));
    }
    let spec: Spec = behavior
        .parse()
        .map_err(|error: trialnet_model::misbehave::SpecError| (error.problem, error.help))?;
    match spec.peers.iter().find(|peer| !nodes.clone().any(|node| node == *peer)) {
        Some(peer) => Err((format!("the network has no node \"{peer}\""), did_you_mean(peer, nodes))),
        None => Ok(spec.kind.byzantine()),
    }
}

/// Whether the misbehavior takes effect only when a process starts.
pub(super) fn applies_at_start(behavior: &str) -> bool {
    let keyword = behavior.split(['=', ':', '@']).next().unwrap_or_default();
    Misbehaviour::find(keyword).is_some_and(Misbehaviour::is_startup_only)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_values_peers_and_heights_are_validated() {
        let byzantine = |behavior: &str| is_byzantine(behavior, ["validator-0", "full-0"].into_iter());
        assert_eq!(byzantine("wrong-hash@12"), Ok(false));
        assert_eq!(byzantine("height-regression=3@20"), Ok(false));
        assert_eq!(byzantine("silent"), Ok(true));
        assert_eq!(byzantine("withhold-votes:validator-0+full-0"), Ok(true));
        for bad in [
            "wrong-hash@0",
            "wrong-hash@x",
            "silent=1",
            "height-regression=0",
            "slow-start=3",
            "withhold-votes:validator-1",
            "lie",
            "",
        ] {
            assert!(byzantine(bad).is_err(), "{bad}");
        }
    }
}
