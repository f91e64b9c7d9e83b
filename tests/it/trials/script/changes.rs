//! Episodes that change the network: its validators, versions, data or number of nodes.

use super::ScenarioWriter;

impl ScenarioWriter<'_> {
    /// Adds a validator, removes one, or changes a voting power.
    pub(super) fn membership(&mut self) {
        self.settle();
        let last = format!("validator-{}", self.powers.len() - 1);
        let what = match self.rng.range(0, 2) {
            0 if self.full && !self.powers.contains_key("full-0") => {
                let power = self.rng.range(1, 8);
                self.powers.insert("full-0".to_owned(), power);
                format!("add = [\"full-0\"], power = {power}")
            }
            1 if self.powers.len() > 4 && self.powers.remove(&last).is_some() => {
                format!("remove = [\"{last}\"]")
            }
            _ => {
                let power = self.powers["validator-0"] + self.rng.range(1, 3);
                self.powers.insert("validator-0".to_owned(), power);
                format!("powers = {{ validator-0 = {power} }}")
            }
        };
        if what.starts_with("powers") && self.rng.once_in(3) {
            let (id, power) = (self.id("power"), self.powers["validator-0"]);
            self.step(&format!(
                "id = \"{id}\"\ntx = {{ power = {{ validator = \"validator-0\", to = {power} }} }}"
            ));
            self.step(&format!("expect.tx = {{ of = \"{id}\", within = \"60s\" }}"));
        } else {
            self.step(&format!("validators = {{ {what} }}"));
        }
        let (count, power) = (self.powers.len(), self.powers["validator-0"]);
        self.step(&format!(
            "expect.validators = {{ equals = {count}, powers = {{ validator-0 = {power} }}, within = \"60s\" }}"
        ));
    }

    /// Adds an at-height upgrade. This must be the first episode, because the chain's height is unknown later.
    pub(super) fn upgrade_at_height(&mut self) {
        let height = self.rng.range(15, 25);
        self.upgrade_together(&format!("strategy = \"at-height\", height = {height}"));
    }

    fn upgrade_together(&mut self, strategy: &str) {
        self.versions += 1;
        self.version = format!("0.{}.0", self.versions);
        self.step(&format!(
            "upgrade = {{ to = \"{}\", {strategy}, gate = {{ blocks = 2, within = \"60s\" }} }}",
            self.version
        ));
        self.expect_version();
    }

    pub(super) fn upgrade(&mut self) {
        if self.rng.once_in(4) {
            self.settle();
            return self.upgrade_together("strategy = \"all-at-once\"");
        }
        self.heal_all();
        let (id, before) = (self.id("upgrade"), self.version.clone());
        self.versions += 1;
        self.version = format!("0.{}.0", self.versions);
        let strategy = match self.rng.range(0, 4) {
            0 => "strategy = \"canary\", batch = 2",
            1 => "strategy = \"batch\", batch = 1, on_failure = \"rollback\"",
            2 => "strategy = \"rolling\", max_unavailable = 1",
            3 => "strategy = \"canary\"",
            _ => "strategy = \"rolling\"",
        };
        let upgrade = format!(
            "upgrade = {{ to = \"{}\", {strategy}, pause = \"500ms\", gate = {{ blocks = 2, within = \"60s\" }} }}",
            self.version
        );
        if self.rng.once_in(4) {
            self.step(&format!("id = \"{id}\"\nbackground = true\n{upgrade}"));
            self.step(&format!(
                "when = {{ progress_of = \"{id}\", nodes_done = 2, within = \"120s\" }}\nexpect.progress = {{ blocks \
                 = 1, within = \"60s\" }}"
            ));
            self.step(&format!("join = {{ id = \"{id}\", within = \"300s\" }}"));
        } else {
            self.step(&format!("id = \"{id}\"\n{upgrade}"));
        }
        let mixed = self.mixed;
        self.expect_version();
        if self.rng.once_in(3) && !mixed {
            self.step(&format!("rollback = {{ of = \"{id}\" }}"));
            self.version = before;
            self.expect_version();
        }
    }

    fn expect_version(&mut self) {
        // An upgrade skips nodes that may be down.
        let left_out = self.timed_fault_pending || self.unawaited;
        self.mixed |= left_out || self.late;
        if left_out {
            return;
        }
        self.step(&format!(
            "expect.version = {{ nodes = [\"group:validator\"], equals = \"{}\", within = \"10s\" }}",
            self.version
        ));
    }

    pub(super) fn start_late_node(&mut self) {
        if std::mem::take(&mut self.late) {
            let steps = [
                "start = { nodes = [\"late-0\"] }",
                "scale = { group = \"late\", to = 1 }",
            ];
            let step = self.rng.pick_str(&steps);
            self.step(step);
            self.step("expect.lag = { nodes = [\"late-0\"], at_most = 3, within = \"60s\" }");
            if self.rng.once_in(3) {
                self.step("scale = { group = \"late\", to = 0 }");
            }
        }
    }

    /// Takes a node down and wipes its data, corrupts it, or restores an older snapshot.
    pub(super) fn lose_data(&mut self) {
        self.settle();
        let node = format!("nodes = [\"validator-{}\"]", self.rng.range(0, self.validators - 1));
        let id = self.id("down");
        match self.rng.range(0, 2) {
            0 => {
                let kind = self.rng.pick_str(&["kill", "stop"]);
                self.step(&format!(
                    "id = \"{id}\"\n{kind} = {{ {node}, wipe = true, unsafe_double_sign = true }}"
                ));
            }
            1 => {
                self.step(&format!("id = \"{id}\"\nkill = {{ {node} }}"));
                self.step(&format!("corrupt_files = {{ {node}, file = \"blocks\", bytes = 3 }}"));
            }
            _ => {
                let copy = self.id("copy");
                self.step(&format!("id = \"{id}-first\"\nstop = {{ {node} }}"));
                self.step(&format!("id = \"{copy}\"\nsnapshot = {{ {node} }}"));
                self.step(&format!("heal = [\"{id}-first\"]"));
                self.expect_recovery(&format!("{id}-first"));
                self.step("expect.progress = { blocks = 4, within = \"60s\" }");
                self.step(&format!("id = \"{id}\"\nkill = {{ {node} }}"));
                self.step(&format!("restore = {{ of = \"{copy}\", unsafe_double_sign = true }}"));
            }
        }
        self.step(&format!("heal = [\"{id}\"]"));
        self.expect_recovery(&id);
    }
}
