//! The registry of the language's faults, and the interface that each module in [`crate::faults`] implements.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;
use trialnet_model::{Disruption, Fault, FaultDuration, Ms, OnRestart, Targets};

use crate::diag::{Problem, Span};
use crate::raw::{
    At, Definitions, Field, Fields, Input, Selectors, Table, define_table, keywords, read_table, tables, to_json,
};
use crate::validate::{Checker, StepContext};

/// The parsed TOML keys that are specific to one fault type, excluding the [`SharedKeys`].
pub(crate) trait FaultTable {
    /// Validates the fault's own keys and translates them to primitives. Returns `None` if it reported a problem, or if
    /// a required key is empty, which the parser has reported.
    fn lower(&self, check: &mut Checker<'_>, step: &FaultStep<'_>) -> Option<Lowered>;

    /// Runs the checks that need the fault's resolved targets. Reporting a problem rejects the step.
    fn check(&self, _check: &mut Checker<'_>, _step: &FaultStep<'_>, _fault: &Fault) {}
}

/// The registration of a fault. Create it with [`FaultType::new`] and pass it to `inventory::submit!`.
#[derive(Clone, Copy)]
pub(crate) struct FaultType {
    /// The TOML key that selects this fault in a step, such as `kill`.
    pub(crate) keyword: &'static str,
    /// The [`SharedKeys`] that this fault accepts. Common code parses, documents and applies them.
    pub(crate) shared_keys: &'static [&'static str],
    /// Example TOML keys for this fault on the nodes `validator-0` to `validator-3`, one example for each way to inject
    /// it. `trialnet faults` lists them, and the unit tests run them.
    pub(crate) examples: &'static [&'static str],
    /// The kinds of session in which `trialnet inject` accepts this fault.
    pub(crate) sessions: Sessions,
    /// Whether `[[chaos.schedule]]` accepts this fault.
    pub(crate) in_schedules: bool,
    /// Whether the fault ends within its step. Such a fault can run in the background, but cannot be healed.
    pub(crate) transient: bool,
    /// The TOML key that sets the fault's duration, such as `for` or `down`.
    pub(crate) duration_key: &'static str,
    /// The TOML key that lists a link fault's sets of nodes, such as `between`. `trialnet shrink` writes them there.
    pub(crate) sets_key: &'static str,
    /// The documentation, parser and schema of the fault's TOML table. [`FaultType::new`] sets it.
    pub(crate) syntax: Syntax,
}

inventory::collect!(FaultType);

/// The sessions (networks started by `trialnet up`) in which `trialnet inject` accepts a fault.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sessions {
    All,
    /// Only sessions on the local backend. On other backends, the fault would expire when `trialnet inject` exits.
    LocalOnly,
    None,
}

/// The documentation, parser and schema of a fault's table.
#[derive(Clone, Copy)]
pub(crate) struct Syntax {
    doc: &'static str,
    read: fn(&'static FaultType, &Input<'_, '_>, &mut Vec<Problem>) -> Option<ParsedFault>,
    schema: fn(&mut Definitions) -> Value,
}

impl FaultType {
    /// Returns the defaults for a fault with the table `T`. Its keyword is the table's title without the backticks.
    /// Sessions and chaos schedules accept it.
    pub(crate) const fn new<T: FaultTable + Table + Fields + 'static>() -> Self {
        Self {
            keyword: keyword_of::<T>(),
            shared_keys: &[],
            examples: &[],
            sessions: Sessions::All,
            in_schedules: true,
            transient: false,
            duration_key: "for",
            sets_key: "between",
            syntax: Syntax {
                doc: T::DOC,
                read: read_fault::<T>,
                schema: |definitions| {
                    let kind = Self::find(keyword_of::<T>()).expect("only registered faults are in the schema");
                    define_table::<T>(&kind.fields::<T>(), definitions)
                },
            },
        }
    }

    /// Returns all faults, ordered by keyword.
    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        static ALL: LazyLock<Vec<&FaultType>> = LazyLock::new(|| {
            let mut all: Vec<_> = inventory::iter::<FaultType>.into_iter().collect();
            all.sort_by_key(|kind| kind.keyword);
            all
        });
        ALL.iter().copied()
    }

    pub(crate) fn find(keyword: &str) -> Option<&'static Self> {
        Self::all().find(|kind| kind.keyword == keyword)
    }

    /// Returns the fault's own keys, followed by its shared keys.
    fn fields<T: Fields>(&self) -> Vec<Field> {
        let shared = SharedKeys::fields().into_iter();
        let shared = shared.filter(|field| self.shared_keys.contains(&field.key));
        T::fields().into_iter().chain(shared).collect()
    }
}

const fn keyword_of<T: Table>() -> &'static str {
    T::TITLE.split_at(T::TITLE.len() - 1).0.split_at(1).1
}

