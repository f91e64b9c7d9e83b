//! What a devnode can be told to do wrong, so that every verdict of trialnet is proven both ways.
//!
//! An order is written as `NAME[=VALUE][:PEER+PEER][@HEIGHT]`, for example `go-back=3@20` or `withhold-votes:validator-1`. It can stand in the
//! configuration, on the command line, or come by RPC.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Defines the misbehaviours, what each takes, and what `trialnet explain` says of it, from one list.
macro_rules! misbehaviours {
    ($($what:ident = $name:literal, $value:expr, $peers:ident, $byzantine:literal, $title:literal, $text:literal;)*) => {
        /// A way to misbehave.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Misbehaviour {
            $(#[doc = $title] $what,)*
        }

        /// All of them.
        pub const ALL: &[Misbehaviour] = &[$(Misbehaviour::$what),*];

        /// The same for `trialnet explain`: code, title, text.
        pub const CODES: &[(&str, &str, &str)] = &[$((concat!("misbehave/", $name), $title, $text)),*];

        impl Misbehaviour {
            /// The name in a [`Spec`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$what => $name,)*
                }
            }

            /// Whether the node's voting power can then not be counted on.
            #[must_use]
            pub const fn byzantine(self) -> bool {
                match self {
                    $(Self::$what => $byzantine,)*
                }
            }

            /// The value that is taken where none is given, and whether peers can be named.
            fn takes(self) -> (Value, Named) {
                match self {
                    $(Self::$what => ($value, Named::$peers),)*
                }
            }
        }
    };
}

