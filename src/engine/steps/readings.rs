//! Polls the metrics and responses that expectations test, and scrapes the metrics that the report plots.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};
use trialnet_model::definition::query::{Operation, Query, Request};
use trialnet_model::error::{BoxError, InfraCode};
use trialnet_model::plan::clients::KubeService;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::record::reading::{MetricSelector, Predicate, Reading, compile_regex, parse_number, text_of};
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::series::{Counter, MEASUREMENT_INTERVAL, Series, Statistic};
use trialnet_model::{Action, Condition, Expect, Ms, NodeName, StepId, abbreviate};
use trialnet_rpc::prometheus::{read_metric, read_series};
use trialnet_rpc::{Client, Connection, MAX_BODY, RpcError};
use trialnet_tasks::join_all;
use trialnet_template::{Variables, track_exposure};

use super::counters::Counting;
use super::failure::StepFailure;
use crate::clients;
use crate::environment::Environment;
use crate::network::{Network, RPC_TIMEOUT};

/// The interval at which a step polls each node.
pub(super) const POLL_INTERVAL: Ms = Ms(500);
/// The maximum size of a recorded value, in bytes of JSON.
const MAX_VALUE: usize = 64 * 1024;
/// How many bytes of a node's error are recorded from its start.
const MAX_ERROR: usize = 4096;

/// Where a step reads a node's value.
pub(super) enum ValueSource {
    /// The current value of a Prometheus metric.
    Metric(MetricSelector),
    /// A Prometheus metric, with the details from which the judge computes its increase.
    Counters(MetricSelector),
    /// A part of the response to a request.
    Response(Box<Query>),
    /// The error with which a node answers a request, and the text that is searched in it.
    Error(Box<Query>, String),
}

/// For an expectation whose values the observer does not record, reads them in the background until the judge has
/// decided it.
pub(super) fn start_polling(
    network: &Arc<Network>,
    environment: &Environment,
    step: usize,
    expect: &Expect,
) -> Result<(), StepFailure> {
    let variables = environment.variables(network);
    let invalid = |error| StepFailure::infra(InfraCode::Render, "valid templates in the step".to_owned(), error);
    let Some(condition) = render_condition(&expect.condition, &variables).map_err(invalid)? else {
        return Ok(());
    };
    let nodes = match &expect.nodes {
        Some(named) => named.clone(),
        None => network.rpc.keys().cloned().collect(),
    };
    let of_nodes = environment.variables_of_each(network, &nodes);
    let shown_with = match &of_nodes[..] {
        [only] => only,
        _ => &variables,
    };
    network.engine.record(Record::Condition {
        step,
        condition: with_request_as_sent(condition.clone(), shown_with),
    });
    let shared = Arc::clone(network);
    network.spawn(async move {
        let polls = async {
            if let Condition::ServiceResponse(service, query, test) = &condition {
                let source = ValueSource::of_request(query, test);
                return Box::pin(poll_service(
                    &shared,
                    step,
                    (service, &query.request.port),
                    &source,
                    &variables,
                ))
                .await;
            }
            let each = nodes.iter().zip(&of_nodes);
            join_all(each.map(|(node, variables)| read_node(&shared, step, node, &condition, variables))).await;
        };
        tokio::select! { _ = shared.wait_for_judgment(step) => {}, () = polls => {} }
    });
    Ok(())
}

/// Renders the test of a condition, and its subscription. Returns `None` if the judge derives the condition's values
/// from records that every run has.
fn render_condition(planned: &Condition, variables: &Variables) -> Result<Option<Condition>, BoxError> {
    let mut condition = planned.clone();
    match &mut condition {
        Condition::Response(_, test) | Condition::ServiceResponse(_, _, test) => {
            *test = render_predicate(test, variables)?;
        }
        Condition::Series(tested) if tested.builtin().is_none() => {
            tested.test = *render_predicate(&tested.test, variables)?;
            if let Series::Counter(Counter::Events(call) | Counter::MissedBlocks(call)) = &mut tested.series {
                call.params = variables.render_json(&call.params)?;
            }
        }
        _ => return Ok(None),
    }
    Ok(Some(condition))
}