tables! {
    /// The keys that a fault can list in [`FaultType::shared_keys`].
    SharedKeys "a fault" {
        /// Target nodes. Default: all started nodes without an active fault.
        nodes: Selectors,
        /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority". Faults
        /// on processes, `isolate` and `misbehave` also accept "leader".
        pick: String,
        /// Two lists of nodes, in place of `nodes`. Only the links between the two lists are affected.
        between: Vec<At<Selectors>>,
        /// Duration of the fault. Default: until `heal` or the end of the run.
        r#for: Ms,
        /// Deletes the targets' data. Required with `persistence = "ephemeral"`, and with "memory" if the pod is
        /// removed. Validators also need `unsafe_double_sign`.
        wipe: bool,
        /// Allows `wipe` on a validator, which loses its signing state and may double-sign.
        unsafe_double_sign: bool,
        /// Expects the PodDisruptionBudget to block every eviction, so that no pod is removed. Only for faults that
        /// evict pods.
        expect_blocked: bool,
        /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and a fault
        /// that ends on its own.
        every: Ms,
        /// Total number of injections, from 2 to 1000. Requires `every`.
        times: u64,
        /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes only.
        on_restart: OnRestart,
    }
}

keywords! {
    OnRestart {
        /// Injects the fault again into the target's new pod or container.
        "reapply" => Self::Reapply,
        /// Ends the fault for the target whose pod or container was replaced.
        "drop" => Self::Drop,
    }
}

/// The step that contains a fault.
pub(crate) struct FaultStep<'a> {
    pub(crate) kind: &'static FaultType,
    pub(crate) here: &'a StepContext,
    /// The values of the keys common to all faults. Their `present` list also includes the fault's own keys.
    pub(crate) shared: &'a SharedKeys,
}

impl FaultStep<'_> {
    /// Returns the span of the fault's keyword.
    pub(crate) fn span(&self) -> &Span {
        &self.here.key
    }

    /// Returns whether the fault's TOML table has this key, even with an invalid value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.shared.present.has(key)
    }
}

/// A fault translated (lowered) to primitives, the basic actions that a backend applies.
#[derive(Default)]
pub(crate) struct Lowered {
    pub(crate) disruptions: Vec<Disruption>,
    /// The template of the fault's description in reports; see [`Fault::description`].
    pub(crate) description: String,
    /// The fault's targets. `None` means both ends of the listed links, or else what `nodes` and `pick` select.
    pub(crate) targets: Option<Targets>,
    /// How long the fault lasts. `None` means the value of `for`, or else until the fault is healed.
    pub(crate) duration: Option<FaultDuration>,
    /// The one component of each target that the fault acts on; `None` for all components.
    pub(crate) component: Option<String>,
    /// The setting to report if the backend does not support the primitives; `None` reports the fault's keyword.
    pub(crate) selected_by: Option<At<()>>,
}

impl Lowered {
    /// Returns a fault that consists of one primitive.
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
    /// The table's keys other than those for targets, duration and repetition; see [`Fault::settings`].
    pub(crate) settings: BTreeMap<String, Value>,
}

fn read_fault<T: FaultTable + Table + Fields + 'static>(
    kind: &'static FaultType,
    from: &Input<'_, '_>,
    out: &mut Vec<Problem>,
) -> Option<ParsedFault> {
    let (mut table, mut shared, mut settings) = (T::default(), SharedKeys::default(), BTreeMap::new());
    let not_settings = ["nodes", "pick", "every", "times", kind.sets_key, kind.duration_key];
    let present = read_table(from, T::TITLE, &kind.fields::<T>(), out, |entry, out| {
        if !not_settings.contains(&entry.name) {
            settings.insert(entry.name.to_owned(), to_json(entry.value));
        }
        table.read_field(entry, out) || shared.read_field(entry, out)
    })?;
    Some(ParsedFault {
        kind,
        table: Box::new(table),
        shared: SharedKeys { present, ..shared },
        settings,
    })
}

/// The fault keys of a step or, with `SCHEDULED`, of an entry of a chaos schedule.
#[derive(Default)]
pub(crate) struct AnyFault<const SCHEDULED: bool>(pub(crate) Option<ParsedFault>);

impl<const SCHEDULED: bool> Fields for AnyFault<SCHEDULED> {
    fn fields() -> Vec<Field> {
        let field = |kind: &FaultType| Field {
            key: kind.keyword,
            doc: kind.syntax.doc,
            required: false,
            schema: kind.syntax.schema,
        };
        FaultType::all()
            .filter(|kind| kind.in_schedules || !SCHEDULED)
            .map(field)
            .collect()
    }

    fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
        let Some(kind) = FaultType::find(entry.name) else {
            return false;
        };
        self.0 = (kind.syntax.read)(kind, entry, out);
        true
    }
}
