//! Crosses every expectation with every part of the grammar, and every step with its short form.

use toml::{Table, Value};
use trialnet_model::{Action, BackendKind};

use crate::expectation_type::{ExpectationType, GrammarKeys, Part};
use crate::{Options, load_all_text, raw, reference};

const TESTS: [&str; 10] = [
    "equals",
    "at_least",
    "at_most",
    "contains",
    "matches",
    "blocks",
    "advances",
    "powers",
    "every_block",
    "same",
];
const WINDOWS: [&str; 3] = ["within", "for", "never"];

/// The values to try for each key of the grammar. One of them must fit any expectation for which the key has a meaning.
const VALUES: [(&str, &str); 14] = [
    ("nodes", "[['validator-1', 'validator-2']]"),
    ("node", "['validator-1']"),
    ("equals", "[2, 4, 0, '0.1.0', '2s', '100%', '2MiB']"),
    ("at_least", "[2, '2s', '90%', '2MiB']"),
    ("at_most", "[2, 4, 0, '2s', '2MiB']"),
    ("contains", "['1']"),
    ("matches", "['^0']"),
    ("same", "[true]"),
    (
        "statistic",
        "['last', 'min', 'max', 'mean', 'p90', 'increase', 'slope']",
    ),
    ("percentile", "[90]"),
    ("of", "['step-1', 'pay']"),
    ("within", "['4m']"),
    ("for", "['4m']"),
    ("never", "[true]"),
];

/// The tests and windows that may complete a key, because a statistic needs a period, for example.
const COMPLETIONS: [&str; 10] = [
    "",
    "for = '4m'",
    "within = '4m'",
    "at_least = 2",
    "at_most = 2\nfor = '4m'",
    "at_least = '1/s'\nfor = '4m'",
    "at_most = '1s/s'\nfor = '4m'",
    "at_most = 0",
    "statistic = 'last'",
    "equals = 0",
];

/// Validates a scenario, and returns the action of its last step, or else its errors.
fn validate(scenario: &Table) -> Result<Action, String> {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Kubernetes,
        chains: &trialnet_chains::BUILTIN,
    };
    let runs = load_all_text("a.toml", &scenario.to_string(), &options);
    let plan = runs
        .map_err(|problems| problems.to_string())?
        .remove(0)
        .plan
        .into_first();
    let last = scenario["steps"].as_array().unwrap().len() - 1;
    Ok(plan.steps[last].action.clone())
}

/// Parses an example, and gives it the default network, and time for the longest window.
fn parse_example(example: &str) -> Table {
    let mut scenario: Table = example.parse().unwrap();
    if !scenario.contains_key("networks") && !scenario.contains_key("network") {
        scenario.extend(
            "network = { chain = 'devnode', validators = 4 }"
                .parse::<Table>()
                .unwrap(),
        );
    }
    scenario.extend("timeouts.run = '1h'".parse::<Table>().unwrap());
    scenario
}

fn last_step(scenario: &mut Table) -> &mut Value {
    scenario["steps"].as_array_mut().unwrap().last_mut().unwrap()
}

/// Returns the example of an expectation. A load in it is a step that outlasts every window.
fn base_scenario(kind: &ExpectationType) -> Table {
    let mut scenario = parse_example(kind.examples[0].1);
    let has_load = scenario.remove("load").is_some() || scenario["steps"][0].get("load").is_some();
    if has_load {
        let load: Table = "load = { rate = 100, for = '10m' }\nbackground = true".parse().unwrap();
        scenario["steps"] = vec![load.into(), last_step(&mut scenario).clone()].into();
    }
    scenario
}

/// Sets `keys` in the expectation of `scenario`, in place of the test and the window that they conflict with.
fn with_keys(scenario: &Table, keyword: &str, keys: &Table) -> Table {
    let mut scenario = scenario.clone();
    let table = last_step(&mut scenario)["expect"][keyword].as_table_mut().unwrap();
    let pattern_keys = ["contains", "matches"];
    for group in [&TESTS[..], &WINDOWS, &["statistic", "percentile"]] {
        if keys.keys().any(|key| group.contains(&key.as_str())) {
            // The pattern of `log` says what is counted, and only another pattern replaces it.
            let keeps_pattern = keyword == "log" && !pattern_keys.iter().any(|key| keys.contains_key(*key));
            table.retain(|key, _| !group.contains(&key) || keeps_pattern && pattern_keys.contains(&key));
        }
    }
    if keyword == "subscription" && keys.keys().any(|key| !["nodes", "node", "for"].contains(&key.as_str())) {
        table.remove("every_block");
    }
    table.extend(keys.clone());
    scenario
}

