//! Validates `scale`, which translates a desired node count for a group into `start` or `stop`.

use trialnet_model::Action;
use trialnet_model::codes::scenario as code;

use super::{Checker, StepContext};
use crate::raw;
use crate::raw::{At, Selectors};
use crate::select::Nodes;

impl Checker<'_> {
    pub(super) fn scale(&mut self, here: &StepContext, scale: &At<raw::Scale>) -> Option<Action> {
        let raw::Scale { group, to, table: _ } = &scale.value;
        let (group, to) = (group.as_ref()?, to.as_ref()?);
        let place = |names: Vec<String>| -> At<Selectors> {
            let name = |value| At {
                key: group.key.clone(),
                at: group.at.clone(),
                value,
            };
            At {
                key: group.key.clone(),
                at: group.at.clone(),
                value: names.into_iter().map(name).collect(),
            }
        };
        let members = self.select(&place(vec![format!("group:{}", group.value)]))?;
        let desired = self.number_in_range(Some(to), "to", 0, members.len() as u64)?;
        let desired = usize::try_from(desired).ok()?;
        let kept_down = self
            .timeline
            .active_faults()
            .filter(|tracked| tracked.is_ended_by_start());
        let kept_down: Nodes = kept_down.flat_map(|tracked| tracked.targets.iter().copied()).collect();
        let runs = |node: &usize| self.timeline.started.contains(node) && !kept_down.contains(node);
        let (up, down): (Vec<usize>, Vec<usize>) = members.into_iter().partition(runs);
        if desired == up.len() {
            if self.may_have_rejected(&["kill", "stop", "start", "scale"]) {
                return None;
            }
            let message = format!(
                "{desired} nodes of group `{}` are already running at this step",
                group.value
            );
            let help = "remove this step, or change `to`";
            return self.reject(code::ALREADY_STARTED, &to.at, message, "no effect", help);
        }
        let within = |value| At {
            key: scale.key.clone(),
            at: scale.at.clone(),
            value,
        };
        if desired > up.len() {
            let next: Nodes = down.into_iter().take(desired - up.len()).collect();
            let nodes = Some(place(self.names(&next)));
            let table = Vec::new();
            return self.start(&within(raw::StartNodes { nodes, table }));
        }
        let last: Nodes = up.into_iter().skip(desired).collect();
        let stop = raw::Stop {
            nodes: Some(place(self.names(&last))),
            pick: None,
            r#for: None,
            wipe: None,
            unsafe_double_sign: None,
            every: None,
            times: None,
            table: Vec::new(),
        };
        let at = At {
            key: scale.key.clone(),
            at: scale.at.clone(),
            value: stop,
        };
        self.stop(here, &at)
    }
}
