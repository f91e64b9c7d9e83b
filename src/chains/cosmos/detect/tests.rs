use trialnet_chain::Configuration as _;
use trialnet_samples as sample;

use super::*;
use crate::cosmos::CosmosSdk;
use crate::cosmos::config::BOND_DENOM;

/// Returns the output of the setup job for a binary with the prefix `wasm` and the token `uwasm`.
fn job(feemarket: bool) -> JobOutput {
    let mut state = json!({
        "auth": {}, "bank": {}, "genutil": {},
        "staking": { "params": { "bond_denom": "uwasm", "min_commission_rate": "0.0" } },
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
        log: String::new(),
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
        "operator_prefix": "wasmvaloper", "consensus_prefix": "wasmvalcons", "commission_rate": "0.100000000000000000",
        "account_key_type": "/cosmos.crypto.secp256k1.PubKey", "coin_type": 118, "power_reduction": "1000000",
    });
    assert_eq!(json!(detected), expected);

    let keys = crate::cosmos::INFO.detected_keys.iter();
    let plan = plan_with(&keys.map(|key| (*key, json!("own"))).collect::<Vec<_>>());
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
    detect(
        &plan_with(&[("genesis.app_state.wasm.limits.size", json!("1"))]),
        &job(false),
    )
    .unwrap();

    let check = |key| CosmosSdk.check_with_binary(key, &json!("1"), &job(false));
    for (key, guess) in [("app.prunning", "app.pruning"), ("app.cache", "app.wasm.cache")] {
        assert_eq!(check(key).unwrap_err().help, Some(format!("did you mean `{guess}`?")));
    }
    assert_eq!(check("app.wasm.simulation_gas_limit"), Ok(()));
}

#[test]
fn validators_have_the_binarys_prefix_and_the_least_commission_of_the_genesis() {
    let prefixes = [
        "cro",
        "cropub",
        "crocncl",
        "crocnclpub",
        "crocnclcons",
        "crocnclconspub",
    ];
    let encode = |prefix| bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked(prefix), &[0; 20]).unwrap();
    let output = JobOutput {
        stdout: json!({ "formats": prefixes.map(encode) }).to_string().into(),
        stderr: Vec::new(),
        ..job(false)
    };
    let mut plan = plan_with(&[("genesis.app_state.staking.params.min_commission_rate", json!("0.25"))]);
    let detected = detect(&plan, &output).unwrap();
    assert_eq!(detected[CONSENSUS_PREFIX], "crocnclcons");
    plan.network.config.extend(detected);
    let document = genesis::document(&plan, &output).unwrap();
    let message = &document["app_state"]["genutil"]["gen_txs"][0]["body"]["messages"][0];
    assert!(message["validator_address"].as_str().unwrap().starts_with("crocncl1"));
    assert_eq!(message["commission"]["rate"], "0.250000000000000000");
    assert_eq!(message["commission"]["max_rate"], "0.250000000000000000");
}

#[test]
fn the_gas_price_satisfies_the_nodes_own_files_and_flags() {
    for (file, args) in [
        ("minimum-gas-prices = '0.5uwasm'", ""),
        (
            "minimum-gas-prices = \"0.5uwasm\"\n[grpc]\nport = {{ node.ports.grpc }}",
            "",
        ),
        ("", "--minimum-gas-prices=0.5uwasm"),
        ("", "--trace --minimum-gas-prices 0.5uwasm"),
    ] {
        let mut plan = plan_with(&[]);
        let settings = &mut plan.network.overrides.network;
        settings.files.insert(APP_FILE.to_owned(), file.into());
        settings.args = trialnet_model::plan::command::CommandLine::Text(args.to_owned());
        assert_eq!(
            detect(&plan, &job(false)).unwrap()[GAS_PRICE],
            "0.5uwasm",
            "{file}{args}"
        );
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
fn detects_ethereum_keys_and_the_base_fee() {
    // The output of evmd 0.8.0.
    let log = r#"$ simd keys add trialnet --dry-run
{"name":"trialnet","pubkey":"{\"@type\":\"/cosmos.evm.crypto.v1.ethsecp256k1.PubKey\",\"key\":\"Atyj\"}"}
$ simd keys add --help
      --coin-type uint32           coin type number for HD derivation (default 60)
"#;
    let mut job = JobOutput {
        log: log.to_owned(),
        ..job(false)
    };
    let mut document = genesis::default_document(&job).unwrap();
    document["app_state"]["evm"] = json!({ "params": { "evm_denom": "uwasm" } });
    document["app_state"]["feemarket"] = json!({ "params": { "base_fee": "1000000000.000000000000000000" } });
    job.files
        .insert("genesis/config/genesis.json".to_owned(), document.to_string().into());
    let words = "test test test test test test test test test test test junk";
    let mut plan = plan_with(&[]);
    plan.network
        .overrides
        .account_sources
        .insert("a".to_owned(), AccountSource::Mnemonic(words.to_owned()));
    plan.network.config = detect(&plan, &job).unwrap();
    assert_eq!(plan.network.config[GAS_PRICE], "2000000000uwasm");
    assert_eq!(power_reduction(&plan.network), 10_u128.pow(18));
    let address = crate::cosmos::account(&plan, &trialnet_chain::accounts::key_name("a")).address();
    assert_eq!(
        hex::encode(parse_address(&address).unwrap().1),
        "f39fd6e51aad88f6f4ce6ab8827279cfffb92266"
    );
}

#[test]
fn an_address_of_another_chain_is_refused() {
    let mut plan = plan_with(&[]);
    let address = AccountSource::Address(crate::cosmos::tx::encode_address(&[1; 20], "osmo"));
    plan.network.overrides.account_sources.insert("a".to_owned(), address);
    let error = detect(&plan, &job(false)).unwrap_err();
    assert!(
        error.reason.contains("`accounts.a` has an address of `osmo`"),
        "{error}"
    );
}