/// Renders the part of a condition's request that findings show. It stays a template if it differs between the nodes,
/// reads an earlier response, or would reveal a key.
fn with_request_as_sent(mut condition: Condition, variables: &Variables) -> Condition {
    if let Condition::Response(query, _) | Condition::ServiceResponse(_, query, _) = &mut condition {
        let (sent, exposure) = track_exposure(|| render_shown_part(query.request.operation.clone(), variables));
        if !exposure.has_secret {
            query.request.operation = sent;
        }
    }
    condition
}

fn render_shown_part(mut operation: Operation, variables: &Variables) -> Operation {
    match &mut operation {
        Operation::Http { path, .. } if let Ok(sent) = variables.render(path) => *path = sent,
        Operation::JsonRpc { params, .. } if let Ok(sent) = variables.render_json(params) => *params = sent,
        Operation::Command { command, .. } if let Ok(args) = variables.render_args(command) => {
            *command = CommandLine::List(args);
        }
        _ => {}
    }
    operation
}

/// Records the values of one node for a condition that [`render_condition`] has returned.
async fn read_node(network: &Network, step: usize, node: &NodeName, condition: &Condition, variables: &Variables) {
    let source = match condition {
        Condition::Response(query, test) => ValueSource::of_request(query, test),
        Condition::Series(tested) => match (&tested.series, tested.statistic) {
            (Series::Metric(metric), Statistic::Increase) => ValueSource::Counters(metric.clone()),
            (Series::Metric(metric), _) => ValueSource::Metric(metric.clone()),
            (Series::Counter(counter), _) => {
                let counting = Counting {
                    network,
                    step,
                    node,
                    tested,
                };
                counting.run(counter).await
            }
            (Series::Builtin(_), _) => return,
        },
        _ => return,
    };
    poll_node(network, step, node, &source, variables).await;
}

impl ValueSource {
    fn of_request(query: &Query, test: &Predicate) -> Self {
        let query = Box::new(query.clone());
        match &test.fails {
            Some(wanted) => Self::Error(query, wanted.clone()),
            None => Self::Response(query),
        }
    }
}

/// Returns the ID under which later templates read the value that the step with this index has read last.
fn kept_id(network: &Network, step: usize) -> Option<&StepId> {
    let step = network.plan.step_at(step)?;
    let keeps_value = matches!(&step.action, Action::Expect(expect) if expect.keeps_value());
    if keeps_value { step.id.as_ref() } else { None }
}

/// Records the value that an expectation has kept, if any.
pub(super) fn record_kept_value(network: &Network, step: usize) {
    if let Some(id) = kept_id(network, step)
        && let Some(result) = network.results.get(id)
    {
        network.record_result(step, id, result);
    }
}

async fn poll_node(network: &Network, step: usize, node: &NodeName, source: &ValueSource, variables: &Variables) {
    let connection = network.connection(node);
    let mut may_refuse = network
        .plan
        .step_at(step)
        .is_some_and(|step| network.plan.can_refuse(step));
    loop {
        let sent = Instant::now();
        let reading = Box::pin(read(&connection, source, variables)).await;
        // If the node is well, then the request itself is wrong, and would otherwise end the session.
        if std::mem::take(&mut may_refuse)
            && let Reading::Failed(RpcFailure::NotSent, detail) = &reading
            && is_in_sync(network, node).await
        {
            let failure = StepFailure::infra(
                InfraCode::InvalidRequest,
                "a request that trialnet can send".to_owned(),
                detail,
            );
            return network.record_step(step, failure.into());
        }
        if let Some((id, value)) = kept_id(network, step).zip(reading.value()) {
            network.results.insert(id, json!({ "value": value }));
        }
        network.engine.record(Record::Reading {
            step,
            node: node.to_owned(),
            reading,
            took: sent.elapsed().into(),
        });
        sleep_until(sent + POLL_INTERVAL.duration()).await;
    }
}

