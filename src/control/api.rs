//! The requests and responses of the control API. Their doc comments become its JSON schema.
//!
//! In a scenario with several networks, the name of a node, account or fault is `NETWORK/NAME`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trialnet_model::BackendKind;
use trialnet_model::error::{InfraCode, InfraError, with_causes};
use trialnet_model::record::TimedRecord;
use trialnet_model::verdict::{Finding, Report, Verdict};
use trialnet_report::exit;

/// The addresses at which the host reaches each node and service, by port name.
pub type Endpoints = BTreeMap<String, BTreeMap<String, SocketAddr>>;

/// Stands in the schema for a value whose format is that of a file in the run directory.
type Object = serde_json::Map<String, Value>;

/// The identity of a run, which never changes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunInfo {
    /// The run's ID.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
    /// `local` or `kubernetes`.
    #[schemars(with = "String")]
    pub backend: BackendKind,
    /// The ID of the process that runs the network.
    pub pid: u32,
    /// Whether that process runs in the background, as after `up` or `run --hold`.
    pub detached: bool,
    /// The absolute path of the run directory.
    pub run_dir: PathBuf,
    /// The path of the control socket.
    pub control: PathBuf,
    /// The directory in which each network's data outlasts the run; empty without `trialnet up --state`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub state_dirs: Vec<PathBuf>,
}

/// How far a run has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The network is not ready yet. A step waits until it is.
    Starting,
    /// The run accepts steps.
    Running,
    /// The run checks the recovery of the nodes, audits them and removes them.
    Finishing,
    /// The run has failed, and its verdict is final. The network stays up for inspection.
    Held,
}

/// The current state of a run and its nodes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The identity of the run.
    #[serde(flatten)]
    pub info: RunInfo,
    /// The directory in which the run was started; null if it no longer exists.
    pub directory: Option<PathBuf>,
    /// How far the run has got.
    pub state: Stage,
    /// The chain ID of the first network; null until its nodes have started.
    pub chain_id: Option<String>,
    /// The nodes and then the services of each network, in the order of the scenario.
    pub nodes: Vec<NodeStatus>,
    /// The active faults of each network, in injection order.
    pub faults: Vec<FaultStatus>,
    /// The findings so far, as in `verdict.json`.
    #[schemars(with = "Vec<Object>")]
    pub findings: Vec<Finding>,
    /// The accounts that the scenario declares.
    pub accounts: Vec<Account>,
    /// The environment variables that a `run` step on the host gets.
    pub env: BTreeMap<String, String>,
}

/// The state of a node's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// No step has started the node yet.
    NotStarted,
    /// All processes run.
    Running,
    /// A process is paused.
    Paused,
    /// A process has exited.
    Down,
    /// The state could not be read.
    Unknown,
}

/// The current state of a node or service. A value that could not be read is null.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// The name of the node or service.
    pub name: String,
    /// The state of its processes.
    pub state: NodeState,
    /// The ID of its first process.
    pub pid: Option<u32>,
    /// The UID of its pod.
    pub pod: Option<String>,
    /// The block height that it reports.
    pub height: Option<u64>,
    /// The number of peers that it reports.
    pub peers: Option<u64>,
    /// The software version that it reports.
    pub version: Option<String>,
    /// The URL of its port `rpc` on this host.
    pub rpc: Option<String>,
    /// The address of each of its ports on this host.
    pub endpoints: BTreeMap<String, SocketAddr>,
    /// The log file of each of its components.
    pub logs: BTreeMap<String, PathBuf>,
    /// Why its state or its height could not be read.
    pub reason: Option<String>,
}

/// An active fault.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FaultStatus {
    /// The ID with which the fault can be healed.
    pub id: String,
    /// The fault's effect, as text.
    pub description: String,
    /// The nodes that the fault still affects.
    pub targets: Vec<String>,
    /// The time since the injection, in milliseconds.
    pub age_ms: u64,
    /// The time until the run reverts the fault, in milliseconds; null if it does not expire.
    pub ends_in_ms: Option<u64>,
}

