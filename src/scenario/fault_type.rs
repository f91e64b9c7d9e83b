//! The registry of the language's faults, and the interface that each module in [`crate::validate::faults`] implements.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde_json::Value;
use toml::de::DeValue;
use trialnet_model::{Disruption, Fault, FaultDuration, Ms, OnRestart, Targets};

use crate::diag::{Problem, Span};
use crate::raw::read::{At, Input};
use crate::raw::table::{Definitions, Field, Fields, Shape, Table, keyword_of, keywords, tables};
use crate::raw::value::{NodeCount, Selectors, to_json};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::timeline::Timeline;

/// A fault's own TOML keys (all but the [`SharedKeys`]), with their validation and translation to backend actions.
pub(crate) trait FaultTable {
    /// Returns `Some` if the fault starts a double signer for each target. They are added to the network before it
    /// starts.
    fn double_signers(&self) -> Option<DoubleSignerRequest<'_>> {
        None
    }
    /// Validates the fault's own keys and translates them to [`Disruption`]s. Returns `None` if a problem was reported,
    /// here or by the parser.
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered>;

    /// Runs the checks that need the fault's resolved targets. If they report a problem, the step is rejected.
    fn check(&self, _step: &FaultStep<'_>, _fault: &Fault, _out: &mut Reporter<'_>) {}
}

/// The settings of a fault's double signers that must be known before the network starts.
pub(crate) struct DoubleSignerRequest<'a> {
    /// Their peers; `None` for those of their validators.
    pub(crate) peers: Option<&'a At<Selectors>>,
}

/// The registration of a fault. Its module creates it with `FaultType::new`, and passes it to `inventory::submit!`.
#[derive(Clone, Copy)]
pub struct FaultType {
    /// The TOML key that selects this fault in a step, such as `kill`.
    pub keyword: &'static str,
    /// The names of the [`SharedKeys`] that this fault accepts. The fault's module needs no code to handle them.
    pub(crate) shared_keys: &'static [&'static str],
    /// Examples of the keys in this fault's TOML table, one for each way to inject the fault. They can refer to the
    /// nodes `validator-0` to `validator-3`. `trialnet faults` lists the examples, and the unit tests run them.
    pub(crate) examples: &'static [&'static str],
    /// Further values of the fault's own keys for `[chaos]` and `trialnet explore`, which also use those of `examples`.
    pub(crate) variants: &'static [&'static str],
    /// The other keywords of this fault.
    pub(crate) shorthands: &'static [Shorthand],
    /// Whether `[[chaos.schedule]]` accepts this fault.
    pub(crate) in_schedules: bool,
    /// Whether the fault is already over when its step finishes, like `restart`. Such a fault can run in the
    /// background, but cannot be healed.
    pub(crate) transient: bool,
    /// The TOML key that lists the sets of nodes whose links the fault affects, such as `between` or `sides`.
    pub sets_key: &'static str,
    /// The documentation, parser and schema of the fault's TOML table. [`FaultType::new`] sets it.
    pub(crate) syntax: Syntax,
}

inventory::collect!(FaultType);

/// A keyword that stands for a fault with one of its keys set.
pub(crate) struct Shorthand {
    pub(crate) keyword: &'static str,
    pub(crate) doc: &'static str,
    /// The key that it sets, and the value.
    pub(crate) sets: (&'static str, &'static str),
    /// An example of the other keys.
    pub(crate) example: &'static str,
}

/// The description of a fault's TOML table, and the functions that parse it and build its JSON schema.
#[derive(Clone, Copy)]
pub(crate) struct Syntax {
    doc: &'static str,
    read: fn(&'static FaultType, &Input<'_, '_>, &mut Vec<Problem>) -> Option<ParsedFault>,
    schema: fn(&mut Definitions) -> Value,
}

impl FaultType {
    /// Returns the default registration for the fault whose TOML table is `T`. The fault's keyword is taken from the
    /// title of `T`. By default, `[[chaos.schedule]]` accepts the fault.
    pub(crate) const fn new<T: FaultTable + Table + Fields + 'static>() -> Self {
        Self {
            keyword: keyword_of::<T>(),
            shared_keys: &[],
            examples: &[],
            variants: &[],
            shorthands: &[],
            in_schedules: true,
            transient: false,
            sets_key: "between",
            syntax: Syntax {
                doc: T::DOC,
                read: read_fault::<T>,
                schema: |definitions| {
                    let kind = Self::find(keyword_of::<T>()).expect("only registered faults are in the schema");
                    Shape::of::<T>(kind.fields::<T>()).define(definitions)
                },
            },
        }
    }

