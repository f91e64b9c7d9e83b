//! What the script itself has go wrong: a node is told to lie, or an expectation cannot be met. So it is known what has to be found.

use trialnet_model::verdict::Class;

use super::Pen;

/// What has to be found, on whom, and as what.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Planted {
    /// One of these: one lie may break several promises.
    pub(crate) codes: &'static [&'static str],
    pub(crate) class: Class,
    pub(crate) node: Option<&'static str>,
}

/// The node that lies; nothing else ever happens to it.
const LIAR: &str = "liar-0";

const fn lie(codes: &'static [&'static str]) -> Planted {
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

impl Pen<'_> {
    /// Ends the scenario with something that is wrong.
    pub(super) fn plant(&mut self) -> Planted {
        self.calm();
        self.step("expect.progress = { blocks = 3, within = \"60s\" }");
        match self.dice.from(0, 8) {
            0 => self.liar(
                "wrong-hash",
                lie(&["safety/fork", "safety/hash-change", "safety/parent-link"]),
            ),
            1 => self.liar("app-hash", lie(&["safety/app-state"])),
            2 => self.liar("go-back=4", lie(&["safety/height-back", "safety/tx-lost"])),
            3 => {
                self.step("id = \"kept\"\ntx = { value = \"kept=1\" }");
                self.step("expect.tx = { of = \"kept\", within = \"60s\" }");
                self.liar("forget-txs", lie(&["safety/tx-lost"]))
            }
            4 => self.unmet(
                "expect.height = { at_least = 100000, within = \"2s\" }",
                unmet(&["expect/height"], None),
            ),
            5 => self.unmet(
                "expect.peers = { nodes = [\"liar-0\"], at_most = 1, for = \"2s\" }",
                unmet(&["expect/peers"], Some(LIAR)),
            ),
            6 => self.unmet(
                "expect.log = { nodes = [\"liar-0\"], contains = \"what nobody says\", within = \"2s\" }",
                unmet(&["expect/log"], Some(LIAR)),
            ),
            7 => {
                self.step("id = \"deaf\"\nmisbehave = { nodes = [\"liar-0\"], how = \"crash\" }");
                self.step("load = { rate = 5, for = \"2s\", nodes = [\"liar-0\"] }");
                self.step("heal = [\"deaf\"]");
                unmet(&["expect/load"], None)
            }
            _ => self.unmet(
                "expect.height = { nodes = [\"liar-0\"], at_most = 2, for = \"2s\" }",
                unmet(&["expect/height"], Some(LIAR)),
            ),
        }
    }

    fn liar(&mut self, how: &str, planted: Planted) -> Planted {
        self.step(&format!("misbehave = {{ nodes = [\"{LIAR}\"], how = \"{how}\" }}"));
        planted
    }

    fn unmet(&mut self, expect: &str, planted: Planted) -> Planted {
        self.step(&format!("continue = true\n{expect}"));
        planted
    }
}
