use std::collections::BTreeSet;

use trialnet_model::plan::inputs::{GeneratedTx, Generation};
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Action, BackendKind, FaultDuration};
use trialnet_testutil::suite::{one_in, repetitions};

use super::*;
use crate::candidate::CandidateStep;
use crate::tests::generator_of;

fn create(backend: BackendKind, keys: &str) -> Result<Generator, String> {
    let text = format!(
        "format = 2\nname = 'base'\nsteps = [{{ wait = '1s' }}]\n\
         [network]\nchain = 'cometbft'\ngroups.validator = {{ role = 'validator', count = 4 }}\n{keys}"
    );
    generator_of(&text, backend)
}

fn with_steps(steps: &[&str]) -> Candidate {
    let mut candidate = Candidate::default();
    for keys in steps {
        candidate.steps.push(CandidateStep::new(0, keys.parse().unwrap()));
    }
    candidate
}

#[test]
fn candidates_have_no_warnings_and_heal_their_faults() {
    for backend in one_in(2, [BackendKind::Local, BackendKind::Kubernetes]) {
        let generator = create(backend, "[explore]\nupgrades = ['0.38.26']\nexclude = ['pause']").unwrap();
        let mut features = BTreeSet::new();
        let mut has_halt = false;
        for seed in 0..20 {
            let candidate = generator.generate(seed);
            let scenario = generator.base().load(&candidate, None).unwrap();
            assert!(scenario.warnings.is_empty(), "{}", scenario.warnings);
            let plan = scenario.plan.first();
            assert_eq!(Candidate::from_stored(&candidate.to_stored()).as_ref(), Ok(&candidate));
            for (_, fault) in plan
                .faults()
                .filter(|(_, fault)| fault.duration == FaultDuration::UntilHealed)
            {
                let heal = Action::Heal {
                    faults: vec![fault.id.clone()],
                };
                assert!(plan.steps.iter().any(|step| step.action == heal), "{}", scenario.text);
            }
            has_halt |= plan
                .quorum
                .iter()
                .any(|quorum| quorum.liveness == ExpectedLiveness::MustHalt);
            features.extend(candidate.steps.into_iter().filter_map(|step| step.feature));
        }
        assert!(
            has_halt && features.len() >= 10 && !features.contains("pause"),
            "{features:?}"
        );
        assert_eq!(generator.generate(7), generator.generate(7));
    }
}

#[test]
fn the_file_of_a_candidate_has_the_plan_that_was_checked() {
    // The text of the short form gets a header for its group, which then follows the new groups.
    for groups in ["validators = 4", "groups.v = { role = 'validator', count = 4 }"] {
        let text = format!("[network]\nchain = 'cometbft'\n{groups}\n");
        let generator = generator_of(&text, BackendKind::Local).unwrap();
        for seed in 0..repetitions(2, 6) {
            let candidate = generator.generate(seed);
            let checked = generator.base().check(&candidate).unwrap();
            let file = generator.base().load(&candidate, None).unwrap();
            let written = file.plan.first();
            assert_eq!(written.network, checked.network, "{}", file.text);
            assert_eq!(written.steps.len(), checked.steps.len(), "{}", file.text);
            for (written, checked) in written.steps.iter().zip(&checked.steps) {
                assert_eq!(written.action, checked.action, "{}", file.text);
                assert_eq!(written.when, checked.when, "{}", file.text);
            }
        }
    }
}

#[test]
fn a_candidate_that_a_correct_chain_may_fail_is_rejected() {
    let generator = create(BackendKind::Local, "").unwrap();
    let wipe = "restart = { nodes = ['validator-0'], wipe = true }";
    let halt = "kill.nodes = ['validator-0', 'validator-1']";
    let delay = "delay = { latency = '300ms', nodes = ['validator-0'] }";
    for steps in [[wipe], [halt], [delay]] {
        generator.base().load(&with_steps(&steps), None).unwrap();
    }
    for steps in [
        &["restart = { nodes = ['group:validator'], wipe = true }"][..],
        &["twin = { nodes = ['validator-0', 'validator-1'], unsafe_double_sign = true }"],
        &["clock_skew = { nodes = ['validator-0', 'validator-1'], offset = '2s' }"],
        &["clock_skew = { nodes = ['validator-0'], offset = '-1m' }"],
        &[delay, delay],
        &["validators.powers.validator-0 = 100", wipe],
        &[halt, "expect.progress = { blocks = 2, within = '9s' }"],
        &[halt, "cut_link.between = [['validator-0'], ['validator-2']]"],
        &[halt, "validators.remove = ['validator-0']"],
    ] {
        assert!(generator.base().load(&with_steps(steps), None).is_err(), "{steps:?}");
    }
}

#[test]
fn only_a_chain_with_gossip_must_route_around_a_cut() {
    let accepts = |gossip: bool, others: &str| {
        let generator = create(BackendKind::Local, &format!("[explore]\ngossip = {gossip}")).unwrap();
        let cut = format!("cut_link.between = [['validator-0'], ['{others}']]");
        generator.base().check(&with_steps(&[&cut])).is_ok()
    };
    assert!(accepts(true, "validator-1") && accepts(false, "!validator-0"));
    assert!(!accepts(false, "validator-1"));
}

