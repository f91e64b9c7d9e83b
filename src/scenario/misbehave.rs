//! The misbehaviours of a devnode, as far as a plan has to know them.

use trialnet_model::misbehave::{ALL, Misbehaviour, Spec};

use super::diag::did_you_mean;

/// Whether the power of a node that does this cannot be counted on. `nodes` are the names of the network's.
///
/// # Errors
/// Why there is no such misbehaviour, and the way out.
pub(super) fn byzantine<'a>(how: &str, nodes: impl Iterator<Item = &'a str> + Clone) -> Result<bool, (String, String)> {
    let word = how.split(['=', ':', '@']).next().unwrap_or_default();
    if Misbehaviour::find(word).is_none() {
        let help = did_you_mean(word, ALL.iter().map(|known| known.name()));
        return Err((format!("a devnode cannot be told \"{word}\""), help));
    }
    let spec: Spec = how
        .parse()
        .map_err(|error: trialnet_model::misbehave::SpecError| (error.problem, error.help))?;
    match spec.peers.iter().find(|peer| !nodes.clone().any(|node| node == *peer)) {
        Some(peer) => Err((format!("the network has no node \"{peer}\""), did_you_mean(peer, nodes))),
        None => Ok(spec.what.byzantine()),
    }
}

/// Whether it counts only when a process starts.
pub(super) fn at_start(how: &str) -> bool {
    let word = how.split(['=', ':', '@']).next().unwrap_or_default();
    Misbehaviour::find(word).is_some_and(Misbehaviour::at_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_values_peers_and_heights() {
        let byzantine = |how: &str| byzantine(how, ["validator-0", "full-0"].into_iter());
        assert_eq!(byzantine("wrong-hash@12"), Ok(false));
        assert_eq!(byzantine("go-back=3@20"), Ok(false));
        assert_eq!(byzantine("silent"), Ok(true));
        assert_eq!(byzantine("withhold-votes:validator-0+full-0"), Ok(true));
        for bad in [
            "wrong-hash@0",
            "wrong-hash@x",
            "silent=1",
            "go-back=0",
            "slow-start=3",
            "withhold-votes:validator-1",
            "lie",
            "",
        ] {
            assert!(byzantine(bad).is_err(), "{bad}");
        }
    }
}