misbehaviours! {
    // Consensus.
    StallAsProposer = "stall-as-proposer", Value::None, Nobody, false,
        "never proposes when it is its turn; votes as it should",
        "Each of its turns costs the others a round. One such node slows the chain down and breaks no promise.";
    Silent = "silent", Value::None, Nobody, true,
        "signs and sends no votes; still proposes and follows",
        "Its power is missing like that of a dead node. With a third of the power or more silent the chain stands still, which is `liveness/stall`.";
    WithholdVotes = "withhold-votes", Value::None, Needed, true,
        "keeps its votes from the named peers; what the others get they do not pass on",
        "`withhold-votes:validator-1+validator-2`. The victims see less power vote than there is. They take the blocks from others, a little later.";
    WithholdProposals = "withhold-proposals", Value::None, Needed, false,
        "keeps its proposals from the named peers; what the others get they do not pass on",
        "`withhold-proposals:validator-1`. The victims vote for nothing in its turns, and take the blocks from others afterwards.";
    DelayVotes = "delay-votes", Value::Time(Duration::from_millis(300)), Allowed, false,
        "sends its votes so much later, to all or to the named peers",
        "`delay-votes=300ms`, `delay-votes=1s:validator-1`. Blocks are slower where its vote is needed.";
    DelayProposals = "delay-proposals", Value::Time(Duration::from_millis(300)), Allowed, false,
        "sends its proposals so much later, to all or to the named peers",
        "`delay-proposals=300ms`. Above the time-out for proposals each of its turns costs a round.";
    EquivocateVotes = "equivocate-votes", Value::None, Allowed, true,
        "votes for the block and, to the named peers or every second one, for nothing",
        "Honest nodes notice and log \"voted twice\". Below a third of the power it does no harm to safety; the chain may need more rounds.";
    EquivocateProposals = "equivocate-proposals", Value::None, Allowed, false,
        "proposes another block to the named peers, or to every second one",
        "The others' votes are split in its turns, so that each may cost a round. Below a third of the power it does no harm to safety.";
    BadBlock = "bad-block", Value::None, Nobody, false,
        "proposes blocks whose transactions are not those of their headers",
        "Honest nodes vote for nothing, and the next proposer's block is decided, a round later.";
    BadAppHash = "bad-app-hash", Value::None, Nobody, false,
        "proposes blocks with a wrong application hash",
        "Honest nodes vote for nothing, and the next proposer's block is decided, a round later.";
    Diverge = "diverge", Value::None, Nobody, true,
        "its application comes to another state, so that it refuses the others' blocks",
        "What happens when an application is not deterministic. It shows as `safety/app-state` at the height from which it began, and then as `liveness/lag`.";
    Fork = "fork", Value::None, Needed, false,
        "conspires with all who have the same order to let the named peers commit another block",
        "`fork:validator-2@8`. A committed fork: those who conspire need more than a third of the power, and more than two thirds together with the victims, and \
         with the others. All have to be linked with one another. The victims are lied to in the first turn of a conspirator after the height; they cannot follow \
         any more, and give another block than the others, which is `safety/fork`.";
    Alone = "alone", Value::None, Nobody, true,
        "goes on by itself, as if there were no other validator",
        "It commits blocks that nobody else has voted for: `safety/fork`, or on a side without a quorum `safety/minority-growth`.";
    Freeze = "freeze", Value::None, Nobody, true,
        "consensus and gossip stop, nothing is passed on; the RPC goes on answering",
        "It stays at its height, which is `liveness/lag`.";
    Lag = "lag", Value::None, Nobody, true,
        "stops following and voting, passes messages on, and claims not to be catching up",
        "It stays at its height, which is `liveness/lag` whatever it says of itself.";
    Deadlock = "deadlock", Value::Pair(0, 1), Nobody, true,
        "stops for good once the links to two validators have ended within one second",
        "`deadlock=1+4` names them by their place in the genesis, from 0. Consensus stops as when both crash at once; the RPC goes on answering.";
    // What the RPC says.
    WrongHash = "wrong-hash", Value::None, Nobody, false,
        "the RPC serves another block hash for that one height (default: the next)",
        "`safety/fork`; of a height that it gave rightly before, `safety/hash-change`.";
    WrongParent = "wrong-parent", Value::None, Nobody, false,
        "the RPC serves another parent hash for that one height (default: the next)",
        "`safety/parent-link`.";
    AppHash = "app-hash", Value::None, Nobody, false,
        "the RPC serves a wrong application hash from that height on",
        "`safety/app-state`.";
    GoBack = "go-back", Value::Count(3), Nobody, false,
        "the RPC reports so many blocks fewer from that height on",
        "`go-back=3@20`. `safety/height-back`.";
    ForgetTxs = "forget-txs", Value::None, Nobody, false,
        "the RPC knows no transaction any more",
        "Of one that a `tx` step sent and this node had reported as committed, `safety/tx-lost`.";
    SaysVersion = "says-version", Value::Word(Cow::Borrowed("0.0.0")), Nobody, false,
        "the RPC claims another version",
        "`says-version=1.2.3`. `expect.version` finds it.";
    SaysChain = "says-chain", Value::Word(Cow::Borrowed("another-chain")), Nobody, false,
        "the RPC claims to be of another chain",
        "`says-chain=mainnet`. `infra/other-chain`: most often the address belongs to somebody else.";
    SaysPeers = "says-peers", Value::Count(99), Nobody, false,
        "the RPC claims so many peers",
        "`says-peers=99`. `expect.peers` finds a number that is not as expected.";
    NoValidators = "no-validators", Value::None, Nobody, false,
        "the RPC claims that nobody validates",
        "`liveness/garbage`: under such a set nothing could be decided, so it is not believed.";
    // How the RPC answers.
    Hang = "hang", Value::None, Nobody, false,
        "the RPC accepts requests and never answers; consensus goes on",
        "`liveness/hang`.";
    SlowStart = "slow-start", Value::Time(Duration::from_secs(3)), Nobody, false,
        "the RPC opens only so long after the start",
        "`slow-start=3s`. A network is ready only when all answer; above `limits.start` that is `infra/start-timeout`.";
    Garbage = "garbage", Value::None, Nobody, false,
        "the RPC answers with a page that is no JSON",
        "`liveness/silent`: something that is no answer is none.";
    EndlessBody = "endless-body", Value::None, Nobody, false,
        "the RPC's answers never end",
        "`liveness/silent`. Trialnet reads only so much of an answer.";
    HalfBody = "half-body", Value::None, Nobody, false,
        "the RPC breaks the connection in the middle of each answer",
        "`liveness/silent`.";
    WrongTypes = "wrong-types", Value::None, Nobody, false,
        "the RPC's answers have the right keys, and values of other types",
        "`liveness/silent`.";
    Redirect = "redirect", Value::None, Nobody, false,
        "the RPC sends whoever asks elsewhere",
        "`liveness/silent`. Trialnet follows no redirect, since what answers there is another node.";
    // The process.
    Crash = "crash", Value::None, Nobody, true,
        "the process ends with exit code 13 when that height is committed",
        "`liveness/exit`. It does so again after each restart.";
    CrashLoop = "crash-loop", Value::Time(Duration::from_secs(2)), Nobody, true,
        "the process ends with exit code 13 so long after each start",
        "`crash-loop=2s`. `liveness/exit`; before the network is ready `infra/exit-at-start`; where a platform starts it again and again `infra/crash-loop`.";
    IgnoreTerm = "ignore-term", Value::None, Nobody, false,
        "the process goes on when it is asked to end, and has to be killed",
        "A `stop`, a `restart` and the end of a run kill it after their grace, and nothing is left behind.";
    CrashOnTerm = "crash-on-term", Value::None, Nobody, false,
        "the process crashes when it is asked to end",
        "It ends with exit code 13 at a SIGTERM. What it had committed is there when it starts again.";
    LeakMemory = "leak-memory", Value::Count(8), Nobody, false,
        "the process keeps so many MiB more with each block",
        "`leak-memory=8`. In a container with a `memory_limit` the kernel ends it in the end: `infra/out-of-memory`.";
    SlowDisk = "slow-disk", Value::Time(Duration::from_millis(20)), Nobody, false,
        "each write to its disk takes so long, and the node waits for it",
        "`slow-disk=20ms`. A block takes about ten writes. A node that cannot keep up is `liveness/lag`, one that does not answer meanwhile `liveness/hang`.";
    Clock = "clock", Value::Shift(false, Duration::from_secs(3600)), Nobody, false,
        "the process takes the time to be so much later, or earlier",
        "`clock=1h`, `clock=-10m`. It shows in the times of the blocks that it proposes; nothing else of the chain depends on it.";
}

