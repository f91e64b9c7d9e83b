//! Failures planted in the scenario itself: a misbehaving node or an unsatisfiable expectation. The expected finding is
//! therefore known.

use trialnet_model::verdict::Class;

use super::ScenarioWriter;

/// The finding that a planted failure must produce.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Planted {
    /// The accepted codes; one misbehavior may violate several invariants.
    pub(crate) codes: &'static [&'static str],
    pub(crate) class: Class,
    pub(crate) node: Option<&'static str>,
}

/// The misbehaving node. No other fault targets it.
const LIAR: &str = "liar-0";

const fn safety_violation(codes: &'static [&'static str]) -> Planted {
    Planted {
        codes,
        class: Class::SafetyViolated,
        node: Some(LIAR),
    }
}

const fn unmet(codes: &'static [&'static str], node: Option<&'static str>) -> Planted {
    Planted {
        codes,
        class: Class::ExpectationFailed,
        node,
    }
}

impl ScenarioWriter<'_> {
    /// Adds a planted failure at the end of the scenario.
    pub(super) fn plant(&mut self) -> Planted {
        self.settle();
        self.step("expect.progress = { blocks = 3, within = \"60s\" }");
        match self.rng.range(0, 8) {
            0 => self.plant_misbehavior(
                "wrong-hash",
                safety_violation(&["safety/fork", "safety/hash-change", "safety/parent-link"]),
            ),
            1 => self.plant_misbehavior("app-hash", safety_violation(&["safety/app-state"])),
            2 => self.plant_misbehavior(
                "height-regression=4",
                safety_violation(&["safety/height-regression", "safety/tx-lost"]),
            ),
            3 => {
                self.step("id = \"kept\"\ntx = { value = \"kept=1\" }");
                self.step("expect.tx = { of = \"kept\", within = \"60s\" }");
                self.plant_misbehavior("forget-txs", safety_violation(&["safety/tx-lost"]))
            }
            4 => self.plant_unmet(
                "expect.height = { at_least = 100000, within = \"2s\" }",
                unmet(&["expect/height"], None),
            ),
            5 => self.plant_unmet(
                "expect.peers = { nodes = [\"liar-0\"], at_most = 1, for = \"2s\" }",
                unmet(&["expect/peers"], Some(LIAR)),
            ),
            6 => self.plant_unmet(
                "expect.log = { nodes = [\"liar-0\"], contains = \"never logged\", within = \"2s\" }",
                unmet(&["expect/log"], Some(LIAR)),
            ),
            7 => {
                self.step("id = \"deaf\"\nmisbehave = { nodes = [\"liar-0\"], behavior = \"crash\" }");
                self.step("load = { rate = 5, for = \"2s\", nodes = [\"liar-0\"] }");
                self.step("heal = [\"deaf\"]");
                unmet(&["expect/load"], None)
            }
            _ => self.plant_unmet(
                "expect.height = { nodes = [\"liar-0\"], at_most = 2, for = \"2s\" }",
                unmet(&["expect/height"], Some(LIAR)),
            ),
        }
    }

    fn plant_misbehavior(&mut self, behavior: &str, planted: Planted) -> Planted {
        self.step(&format!(
            "misbehave = {{ nodes = [\"{LIAR}\"], behavior = \"{behavior}\" }}"
        ));
        planted
    }

    fn plant_unmet(&mut self, expect: &str, planted: Planted) -> Planted {
        self.step(&format!("continue = true\n{expect}"));
        planted
    }
}
