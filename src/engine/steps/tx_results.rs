//! Signs the transactions of `tx.message`, and classifies a failed transaction as an infrastructure error or a finding.

use trialnet_chain::rpc::{Committed, Rpc};
use trialnet_chain::{ChainError, HOME, parse_messages};
use trialnet_model::command::Exit;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::{Record, TxEvent};
use trialnet_model::{Messages, Node, Tx};

use crate::backend::unsupported;
use crate::network::Network;

impl Network {
    /// Has the binary of the receiving node encode the messages of a `tx` step, and returns the signed transaction.
    pub(super) async fn sign_messages(&self, tx: &Tx, messages: &Messages) -> Result<Vec<u8>, InfraError> {
        let encoder = self.chain.capabilities().messages.zip(self.plan.node_index(&tx.node));
        let (encoder, index) = encoder.ok_or_else(|| unsupported("encode messages"))?;
        let failed = "cannot render the message";
        let rendered = self.variables().render_json(&messages.template);
        let list = parse_messages(rendered.context(InfraCode::Render, failed)?);
        let list = list.map_err(|reason| InfraError::new(InfraCode::InvalidTx, reason))?;

        let program = self.program_of(index).context(InfraCode::Render, failed)?;
        let addresses = self.addresses();
        let home = addresses.nodes.get(&tx.node).and_then(|node| node.volumes.get(HOME));
        let home = home.map(|home| home.to_string_lossy()).unwrap_or_default();
        let exec = encoder.encode_command(&tx.id, &list, &program, &home);
        let component = self.chain.layout(&self.plan.network).components.remove(0);
        let output = self.ops.nodes.exec(&tx.node, &component, &exec).await?;
        if output.exit != Exit::Code(0) {
            let (exit, cause) = (output.exit.describe(exec.timeout), output.explain());
            let message = format!("the chain's binary cannot encode the message: it {exit}{cause}");
            return Err(InfraError::new(InfraCode::InvalidTx, message));
        }
        // Older binaries print results on standard error.
        let printed = format!("{}\n{}", output.stderr, output.stdout);
        let signed = encoder.sign(&self.plan, &messages.from, &printed, &self.rpc[&tx.node]);
        signed.await.context(InfraCode::Rpc, "cannot sign the transaction")
    }

    /// Returns the name that stands for the current binary of the node with this index in a command.
    fn program_of(&self, index: usize) -> Result<String, ChainError> {
        let planned = &self.plan.network.nodes[index];
        let node = Node {
            version: self.version_of(&planned.name),
            ..planned.clone()
        };
        let programs = self.chain.programs(&self.plan, &node)?;
        let mut aliases = programs.iter().flat_map(|(_, program)| program.aliases());
        Ok(aliases.next().unwrap_or_default())
    }

    /// Returns whether a node's reason for rejecting a transaction, or the log of its failure in a block, shows that
    /// trialnet built the transaction wrongly.
    pub(super) fn is_malformed(&self, log: &str) -> bool {
        (self.chain.capabilities().transactions).is_some_and(|transactions| transactions.is_malformed(log))
    }

    /// Records an infrastructure error if `log` shows that trialnet built a transaction of the step `id` wrongly.
    pub(super) fn report_if_malformed(&self, id: &str, log: &str) {
        if self.is_malformed(log) {
            let message = format!("trialnet built an invalid transaction for {id}: {log}");
            self.engine.record(InfraError::new(InfraCode::InvalidTx, message));
        }
    }

    /// Records why a transaction of the step `id` failed in its block, if it did.
    pub(super) fn record_tx_failure(&self, id: &str, tx: &Committed) {
        if tx.code == 0 {
            return;
        }
        self.report_if_malformed(id, &tx.log);
        if !self.is_malformed(&tx.log) {
            let (id, reason) = (id.to_owned(), tx.describe_failure());
            let event = TxEvent::Failed { reason };
            self.engine.record(Record::Tx { id, event });
        }
    }
}

/// Resolves when a node reports that the transaction `hash` has failed in a block.
pub(super) async fn wait_for_failure(rpc: &Rpc, hash: &str) -> Committed {
    loop {
        match rpc.tx(hash).await {
            Ok(Some(tx)) if tx.code != 0 => return tx,
            Ok(Some(_)) => std::future::pending().await,
            _ => tokio::time::sleep(super::txs::POLL_INTERVAL.duration()).await,
        }
    }
}
