//! The misbehaviors that can be enabled on a devnode, so that every verdict can be tested both passing and failing.
//!
//! A spec has the form `NAME[=VALUE][:PEER+PEER][@HEIGHT]`, for example `height-regression=3@20` or
//! `withhold-votes:validator-1`. It can be set in the configuration, on the command line or by RPC.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

/// Defines the misbehaviors, their parameters and their `trialnet explain` texts from one list.
macro_rules! misbehaviours {
    ($($what:ident = $name:literal, $value:expr, $peers:ident, $byzantine:literal, $title:literal;)*) => {
        /// A kind of misbehavior.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Misbehaviour {
            $(#[doc = $title] $what,)*
        }

        /// All misbehaviors.
        pub const ALL: &[Misbehaviour] = &[$(Misbehaviour::$what),*];

        /// The code and the title of each misbehavior.
        pub const CODES: &[crate::codes::Code] = &[$((concat!("misbehave/", $name), $title)),*];

        impl Misbehaviour {
            /// Returns the name used in a [`Spec`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$what => $name,)*
                }
            }

            /// Returns whether a node with this misbehavior may fail to vote correctly.
            #[must_use]
            pub const fn byzantine(self) -> bool {
                match self {
                    $(Self::$what => $byzantine,)*
                }
            }

            /// Returns the default of the misbehavior's parameter, and whether its spec must, may or must not name
            /// target peers.
            fn takes(self) -> (Value, PeerRule) {
                match self {
                    $(Self::$what => ($value, PeerRule::$peers),)*
                }
            }
        }
    };
}