/// So close to each other two losses of links are one deadlock.
pub const DEADLOCK: Duration = Duration::from_secs(1);

/// What stands after the name of a misbehaviour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// It takes none.
    None,
    /// A number, at least 1.
    Count(u64),
    /// A duration.
    Time(Duration),
    /// A duration into the past (`true`) or the future.
    Shift(bool, Duration),
    /// Two validators by their place in the genesis, from 0.
    Pair(usize, usize),
    /// Letters, digits, dots, dashes and underscores.
    Word(Cow<'static, str>),
}

/// Whether a misbehaviour can be one towards some peers only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Named {
    Nobody,
    Allowed,
    Needed,
}

/// An order to misbehave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// What.
    pub what: Misbehaviour,
    /// What stands after its name.
    pub value: Value,
    /// Towards these peers, by their names; towards all when none.
    pub peers: Vec<String>,
    /// From which committed height on (for `wrong-hash` and `wrong-parent`: at which height); at once when none.
    pub at: Option<u64>,
}

impl Misbehaviour {
    /// The misbehaviour with this name.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        ALL.iter().copied().find(|known| known.name() == name)
    }

    /// Whether it counts only when the process starts.
    #[must_use]
    pub const fn at_start(self) -> bool {
        matches!(self, Self::SlowStart | Self::CrashLoop)
    }

    /// The order for it with the value that is taken where none is given.
    fn plain(self) -> Spec {
        let (value, named) = self.takes();
        let peers = match named {
            Named::Needed => vec!["validator-0".to_owned()],
            Named::Nobody | Named::Allowed => Vec::new(),
        };
        Spec {
            what: self,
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
            Self::Word(word) => write!(f, "={word}"),
        }
    }
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, value, peers, at } = self;
        write!(f, "{}{value}", what.name())?;
        if !peers.is_empty() {
            write!(f, ":{}", peers.join("+"))?;
        }
        match at {
            Some(height) => write!(f, "@{height}"),
            None => Ok(()),
        }
    }
}

/// Why a text is no [`Spec`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("misbehaviour '{text}': {problem}; {help}")]
pub struct SpecError {
    text: String,
    /// What is wrong.
    pub problem: String,
    /// The way out.
    pub help: String,
}

impl Value {
    /// Reads a value of the same kind.
    fn read(&self, text: &str) -> Option<Self> {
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
            Self::Word(_) => is_word(text).then(|| Self::Word(text.to_owned().into())),
        }
    }
}

