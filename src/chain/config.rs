//! Validation of the keys under `config`, for chains that list their keys in a table.

use serde_json::Value;

/// Why trialnet manages a key that lists peers; see [`ValueKind::Managed`].
pub const PEERS: &str = "peers are determined by the network's topology, which a group's `peers` changes";
/// Why trialnet manages a key that names a file.
pub const FILES: &str = "trialnet writes the node's files";
/// Why trialnet manages a key that sets a listening address.
pub const LISTENS: &str = "the node listens on addresses that trialnet allocates";
/// Why trialnet manages a key that opens a further port.
pub const PORT: &str = "the feature needs an extra port, which trialnet does not allocate";
/// Why trialnet manages a key that sets the block interval.
pub const BLOCK_TIME: &str = "the block interval is set by `block_time`";
/// Why trialnet manages a key that names the node.
pub const NODE_NAME: &str = "the value is always the node's name";

/// A configuration key or value that the chain would reject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The error message for the user, which names the key.
    pub message: String,
    /// A suggested fix.
    pub help: Option<String>,
    /// `true` if the key itself is not allowed, `false` if its value is invalid.
    pub key: bool,
}

impl ConfigProblem {
    /// Creates the problem of a key that is not allowed.
    pub fn of_key(message: String) -> Self {
        Self {
            message,
            help: None,
            key: true,
        }
    }

    /// Creates the problem of an invalid value.
    pub fn of_value(message: String) -> Self {
        Self {
            key: false,
            ..Self::of_key(message)
        }
    }

    /// Creates the error "`key` takes `expected`, not `value`", where `expected` is a phrase such as "a string".
    pub fn wrong_value(key: &str, expected: &str, value: &Value) -> Self {
        Self::of_value(format!("`{key}` takes {expected}, not {value}"))
    }

    /// Adds a suggested fix.
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Adds a "did you mean" help if one of the `known` keys resembles the unknown `key`.
    pub fn with_suggestion(self, key: &str, known: &[&str]) -> Self {
        // The most likely mistake is a missing section, followed by a typo.
        let same_end = known.iter().find(|known| known.rsplit('.').next() == Some(key));
        let distances = known
            .iter()
            .map(|known| (strsim::damerau_levenshtein(known, key), known));
        let nearest = distances.min().filter(|(distance, _)| *distance <= 1 + key.len() / 5);
        match same_end.or(nearest.map(|(_, known)| known)) {
            Some(guess) => self.with_help(format!("did you mean `{guess}`?")),
            None => self,
        }
    }
}

/// The values that a configuration key accepts.
#[derive(Clone, Copy, Debug)]
pub enum ValueKind {
    /// Any string.
    Text,
    /// A string for which the function returns `true`. The first field describes such strings in error messages.
    Matching(&'static str, fn(&str) -> bool),
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// A list of strings.
    TextList,
    /// `true` or `false`.
    Flag,
    /// Only `true` is accepted. The text explains why in error messages.
    True(&'static str),
    /// An integer of at least this value.
    AtLeast(i64),
    /// An integer in this inclusive range.
    Between(i64, i64),
    /// A non-negative number.
    Number,
    /// A block height at which a feature activates, or `false` if it never does.
    Height,
    /// No value is accepted, because trialnet sets the key itself. The text explains why in error messages.
    Managed(&'static str),
}

impl ValueKind {
    /// Returns whether a scenario may set a key of this kind.
    pub fn is_settable(self) -> bool {
        !matches!(self, Self::Managed(_))
    }

    /// Validates the value of `key` and returns it as TOML.
    ///
    /// # Errors
    /// If the key takes no such value.
    pub fn check(self, key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
        let text = value.as_str();
        let integer = value.as_i64();
        let (fits, expected) = match self {
            Self::Managed(reason) => {
                let message = format!("`{key}` is set by trialnet: {reason}");
                return Err(ConfigProblem::of_key(message).with_help("remove the key"));
            }
            Self::Text => (text.is_some(), "a string".into()),
            Self::Matching(description, test) => (text.is_some_and(test), description.into()),
            Self::OneOf(choices) => {
                let fits = text.is_some_and(|text| choices.contains(&text));
                (fits, format!("\"{}\"", choices.join("\" or \"")))
            }
            Self::TextList => {
                let fits = value.as_array().is_some_and(|list| list.iter().all(Value::is_string));
                (fits, "a list of strings".into())
            }
            Self::Flag => (value.is_boolean(), "`true` or `false`".into()),
            Self::True(reason) => (*value == true, format!("only `true` ({reason})")),
            Self::AtLeast(min) => (integer >= Some(min), format!("an integer of at least {min}")),
            Self::Between(min, max) => {
                let fits = integer.is_some_and(|integer| (min..=max).contains(&integer));
                (fits, format!("an integer from {min} to {max}"))
            }
            Self::Number => match value.as_f64() {
                Some(number @ 0.0..) => return Ok(number.into()),
                _ => (false, "a non-negative number".into()),
            },
            Self::Height => (
                integer >= Some(0) || *value == false,
                "a block height, or `false` to disable the feature".into(),
            ),
        };
        if fits && let Ok(converted) = toml::Value::try_from(value) {
            return Ok(converted);
        }
        Err(ConfigProblem::wrong_value(key, &expected, value))
    }
}
