//! The table of RPC methods, and the methods that change the node.

use arc_malachitebft_core_types::Round;
use serde_json::{Value, json};
use trialnet_model::fault::misbehave::{Misbehaviour, Spec};

use super::responses::{Responses, RpcResult};
use super::{Host, Node};
use crate::codec::Flood;
use crate::encoding::Base64;
use crate::rpc::{Arguments, Reply, RpcError};
use crate::types::sha256;

/// The function that answers an RPC method, by kind of method.
#[derive(Clone, Copy, Debug)]
enum Method {
    /// One of CometBFT's methods.
    Comet(fn(&mut Node, &Arguments) -> RpcResult),
    /// A method that lists, enables or clears misbehaviors. Its response lists the enabled misbehaviors, and is sent
    /// even under the `hang` misbehavior.
    Control(fn(&mut Host, &Arguments) -> RpcResult<()>),
}

/// Every RPC method: its name and its handler.
const METHODS: &[(&str, Method)] = {
    use Method::{Comet, Control};
    &[
        ("health", Comet(|_, _| Ok(json!({})))),
        ("status", Comet(|node, _| Ok(Responses::of(&node.host).status()))),
        ("net_info", Comet(|node, _| Ok(Responses::of(&node.host).net_info()))),
        (
            "blockchain",
            Comet(|node, args| Responses::of(&node.host).blockchain(args)),
        ),
        ("block", Comet(|node, args| Responses::of(&node.host).block(args))),
        (
            "commit",
            Comet(|node, args| Responses::of(&node.host).signed_header(args)),
        ),
        (
            "block_results",
            Comet(|node, args| Responses::of(&node.host).block_results(args)),
        ),
        ("abci_info", Comet(|node, _| Ok(Responses::of(&node.host).abci_info()))),
        (
            "validators",
            Comet(|node, args| Responses::of(&node.host).validators(args)),
        ),
        ("consensus_state", Comet(|node, _| Ok(node.consensus_state()))),
        (
            "num_unconfirmed_txs",
            Comet(|node, _| Ok(Responses::of(&node.host).pending_txs())),
        ),
        ("broadcast_tx_sync", Comet(|node, args| node.host.broadcast_tx(args))),
        ("tx", Comet(|node, args| Responses::of(&node.host).tx(args))),
        ("misbehaviours", Control(|_, _| Ok(()))),
        ("misbehave", Control(misbehave)),
        ("behave", Control(behave)),
    ]
};

fn misbehave(host: &mut Host, arguments: &Arguments) -> RpcResult<()> {
    let text = arguments.text("spec").unwrap_or_default();
    let spec: Spec = text.parse().map_err(RpcError::arguments)?;
    if spec.kind.is_startup_only() {
        let name = spec.kind.name();
        return Err(RpcError::arguments(format!("{name} only takes effect at startup")));
    }
    host.enable_misbehaviour(spec);
    Ok(())
}

fn behave(host: &mut Host, _: &Arguments) -> RpcResult<()> {
    host.clear_misbehaviours();
    Ok(())
}

impl Node {
    pub(super) fn respond(&mut self, name: &str, arguments: &Arguments) -> Reply {
        let Some(&(_, method)) = METHODS.iter().find(|(known, _)| *known == name) else {
            return Reply::UnknownMethod(METHODS.iter().map(|(name, _)| *name).collect());
        };
        match method {
            Method::Control(control) => Reply::Result(control(&mut self.host, arguments).map(|()| {
                let specs: Vec<String> = self.host.misbehaviours.list().iter().map(Spec::to_string).collect();
                json!({ "misbehaviours": specs })
            })),
            Method::Comet(_) if self.host.misbehaves(Misbehaviour::Hang) => Reply::Never,
            Method::Comet(call) => match self.host.misbehaviours.response_fault() {
                Some(misbehaviour) => Reply::Corrupted(misbehaviour, call(self, arguments).unwrap_or_default()),
                None => Reply::Result(call(self, arguments)),
            },
        }
    }

    fn consensus_state(&self) -> Value {
        let driver = &self.core.driver;
        // The numbers of CometBFT's RoundStepType.
        let steps = [
            (driver.step_is_propose(), 3),
            (driver.step_is_prevote(), 4),
            (driver.step_is_precommit(), 6),
            (driver.step_is_commit(), 8),
        ];
        let step = steps
            .iter()
            .find(|(is_current, _)| *is_current)
            .map_or(1, |step| step.1);
        let (height, round) = (self.core.height(), self.core.round().as_u32().unwrap_or(0));
        let set = self.host.ledger.app().validators(height);
        let proposer = set.proposer(height, Round::new(round));
        json!({
            "round_state": {
                "height/round/step": format!("{height}/{round}/{step}"),
                "height": height.to_string(),
                "round": round,
                "step": step,
                "proposer": { "address": proposer.address, "name": proposer.name },
            },
        })
    }
}

impl Host {
    fn broadcast_tx(&mut self, arguments: &Arguments) -> RpcResult {
        let tx = Base64(arguments.bytes("tx")?);
        let hash = sha256(&tx.0);
        if self.mempool.contains(&hash) || self.ledger.find_tx(&hash).is_some() {
            return Err(RpcError::internal("tx already exists in cache"));
        }
        let (code, log) = match self.ledger.app().check(&tx.0) {
            Err(error) => (error.code(), error.to_string()),
            Ok(()) if self.mempool.add(tx.clone()) => {
                self.flood(Flood::Tx(tx));
                (0, String::new())
            }
            Ok(()) => return Err(RpcError::internal("mempool is full")),
        };
        Ok(json!({ "code": code, "data": "", "log": log, "codespace": "", "hash": hash }))
    }
}
