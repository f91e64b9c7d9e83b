//! The message and query types of a chain, from its node's reflection services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks as tasks;

use crate::cosmos::proto;
use crate::cosmos::proto::FieldOptions;
use crate::cosmos::query::{is_unknown_method, query};

/// The interface that the messages of transactions implement.
const MSG: &str = "cosmos.base.v1beta1.Msg";

/// The types of one version of a chain.
#[derive(Debug)]
pub(super) struct Schema {
    /// The encoded descriptors, by which a restarted node is recognized.
    files: Vec<Vec<u8>>,
    pool: DescriptorPool,
    /// The fields that name a message's signer, by the message's full name.
    signers: BTreeMap<String, Vec<String>>,
    /// The options of each field, by its full name.
    options: BTreeMap<String, FieldOptions>,
    /// The registered types of each interface, by the interface's [short name](short_name).
    implementations: BTreeMap<String, Vec<MessageDescriptor>>,
    /// The message types that an ordinary account can sign.
    pub(super) messages: Vec<MessageDescriptor>,
    /// The methods of the modules' `Query` services.
    pub(super) queries: Vec<MethodDescriptor>,
}

/// Returns the last part of a dotted name in lower case and without underscores, so that the field `client_state`
/// finds the interface `ibc.core.client.v1.ClientState`.
fn short_name(name: &str) -> String {
    name.rsplit('.')
        .next()
        .unwrap_or_default()
        .replace('_', "")
        .to_lowercase()
}

/// Returns the package of a type without its version, such as `cosmos.gov`.
pub(super) fn module_of(descriptor: &MessageDescriptor) -> String {
    let parts = descriptor
        .package_name()
        .split('.')
        .take_while(|part| !is_version(part));
    parts.collect::<Vec<_>>().join(".")
}

/// Returns whether a part of a package name is a version, such as `v1beta1`.
fn is_version(part: &str) -> bool {
    part.strip_prefix('v')
        .is_some_and(|rest| rest.starts_with(char::is_numeric))
}

impl Schema {
    /// Reads the types of the node behind `rpc`. Returns `known` if they are the same, and `None` if the node does
    /// not respond.
    pub(super) async fn try_read(rpc: &Rpc, known: Option<&Arc<Self>>) -> Result<Option<Arc<Self>>, RpcError> {
        match Self::read(rpc, known).await {
            Err(error) if is_unknown_method(&error) => Err(explain_missing_service(error)),
            result => Ok(result.ok()),
        }
    }

    /// Reads the types of the node behind `rpc` without the implementations of interfaces, and so without `messages`.
    pub(super) async fn read_types(rpc: &Rpc) -> Result<Self, RpcError> {
        let files = read_files(rpc).await.map_err(explain_missing_service)?;
        let schema = tasks::spawn_blocking(move || Self::new(files, &BTreeMap::new())).await;
        schema.map_err(RpcError::invalid_response)
    }

    async fn read(rpc: &Rpc, known: Option<&Arc<Self>>) -> Result<Arc<Self>, RpcError> {
        let mut files = read_files(rpc).await?;
        files.sort_unstable();
        if let Some(known) = known
            && known.files == files
        {
            return Ok(Arc::clone(known));
        }
        let service = "/cosmos.base.reflection.v1beta1.ReflectionService";
        let proto::Names { names } = query(rpc, &format!("{service}/ListAllInterfaces"), &()).await?;
        let mut interfaces = BTreeMap::new();
        for interface in names {
            let names = vec![interface.clone()];
            let method = format!("{service}/ListImplementations");
            let proto::Names { names } = query(rpc, &method, &proto::Names { names }).await?;
            interfaces.insert(interface, names);
        }
        let schema = tasks::spawn_blocking(move || Self::new(files, &interfaces)).await;
        schema.map(Arc::new).map_err(RpcError::invalid_response)
    }

    /// Builds the schema from encoded `FileDescriptorProto`s, and the type URLs that implement each interface.
    pub(super) fn new(files: Vec<Vec<u8>>, interfaces: &BTreeMap<String, Vec<String>>) -> Self {
        let pool = build_pool(&files);
        let mut signers = BTreeMap::new();
        let mut options = BTreeMap::new();
        for file in &files {
            let Ok(file) = proto::AnnotatedFile::decode(&file[..]) else {
                continue;
            };
            for message in file.messages {
                let name = format!("{}.{}", file.package, message.name);
                let fields = message.fields.into_iter();
                options.extend(fields.map(|field| (format!("{name}.{}", field.name), field.options)));
                signers.insert(name, message.options.signers);
            }
        }
        let mut messages = interfaces.get(MSG).map_or_default(|urls| resolve_types(&pool, urls));
        messages.retain(|message| {
            let fields: &[String] = signers.get(message.full_name()).map_or(&[], Vec::as_slice);
            !fields.is_empty() && fields != ["authority"]
        });
        let implementations = interfaces
            .iter()
            .map(|(name, urls)| (short_name(name), resolve_types(&pool, urls)));
        let services = pool.services().filter(|service| service.name() == "Query");
        Self {
            implementations: implementations.collect(),
            queries: services
                .flat_map(|service| service.methods().collect::<Vec<_>>())
                .collect(),
            files,
            signers,
            options,
            messages,
            pool,
        }
    }

