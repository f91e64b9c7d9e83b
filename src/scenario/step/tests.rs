use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::Strategy;
use toml::de::DeValue;
use trialnet_model::plan::upgrade::Strategy as UpgradeStrategy;

use super::*;
use crate::document::Document;
use crate::fault_type::FaultType;
use crate::raw;

/// Any characters, among which those are frequent that TOML must quote, or that Rust escapes in another way.
fn text() -> BoxedStrategy<String> {
    let special = "\"'\\\n\r\t\0\u{1b}\u{7f}\u{85}\u{200b}\u{301}\u{feff} .#=,[]{}é漢🦀";
    let character = prop_oneof![2 => select(Vec::from_iter(special.chars())), 1 => any::<char>()];
    let piece = prop_oneof![
        8 => character.prop_map(String::from),
        1 => select(vec!["\"\"\"", "'''", "\r\n", "\\u0041", "\n[[steps]]\n"]).prop_map(String::from),
    ];
    vec(piece, 0..8).prop_map(|pieces| pieces.concat()).boxed()
}

fn texts() -> BoxedStrategy<Vec<String>> {
    vec(text(), 0..3).boxed()
}

fn names() -> BoxedStrategy<Vec<NodeName>> {
    vec(text().prop_map_into(), 0..3).boxed()
}

fn time() -> BoxedStrategy<Ms> {
    prop_oneof![(0..100_000_000_u64).prop_map(Ms), (0..100_000_u64).prop_map(Ms::secs)].boxed()
}

fn fault() -> BoxedStrategy<FaultSpec> {
    let value = prop_oneof![
        text().prop_map(toml::Value::from),
        texts().prop_map(toml::Value::from),
        any::<i64>().prop_map(toml::Value::from),
        any::<bool>().prop_map(toml::Value::from),
        (-1e9..1e9_f64).prop_map(toml::Value::from),
    ];
    let targets = prop_oneof![
        names().prop_map(TargetSpec::Nodes),
        vec(names(), 0..3).prop_map(TargetSpec::Between),
    ];
    let kind = select(Vec::from_iter(FaultType::all()));
    (kind, option::of(time()), btree_map(text(), value, 0..3), targets)
        .prop_map(|(kind, duration, keys, targets)| {
            let keys = keys.into_iter().collect();
            let draft = FaultDraft { kind, duration, keys };
            FaultSpec { draft, targets }
        })
        .boxed()
}

fn upgrade() -> BoxedStrategy<UpgradeSpec> {
    let strategy = select(UpgradeStrategy::VARIANTS).prop_map(|(strategy, _)| strategy);
    let height = prop_oneof![
        any::<u32>().prop_map(HeightSpec::Absolute),
        any::<u32>().prop_map(HeightSpec::Relative),
    ];
    let gate = time().prop_map(|within| GateSpec { within });
    let optional_keys = (
        option::of(strategy),
        option::of(height),
        option::of(text()),
        option::of(gate),
    );
    (text(), names(), optional_keys)
        .prop_map(|(to, nodes, (strategy, height, plan, gate))| UpgradeSpec {
            to,
            nodes,
            strategy,
            height,
            plan,
            gate,
        })
        .boxed()
}

fn action() -> BoxedStrategy<ActionSpec> {
    let change = prop_oneof![
        names().prop_map(MembershipSpec::Add),
        names().prop_map(MembershipSpec::Remove),
        btree_map(text().prop_map_into(), any::<u32>(), 0..3).prop_map(MembershipSpec::Powers),
    ];
    let condition = prop_oneof![
        (any::<u32>(), option::of(time())).prop_map(|(blocks, within)| ExpectSpec::Progress { blocks, within }),
        (text(), time()).prop_map(|(of, within)| ExpectSpec::Recovery { of, within }),
        (names(), any::<u32>(), time()).prop_map(|(nodes, at_most, within)| ExpectSpec::Lag { nodes, at_most, within }),
    ];
    prop_oneof![
        1 => time().prop_map(ActionSpec::Wait),
        1 => texts().prop_map(ActionSpec::Heal),
        1 => names().prop_map(|nodes| ActionSpec::Start { nodes }),
        1 => text().prop_map(|id| ActionSpec::Join { id }),
        1 => names().prop_map(|nodes| ActionSpec::Snapshot { nodes }),
        1 => text().prop_map(|of| ActionSpec::Restore { of }),
        1 => text().prop_map(|of| ActionSpec::Rollback { of }),
        1 => (text(), text(), any::<bool>())
            .prop_map(|(operation, node, optional)| ActionSpec::Run { operation, node: node.into(), optional }),
        2 => (change, option::of(time())).prop_map(|(change, within)| ActionSpec::Validators { change, within }),
        2 => upgrade().prop_map(ActionSpec::Upgrade),
        2 => condition.prop_map(ActionSpec::Expect),
        4 => fault().prop_map(ActionSpec::Fault),
    ]
    .boxed()
}