/// Returns whether one of the `values` of `key` is valid in the expectation and changes its plan, or else all errors.
fn try_key(kind: &ExpectationType, key: &str, values: &[Value]) -> Result<(), Vec<String>> {
    let scenario = base_scenario(kind);
    let mut errors = Vec::new();
    for completion in COMPLETIONS {
        for value in values {
            let mut keys: Table = completion.parse().unwrap();
            keys.insert(key.to_owned(), value.clone());
            let changed = with_keys(&scenario, kind.keyword, &keys);
            let action = match validate(&changed) {
                Ok(action) => action,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            let mut without = changed;
            let table = last_step(&mut without)["expect"][kind.keyword].as_table_mut().unwrap();
            table.remove(key);
            // These values are the defaults, or the only ones with a meaning.
            let is_default = key == "of"
                || (kind.keyword, key) == ("throughput", "statistic")
                || (kind.keyword, key) == ("committed", "equals");
            if is_default || validate(&without) != Ok(action) {
                return Ok(());
            }
            errors.push(format!("`{key} = {value}` has no effect"));
        }
        if errors.iter().all(|error| error.contains("meaning")) {
            break;
        }
    }
    Err(errors)
}

#[test]
fn each_part_of_the_grammar_works_in_each_expectation_or_is_refused_with_a_reason() {
    assert_eq!(raw::keys_of::<GrammarKeys>().len() + 1, VALUES.len());
    let mut problems = Vec::new();
    for kind in ExpectationType::all() {
        for (key, values) in VALUES {
            let values: Value = values.parse().unwrap();
            let part = kind.grammar.part_of(if key == "node" { "nodes" } else { key }).unwrap();
            let is_own_key = kind.keyword == "log" && ["contains", "matches"].contains(&key);
            let is_refused = matches!(part, Part::Meaningless(_)) && !is_own_key;
            let problem = match try_key(kind, key, values.as_array().unwrap()) {
                Ok(()) if is_refused => "is accepted".to_owned(),
                Err(errors) if !errors.iter().any(|error| error.contains("meaning")) => errors[0].clone(),
                // Some keys have a meaning only with other values, or for other series.
                Ok(()) | Err(_) => continue,
            };
            problems.push(format!("{}.{key}: {problem}", kind.keyword));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_value_of_the_main_key_stands_for_the_table_of_every_step() {
    let steps = ["steps", "steps.expect"].map(|path| reference::key(path).unwrap().children());
    let mut without_short_form = Vec::new();
    for step in steps
        .iter()
        .flatten()
        .filter(|key| key.table.is_some() && key.name() != "when")
    {
        let text = format!("{} {}", step.description, step.details);
        let Some((_, main)) = text.rsplit_once("The value of `") else {
            without_short_form.push(step.name());
            continue;
        };
        let (main, _) = main.split_once('`').unwrap();
        let mut long = parse_example(&step.own_example().unwrap());
        let action = step
            .name()
            .split('.')
            .try_fold(last_step(&mut long), |table, key| table.get_mut(key));
        let Some(action) = action else { continue };
        let Some(value) = action.get(main).cloned() else {
            continue;
        };
        *action = Table::from_iter([(main.to_owned(), value.clone())]).into();
        let mut short = long.clone();
        *step
            .name()
            .split('.')
            .fold(last_step(&mut short), |table, key| &mut table[key]) = value;
        assert_eq!(validate(&short).ok(), validate(&long).ok(), "{}", step.name());
    }
    // `balances` takes `true`. The others have no key that is more likely than the rest.
    assert_eq!(
        without_short_form,
        ["expect", "propose", "validators", "expect.balances"]
    );
}

#[test]
fn a_test_that_depends_on_the_times_of_the_readings_is_refused() {
    for (refused, accepted) in [
        (
            "subscription = { request = 'a', at_most = 0 }",
            "subscription = { request = 'a', at_most = 0, for = '9s' }",
        ),
        (
            "restarts = { at_most = 0, within = '9s' }",
            "restarts = { at_least = 1, within = '9s' }",
        ),
        (
            "series = { name = 'height', at_most = 30, within = '9s' }",
            "series = { name = 'height', at_least = 30, within = '9s' }",
        ),
        (
            "height = { at_most = 30, within = '9s' }",
            "height = { at_most = 30, for = '9s' }",
        ),
        (
            "progress = { blocks = 3, for = '9s' }",
            "progress = { blocks = 3, within = '9s' }",
        ),
        (
            "progress = { at_most = 3, within = '9s' }",
            "progress = { at_least = 3, within = '9s' }",
        ),
        (
            "height = { same = true, for = '9s' }",
            "height = { same = true, within = '9s' }",
        ),
        (
            "log = { contains = 'a', equals = 3, within = '9s' }",
            "log = { contains = 'a', equals = 3, for = '9s' }",
        ),
    ] {
        let [refused, accepted] =
            [refused, accepted].map(|text| validate(&parse_example(&format!("[[steps]]\nexpect.{text}"))));
        assert!(refused.as_ref().unwrap_err().contains("meaning"), "{refused:?}");
        accepted.unwrap();
    }
}

#[test]
fn a_query_that_may_match_nothing_is_refused() {
    let validate_keys = |keys: &str| {
        let step = format!("[[steps]]\nexpect.subscription = {{ {keys} }}");
        validate(&parse_example(&step))
    };
    for (keys, error) in [
        (r#"query = " ""#, "requires either `query`"),
        (r#"query = "tm.event='NewBlok'""#, "did you mean `NewBlock`"),
        (r#"query = "tm.event='Fork'", at_most = 0, for = "9s""#, "unknown event"),
        (r#"query = "tm.evnt='Tx'""#, "unknown key `tm.evnt`"),
        (r#"query = "tm.event='Tx' AND tm.event CONTAINS 'x'""#, "several events"),
        (r#"query = "tmevnt='Tx'", never = true"#, "names no event"),
        (
            r#"request = "subscribe", params.query = "event='Tx'", equals = 0, for = "9s""#,
            "names no event",
        ),
    ] {
        let found = validate_keys(keys).unwrap_err();
        assert!(found.contains(error), "{keys}: {found}");
    }
    validate_keys(r#"query = "tx.height>5 AND tm.event = 'Tx'", at_most = 0, for = "9s""#).unwrap();
    validate_keys(r#"query = "tm.event='Fork'""#).unwrap();
    validate_keys(r#"query = "tm.event='Tx' AND app.creator='{{ nodes[0].name }}'""#).unwrap();
}

#[test]
fn only_a_statistic_of_the_whole_run_can_name_a_node_that_is_down() {
    let after_kill = |keys: &str| {
        let steps = format!("[[steps]]\nkill = 'validator-1'\n[[steps]]\nexpect.memory = {{ nodes = 'all', {keys} }}");
        validate(&parse_example(&steps))
    };
    after_kill("at_most = '1GiB'").unwrap();
    assert!(
        after_kill("at_most = '1GiB', for = '9s'")
            .unwrap_err()
            .contains("is down")
    );
}

#[test]
fn a_value_that_the_reports_show_cannot_have_a_key() {
    for step in [
        "rpc = { request = '/status', equals = '{{ accounts.bob.FIELD | reverse }}' }",
        "rpc = { request = '/status', contains = '{{ accounts.bob.FIELD }}' }",
        r#"subscription = "a.b='{{ accounts.bob.FIELD }}'""#,
    ] {
        let validate_field = |field: &str| {
            let network = "network = { chain = 'cosmos-sdk', binary = 'd', validators = 1, accounts.bob = '5stake' }";
            let step = step.replace("FIELD", field);
            validate(&parse_example(&format!("{network}\n[[steps]]\nexpect.{step}")))
        };
        validate_field("address").unwrap();
        for field in ["private_key", "mnemonic"] {
            assert!(validate_field(field).unwrap_err().contains("reveals a key"), "{step}");
        }
    }
}

#[test]
fn a_latency_that_is_awaited_is_measured_for_twice_its_bound() {
    let validate_within = |within: &str| {
        let steps = format!("load.rate = 10\n[[steps]]\nexpect.latency = {{ at_most = '20s', within = '{within}' }}");
        validate(&parse_example(&steps))
    };
    assert!(validate_within("39s").unwrap_err().contains("at least 40s"));
    validate_within("40s").unwrap();
}
