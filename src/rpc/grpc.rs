//! gRPC calls whose messages are JSON, with message types from a descriptor set or from server reflection.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use percent_encoding::percent_decode;
use prost::Message as _;
use prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, SerializeOptions};
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::Value;
use trialnet_model::definition::query::Request;
use trialnet_model::sync::lock;

use crate::connection::{Received, http_client};
use crate::json::quote;
use crate::tls::TlsPeer;
use crate::{Connection, MAX_BODY, RefusalKind, RpcError};

/// The gRPC status code for a method that the server does not have.
const UNIMPLEMENTED: i64 = 12;
/// The gRPC status code of a server that cannot handle calls now, or of a proxy that cannot reach the server.
const UNAVAILABLE: i64 = 14;
/// The maximum number of reflection requests for one symbol, and of `Any` types that are resolved for one response.
const MAX_LOOKUPS: usize = 200;

/// The HTTP/2 connection of one request, and the message types known so far.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    http: reqwest::Client,
    types: DescriptorPool,
}

/// `ServerReflectionRequest` of the reflection protocol.
#[derive(prost::Message)]
struct Lookup {
    #[prost(string, optional, tag = "3")]
    file: Option<String>,
    #[prost(string, optional, tag = "4")]
    symbol: Option<String>,
}

/// `ServerReflectionResponse` of the reflection protocol. Its list of files has the encoding of a descriptor set.
#[derive(prost::Message)]
struct LookupResult {
    #[prost(message, optional, tag = "4")]
    files: Option<FileDescriptorSet>,
}

/// Checks that the encoded `FileDescriptorSet` `set` defines `method`, and returns the files that the method needs, as
/// a set in base64. Also checks that `body`, if given, is a valid request message.
///
/// # Errors
/// The reason why the method cannot be called.
pub fn select_descriptors(set: &[u8], method: &str, body: Option<&Value>) -> Result<String, String> {
    let types = DescriptorPool::decode(set).map_err(|error| format!("invalid descriptor set: {error}"))?;
    let method = find_method(&types, method)?;
    if let Some(body) = body {
        encode(&method, body)?;
    }
    let mut needed = BTreeMap::new();
    let mut pending = vec![method.parent_file()];
    while let Some(file) = pending.pop() {
        let mut proto = file.file_descriptor_proto().clone();
        proto.source_code_info = None;
        if needed.insert(file.name().to_owned(), proto).is_none() {
            pending.extend(file.dependencies());
        }
    }
    let file = needed.into_values().collect();
    Ok(BASE64.encode(FileDescriptorSet { file }.encode_to_vec()))
}

/// Finds `package.Service/Method`. The error lists the alternatives.
fn find_method(types: &DescriptorPool, name: &str) -> Result<MethodDescriptor, String> {
    let mut known = Vec::new();
    for service in types.services() {
        for method in service.methods() {
            let full_name = format!("{}/{}", service.full_name(), method.name());
            if full_name == name {
                return Ok(method);
            }
            known.push(full_name);
        }
    }
    known.sort_by_key(|known| strsim::levenshtein(known, name));
    known.truncate(5);
    Err(format!(
        "unknown gRPC method `{name}`; similar methods: {}",
        known.join(", ")
    ))
}

fn encode(method: &MethodDescriptor, body: &Value) -> Result<Vec<u8>, String> {
    let input = method.input();
    let message = DynamicMessage::deserialize(input.clone(), body).map_err(|error| {
        let fields: Vec<_> = input.fields().map(|field| field.name().to_owned()).collect();
        let fields = fields.join(", ");
        let name = input.full_name();
        format!("the body is not a valid `{name}` (fields: {fields}): {error}")
    });
    Ok(message?.encode_to_vec())
}

