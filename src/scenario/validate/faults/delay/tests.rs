use std::fmt::Write as _;

use proptest::prelude::*;

use super::*;
use crate::validate::tests::load;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each link gets the latency of its endpoints' regions, and all other links get none.
    #[test]
    fn links_get_region_latency(
        region_of in prop::collection::vec(prop::option::of(0_usize..3), 6),
        table in prop::array::uniform6(0_u64..100),
    ) {
        let names = ["eu", "us", "ap"];
        let of = |region: usize| -> Vec<usize> { (0..6).filter(|node| region_of[*node] == Some(region)).collect() };
        let there: Vec<usize> = (0..3).filter(|region| !of(*region).is_empty()).collect();
        let slot = |one: usize, other: usize| match (one.min(other), one.max(other)) {
            (0, last) => last,
            (1, last) => last + 2,
            _ => 5,
        };
        let (mut regions, mut latency) = (String::new(), String::new());
        for (at, one) in there.iter().enumerate() {
            let nodes: Vec<String> = of(*one).iter().map(|node| format!("\"validator-{node}\"")).collect();
            writeln!(regions, "{} = [{}]", names[*one], nodes.join(", ")).expect("writing to a string cannot fail");
            for other in &there[at..] {
                let time = table[slot(*one, *other)];
                writeln!(latency, "{}-{} = \"{time}ms\"", names[*one], names[*other]).expect("writing to a string cannot fail");
            }
        }
        let text = format!(
            "format = 2\nname = \"r\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \
             \"validator\"\ncount = 6\n[[steps]]\n[steps.delay.regions]\n{regions}[steps.delay.latency]\n{latency}"
        );
        let requested = |a: usize, b: usize| match (region_of[a], region_of[b]) {
            (Some(one), Some(other)) => Ms(table[slot(one, other)]),
            _ => Ms(0),
        };
        let pairs = || (0..6).flat_map(|a| (a + 1..6).map(move |b| (a, b)));
        let some = pairs().any(|(a, b)| requested(a, b) > Ms(0));
        let plan = match load(&text) {
            Ok(plan) => plan,
            Err(wrong) => {
                prop_assert!(!some, "{wrong}\n{text}");
                return Ok(());
            }
        };
        let Action::Fault(fault) = &plan.steps[0].action else { panic!("a delay is a fault") };
        let name = |node: usize| format!("validator-{node}");
        let latency = |a: usize, b: usize| {
            let on_link = fault.link_impairments().filter(|(links, _)| links.contains(&[], &name(a), &name(b)));
            let latency = |(_, impairment)| Disruption::Link(LinkSet::OfTargets, impairment).impact().max_delay();
            on_link.map(latency).fold(Ms(0), |sum, latency| sum + latency)
        };
        for (a, b) in pairs() {
            prop_assert_eq!(latency(a, b), requested(a, b), "{} to {} of {}", a, b, text);
            prop_assert_eq!(latency(b, a), requested(a, b));
        }
    }
}

#[test]
fn parses_region_pairs() {
    let names = ["eu", "us-east", "us", "east-eu"];
    assert_eq!(matching_pairs(&names, "eu-us-east"), [(0, 1)]);
    assert_eq!(matching_pairs(&names, "us-east-eu"), [(2, 3), (0, 1)], "ambiguous");
    assert_eq!(matching_pairs(&names, "us-eu"), [(0, 2)]);
    assert_eq!(matching_pairs(&names, "eu-eu"), [(0, 0)], "within one region");
    assert_eq!(matching_pairs(&names, "eu"), []);
    assert_eq!(matching_pairs(&names, "-eu"), []);
}
