//! A chain that the scenario defines (`chain = "custom"`) by naming any node binary and how to query it.
//!
//! Trialnet checks only the properties that the scenario's queries expose. It fills in the placeholders for listen
//! addresses, peers and file paths. Two peers each open a connection to the other, so that a restarted node reconnects
//! at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;
use trialnet_model::custom::{Custom as Described, fill};
use trialnet_model::spec::{Addresses, File, JobOutput, NodeSpec, Port, Program};
use trialnet_model::{Network, Node, Plan, Version};

use super::render::{NodeContext, file, last_segment, named_by_version, render_nodes, version_table};
use super::rpc::{Connection, NodeClient, QueryClient};
use super::tx::Kvstore;
use super::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem, Configuration, NodeLayout, Queries, Rendered,
    chain_id, ethereum,
};

/// The chain that `[network.custom]` defines.
#[derive(Clone, Copy, Debug)]
pub(super) struct Custom;

/// The name of a node's only process.
const COMPONENT: &str = "node";

/// The name of the chain that `[network.custom]` defines.
pub const NAME: &str = "custom";

/// The constants of the custom chain. Its default version is a placeholder, because the scenario names the binary.
static INFO: ChainInfo = ChainInfo {
    template: Some(include_str!("starter/custom.toml")),
    ..ChainInfo::new(NAME, "Any node binary, as described in `[network.custom]`.", "given")
};

impl Chain for Custom {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    fn version(&self, _name: &str) -> Option<Version> {
        None
    }

