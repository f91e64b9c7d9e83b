//! Validates requests to nodes, and the queries of a chain definition.

mod proto;

use serde_json::{Value, json};
use trialnet_chain::definition::host_files::MAX_SIZE;
use trialnet_chain::{NodeLayout, RPC};
use trialnet_files::text;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::{
    BlockQuery, BuiltinClient, InitRequest, Operation, Queries, Query, Request, SendTxQuery, Tls, TxQuery,
    ValidatorsQuery,
};
use trialnet_model::record::reading::MetricSelector;
use trialnet_rpc::prometheus::METRICS;
use trialnet_rpc::{BEACON, RESPONSE, RenderedRequest, is_dns_name, select_descriptors};
use trialnet_template::{PLACEHOLDER, TemplateError, Templates, Variables};

use self::proto::compile_proto;
use crate::diag::Span;
use crate::raw::{self, At, Named, OptionalKey as _, QueryKeys, RequestKeys, TransportKeys};
use crate::validate::component::{file_template, include_template, resolve_path};
use crate::validate::needs::require_of_nodes;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// The default port of a gRPC request, on a node that has it.
const GRPC: &str = "grpc";

/// What a request can refer to.
#[derive(Clone, Copy)]
pub(crate) struct RequestScope<'a> {
    /// The template variables, with made-up values.
    variables: &'a Variables,
    /// The ports and components of the node that receives the request.
    layout: &'a NodeLayout,
    /// The values of the keys that the request omits.
    defaults: Option<&'a TransportKeys>,
}

impl<'a> RequestScope<'a> {
    /// Returns the scope of a request to a node that has this `layout`.
    pub(crate) const fn new(variables: &'a Variables, layout: &'a NodeLayout) -> Self {
        Self {
            variables,
            layout,
            defaults: None,
        }
    }

    /// Returns this scope with the defaults in the `[queries]` of the network's definition.
    pub(crate) fn with_query_defaults(self, net: &'a CheckedNetwork) -> Self {
        let queries = net.definition_keys.as_ref().and_then(|keys| keys.queries.as_ref());
        Self {
            defaults: queries.map(|queries| &queries.defaults),
            ..self
        }
    }