fn is_word(text: &str) -> bool {
    let fits = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    !text.is_empty() && text.len() <= 64 && text.chars().all(fits)
}

impl FromStr for Spec {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let fail = |problem: String, help: String| SpecError {
            text: text.to_owned(),
            problem,
            help,
        };
        let (rest, height) = match text.split_once('@') {
            Some((rest, height)) => (rest, Some(height)),
            None => (text, None),
        };
        let (rest, peers) = match rest.split_once(':') {
            Some((rest, peers)) => (rest, Some(peers)),
            None => (rest, None),
        };
        let (name, value) = match rest.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (rest, None),
        };
        let Some(what) = Misbehaviour::find(name) else {
            let names: Vec<&str> = ALL.iter().map(|known| known.name()).collect();
            return Err(fail("unknown".into(), format!("there are {}", names.join(", "))));
        };
        let (default, named) = what.takes();
        let example = || format!("it is written as \"{}\"", what.plain());
        let value = match value {
            None => default,
            Some(_) if default == Value::None => return Err(fail(format!("`{name}` takes no value"), example())),
            Some(value) => default
                .read(value)
                .ok_or_else(|| fail(format!("`{name}` cannot take the value \"{value}\""), example()))?,
        };
        let peers: Vec<String> = peers
            .iter()
            .flat_map(|peers| peers.split('+'))
            .map(str::to_owned)
            .collect();
        match named {
            Named::Nobody if !peers.is_empty() => {
                return Err(fail(format!("`{name}` is the same towards all peers"), example()));
            }
            Named::Needed if peers.is_empty() => {
                return Err(fail(format!("`{name}` has to say towards which peers"), example()));
            }
            _ => {}
        }
        if let Some(wrong) = peers.iter().find(|peer| !is_word(peer)) {
            return Err(fail(format!("\"{wrong}\" is no name of a node"), example()));
        }
        let at = match height.map(str::parse::<u64>) {
            None => None,
            Some(_) if what.at_start() => {
                let help = "it counts from the start of the process".to_owned();
                return Err(fail(format!("`{name}` takes no height"), help));
            }
            Some(Ok(height)) if height > 0 => Some(height),
            Some(_) => {
                let help = format!("after `@` stands the height at which it begins, at least 1, as in \"{name}@12\"");
                return Err(fail(format!("\"{}\" is no height", height.unwrap_or_default()), help));
            }
        };
        Ok(Self { what, value, peers, at })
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
        for what in ALL.iter().copied() {
            for at in [None, Some(20)] {
                let spec = Spec { at, ..what.plain() };
                if at.is_some() && what.at_start() {
                    continue;
                }
                assert_eq!(spec.to_string().parse(), Ok(spec));
            }
            if what.takes().1 != Named::Needed {
                assert_eq!(what.name().parse(), Ok(what.plain()), "the value may be left out");
            }
        }
        for text in [
            "slow-start=1s500ms",
            "clock=-10m",
            "delay-votes=1s:validator-1+full-0@7",
            "says-version=1.2.3-rc.1",
        ] {
            assert_eq!(text.parse::<Spec>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn bad_specs_say_what_is_wrong() {
        for (text, part) in [
            ("wrong-hsh", "there are stall-as-proposer"),
            ("crash@0", "\"0\" is no height"),
            ("crash@x", "\"x\" is no height"),
            ("go-back=0", "it is written as \"go-back=3\""),
            ("slow-start=soon", "it is written as \"slow-start=3s\""),
            ("slow-disk=0s", "cannot take the value"),
            ("hang=3", "takes no value"),
            ("slow-start=3s@10", "takes no height"),
            ("deadlock=1", "cannot take the value"),
            ("deadlock=1+1", "it is written as \"deadlock=0+1\""),
            ("deadlock=a+b", "cannot take the value"),
            ("says-chain=a b", "cannot take the value"),
            ("hang:validator-1", "the same towards all"),
            ("fork", "towards which peers"),
            ("fork:", "is no name"),
            ("fork:a++b", "is no name"),
        ] {
            let error = text.parse::<Spec>().unwrap_err().to_string();
            assert!(error.contains(part) && error.contains(text), "{error}");
        }
    }
}
