//! Validates expectations: the condition, the nodes to check, and the time window.

mod evidence;
pub(crate) mod finality;
pub(crate) mod ibc;
mod load_goals;
pub(crate) mod readings;
mod series;
pub(crate) mod vacuous;
pub(crate) mod window;

use std::collections::BTreeMap;

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Action, Bounds, Condition, Expect, LogPattern, Ms, NodeName, RpcData, Step, TxBody, Window};

use self::finality::expect_finality;
use self::readings::{check_regex, expect_rpc};
use self::series::expect_series;
use self::vacuous::{detect_impossible, detect_vacuous};
use self::window::expect_on_nodes;
use super::context::StepContext;
use super::keys::only_key;
use super::objects::expect_resource;
use super::references::{RefKind, resolve_or_latest};
use super::select::resolve_node;
use super::timeline::Timeline;
use crate::diag::{Problem, Span};
use crate::raw::{self, At, Named, OptionalKey as _, WindowKeys};
use crate::validate::needs::{reject_missing_query, require_known_keys, require_of_network, require_query};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

pub(super) fn validate_expect(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    expect: &At<raw::Expect>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let conditions = raw::keys_of::<raw::Expect>();
    let (keyword, at) = only_key(
        &expect.present,
        &conditions,
        &expect.key,
        ("`expect`", "condition"),
        out,
    )?;
    if keyword == "resource" {
        return expect_resource(ctx, timeline, expect.resource.as_ref()?, out);
    }
    let expect = validate_condition(ctx, timeline, keyword, at, expect, out)?;
    if expect.window == Window::Never && ctx.background {
        let message = "a `never` expectation already runs in the background";
        let help = "remove `background`";
        out.report(code::NO_EFFECT, &ctx.key, message, "`background` has no effect", help);
    }

    if let (Condition::Height(bounds), Window::Now) = (&expect.condition, expect.window)
        && let Some(height) = bounds.at_least.filter(|_| bounds.at_least == bounds.at_most)
        && ctx.plan.steps.iter().all(|step| matches!(step.action, Action::Wait(_)))
    {
        let message = "the height is checked once, and a running chain is unlikely to be at exactly this one";
        let help = format!("to wait for the height, write `at_least = {height}` alone");
        out.warn(
            Problem::new(code::WINDOW, at, message)
                .label("does not wait")
                .help(help),
        );
    }
    if let Some((message, help)) = detect_impossible(ctx, timeline, &expect) {
        return out.reject(code::BOUNDS, at, message, "same result in every run", help);
    }
    if let Some((message, help)) = detect_vacuous(ctx.net, &expect) {
        // With `never`, a condition that always holds always fails.
        if expect.window == Window::Never {
            let message = "this always fails: `never` forbids a condition that holds in every run";
            return out.reject(code::BOUNDS, at, message, "same result in every run", help);
        }
        out.warn(
            Problem::new(code::VACUOUS_EXPECTATION, at, message)
                .label("same result in every run")
                .help(help),
        );
    }
    Some(Action::Expect(expect))
}

/// Validates the condition that `keyword` names in an `expect`. Returns `None` if it is invalid or failed to parse.
fn validate_condition(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    keyword: &str,
    span: &Span,
    expect: &raw::Expect,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    match keyword {
        "version" => require_query(ctx.net, RpcData::Version, span, out)?,
        "validators" => require_query(ctx.net, RpcData::Validators, span, out)?,
        "reorg" => super::mining::require_reorgs(ctx, span, out)?,
        "tx" if !ctx.plan.network.queries().is_none_or(Queries::can_find_tx) => reject_missing_query("tx", span, out)?,
        _ => {}
    }
    match keyword {
        "height" => {
            let raw = expect.height.as_ref()?;
            let bounds = validate_bounds(&raw.key, &raw.present, [&raw.at_least, &raw.at_most, &raw.equals], out);
            expect_on_nodes(
                ctx,
                timeline,
                bounds.map(Condition::Height),
                &raw.nodes,
                &raw.window,
                out,
            )
        }
        "restarts" => expect_number(ctx, timeline, expect.restarts.as_ref()?, Condition::Restarts, out),
        "reorg" => expect_number(ctx, timeline, expect.reorg.as_ref()?, Condition::Reorg, out),
        "version" => {
            let raw = expect.version.as_ref()?;
            let is = raw.equals.as_ref().and_then(|is| non_empty_text(is, out));
            expect_on_nodes(
                ctx,
                timeline,
                is.map(|is| Condition::Version { is }),
                &raw.nodes,
                &raw.window,
                out,
            )
        }
        "progress" => {
            let raw = expect.progress.as_ref()?;
            let blocks = out.number_in_range(&raw.blocks, "blocks", 1, 1_000_000);
            let window = WindowKeys {
                within: raw.within.clone(),
                ..WindowKeys::default()
            };
            expect_on_nodes(
                ctx,
                timeline,
                blocks.map(|blocks| Condition::Progress { blocks }),
                &raw.nodes,
                &window,
                out,
            )
        }
        "finality" => expect_finality(ctx, timeline, expect.finality.as_ref()?, out),
        "tx" => {
            let raw = expect.tx.as_ref()?;
            let of = resolve_or_latest(ctx, &raw.of, RefKind::Tx, out).and_then(|of| require_success(ctx, of, out));
            expect_within(ctx, timeline, of.map(|of| Condition::Tx { of }), &raw.within, out)
        }
        "packet" => {
            let raw = expect.packet.as_ref()?;
            let condition = self::ibc::packet_condition(ctx, raw, out);
            expect_within(ctx, timeline, condition, &raw.within, out)
        }
        "balances" => {
            let raw = expect.balances.as_ref()?;
            let supported = require_balances(ctx.net, &raw.key, out);
            expect_within(ctx, timeline, supported.map(|()| Condition::Balances), &raw.within, out)
        }
        "evidence" => {
            let raw = expect.evidence.as_ref()?;
            let condition = evidence::evidence_condition(ctx, timeline, raw, out);
            expect_within(ctx, timeline, condition, &raw.within, out)
        }
        "halt" => expect_halt(ctx, timeline, expect.halt.as_ref()?, out),
        "recovery" => expect_recovery(ctx, timeline, expect.recovery.as_ref()?, out),
        "validators" => expect_validators(ctx, timeline, expect.validators.as_ref()?, out),
        "log" => expect_log(ctx, timeline, expect.log.as_ref()?, out),
        "rpc" => expect_rpc(ctx, timeline, expect.rpc.as_ref()?, out),
        _ => expect_series(ctx, timeline, keyword, expect, out),
    }
}

