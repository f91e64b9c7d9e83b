//! Validates the latency of the network. It has the keys of a `delay` fault, and is planned as one that never ends.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, Network};

use super::context::{CheckedSteps, StepContext};
use super::fault::validate_fault;
use super::timeline::Timeline;
use crate::fault_type::{FaultType, ParsedFault, SharedKeys};
use crate::raw::{self, OptionalKey as _};
use crate::validate::faults::delay::Delay;
use crate::validate::reporter::Reporter;

/// Validates `latency`, `regions` and `jitter` of `[network]`. Returns `None` if they are absent or invalid.
pub(super) fn validate_latency(steps: &CheckedSteps<'_>, raw: &raw::Network, out: &mut Reporter<'_>) -> Option<Fault> {
    if !raw.present.has("latency") {
        let &(key, at) = raw.present.among(&["regions", "jitter"]).first()?;
        let help = match key {
            "regions" => "add the latency for each pair of regions, such as `latency = { eu-us = \"40ms\" }`",
            _ => "add `latency = \"40ms\"`, or remove `jitter`",
        };
        let message = format!("`{key}` requires `latency`");
        return out.reject(code::MISSING_KEY, at, message, "`latency` is missing", help);
    }
    let ctx = StepContext {
        id: Network::LATENCY_ID.into(),
        has_parse_error: out.has_parse_errors(),
        ..steps.context(0, "latency", raw.latency.key_span()?)
    };
    let delay = ParsedFault {
        kind: FaultType::find("delay")?,
        table: Box::new(Delay::of_network(raw)),
        shared: SharedKeys::default(),
        settings: [].into(),
    };
    // The latency also applies to the nodes that start later. The steps do not see it as an active fault.
    let mut timeline = Timeline::new(ctx.net);
    timeline.mark_started(ctx.net, &ctx.net.all_nodes());
    match validate_fault(&ctx, &mut timeline, &delay, out)? {
        Action::Fault(fault) => Some(fault),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::{Impairment, Ms, Plan};

    use crate::validate::tests::load;

    const NETWORK: &str = "[network]\nchain = 'cometbft'\nvalidators = 4\n";
    const REGIONS: &str = "regions = { eu = ['validator-0', 'validator-1'], us = ['validator-2'] }\n\
                           latency.eu-us = '40ms'\n";

    fn plan(rest: &str) -> Plan {
        load(&format!("{NETWORK}{rest}")).unwrap_or_else(|error| panic!("{error}"))
    }

    fn latency_between(plan: &Plan, one: &str, other: &str) -> Option<Ms> {
        let mut delays = plan.network.latency.as_ref()?.link_impairments();
        match delays.find(|(links, _)| links.contains(&[], one, other))? {
            (_, Impairment::Delay { latency, .. }) => Some(latency),
            _ => None,
        }
    }

    #[test]
    fn the_keys_delay_the_same_links_as_those_of_a_step() {
        let step = plan(&format!("[[steps]]\n[steps.delay]\n{REGIONS}jitter = '5ms'"));
        let network = plan(&format!("{REGIONS}jitter = '5ms'")).network;
        assert_eq!(
            network.latency.as_ref().unwrap().disruptions,
            step.faults().next().unwrap().1.disruptions
        );
        assert_eq!(network.max_latency(), Ms(45));
    }

    #[test]
    fn one_latency_applies_to_all_links_even_of_nodes_that_start_later() {
        let plan = plan(
            "latency = '30ms'\ngroups.full = { count = 2, start = 'manual' }\n[[steps]]\nstart.nodes = 'group:full'",
        );
        let links = plan.links_of(&(0..6).collect());
        assert!(links.iter().any(|(_, node)| node == "full-1"), "{links:?}");
        for (one, other) in links {
            assert_eq!(latency_between(&plan, &one, &other), Some(Ms(30)), "{one} to {other}");
        }
    }

    #[test]
    fn a_twin_is_in_the_region_of_its_validator() {
        let twin = "[[steps]]\ntwin = { nodes = 'validator-2', unsafe_double_sign = true }";
        let plan = plan(&format!("{REGIONS}{twin}"));
        assert_eq!(latency_between(&plan, "validator-0", "validator-2-twin"), Some(Ms(40)));
    }

    #[test]
    fn no_step_heals_the_latency() {
        let plan = plan(&format!(
            "{REGIONS}[[steps]]\nid = 'frozen'\npause.pick = 1\n[[steps]]\nheal = 'all'"
        ));
        let faults = vec!["frozen".into()];
        assert_eq!(plan.steps[1].action, trialnet_model::Action::Heal { faults });
    }

    #[test]
    fn incomplete_and_conflicting_keys_are_rejected() {
        let outage = "latency = '10ms'\n[observe]\nfrom = 'cluster'\n[[steps]]\napi_outage = '5s'";
        for (keys, expected) in [
            ("regions.eu = ['validator-0']", "scenario/missing-key"),
            ("jitter = '5ms'", "scenario/missing-key"),
            ("latency.eu-us = '40ms'", "scenario/regions"),
            ("latency = '40ms'\nregions.eu = ['validator-0']", "scenario/regions"),
            (outage, "scenario/api-outage"),
        ] {
            let error = load(&format!("{NETWORK}{keys}")).unwrap_err();
            let codes: Vec<&str> = error.problems().iter().map(|problem| problem.code).collect();
            assert_eq!(codes, [expected], "{error}");
        }
    }
}
