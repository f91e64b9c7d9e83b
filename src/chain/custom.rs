//! A chain that the scenario describes itself: any program, and how its nodes are asked (`chain = "custom"`).
//!
//! Nothing is known of it but what the file says, and what it does not say is not judged. Its texts are filled in here: where a node listens, whom it
//! dials, where its files are. Each pair of nodes dials from both sides, as with the other chains that somebody else wrote, so that a node which
//! starts again is connected at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;
use trialnet_model::custom::{Custom as Described, fill};
use trialnet_model::quorum::Engine;
use trialnet_model::spec::{Addresses, File, Job, JobOutput, NodeSpec, Port, Program, Write};
use trialnet_model::{Ms, Network, Node, Plan, Version};

use super::{
    ChainAdapter, ChainError, ConfigProblem, Dialect, ForeignKeys, HOME, Rendered, ValidatorKey, addresses_of,
    chain_id, default_lag, dialled, ethereum, home, single, topology,
};

/// The adapter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Custom;

/// A node's only component.
const COMPONENT: &str = "node";
/// Up to this many nodes all are peers of one another.
const SMALL: usize = 12;

impl ChainAdapter for Custom {
    fn name(&self) -> &'static str {
        "custom"
    }

    fn engine(&self) -> Engine {
        Engine::Unknown
    }

    fn dialect(&self, network: &Network) -> Dialect {
        let custom = network.custom.as_ref();
        custom.map_or(Dialect::Eth, |custom| custom.dialect.clone())
    }

    /// The file says what runs.
    fn default_version(&self) -> &'static str {
        "given"
    }

    fn version(&self, _name: &str) -> Option<Version> {
        None
    }

    fn key(&self, _seed: u64, _node: &str) -> Option<ValidatorKey> {
        None
    }

    fn default_block_time(&self) -> Ms {
        Ms::secs(1)
    }

    /// Its keys are placeholders, of which the file says what they mean.
    fn check_config(&self, _version: &str, _key: &str, _value: &Value) -> Result<(), ConfigProblem> {
        Ok(())
    }

    fn initial_height(&self, _network: &Network) -> Option<u64> {
        None
    }

    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        topology::both_ways(nodes, SMALL)
    }

    fn ports(&self, network: &Network) -> Vec<Port> {
        let custom = network.custom.iter();
        custom
            .flat_map(|custom| &custom.ports)
            .map(|(name, number)| Port::new(name.clone(), *number))
            .collect()
    }

    fn volumes(&self, _network: &Network) -> Vec<String> {
        vec![HOME.to_owned()]
    }

    fn components(&self, _network: &Network) -> Vec<&'static str> {
        vec![COMPONENT]
    }

    /// Generous, since nobody knows what a round without its leader costs there, nor how soon a node looks around for what it has missed.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let block = network.block_time;
        (
            Ms(20_000 + 10 * block.0),
            default_lag(block) + 10_000_u64.div_ceil(block.0.max(1)),
        )
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(vec![super::named_by_version(node, program(plan, node)?.0)])
    }

    fn prepare(&self, _plan: &Plan, _addresses: &Addresses) -> Result<Vec<Job>, ChainError> {
        Ok(Vec::new())
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        _outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let described = plan.network.custom.as_ref().ok_or_else(|| ChainError {
            what: "the network".into(),
            why: "nothing says what its nodes are".into(),
        })?;
        let nodes = plan.network.nodes.iter();
        let knocks = nodes
            .clone()
            .filter_map(|node| Some((node.name.clone(), knock(plan, described, node)?)));
        Ok(Rendered {
            nodes: nodes
                .enumerate()
                .map(|(index, node)| node_spec(plan, described, addresses, index, node))
                .collect::<Result<_, _>>()?,
            keys: ForeignKeys::new(),
            knocks: knocks.collect(),
        })
    }
}