/// Returns the ID of the `tx` step `of`, unless that step expects a rejection.
fn require_success(ctx: &StepContext<'_>, of: At<String>, out: &mut Reporter<'_>) -> Option<String> {
    if ctx.plan.find_tx(&of).is_none_or(|(_, tx)| tx.fails.is_none()) {
        return Some(of.value);
    }
    let message = format!("the transaction of `{of}` is meant to fail, so it cannot be committed");
    let help = "remove this step; a `tx` step with `fails` waits for its own result";
    out.reject(code::TX, &of.at, message, "has `fails`", help)
}

/// Builds an expectation from a condition and a `within` timeout. Validates `within` even if `condition` is `None`.
fn expect_within(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    condition: Option<Condition>,
    within: &Option<At<Ms>>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let window = Window::Within(ctx.timeout_or_default(timeline, within, 0, out)?);
    Some(Expect {
        condition: condition?,
        nodes: None,
        window,
        any_node: false,
    })
}

fn expect_number(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::ExpectNumber>,
    condition: fn(Bounds) -> Condition,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let bounds = validate_bounds(&raw.key, &raw.present, [&raw.at_least, &raw.at_most, &raw.equals], out);
    expect_on_nodes(ctx, timeline, bounds.map(condition), &raw.nodes, &raw.window, out)
}

