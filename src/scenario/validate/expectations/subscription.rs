//! The `subscription` expectation.

use serde_json::{Value, json};
use trialnet_chain::RPC;
use trialnet_model::record::load::MIN_BLOCKS;
use trialnet_model::series::{Counter, Subscription};
use trialnet_rpc::{COMET_EVENTS, comet_equalities};

use super::prelude::*;
use crate::diag::{did_you_mean, nearest};
use crate::validate::chain::query::find_port;
use crate::validate::network::services::common_layout;
use crate::validate::template::check_shown_template;

tables! {
    /// Subscribes to each node over a WebSocket, and counts the events. By default, the step waits for one. Trialnet
    /// subscribes again if it loses the connection.
    ExpectSubscription "`subscription`" = "query" {
        /// CometBFT: the events to subscribe to, such as "tm.event='NewBlockHeader'". A template.
        query: String,
        /// Instead of `query`: the JSON-RPC method that subscribes, such as "eth_subscribe".
        request: String,
        /// The parameters of `request`, such as ["newHeads"]. Strings are templates.
        params: Value,
        /// Name of the node's port. Default: "rpc".
        port: String,
        /// HTTP path of the WebSocket. Default: "/websocket" with `query`, and otherwise "/".
        path: String,
        /// If true, each block that a node commits while it is subscribed to must have an event within 3s. Requires
        /// `for`, with at least five block times and 5s.
        every_block: bool,
    }
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cometbft"
validators = 4

[[steps]]
expect.subscription.query = "tm.event='NewBlockHeader'"
expect.subscription.every_block = true
expect.subscription.for = "30s"
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectSubscription>(
    Grammar::SERIES_OF_NODES,
    EXAMPLES
));

impl ExpectationTable for ExpectSubscription {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let call = self.validate_call(step)?;
        let Some(every_block) = self.every_block.as_ref().filter(|every| every.value) else {
            if step.has_any(&["equals", "at_most"]) && !step.has_window() {
                let message = "a maximum of events has no meaning without a period";
                let help = "add `for`, the time for which the events are counted";
                return step.out.reject(code::BOUNDS, &step.span, message, "needs `for`", help);
            }
            if !step.has_any(&["equals", "at_least", "at_most", "same"]) {
                step.predicate.at_least = Some(At::new(&step.span, 1.into()));
            }
            return step.on_series(Series::Counter(Counter::Events(call)));
        };
        let others = [
            "equals",
            "at_least",
            "at_most",
            "same",
            "statistic",
            "percentile",
            "within",
            "never",
        ];
        if let Some(&(key, at)) = step.present.among(&others).first() {
            let message = format!("`{key}` has no meaning with `every_block`, which demands each block of a period");
            let help = format!("use `every_block` with `for`, or `{key}` to count the events");
            return step.out.reject(code::NO_EFFECT, at, message, "conflicting key", help);
        }
        let least = (step.ctx.plan.network.block_time * MIN_BLOCKS).max(MIN_DURATION);
        if step.window.r#for.value() < Some(least) {
            let message = "`every_block` needs a period in which a missing event can show";
            let help = format!("use `for` with at least \"{least}\"");
            return step
                .out
                .reject(code::BOUNDS, &every_block.key, message, "needs a longer `for`", help);
        }
        step.predicate.at_most = Some(every_block.with(0.into()));
        step.set_statistic(Statistic::Last)?;
        step.on_series(Series::Counter(Counter::MissedBlocks(call)))
    }
}

/// The shortest `for` with `every_block`. It exceeds the time for which the engine waits for an event.
const MIN_DURATION: Ms = Ms::secs(5);

/// The key of a CometBFT query that selects the kind of event.
const EVENT_KEY: &str = "tm.event";

/// Rejects a CometBFT query whose event is misspelled. A node accepts it, and its silence would then meet a maximum, or
/// be blamed on the node.
fn check_event(step: &mut ExpectStep<'_, '_>, query: &At<&str>) -> Option<()> {
    let forbids_events = step.has_any(&["equals", "at_most", "same", "never"]);
    let condition = comet_equalities(query).find(|(key, _)| strsim::damerau_levenshtein(key, EVENT_KEY) <= 1);
    let (message, help) = match condition {
        _ if query.matches(EVENT_KEY).count() > 1 => (
            "the query names several events, but each event has one name".to_owned(),
            "use one step for each".to_owned(),
        ),
        Some((EVENT_KEY, event)) if COMET_EVENTS.contains(&event) => return Some(()),
        // A fork may have further events. To demand one is safe.
        Some((EVENT_KEY, event)) if forbids_events || nearest(event, &COMET_EVENTS).is_some() => {
            (format!("unknown event '{event}'"), did_you_mean(event, COMET_EVENTS))
        }
        None if forbids_events => (
            "the query names no event, so a misspelled one would pass this test".to_owned(),
            format!("begin it with a condition such as \"{EVENT_KEY}='Tx'\""),
        ),
        Some((EVENT_KEY, _)) | None => return Some(()),
        Some((key, _)) => (format!("unknown key `{key}`"), format!("write `{EVENT_KEY}`")),
    };
    step.out
        .reject(code::QUERY, &query.at, message, "may match nothing", help)
}

impl ExpectSubscription {
    fn validate_call(&self, step: &mut ExpectStep<'_, '_>) -> Option<Subscription> {
        let (method, params, path) = match (&self.query, &self.request, &self.params) {
            (Some(query), None, None) if !query.trim().is_empty() => {
                ("subscribe", query.with(json!([query.value])), "/websocket")
            }
            (None, Some(method), params) => (method.as_str(), params.clone().unwrap_or(method.with(json!([]))), "/"),
            _ if step.ctx.has_parse_error => return None,
            _ => {
                let message = "`subscription` requires either `query`, or `request` with its `params`";
                let help = "write `query = \"tm.event='NewBlockHeader'\"`, or `request = \"eth_subscribe\"` and \
                            `params = [\"newHeads\"]`";
                return step
                    .out
                    .reject(code::QUERY, &step.span, message, "names no events", help);
            }
        };
        let variables = step.ctx.step_variables(None)?;
        let rendered = check_shown_template(&params.at, || variables.render_json(&params), step.out)?;
        if method == "subscribe"
            && let Some(query) = rendered[0].as_str().or(rendered["query"].as_str())
        {
            check_event(step, &params.with(query))?;
        }
        if let Some(path) = self
            .path
            .as_ref()
            .filter(|path| !path.starts_with('/') || path.contains(' '))
        {
            let help = "write a path such as \"/websocket\"";
            return step
                .out
                .reject(code::QUERY, &path.at, "invalid path", "not an HTTP path", help);
        }
        let port = self.port.clone().unwrap_or_else(|| At::new(&step.span, RPC.to_owned()));
        Some(Subscription {
            port: find_port(&port, &common_layout(step.ctx.net, step.nodes.as_ref())?, step.out)?,
            path: self.path.value().unwrap_or_else(|| path.to_owned()),
            method: method.to_owned(),
            params: params.value,
        })
    }
}
