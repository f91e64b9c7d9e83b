//! The registry of the steps that are not faults. Each has one module in [`crate::validate::steps`], with its keys, its
//! traits, its examples and its validation.

use std::any::Any;
use std::sync::LazyLock;

use serde_json::Value;
use trialnet_model::Action;
use trialnet_model::capability::Need;
use trialnet_model::kubernetes::objects::StepChange;

use crate::diag::Problem;
use crate::fault_type::FaultType;
use crate::raw::read::{At, Input};
use crate::raw::table::{Definitions, Field, Fields};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::timeline::Timeline;

/// What the code that is common to all steps needs to know about an action. There is no default.
#[derive(Clone, Copy)]
pub(crate) struct StepTraits {
    /// Whether other steps can refer to the step even without an `id`.
    pub(crate) has_default_id: bool,
    /// Whether the step accepts `background`.
    pub(crate) can_run_in_background: bool,
    pub(crate) on_failure: OnFailure,
    /// Whether validation chooses or checks the step's nodes according to the active faults.
    pub(crate) selects_targets: bool,
    /// What every such step needs from the nodes, whatever its keys.
    pub(crate) need: Option<Need>,
}

/// Whether the run can go on after a step has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    EndsRun,
    /// The step accepts `fails_with`, for a finding that occurs while it runs.
    CanBeDeclared,
    /// The step accepts `fails_with` and `continue`.
    CanContinue,
}

impl StepTraits {
    /// Returns the traits of the action with this keyword, which may be a fault.
    pub(crate) fn of(keyword: &str) -> Option<Self> {
        let Some(fault) = FaultType::find(FaultType::long_form(keyword)) else {
            return StepType::find(keyword).map(|kind| kind.traits);
        };
        Some(Self {
            has_default_id: true,
            can_run_in_background: fault.transient,
            on_failure: OnFailure::EndsRun,
            selects_targets: true,
            need: None,
        })
    }
}

/// A valid action, and the change of Kubernetes objects that causes it, if any.
pub(crate) struct PlannedAction(pub(crate) Action, pub(crate) Option<StepChange>);

impl From<Action> for PlannedAction {
    fn from(action: Action) -> Self {
        Self(action, None)
    }
}

/// The parsed value of a step's action key, as an `At` of the type that its registration names.
type ParsedValue = Box<dyn Any>;

/// The registration of a step, which [`register_step`] makes.
pub(crate) struct StepType {
    /// The TOML key of the action, such as `upgrade`.
    pub(crate) keyword: &'static str,
    pub(crate) doc: &'static str,
    pub(crate) traits: StepTraits,
    /// The examples for the reference, by the key that each shows; "" for the step itself, which comes first.
    pub(crate) examples: &'static [(&'static str, &'static str)],
    pub(crate) read: fn(&Input<'_, '_>, &mut Vec<Problem>) -> Option<ParsedValue>,
    pub(crate) schema: fn(&mut Definitions) -> Value,
    pub(crate) validate: fn(&StepContext<'_>, &mut Timeline, &AnyAction, &mut Reporter<'_>) -> Option<PlannedAction>,
}

inventory::collect!(StepType);

impl StepType {
    /// Returns all steps, ordered by keyword.
    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        static ALL: LazyLock<Vec<&StepType>> = LazyLock::new(|| {
            let mut all: Vec<_> = inventory::iter::<StepType>.into_iter().collect();
            all.sort_by_key(|kind| kind.keyword);
            all
        });
        ALL.iter().copied()
    }

    pub(crate) fn find(keyword: &str) -> Option<&'static Self> {
        Self::all().find(|kind| kind.keyword == keyword)
    }
}

/// Registers a step, as `"keyword": ValueType => validator`, followed by its traits and its examples. The doc comment
/// becomes the schema and the reference. The validator returns an [`Action`] or a [`PlannedAction`].
macro_rules! register_step {
    ($(#[doc = $doc:literal])* $keyword:literal: $type:ty => $validate:expr, $traits:expr, $examples:expr $(,)?) => {
        inventory::submit!($crate::step_type::StepType {
            keyword: $keyword,
            doc: concat!($($doc),*),
            traits: $traits,
            examples: $examples,
            read: |entry, out| Some(Box::new(entry.read::<$type>(out)?)),
            schema: <$type as $crate::raw::read::Read>::schema,
            validate: |ctx, timeline, action, out| {
                $validate(ctx, timeline, action.get::<$type>($keyword)?, out).map(Into::into)
            },
        });
    };
}
pub(crate) use register_step;

/// The action of a step, with its keyword; `None` if it is a fault, or is invalid.
#[derive(Default)]
pub(crate) struct AnyAction(Option<(&'static str, ParsedValue)>);

impl AnyAction {
    /// Returns the value of the action, if it has this keyword.
    pub(crate) fn get<T: 'static>(&self, keyword: &str) -> Option<&At<T>> {
        let (_, value) = self.0.as_ref().filter(|(own, _)| *own == keyword)?;
        Some(value.downcast_ref().expect("the step is registered with this type"))
    }
}

impl Fields for AnyAction {
    fn fields() -> Vec<Field> {
        let kinds = StepType::all();
        kinds
            .map(|kind| Field::new(kind.keyword, kind.doc, kind.schema))
            .collect()
    }

    fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
        let Some(kind) = StepType::find(entry.name) else {
            return false;
        };
        self.0 = (kind.read)(entry, out).map(|value| (kind.keyword, value));
        true
    }
}
