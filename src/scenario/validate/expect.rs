//! Validates expectations: the condition, the nodes to check, and the time window.

use std::collections::BTreeMap;
use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Bounds, Condition, Expect, Ms, NodeName, RpcData, Window};

use super::{Checker, RefKind, StepContext};
use crate::diag::Problem;
use crate::raw;
use crate::raw::{At, Named, Selectors, Time};

/// The condition keys of `expect`.
const CONDITIONS: [&str; 12] = [
    "height",
    "progress",
    "halt",
    "recovery",
    "lag",
    "peers",
    "version",
    "validators",
    "log",
    "restarts",
    "tx",
    "balances",
];

/// The unvalidated time window of an expectation.
struct WindowKeys<'a> {
    within: Option<&'a At<Time>>,
    duration: Option<&'a At<Time>>,
    never: Option<&'a At<bool>>,
}

/// Returns whether an expectation has `never = true`, so that it lasts until the end of the run.
pub(super) fn is_never(expect: &raw::Expect) -> bool {
    let never = |field: Option<&At<bool>>| field.is_some_and(|never| never.value);
    let numbers = [&expect.lag, &expect.peers, &expect.restarts];
    numbers
        .into_iter()
        .flatten()
        .any(|numbers| never(numbers.never.as_ref()))
        || expect
            .height
            .as_ref()
            .is_some_and(|height| never(height.never.as_ref()))
        || expect.version.as_ref().is_some_and(|is| never(is.never.as_ref()))
        || expect.validators.as_ref().is_some_and(|set| never(set.never.as_ref()))
        || expect.log.as_ref().is_some_and(|log| never(log.never.as_ref()))
}