    /// Returns all faults, ordered by keyword.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        static ALL: LazyLock<Vec<&FaultType>> = LazyLock::new(|| {
            let mut all: Vec<_> = inventory::iter::<FaultType>.into_iter().collect();
            all.sort_by_key(|kind| kind.keyword);
            all
        });
        ALL.iter().copied()
    }

    /// Returns the fault with this keyword.
    #[must_use]
    pub fn find(keyword: &str) -> Option<&'static Self> {
        Self::all().find(|kind| kind.keyword == keyword)
    }

    /// Returns the shorthand with this keyword, and its fault.
    pub(crate) fn find_shorthand(keyword: &str) -> Option<(&'static Self, &'static Shorthand)> {
        let mut all = Self::all().flat_map(|kind| kind.shorthands.iter().map(move |short| (kind, short)));
        all.find(|(_, short)| short.keyword == keyword)
    }

    /// Returns the keyword of the fault for which `keyword` is a shorthand, or else `keyword` itself.
    pub(crate) fn long_form(keyword: &str) -> &str {
        Self::find_shorthand(keyword).map_or(keyword, |(kind, _)| kind.keyword)
    }

    /// Returns the keys of each example, and then those of each variant.
    pub(crate) fn example_tables(&self) -> Vec<toml::Table> {
        let mut tables = Vec::new();
        for keys in self.examples.iter().chain(self.variants) {
            // An example is the content of an inline table.
            let Ok(toml::Value::Table(table)) = ["{", keys, "}"].concat().parse() else {
                unreachable!("the unit tests parse all examples and variants");
            };
            tables.push(table);
        }
        tables
    }

    /// Returns the definitions of the keys in the fault's TOML table: its own, then the [`SharedKeys`] that it accepts.
    fn fields<T: Fields>(&self) -> Vec<Field> {
        let shared = SharedKeys::fields().into_iter();
        let shared = shared.filter(|field| self.shared_keys.contains(&field.key));
        T::fields().into_iter().chain(shared).collect()
    }
}

impl PartialEq for FaultType {
    fn eq(&self, other: &Self) -> bool {
        self.keyword == other.keyword
    }
}

impl fmt::Debug for FaultType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.keyword)
    }
}

tables! {
    /// The keys that many faults have in common. Each fault lists those that it accepts in [`FaultType::shared_keys`].
    SharedKeys "a fault" {
        /// Target nodes. Default: all started nodes without an active fault.
        nodes: Selectors,
        /// Picks a random subset of `nodes`, using the seed: a count such as 1, "half" (of the nodes), "f" (as many
        /// as can fail without halting the chain), "f+1" (just enough to halt it) or "minority" (less than half of the
        /// voting power). Faults on processes, disk I/O, clocks and DNS, `isolate` and `misbehave` also accept "leader"
        /// (the current block proposer).
        pick: NodeCount,
        /// Two lists of nodes, in place of `nodes`. Only the links between the two lists are affected.
        between: Vec<At<Selectors>>,
        /// Duration of the fault. Default: until a `heal` step, a `start` step for nodes that are down, or the
        /// end of the run.
        r#for: Ms,
        /// Deletes the targets' data. Required with `persistence = "ephemeral"`, and with `persistence = "memory"` if
        /// the fault removes the pod. Keeps the signing state; see `unsafe_double_sign`.
        wipe: bool,
        /// Makes `wipe` also delete the signing state, so that a validator may double-sign. Required to wipe a
        /// validator whose signing state cannot be kept.
        unsafe_double_sign: bool,
        /// Expects the PodDisruptionBudget to block every eviction, so that no pod is removed. Only for faults that
        /// evict pods.
        expect_blocked: bool,
        /// Repeats the fault at this interval, counted from when the first injection is verified. Requires `times` and
        /// a fault that ends on its own.
        every: Ms,
        /// Total number of injections, from 2 to 1000. Requires `every`.
        times: u64,
        /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes only.
        on_restart: OnRestart,
    }
}

keywords!(impl OnRestart);

/// The context in which a fault is validated: its type, its step, and the keys that it shares with other faults.
pub(crate) struct FaultStep<'a> {
    pub(crate) kind: &'static FaultType,
    pub(crate) ctx: &'a StepContext<'a>,
    pub(crate) net: &'a CheckedNetwork,
    /// The state of the nodes before the fault.
    pub(crate) timeline: &'a Timeline,
    /// The values of the keys that faults have in common. `shared.present` lists every key in the fault's table.
    pub(crate) shared: &'a SharedKeys,
}

