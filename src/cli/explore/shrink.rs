//! Reduces a failing candidate: fewer actions and settings, fewer triggers, and fewer nodes. It does no I/O.

use trialnet_model::plan::explore::Candidate;

/// Returns the smallest candidate that was found for which `fails` is true.
pub(super) async fn shrink(mut candidate: Candidate, mut fails: impl AsyncFnMut(&Candidate) -> bool) -> Candidate {
    // Large chunks first, and late parts first, because the run may have failed before them. Part 0 is the base's.
    let mut size = candidate.parts().len().div_ceil(2);
    while size > 0 {
        let parts: Vec<_> = candidate.parts().into_iter().filter(|part| *part > 0).collect();
        for chunk in parts.rchunks(size) {
            let smaller = candidate.without_parts(chunk);
            if fails(&smaller).await {
                candidate = smaller;
            }
        }
        size = size.min(candidate.parts().len()) / 2;
    }
    for index in 0..candidate.steps.len() {
        let mut smaller = candidate.clone();
        if smaller.steps[index].trigger.take().is_some() && fails(&smaller).await {
            candidate = smaller;
        }
    }
    while let Some(smaller) = remove_node(&candidate)
        && fails(&smaller).await
    {
        candidate = smaller;
    }
    candidate
}

fn remove_node(candidate: &Candidate) -> Option<Candidate> {
    let mut smaller = candidate.clone();
    let count = smaller
        .settings
        .iter_mut()
        .rfind(|setting| setting.path.last().is_some_and(|key| key == "count"))?;
    count.value = (count.value.as_u64().filter(|count| *count > 1)? - 1).into();
    Some(smaller)
}

#[cfg(test)]
mod tests {
    use trialnet_model::plan::explore::{CandidateStep, Setting};

    use super::*;

    #[tokio::test]
    async fn keeps_only_what_the_failure_needs() {
        let setting = |part| Setting {
            part,
            feature: None,
            path: vec!["count".into()],
            value: 4.into(),
        };
        let step = |part| CandidateStep {
            part,
            feature: None,
            keys: String::new(),
            trigger: Some(Default::default()),
        };
        let candidate = Candidate {
            seed: 1,
            settings: (1..4).map(setting).collect(),
            steps: (4..12).map(step).collect(),
        };
        let fails = async |candidate: &Candidate| {
            candidate
                .settings
                .iter()
                .any(|setting| setting.part == 2 && setting.value != 1)
                && candidate
                    .steps
                    .iter()
                    .any(|step| step.part == 5 && step.trigger.is_some())
                && candidate.parts().contains(&9)
        };
        let smallest = shrink(candidate, fails).await;
        assert_eq!(smallest.parts(), [2, 5, 9].into());
        assert_eq!(smallest.settings[0].value, 2);
        assert_eq!(smallest.steps[1].trigger, None);
    }
}