fn expect_halt(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    halt: &At<raw::Halt>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let duration = out.positive_duration(&halt.r#for);
    if let Some(time) = duration {
        ctx.advance_time(timeline, time);
        // A healthy chain may also produce no block in such a short time.
        let block = ctx.plan.network.block_time;
        if ctx.net.nodes_known && ctx.plan.uses_generated_files() && time.0 < 2 * block.0 {
            let at = halt.value.r#for.as_ref().map_or(&halt.key, |duration| &duration.at);
            let message = format!("{time} is too short to prove a halt: the block time is {block}");
            let help = format!("set `for` to at least {}", Ms(2 * block.0));
            out.report(code::BOUNDS, at, message, "less than two block times", help);
        }
    }
    let of = resolve_or_latest(ctx, &halt.of, RefKind::HaltCause, out)?.value;
    Some(Expect {
        condition: Condition::Halt { of },
        nodes: None,
        window: Window::For(duration?),
        any_node: false,
    })
}

fn expect_recovery(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    recovery: &raw::Recovery,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let of = resolve_or_latest(ctx, &recovery.of, RefKind::Fault, out).map(|of| of.value);
    let condition = of.map(|of| Condition::Recovery { of });
    let expect = expect_within(ctx, timeline, condition.clone(), &recovery.within, out);
    if let (None, Some(condition)) = (&expect, condition) {
        let valid_part = Expect {
            condition,
            nodes: None,
            window: Window::Now,
            any_node: false,
        };
        ctx.add_action(timeline, Action::Expect(valid_part));
    }
    expect
}

fn expect_validators(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    validators: &At<raw::Validators>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let count = &validators.equals;
    let powers = &validators.powers;
    if !validators.present.has_any(&["equals", "powers"]) {
        let message = "`validators` requires `equals` or `powers`";
        let help = "write `validators = { equals = 4 }` or `validators = { powers = { validator-0 = 10 } }`";
        let label = "missing `equals` or `powers`";
        out.report(code::BOUNDS, &validators.key, message, label, help);
    }
    let max = match ctx.plan.network.definition {
        // A node of a defined chain may run many validators, as on Ethereum.
        Some(_) => u64::from(u32::MAX),
        None => ctx.plan.network.nodes.len().max(1) as u64,
    };
    let counted = match count {
        Some(_) if ctx.net.nodes_known => out.number_in_range(count.as_ref(), "equals", 1, max).map(Some),
        _ => Some(None),
    };
    if let Some(powers) = powers {
        require_of_network(ctx.net, need::KEYS, "`powers`", &powers.key, out)?;
        require_known_keys(ctx.net, &powers.key, out)?;
        if powers.value.0.is_empty() && count.is_none() {
            let message = "this can never fail: `powers` is empty";
            let help = "list validators, as in `powers = { validator-0 = 10 }`, or set `equals`";
            out.report(code::BOUNDS, &powers.key, message, "no validators listed", help);
        }
    }
    let powers = named_powers(ctx.net, powers.as_ref(), out);
    let condition = counted
        .zip(powers)
        .map(|(count, powers)| Condition::Validators { count, powers });
    expect_on_nodes(ctx, timeline, condition, &validators.nodes, &validators.window, out)
}

fn named_powers(
    net: &CheckedNetwork,
    powers: Option<&At<Named<u64>>>,
    out: &mut Reporter<'_>,
) -> Option<BTreeMap<NodeName, u64>> {
    let mut named = BTreeMap::new();
    let mut valid = true;
    for (name, power) in powers.into_iter().flat_map(|powers| &powers.value.0) {
        valid &= resolve_node(net, name, out).is_some();
        named.insert(name.value.clone(), power.value);
    }
    valid.then_some(named)
}

fn expect_log(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    log: &At<raw::Log>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let window = WindowKeys {
        within: log.within.clone(),
        never: log.never.clone(),
        ..WindowKeys::default()
    };
    let pattern = match (&log.contains, &log.matches) {
        _ if log.present.among(&["contains", "matches"]).len() != 1 => {
            let message = "`log` requires exactly one of `contains` and `matches`";
            let help = "use `contains` for plain text, or `matches` for a regular expression";
            out.reject(code::BOUNDS, &log.key, message, "needs one pattern", help)
        }
        (Some(text), _) => non_empty_text(text, out).map(LogPattern::Contains),
        (None, pattern) => (pattern.as_ref()).and_then(|pattern| check_regex(pattern, out).map(LogPattern::Matches)),
    };
    let mut expect = expect_on_nodes(ctx, timeline, pattern.map(Condition::Log), &log.nodes, &window, out)?;
    // With `never`, a line on any node always counts.
    expect.any_node = log.any.value() == Some(true) && expect.window != Window::Never;
    Some(expect)
}

/// Checks that every node can report account balances.
fn require_balances(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let help = "remove this expectation; use `expect.tx` to check individual transactions";
    require_of_network(net, need::ACCOUNTS, "`expect.balances`", span, out)?;
    let Some(queries) = net.chain?.capabilities().balances else {
        return out.reject_on_chain(span, "this chain has no account balances", help);
    };
    let overrides = &net.plan.network.overrides;
    let is_payment = |step: &Step| matches!(&step.action, Action::Tx(tx) if matches!(tx.body, TxBody::Payment { .. }));
    let has_recipients = !overrides.accounts.is_empty() || net.plan.steps.iter().any(is_payment);
    if !queries.sums_unknown_accounts() && (has_recipients || overrides.genesis_file.is_some()) {
        let message = "this chain cannot list the recipients of the scenario's own accounts, so the sum is unknown";
        return out.reject_on_chain(span, message, help);
    }
    Some(())
}

fn non_empty_text(text: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    if text.trim().is_empty() {
        let message = "the expected text must not be empty";
        return out.reject(code::BOUNDS, &text.at, message, "empty", "specify the text to match");
    }
    Some(text.value.clone())
}

fn validate_bounds(
    table: &Span,
    keys: &raw::PresentKeys,
    [at_least, at_most, equals]: [&Option<At<u64>>; 3],
    out: &mut Reporter<'_>,
) -> Option<Bounds> {
    if let Some(equals) = equals {
        if keys.has_any(&["at_least", "at_most"]) {
            let message = "`equals` cannot be combined with `at_least` or `at_most`";
            return out.reject(
                code::BOUNDS,
                &equals.key,
                message,
                "conflicting key",
                "remove `equals`, or the bounds",
            );
        }
        return Some(Bounds {
            at_least: Some(equals.value),
            at_most: Some(equals.value),
        });
    }
    match (at_least, at_most) {
        // The parse error in the bound has already been reported.
        (None, None) if keys.has_any(&["at_least", "at_most", "equals"]) => None,
        (None, None) => {
            let message = "this expectation requires `at_least`, `at_most` or `equals`";
            let help = "write `at_least = 5`, `at_most = 10`, or both";
            out.reject(code::BOUNDS, table, message, "no bound", help)
        }
        (Some(min), Some(max)) if min.value > max.value => {
            let message = format!("`at_least` ({min}) is greater than `at_most` ({max})");
            let help = "swap the two values, or remove one";
            let problem = out.report(code::BOUNDS, &max.at, message, "less than `at_least`", help);
            problem.add_related(&min.at, "lower bound set here");
            None
        }
        (Some(min), None) if min.value == 0 => {
            let message = "this can never fail: every value is at least 0";
            out.reject(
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