impl Connection {
    /// Calls `method` with the message `body` on the channel of `request`, and returns the response as JSON. Without
    /// `descriptors`, the message types come from server reflection.
    pub(crate) async fn call_grpc(
        &self,
        request: &Request,
        method: &str,
        descriptors: Option<&str>,
        headers: HeaderMap,
        body: &Value,
    ) -> Result<Value, RpcError> {
        let known = lock(&self.pool).channels.get(request).cloned();
        let channel = match known {
            Some(channel) => channel,
            None => open_channel(descriptors, self.tls.as_deref())?,
        };
        let mut call = Call {
            connection: self,
            channel,
            headers,
            use_reflection: descriptors.is_none(),
        };
        let result = call.run(method, body).await;
        // After a failure the connection may hang or lead to a proxy, and the node may return with other message types.
        match result {
            Err(RpcError::Failed { .. } | RpcError::Refused { code: UNAVAILABLE, .. }) => {
                lock(&self.pool).channels.remove(request)
            }
            _ => lock(&self.pool).channels.insert(request.clone(), call.channel),
        };
        result
    }
}

/// One HTTP/2 connection for gRPC calls whose messages the caller encodes.
#[derive(Clone, Debug)]
pub struct EncodedGrpc {
    connection: Connection,
    channel: Channel,
}

impl EncodedGrpc {
    /// Creates a client for the node's `port`. It connects on first use.
    pub fn new(node: &Connection, port: &str) -> Result<Self, RpcError> {
        Ok(Self {
            connection: node.to_port(port, None)?,
            channel: open_channel(None, None)?,
        })
    }

    /// Calls a method such as `/package.Service/Method`, and returns the encoded response.
    pub async fn call(&self, method: &str, message: &[u8]) -> Result<Vec<u8>, RpcError> {
        let call = Call {
            connection: &self.connection,
            channel: self.channel.clone(),
            headers: HeaderMap::new(),
            use_reflection: false,
        };
        call.exchange(method, message).await
    }
}

fn open_channel(descriptors: Option<&str>, tls: Option<&TlsPeer>) -> Result<Channel, RpcError> {
    let set = BASE64.decode(descriptors.unwrap_or_default());
    let types = DescriptorPool::decode(set.map_err(RpcError::not_sent)?.as_slice());
    Ok(Channel {
        http: http_client(reqwest::Client::builder().http2_prior_knowledge(), tls)?,
        types: types.map_err(RpcError::not_sent)?,
    })
}

/// One gRPC call, with the reflection requests that it needs.
struct Call<'a> {
    connection: &'a Connection,
    channel: Channel,
    headers: HeaderMap,
    use_reflection: bool,
}

