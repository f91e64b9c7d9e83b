//! The keys of `[load]`, which a `load` step has too.

use serde_json::{Value, json};
use toml::de::DeValue;

use super::read::{At, Input, Read};
use super::table::{Definitions, tables};
use super::value::Selectors;
use crate::diag::Problem;

tables! {
    /// Sends transactions at a fixed rate in the background, until the steps and the chaos schedule finish.
    SteadyLoad "`load`" = "rate" {
        /// Transactions per second: greater than 0, at most 1000000. In a step, a table makes the load a ramp. Required
        /// unless the load is generated, whose default is 10.
        rate: Rate,
        /// If true, the transactions are generated: on a Cosmos SDK chain from all of its message types, and otherwise
        /// from the `operations` of its definition. Some are meant to fail. Default: false.
        generate: bool,
        /// Generated transactions of an earlier run, to send again at the same heights. `explore` writes this list.
        replay: Vec<At<Value>>,
        /// Transaction size in bytes, from 32 to 65536. Default: 64.
        size: u64,
        /// If true, clients record their writes or transfers, and every node is checked against them at the end of the
        /// run. `rate` is then an upper limit. Default: false.
        checked: bool,
        /// Nodes that receive the transactions, round-robin. Default: all nodes that are started and have no active
        /// fault when the load begins.
        nodes: Selectors,
        /// Sends the transactions through this Kubernetes Service, from a pod, instead of to `nodes`: "NAME", or
        /// "NAME:PORT" with the name or number of the Service's port.
        service: String,
    }

    /// A rate that rises in stages. The load ends after the first stage of which the chain commits less than 90 %, and
    /// reports the highest sustained rate.
    Ramp "`rate`" {
        /// Transactions per second in the first stage.
        from: f64 = required,
        /// Transactions per second in the last stage.
        to: f64 = required,
        /// How much the rate rises from one stage to the next. Default: `from`.
        step: f64,
    }
}

/// The `rate` of a load: transactions per second, or a ramp.
pub(crate) enum Rate {
    Constant(f64),
    Ramp(Ramp),
}

impl Read for Rate {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => Ramp::read(from, out).map(Self::Ramp),
            _ => f64::read(from, out).map(Self::Constant),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [f64::schema(definitions), Ramp::schema(definitions)] })
    }
}
