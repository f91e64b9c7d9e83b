//! Sends the [`Request`]s that a scenario or a chain definition describes.

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use reqwest::{RequestBuilder, StatusCode};
use serde_json::Value;
use trialnet_model::definition::query::{Operation, Request, Tls};
use trialnet_model::number::{significant_digits, would_round};
use trialnet_model::plan::command::{Exec, ExecOutput, Exit};
use trialnet_model::plan::inputs;
use trialnet_model::record::RpcFailure;
use trialnet_template::{TemplateError, Variables};

use crate::connection::Received;
use crate::json::{parse_result, quote, quote_numbers};
use crate::refusal::decode_body;
use crate::unknown_path::NO_SUCH_PATH;
use crate::{Connection, MAX_BODY, RefusalKind, RpcError, json};

/// The template variable from which a request's `transform` reads the response.
pub const RESPONSE: &str = "response";

/// The most significant digits that are needed to print a 64-bit floating-point number.
const FLOAT_DIGITS: usize = 17;

/// A [`Request`] whose templates are rendered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedRequest {
    /// The HTTP path; empty for a command.
    pub path: String,
    /// The HTTP body, the JSON-RPC call or the gRPC message; `null` for none.
    pub body: Value,
    /// The arguments of a command.
    pub args: Vec<String>,
    /// The header values, by name.
    pub headers: Vec<(String, String)>,
    /// The TLS settings; `None` for plain text.
    pub tls: Option<Tls>,
}

impl RenderedRequest {
    /// Renders the templates of `request`.
    ///
    /// # Errors
    /// If a template is invalid or uses an undefined name.
    pub fn new(request: &Request, variables: &Variables) -> Result<Self, TemplateError> {
        let mut args = Vec::new();
        let (path, body) = match &request.operation {
            Operation::Http { path, body } => {
                let body = variables.render_json(body.as_ref().unwrap_or(&Value::Null))?;
                (variables.render(path)?, body)
            }
            Operation::JsonRpc { path, method, params } => {
                let call = json::request(1, method, &variables.render_json(params)?);
                (variables.render(path)?, call)
            }
            Operation::Grpc { method, body, .. } => {
                let body = variables.render_json(body)?;
                let parsed = body.as_str().and_then(|text| serde_json::from_str(text).ok());
                (format!("/{method}"), parsed.filter(Value::is_object).unwrap_or(body))
            }
            Operation::Command { command, .. } => {
                args = variables.render_args(command)?;
                (String::new(), Value::Null)
            }
        };
        let mut headers = Vec::new();
        for (name, value) in &request.headers {
            headers.push((name.clone(), variables.render(value)?));
        }
        let tls = match &request.tls {
            Some(tls) => Some(render_tls(tls, variables)?),
            None => None,
        };
        Ok(Self {
            path,
            body,
            args,
            headers,
            tls,
        })
    }

    /// Converts the headers.
    ///
    /// # Errors
    /// The name of a header that HTTP does not allow.
    pub fn header_map(&self) -> Result<HeaderMap, &str> {
        let mut map = HeaderMap::new();
        for (name, value) in &self.headers {
            let (Ok(header), Ok(value)) = (name.parse::<HeaderName>(), value.parse()) else {
                return Err(name);
            };
            map.insert(header, value);
        }
        Ok(map)
    }
}

fn render_tls(tls: &Tls, variables: &Variables) -> Result<Tls, TemplateError> {
    let ca = tls.ca.as_deref().map(|ca| variables.render(ca));
    let ca = ca.transpose()?;
    let server_name = tls.server_name.as_deref().map(|name| variables.render(name));
    let server_name = server_name.transpose()?;
    Ok(Tls {
        ca,
        server_name,
        insecure_skip_verify: tls.insecure_skip_verify,
    })
}

impl Connection {
    /// Sends a request and returns its response, as [`Operation`] defines it. A response that is not JSON becomes a
    /// string, without surrounding white space. So does each number that a [`Value`] would round.
    ///
    /// # Errors
    /// [`RpcError::Refused`] for an HTTP, JSON-RPC or gRPC error, or a command that fails. [`RpcFailure::NotSent`] if
    /// trialnet could not send the request. Another [`RpcError::Failed`] if the node gives no valid response.
    pub async fn send(&self, request: &Request, variables: &Variables) -> Result<Value, RpcError> {
        self.send_with(request, variables, |value| Ok(value.clone())).await
    }

