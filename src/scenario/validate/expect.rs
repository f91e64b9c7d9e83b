//! Validates expectations: the condition, the nodes to check, and the time window.

use std::collections::BTreeMap;

use trialnet_model::codes::scenario as code;
use trialnet_model::query::Queries;
use trialnet_model::{Action, Bounds, Condition, Expect, LogPattern, Ms, NodeName, RpcData, Window};

use super::{Checker, RefKind, StepContext};
use crate::diag::{Problem, Span};
use crate::raw::{self, At, Named, OptionalKey as _, Selectors, WindowKeys};

impl Checker<'_> {
    pub(super) fn expect(&mut self, ctx: &StepContext, expect: &At<raw::Expect>) -> Option<Action> {
        let conditions = raw::keys_of::<raw::Expect>();
        let (keyword, at) = self.only_key(&expect.present, &conditions, &expect.key, ("`expect`", "condition"))?;
        if keyword == "resource" {
            return self.expect_resource(ctx, expect.resource.as_ref()?);
        }
        let expect = self.condition(ctx, keyword, at, expect)?;
        if expect.window == Window::Never && ctx.background {
            let message = "a `never` expectation already runs in the background";
            let help = "remove `background`";
            self.report(code::NO_EFFECT, &ctx.key, message, "`background` has no effect", help);
        }

        if let Some((message, help)) = self.detect_impossible(ctx, &expect) {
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
    fn condition(&mut self, ctx: &StepContext, keyword: &str, at: &Span, expect: &raw::Expect) -> Option<Expect> {
        match keyword {
            "peers" => self.require_query(RpcData::Peers, at)?,
            "version" => self.require_query(RpcData::Version, at)?,
            "validators" => self.require_query(RpcData::Validators, at)?,
            "tx" if !self.plan.network.queries().is_none_or(Queries::can_find_tx) => {
                self.reject_missing_query("tx", at)?
            }
            _ => {}
        }
        match keyword {
            "height" => {
                let raw = expect.height.as_ref()?;
                let bounds = self.bounds(&raw.key, &raw.present, &raw.at_least, &raw.at_most);
                self.on_nodes(ctx, bounds.map(Condition::Height), &raw.nodes, &raw.window)
            }
            "lag" => self.expect_number(ctx, expect.lag.as_ref()?, Condition::Lag),
            "peers" => self.expect_number(ctx, expect.peers.as_ref()?, Condition::Peers),
            "restarts" => self.expect_number(ctx, expect.restarts.as_ref()?, Condition::Restarts),
            "version" => {
                let raw = expect.version.as_ref()?;
                let is = raw.is.as_ref().and_then(|is| self.non_empty_text(is));
                self.on_nodes(ctx, is.map(|is| Condition::Version { is }), &raw.nodes, &raw.window)
            }
            "progress" => {
                let raw = expect.progress.as_ref()?;
                let blocks = self.number_in_range(&raw.blocks, "blocks", 1, 1_000_000);
                let window = WindowKeys {
                    within: raw.within.clone(),
                    ..WindowKeys::default()
                };
                let condition = blocks.filter(|_| raw.within.is_some());
                self.on_nodes(
                    ctx,
                    condition.map(|blocks| Condition::Progress { blocks }),
                    &raw.nodes,
                    &window,
                )
            }
            "finality" => self.expect_finality(ctx, expect.finality.as_ref()?),
            "tx" => {
                let raw = expect.tx.as_ref()?;
                let of = self.reference(&raw.of, RefKind::Tx);
                self.within(of.map(|of| Condition::Tx { of }), &raw.within)
            }
            "throughput" => self.expect_throughput(ctx, expect.throughput.as_ref()?),
            "latency" => self.expect_latency(ctx, expect.latency.as_ref()?),
            "balances" => {
                let raw = expect.balances.as_ref()?;
                let supported = self.require_balances(&raw.key);
                self.within(supported.map(|()| Condition::Balances), &raw.within)
            }
            "evidence" => {
                let raw = expect.evidence.as_ref()?;
                let condition = self.evidence_condition(raw);
                self.within(condition, &raw.within)
            }
            "halt" => self.halt(ctx, expect.halt.as_ref()?),
            "recovery" => self.recovery(ctx, expect.recovery.as_ref()?),
            "validators" => self.validators(ctx, expect.validators.as_ref()?),
            "log" => self.log(ctx, expect.log.as_ref()?),
            "metric" => self.expect_metric(ctx, expect.metric.as_ref()?),
            "rpc" => self.expect_rpc(ctx, expect.rpc.as_ref()?),
            other => unreachable!("the condition `{other}` has no validator"),
        }
    }

    /// Builds an expectation on the selected `nodes`. Validates `nodes` and `window` even if `condition` is invalid
    /// (`None`).
    pub(super) fn on_nodes(
        &mut self,
        ctx: &StepContext,
        condition: Option<Condition>,
        nodes: &Option<At<Selectors>>,
        window: &WindowKeys,
    ) -> Option<Expect> {
        let window = self.window(ctx, window);
        let queries_nodes = !matches!(condition, None | Some(Condition::Log(_) | Condition::Restarts(_)));
        // A later step may bring a node back while this expectation is pending.
        let is_pending = ctx.background || window == Some(Window::Never);
        let on_services = !queries_nodes || matches!(condition, Some(Condition::Value(..)));
        let select = |check: &mut Self| match nodes {
            Some(selectors) if queries_nodes && !is_pending => check.select_running(selectors).map(Some),
            Some(selectors) => check.select_started(selectors).map(Some),
            None => Some(None),
        };
        let nodes = self.with_twins(true, |check| check.with_services(on_services, select))?;
        Some(Expect {
            condition: condition?,
            nodes: nodes.map(|nodes| self.names(&nodes)),
            window: window?,
            any_node: false,
        })
    }

    /// Builds an expectation from a condition and a `within` timeout. Validates `within` even if `condition` is `None`.
    fn within(&mut self, condition: Option<Condition>, within: &Option<At<Ms>>) -> Option<Expect> {
        let window = Window::Within(self.check_timeout(within)?);
        Some(Expect {
            condition: condition?,
            nodes: None,
            window,
            any_node: false,
        })
    }

    /// Returns `id` if it names an earlier step of the given kind. Otherwise reports a problem, unless `id` is absent.
    fn reference(&mut self, id: &Option<At<String>>, kind: RefKind) -> Option<String> {
        let id = id.as_ref()?;
        self.resolve_ref(id, kind).map(|_| id.value.clone())
    }

    fn expect_number(
        &mut self,
        ctx: &StepContext,
        raw: &At<raw::ExpectNumber>,
        condition: fn(Bounds) -> Condition,
    ) -> Option<Expect> {
        let bounds = self.bounds(&raw.key, &raw.present, &raw.at_least, &raw.at_most);
        self.on_nodes(ctx, bounds.map(condition), &raw.nodes, &raw.window)
    }

    fn halt(&mut self, ctx: &StepContext, halt: &At<raw::Halt>) -> Option<Expect> {
        let duration = self.positive_duration(&halt.r#for);
        if let Some(time) = duration {
            self.advance_time(ctx, time);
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
            any_node: false,
        })
    }

    fn recovery(&mut self, ctx: &StepContext, recovery: &raw::Recovery) -> Option<Expect> {
        let of = self.reference(&recovery.of, RefKind::Fault);
        if !ctx.background && !ctx.continue_on_failure {
            // The run only gets past this step once the fault's revert was verified.
            for tracked in &mut self.timeline.faults {
                tracked.ended |= of.as_ref() == Some(&tracked.fault.id);
            }
        }
        self.within(of.map(|of| Condition::Recovery { of }), &recovery.within)
    }

    fn validators(&mut self, ctx: &StepContext, validators: &At<raw::Validators>) -> Option<Expect> {
        let (count, powers) = (&validators.count, &validators.powers);
        if !validators.present.has_any(&["count", "powers"]) {
            let message = "`validators` requires `count` or `powers`";
            let help = "write `validators = { count = 4 }` or `validators = { powers = { validator-0 = 10 } }`";
            let label = "missing `count` or `powers`";
            self.report(code::BOUNDS, &validators.key, message, label, help);
        }
        let max = match self.plan.network.definition {
            // A node of a defined chain may run many validators, as on Ethereum.
            Some(_) => u64::from(u32::MAX),
            None => self.plan.network.nodes.len().max(1) as u64,
        };
        let counted = match count {
            Some(_) if self.nodes_known => self.number_in_range(count.as_ref(), "count", 1, max).map(Some),
            _ => Some(None),
        };
        if let Some(powers) = powers {
            let help = "check the number of validators with `count` instead";
            let message = "cannot check `powers`: the keys of attached pods are unknown";
            self.forbid_attached(&powers.key, message, help)?;
            self.require_known_keys(&powers.key)?;
            if powers.value.0.is_empty() && count.is_none() {
                let message = "this can never fail: `powers` is empty";
                let help = "list validators, as in `powers = { validator-0 = 10 }`, or set `count`";
                self.report(code::BOUNDS, &powers.key, message, "no validators listed", help);
            }
        }
        let powers = self.named_powers(powers.as_ref());
        let condition = counted
            .zip(powers)
            .map(|(count, powers)| Condition::Validators { count, powers });
        self.on_nodes(ctx, condition, &validators.nodes, &validators.window)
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

    fn log(&mut self, ctx: &StepContext, log: &At<raw::Log>) -> Option<Expect> {
        // `for` has already been reported as an unknown key.
        if !log.present.has_any(&["within", "never", "for"]) {
            let message = "`log` requires `within` or `never`";
            let help = "add `within = \"10s\"`, or `never = true` if the line must not appear";
            self.report(code::WINDOW, &log.key, message, "missing `within` or `never`", help);
        }
        let window = WindowKeys {
            within: log.within.clone(),
            never: log.never.clone(),
            ..WindowKeys::default()
        };
        let pattern = match (&log.contains, &log.matches) {
            _ if log.present.among(&["contains", "matches"]).len() != 1 => {
                let message = "`log` requires exactly one of `contains` and `matches`";
                let help = "use `contains` for plain text, or `matches` for a regular expression";
                self.reject(code::BOUNDS, &log.key, message, "needs one pattern", help)
            }
            (Some(text), _) => self.non_empty_text(text).map(LogPattern::Contains),
            (None, pattern) => {
                (pattern.as_ref()).and_then(|pattern| self.check_regex(pattern).map(LogPattern::Matches))
            }
        };
        let mut expect = self.on_nodes(ctx, pattern.map(Condition::Log), &log.nodes, &window)?;
        // With `never`, a line on any node always counts.
        expect.any_node = log.any.value() == Some(true) && expect.window != Window::Never;
        Some(expect)
    }

    /// Checks that every node can report account balances.
    fn require_balances(&mut self, at: &Span) -> Option<()> {
        let help = "remove this expectation; use `expect.tx` to check individual transactions";
        let message = "cannot check balances: the accounts of an attached network are unknown";
        self.forbid_attached(at, message, help)?;
        let Some(queries) = self.chain?.capabilities().balances else {
            return self.reject_on_chain(at, "this chain has no account balances", help);
        };
        let overrides = &self.plan.network.overrides;
        if !queries.sums_unknown_accounts() && (!overrides.accounts.is_empty() || overrides.genesis_file.is_some()) {
            let message = "this chain cannot list the recipients of the scenario's own accounts, so the sum is unknown";
            return self.reject_on_chain(at, message, help);
        }
        // A version without `reported_version` is assumed to be recent enough.
        let reported_version = |version: &String| self.plan.versions.get(version)?.reported_version.clone();
        let mut reported = self
            .node_versions
            .iter()
            .map(|version| reported_version(version).unwrap_or_default());
        let Some(version) = reported.find(|version| !queries.reports_balances(version)) else {
            return Some(());
        };
        let message = format!("version {version} does not report account balances");
        let help = "use a later version, or upgrade the nodes before this step";
        self.reject(code::UNSUPPORTED, at, message, "not available over RPC", help)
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
        match (at_least, at_most) {
            // The parse error in the bound has already been reported.
            (None, None) if keys.has_any(&["at_least", "at_most"]) => None,
            (None, None) => {
                let message = "this expectation requires `at_least` or `at_most`";
                let help = "write `at_least = 5`, `at_most = 10`, or both";
                self.reject(code::BOUNDS, table, message, "missing `at_least` or `at_most`", help)
            }
            (Some(min), Some(max)) if min.value > max.value => {
                let message = format!("`at_least` ({min}) is greater than `at_most` ({max})");
                let help = "swap the two values, or remove one";
                let problem = self.report(code::BOUNDS, &max.at, message, "less than `at_least`", help);
                problem.add_related(&min.at, "lower bound set here");
                None
            }
            (Some(min), None) if min.value == 0 => {
                let message = "this can never fail: every value is at least 0";
                self.reject(
                    code::BOUNDS,
                    &min.at,
                    message,
                    "always true",
                    "set `at_least` to 1 or more",
                )
            }
            _ => Some(Bounds {
                at_least: at_least.value(),
                at_most: at_most.value(),
            }),
        }
    }

    /// Validates an expectation's time window.
    pub(super) fn window(&mut self, ctx: &StepContext, keys: &WindowKeys) -> Option<Window> {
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
            let message = "`within`, `for` and `never` are mutually exclusive";
            let problem = self.report(
                code::WINDOW,
                second,
                message,
                "conflicting key",
                "use two steps to check both",
            );
            problem.add_related(first, "conflicts with this key");
            return None;
        }
        if let Some(within) = within {
            return self.check_timeout(Some(within)).map(Window::Within);
        }
        if let Some(duration) = duration {
            let time: Ms = self.positive_duration(Some(duration))?;
            self.advance_time(ctx, time);
            return Some(Window::For(time));
        }
        Some(if never.is_some() { Window::Never } else { Window::Now })
    }
}