misbehaviours! {
    // Consensus.
    StallAsProposer = "stall-as-proposer", Value::None, Forbidden, false,
        "the node never proposes in its turn, but votes normally";
    Silent = "silent", Value::None, Forbidden, true,
        "the node neither signs nor sends votes, but still proposes and follows the chain";
    WithholdVotes = "withhold-votes", Value::None, Required, true,
        "the node withholds its votes from the named peers; other peers do not forward them";
    WithholdProposals = "withhold-proposals", Value::None, Required, false,
        "the node withholds its proposals from the named peers; other peers do not forward them";
    DelayVotes = "delay-votes", Value::Time(Duration::from_millis(300)), Allowed, false,
        "the node delays its votes to all peers or to the named ones";
    DelayProposals = "delay-proposals", Value::Time(Duration::from_millis(300)), Allowed, false,
        "the node delays its proposals to all peers or to the named ones";
    EquivocateVotes = "equivocate-votes", Value::None, Allowed, true,
        "the node votes for the block, but sends nil votes to the named peers or to every second peer";
    EquivocateProposals = "equivocate-proposals", Value::None, Allowed, false,
        "the node proposes a different block to the named peers or to every second peer";
    BadBlock = "bad-block", Value::None, Forbidden, false,
        "the node proposes blocks whose transactions do not match their headers";
    BadAppHash = "bad-app-hash", Value::None, Forbidden, false,
        "the node proposes blocks with a wrong application hash";
    Diverge = "diverge", Value::None, Forbidden, true,
        "the node's application state diverges, so it rejects the other nodes' blocks";
    Fork = "fork", Value::None, Required, false,
        "the node colludes with the other forking nodes to make the named peers commit a different block";
    CommitAlone = "commit-alone", Value::None, Forbidden, true,
        "the node commits blocks on its own, as if it were the only validator";
    Freeze = "freeze", Value::None, Forbidden, true,
        "consensus and gossip stop and no messages are forwarded; the RPC still responds";
    Lag = "lag", Value::None, Forbidden, true,
        "the node stops following and voting, still forwards messages, and claims not to be catching up";
    Deadlock = "deadlock", Value::Pair(0, 1), Forbidden, true,
        "consensus stops permanently once the node's links to two validators close within one second";
    // The content of RPC responses.
    WrongHash = "wrong-hash", Value::None, Forbidden, false,
        "the RPC returns a wrong block hash for one height (default: the next)";
    WrongParent = "wrong-parent", Value::None, Forbidden, false,
        "the RPC returns a wrong parent hash for one height (default: the next)";
    AppHash = "app-hash", Value::None, Forbidden, false,
        "the RPC returns a wrong application hash from the given height on";
    HeightRegression = "height-regression", Value::Count(3), Forbidden, false,
        "the RPC reports a height that is too low by the given number of blocks";
    ForgetTxs = "forget-txs", Value::None, Forbidden, false,
        "the RPC no longer finds any transaction, by its hash or in its block";
    WrongVersion = "wrong-version", Value::Token(Cow::Borrowed("0.0.0")), Forbidden, false,
        "the RPC reports a different version";
    WrongChain = "wrong-chain", Value::Token(Cow::Borrowed("another-chain")), Forbidden, false,
        "the RPC reports a different chain ID";
    WrongPeers = "wrong-peers", Value::Count(99), Forbidden, false,
        "the RPC reports the given number of peers";
    NoValidators = "no-validators", Value::None, Forbidden, false,
        "the RPC reports an empty validator set";
    // The delivery of RPC responses.
    Hang = "hang", Value::None, Forbidden, false,
        "the RPC accepts requests but never responds; consensus continues";
    SlowStart = "slow-start", Value::Time(Duration::from_secs(3)), Forbidden, false,
        "the RPC starts listening only after the given delay";
    Garbage = "garbage", Value::None, Forbidden, false,
        "the RPC responds with an HTML page instead of JSON";
    EndlessBody = "endless-body", Value::None, Forbidden, false,
        "the RPC sends response bodies that never end";
    HalfBody = "half-body", Value::None, Forbidden, false,
        "the RPC closes the connection halfway through each response";
    WrongTypes = "wrong-types", Value::None, Forbidden, false,
        "RPC responses have the right keys but values of the wrong types";
    Redirect = "redirect", Value::None, Forbidden, false,
        "the RPC responds with an HTTP redirect";
    // The process.
    Crash = "crash", Value::None, Forbidden, true,
        "the process exits with code 13 when the given height is committed";
    CrashLoop = "crash-loop", Value::Time(Duration::from_secs(2)), Forbidden, true,
        "the process exits with code 13 the given time after each start";
    IgnoreTerm = "ignore-term", Value::None, Forbidden, false,
        "the process ignores SIGTERM and has to be killed";
    CrashOnTerm = "crash-on-term", Value::None, Forbidden, false,
        "the process crashes on SIGTERM";
    LeakMemory = "leak-memory", Value::Count(8), Forbidden, false,
        "the process leaks the given number of MiB with each block";
    SlowDisk = "slow-disk", Value::Time(Duration::from_millis(20)), Forbidden, false,
        "each disk write blocks the node for the given time";
    Clock = "clock", Value::Shift(false, Duration::from_secs(3600)), Forbidden, false,
        "the process's clock is ahead or behind by the given time";
}

/// Returns the `NAME` part of `NAME[=VALUE][:PEER+PEER][@HEIGHT]`, without validating it.
#[must_use]
pub fn name_in(spec: &str) -> &str {
    spec.split(['=', ':', '@']).next().unwrap_or_default()
}

/// The `deadlock` misbehavior triggers if the links to its two validators close within this time of each other.
pub const DEADLOCK_WINDOW: Duration = Duration::from_secs(1);

/// The parameter of a misbehavior.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The misbehavior takes no parameter.
    None,
    /// A whole number of at least 1, such as the `3` in `height-regression=3`.
    Count(u64),
    /// A duration, such as the `3s` in `slow-start=3s`.
    Time(Duration),
    /// A clock offset, as (whether the clock is behind, by how much).
    Shift(bool, Duration),
    /// Two validators, by their zero-based index in the genesis.
    Pair(usize, usize),
    /// A word of letters, digits, dots, dashes and underscores, such as a version or a chain ID.
    Token(Cow<'static, str>),
}

