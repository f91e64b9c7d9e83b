//! The faults of the scenario language.
//!
//! Each fault is one module with its TOML table, its [`FaultType`] and its translation to backend actions. The module
//! registers itself, so its `mod` line below is all that the parser, the schema and the CLI need. The keys and checks
//! that faults share are in `validate/steps/fault.rs`.

mod bandwidth;
mod clock_skew;
mod cordon;
mod cut_link;
pub(crate) mod delay;
mod disk_fill;
mod disk_io;
mod disk_read_only;
mod dns;
mod drain;
mod isolate;
mod kill;
mod misbehave;
mod node_failure;
mod packet_anomalies;
pub(crate) mod packet_loss;
pub(crate) mod partition;
mod pause;
mod port;
mod power_loss;
mod restart;
mod service_links;
pub(crate) mod stop;
mod stress;
pub(crate) mod twin;

/// The imports that the fault modules share.
mod prelude {
    pub(super) use trialnet_model::codes::scenario as code;
    pub(super) use trialnet_model::*;

    pub(super) use crate::fault_type::{FaultStep, FaultTable, FaultType, Lowered};
    pub(super) use crate::raw::{At, OptionalKey as _, Selectors, keywords, tables};
    pub(super) use crate::validate::phase_results::Nodes;
    pub(super) use crate::validate::reporter::Reporter;
}
