//! The groups of keys that expectations share with other tables.

use serde_json::Value;
use trialnet_model::Ms;

use super::table::tables;
use super::value::Named;

tables! {
    /// The keys that set when an expectation's condition must hold.
    WindowKeys "this expectation" {
        /// The condition must become true within this time. Without a window, it is checked once, unless the
        /// expectation says that it waits.
        within: Ms,
        /// The condition must hold continuously for this duration.
        r#for: Ms,
        /// If true, the expectation fails if its condition holds at any time from this step to the end of the run.
        never: bool,
    }

    /// The labels and the endpoint of a Prometheus metric.
    MetricKeys "this metric" {
        /// Labels that a series of the metric must have, for example { step = "Commit" }.
        labels: Named<String>,
        /// Name of the port that serves the metrics. Default: "metrics".
        port: String,
        /// HTTP path of the metrics. Default: "/metrics".
        path: String,
    }

    /// The tests of a value. All given tests must hold.
    PredicateKeys "this expectation" {
        /// Expected value, of any type. A number also equals a string that contains it. Strings are templates.
        equals: Value,
        /// Minimum value (inclusive): a number, or a template that gives one.
        at_least: Value,
        /// Maximum value (inclusive): a number, or a template that gives one.
        at_most: Value,
        /// Text that the value must contain. It is a template.
        contains: String,
        /// Regular expression that must match a part of the value. It is a template.
        matches: String,
    }
}

impl Clone for WindowKeys {
    fn clone(&self) -> Self {
        Self {
            within: self.within.clone(),
            r#for: self.r#for.clone(),
            never: self.never.clone(),
            present: self.present.clone(),
        }
    }
}

impl Clone for PredicateKeys {
    fn clone(&self) -> Self {
        Self {
            equals: self.equals.clone(),
            at_least: self.at_least.clone(),
            at_most: self.at_most.clone(),
            contains: self.contains.clone(),
            matches: self.matches.clone(),
            present: self.present.clone(),
        }
    }
}