/// Whether a misbehavior can, or must, be directed at specific peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerRule {
    Forbidden,
    Allowed,
    Required,
}

/// A misbehavior with its parameter, target peers and start height.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The kind of misbehavior.
    pub kind: Misbehaviour,
    /// The misbehavior's parameter, which follows `=` in the spec.
    pub value: Value,
    /// The names of the target peers. Empty means all peers.
    pub peers: Vec<String>,
    /// The committed height at which the misbehavior starts; `None` to start immediately. `wrong-hash` and
    /// `wrong-parent` affect only this height.
    pub at: Option<u64>,
}

impl Misbehaviour {
    /// Returns the misbehavior with this name.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        ALL.iter().copied().find(|known| known.name() == name)
    }

    /// Returns whether the misbehavior only takes effect at process startup.
    #[must_use]
    pub const fn is_startup_only(self) -> bool {
        matches!(self, Self::SlowStart | Self::CrashLoop)
    }

    /// Returns a spec for this misbehavior with its default value.
    fn default_spec(self) -> Spec {
        let (value, peer_rule) = self.takes();
        let peers = match peer_rule {
            PeerRule::Required => vec!["validator-0".to_owned()],
            PeerRule::Forbidden | PeerRule::Allowed => Vec::new(),
        };
        Spec {
            kind: self,
            value,
            peers,
            at: None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |time: &Duration| humantime::format_duration(*time).to_string().replace(' ', "");
        match self {
            Self::None => Ok(()),
            Self::Count(count) => write!(f, "={count}"),
            Self::Time(time) | Self::Shift(false, time) => write!(f, "={}", short(time)),
            Self::Shift(true, time) => write!(f, "=-{}", short(time)),
            Self::Pair(one, other) => write!(f, "={one}+{other}"),
            Self::Token(token) => write!(f, "={token}"),
        }
    }
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, value, peers, at } = self;
        write!(f, "{}{value}", kind.name())?;
        if !peers.is_empty() {
            write!(f, ":{}", peers.join("+"))?;
        }
        match at {
            Some(height) => write!(f, "@{height}"),
            None => Ok(()),
        }
    }
}

/// An error in parsing a [`Spec`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("misbehavior '{text}': {problem}; {help}")]
pub struct SpecError {
    text: String,
    /// A description of the problem.
    pub problem: String,
    /// A suggested fix.
    pub help: String,
}

impl Value {
    /// Parses `text` as the same variant as `self`; `None` if it is not valid for that variant.
    fn parse_same_kind(&self, text: &str) -> Option<Self> {
        let time = |text: &str| crate::duration::parse(text).ok().filter(|time| !time.is_zero());
        match self {
            Self::None => None,
            Self::Count(_) => text.parse().ok().filter(|count| *count > 0).map(Self::Count),
            Self::Time(_) => time(text).map(Self::Time),
            Self::Shift(..) => match text.strip_prefix('-') {
                Some(text) => time(text).map(|time| Self::Shift(true, time)),
                None => time(text).map(|time| Self::Shift(false, time)),
            },
            Self::Pair(..) => {
                let (one, other) = text.split_once('+')?;
                let (one, other) = (one.parse().ok()?, other.parse().ok()?);
                (one != other).then_some(Self::Pair(one, other))
            }
            Self::Token(_) => is_token(text).then(|| Self::Token(text.to_owned().into())),
        }
    }
}

fn is_token(text: &str) -> bool {
    let fits = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    !text.is_empty() && text.len() <= 64 && text.chars().all(fits)
}

/// Splits `text` at the first `separator`, if it has one.
fn split_suffix(text: &str, separator: char) -> (&str, Option<&str>) {
    (text.split_once(separator)).map_or((text, None), |(head, suffix)| (head, Some(suffix)))
}

