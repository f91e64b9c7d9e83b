//! Runs geth with Clique consensus.

use std::assert_matches;

use trialnet_model::{Action, Load, Step};

use super::*;

const VERSIONS: [&str; 2] = ["1.12.2", "1.13.15"];

fn step(index: usize, action: Action) -> Step {
    Step {
        index,
        id: None,
        name: None,
        when: None,
        during: None,
        change: None,
        continue_on_failure: false,
        background: false,
        allow: Vec::new(),
        fails_with: None,
        line: 1,
        action,
    }
}

fn load() -> Load {
    Load {
        checked: false,
        generation: None,
        service: None,
        id: "load".into(),
        rate: 10.0,
        ramp: Vec::new(),
        duration: Some(Ms::secs(1)),
        size: 100,
        call: None,
        nodes: vec!["validator-0".into()],
    }
}

fn tx() -> Tx {
    Tx {
        id: "transfer".into(),
        body: TxBody::Raw("hello=world".into()),
        node: "validator-0".into(),
        fails: None,
        from: None,
    }
}

fn sealers(version: &str, slot: u8) -> Net {
    let mut plan = plan("ethereum-clique", version, 3, 0, Ms::secs(1));
    plan.steps = vec![step(0, Action::Tx(tx())), step(1, Action::Load(load()))];
    Net::new(plan, slot)
}

/// Waits until the transaction has at least `above` confirmations, and returns its height and result code.
async fn wait_for_commit(rpc: &Rpc, hash: &str, above: u64) -> (u64, u64) {
    wait_until(&format!("{hash} is committed"), async || {
        match rpc.tx(hash).await.unwrap() {
            Some(receipt) if receipt.confirmations >= above => Ok((receipt.height, receipt.code)),
            receipt => Err(format!("{receipt:?}")),
        }
    })
    .await
}

/// Waits until the node has exactly these peers. Two of three sealers produce blocks before all links are up.
async fn wait_for_peers(rpc: &Rpc, expected: &[&str]) {
    wait_until(&format!("the peers are {expected:?}"), async || {
        let actual = rpc.peers().await.unwrap().names;
        (actual == expected).ok_or_else(|| format!("{actual:?}"))
    })
    .await;
}

#[tokio::test]
#[ignore = "needs chain binaries"]
async fn sealers_produce_blocks_and_commit_transfers() {
    for (slot, version) in (100..).step_by(4).zip(VERSIONS) {
        let mut net = sealers(version, slot);
        (0..3).for_each(|index| net.start(index));
        let mut chains = BTreeSet::new();
        for index in 0..3 {
            let status = net
                .wait_for_status(index, "three blocks", |status| status.height >= 3)
                .await;
            assert_eq!(status.version, version);
            assert_eq!(status.moniker, format!("validator-{index}"));
            assert!(!status.catching_up);
            chains.insert(status.chain);
        }
        assert_eq!(chains.len(), 1, "the genesis blocks differ: {chains:?}");
        let rpc = net.rpc(0);
        let key = |index| {
            validator_key(
                chain_by_name(&net.plan.network.chain),
                &net.plan,
                &trialnet_chain::ExternalKeys::new(),
                &format!("validator-{index}"),
            )
            .unwrap()
        };
        let known: BTreeSet<String> = (0..3).map(|index| key(index).address).collect();
        let set = rpc.validators(None).await.unwrap();
        let actual: BTreeSet<String> = set.validators.iter().map(|one| one.address.clone()).collect();
        assert_eq!(actual, known);
        assert!(known.contains(&rpc.leader().await.unwrap().address));
        wait_for_peers(&rpc, &["validator-1", "validator-2"]).await;

        let bytes = trialnet_chain::tx_bytes(
            trialnet_chains::chain_by_name(&net.plan.network.chain),
            &net.plan,
            &trialnet_chain::ExternalKeys::new(),
            &tx(),
            "1.13.15",
        )
        .unwrap();
        let hash = rpc.send_tx(&bytes).await.unwrap();
        let refused = rpc.send_tx(&bytes).await.unwrap_err();
        assert_matches!(refused, trialnet_rpc::RpcError::Refused { .. }, "{refused}");
        let mut hashes = vec![hash];
        for n in 0..70 {
            hashes.push(
                trialnet_chains::chain_by_name("ethereum-clique")
                    .capabilities()
                    .transactions
                    .unwrap()
                    .send_load(&net.plan, &load(), &rpc, &[n])
                    .await
                    .remove(0)
                    .unwrap(),
            );
        }
        for hash in &hashes {
            let receipt = wait_for_commit(&rpc, hash, 2).await;
            assert_eq!(receipt.1, 0, "the transaction failed");
            assert_eq!(
                wait_for_commit(&net.rpc(2), hash, 2).await,
                receipt,
                "the nodes disagree on the transaction's block"
            );
        }
        let last = wait_for_commit(&rpc, hashes.last().unwrap(), 2).await.0;
        let (headers, others) = (
            rpc.headers(1, last).await.unwrap(),
            net.rpc(1).headers(1, last).await.unwrap(),
        );
        assert_eq!(headers, others);
        assert!(headers.windows(2).all(|pair| pair[1].parent == pair[0].hash));
        assert_eq!(rpc.app_state(last).await, net.rpc(1).app_state(last).await);
    }
}

#[tokio::test]
#[ignore = "needs chain binaries"]
async fn a_killed_sealer_keeps_its_blocks() {
    let mut net = sealers("1.13.15", 110);
    (0..3).for_each(|index| net.start(index));
    let before = net.wait_for_status(1, "five blocks", |status| status.height >= 5).await;
    net.kill(1);
    net.start(1);
    let after = net.wait_for_status(1, "a response", |_| true).await;
    assert!(after.height + 1 >= before.height, "{after:?} after {before:?}");
    net.wait_for_status(1, "three more blocks", |status| status.height >= before.height + 3)
        .await;
}
