//! The built-in chains that consist of nothing but a definition file.

use trialnet_model::definition::Definition;
use trialnet_model::{Ms, Network, Version};

use super::Defined;
use crate::rpc::{Connection, NodeClient};
use crate::{Chain, ChainCapabilities, ChainInfo, Configuration, Queries};

/// A chain that behaves like a scenario's own definition, with the text in [`ChainInfo::definition_file`].
pub(crate) struct Shipped(ChainInfo);

pub(crate) const CITA_CLOUD: Shipped = Shipped(ChainInfo {
    definition_file: Some(include_str!("cita-cloud.toml")),
    block_time_step: Ms::secs(1),
    needs_binary: false,
    install_hint: Some(
        "build the service from its repository at github.com/cita-cloud and put it on PATH as `REPOSITORY-VERSION`, \
         or name another program with `components.NAME.binary` in a version of the scenario",
    ),
    template: Some(include_str!("../starter/cita-cloud.toml")),
    ..ChainInfo::new("cita-cloud", "CITA-Cloud 6.7 with overlord consensus.", "")
});

pub(crate) const CITA_CLOUD_RAFT: Shipped = Shipped(ChainInfo {
    name: "cita-cloud-raft",
    description: "CITA-Cloud 6.7 with Raft consensus.",
    definition_file: Some(include_str!("cita-cloud-raft.toml")),
    template: None,
    ..CITA_CLOUD.0
});

impl Chain for Shipped {
    fn info(&self) -> &ChainInfo {
        &self.0
    }

    fn version(&self, _name: &str) -> Option<Version> {
        None
    }

    fn definition(&self, network: &Network) -> Definition {
        Defined.definition(network)
    }

    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Defined.client(connection, queries)
    }

    fn configuration(&self) -> &dyn Configuration {
        &Defined
    }

    fn capabilities(&self) -> ChainCapabilities {
        Defined.capabilities()
    }
}