/// Polls a named port through a Kubernetes Service. Returns only after it has recorded the failure of the step.
async fn poll_service(
    network: &Network,
    step: usize,
    (service, port): (&KubeService, &str),
    source: &ValueSource,
    variables: &Variables,
) {
    let fail = |code, error: &dyn std::fmt::Display| {
        let failure = StepFailure::infra(code, format!("trialnet can send a request through {service}"), error);
        network.record_step(step, failure.into());
    };
    let connection = match clients::connect(network, service, port).await {
        Ok(endpoint) => Client::default().connect(endpoint, RPC_TIMEOUT),
        Err(error) => return fail(error.code(), &error),
    };
    loop {
        let sent = Instant::now();
        // An open connection would stay with its pod, whatever the Service's endpoints are now.
        connection.discard_connections();
        let reading = Box::pin(read(&connection, source, variables)).await;
        let observed = match &reading {
            Reading::Failed(RpcFailure::NotSent, detail) => return fail(InfraCode::InvalidRequest, detail),
            Reading::Missing(reason) | Reading::Failed(_, reason) => reason.clone(),
            found => abbreviate(&found.value().map(text_of).unwrap_or_default()),
        };
        if let Some((id, value)) = kept_id(network, step).zip(reading.value()) {
            network.results.insert(id, json!({ "value": value }));
        }
        network.engine.record(Record::Attempt {
            step,
            took: sent.elapsed().into(),
            reading,
            observed,
        });
        sleep_until(sent + POLL_INTERVAL.duration()).await;
    }
}

async fn is_in_sync(network: &Network, node: &NodeName) -> bool {
    let node = node.to_owned();
    network.engine.query(move |judge| judge.view().is_in_sync(&node)).await
}

/// Scrapes the plan's metrics from every node and service until the network is removed.
pub(crate) fn start_scraping(network: &Arc<Network>) {
    for node in network
        .plan
        .target_names()
        .filter(|_| !network.plan.metrics().is_empty())
    {
        let connection = network.connection(node);
        network.spawn(scrape_periodically(Arc::clone(network), node.clone(), connection));
    }
}

async fn scrape_periodically(network: Arc<Network>, node: NodeName, connection: Connection) {
    loop {
        let next = Instant::now() + MEASUREMENT_INTERVAL.duration();
        let values = scrape_all(&connection, network.plan.metrics()).await;
        let node = node.clone();
        network.engine.record(Record::Metrics { node, values });
        sleep_until(next).await;
    }
}

pub(super) async fn read(connection: &Connection, source: &ValueSource, variables: &Variables) -> Reading {
    let reading = try_read(connection, source, variables).await;
    reading.unwrap_or_else(|error| classify_error(&error))
}

async fn try_read(connection: &Connection, source: &ValueSource, variables: &Variables) -> Result<Reading, RpcError> {
    match source {
        ValueSource::Counters(metric) => scrape(connection, metric).await.map(|page| read_series(&page, metric)),
        ValueSource::Metric(metric) => scrape(connection, metric).await.map(|page| read_metric(&page, metric)),
        ValueSource::Response(query) => {
            let response = connection.send(&query.request, variables).await;
            response.map(|response| select_value(&response, &query.pointer))
        }
        ValueSource::Error(query, wanted) => match connection.verifying_paths().send(&query.request, variables).await {
            // This is no text, so that a response never passes for an error that it quotes.
            Ok(_) => Ok(Reading::Value(json!({ "error": null }))),
            Err(error) => read_refusal(&error, wanted).ok_or(error),
        },
    }
}

