use trialnet_samples as sample;

use super::*;
use crate::cosmos::config::BOND_DENOM;

/// Returns the output of the setup job for a binary with the prefix `wasm` and the token `uwasm`.
fn job(feemarket: bool) -> JobOutput {
    let mut state = json!({
        "auth": {}, "bank": {}, "genutil": {},
        "staking": { "params": { "bond_denom": "uwasm" } },
        "mint": { "params": { "mint_denom": "uwasm" } },
        "gov": { "voting_params": null, "params": { "voting_period": "172800s", "min_deposit": [] } },
        "wasm": { "params": { "admin": "" }, "limits": null },
    });
    if feemarket {
        let params = json!({ "enabled": true, "min_base_gas_price": "1.000000000000000000", "fee_denom": "uwasm" });
        state["feemarket"] = json!({ "params": params });
    }
    let app = "minimum-gas-prices = \"\"\npruning = \"default\"\n[wasm]\ncache = 1\n# simulation_gas_limit =\n";
    let consensus =
        json!({ "params": { "block": { "max_gas": "-1" }, "abci": { "vote_extensions_enable_height": "0" } } });
    let files = [
        (
            "genesis.json",
            json!({ "app_state": state, "consensus": consensus }).to_string(),
        ),
        ("app.toml", app.into()),
    ];
    JobOutput {
        stdout: Vec::new(),
        stderr: br#"{"name":"t","address":"wasm10d07y265gmmuvt4z0w9aw880jnsr700js7zslc"}"#.into(),
        files: (files.map(|(name, text)| (format!("genesis/config/{name}"), text.into_bytes()))).into(),
    }
}

fn plan_with(keys: &[(&str, Value)]) -> Plan {
    let mut plan = sample::plan("cosmos-sdk", 2, 0);
    let keys = keys.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
    plan.network.config.extend(keys);
    plan
}

#[test]
fn detects_the_keys_that_the_scenario_omits() {
    let detected = detect(&plan_with(&[]), &job(false)).unwrap();
    let expected = json!({
        "bech32_prefix": "wasm", "denom": "uwasm", "gov_version": "v1", "gas_price": "0uwasm", "fee_market": false,
    });
    assert_eq!(json!(detected), expected);

    let own = KEYS.into_iter().zip(
        ["own", "uown", "v1beta1", "3uown"]
            .map(Value::from)
            .into_iter()
            .chain([false.into()]),
    );
    let plan = plan_with(&own.into_iter().collect::<Vec<_>>());
    assert_eq!(detect(&plan, &job(true)).unwrap(), plan.network.config);
}

#[test]
fn the_gas_price_satisfies_every_node_and_the_fee_market() {
    let mut plan = plan_with(&[(MINIMUM_GAS_PRICES, json!("5uatom,0.025uwasm"))]);
    let price = |plan: &Plan, feemarket| detect(plan, &job(feemarket)).unwrap()[GAS_PRICE].clone();
    assert_eq!(price(&plan, false), "0.025uwasm");
    for (node, prices) in plan.network.nodes.iter_mut().zip(["0.5uwasm", "1ufee"]) {
        node.config.insert(MINIMUM_GAS_PRICES.into(), prices.into());
    }
    assert_eq!(price(&plan, false), "1ufee,0.5uwasm");
    assert_eq!(price(&plan_with(&[(DENOM, json!("uown"))]), true), "2uown");
    let disabled = plan_with(&[("genesis.app_state.feemarket.params.enabled", json!(false))]);
    assert_eq!(price(&disabled, true), "0uwasm");
}

#[test]
fn the_genesis_uses_the_detected_values_everywhere() {
    let mut plan = plan_with(&[(BOND_DENOM, json!("uown")), (MINIMUM_GAS_PRICES, json!("1ufee"))]);
    plan.network.overrides.accounts.insert("alice".into(), "5uown".into());
    let address =
        trialnet_chain::describe_accounts(crate::chain_by_name(&plan.network.chain), &plan)[0]["address"].clone();
    let admin = "genesis.app_state.wasm.params.admin";
    plan.network.overrides.config_templates = [(admin.into(), json!("{{ accounts.alice.address }}"))].into();
    let config = &mut plan.network.config;
    config.insert(admin.into(), address);
    config.insert("genesis.consensus.params.block.max_gas".into(), json!(7));
    let detected = detect(&plan, &job(false)).unwrap();
    plan.network.config.extend(detected);
    plan.network
        .config
        .extend(trialnet_chain::render_config_templates(crate::chain_by_name(&plan.network.chain), &plan).unwrap());

    let document = genesis::document(&plan, &job(false)).unwrap();
    let text = document.to_string();
    assert!(
        !text.contains("uwasm") && !text.contains("\"stake\"") && !text.contains("cosmos1"),
        "{text}"
    );
    assert_eq!(
        document["app_state"]["bank"]["balances"][0]["coins"][0]["denom"],
        "ufee"
    );
    assert_eq!(document["consensus_params"]["block"]["max_gas"], "7");
}

#[test]
fn reports_keys_without_an_effect() {
    for (key, guess) in [
        ("app.prunning", "app.pruning"),
        ("app.cache", "app.wasm.cache"),
        (
            "genesis.app_state.gouv.params.min_deposit",
            "genesis.app_state.gov.params.min_deposit",
        ),
        (
            "genesis.app_state.mint.params.mint_denum",
            "genesis.app_state.mint.params.mint_denom",
        ),
        (
            "genesis.app_state.gov.voting_params.voting_period",
            "genesis.app_state.gov.params.voting_period",
        ),
    ] {
        let error = detect(&plan_with(&[(key, json!("1"))]), &job(false)).unwrap_err();
        assert!(error.reason.contains(key), "{error}");
        assert!(error.reason.ends_with(&format!("did you mean `{guess}`?")), "{error}");
    }
    for key in ["app.wasm.simulation_gas_limit", "genesis.app_state.wasm.limits.size"] {
        detect(&plan_with(&[(key, json!("1"))]), &job(false)).unwrap();
    }
}

#[test]
fn rejects_a_consensus_parameter_of_another_version() {
    let set = |table: &str| {
        let key = format!("genesis.{table}.vote_extensions_enable_height");
        detect(&plan_with(&[(&key, json!(1))]), &job(false))
    };
    set("consensus.params.abci").unwrap();
    set("consensus_params.abci").unwrap();
    let error = set("consensus.params.feature").unwrap_err().to_string();
    assert!(error.contains("no effect"), "{error}");
}

#[test]
fn the_definition_file_lists_the_detected_keys() {
    assert_eq!(crate::cosmos::INFO.detected_keys, KEYS);
}
