//! Checks that misbehaviors change what a devnode does and reports.

use super::*;

#[test]
#[ignore = "starts node processes"]
fn rpc_misbehaviors_return_false_hashes_and_heights() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    for (index, spec) in ["wrong-hash@4", "height-regression=3@8", "app-hash@5"]
        .iter()
        .enumerate()
    {
        net.nodes[index].start_with(&[spec]);
    }
    net.nodes[3].start();
    net.nodes[3].wait_for_height(10);
    let [liar, back, state, honest] = &net.nodes[..] else {
        panic!()
    };
    liar.wait_for_height(6);
    for height in 3..=5 {
        let same = liar.hash(height).unwrap() == honest.hash(height).unwrap();
        assert_eq!(same, height != 4, "height {height}");
    }
    let commit = liar.result("/commit?height=4").unwrap();
    let hash = &commit["signed_header"]["commit"]["block_id"]["hash"];
    assert_eq!(
        hash,
        &Value::from(liar.hash(4).unwrap()),
        "`/commit` and `/blockchain` must report the same false hash"
    );

    // The reported height stays three below the true height, which keeps rising.
    let committed = |node: &Node| {
        let log = node.log();
        let (_, last) = log.rsplit_once("committed height=").unwrap();
        last.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    let before = committed(back);
    let shown = back.height().unwrap();
    honest.wait_for_height(shown + 3);
    // This node may be one block ahead of the honest one.
    let after = honest.height().unwrap() + 1;
    assert!((before..=after).contains(&(shown + 3)), "{before} {shown} {after}");
    assert!(back.hash(shown + 3).is_err() || back.height().unwrap() >= shown + 3);

    state.wait_for_height(7);
    let app_hash = |node: &Node, height: u64| {
        node.result(&format!("/block_results?height={height}")).unwrap()["app_hash"].to_string()
    };
    assert_eq!(app_hash(state, 4), app_hash(honest, 4));
    assert_ne!(app_hash(state, 5), app_hash(honest, 5));
    let info = |node: &Node| node.result("/abci_info").unwrap()["response"]["last_block_app_hash"].to_string();
    assert_ne!(
        info(state),
        info(honest),
        "the true state is constant without transactions, so the false app hash must differ"
    );

    // Clears the misbehaviors.
    for node in &net.nodes[..3] {
        node.result("/behave").unwrap();
    }
    net.wait_for_blocks(1);
    net.assert_agreement();
    let (status, error) = honest.get("/misbehave?spec=%22invalid%22").unwrap();
    assert_eq!(status, 500);
    assert!(
        error["error"]["data"]
            .as_str()
            .unwrap()
            .contains("valid misbehaviors: stall-as-proposer")
    );
}

#[test]
#[ignore = "starts node processes"]
fn hang_lag_and_freeze_are_observable_and_reversible() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(3);
    let node = &net.nodes[1];
    misbehave(node, "hang");
    assert!(node.is_unresponsive(), "a hung node must not respond");
    node.result("/behave").unwrap();
    net.wait_for_blocks(2);
    for kind in ["lag", "freeze"] {
        misbehave(node, kind);
        let stuck = node.height().unwrap();
        net.nodes[0].wait_for_height(stuck + 8);
        let status = node.result("/status").unwrap();
        let height = number(&status["sync_info"]["latest_block_height"]).unwrap();
        assert!(height <= stuck + 1, "{kind}: height rose from {stuck} to {height}");
        if kind == "lag" {
            assert_eq!(status["sync_info"]["catching_up"], false);
        }
        node.result("/behave").unwrap();
        net.wait_for_blocks(3);
    }
    net.assert_agreement();
}

#[test]
#[ignore = "starts node processes"]
fn silent_and_stalling_validators_cost_rounds_but_not_safety() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.start();
    net.wait_for_height(2);
    misbehave(&net.nodes[0], "stall-as-proposer");
    net.wait_for_blocks(6);
    assert!(net.nodes[1].log().contains("new round"), "a round must have failed");
    let stalls = net.nodes[0].result("/validators").unwrap();
    assert_eq!(stalls["total"], "4");
    net.nodes[0].result("/behave").unwrap();
    // With one validator silent and one down there is no quorum, even from the silent validator's view.
    misbehave(&net.nodes[0], "silent");
    net.wait_for_blocks(4);
    net.nodes[3].kill();
    net.assert_halted(Duration::from_secs(2));
    net.nodes[0].result("/behave").unwrap();
    net.wait_for_blocks(4);
    net.assert_agreement();
}

#[test]
#[ignore = "starts node processes"]
fn crash_exits_at_its_height_and_slow_start_delays_startup() {
    let mut net = Net::new(&[10; 4], &mesh(4));
    net.nodes[0].start_with(&["crash@4"]);
    net.nodes[1].start_with(&["slow-start=2s"]);
    let started = Instant::now();
    net.nodes[2].start();
    net.nodes[3].start();
    let mut child = net.nodes[0].child.take().unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(13));
    assert!(net.nodes[0].log().contains("committed height=4"));
    net.nodes[1].wait_for_height(1);
    assert!(started.elapsed() >= Duration::from_secs(2), "{:?}", started.elapsed());
    // After a restart the node continues from its committed blocks.
    net.nodes[0].start();
    net.wait_for_blocks(3);
    net.assert_agreement();
}