/// A funded account that the scenario declares.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    /// The account's name in the scenario.
    pub name: String,
    /// The address, in the chain's format.
    pub address: String,
    /// The balance in the genesis, as written in the scenario.
    pub balance: String,
    /// The words from which a wallet derives the key. This and the keys are empty for an account that is only an
    /// address.
    #[serde(default)]
    pub mnemonic: String,
    /// The secp256k1 private key: 32 bytes in hex. Empty if the mnemonic is a parameter with `secret = true`.
    #[serde(default)]
    pub private_key: String,
    /// The compressed public key: 33 bytes in hex.
    pub public_key: String,
}

/// One element of a scenario's `steps`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "`step` must be a string of TOML or an object")]
pub enum StepSource {
    /// The step's TOML, without `[[steps]]`.
    Toml(String),
    /// The same keys and values as an object.
    Json(Object),
}

/// A request to run a step.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepRequest {
    /// The step.
    pub step: StepSource,
    /// The step's ID, unless it sets one. Default for a fault: its keyword and a number, such as `kill-1`.
    pub id: Option<String>,
}

/// Values that the run masks from now on, by the name that it shows in their place.
pub type Credentials = BTreeMap<String, String>;

/// The state of a step when the run responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// The action is verified, or the expectation is met.
    Passed,
    /// The step continues in the background, or is a `never` expectation. The verdict includes its result.
    Running,
    /// The action has failed, or the expectation is not met.
    Failed,
    /// Evidence for the expectation is missing.
    Inconclusive,
    /// The run has ended before the step.
    Aborted,
}

/// The result of a step.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StepResult {
    /// The ID by which later steps refer to this one.
    pub id: Option<String>,
    /// The step's state.
    pub state: StepState,
    /// The exit code of `trialnet inject`: 0 if the step has passed or is running.
    pub exit_code: u8,
    /// The last observation, or the reason for the failure.
    pub observed: String,
    /// The result of a transaction, a proposal or a kept query, as templates read it. A transaction has one when it is
    /// committed, so `expect.tx` returns it. Null for any other step.
    #[serde(default)]
    #[schemars(with = "Option<Object>")]
    pub result: Option<Value>,
    /// The findings of the run since the step was sent, as in `verdict.json`.
    #[schemars(with = "Vec<Object>")]
    pub findings: Vec<Finding>,
    /// The warnings from the step's validation.
    pub warnings: Vec<String>,
    /// The sequence number of the last event before this response.
    pub last_event: u64,
}

/// A request to revert faults.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HealRequest {
    /// The IDs of the faults. Default: all active faults, newest first.
    pub faults: Option<Vec<String>>,
}

/// The faults whose revert is verified.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HealResult {
    /// The IDs of the faults.
    pub healed: Vec<String>,
    /// The sequence number of the last event before this response.
    pub last_event: u64,
}

/// A request to run a command in a node. It is not a step, so it is neither judged nor replayed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecRequest {
    /// The node or service, as `NODE` or `NODE.COMPONENT`.
    pub node: String,
    /// The program and its arguments. The file name of the component's binary stands for that binary.
    pub command: Vec<String>,
    /// The time after which the command is killed, in milliseconds. Default: one minute.
    pub timeout_ms: Option<u64>,
}

/// The result of a command.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExecResult {
    /// The exit code; null after a signal or the timeout.
    pub exit_code: Option<i32>,
    /// How the command has ended, as text.
    pub description: String,
    /// The standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// The standard error, with invalid UTF-8 replaced.
    pub stderr: String,
}

/// One line of the event stream: a record or a finding.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunEvent {
    /// The event's number. A gap means that the client has read too slowly; `records.jsonl` has all records.
    pub sequence: u64,
    /// The name of the event's network, if the scenario has several.
    pub network: Option<String>,
    /// The lines that `trialnet run` prints for the event, if any.
    pub message: Option<String>,
    /// The record, as in `records.jsonl`.
    #[schemars(with = "Option<Object>")]
    pub record: Option<TimedRecord>,
    /// The finding, as in `verdict.json`.
    #[schemars(with = "Option<Object>")]
    pub finding: Option<Finding>,
}