impl FaultStep<'_> {
    /// Returns the span of the fault's keyword.
    pub(crate) fn span(&self) -> &Span {
        &self.ctx.key
    }

    /// Returns whether the fault's TOML table has this key, even with an invalid value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.shared.present.has(key)
    }
}

/// A fault translated ("lowered") from its TOML keys to [`Disruption`]s, the basic actions that a backend applies.
#[derive(Default)]
pub(crate) struct Lowered {
    pub(crate) disruptions: Vec<Disruption>,
    /// The template of the fault's description in reports; see [`Fault::description`].
    pub(crate) description: String,
    /// The fault's targets; `None` selects the default. The default is the nodes at both ends of the links that
    /// `disruptions` lists or, if it lists no links, the nodes that the `nodes` and `pick` keys select.
    pub(crate) targets: Option<Targets>,
    /// How long the fault lasts. If `None`, the `for` key decides; without `for`, the fault lasts until it is healed.
    pub(crate) duration: Option<FaultDuration>,
    /// The only component (process or container) of each target that the fault acts on; `None` for all components.
    pub(crate) component: Option<String>,
    /// The TOML setting, such as `method = "evict"`, to highlight if the backend does not support the fault; `None`
    /// highlights the fault's keyword.
    pub(crate) selected_by: Option<At<()>>,
}

impl Lowered {
    /// Returns a fault that consists of a single [`Disruption`].
    pub(crate) fn new(disruption: Disruption, description: impl Into<String>) -> Self {
        Self {
            disruptions: vec![disruption],
            description: description.into(),
            ..Self::default()
        }
    }
}

/// The TOML table of a fault, parsed but not yet validated.
pub(crate) struct ParsedFault {
    pub(crate) kind: &'static FaultType,
    pub(crate) table: Box<dyn FaultTable>,
    pub(crate) shared: SharedKeys,
    /// The fault's parameters, such as `latency`: all keys of its TOML table except the keys for targets, duration and
    /// repetition. They become [`Fault::settings`].
    pub(crate) settings: BTreeMap<String, Value>,
}

fn read_fault<T: FaultTable + Table + Fields + 'static>(
    kind: &'static FaultType,
    from: &Input<'_, '_>,
    out: &mut Vec<Problem>,
) -> Option<ParsedFault> {
    let mut table = T::default();
    let mut shared = SharedKeys::default();
    let mut settings = BTreeMap::new();
    let not_settings = ["nodes", "pick", "every", "times", "for", kind.sets_key];
    let mut read_field = |entry: &Input<'_, '_>, out: &mut Vec<Problem>| {
        if !not_settings.contains(&entry.name) {
            settings.insert(entry.name.to_owned(), to_json(entry.value));
        }
        table.read_field(entry, out) || shared.read_field(entry, out)
    };
    let preset = FaultType::find_shorthand(from.name).map(|(_, short)| short.sets);
    let mut fields = kind.fields::<T>();
    for field in fields
        .iter_mut()
        .filter(|field| preset.is_some_and(|(key, _)| key == field.key))
    {
        field.refusal = Some("the step's keyword already sets it; remove this key");
    }
    let mut present = Shape::of::<T>(fields).read(from, out, &mut read_field)?;
    if let Some((name, text)) = preset {
        let entry = Input {
            name,
            key: from.key.clone(),
            at: from.key.clone(),
            value: &DeValue::String(text.into()),
        };
        read_field(&entry, out);
        present.0.push((name.to_owned(), from.key.clone()));
    }
    Some(ParsedFault {
        kind,
        table: Box::new(table),
        shared: SharedKeys { present, ..shared },
        settings,
    })
}

/// The fault that a step (or, if `SCHEDULED`, a chaos schedule entry) contains; `None` if it has no valid fault table.
#[derive(Default)]
pub(crate) struct AnyFault<const SCHEDULED: bool>(pub(crate) Option<ParsedFault>);

impl<const SCHEDULED: bool> Fields for AnyFault<SCHEDULED> {
    fn fields() -> Vec<Field> {
        let mut fields = Vec::new();
        for kind in FaultType::all().filter(|kind| kind.in_schedules || !SCHEDULED) {
            let Syntax { doc, schema, .. } = kind.syntax;
            fields.push(Field::new(kind.keyword, doc, schema));
            fields.extend((kind.shorthands.iter()).map(|short| Field::new(short.keyword, short.doc, schema)));
        }
        fields
    }

    fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
        let Some(kind) = FaultType::find(FaultType::long_form(entry.name)) else {
            return false;
        };
        self.0 = (kind.syntax.read)(kind, entry, out);
        true
    }
}