fn node_spec(
    plan: &Plan,
    described: &Described,
    addresses: &Addresses,
    index: usize,
    node: &Node,
) -> Result<NodeSpec, ChainError> {
    let reserved = addresses_of(addresses, node)?;
    let home = home(node, reserved)?;
    let peers: Vec<String> = dialled(plan, addresses, index)?
        .into_iter()
        .map(|(peer, address)| peer_text(plan, described, peer, address))
        .collect();
    let block = plan.network.block_time.0;
    let value = |word: &str| {
        Some(match word {
            "name" => node.name.clone(),
            "index" => index.to_string(),
            "ip" => reserved.ip.to_string(),
            "home" => home.clone(),
            "version" => node.version.clone(),
            "chain_id" => chain_id(plan),
            "seed" => plan.seed.to_string(),
            "block_time_s" => seconds(block),
            "block_time_ms" => block.to_string(),
            "nodekey" => ethereum::node_key(plan.seed, &node.name).0,
            "peers" => peers.join(&described.separator),
            word => match node.config.get(word).or_else(|| plan.network.config.get(word)) {
                Some(Value::String(text)) => text.clone(),
                Some(value) => value.to_string(),
                None => reserved.ports.get(word)?.to_string(),
            },
        })
    };
    let args = described.args.iter().flat_map(|arg| {
        if !arg.contains("{peer}") {
            return vec![fill(arg, value)];
        }
        let with = |peer: &String| {
            fill(arg, |word| {
                if word == "peer" {
                    Some(peer.clone())
                } else {
                    value(word)
                }
            })
        };
        peers.iter().map(with).collect()
    });
    let files = described.files.iter().map(|(path, text)| File {
        volume: HOME.into(),
        path: path.into(),
        content: fill(text, value).into_bytes(),
        secret: text.contains("{nodekey}"),
        write: Write::Always,
    });
    let (program, user) = program(plan, node)?;
    let mut spec = single(node, COMPONENT, program, args.collect(), files.collect());
    let component = &mut spec.components[0];
    component.env = (described.env.iter())
        .map(|(name, text)| (name.clone(), fill(text, value)))
        .collect();
    component.ports = described.ports.keys().cloned().collect();
    component.user = user;
    Ok(spec)
}

/// A peer as the file wants it written.
fn peer_text(plan: &Plan, described: &Described, peer: &Node, address: SocketAddr) -> String {
    fill(&described.peer, |word| {
        Some(match word {
            "address" => address.to_string(),
            "ip" => address.ip().to_string(),
            "port" => address.port().to_string(),
            "name" => peer.name.clone(),
            "index" => plan.node_index(&peer.name)?.to_string(),
            "enode" => ethereum::node_key(plan.seed, &peer.name).1,
            _ => return None,
        })
    })
}

/// What has to be said to a node at its port `p2p` before it answers; `None`: it speaks first, or is nobody's peer.
fn knock(plan: &Plan, described: &Described, node: &Node) -> Option<Vec<u8>> {
    if !described.dials() {
        return None;
    }
    if described.knock.is_empty() && described.peer.contains("{enode}") {
        return Some(ethereum::knock(plan.seed, &node.name));
    }
    described.knock_bytes().filter(|knock| !knock.is_empty())
}

