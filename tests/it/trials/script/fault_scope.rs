//! Episodes that expect progress while a fault is active.

use super::ScenarioWriter;

/// The name of a step that a chain can meet only if it tolerates the loss of one validator.
pub(crate) const UNDER_FAULT: &str = "under a fault";

/// The name of a step that may start under a fault which ends before the step is met.
pub(crate) const RACES_A_FAULT: &str = "races a fault";

impl ScenarioWriter<'_> {
    /// Takes one validator out and expects progress within a time that suffices for a healthy chain.
    pub(super) fn expect_progress_under_fault(&mut self) {
        self.settle();
        let (id, tx) = (self.id("outage"), self.id("tx"));
        // Shorter and longer than `max_stall`.
        let time = self.secs(5, 9);
        let kind = ["kill", "pause", "stop", "isolate"][usize::try_from(self.rng.range(0, 3)).unwrap()];
        let held = self.rng.once_in(4);
        let duration = match held {
            true => String::new(),
            false if self.rng.once_in(4) => format!(", for = \"{time}\", every = \"15s\", times = 2"),
            false => format!(", for = \"{time}\""),
        };
        self.step(&format!(
            "id = \"{id}\"\n{kind} = {{ nodes = [\"validator-1\"]{duration} }}"
        ));
        let expectation = if self.rng.once_in(3) {
            self.step(&format!(
                "id = \"{tx}\"\ntx = {{ value = \"key={tx}\", node = \"validator-0\" }}"
            ));
            format!("expect.tx = {{ of = \"{tx}\", within = \"60s\" }}")
        } else {
            format!(
                "expect.progress = {{ blocks = {}, within = \"60s\" }}",
                self.rng.range(1, 3)
            )
        };
        self.step(&format!("name = \"{UNDER_FAULT}\"\n{expectation}"));
        if held {
            self.step(&format!("heal = [\"{id}\"]"));
        }
        self.expect_recovery(&id);
    }
}