    /// Returns the key that `select` picks from the request's own keys, or else from the defaults.
    fn inherit<T>(self, own: &'a TransportKeys, select: fn(&TransportKeys) -> &Option<At<T>>) -> Option<&'a At<T>> {
        select(own).as_ref().or_else(|| select(self.defaults?).as_ref())
    }
}

/// Validates a chain definition's `client` and `[queries]`. `span` is the place to report that both are missing.
pub(super) fn validate_queries(
    net: &CheckedNetwork,
    client: Option<&At<BuiltinClient>>,
    raw: Option<&At<raw::Queries>>,
    span: &Span,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Option<Queries> {
    let before = out.error_count();
    let none = raw::Queries::default();
    let (span, raw) = raw.map_or((span, &none), |raw| (&raw.key, &raw.value));
    check_required_queries(net, client, raw, span, scope.layout, out);
    let scope = RequestScope {
        defaults: Some(&raw.defaults),
        ..scope
    };
    let queries = Queries {
        client: client.map(|client| client.value),
        height: validate_plain(net, raw.height.as_ref(), scope, out),
        finalized: validate_plain(net, raw.finalized.as_ref(), scope, out)
            .or_else(|| Queries::from(client?.value).finalized),
        peers: validate_plain(net, raw.peers.as_ref(), scope, out),
        syncing: validate_plain(net, raw.syncing.as_ref(), scope, out),
        version: validate_plain(net, raw.version.as_ref(), scope, out),
        mine: validate_plain(net, raw.mine.as_ref(), scope, out),
        init: validate_init(net, raw, scope, out),
        client_path: match client {
            Some(client) if client.value.takes_path() => raw.defaults.path.value(),
            _ => None,
        },
        block: raw.block.as_ref().and_then(|block| {
            let query = validate_lookup(
                net,
                &block.query,
                &block.at,
                scope,
                "height",
                [1, 2].map(Value::from),
                out,
            );
            Some(BlockQuery {
                hash: validate_pointer(block.hash.as_ref(), out).unwrap_or_default(),
                parent: validate_pointer(block.parent.as_ref(), out),
                state: validate_pointer(block.state.as_ref(), out),
                txs: validate_pointer(block.txs.as_ref(), out),
                query: query?,
            })
        }),
        validators: raw.validators.as_ref().and_then(|list| {
            Some(ValidatorsQuery {
                id: validate_pointer(list.id.as_ref(), out).unwrap_or_default(),
                power: validate_pointer(list.power.as_ref(), out),
                query: validate_query(net, &list.query, &list.at, scope, out)?,
            })
        }),
        signers: raw.signers.as_ref().and_then(|list| {
            Some(ValidatorsQuery {
                id: validate_pointer(list.id.as_ref(), out).unwrap_or_default(),
                power: None,
                query: validate_lookup(
                    net,
                    &list.query,
                    &list.at,
                    scope,
                    "height",
                    [1, 2].map(Value::from),
                    out,
                )?,
            })
        }),
        send_tx: raw.send_tx.as_ref().and_then(|send| {
            let examples = [0, 1].map(|number| SendTxQuery::describe_tx(&format!("key{number}=value"), number));
            validate_submission(net, send, scope, "tx", examples, out)
        }),
        read_key: raw
            .read_key
            .as_ref()
            .and_then(|read| validate_lookup(net, &read.0, &read.at, scope, "key", ["a", "b"].map(Value::from), out)),
        set_validator: raw.set_validator.as_ref().and_then(|send| {
            let examples = [0, 1].map(|power| json!({ "id": PLACEHOLDER, "power": power }));
            validate_submission(net, send, scope, "validator", examples, out)
        }),
        tx: raw.tx.as_ref().and_then(|tx| {
            out.require_non_empty(&[&tx.not_found]);
            Some(TxQuery {
                code: validate_pointer(tx.code.as_ref(), out),
                not_found: tx.not_found.value(),
                query: validate_lookup(
                    net,
                    &tx.query,
                    &tx.at,
                    scope,
                    "hash",
                    ["1000", "2000"].map(Value::from),
                    out,
                )?,
                height: validate_pointer(tx.height.as_ref(), out)?,
            })
        }),
    };
    reject_unused_defaults(raw, &queries, out);
    (out.error_count() == before).then_some(queries)
}

/// Validates a query that has no keys of its own, if the definition has it.
fn validate_plain(
    net: &CheckedNetwork,
    query: Option<&At<raw::Query>>,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Option<Query> {
    let query = query?;
    validate_query(net, &query.0, &query.at, scope, out)
}

fn reject_unused_defaults(raw: &raw::Queries, queries: &Queries, out: &mut Reporter<'_>) {
    let used_by_client = queries.client_path.as_ref().map(|_| "path");
    let has_queries = raw.present.other_than(&raw::keys_of::<TransportKeys>()).is_some();
    if !has_queries && let Some((name, at)) = raw.present.other_than(used_by_client.as_slice()) {
        let message = format!("`{name}` applies only to queries, not to the built-in client");
        out.report(
            code::QUERY,
            at,
            message,
            "no effect",
            "define a query, or remove this key",
        );
    }
}

fn validate_init(
    net: &CheckedNetwork,
    raw: &raw::Queries,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Vec<InitRequest> {
    let variables = scope.variables.clone().with("first", &true.into());
    let variables = &variables.with("last", &true.into());
    let scope = RequestScope { variables, ..scope };
    let mut requests = Vec::new();
    for init in raw.init.iter().flat_map(|requests| &requests.value) {
        let raw::InitRequest { only_if, query, .. } = &init.0;
        if let Some(template) = only_if
            && let Some(text) = check_template(&template.at, variables.render(template), out)
            && !["true", "false", PLACEHOLDER].contains(&text.trim())
        {
            let message = format!("`only_if` must render as `true` or `false`, but is \"{text}\"");
            let help = "write a condition in braces, such as \"{{ first }}\" or \"{{ node.index == 1 }}\"";
            out.report(code::QUERY, &template.at, message, "not a condition", help);
        }
        let only_if = only_if.value();
        let query = validate_query(net, query, &init.at, scope, out);
        requests.extend(query.map(|Query { request, .. }| InitRequest { request, only_if }));
    }
    requests
}

/// Validates a request that submits a transaction; see `validate_lookup`.
fn validate_submission(
    net: &CheckedNetwork,
    send: &At<raw::SendTxQuery>,
    scope: RequestScope<'_>,
    name: &str,
    examples: [Value; 2],
    out: &mut Reporter<'_>,
) -> Option<SendTxQuery> {
    Some(SendTxQuery {
        commits: send.commits.value().unwrap_or_default(),
        code: validate_pointer(send.code.as_ref(), out),
        query: validate_lookup(net, &send.query, &send.at, scope, name, examples, out)?,
    })
}

/// Describes the first query that the in-cluster observer cannot send; `None` if it can send all.
pub(crate) fn describe_query_needing_host(net: &CheckedNetwork) -> Option<String> {
    let variables = Variables::default().with("height", &1.into());
    for (name, Query { request, .. }) in net.plan.network.queries()?.polled() {
        let variables = with_responses(&variables, request.response_names().chain([RESPONSE]));
        let transformed = variables.render(request.transform.as_deref().unwrap_or_default());
        for request in request.sequence() {
            let reason = if request.is_command() {
                "is a command"
            } else if request.tls.is_some() {
                "uses TLS"
            } else if transformed.is_err() || RenderedRequest::new(request, &variables).is_err() {
                "uses another template variable than `height`"
            } else {
                continue;
            };
            return Some(format!(
                "the in-cluster observer cannot send the `{name}` query, which {reason}"
            ));
        }
    }
    None
}

/// Validates a query that must depend on the template variable `name`, of which `examples` are two values.
fn validate_lookup(
    net: &CheckedNetwork,
    keys: &QueryKeys,
    span: &Span,
    scope: RequestScope<'_>,
    name: &str,
    examples: [Value; 2],
    out: &mut Reporter<'_>,
) -> Option<Query> {
    let [one, other] = examples.map(|example| scope.variables.clone().with(name, &example));
    let variables = &one;
    let query = validate_query(net, keys, span, RequestScope { variables, ..scope }, out)?;
    let rendered = render_sequence(&query.request, &one);
    // A lookup may pick its value from a response that has all of them.
    let is_submission = ["tx", "validator"].contains(&name);
    let transform = query.request.transform.as_deref().unwrap_or_default();
    if !is_submission && Templates::of_text(transform).read(name) {
        return Some(query);
    }
    // A template that reads the output of a job or another response may render as a placeholder.
    if rendered == render_sequence(&query.request, &other) && !format!("{rendered:?}").contains(PLACEHOLDER) {
        let name = if name == "tx" { "tx.text" } else { name };
        let message = format!("this request does not depend on `{name}`");
        let help = format!("write `{{{{ {name} }}}}` in the path, the parameters, the body or the command");
        return out.reject(code::QUERY, span, message, "always the same request", help);
    }
    Some(query)
}

/// Renders `request` and the requests that precede it, with placeholders for their responses.
fn render_sequence(request: &Request, variables: &Variables) -> Vec<Result<RenderedRequest, TemplateError>> {
    let variables = with_responses(variables, request.response_names());
    let requests = request.sequence();
    requests
        .map(|request| RenderedRequest::new(request, &variables))
        .collect()
}

/// Validates a request and the pointer into its response. `span` is the span of the table that has the keys.
pub(crate) fn validate_query(
    net: &CheckedNetwork,
    keys: &QueryKeys,
    span: &Span,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Option<Query> {
    let named = keys.request.request.as_ref().or(keys.request.grpc.as_ref());
    let short = named.and_then(|named| Some(named.with(named.split_once('#')?.1.to_owned())));
    if let (Some(_), Some(pointer)) = (&short, &keys.pointer) {
        let message = "the query has two pointers";
        let help = "remove `pointer`, or the part after `#`";
        out.report(code::QUERY, &pointer.key, message, "second pointer", help);
    }
    let pointer = validate_pointer(short.as_ref().or(keys.pointer.as_ref()), out);
    let mut with = Vec::new();
    let mut variables = scope.variables.clone();
    for (name, earlier) in keys.with.iter().flat_map(|with| &with.value.0) {
        let mut targets = earlier.request.iter().chain(&earlier.grpc);
        if let Some(text) = targets.find(|text| text.contains('#')) {
            let help = format!("select the value in the template, as in `{{{{ {name}.height }}}}`");
            let message = "a request in `with` cannot have a pointer";
            return out.reject(code::QUERY, &text.at, message, "no effect", help);
        }
        let scope = RequestScope {
            variables: &variables,
            ..scope
        };
        with.push((
            name.value.clone(),
            validate_request(net, earlier, &earlier.at, scope, out)?,
        ));
        variables = with_responses(&variables, [name.as_str()]);
    }
    let variables = &variables;
    if let Some(template) = &keys.transform {
        check_template(
            &template.at,
            with_responses(variables, [RESPONSE]).render(template),
            out,
        );
    }
    let request = Request {
        with,
        transform: keys.transform.value(),
        ..validate_request(net, &keys.request, span, RequestScope { variables, ..scope }, out)?
    };
    let pointer = pointer.unwrap_or_default();
    Some(Query { request, pointer })
}

/// Validates a request, ignoring any `#POINTER`. `span` is the span of the table that has the keys.
pub(crate) fn validate_request(
    net: &CheckedNetwork,
    keys: &RequestKeys,
    span: &Span,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Option<Request> {
    let (operation, given) = validate_operation(net, keys, span, scope, out)?;
    reject_unused_keys(keys, &operation, out);
    let own = &keys.transport;
    let mut request = Request::new(RPC, operation);
    if !request.is_command() {
        let usual = match (&request.operation, &keys.request) {
            (Operation::Grpc { .. }, _) => GRPC,
            (_, Some(path)) => out.options.chains.port_of_path(path).unwrap_or(RPC),
            _ => RPC,
        };
        let has_usual_port = scope.layout.ports.iter().any(|port| port.name == usual);
        let default = At::new(&given, if has_usual_port { usual } else { RPC }.to_owned());
        let port = scope.inherit(own, |keys| &keys.port).unwrap_or(&default);
        request.port = find_port(port, scope.layout, out)?;
        if let Some(tls) = scope.inherit(own, |keys| &keys.tls).and_then(|tls| tls.0.as_ref()) {
            request.tls = Some(Box::new(validate_tls(tls, scope.variables, out)?));
        }
        request.headers = Named::to_map(scope.defaults.and_then(|keys| keys.headers.as_ref()));
        request.headers.extend(Named::to_map(own.headers.as_ref()));
    }
    let headers = scope.defaults.into_iter().chain([own]).flat_map(|keys| &keys.headers);
    for (_, value) in headers.flat_map(|headers| &headers.0) {
        check_template(&value.at, scope.variables.render(value), out)?;
    }
    for value in [&keys.params, &keys.body].into_iter().flatten() {
        check_template(&value.at, scope.variables.render_json(value), out)?;
    }
    let rendered = check_template(&given, RenderedRequest::new(&request, scope.variables), out)?;
    if let Err(name) = rendered.header_map() {
        let help = "use letters, digits and dashes in the name, and printable ASCII characters in the value";
        let message = format!("invalid HTTP header `{name}`");
        return out.reject(code::QUERY, &given, message, "in this request", help);
    }
    if let Operation::Grpc {
        method, descriptors, ..
    } = &mut request.operation
    {
        let mut tables = [own].into_iter().chain(scope.defaults);
        if let Some(keys) = tables.find(|keys| keys.proto.is_some() || keys.descriptor_set.is_some()) {
            let set = read_descriptors(keys, out)?;
            let body = Some(&rendered.body).filter(|body| !body.to_string().contains(PLACEHOLDER));
            let help = "use the names in the file that defines the service";
            match select_descriptors(&set, method, body) {
                Ok(selected) => *descriptors = Some(selected),
                Err(message) => return out.reject(code::QUERY, &given, message, "invalid gRPC request", help),
            }
        }
    }
    Some(request)
}

/// Validates the TLS settings of a request.
fn validate_tls(keys: &raw::TlsKeys, variables: &Variables, out: &mut Reporter<'_>) -> Option<Tls> {
    let mut tls = Tls {
        ca: None,
        server_name: keys.server_name.value(),
        insecure_skip_verify: keys.insecure_skip_verify.value().unwrap_or(false),
    };
    if let Some(ca) = &keys.ca {
        if tls.insecure_skip_verify {
            let message = "`ca` cannot be combined with `insecure_skip_verify`";
            return out.reject(code::QUERY, &ca.key, message, "no effect", "remove one of them");
        }
        let template = file_template(ca, out)?;
        let pem = check_template(&template.at, variables.render(&template), out)?;
        if !pem.contains("-----BEGIN CERTIFICATE-----") && !pem.contains(PLACEHOLDER) {
            let help = "give the certificate in PEM format; for a file, write `ca = { from = \"./ca.pem\" }`";
            return out.reject(code::QUERY, &ca.at, "`ca` contains no certificate", "not PEM", help);
        }
        tls.ca = Some(remove_private_keys(&template));
    }
    if let Some(template) = &keys.server_name {
        let name = check_template(&template.at, variables.render(template), out)?;
        if !is_dns_name(&name) && !name.contains(PLACEHOLDER) {
            let message = format!("invalid server name \"{name}\"");
            let help = "write a DNS name from the node's certificate, without a scheme or a port";
            return out.reject(code::QUERY, &template.at, message, "not a DNS name", help);
        }
    }
    Some(tls)
}

/// Returns the operation of a request, and the span of its path, method or command.
fn validate_operation(
    net: &CheckedNetwork,
    keys: &RequestKeys,
    span: &Span,
    scope: RequestScope<'_>,
    out: &mut Reporter<'_>,
) -> Option<(Operation, Span)> {
    let (given, message, help) = match (&keys.request, &keys.grpc, &keys.command) {
        (Some(path), None, None) if path.starts_with('/') => {
            let given = path.at.clone();
            let path = strip_pointer(path);
            let body = keys.body.value();
            return Some((Operation::Http { path, body }, given));
        }
        (Some(method), None, None) if is_word(&strip_pointer(method)) && !method.contains("://") => {
            let path = scope.inherit(&keys.transport, |keys| &keys.path);
            let operation = Operation::JsonRpc {
                path: path.map_or_else(|| "/".into(), |path| path.value.clone()),
                method: strip_pointer(method),
                params: keys.params.value().unwrap_or_else(|| json!([])),
            };
            return Some((operation, method.at.clone()));
        }
        (Some(text), None, None) => (
            &text.at,
            format!("\"{text}\" is not an HTTP path or a JSON-RPC method"),
            "a path starts with `/` (\"/status\"), and a method is one word (\"getinfo\")",
        ),
        (None, Some(method), None) if strip_pointer(method).split('/').map(is_word).eq([true, true]) => {
            let operation = Operation::Grpc {
                method: strip_pointer(method),
                body: keys.body.value().unwrap_or_else(|| json!({})),
                descriptors: None,
            };
            return Some((operation, method.at.clone()));
        }
        (None, Some(text), None) => (
            &text.at,
            format!("\"{text}\" is not a gRPC method"),
            "write \"package.Service/Method\"",
        ),
        (None, None, Some(command)) => {
            let nodes = net.names(&net.nodes_where(|_| true));
            require_of_nodes(
                net,
                &nodes,
                &[need::COMMAND],
                "a query with `command`",
                &command.key,
                out,
            )?;
            let operation = Operation::Command {
                component: out.find_component(keys.component.as_ref(), &scope.layout.components)?,
                command: command.value.clone(),
            };
            return Some((operation, command.at.clone()));
        }
        // One of the keys may have an invalid value.
        (None, None, None) if out.has_parse_errors() => return None,
        given => (
            span,
            "a request needs exactly one of `request`, `grpc` and `command`".to_owned(),
            match given {
                (None, None, None) => "add `request = \"/status\"` for HTTP, or `request = \"getinfo\"` for JSON-RPC",
                _ => "keep only one of them",
            },
        ),
    };
    out.reject(code::QUERY, given, message, "invalid request", help)
}

/// Returns the path or the method of a request, without its `#POINTER`.
fn strip_pointer(text: &str) -> String {
    text.split('#').next().unwrap_or_default().to_owned()
}

/// Returns whether `text` is one word, and not a template.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic() && c != '{')
}

/// Reports each key of a request that has no meaning for its kind of operation.
fn reject_unused_keys(keys: &RequestKeys, operation: &Operation, out: &mut Reporter<'_>) {
    let (kind, used) = match operation {
        Operation::Http { .. } => ("an HTTP path", "body, port, tls, headers"),
        Operation::JsonRpc { .. } => ("a JSON-RPC method", "params, path, port, tls, headers"),
        Operation::Grpc { .. } => ("a gRPC method", "body, proto, descriptor_set, port, tls, headers"),
        Operation::Command { .. } => ("a command", "component"),
    };
    for (name, at) in &keys.present.0 {
        let mut allowed = used.split(", ").chain(["request", "grpc", "command"]);
        if !allowed.any(|key| key == name) {
            let message = format!("`{name}` cannot be used with {kind}");
            out.report(code::QUERY, at, message, "no effect", format!("{kind} takes: {used}"));
        }
    }
}

/// Returns `name` if `layout` has such a port, and otherwise reports it.
pub(crate) fn find_port(name: &At<String>, layout: &NodeLayout, out: &mut Reporter<'_>) -> Option<String> {
    let known = layout.ports.iter().map(|port| &*port.name);
    out.find_name(code::QUERY, "port", name, known)
}

/// Validates the Prometheus metric with this `name`, on nodes that have `layout`.
pub(crate) fn validate_metric(
    name: &At<String>,
    keys: &raw::MetricKeys,
    layout: &NodeLayout,
    out: &mut Reporter<'_>,
) -> Option<MetricSelector> {
    if name.is_empty() || name.contains(['{', ' ']) {
        let help = "write only the name here, and select series with `labels = { key = \"value\" }`";
        out.report(code::QUERY, &name.at, "invalid metric name", "not a name", help);
    }
    let port = keys.port.clone().unwrap_or_else(|| name.with(METRICS.into()));
    let path = keys.path.value().unwrap_or_else(|| "/metrics".into());
    Some(MetricSelector {
        name: name.value.clone(),
        labels: raw::Named::to_map(keys.labels.as_ref()),
        endpoint: (find_port(&port, layout, out)?, path),
    })
}

/// Returns a PEM text without its private keys. A server's file often has one after the certificates, and the plan
/// stores this text.
fn remove_private_keys(pem: &str) -> String {
    let mut kept = String::new();
    let mut is_in_key = false;
    for line in pem.split_inclusive('\n') {
        let is_key_marker = line.contains("PRIVATE KEY-----");
        if !is_in_key && !is_key_marker {
            kept.push_str(line);
        }
        if is_key_marker {
            is_in_key = !line.contains("-----END");
        }
    }
    kept
}

/// Returns the encoded descriptor set of the `proto` or `descriptor_set` file.
fn read_descriptors(keys: &TransportKeys, out: &mut Reporter<'_>) -> Option<Vec<u8>> {
    let file = keys.proto.as_ref().or(keys.descriptor_set.as_ref())?;
    let path = &std::path::absolute(resolve_path(file, out)).unwrap_or_default();
    let name = out.source.literal(file);
    let read = match (&keys.proto, &keys.descriptor_set) {
        (Some(_), Some(_)) => Err("`proto` cannot be combined with `descriptor_set`".to_owned()),
        (Some(_), None) if path.is_file() => {
            // Lists the file among those that the scenario needs, and checks its size and its encoding.
            include_template(file, out)?;
            compile_proto(path).map_err(|error| format!("cannot compile {name}: {error:?}"))
        }
        _ => text::open(path)
            .and_then(|opened| text::read_bytes(opened, MAX_SIZE))
            .map_err(|error| format!("cannot read {name}: {error}")),
    };
    let help = "the path is relative to this file; imports are searched in its directory and those above it";
    match read {
        Ok(set) => Some(set),
        Err(message) => out.reject(code::QUERY, &file.at, message, "no gRPC definitions", help),
    }
}

/// Returns the text if it is a JSON pointer (empty, or starting with `/`), and otherwise reports it.
pub(super) fn validate_pointer(text: Option<&At<String>>, out: &mut Reporter<'_>) -> Option<String> {
    let text = text?;
    if text.is_empty() || text.starts_with('/') {
        return Some(text.value.clone());
    }
    let message = format!("invalid JSON pointer \"{text}\"");
    let help = "start each key with `/`, as in \"/result/height\"; use an index for a list element, as in \"/0\"";
    out.reject(code::QUERY, &text.at, message, "must start with `/`", help)
}

/// Returns `variables` with a placeholder for each of the responses that have these `names`.
fn with_responses<'n>(variables: &Variables, names: impl IntoIterator<Item = &'n str>) -> Variables {
    let mut variables = variables.clone();
    for name in names {
        variables = variables.with(name, &PLACEHOLDER.into());
    }
    variables
}

/// Checks that the client or the queries can read the heights that the consensus model needs.
fn check_required_queries(
    net: &CheckedNetwork,
    client: Option<&At<BuiltinClient>>,
    raw: &raw::Queries,
    span: &Span,
    layout: &NodeLayout,
    out: &mut Reporter<'_>,
) {
    if client.is_none() && !raw.present.has("height") && !out.has_parse_errors() {
        let message = "trialnet cannot read the nodes' height without `client` or a `height` query";
        let help = "add `client = \"cometbft\"` or \"ethereum\", or `queries.height = \"/status#/height\"`";
        out.report(code::QUERY, span, message, "missing `height` query", help);
    }
    let beacon_client = client.filter(|client| client.value.reads_beacon_api());
    if let Some(client) = beacon_client
        && !layout.ports.iter().any(|port| port.name == BEACON)
    {
        let message = "no component has a port named `beacon`";
        let help = "add the port of the Beacon API to the beacon node, for example `ports = { beacon = 5052 }`";
        out.report(code::DEFINITION, &client.at, message, "needs the Beacon API", help);
    }
    let lacks_finalized = !raw.present.has("finalized") && beacon_client.is_none();
    if lacks_finalized && net.plan.network.consensus.builds_without_quorum() {
        let message = "`consensus = \"gasper\"` requires the nodes' finalized height";
        let help = "add a `finalized` query to `[queries]`";
        out.report(code::QUERY, span, message, "missing `finalized` query", help);
    }
}