fn when() -> BoxedStrategy<WhenSpec> {
    let event = prop_oneof![
        time().prop_map(EventSpec::After),
        any::<u32>().prop_map(EventSpec::Fsync),
        text().prop_map(EventSpec::Log),
        any::<bool>().prop_map(EventSpec::CatchingUp),
        time().prop_map(EventSpec::Halted),
    ];
    (event, names(), option::of(time()), any::<bool>())
        .prop_map(|(event, nodes, within, optional)| WhenSpec {
            event,
            nodes,
            within,
            optional,
        })
        .boxed()
}

fn step() -> BoxedStrategy<StepSpec> {
    let labels = (option::of(text()), option::of(text()), option::of(text()));
    (labels, option::of(when()), action(), any::<bool>(), texts())
        .prop_map(|((network, id, name), when, action, background, allow)| StepSpec {
            network,
            id,
            name,
            when,
            action,
            background,
            allow,
        })
        .boxed()
}

fn document_of(steps: &[StepSpec]) -> Document {
    let mut document: Document = "name = 'x'".parse().unwrap();
    for step in steps {
        document.push_step(step);
    }
    document
}

proptest! {
    #[test]
    fn written_steps_are_read_back_as_the_same_values(steps in vec(step(), 1..4)) {
        #[derive(Deserialize)]
        struct File {
            steps: Vec<StepSpec>,
        }
        let text = document_of(&steps).to_string();
        prop_assert_eq!(&toml::from_str::<File>(&text)?.steps, &steps, "{}", text);

        // An exploration stores each step, and its `when`, as a text of its own.
        for step in &steps {
            prop_assert_eq!(&step.to_string().parse::<StepSpec>()?, step);
            if let Some(when) = &step.when {
                prop_assert_eq!(&when.to_string().parse::<WhenSpec>()?, when);
            }
        }
    }

    #[test]
    fn validation_gets_the_same_values_from_steps_as_from_their_text(steps in vec(step(), 1..4)) {
        let document = document_of(&steps);
        let source = document.source("x");
        let from_values = DeValue::Table(document.read(&source)?);
        let text = document.to_string();
        let from_text = DeValue::Table(raw::parse_document(&text, &mut Vec::new()).unwrap());
        prop_assert_eq!(raw::to_json(&from_values), raw::to_json(&from_text), "{}", text);
    }

    #[test]
    fn the_language_has_every_key_of_a_step(step in step()) {
        prop_assume!(!matches!(step.action, ActionSpec::Fault(_)));
        let mut problems = Vec::new();
        let text = step.to_string();
        let keys = raw::parse_document(&text, &mut problems).unwrap();
        raw::read::<raw::Step>(keys, &mut problems);
        prop_assert_eq!(problems, [], "{}", text);
    }
}

#[test]
fn a_step_is_written_like_those_in_the_book() {
    for text in [
        "expect.progress = { blocks = 2, within = \"30s\" }",
        "upgrade = { to = \"v2\", strategy = \"at-height\", height = \"+20\", plan = \"v2\" }",
        "id = \"slow\"\nwhen = { after = \"250ms\" }\ndelay = { nodes = [\"a-0\"], latency = \"1s\", for = \"5s\" }",
    ] {
        assert_eq!(text.parse::<StepSpec>().unwrap().to_string(), text);
    }
}

#[test]
fn a_key_that_no_field_holds_is_an_error() {
    for text in [
        "wait = '1s'\ncontinue = true",
        "start = { nodes = ['a-0'], pick = 1 }",
        "kill = { nodes = ['a-0'] }\nstop = { nodes = ['a-0'] }",
        "kil = { nodes = ['a-0'] }",
    ] {
        assert!(text.parse::<StepSpec>().is_err(), "{text}");
    }
}
