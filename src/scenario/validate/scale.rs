//! Validates `scale`, which translates a desired node count for a group into `start` or `stop`.

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;

use super::{Checker, StepContext};
use crate::fault_type::{FaultType, ParsedFault, SharedKeys};
use crate::faults::stop::Stop;
use crate::raw::{self, At};

impl Checker<'_> {
    pub(super) fn scale(&mut self, ctx: &StepContext, scale: &At<raw::Scale>) -> Option<Action> {
        let (group, to) = (scale.group.as_ref()?, scale.to.as_ref()?);
        let selectors = |names: Vec<String>| group.with(names.into_iter().map(|name| group.with(name)).collect());
        let members = self.select(&selectors(vec![format!("group:{group}")]))?;
        let desired = self.number_in_range(Some(to), "to", 0, members.len() as u64)?;
        let desired = usize::try_from(desired).ok()?;
        let running = self.timeline.running_nodes();
        let (up, down): (Vec<usize>, Vec<usize>) = members.into_iter().partition(|node| running.contains(node));
        if desired == up.len() {
            if self.may_have_rejected(&["kill", "stop", "start", "scale"]) {
                return None;
            }
            let message = format!("{desired} nodes of group `{group}` are already running at this step");
            let help = "remove this step, or change `to`";
            return self.reject(code::ALREADY_STARTED, &to.at, message, "no effect", help);
        }
        if desired > up.len() {
            return self.start(&selectors(self.plan.node_names(down.iter().take(desired - up.len()))));
        }
        let nodes = Some(selectors(self.plan.node_names(&up[desired..])));
        let stop = ParsedFault {
            kind: FaultType::find("stop")?,
            table: Box::new(Stop::default()),
            shared: SharedKeys {
                nodes,
                ..SharedKeys::default()
            },
            settings: [].into(),
        };
        self.fault(ctx, &stop)
    }
}