/// Returns the node's error and its code as a value, if the node has refused this very request. Of a long error, the
/// value has the start, and the text `wanted` if the error contains it.
fn read_refusal(error: &RpcError, wanted: &str) -> Option<Reading> {
    let mut text = error.own_answer()?.to_owned();
    if is_closed_behind_gateway(error) {
        return None;
    }
    if let RpcError::Refused { code, .. } = error
        && *code != 0
        && !text.contains(&code.to_string())
    {
        text = format!("{text} ({code})");
    }
    if text.len() > MAX_ERROR {
        let found = if text.contains(wanted) { wanted } else { "" };
        text = format!("{}…{found}", &text[..text.floor_char_boundary(MAX_ERROR)]);
    }
    Some(Reading::Value(text.into()))
}

/// Returns the reading for a failed request. An invalid response lacks the value; an oversized one may have it.
fn classify_error(error: &RpcError) -> Reading {
    if is_closed_behind_gateway(error) {
        return Reading::Failed(RpcFailure::Refused, error.to_string());
    }
    match error.to_failure() {
        (RpcFailure::InvalidResponse, detail) if *error != RpcError::too_large(MAX_BODY) => Reading::Missing(detail),
        (cause, detail) => Reading::Failed(cause, detail),
    }
}

/// Returns whether a REST gateway says that it cannot connect to its gRPC server, in the words of grpc-go. A Cosmos SDK
/// node may open that server last, and its gateway connects again only after a back-off.
fn is_closed_behind_gateway(error: &RpcError) -> bool {
    matches!(error, RpcError::Refused { code: 503, answer, .. } if answer.contains("while dialing"))
}

/// Returns the page of metrics in which a selector's series are expected.
async fn scrape(connection: &Connection, metric: &MetricSelector) -> Result<String, RpcError> {
    let request = Request::get(&metric.endpoint.0, &metric.endpoint.1);
    Box::pin(connection.send_text(&request, &Variables::default())).await
}

/// Returns the finite value of each metric, if it has one. Consecutive metrics of one endpoint share a request.
async fn scrape_all(connection: &Connection, metrics: Vec<&MetricSelector>) -> Vec<Option<f64>> {
    let mut values = Vec::new();
    for group in metrics
        .chunk_by(|one, next| one.endpoint == next.endpoint)
        .collect::<Vec<_>>()
    {
        let page = scrape(connection, group[0]).await.unwrap_or_default();
        let numbers = (group.iter()).map(|metric| read_metric(&page, metric).value()?.as_str()?.parse::<f64>().ok());
        values.extend(numbers.map(|number| number.filter(|number| number.is_finite())));
    }
    values
}

/// Returns the value at a JSON pointer. If there is none, the reading quotes the deepest value on the way to it.
pub(super) fn select_value(response: &Value, pointer: &str) -> Reading {
    let mut parents = pointer.rmatch_indices('/').map(|(end, _)| &pointer[..end]);
    let Some(value) = response.pointer(pointer) else {
        let parent = parents.find_map(|parent| response.pointer(parent)).unwrap_or(response);
        return Reading::Missing(format!("nothing at {pointer} (found {:.300})", parent.to_string()));
    };
    if value.to_string().len() > MAX_VALUE {
        let detail = format!("the value has more than {MAX_VALUE} bytes; select a part of it with `pointer`");
        return Reading::Failed(RpcFailure::InvalidResponse, detail);
    }
    Reading::Value(value.clone())
}

