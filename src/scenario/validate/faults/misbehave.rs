//! The `misbehave` fault.

use trialnet_model::fault::misbehave::{ALL, Misbehaviour, Spec, SpecError, name_in};

use super::prelude::*;
use crate::diag::did_you_mean;

tables! {
    /// Makes nodes of the built-in `devnode` chain behave incorrectly, in the way that the `behavior` key selects.
    Misbehave "`misbehave`" = "behavior" {
        /// The misbehavior's keyword, such as "silent". Some keywords take `=VALUE` or `:PEER+PEER`. Append `@HEIGHT`
        /// to start at a height. `trialnet explain` lists the keywords.
        behavior: String = required,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for"],
    examples: &[r#"behavior = "silent", nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<Misbehave>()
});

impl FaultTable for Misbehave {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if step.net.chain.is_some_and(|chain| !chain.info().can_misbehave) {
            let message = "`misbehave` is only supported on devnodes";
            let help = "use `chain = \"devnode\"`, or an external fault such as `isolate`";
            return out.reject_on_chain(step.span(), message, help);
        }
        let behavior = self.behavior.as_ref()?;
        if Misbehaviour::find(name_in(behavior)).is_some_and(Misbehaviour::is_startup_only) {
            let message = "this behavior cannot be enabled on a running devnode";
            let help = format!("set it in the configuration: `config = {{ misbehave = \"{behavior}\" }}`");
            return out.reject(code::MISBEHAVE, &behavior.at, message, "only applies at startup", help);
        }
        match is_byzantine(
            behavior,
            step.net.plan.network.nodes.iter().map(|node| node.name.as_str()),
        ) {
            Ok(byzantine) => {
                let description = format!("misbehave {behavior} on {{targets}}");
                let behavior = behavior.value.clone();
                Some(Lowered::new(Disruption::Misbehave { behavior, byzantine }, description))
            }
            Err((message, help)) => out.reject(code::MISBEHAVE, &behavior.at, message, "unknown behavior", help),
        }
    }
}

/// Returns whether the misbehavior makes a node Byzantine, so that its voting power cannot be relied on. `nodes` are
/// the names of the network's nodes.
///
/// # Errors
/// A message and help text if the misbehavior is unknown or invalid.
fn is_byzantine<'a>(behavior: &str, nodes: impl Iterator<Item = &'a str> + Clone) -> Result<bool, (String, String)> {
    let keyword = name_in(behavior);
    if Misbehaviour::find(keyword).is_none() {
        let help = did_you_mean(keyword, ALL.iter().map(|known| known.name()));
        return Err((format!("unknown devnode misbehavior \"{keyword}\""), help));
    }
    let spec: Spec = behavior
        .parse()
        .map_err(|error: SpecError| (error.problem, error.help))?;
    match spec.peers.iter().find(|peer| !nodes.clone().any(|node| node == *peer)) {
        Some(peer) => Err((format!("the network has no node \"{peer}\""), did_you_mean(peer, nodes))),
        None => Ok(spec.kind.byzantine()),
    }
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
