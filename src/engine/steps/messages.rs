//! Renders the messages of a transaction or a proposal, and has a node's binary encode them.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use trialnet_backend::unsupported;
use trialnet_chain::{ChainError, HOME, parse_messages};
use trialnet_files::text;
use trialnet_logs::crash::explain_output;
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::Exit;
use trialnet_model::{Messages, Node, NodeName, StepId};
use trialnet_template::Variables;

use super::revisions::Revisions;
use crate::environment::Environment;
use crate::network::Network;

pub(super) struct MessageEncoder {
    environment: Arc<Environment>,
    revisions: Arc<Revisions>,
}

impl MessageEncoder {
    pub(super) const fn new(environment: Arc<Environment>, revisions: Arc<Revisions>) -> Self {
        Self { environment, revisions }
    }

    /// Returns what the binary of `node` prints for the messages in `template`, which belong to the step `id`. `from`
    /// names their signer; without it, that is the governance authority.
    pub(super) async fn encode(
        &self,
        network: &Network,
        id: &StepId,
        node: &NodeName,
        from: Option<&str>,
        template: &Value,
    ) -> Result<String, InfraError> {
        let encoder = network.chain.capabilities().messages.zip(network.plan.node_index(node));
        let (encoder, index) = encoder.ok_or_else(|| unsupported("encode messages"))?;
        let failed = "cannot render the message";
        let rendered = render_with_files(template, &self.environment.variables(network));
        let list = parse_messages(rendered.context(InfraCode::Render, failed)?);
        let mut list = list.map_err(|reason| InfraError::new(InfraCode::InvalidTx, reason))?;
        let filled = encoder.fill_signers(&network.plan, from, &mut list, &network.rpc[node]);
        filled
            .await
            .context(InfraCode::Rpc, "cannot read the types of the chain's messages")?;

        let program = self.program_of(network, index).context(InfraCode::Render, failed)?;
        let addresses = network.addresses();
        let home = addresses.nodes.get(node).and_then(|node| node.volumes.get(HOME));
        let home = home.map(|home| home.to_string_lossy()).unwrap_or_default();
        let mut exec = encoder.encode_command(id, &list, &program, &home);
        exec.timeout = exec.timeout.max(network.plan.timeouts.start);
        let component = network.chain.layout(&network.plan.network).components.remove(0);
        let output = network.exec(node, &component, &exec).await?;
        if output.exit != Exit::Code(0) {
            let exit = output.exit.describe(exec.timeout);
            let cause = explain_output(&output);
            let message = format!("the chain's binary cannot encode the message: it {exit}{cause}");
            return Err(InfraError::new(InfraCode::InvalidTx, message));
        }
        // Older binaries print results on standard error.
        Ok(format!("{}\n{}", output.stderr, output.stdout))
    }

    /// Returns the name that stands for the current binary of the node with this index in a command.
    fn program_of(&self, network: &Network, index: usize) -> Result<String, ChainError> {
        let planned = &network.plan.network.nodes[index];
        let node = Node {
            version: self.revisions.version_of(&network.plan, &planned.name),
            ..planned.clone()
        };
        let programs = network.chain.programs(&network.plan, &node)?;
        let mut aliases = programs.iter().flat_map(|(_, program)| program.aliases());
        Ok(aliases.next().unwrap_or_default())
    }
}

/// Renders `template`, with each file that it names in Base64. Only the scenario names files: a table that an
/// expression gives may come from a node.
fn render_with_files(template: &Value, variables: &Variables) -> Result<Value, BoxError> {
    if let Some(path) = Messages::file_of(template) {
        let bytes = text::open(path).and_then(|file| text::read_bytes(file, Messages::MAX_FILE));
        let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        return Ok(BASE64.encode(bytes).into());
    }
    match template {
        Value::Array(list) => list.iter().map(|part| render_with_files(part, variables)).collect(),
        Value::Object(table) => {
            let mut rendered = serde_json::Map::new();
            for (key, part) in table {
                rendered.insert(key.clone(), render_with_files(part, variables)?);
            }
            Ok(rendered.into())
        }
        _ => Ok(variables.render_json(template)?),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_scenario_can_include_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"\0asm{{").unwrap();
        let named = json!({ "file": file.path() });
        let variables = Variables::default().with("answer", &named);
        let template = json!([{ "code": named, "other": "{{ answer }}", "own": { "file": "a.txt" } }]);
        assert_eq!(
            render_with_files(&template, &variables).unwrap(),
            json!([{ "code": "AGFzbXt7", "other": named, "own": { "file": "a.txt" } }])
        );
    }
}