impl Call<'_> {
    async fn run(&mut self, name: &str, body: &Value) -> Result<Value, RpcError> {
        let service = name.split('/').next().unwrap_or_default();
        if self.use_reflection && self.channel.types.get_service_by_name(service).is_none() {
            self.reflect(service).await?;
        }
        let method = find_method(&self.channel.types, name).map_err(RpcError::not_sent)?;
        let message = encode(&method, body).map_err(RpcError::not_sent)?;
        let response = self.exchange(name, &message).await?;
        let options = SerializeOptions::new().use_proto_field_name(true);
        let options = options.skip_default_fields(false);
        for _ in 0..MAX_LOOKUPS {
            // Reflection adds types, so the method is looked up again in each round.
            let method = find_method(&self.channel.types, name).map_err(|error| invalid_response_of(name, error))?;
            let message = DynamicMessage::decode(method.output(), response.as_slice());
            let message = message.map_err(|error| invalid_response_of(name, error))?;
            let error = match message.serialize_with_options(serde_json::value::Serializer, &options) {
                Ok(json) => return Ok(json),
                Err(error) => error.to_string(),
            };
            // The error for an `Any` value of an unknown type quotes the name of the type.
            match error.split('\'').nth(1) {
                Some(symbol) if self.use_reflection => self.reflect(symbol).await?,
                _ => return Err(invalid_response_of(name, error)),
            }
        }
        Err(invalid_response_of(name, "it contains too many unknown types"))
    }

    /// Adds the file that defines `symbol`, and its imports, to the known types.
    async fn reflect(&mut self, symbol: &str) -> Result<(), RpcError> {
        let lookup = Lookup {
            file: None,
            symbol: Some(symbol.to_owned()),
        };
        let mut files = self.look_up(&lookup).await?;
        if files.is_empty() {
            let message = format!("the server has no `{symbol}`");
            return Err(RpcError::refusal(
                RefusalKind::Unsupported,
                UNIMPLEMENTED,
                message,
                String::new(),
            ));
        }
        // The list grows during the loop, because an imported file has imports of its own.
        let mut next = 0;
        while let Some(imports) = files.get(next).map(|file| file.dependency.clone()) {
            for import in imports {
                if files.len() >= MAX_LOOKUPS || files.iter().any(|file| file.name() == import) {
                    continue;
                }
                let lookup = Lookup {
                    file: Some(import.clone()),
                    symbol: None,
                };
                let found = self.look_up(&lookup).await?.into_iter().next();
                // Servers built with gogoproto lack or rename the files that only define options.
                let mut found = found.unwrap_or_default();
                found.name = Some(import);
                files.push(found);
                if files.iter().map(prost::Message::encoded_len).sum::<usize>() > MAX_BODY {
                    return Err(RpcError::too_large(MAX_BODY));
                }
            }
            next += 1;
        }
        for file in &mut files {
            file.extension.clear();
        }
        let added = self.channel.types.add_file_descriptor_protos(files);
        added.map_err(|error| RpcError::not_sent(format!("invalid descriptors for `{symbol}`: {error}")))
    }

    /// Sends one reflection request. Returns no files if the server does not know the name.
    async fn look_up(&self, lookup: &Lookup) -> Result<Vec<FileDescriptorProto>, RpcError> {
        for version in ["v1", "v1alpha"] {
            let method = format!("grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
            let response = match self.exchange(&method, &lookup.encode_to_vec()).await {
                Err(RpcError::Refused {
                    code: UNIMPLEMENTED, ..
                }) => continue,
                response => response.map_err(|error| error.of_preceding("reflection"))?,
            };
            let result = LookupResult::decode(response.as_slice()).map_err(RpcError::invalid_response)?;
            return Ok(result.files.unwrap_or_default().file);
        }
        let message = "the server does not support gRPC reflection; set `proto` or `descriptor_set`";
        Err(RpcError::not_sent(message))
    }

    /// Sends one encoded message to a method, and returns the first message of the response.
    async fn exchange(&self, method: &str, message: &[u8]) -> Result<Vec<u8>, RpcError> {
        let length = u32::try_from(message.len()).map_err(RpcError::not_sent)?;
        let request = (self.channel.http.post(self.connection.url(method)))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .headers(self.headers.clone())
            .body([&[0_u8][..], &length.to_be_bytes()[..], message].concat());
        // tonic's reflection service panics if a request is canceled, which terminates some nodes.
        let (_, headers, Received { source, body }) = match method.starts_with("grpc.reflection.") {
            true => self.connection.fetch_detached(request, MAX_BODY).await?,
            false => self.connection.fetch(request, MAX_BODY).await?,
        };
        let code = header_text(&headers, "grpc-status").and_then(|code| code.parse::<i64>().ok());
        if let Some(code @ 1..) = code {
            let encoded = headers.get("grpc-message").map_or_default(HeaderValue::as_bytes);
            let answer = percent_decode(encoded).decode_utf8_lossy().into_owned();
            let kind = RefusalKind::of_grpc(code, &answer);
            return Err(RpcError::refusal(kind, code, format!("{method}: {answer}"), answer));
        }
        // A message starts with a compression flag and its length.
        let message = match (code, body.split_first_chunk::<5>()) {
            (Some(0), Some((&[0, a, b, c, d], rest))) => rest.get(..u32::from_be_bytes([a, b, c, d]) as usize),
            _ => None,
        };
        let Some(message) = message else {
            let detail = format!("{source}: no gRPC message; received {}", quote(&body));
            return Err(RpcError::invalid_response(detail));
        };
        Ok(message.to_vec())
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn invalid_response_of(method: &str, reason: impl std::fmt::Display) -> RpcError {
    RpcError::invalid_response(format!("invalid response of {method}: {reason}"))
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;
    use axum::http::Uri;
    use prost_reflect::prost_types::field_descriptor_proto::Type;
    use prost_reflect::prost_types::{
        DescriptorProto, FieldDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto,
    };
    use serde_json::json;
    use trialnet_model::definition::query::Operation;
    use trialnet_template::Variables;
    use trialnet_testutil::{HANG_GUARD, serve};

    use super::*;
    use crate::Client;

    /// The height for which the server responds with an error.
    const ABSENT_HEIGHT: u8 = 99;

    /// Returns a file that defines `test.Chain/Echo` and imports a file that the server lacks.
    fn file() -> FileDescriptorProto {
        let field = FieldDescriptorProto {
            name: Some("block_height".into()),
            number: Some(1),
            r#type: Some(Type::Uint64.into()),
            ..FieldDescriptorProto::default()
        };
        let method = MethodDescriptorProto {
            name: Some("Echo".into()),
            input_type: Some(".test.Block".into()),
            output_type: Some(".test.Block".into()),
            ..MethodDescriptorProto::default()
        };
        FileDescriptorProto {
            name: Some("test.proto".into()),
            package: Some("test".into()),
            syntax: Some("proto3".into()),
            dependency: vec!["options.proto".into()],
            message_type: vec![DescriptorProto {
                name: Some("Block".into()),
                field: vec![field],
                ..DescriptorProto::default()
            }],
            service: vec![ServiceDescriptorProto {
                name: Some("Chain".into()),
                method: vec![method],
                options: None,
            }],
            ..FileDescriptorProto::default()
        }
    }

    /// Calls a server that has only v1alpha reflection. It uses HTTP/1, because the test server has no HTTP/2.
    async fn call(method: &str, body: Value) -> Result<Value, RpcError> {
        let address = serve(|uri: Uri, body: Bytes| async move {
            let (status, message) = match uri.path() {
                "/test.Chain/Echo" if body.ends_with(&[ABSENT_HEIGHT]) => ("5", Vec::new()),
                "/test.Chain/Echo" => ("0", body[5..].to_vec()),
                path if path.contains("v1alpha") => {
                    let symbol = Lookup::decode(&body[5..]).unwrap().symbol;
                    let files = symbol.map(|_| FileDescriptorSet { file: vec![file()] });
                    ("0", LookupResult { files }.encode_to_vec())
                }
                _ => ("12", Vec::new()),
            };
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            (
                [("grpc-status", status), ("grpc-message", "100%25 caf%C3%A9")],
                [vec![0], length.to_vec(), message].concat(),
            )
        });
        let connection = Client::default().connect(address.await.into(), HANG_GUARD);
        let operation = Operation::Grpc {
            method: method.into(),
            body,
            descriptors: None,
        };
        let request = Request::new("rpc", operation);
        let channel = Channel {
            http: connection.http().unwrap(),
            types: DescriptorPool::new(),
        };
        lock(&connection.pool).channels.insert(request.clone(), channel);
        connection.send(&request, &Variables::default()).await
    }

    #[tokio::test]
    async fn reflection_provides_the_message_types() {
        for height in [0, 7] {
            let response = call("test.Chain/Echo", json!({ "block_height": height })).await;
            assert_eq!(response, Ok(json!({ "block_height": height.to_string() })));
        }
    }

    #[tokio::test]
    async fn a_reflection_request_is_not_canceled_by_its_timeout() {
        // The server drops a handler whose request is canceled, so only one that is still open passes the barrier.
        let barrier = std::sync::Arc::new(tokio::sync::Barrier::new(2));
        let own = std::sync::Arc::clone(&barrier);
        let address = serve(move || async move {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            own.wait().await;
        });
        let timeout = trialnet_model::Ms(20);
        let connection = Client::default().connect(address.await.into(), timeout);
        let call = Call {
            connection: &connection,
            channel: Channel {
                http: connection.http().unwrap(),
                types: DescriptorPool::new(),
            },
            headers: HeaderMap::new(),
            use_reflection: true,
        };
        assert!(call.look_up(&Lookup::default()).await.is_err());
        tokio::time::timeout(HANG_GUARD.duration(), barrier.wait())
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn the_answer_is_the_decoded_message_without_the_method() {
        let response = call("test.Chain/Echo", json!({ "block_height": ABSENT_HEIGHT })).await;
        assert_eq!(response.unwrap_err().own_answer(), Some("100% café"));
    }

    #[tokio::test]
    async fn errors_list_the_valid_names() {
        let error = call("test.Chain/Ecco", json!({})).await.unwrap_err().to_string();
        assert!(error.ends_with("similar methods: test.Chain/Echo"), "{error}");
        let error = call("test.Chain/Echo", json!({ "height": 1 })).await.unwrap_err();
        assert!(error.to_string().contains("(fields: block_height)"), "{error}");
    }
}
