//! The rendering of definitions.

use trialnet_chain::{ChainError, JobOutputs, Rendered, render_network};
use trialnet_chain::{P2P, RPC};
use trialnet_model::Plan;
use trialnet_model::definition::Executable;
use trialnet_model::definition::spec::{File, WritePolicy};
use trialnet_model::definition::spec::{Job, JobOutput};
use trialnet_model::definition::{self, Definition, Handshake};
use trialnet_model::plan::command::CommandLine;
use trialnet_samples::{addresses, plan};

use crate::declarative::CUSTOM;

fn component(name: &str, port: &str, args: &str) -> definition::Component {
    definition::Component {
        name: name.into(),
        executable: Executable {
            binary: Some(format!("/opt/{name}d")),
            ..Executable::default()
        },
        args: CommandLine::Text(args.into()),
        ports: [(port.into(), definition::Port::default())].into(),
        ..definition::Component::default()
    }
}

fn job(name: &str, per_node: bool, run: &str, inputs: &[&str]) -> definition::Job {
    definition::Job {
        name: name.into(),
        per_node,
        run: CommandLine::Text(run.into()),
        inputs: inputs.iter().map(ToString::to_string).collect(),
        ..definition::Job::default()
    }
}

/// Returns a plan of two nodes, each with the components `chain` and `gossip`.
fn network(edit: impl FnOnce(&mut Definition)) -> Plan {
    let peers = "{% for peer in peers %} --peer {{ peer.name }}@{{ peer.dial.p2p }}{% endfor %}";
    let mut definition = Definition {
        components: vec![
            component("chain", RPC, "--rpc {{ node.ip }}:{{ node.ports.rpc }}"),
            component("gossip", P2P, peers),
        ],
        ..Definition::default()
    };
    edit(&mut definition);
    let mut plan = plan(Definition::CHAIN, 2, 0);
    plan.network.definition = Some(definition);
    plan
}

fn output(files: &[(&str, &str)]) -> JobOutput {
    let files = files
        .iter()
        .map(|(path, text)| ((*path).to_owned(), text.as_bytes().to_vec()));
    JobOutput {
        stdout: b"printed\n".to_vec(),
        files: files.collect(),
        ..JobOutput::default()
    }
}

fn render(plan: &Plan, outputs: &JobOutputs) -> Result<Rendered, ChainError> {
    render_network(&CUSTOM, plan, &addresses(plan), outputs)
}

fn next_jobs(plan: &Plan, outputs: &JobOutputs) -> Vec<Job> {
    trialnet_chain::next_jobs(&CUSTOM, plan, &addresses(plan), outputs).unwrap()
}

fn paths(files: &[File]) -> Vec<&str> {
    files.iter().filter_map(|file| file.path.to_str()).collect()
}

#[test]
fn each_component_has_its_own_arguments_and_ports() {
    let rendered = render(&network(|_| {}), &JobOutputs::new()).unwrap();
    let [chain, gossip] = &rendered.nodes[1].components[..] else {
        panic!("{rendered:?}");
    };
    assert_eq!(chain.args, ["--rpc", "127.99.0.2:26657"]);
    assert_eq!(gossip.args, ["--peer", "validator-0@127.99.0.1:26656"]);
    assert_eq!(gossip.ports, [P2P]);
    assert!(rendered.handshakes.is_empty(), "these nodes send data first");
}

#[test]
fn files_use_the_config_of_their_node_and_hide_private_keys() {
    let mut plan = network(|definition| {
        let files = [
            ("fork", "{{ config.fork }}"),
            ("key", "{{ node.keys.ed25519.private }}"),
        ];
        definition.files = files.map(|(path, text)| (path.into(), text.into())).into();
    });
    plan.network.config = [("fork".into(), 1000.into())].into();
    plan.network.nodes[1].config = [("fork".into(), 20.into())].into();
    let nodes = render(&plan, &JobOutputs::new()).unwrap().nodes;
    let (first, second) = (&nodes[0].components[0].files, &nodes[1].components[0].files);
    assert_eq!(
        (first[0].content.inline_bytes(), second[0].content.inline_bytes()),
        (&b"1000"[..], &b"20"[..])
    );
    assert!(!first[0].secret && first[1].secret);
}