    /// Sends an operation of a chain definition.
    ///
    /// # Errors
    /// As [`Self::send`], and [`RpcError::Refused`] if the operation's `code` is not 0.
    pub async fn send_operation(&self, operation: &inputs::Operation, variables: &Variables) -> Result<(), RpcError> {
        self.send_with(&operation.request, variables, |response| {
            super::query::check_code(response, operation.code.as_deref())
        })
        .await
    }

    /// Sends a request and returns the unparsed body of its response.
    ///
    /// # Errors
    /// As [`Self::send`], except that a JSON-RPC error is returned as text.
    pub async fn send_text(&self, request: &Request, variables: &Variables) -> Result<String, RpcError> {
        let response = self.receive(request, variables).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Sends a request after those in its `with`, and applies its `transform` and then `decode` to its response. If the
    /// response is invalid, the error quotes it.
    pub(crate) async fn send_with<T>(
        &self,
        request: &Request,
        variables: &Variables,
        decode: impl FnOnce(&Value) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let mut extended = variables.clone();
        for (name, earlier) in &request.with {
            let received = self.receive(earlier, &extended).await;
            let response = received
                .and_then(|received| received.decode(|body| parse_response(earlier, body, exceeds_float)))
                .map_err(|error| error.of_preceding(&format!("`with.{name}`")))?;
            extended = extended.with(name, &response);
        }
        let received = self.receive(request, &extended).await?;
        received.decode(|body| {
            let Some(template) = &request.transform else {
                return decode(&parse_response(request, body, would_round)?);
            };
            let response = parse_response(request, body, exceeds_float)?;
            let text = extended.with(RESPONSE, &response).render(template);
            let text = text.map_err(|error| RpcError::invalid_response(format!("`transform` failed: {error}")))?;
            decode(&parse_text(text.as_bytes(), would_round))
        })
    }

    async fn receive(&self, request: &Request, variables: &Variables) -> Result<Received, RpcError> {
        let rendered = RenderedRequest::new(request, variables).map_err(|error| cannot_send(request, error))?;
        if let Operation::Command { component, .. } = &request.operation {
            return self.run_command(component, rendered.args).await;
        }
        let headers = rendered
            .header_map()
            .map_err(|name| cannot_send(request, format!("invalid header `{name}`")))?;
        let port = self.to_port(&request.port, rendered.tls)?;
        if let Operation::Grpc {
            method, descriptors, ..
        } = &request.operation
        {
            let call = port.call_grpc(request, method, descriptors.as_deref(), headers, &rendered.body);
            let response = Box::pin(call).await?;
            return Ok(Received {
                source: method.clone(),
                body: response.to_string().into_bytes(),
            });
        }
        let build = |path: &str| port.build_http(path, &rendered.body, headers.clone());
        let (status, _, received) = port.fetch(build(&rendered.path)?, MAX_BODY).await?;
        if status.is_success() {
            return Ok(received);
        }
        let code = i64::from(status.as_u16());
        let json_rpc_error = parse_result(&received.body).err().and_then(|error| error.kind());
        // Some servers send their JSON-RPC errors with an HTTP error status, such as 500. The statuses 502 to 504 mean
        // that the server is unavailable, whatever the body says.
        let is_call = matches!(request.operation, Operation::JsonRpc { .. });
        if is_call && json_rpc_error.is_some() && !(502..=504).contains(&code) {
            return Ok(received);
        }
        let message = format!("{}; received {}", received.source, quote(&received.body));
        let answer = format!("HTTP {status}: {}", decode_body(&received.body));
        let mut is_unknown = json_rpc_error == Some(RefusalKind::Unsupported);
        if self.verifies_paths && status == StatusCode::NOT_FOUND && !is_unknown {
            let check = port.is_unknown_path(&rendered.path, &received.body, build(NO_SUCH_PATH)?);
            is_unknown = Box::pin(check).await?;
        }
        if is_unknown {
            let message = format!("no such path or method: {message}");
            return Err(RpcError::refusal(RefusalKind::Unsupported, code, message, answer));
        }
        Err(RpcError::described(code, message, answer))
    }

    /// Builds a GET request if `body` is `null`, and otherwise a POST request.
    fn build_http(&self, path: &str, body: &Value, mut headers: HeaderMap) -> Result<RequestBuilder, RpcError> {
        let url = self.url(path);
        let request = match body {
            Value::Null => self.http()?.get(url),
            Value::String(text) => self.http()?.post(url).body(text.clone()),
            body => {
                let json = reqwest::header::HeaderValue::from_static("application/json");
                headers.entry(CONTENT_TYPE).or_insert(json);
                self.http()?.post(url).body(body.to_string())
            }
        };
        Ok(request.headers(headers))
    }

    async fn run_command(&self, component: &str, args: Vec<String>) -> Result<Received, RpcError> {
        let source = format!("`{}`", args[..args.len().min(3)].join(" "));
        let exec = Exec {
            args,
            env: std::collections::BTreeMap::new(),
            files: std::collections::BTreeMap::new(),
            timeout: self.timeout.into(),
        };
        let Some(node) = &self.node else {
            return Err(cannot_run(&source, "the node accepts no commands"));
        };
        let output = node.exec(component, &exec).await;
        let output = output.map_err(|reason| cannot_run(&source, &reason))?;
        let code = match output.exit {
            Exit::Code(0) if output.stdout.starts_with(ExecOutput::CUT) => {
                return Err(RpcError::too_large(ExecOutput::MAX_STREAM));
            }
            Exit::Code(0) => {
                let body = output.stdout.into_bytes();
                return Ok(Received { source, body });
            }
            // POSIX reserves these codes for a shell that cannot execute or find a program.
            Exit::Code(126 | 127) => return Err(cannot_run(&source, &quote(output.stderr.trim().as_bytes()))),
            Exit::Code(code) => code,
            Exit::Signal => -1,
            Exit::TimedOut => {
                let detail = format!("{source} did not finish within {}", exec.timeout);
                return Err(RpcError::failed(RpcFailure::Timeout, detail));
            }
        };
        let printed = [output.stderr.trim(), output.stdout.trim()].join("\n");
        let message = format!("{source} failed and printed {}", quote(printed.as_bytes()));
        let answer = [&output.stderr, &output.stdout].map(|text| decode_body(text.as_bytes()));
        Err(RpcError::described(
            code.into(),
            message,
            answer.join("\n").trim().to_owned(),
        ))
    }
}

fn cannot_send(request: &Request, reason: impl std::fmt::Display) -> RpcError {
    RpcError::not_sent(format!("cannot send `{request}`: {reason}"))
}

fn cannot_run(command: &str, reason: &str) -> RpcError {
    RpcError::not_sent(format!("cannot run {command}: {reason}"))
}

/// Returns whether a number in a response is too precise to be a printed floating-point number. A template gets only
/// such a number as a string, so that it can compute with the others.
fn exceeds_float(number: &str) -> bool {
    would_round(number) && significant_digits(number).len() > FLOAT_DIGITS
}

/// Parses a response. The numbers that `keeps_text` selects become strings.
fn parse_response(request: &Request, body: &[u8], keeps_text: fn(&str) -> bool) -> Result<Value, RpcError> {
    match request.operation {
        Operation::JsonRpc { .. } => parse_result(&quote_numbers(body, keeps_text)),
        _ => Ok(parse_text(body, keeps_text)),
    }
}

/// Parses a response as JSON, or else as a string.
fn parse_text(body: &[u8], keeps_text: fn(&str) -> bool) -> Value {
    if let Ok(value) = serde_json::from_slice::<Value>(&quote_numbers(body, keeps_text)) {
        // A version such as `1.10`, or a hash of decimal digits, would change as a floating-point number.
        let is_changed = value.is_f64() && value.to_string().as_bytes() != body.trim_ascii();
        if !is_changed {
            return value;
        }
    }
    Value::from(String::from_utf8_lossy(body).trim())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_number_in_a_response_is_rounded() {
        let body = br#"{"a": [1.0000000000000001, 0.5, -1e400], "\"1e400": 1000000000000000000000001, "b": true}"#;
        let exact = json!({
            "a": ["1.0000000000000001", 0.5, "-1e400"], "\"1e400": "1000000000000000000000001", "b": true
        });
        assert_eq!(parse_text(body, would_round), exact);
        assert_eq!(parse_text(b"at 1e400\n", would_round), "at 1e400");
        let for_template = parse_text(b"[0.10000000000000001, 1.000000000000000001]", exceeds_float);
        assert!(for_template[0].is_f64() && for_template[1] == "1.000000000000000001");
    }
}