#[test]
fn mistakes_in_the_search_space_are_reported() {
    for (keys, message) in [
        ("exclude = ['powerloss']", "power_loss"),
        ("vary.'config.p2p.pax' = [true]", "p2p.pax"),
        ("upgrades = ['next']", "next"),
    ] {
        let error = create(BackendKind::Local, &format!("[explore]\n{keys}")).err().unwrap();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn a_setting_of_the_base_is_not_varied() {
    let varies = |keys| {
        create(BackendKind::Local, keys)
            .unwrap()
            .features
            .has("config.mempool.recheck")
    };
    assert!(varies(""));
    assert!(!varies("config.mempool.recheck = true"));
    assert!(!varies("config.'mempool.recheck' = true"));
}

#[test]
fn only_features_that_a_definition_can_run_are_available() {
    let create = |validators: u64, keys: &str| {
        let text = format!(
            "[network]\nvalidators = {validators}\n[network.chain]\nconsensus = 'bft'\nqueries.height = '/height'\n\
             components.node = {{ binary = 'sh', ports = {{ rpc = 80, p2p = 81 }} }}\n{keys}"
        );
        generator_of(&text, BackendKind::Memory).unwrap()
    };
    let plain = create(3, "");
    for (keys, feature, is_available) in [
        ("min_validators = 3", "size", false),
        ("equal_votes = true", "power", false),
        ("queries.tls = true", "clock_skew", false),
        ("queries.init = '/create'", "late_join", false),
        ("signing_state = []", "wipe", true),
        ("signing_state = []", "restore", true),
    ] {
        assert_eq!(create(3, keys).features.has(feature), is_available, "{keys}");
        assert_eq!(plain.features.has(feature), !is_available, "{feature}");
    }
    let generator = create(4, "min_validators = 3");
    let count_nodes = |seed| {
        generator
            .base()
            .check(&generator.generate(seed))
            .unwrap()
            .network
            .nodes
            .len()
    };
    assert_eq!((0..8).map(count_nodes).min(), Some(3));
}

#[test]
fn a_rolling_upgrade_always_has_a_generated_load() {
    let text = "[network]\nchain = 'cosmos-sdk'\nversion = 'wasmd-0.55.1'\nvalidators = 4\n\
                [explore]\nupgrades = ['wasmd-0.55.2']";
    let generator = generator_of(text, BackendKind::Memory).unwrap();
    let (seeds, mut rolling) = (repetitions(10, 30), 0);
    for candidate in (0..seeds).map(|seed| generator.generate(seed)) {
        let scenario = generator.base().load(&candidate, None).unwrap();
        let plan = scenario.plan.first();
        if plan
            .upgrades()
            .any(|(_, upgrade)| upgrade.halt.is_none() && upgrade.to != plan.network.version)
        {
            rolling += 1;
            assert!(plan.generated_loads().next().is_some(), "{}", scenario.text);
        }
    }
    assert!(rolling >= seeds / 10, "{rolling}");
}

#[test]
fn candidates_have_generated_inputs_and_coordinated_upgrades() {
    let text = "[network]\nchain = 'cosmos-sdk'\nversion = 'wasmd-0.55.1'\nvalidators = 4\n\
                [versions]\nnew = { binary = 'b', reported_version = '2' }\n[explore]\nplans.'v0.60' = 'new'";
    let generator = generator_of(text, BackendKind::Memory).unwrap();
    let mut features = BTreeSet::new();
    for candidate in (0..12).map(|seed| generator.generate(seed)) {
        generator.base().load(&candidate, None).unwrap();
        features.extend(candidate.settings.into_iter().filter_map(|setting| setting.feature));
        features.extend(candidate.steps.into_iter().filter_map(|step| step.feature));
    }
    for name in ["load.generate", "differing.reads", "differing.settings", "upgrade.plan"] {
        assert!(features.contains(name), "{name} is not among {features:?}");
    }
    assert!(generator.features.has("operation.rollback") && generator.features.has("differing.state-sync"));

    let candidate = (0..).map(|seed| generator.generate(seed)).find_map(|candidate| {
        let tx = |height| GeneratedTx {
            height,
            from: 0,
            gas: 1,
            fee: false,
            messages: Vec::new(),
        };
        candidate.with_replay(&[tx(3), tx(4), tx(5)])
    });
    let candidate = candidate.unwrap();
    let last_part = *candidate.parts().last().unwrap();
    let plan = generator
        .base()
        .check(&candidate.without_parts(&[last_part - 1]))
        .unwrap();
    let Some(Generation::Replay(txs)) = &plan.generated_loads().next().unwrap().1.generation else {
        panic!("the load is not replayed");
    };
    assert_eq!(txs.iter().map(|tx| tx.height).collect::<Vec<_>>(), [3, 5]);
}
