//! The expectations of the scenario language.
//!
//! Each is one module with its TOML table, its grammar, its examples and its translation to a condition. The module
//! registers itself, so its `mod` line below is all that the parser, the schema and the CLI need. The checks that
//! expectations share are in `validate/steps/expect.rs`.

mod balances;
mod block_time;
mod committed;
mod evidence;
pub(crate) mod finality;
mod halt;
mod height;
mod lag;
mod latency;
mod log;
mod metric;
mod packet;
mod participation;
mod peers;
mod progress;
mod recovery;
mod reorg;
mod resource;
mod restarts;
mod rpc;
mod series;
mod subscription;
mod throughput;
mod tx;
mod usage;
mod validators;
mod version;

#[cfg(test)]
mod grammar_tests;

/// The imports that the modules share.
mod prelude {
    pub(super) use trialnet_model::codes::scenario as code;
    pub(super) use trialnet_model::series::{BuiltinSeries, Series, Statistic};
    pub(super) use trialnet_model::*;

    pub(super) use crate::expectation_type::Part::{Applies, Meaningless, Required};
    pub(super) use crate::expectation_type::{ExpectationTable, ExpectationType, Grammar, Part, Tests};
    pub(super) use crate::raw::{At, OptionalKey as _, tables};
    pub(super) use crate::validate::phase_results::CheckedNetwork;
    pub(super) use crate::validate::steps::expect::ExpectStep;
    pub(super) use crate::validate::steps::references::RefKind;
}