impl Checker<'_> {
    pub(super) fn expect(&mut self, here: &StepContext, expect: &At<raw::Expect>) -> Option<Action> {
        self.require_one_condition(expect)?;
        let condition = expect.table.iter().find(|(key, _)| CONDITIONS.contains(&key.as_str()));
        let raw::Expect {
            height,
            progress,
            halt,
            recovery,
            lag,
            peers,
            version,
            validators,
            log,
            restarts,
            tx,
            balances,
            table: _,
        } = &expect.value;
        let expect = if let Some(height) = height {
            self.height(here, height)
        } else if let Some(progress) = progress {
            self.progress(progress)
        } else if let Some(halt) = halt {
            self.halt(here, halt)
        } else if let Some(recovery) = recovery {
            self.recovery(here, recovery)
        } else if let Some(lag) = lag {
            self.expect_number(here, lag, Condition::Lag, true)
        } else if let Some(peers) = peers {
            self.require_query(RpcData::Peers, &peers.key)?;
            self.expect_number(here, peers, Condition::Peers, true)
        } else if let Some(version) = version {
            self.require_query(RpcData::Version, &version.key)?;
            self.expect_version(here, version)
        } else if let Some(validators) = validators {
            self.require_query(RpcData::Validators, &validators.key)?;
            self.validators(here, validators)
        } else if let Some(log) = log {
            self.log(here, log)
        } else if let Some(restarts) = restarts {
            self.expect_number(here, restarts, Condition::Restarts, false)
        } else if let Some(tx) = tx {
            self.expect_tx(tx)
        } else {
            self.balances(balances.as_ref()?)
        }?;
        if expect.window == Window::Never && here.background {
            let problem = Problem::new(
                code::NO_EFFECT,
                &here.key,
                "a `never` expectation already runs in the background",
            )
            .label("`background` has no effect")
            .help("remove `background`");
            self.problems.push(problem);
        }
        let at = condition.map_or(&here.key, |(_, at)| at);
        if let Some((message, help)) = self.detect_impossible(here, &expect) {
            return self.reject(code::BOUNDS, at, message, "same result in every run", &help);
        }
        if let Some((message, help)) = self.detect_vacuous(&expect) {
            // With `never`, a condition that always holds always fails.
            if expect.window == Window::Never {
                return self.reject(
                    code::BOUNDS,
                    at,
                    "this always fails: the forbidden condition holds in every run",
                    "same result in every run",
                    &help,
                );
            }
            self.warn(
                Problem::new(code::VACUOUS_EXPECTATION, at, message)
                    .label("same result in every run")
                    .help(help),
            );
        }
        Some(Action::Expect(expect))
    }

    fn require_one_condition(&mut self, expect: &At<raw::Expect>) -> Option<()> {
        let conditions: Vec<&(String, Range<usize>)> = expect
            .table
            .iter()
            .filter(|(key, _)| CONDITIONS.contains(&key.as_str()))
            .collect();
        let problem = match conditions.as_slice() {
            [_] => return Some(()),
            [] if !expect.table.is_empty() => return None,
            [] => Problem::new(code::ONE_ACTION, &expect.key, "this `expect` has no condition")
                .label("missing condition")
                .help(format!("add one of: {}", CONDITIONS.join(", "))),
            [(first, first_at), (second, at), ..] => Problem::new(
                code::ONE_ACTION,
                at,
                format!("an `expect` takes exactly one condition, found `{first}` and `{second}`"),
            )
            .label("second condition")
            .related(first_at, "first condition")
            .help("use a separate [[steps]] entry for each"),
        };
        self.problems.push(problem);
        None
    }

    fn height(&mut self, here: &StepContext, height: &At<raw::Height>) -> Option<Expect> {
        let raw::Height {
            at_least,
            at_most,
            nodes,
            within,
            r#for: duration,
            never,
            table: _,
        } = &height.value;
        let times = WindowKeys {
            within: within.as_ref(),
            duration: duration.as_ref(),
            never: never.as_ref(),
        };
        let bounds = self.bounds(height, &height.table, at_least.as_ref(), at_most.as_ref());
        let window = self.window(here, &times);
        let nodes = self.checked_nodes(here, nodes.as_ref(), window, true)?;
        Some(Expect {
            condition: Condition::Height(bounds?),
            nodes,
            window: window?,
        })
    }

    fn expect_number(
        &mut self,
        here: &StepContext,
        numbers: &At<raw::ExpectNumber>,
        condition: fn(Bounds) -> Condition,
        queries_node: bool,
    ) -> Option<Expect> {
        let raw::ExpectNumber {
            at_least,
            at_most,
            nodes,
            within,
            r#for: duration,
            never,
            table: _,
        } = &numbers.value;
        let times = WindowKeys {
            within: within.as_ref(),
            duration: duration.as_ref(),
            never: never.as_ref(),
        };
        let bounds = self.bounds(numbers, &numbers.table, at_least.as_ref(), at_most.as_ref());
        let window = self.window(here, &times);
        let nodes = self.checked_nodes(here, nodes.as_ref(), window, queries_node)?;
        Some(Expect {
            condition: condition(bounds?),
            nodes,
            window: window?,
        })
    }

    fn progress(&mut self, progress: &At<raw::Progress>) -> Option<Expect> {
        let raw::Progress {
            blocks,
            within,
            table: _,
        } = &progress.value;
        let blocks = self.number_in_range(blocks.as_ref(), "blocks", 1, 1_000_000);
        let within = self.check_timeout(within.as_ref());
        Some(Expect {
            condition: Condition::Progress { blocks: blocks? },
            nodes: None,
            window: Window::Within(within?),
        })
    }

    fn halt(&mut self, here: &StepContext, halt: &At<raw::Halt>) -> Option<Expect> {
        let raw::Halt {
            of,
            r#for: duration,
            table: _,
        } = &halt.value;
        let duration = self.positive_duration(duration.as_ref());
        if let Some(time) = duration {
            self.advance_time(here, time);
            // A healthy chain may also produce no block in such a short time.
            let block = self.plan.network.block_time;
            if self.nodes_known && self.plan.network.attach.is_none() && time.0 < 2 * block.0 {
                let at = halt.value.r#for.as_ref().map_or(&halt.key, |duration| &duration.at);
                let message = format!("{time} is too short to prove a halt: the block time is {block}");
                let problem = Problem::new(code::BOUNDS, at, message)
                    .label("less than two block times")
                    .help(format!("set `for` to at least {}", Ms(2 * block.0)));
                self.problems.push(problem);
            }
        }
        let of = of.as_ref()?;
        self.resolve_ref(of, RefKind::HaltCause)?;
        Some(Expect {
            condition: Condition::Halt { of: of.value.clone() },
            nodes: None,
            window: Window::For(duration?),
        })
    }

    fn recovery(&mut self, here: &StepContext, recovery: &At<raw::Recovery>) -> Option<Expect> {
        let raw::Recovery { of, within, table: _ } = &recovery.value;
        let within = self.check_timeout(within.as_ref());
        let of = of.as_ref()?;
        self.resolve_ref(of, RefKind::Fault)?;
        if !here.background && !here.continue_on_failure {
            // The run only gets past this step once the fault's revert was verified.
            for tracked in self
                .timeline
                .faults
                .iter_mut()
                .filter(|tracked| tracked.fault.id == of.value)
            {
                tracked.ended = true;
            }
        }
        Some(Expect {
            condition: Condition::Recovery { of: of.value.clone() },
            nodes: None,
            window: Window::Within(within?),
        })
    }

    fn expect_version(&mut self, here: &StepContext, version: &At<raw::ExpectVersion>) -> Option<Expect> {
        let raw::ExpectVersion {
            is,
            nodes,
            within,
            r#for: duration,
            never,
            table: _,
        } = &version.value;
        let times = WindowKeys {
            within: within.as_ref(),
            duration: duration.as_ref(),
            never: never.as_ref(),
        };
        let window = self.window(here, &times);
        let nodes = self.checked_nodes(here, nodes.as_ref(), window, true)?;
        let is = self.non_empty_text(is.as_ref()?)?;
        Some(Expect {
            condition: Condition::Version { is },
            nodes,
            window: window?,
        })
    }

    fn validators(&mut self, here: &StepContext, validators: &At<raw::Validators>) -> Option<Expect> {
        let raw::Validators {
            count,
            powers,
            nodes,
            within,
            r#for: duration,
            never,
            table: keys,
        } = &validators.value;
        let times = WindowKeys {
            within: within.as_ref(),
            duration: duration.as_ref(),
            never: never.as_ref(),
        };
        if !keys.iter().any(|(key, _)| key == "count" || key == "powers") {
            let problem = Problem::new(
                code::BOUNDS,
                &validators.key,
                "`validators` requires `count` or `powers`",
            )
            .label("missing `count` or `powers`")
            .help("write `validators = { count = 4 }` or `validators = { powers = { validator-0 = 10 } }`");
            self.problems.push(problem);
        }
        let most = self.plan.network.nodes.len().max(1) as u64;
        let counted = match count {
            Some(_) if self.nodes_known => self.number_in_range(count.as_ref(), "count", 1, most).map(Some),
            _ => Some(None),
        };
        if let Some(powers) = powers {
            let help = "check the number of validators with `count` instead";
            if !self.reject_if_attached(
                &powers.key,
                "cannot check `powers`: the keys of attached pods are unknown",
                help,
            ) {
                self.require_known_keys(&powers.key)?;
            }
        }
        if let Some(powers) = powers
            && powers.value.0.is_empty()
            && count.is_none()
        {
            let problem = Problem::new(code::BOUNDS, &powers.key, "this can never fail: `powers` is empty")
                .label("no validators listed")
                .help("list validators, as in `powers = { validator-0 = 10 }`, or set `count`");
            self.problems.push(problem);
        }
        let powers = self.named_powers(powers.as_ref());
        let window = self.window(here, &times);
        let nodes = self.checked_nodes(here, nodes.as_ref(), window, true)?;
        Some(Expect {
            condition: Condition::Validators {
                count: counted?,
                powers: powers?,
            },
            nodes,
            window: window?,
        })
    }

    fn named_powers(&mut self, powers: Option<&At<Named<u64>>>) -> Option<BTreeMap<NodeName, u64>> {
        let mut named = BTreeMap::new();
        let mut valid = true;
        for (name, power) in powers.into_iter().flat_map(|powers| &powers.value.0) {
            valid &= self.resolve_node(name).is_some();
            named.insert(name.value.clone(), power.value);
        }
        valid.then_some(named)
    }

    fn log(&mut self, here: &StepContext, log: &At<raw::Log>) -> Option<Expect> {
        let raw::Log {
            contains,
            nodes,
            within,
            never,
            table: keys,
        } = &log.value;
        let times = WindowKeys {
            within: within.as_ref(),
            duration: None,
            never: never.as_ref(),
        };
        if !keys.iter().any(|(key, _)| key == "within" || key == "never") {
            let problem = Problem::new(code::WINDOW, &log.key, "`log` requires `within` or `never`")
                .label("missing `within` or `never`")
                .help("add `within = \"10s\"`, or `never = true` if the line must not appear");
            self.problems.push(problem);
        }
        let window = self.window(here, &times);
        let nodes = self.checked_nodes(here, nodes.as_ref(), window, false)?;
        let contains = self.non_empty_text(contains.as_ref()?)?;
        Some(Expect {
            condition: Condition::Log { contains },
            nodes,
            window: window?,
        })
    }

    fn expect_tx(&mut self, tx: &At<raw::ExpectTx>) -> Option<Expect> {
        let raw::ExpectTx { of, within, table: _ } = &tx.value;
        let within = self.check_timeout(within.as_ref());
        let of = of.as_ref()?;
        self.resolve_ref(of, RefKind::Tx)?;
        Some(Expect {
            condition: Condition::Tx { of: of.value.clone() },
            nodes: None,
            window: Window::Within(within?),
        })
    }

    fn balances(&mut self, balances: &At<raw::Balances>) -> Option<Expect> {
        let within = self.check_timeout(balances.value.within.as_ref());
        let (at, help) = (
            &balances.key,
            "remove this expectation; use `expect.tx` to check individual transactions",
        );
        if self.reject_if_attached(
            at,
            "cannot check balances: the accounts of an attached network are unknown",
            help,
        ) {
            return None;
        }
        let queries = self.adapter?.capabilities().balances;
        // A version without `reported_version` is assumed to be recent enough.
        let reported_version = |version: &String| {
            self.plan
                .versions
                .get(version)
                .and_then(|known| known.reported_version.clone())
        };
        let reported = self
            .node_versions
            .iter()
            .map(|version| reported_version(version).unwrap_or_default());
        let support = reported.map(|version| (queries.map(|queries| queries.reports_balances(&version)), version));
        match support.into_iter().find(|(supported, _)| *supported != Some(true)) {
            None => {}
            Some((None, _)) => {
                let message = "this chain has no account balances";
                return self.reject(code::UNSUPPORTED, at, message, "not supported on this chain", help);
            }
            Some((Some(_), version)) => {
                let message = format!("version {version} does not report account balances");
                let help = "use a later version, or upgrade the nodes before this step";
                return self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help);
            }
        }
        Some(Expect {
            condition: Condition::Balances,
            nodes: None,
            window: Window::Within(within?),
        })
    }

    fn non_empty_text(&mut self, text: &At<String>) -> Option<String> {
        if text.trim().is_empty() {
            let problem = Problem::new(code::BOUNDS, &text.at, "the expected text must not be empty")
                .label("empty")
                .help("specify the text to match");
            self.problems.push(problem);
            return None;
        }
        Some(text.value.clone())
    }

    /// Resolves the nodes to check. `Some(None)` means the nodes that have no active fault at evaluation time.
    #[expect(
        clippy::option_option,
        reason = "outer: whether a problem was reported; inner: the optional value in the plan"
    )]
    fn checked_nodes(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        window: Option<Window>,
        queries_node: bool,
    ) -> Option<Option<Vec<NodeName>>> {
        let Some(selectors) = nodes else {
            return Some(None);
        };
        let nodes = self.select(selectors)?;
        if !self.require_started(&nodes, selectors) {
            return None;
        }
        // A later step may bring a node back while this expectation is pending.
        let later = here.background || window == Some(Window::Never);
        if queries_node && !later {
            self.require_up(&nodes, selectors, true)?;
        }
        Some(Some(self.names(&nodes)))
    }

    fn bounds<T>(
        &mut self,
        table: &At<T>,
        keys: &[(String, Range<usize>)],
        at_least: Option<&At<u64>>,
        at_most: Option<&At<u64>>,
    ) -> Option<Bounds> {
        let example = "write `at_least = 5`, `at_most = 10`, or both";
        let problem = match (at_least, at_most) {
            // The parse error in the bound has already been reported.
            (None, None) if keys.iter().any(|(key, _)| key == "at_least" || key == "at_most") => return None,
            (None, None) => Problem::new(
                code::BOUNDS,
                &table.key,
                "this expectation requires `at_least` or `at_most`",
            )
            .label("missing `at_least` or `at_most`")
            .help(example),
            (Some(least), Some(most)) if least.value > most.value => Problem::new(
                code::BOUNDS,
                &most.at,
                format!(
                    "`at_least` ({}) is greater than `at_most` ({})",
                    least.value, most.value
                ),
            )
            .label("less than `at_least`")
            .related(&least.at, "lower bound set here")
            .help("swap the two values, or remove one"),
            (Some(least), None) if least.value == 0 => Problem::new(
                code::BOUNDS,
                &least.at,
                "this can never fail: every value is at least 0",
            )
            .label("always true")
            .help("use 1 or more"),
            _ => {
                return Some(Bounds {
                    at_least: at_least.map(|least| least.value),
                    at_most: at_most.map(|most| most.value),
                });
            }
        };
        self.problems.push(problem);
        None
    }

    /// Validates an expectation's time window.
    fn window(&mut self, here: &StepContext, times: &WindowKeys<'_>) -> Option<Window> {
        let WindowKeys {
            within,
            duration,
            never,
        } = times;
        if let Some(never) = never
            && !never.value
        {
            let problem = Problem::new(code::NO_EFFECT, &never.key, "`never = false` has no effect")
                .label("no effect")
                .help("remove `never`");
            self.problems.push(problem);
            return None;
        }
        let given: Vec<&Range<usize>> = [
            within.map(|time| &time.key),
            duration.map(|time| &time.key),
            never.map(|never| &never.key),
        ]
        .into_iter()
        .flatten()
        .collect();
        if let [first, second, ..] = given.as_slice() {
            let problem = Problem::new(
                code::WINDOW,
                second,
                "`within`, `for` and `never` are mutually exclusive",
            )
            .label("second window")
            .related(first, "first window")
            .help("use two steps to check both");
            self.problems.push(problem);
            return None;
        }
        if let Some(within) = within {
            return self.check_timeout(Some(within)).map(Window::Within);
        }
        if let Some(duration) = duration {
            let time: Ms = self.positive_duration(Some(duration))?;
            self.advance_time(here, time);
            return Some(Window::For(time));
        }
        Some(if never.is_some() { Window::Never } else { Window::Now })
    }
}