impl FromStr for Spec {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let fail = |problem: String, help: String| SpecError {
            text: text.to_owned(),
            problem,
            help,
        };
        let (rest, height) = split_suffix(text, '@');
        let (rest, peers) = split_suffix(rest, ':');
        let (name, value) = split_suffix(rest, '=');
        let Some(kind) = Misbehaviour::find(name) else {
            let names = ALL.iter().map(|known| known.name()).join(", ");
            return Err(fail("unknown".into(), format!("valid misbehaviors: {names}")));
        };
        let (default, peer_rule) = kind.takes();
        let example = || format!("for example \"{}\"", kind.default_spec());
        let value = match value {
            None => default,
            Some(_) if default == Value::None => return Err(fail(format!("`{name}` takes no value"), example())),
            Some(value) => default
                .parse_same_kind(value)
                .ok_or_else(|| fail(format!("invalid value \"{value}\" for `{name}`"), example()))?,
        };
        let peers: Vec<String> = peers
            .iter()
            .flat_map(|peers| peers.split('+'))
            .map(str::to_owned)
            .collect();
        match peer_rule {
            PeerRule::Forbidden if !peers.is_empty() => {
                return Err(fail(format!("`{name}` takes no peers"), example()));
            }
            PeerRule::Required if peers.is_empty() => {
                return Err(fail(format!("`{name}` needs target peers"), example()));
            }
            _ => {}
        }
        if let Some(wrong) = peers.iter().find(|peer| !is_token(peer)) {
            return Err(fail(format!("\"{wrong}\" is not a valid node name"), example()));
        }
        if height.is_some() && kind.is_startup_only() {
            let help = "this misbehavior applies from the start of the process".to_owned();
            return Err(fail(format!("`{name}` takes no height"), help));
        }
        let parse_height = |text: &str| {
            let help = format!("put the start height, at least 1, after `@`, as in \"{name}@12\"");
            let height = text.parse::<u64>().ok().filter(|height| *height > 0);
            height.ok_or_else(|| fail(format!("\"{text}\" is not a valid height"), help))
        };
        let at = height.map(parse_height).transpose()?;
        Ok(Self { kind, value, peers, at })
    }
}

impl Serialize for Spec {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Spec {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn specs_round_trip() {
        for kind in ALL.iter().copied() {
            for at in [None, Some(20)] {
                let spec = Spec {
                    at,
                    ..kind.default_spec()
                };
                if at.is_some() && kind.is_startup_only() {
                    continue;
                }
                assert_eq!(spec.to_string().parse(), Ok(spec));
            }
            if kind.takes().1 != PeerRule::Required {
                assert_eq!(
                    kind.name().parse(),
                    Ok(kind.default_spec()),
                    "the value may be left out"
                );
            }
        }
        for text in [
            "slow-start=1s500ms",
            "clock=-10m",
            "delay-votes=1s:validator-1+full-0@7",
            "wrong-version=1.2.3-rc.1",
        ] {
            assert_eq!(text.parse::<Spec>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_specs_give_specific_errors() {
        for (text, part) in [
            ("wrong-hsh", "valid misbehaviors: stall-as-proposer"),
            ("crash@0", "\"0\" is not a valid height"),
            ("crash@x", "\"x\" is not a valid height"),
            ("height-regression=0", "for example \"height-regression=3\""),
            ("slow-start=soon", "for example \"slow-start=3s\""),
            ("slow-disk=0s", "invalid value"),
            ("hang=3", "takes no value"),
            ("slow-start=3s@10", "takes no height"),
            ("deadlock=1", "invalid value"),
            ("deadlock=1+1", "for example \"deadlock=0+1\""),
            ("deadlock=a+b", "invalid value"),
            ("wrong-chain=a b", "invalid value"),
            ("hang:validator-1", "takes no peers"),
            ("fork", "needs target peers"),
            ("fork:", "is not a valid node name"),
            ("fork:a++b", "is not a valid node name"),
        ] {
            let error = text.parse::<Spec>().unwrap_err().to_string();
            assert!(error.contains(part) && error.contains(text), "{error}");
        }
    }
}