    fn layout(&self, network: &Network) -> NodeLayout {
        let ports = network.custom.iter().flat_map(|custom| &custom.ports);
        let ports = ports.map(|(name, number)| Port::new(name.clone(), *number));
        NodeLayout::single(COMPONENT, ports.collect())
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(vec![named_by_version(node, program(plan, node)?)])
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        _outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let missing = || ChainError::new("the network", "`[network.custom]` is missing");
        let described = plan.network.custom.as_ref().ok_or_else(missing)?;
        let handshake = |node: &Node| {
            let payload = handshake_payload(plan, described, node)?;
            Some((node.name.clone(), [(crate::P2P.to_owned(), payload)].into()))
        };
        Ok(Rendered {
            handshakes: plan.network.nodes.iter().filter_map(handshake).collect(),
            ..render_nodes(plan, addresses, |context| node_spec(context, described))?
        })
    }

    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(QueryClient::new(connection, queries.cloned().unwrap_or_default()))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            transactions: Some(&Kvstore),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Custom {
    /// Accepts every key: a custom chain's keys only fill placeholders in the scenario's own arguments and files.
    fn check_config(&self, _version: &str, _key: &str, _value: &Value) -> Result<(), ConfigProblem> {
        Ok(())
    }

    fn initial_height(&self, _network: &Network) -> Option<u64> {
        None
    }
}

fn node_spec(context: &NodeContext<'_>, described: &Described) -> Result<NodeSpec, ChainError> {
    let NodeContext {
        plan, node, reserved, ..
    } = context;
    let peers = context.peers.iter();
    let peers = Vec::from_iter(peers.map(|(peer, address)| peer_text(plan, described, peer, *address)));
    let block = plan.network.block_time.0;
    let value = |placeholder: &str| {
        Some(match placeholder {
            "name" => node.name.clone(),
            "index" => context.index.to_string(),
            "ip" => reserved.ip.to_string(),
            "home" => context.home.clone(),
            "version" => node.version.clone(),
            "chain_id" => chain_id(plan),
            "seed" => plan.seed.to_string(),
            "block_time_s" => seconds(block),
            "block_time_ms" => block.to_string(),
            "nodekey" => ethereum::node_key(plan.seed, &node.name).0,
            "peers" => peers.join(&described.separator),
            placeholder => match context.setting(placeholder) {
                Some(Value::String(text)) => text.clone(),
                Some(value) => value.to_string(),
                None => reserved.ports.get(placeholder)?.to_string(),
            },
        })
    };
    let args = described.args.iter().flat_map(|arg| {
        if !arg.contains("{peer}") {
            return vec![fill(arg, value)];
        }
        let with = |peer: &String| {
            fill(arg, |name| {
                if name == "peer" {
                    Some(peer.clone())
                } else {
                    value(name)
                }
            })
        };
        peers.iter().map(with).collect()
    });
    let files = described.files.iter().map(|(path, text)| File {
        secret: text.contains("{nodekey}"),
        ..file(path, fill(text, value))
    });
    let mut spec = context.spec(COMPONENT, program(plan, node)?, &Vec::from_iter(args), files.collect());
    let component = &mut spec.components[0];
    component.env = (described.env.iter())
        .map(|(name, text)| (name.clone(), fill(text, value)))
        .collect();
    component.ports = described.ports.keys().cloned().collect();

    Ok(spec)
}

/// Formats a peer with the scenario's `peer` template.
fn peer_text(plan: &Plan, described: &Described, peer: &Node, address: SocketAddr) -> String {
    fill(&described.peer, |placeholder| {
        Some(match placeholder {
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

/// Returns the bytes that make a node respond on its P2P port; `None` if it sends data first or has no P2P port.
fn handshake_payload(plan: &Plan, described: &Described, node: &Node) -> Option<Vec<u8>> {
    if !described.has_p2p() {
        return None;
    }
    if described.handshake.is_empty() && described.peer.contains("{enode}") {
        return Some(ethereum::handshake_payload(plan.seed, &node.name));
    }
    described.handshake_bytes().filter(|handshake| !handshake.is_empty())
}

/// Formats milliseconds as seconds, without trailing zeros.
fn seconds(ms: u64) -> String {
    let text = format!("{}.{:03}", ms / 1000, ms % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Returns the binary or image that the scenario sets for the node's version.
fn program(plan: &Plan, node: &Node) -> Result<Program, ChainError> {
    let version = plan.versions.get(&node.version).cloned().unwrap_or_default();
    let file_name = version.binary.as_deref().map(|path| last_segment(path).to_owned());
    let has_source = version.binary.is_some() || version.image.is_some();
    let Some(program) = version.program.or(file_name).filter(|_| has_source) else {
        let reason = format!("no binary is set for version {}", node.version);
        return Err(ChainError::new(&node.name, reason));
    };
    Ok(Program::Chain {
        binary: version.binary,
        image: version.image,
        program,
        hint: "set `binary` in `[network.custom]` to a name on PATH or to a path".into(),
        table: format!("`[network.custom]` or {}", version_table(&node.version)),
        unset_env: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use trialnet_model::spec::Component;

    use super::*;
    use crate::sample::{addresses, plan};
    use crate::{P2P, RPC};

    fn network(nodes: usize, described: Described) -> Plan {
        let mut plan = plan("custom", nodes, 0);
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
            handshake: String::new(),
            queries: crate::BuiltinClient::Ethereum.into(),
        }
    }

    fn rendered(plan: &Plan) -> (Rendered, Vec<Component>) {
        let rendered = Custom.render(plan, &addresses(plan), &BTreeMap::new()).unwrap();
        let first = |node: &NodeSpec| node.components[0].clone();
        let components = rendered.nodes.iter().map(first).collect();
        (rendered, components)
    }

    #[test]
    fn placeholders_are_filled_in() {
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
        assert!(rendered.handshakes.is_empty(), "these nodes send data first");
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
    fn handshake_is_rlpx_or_the_configured_payload() {
        let handshakes = |described: Described| rendered(&network(2, described)).0.handshakes;
        let enode = Described {
            peer: "enode://{enode}@{address}".into(),
            ..described()
        };
        assert!(handshakes(enode.clone())["validator-0"][P2P].len() > 100);
        let payload = |handshake: &str| {
            let handshake = handshake.to_owned();
            handshakes(Described {
                handshake,
                ..enode.clone()
            })["validator-0"][P2P]
                .clone()
        };
        assert_eq!(payload("hello\n"), b"hello\n");
        assert_eq!(payload("0x00ff"), [0, 255]);
    }

    #[test]
    fn formats_milliseconds_as_seconds() {
        assert_eq!([2_000, 500, 1_250, 60_000].map(seconds), ["2", "0.5", "1.25", "60"]);
    }
}
