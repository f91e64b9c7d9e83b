//! Validates expectations: the condition, the nodes to check, and the time window.

use std::collections::BTreeMap;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Bounds, Condition, Expect, Ms, NodeName, RpcData, Window};

use super::{Checker, RefKind, StepContext};
use crate::diag::{Problem, Span};
use crate::raw::{self, At, Named, OptionalKey as _, Selectors, WindowKeys};

/// Returns whether an expectation has `never = true`, so that it lasts until the end of the run.
pub(super) fn is_never(expect: &raw::Expect) -> bool {
    let numbers = [&expect.lag, &expect.peers, &expect.restarts].into_iter().flatten();
    let mut never = (numbers.map(|numbers| &numbers.window.never))
        .chain(expect.height.iter().map(|height| &height.window.never))
        .chain(expect.version.iter().map(|version| &version.window.never))
        .chain(expect.validators.iter().map(|set| &set.window.never))
        .chain(expect.log.iter().map(|log| &log.never));
    never.any(|never| never.as_ref().is_some_and(|never| never.value))
}

impl Checker<'_> {
    pub(super) fn expect(&mut self, here: &StepContext, expect: &At<raw::Expect>) -> Option<Action> {
        let (keyword, at) = self.condition_key(expect)?;
        let expect = self.condition(here, keyword, expect)?;
        if expect.window == Window::Never && here.background {
            let message = "a `never` expectation already runs in the background";
            let help = "remove `background`";
            self.report(code::NO_EFFECT, &here.key, message, "`background` has no effect", help);
        }

        if let Some((message, help)) = self.detect_impossible(here, &expect) {
            return self.reject(code::BOUNDS, at, message, "same result in every run", help);
        }
        if let Some((message, help)) = self.detect_vacuous(&expect) {
            // With `never`, a condition that always holds always fails.
            if expect.window == Window::Never {
                let message = "this always fails: `never` forbids a condition that holds in every run";
                return self.reject(code::BOUNDS, at, message, "same result in every run", help);
            }
            self.warn(
                Problem::new(code::VACUOUS_EXPECTATION, at, message)
                    .label("same result in every run")
                    .help(help),
            );
        }
        Some(Action::Expect(expect))
    }

    /// Validates the condition that `keyword` names in an `expect`. Returns `None` if it is invalid or failed to parse.
    fn condition(&mut self, here: &StepContext, keyword: &str, expect: &raw::Expect) -> Option<Expect> {
        let queried = [
            ("peers", RpcData::Peers),
            ("version", RpcData::Version),
            ("validators", RpcData::Validators),
        ];
        for (key, data) in queried {
            if let [(_, at)] = expect.present.among(&[key])[..] {
                self.require_query(data, at)?;
            }
        }
        match keyword {
            "height" => {
                let raw = expect.height.as_ref()?;
                let bounds = self.bounds(&raw.key, &raw.present, &raw.at_least, &raw.at_most);
                self.on_nodes(here, bounds.map(Condition::Height), &raw.nodes, &raw.window)
            }
            "lag" => self.expect_number(here, expect.lag.as_ref()?, Condition::Lag),
            "peers" => self.expect_number(here, expect.peers.as_ref()?, Condition::Peers),
            "restarts" => self.expect_number(here, expect.restarts.as_ref()?, Condition::Restarts),
            "version" => {
                let raw = expect.version.as_ref()?;
                let is = raw.is.as_ref().and_then(|is| self.non_empty_text(is));
                self.on_nodes(here, is.map(|is| Condition::Version { is }), &raw.nodes, &raw.window)
            }
            "progress" => {
                let raw = expect.progress.as_ref()?;
                let blocks = self.number_in_range(&raw.blocks, "blocks", 1, 1_000_000);
                self.within(blocks.map(|blocks| Condition::Progress { blocks }), &raw.within)
            }
            "tx" => {
                let raw = expect.tx.as_ref()?;
                let of = self.reference(&raw.of, RefKind::Tx);
                self.within(of.map(|of| Condition::Tx { of }), &raw.within)
            }
            "balances" => {
                let raw = expect.balances.as_ref()?;
                let supported = self.require_balances(&raw.key);
                self.within(supported.map(|()| Condition::Balances), &raw.within)
            }
            "halt" => self.halt(here, expect.halt.as_ref()?),
            "recovery" => self.recovery(here, expect.recovery.as_ref()?),
            "validators" => self.validators(here, expect.validators.as_ref()?),
            "log" => self.log(here, expect.log.as_ref()?),
            other => unreachable!("the condition `{other}` has no validator"),
        }
    }

    /// Returns the key and span of the condition, and checks that there is exactly one.
    fn condition_key<'e>(&mut self, expect: &'e At<raw::Expect>) -> Option<(&'static str, &'e Span)> {
        let conditions = raw::keys_of::<raw::Expect>();
        let problem = match expect.present.among(&conditions)[..] {
            [one] => return Some(one),
            [] if !expect.present.0.is_empty() => return None,
            [] => Problem::new(code::ONE_ACTION, &expect.key, "this `expect` has no condition")
                .label("missing condition")
                .help(format!("add one of: {}", conditions.join(", "))),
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

    /// Builds an expectation on the selected `nodes`. Validates `nodes` and `window` even if `condition` is invalid
    /// (`None`).
    fn on_nodes(
        &mut self,
        here: &StepContext,
        condition: Option<Condition>,
        nodes: &Option<At<Selectors>>,
        window: &WindowKeys,
    ) -> Option<Expect> {
        let window = self.window(here, window);
        let queries_nodes = !matches!(condition, None | Some(Condition::Log { .. } | Condition::Restarts(_)));
        // A later step may bring a node back while this expectation is pending.
        let is_pending = here.background || window == Some(Window::Never);
        let nodes = match nodes {
            Some(selectors) if queries_nodes && !is_pending => Some(self.select_running(selectors)?),
            Some(selectors) => Some(self.select_started(selectors)?),
            None => None,
        };
        Some(Expect {
            condition: condition?,
            nodes: nodes.map(|nodes| self.names(&nodes)),
            window: window?,
        })
    }

    /// Builds an expectation from a condition and a `within` timeout. Validates `within` even if `condition` is `None`.
    fn within(&mut self, condition: Option<Condition>, within: &Option<At<Ms>>) -> Option<Expect> {
        let window = Window::Within(self.check_timeout(within)?);
        Some(Expect {
            condition: condition?,
            nodes: None,
            window,
        })
    }

    /// Returns `id` if it names an earlier step of the given kind. Otherwise reports a problem, unless `id` is absent.
    fn reference(&mut self, id: &Option<At<String>>, kind: RefKind) -> Option<String> {
        let id = id.as_ref()?;
        self.resolve_ref(id, kind).map(|_| id.value.clone())
    }

    fn expect_number(
        &mut self,
        here: &StepContext,
        raw: &At<raw::ExpectNumber>,
        condition: fn(Bounds) -> Condition,
    ) -> Option<Expect> {
        let bounds = self.bounds(&raw.key, &raw.present, &raw.at_least, &raw.at_most);
        self.on_nodes(here, bounds.map(condition), &raw.nodes, &raw.window)
    }

    fn halt(&mut self, here: &StepContext, halt: &At<raw::Halt>) -> Option<Expect> {
        let duration = self.positive_duration(&halt.r#for);
        if let Some(time) = duration {
            self.advance_time(here, time);
            // A healthy chain may also produce no block in such a short time.
            let block = self.plan.network.block_time;
            if self.nodes_known && self.plan.network.attach.is_none() && time.0 < 2 * block.0 {
                let at = halt.value.r#for.as_ref().map_or(&halt.key, |duration| &duration.at);
                let message = format!("{time} is too short to prove a halt: the block time is {block}");
                let help = format!("set `for` to at least {}", Ms(2 * block.0));
                self.report(code::BOUNDS, at, message, "less than two block times", help);
            }
        }
        let of = self.reference(&halt.of, RefKind::HaltCause)?;
        Some(Expect {
            condition: Condition::Halt { of },
            nodes: None,
            window: Window::For(duration?),
        })
    }

    fn recovery(&mut self, here: &StepContext, recovery: &raw::Recovery) -> Option<Expect> {
        let of = self.reference(&recovery.of, RefKind::Fault);
        if !here.background && !here.continue_on_failure {
            // The run only gets past this step once the fault's revert was verified.
            for tracked in &mut self.timeline.faults {
                tracked.ended |= of.as_ref() == Some(&tracked.fault.id);
            }
        }
        self.within(of.map(|of| Condition::Recovery { of }), &recovery.within)
    }

    fn validators(&mut self, here: &StepContext, validators: &At<raw::Validators>) -> Option<Expect> {
        let (count, powers) = (&validators.count, &validators.powers);
        if !validators.present.has_any(&["count", "powers"]) {
            let message = "`validators` requires `count` or `powers`";
            let help = "write `validators = { count = 4 }` or `validators = { powers = { validator-0 = 10 } }`";
            let label = "missing `count` or `powers`";
            self.report(code::BOUNDS, &validators.key, message, label, help);
        }
        let most = self.plan.network.nodes.len().max(1) as u64;
        let counted = match count {
            Some(_) if self.nodes_known => self.number_in_range(count.as_ref(), "count", 1, most).map(Some),
            _ => Some(None),
        };
        if let Some(powers) = powers {
            let help = "check the number of validators with `count` instead";
            let message = "cannot check `powers`: the keys of attached pods are unknown";
            self.forbid_attached(&powers.key, message, help)?;
            self.require_known_keys(&powers.key)?;
        }
        if let Some(powers) = powers
            && powers.value.0.is_empty()
            && count.is_none()
        {
            let message = "this can never fail: `powers` is empty";
            let help = "list validators, as in `powers = { validator-0 = 10 }`, or set `count`";
            self.report(code::BOUNDS, &powers.key, message, "no validators listed", help);
        }
        let powers = self.named_powers(powers.as_ref());
        let condition = counted
            .zip(powers)
            .map(|(count, powers)| Condition::Validators { count, powers });
        self.on_nodes(here, condition, &validators.nodes, &validators.window)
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
        if !log.present.has_any(&["within", "never"]) {
            let message = "`log` requires `within` or `never`";
            let help = "add `within = \"10s\"`, or `never = true` if the line must not appear";
            self.report(code::WINDOW, &log.key, message, "missing `within` or `never`", help);
        }
        let window = WindowKeys {
            within: log.within.clone(),
            never: log.never.clone(),
            ..WindowKeys::default()
        };
        let contains = log.contains.as_ref().and_then(|text| self.non_empty_text(text));
        self.on_nodes(
            here,
            contains.map(|contains| Condition::Log { contains }),
            &log.nodes,
            &window,
        )
    }

    /// Checks that every node can report account balances.
    fn require_balances(&mut self, at: &Span) -> Option<()> {
        let help = "remove this expectation; use `expect.tx` to check individual transactions";
        let message = "cannot check balances: the accounts of an attached network are unknown";
        self.forbid_attached(at, message, help)?;
        let queries = self.chain?.capabilities().balances;
        // A version without `reported_version` is assumed to be recent enough.
        let reported_version = |version: &String| self.plan.versions.get(version)?.reported_version.clone();
        let reported = self
            .node_versions
            .iter()
            .map(reported_version)
            .map(Option::unwrap_or_default);
        let support = reported.map(|version| (queries.map(|queries| queries.reports_balances(&version)), version));
        match support.into_iter().find(|(supported, _)| *supported != Some(true)) {
            None => Some(()),
            Some((None, _)) => self.reject_on_chain(at, "this chain has no account balances", help),
            Some((Some(_), version)) => {
                let message = format!("version {version} does not report account balances");
                let help = "use a later version, or upgrade the nodes before this step";
                self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
            }
        }
    }

    fn non_empty_text(&mut self, text: &At<String>) -> Option<String> {
        if text.trim().is_empty() {
            let message = "the expected text must not be empty";
            return self.reject(code::BOUNDS, &text.at, message, "empty", "specify the text to match");
        }
        Some(text.value.clone())
    }

    fn bounds(
        &mut self,
        table: &Span,
        keys: &raw::PresentKeys,
        at_least: &Option<At<u64>>,
        at_most: &Option<At<u64>>,
    ) -> Option<Bounds> {
        let (at_least, at_most) = (at_least.as_ref(), at_most.as_ref());
        let example = "write `at_least = 5`, `at_most = 10`, or both";
        let problem = match (at_least, at_most) {
            // The parse error in the bound has already been reported.
            (None, None) if keys.has_any(&["at_least", "at_most"]) => return None,
            (None, None) => Problem::new(code::BOUNDS, table, "this expectation requires `at_least` or `at_most`")
                .label("missing `at_least` or `at_most`")
                .help(example),
            (Some(least), Some(most)) if least.value > most.value => Problem::new(
                code::BOUNDS,
                &most.at,
                format!("`at_least` ({least}) is greater than `at_most` ({most})"),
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
            .help("set `at_least` to 1 or more"),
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
    fn window(&mut self, here: &StepContext, keys: &WindowKeys) -> Option<Window> {
        let (within, duration, never) = (&keys.within, &keys.r#for, &keys.never);
        if let Some(never) = never
            && !never.value
        {
            let message = "`never = false` has no effect";
            return self.reject(code::NO_EFFECT, &never.key, message, "no effect", "remove `never`");
        }
        let given = [within.key_span(), duration.key_span(), never.key_span()];
        let given: Vec<&Span> = given.into_iter().flatten().collect();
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