/// Renders the templates of a predicate, and checks the results.
pub(super) fn render_predicate(planned: &Predicate, variables: &Variables) -> Result<Box<Predicate>, BoxError> {
    let predicate: Box<Predicate> = serde_json::from_value(variables.render_json(&json!(planned))?)?;
    for bound in predicate.at_least.iter().chain(&predicate.at_most) {
        parse_number(bound).ok_or_else(|| format!("the bound {bound} is not a number"))?;
    }
    predicate.matches.as_deref().map(compile_regex).transpose()?;
    if predicate.contains.as_ref().is_some_and(String::is_empty) {
        return Err("`contains` is empty, so it would match any value".into());
    }
    if predicate.fails.as_ref().is_some_and(|part| part.trim().is_empty()) {
        return Err("`fails` is empty, so it would match any error".into());
    }
    Ok(predicate)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_missing_value_names_what_the_response_has_instead() {
        let response = json!({ "result": { "height": null, "time": 1 } });
        assert_eq!(select_value(&response, "/result/height"), Reading::Value(Value::Null));
        for (pointer, expected) in [
            ("/result/hash/0", r#"found {"height":null,"time":1}"#),
            ("/result/time/0", "found 1"),
            ("/error", r#"found {"result":{"height":null,"time":1}}"#),
        ] {
            let expected = Reading::Missing(format!("nothing at {pointer} ({expected})"));
            assert_eq!(select_value(&response, pointer), expected);
        }
    }

    #[test]
    fn a_request_is_shown_as_it_was_sent_unless_it_has_a_key() {
        let account = json!({ "address": "addr1", "private_key": trialnet_template::secret("5ec2e7") });
        let variables = Variables::default().with("bob", &account);
        for (path, shown) in [
            ("/{{ bob.address }}", "/addr1"),
            ("/{{ bob.private_key }}", "/{{ bob.private_key }}"),
        ] {
            let query = trialnet_model::definition::query::Query {
                request: trialnet_model::definition::query::Request::get("rpc", path),
                pointer: String::new(),
            };
            let planned = Condition::Response(query.into(), Box::default());
            let Condition::Response(query, _) = with_request_as_sent(planned, &variables) else {
                panic!("the kind of the condition has changed");
            };
            assert_eq!(query.to_string(), shown);
        }
    }

    #[test]
    fn a_rendered_bound_must_be_a_number() {
        let planned = Predicate {
            at_least: Some("{{ stdout }}".into()),
            ..Predicate::default()
        };
        let render = |stdout: &str| render_predicate(&planned, &Variables::default().with("stdout", &stdout.into()));
        assert_eq!(render("7").unwrap().test(&json!(7)), Some(true));
        assert_eq!(
            render("oops").unwrap_err().to_string(),
            "the bound \"oops\" is not a number"
        );
    }

    #[test]
    fn a_closed_port_behind_a_gateway_is_no_answer_but_any_other_unavailable_server_has_answered() {
        let unavailable = |body: &str| classify_error(&RpcError::refused(503, body.to_owned()));
        let closed = r#"{"code":14,"message":"connection error: desc = \"transport: Error while dialing: dial tcp"#;
        assert_matches!(unavailable(closed), Reading::Failed(RpcFailure::Refused, _));
        let leaderless = r#"{"code":14,"message":"etcdserver: no leader"}"#;
        assert_matches!(unavailable(leaderless), Reading::Missing(_));
    }

    #[test]
    fn fails_searches_the_whole_error_and_its_code_but_no_words_of_trialnet() {
        let error = RpcError::refused(-32004, format!("{}ahead of the head", "é ".repeat(MAX_VALUE)));
        for (wanted, holds) in [("ahead of", true), ("-32004", true), ("error", false), ("code", false)] {
            let predicate = Predicate {
                fails: Some(wanted.to_owned()),
                ..Predicate::default()
            };
            let reading = read_refusal(&error, wanted).unwrap();
            assert_eq!(predicate.test(reading.value().unwrap()), Some(holds), "{wanted}");
            assert!(reading.value().unwrap().to_string().len() < 2 * MAX_ERROR);
        }
        let unknown = RpcError::refused(-32601, "Method not found".to_owned());
        assert_eq!(read_refusal(&unknown, "not found"), None);
    }

    #[test]
    fn an_oversized_response_is_not_a_missing_value() {
        let oversized = classify_error(&RpcError::too_large(MAX_BODY));
        assert_matches!(oversized, Reading::Failed(RpcFailure::InvalidResponse, _));
        assert_matches!(classify_error(&RpcError::unsupported("a")), Reading::Missing(_));
    }
}