#[test]
fn a_handshake_is_rlpx_or_fixed_bytes() {
    let payload = |handshake| {
        let plan =
            network(|definition| definition.components[1].ports.get_mut(P2P).unwrap().handshake = Some(handshake));
        render(&plan, &JobOutputs::new()).unwrap().handshakes["validator-0"][P2P].clone()
    };
    assert!(payload(Handshake::Rlpx).len() > 100);
    assert_eq!(payload(Handshake::Bytes(vec![0, 255])), [0, 255]);
}

#[test]
fn jobs_run_in_order_and_pass_on_their_output() {
    let plan = network(|definition| {
        let collect = "chaind collect {{ nodes[1].jobs.init.stdout }}";
        definition.jobs = vec![
            job("init", true, "chaind init {{ node.name }}", &[]),
            job("genesis", false, collect, &["init/gentx"]),
        ];
        definition.inputs = vec!["genesis".into()];
        definition.genesis = Some("genesis.json".into());
    });
    let mut outputs = JobOutputs::new();
    let round = next_jobs(&plan, &outputs);
    assert_eq!(round[1].commands, [["chaind", "init", "validator-1"]]);
    for (job, name) in round.iter().zip(["a", "b"]) {
        outputs.insert(
            job.name.clone(),
            output(&[(&format!("gentx/{name}"), ""), ("key", name)]),
        );
    }
    let round = next_jobs(&plan, &outputs);
    assert_eq!(round[0].commands, [["chaind", "collect", "printed"]]);
    assert_eq!(paths(&round[0].files), ["a", "b"]);

    outputs.insert("genesis".into(), output(&[("genesis.json", "{}")]));
    assert!(next_jobs(&plan, &outputs).is_empty(), "a node overwrites its genesis");
    let nodes = render(&plan, &outputs).unwrap().nodes;
    let files = &nodes[1].components[0].files;
    assert_eq!(paths(files), ["genesis.json", "gentx/b", "key"]);
    assert_eq!((files[0].write, files[0].secret), (WritePolicy::Always, false));
    assert_eq!((files[2].write, files[2].secret), (WritePolicy::Once, true));

    outputs.insert("genesis".into(), output(&[("config.toml", "")]));
    let round = next_jobs(&plan, &outputs);
    assert!(round.len() == 2 && round[0].commands.is_empty(), "{round:?}");
    assert_eq!(paths(&round[0].files), ["config.toml"]);
}

#[test]
fn an_input_must_select_files_that_do_not_conflict() {
    let error = |input: &str| {
        let plan = network(|definition| definition.inputs = vec![input.into()]);
        let outputs = [("init/validator-0", "a"), ("init/validator-1", "b")];
        let outputs = outputs.map(|(name, key)| (name.to_owned(), output(&[("keys/own", key)])));
        render(&plan, &outputs.into()).unwrap_err().reason
    };
    assert!(error("init").contains("different files named keys/own"));
    assert!(error("init/key").contains("has no files; job `init` has output [keys/own"));
}

#[test]
fn a_placeholder_stands_for_each_file_that_a_job_may_output() {
    let renders = |path: &str| {
        let plan = network(|definition| {
            definition.jobs = vec![job("init", false, "", &[])];
            definition.jobs[0].outputs = vec!["keys".into(), "gentx/*.json".into()];
            definition.files = [(
                "copy".into(),
                format!("{{{{ jobs.init.files['{path}'] }}}}").as_str().into(),
            )]
            .into();
        });
        trialnet_samples::render(&plan).is_ok()
    };
    assert!(renders("keys/own") && renders("gentx/a.json"));
    assert!(!renders("keystore"));
}

#[test]
fn vars_read_each_other_and_identify_the_validators() {
    let render = |second: &str| {
        let plan = network(|definition| {
            definition.vars = [("a", "{{ node.vars.b }}-id"), ("b", second)]
                .map(|(name, template)| (name.to_owned(), template.to_owned()))
                .into();
            definition.validator_id = Some("{{ nodes[node.index].vars.a }}".into());
        });
        render_network(&CUSTOM, &plan, &addresses(&plan), &JobOutputs::new())
    };
    let key = &render("n{{ node.index }}").unwrap().keys["validator-1"];
    assert_eq!((key.public.as_str(), key.address.as_str()), ("n1-id", "N1-ID"));
    let cycle = render("{{ node.vars.a }}").unwrap_err().to_string();
    assert!(
        cycle.contains("vars.a") && cycle.contains("unknown name `b`"),
        "{cycle}"
    );
}