/// Milliseconds as seconds, with a point only where there has to be one.
fn seconds(ms: u64) -> String {
    let text = format!("{}.{:03}", ms / 1000, ms % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The program of a node's version, and who runs it.
fn program(plan: &Plan, node: &Node) -> Result<(Program, Option<u32>), ChainError> {
    let Version {
        binary,
        image,
        program,
        user,
        reports: _,
    } = plan.versions.get(&node.version).cloned().unwrap_or_default();
    let of_binary = binary
        .as_ref()
        .map(|path| path.rsplit('/').next().unwrap_or(path).to_owned());
    let (Some(program), true) = (program.or(of_binary), binary.is_some() || image.is_some()) else {
        return Err(ChainError {
            what: node.name.clone(),
            why: format!("nothing says which program version {} is", node.version),
        });
    };
    let program = Program::Chain {
        binary,
        image,
        program,
        hint: "`[network.custom]` names it: a program on PATH, or a path".into(),
        table: format!("`[network.custom]` or {}", super::version_table(&node.version)),
        unset_env: Vec::new(),
    };
    Ok((program, user))
}

#[cfg(test)]
mod tests {
    use trialnet_model::ChainKind;
    use trialnet_model::spec::Component;

    use super::*;
    use crate::sample::{addresses, plan};
    use crate::{P2P, RPC};

    fn network(nodes: usize, described: Described) -> Plan {
        let mut plan = plan(ChainKind::Custom, nodes, 0);
        plan.network.custom = Some(described);
        plan.versions["given"].binary = Some("/opt/chaind".into());
        plan
    }

    fn described() -> Described {
        Described {
            args: vec![
                "--rpc={ip}:{rpc}".into(),
                "--peer={peer}".into(),
                "--all={peers}".into(),
            ],
            env: [("CHAIN_NAME".to_owned(), "{name} of {chain_id}".to_owned())].into(),
            files: [("conf/key".to_owned(), "{nodekey}".to_owned())].into(),
            ports: [(P2P.to_owned(), 26656), (RPC.to_owned(), 26657)].into(),
            peer: "{name}@{address}".into(),
            separator: ";".into(),
            knock: String::new(),
            dialect: Dialect::Eth,
        }
    }

    fn rendered(plan: &Plan) -> (Rendered, Vec<Component>) {
        let rendered = Custom.render(plan, &addresses(plan), &BTreeMap::new()).unwrap();
        let first = |node: &NodeSpec| node.components[0].clone();
        let components = rendered.nodes.iter().map(first).collect();
        (rendered, components)
    }

    #[test]
    fn texts_are_filled_in() {
        let plan = network(3, described());
        let (rendered, nodes) = rendered(&plan);
        let peers = ["validator-0@127.99.0.1:26656", "validator-2@127.99.0.3:26656"];
        assert_eq!(
            nodes[1].args,
            [
                "--rpc=127.99.0.2:26657".to_owned(),
                format!("--peer={}", peers[0]),
                format!("--peer={}", peers[1]),
                format!("--all={};{}", peers[0], peers[1]),
            ]
        );
        assert_eq!(nodes[1].env["CHAIN_NAME"], "validator-1 of a-test-c0ffee");
        assert!(nodes[1].files[0].secret);
        assert_ne!(nodes[0].files[0].content, nodes[1].files[0].content);
        assert!(rendered.knocks.is_empty(), "these speak first");
        let Program::Chain { program, .. } = &nodes[0].program else {
            panic!("{:?}", nodes[0].program);
        };
        assert_eq!(program, "chaind");
    }

    #[test]
    fn configuration_keys_are_placeholders() {
        let files = [("genesis".to_owned(), r#"{"fork":{fork},"by":"{by}"}"#.to_owned())].into();
        let mut plan = network(2, Described { files, ..described() });
        plan.network.config = [("fork".into(), 1000.into()), ("by".into(), "us".into())].into();
        plan.network.nodes[1].config = [("fork".into(), 20.into())].into();
        let (_, nodes) = rendered(&plan);
        assert_eq!(nodes[0].files[0].content, br#"{"fork":1000,"by":"us"}"#);
        assert_eq!(nodes[1].files[0].content, br#"{"fork":20,"by":"us"}"#);
    }

    #[test]
    fn whoever_needs_a_word_gets_it() {
        let knocks = |described: Described| rendered(&network(2, described)).0.knocks;
        let enode = Described {
            peer: "enode://{enode}@{address}".into(),
            ..described()
        };
        assert!(knocks(enode.clone())["validator-0"].len() > 100);
        let said = |knock: &str| {
            let knock = knock.to_owned();
            knocks(Described { knock, ..enode.clone() })["validator-0"].clone()
        };
        assert_eq!(said("hello\n"), b"hello\n");
        assert_eq!(said("0x00ff"), [0, 255]);
    }

    #[test]
    fn intervals_in_seconds() {
        assert_eq!([2_000, 500, 1_250, 60_000].map(seconds), ["2", "0.5", "1.25", "60"]);
    }
}