    /// Returns the type that the JSON form of an `Any` names.
    pub(super) fn type_of(&self, any: &Value) -> Option<MessageDescriptor> {
        self.pool
            .get_message_by_name(any["@type"].as_str()?.trim_start_matches('/'))
    }

    pub(super) fn message_named(&self, full_name: &str) -> Option<MessageDescriptor> {
        self.pool.get_message_by_name(full_name)
    }

    /// Returns the fields that name the signer of `message`.
    pub(super) fn signer_fields(&self, message: &MessageDescriptor) -> Vec<FieldDescriptor> {
        let names = self.signers.get(message.full_name()).into_iter().flatten();
        names.filter_map(|name| message.get_field_by_name(name)).collect()
    }

    pub(super) fn options_of(&self, field: &FieldDescriptor) -> FieldOptions {
        self.options.get(field.full_name()).cloned().unwrap_or_default()
    }

    /// Returns the types that an `Any` field may hold; `None` for the messages of a transaction, which is also the
    /// guess for a field without a known interface.
    pub(super) fn implementations_of(&self, field: &FieldDescriptor) -> Option<&[MessageDescriptor]> {
        let names = [
            short_name(&self.options_of(field).accepts_interface),
            short_name(field.name()),
        ];
        let mut known = names.iter().filter(|name| **name != short_name(MSG));
        known.find_map(|name| self.implementations.get(name)).map(Vec::as_slice)
    }

    /// Encodes the JSON form of an `Any`.
    pub(super) fn encode_any(&self, any: &Value) -> Result<proto::Any, String> {
        let descriptor = self
            .type_of(any)
            .ok_or_else(|| format!("unknown message type {}", any["@type"]))?;
        let type_url = format!("/{}", descriptor.full_name());
        let mut fields = any.clone();
        if let Some(fields) = fields.as_object_mut() {
            fields.remove("@type");
        }
        let value = encode(descriptor, &fields)?;
        Ok(proto::Any { type_url, value })
    }

    /// Decodes an `Any` to the JSON form of its content; `null` if that fails.
    pub(super) fn decode_any(&self, any: &proto::Any) -> Value {
        let descriptor = self.pool.get_message_by_name(any.type_url.trim_start_matches('/'));
        descriptor.map_or(Value::Null, |descriptor| decode(descriptor, &any.value))
    }
}

/// Returns the encoded `FileDescriptorProto`s of the node behind `rpc`.
pub(super) async fn read_files(rpc: &Rpc) -> Result<Vec<Vec<u8>>, RpcError> {
    let method = "/cosmos.reflection.v1.ReflectionService/FileDescriptors";
    let proto::FileDescriptorsResponse { files } = query(rpc, method, &()).await?;
    Ok(files)
}

fn explain_missing_service(error: RpcError) -> RpcError {
    if !is_unknown_method(&error) {
        return error;
    }
    RpcError::invalid_response("the node lacks the service `cosmos.reflection.v1`, which exists since Cosmos SDK 0.47")
}

/// Returns the types of `pool` that these type URLs name, each once and in the order of their names.
fn resolve_types(pool: &DescriptorPool, urls: &[String]) -> Vec<MessageDescriptor> {
    let names: BTreeSet<&str> = urls.iter().map(|url| url.trim_start_matches('/')).collect();
    names
        .into_iter()
        .filter_map(|name| pool.get_message_by_name(name))
        .collect()
}

/// Encodes the JSON form of a message.
pub(super) fn encode(descriptor: MessageDescriptor, message: &Value) -> Result<Vec<u8>, String> {
    let message = DynamicMessage::deserialize(descriptor, message);
    Ok(message.map_err(|error| error.to_string())?.encode_to_vec())
}

/// Decodes a message to JSON with the field names of its definition; `null` if that fails.
pub(super) fn decode(descriptor: MessageDescriptor, bytes: &[u8]) -> Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let Ok(message) = DynamicMessage::decode(descriptor, bytes) else {
        return Value::Null;
    };
    message
        .serialize_with_options(serde_json::value::Serializer, &options)
        .unwrap_or_default()
}

/// Returns a pool with each of the encoded `files` that is valid. Those of a real chain import files that it lacks, and
/// define some options twice.
fn build_pool(files: &[Vec<u8>]) -> DescriptorPool {
    let mut pool = DescriptorPool::global();
    let decoded = files
        .iter()
        .filter_map(|file| FileDescriptorProto::decode(&file[..]).ok());
    let mut waiting: BTreeMap<String, _> = decoded.map(|file| (file.name().to_owned(), file)).collect();
    loop {
        // A file can be added only after the files that it imports.
        let mut ready = Vec::new();
        for (name, file) in &waiting {
            if !file.dependency.iter().any(|import| waiting.contains_key(import)) {
                ready.push(name.clone());
            }
        }
        if ready.is_empty() {
            return pool;
        }
        for name in ready {
            let Some(mut file) = waiting.remove(&name) else {
                continue;
            };
            file.dependency.retain(|name| pool.get_file_by_name(name).is_some());
            file.public_dependency.clear();
            file.extension.clear();
            // The messages of an invalid file are left out.
            drop(pool.add_file_descriptor_proto(file));
        }
    }
}

/// Returns the path by which a method is called, such as `/cosmos.bank.v1beta1.Query/Balance`.
pub(super) fn path_of(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}