/// A request to end a run and remove its network.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FinishRequest {
    /// Whether to skip the running steps and the final checks, so that the run cannot pass. A run that still has
    /// steps of its scenario is always interrupted.
    pub interrupt: bool,
}

/// The result of a run whose network has been removed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FinishResult {
    /// The verdict.
    #[schemars(schema_with = "verdict_schema")]
    pub verdict: Verdict,
    /// The exit code that `trialnet run` has for the verdict.
    pub exit_code: u8,
    /// The summary that `trialnet run` prints, as plain text with absolute paths.
    pub summary: String,
    /// The content of `verdict.json`.
    #[schemars(with = "Object")]
    pub report: Report,
    /// The directory with the reports, the logs and `replay.toml`.
    pub run_dir: PathBuf,
    /// Descriptions of the resources that could not be removed.
    pub leftovers: Vec<String>,
}

/// The body of a response whose HTTP status is not 200.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize, JsonSchema)]
#[error("{message}")]
pub struct ControlError {
    /// The code that `trialnet explain` describes. That of an invalid step starts with `scenario/`.
    pub code: String,
    /// The error with its causes. For an invalid step, all problems with their source lines.
    pub message: String,
    /// The exit code of a command that gets this error: 2 for a wrong request, 100 if the chain has failed, else 96.
    pub exit_code: u8,
}

impl ControlError {
    /// Returns whether validation has rejected a step.
    #[must_use]
    pub fn is_invalid_step(&self) -> bool {
        !self.code.starts_with("infra/")
    }

    /// Creates an error without help.
    pub fn new(code: InfraCode, message: impl Into<String>) -> Self {
        let exit_code = match code {
            InfraCode::InvalidRequest | InfraCode::RunNotFound | InfraCode::RunAmbiguous => exit::USAGE,
            _ => exit::INFRASTRUCTURE,
        };
        Self {
            code: code.to_string(),
            message: message.into(),
            exit_code,
        }
    }
}

impl From<InfraError> for ControlError {
    fn from(error: InfraError) -> Self {
        Self::new(error.code(), with_causes(&error))
    }
}

fn verdict_schema(_: &mut SchemaGenerator) -> Schema {
    let names: Vec<_> = Verdict::VARIANTS.iter().map(|(verdict, _)| verdict.as_str()).collect();
    json_schema!({ "enum": names })
}

/// Returns the JSON schema of the API. Its `properties` are the routes, each with a `response` and, for `POST`, a
/// `request`.
#[must_use]
pub fn schema() -> Value {
    fn get<Response: JsonSchema>(types: &mut SchemaGenerator) -> Value {
        json!({ "properties": { "response": types.subschema_for::<Response>() } })
    }
    fn post<Request: JsonSchema, Response: JsonSchema>(types: &mut SchemaGenerator) -> Value {
        let mut route = get::<Response>(types);
        route["properties"]["request"] = types.subschema_for::<Request>().into();
        route
    }
    let types = &mut SchemaGenerator::default();
    let routes = json!({
        "GET /v1/run": get::<RunInfo>(types),
        "GET /v1/status": get::<Status>(types),
        "GET /v1/endpoints": get::<Endpoints>(types),
        "GET /v1/accounts": get::<Vec<Account>>(types),
        "GET /v1/env": get::<BTreeMap<String, String>>(types),
        "GET /v1/events": get::<RunEvent>(types),
        "POST /v1/secrets": post::<Credentials, Object>(types),
        "POST /v1/steps": post::<StepRequest, StepResult>(types),
        "POST /v1/heal": post::<HealRequest, HealResult>(types),
        "POST /v1/exec": post::<ExecRequest, ExecResult>(types),
        "POST /v1/finish": post::<FinishRequest, FinishResult>(types),
        "error": get::<ControlError>(types),
    });
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Trialnet control API",
        "properties": routes,
        "additionalProperties": false,
        "$defs": types.take_definitions(true),
    })
}
