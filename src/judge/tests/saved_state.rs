//! Runs that start from the saved state of an earlier run.

use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::data::SavedHashes;

use super::*;

/// Returns a plan whose nodes start from the state of a run that took `time` milliseconds, and the last saved height.
fn plan_after_run(time: u64) -> (Plan, u64) {
    let mut plan = plan(4);
    let mut earlier = Sim::up(&plan);
    earlier.run(time);
    assert_passed(&earlier.finish());
    plan.network.initial_height = None;
    plan.network.data.hashes = earlier.judge.hashes_to_save();
    plan.network.data.heights = names(&[0, 1, 2, 3])
        .into_iter()
        .map(|node| (node, earlier.tip))
        .collect();
    (plan, earlier.tip)
}

/// Starts the nodes at the height `saved`. The observer reads no earlier block.
fn resume(plan: &Plan, saved: u64) -> Sim {
    let mut sim = Sim::begin(plan);
    (sim.tip, sim.height) = (saved, vec![saved; 4]);
    sim.ready();
    sim
}

#[test]
fn the_audit_compares_the_saved_hashes() {
    let (plan, saved) = plan_after_run(1000);
    assert_passed(&resume(&plan, saved).finish());

    for height in [1, saved] {
        let mut replaced = plan.clone();
        replaced.network.data.hashes.blocks[height as usize - 1].1 = "X".to_owned();
        let report = resume(&replaced, saved).finish();
        assert_eq!(
            summarize(&report.findings)[0],
            format!("SafetyViolated safety/hash-change of 0 at {height}")
        );
    }

    let mut replaced = plan;
    replaced.network.data.hashes.states[2].1 = "X".to_owned();
    let report = resume(&replaced, saved).finish();
    assert_eq!(
        summarize(&report.findings)[0],
        "SafetyViolated safety/app-state of 0 at 3"
    );
}

#[test]
fn saved_heights_must_be_read_unless_they_are_pruned() {
    let (plan, saved) = plan_after_run(1000);
    for (is_pruned, verdict) in [(false, Verdict::Inconclusive), (true, Verdict::Passed)] {
        let mut sim = resume(&plan, saved);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(2000);
        sim.mode[2] = Mode::Unpolled;
        sim.audit();
        sim.headers(2, saved + 1, sim.tip);
        (1..sim.tip).for_each(|height| sim.state(2, height, &format!("S{height}")));
        if is_pruned {
            sim.push(Record::Pruned {
                answer: PrunedAnswer::NotFound,
                node: names(&[2]).concat().into(),
                query: Query::Headers,
                below: saved + 1,
            });
        }
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn a_long_history_is_sampled_and_passed_on() {
    let mut plan = plan(4);
    plan.network.data.hashes = SavedHashes {
        blocks: (1..=1000).map(|height| (height, format!("B{height}"))).collect(),
        states: Vec::new(),
    };
    let SavedHashes { blocks, .. } = resume(&plan, 1000).judge.hashes_to_save();
    assert!(blocks.len() <= 400 && blocks.is_sorted());
    assert_eq!((blocks[0].0, blocks[blocks.len() - 1].0), (1, 1002));
}

#[test]
fn a_node_that_cannot_start_from_a_saved_state_fails_the_chain() {
    let (mut plan, _) = plan_after_run(0);
    plan.network.data.heights.remove("validator-3");
    for (i, code, line, expected) in [
        (0, 2, "panic: cannot load the store", "liveness/exit"),
        (0, 127, "cannot open shared object file", "infra/exit-at-start"),
        (0, 1, "bind: Address already in use", "infra/exit-at-start"),
        (3, 2, "panic: this node has no saved data", "infra/exit-at-start"),
    ] {
        let mut sim = Sim::begin(&plan);
        sim.node(i, exit_with(code, line));
        assert_eq!(sim.findings[0].code, expected, "{line}");
    }
}

#[test]
fn a_node_that_rejects_new_settings_does_not_fail_the_chain() {
    type Edit = fn(&mut trialnet_model::Network);
    let nothing: Edit = |_| {};
    let args: Edit = |network| network.overrides.network.args = CommandLine::Text("--wait=soon".to_owned());
    let env: Edit = |network| network.overrides.network.env = [("WAIT".to_owned(), "soon".to_owned())].into();
    let file: Edit = |network| network.overrides.network.files = [("a.toml".to_owned(), "wait = soon".into())].into();
    let config: Edit = |network| network.config = [("consensus.wait".to_owned(), "soon".into())].into();
    let node_config: Edit = |network| network.nodes[0].config = [("wait".to_owned(), "soon".into())].into();
    let of_other_node: Edit = |network| network.nodes[1].config = [("wait".to_owned(), "soon".into())].into();
    let code_after = |edit: Edit, line: &str| {
        let (mut plan, _) = plan_after_run(0);
        plan.saved_from = Some(Box::new(plan.clone()));
        edit(&mut plan.network);
        let mut sim = Sim::begin(&plan);
        sim.node(0, exit_with(1, line));
        sim.findings[0].code.as_str()
    };
    for edit in [args, env, file, config, node_config] {
        assert_eq!(code_after(edit, "Error: invalid value"), "infra/exit-at-start");
        assert_eq!(code_after(edit, "panic: bad duration \"soon\""), "infra/exit-at-start");
        assert_eq!(code_after(edit, "panic: consensus store is corrupt"), "liveness/exit");
    }
    for edit in [nothing, of_other_node] {
        assert_eq!(code_after(edit, "Error: the store is corrupt"), "liveness/exit");
        for usage_error in [
            "Error: unknown flag: --removed",
            "Error: unknown shorthand flag: 'x' in -x",
            "Error: unknown command \"node\" for \"cometbft\"",
            "error: unrecognized subcommand 'run'",
            "noded: invalid option -- 'x'",
        ] {
            assert_eq!(code_after(edit, usage_error), "infra/exit-at-start", "{usage_error}");
        }
    }
}

fn exit_with(code: i32, line: &str) -> NodeEvent {
    NodeEvent::Exited {
        component: "node".to_owned(),
        pid: 101,
        generation: 1,
        code: Some(code),
        signal: None,
        requested: false,
        tail: vec![line.to_owned()],
        cause: None,
    }
}
