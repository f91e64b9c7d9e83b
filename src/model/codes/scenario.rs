//! The codes of problems in a scenario.

/// Defines a constant for each code, and the table of all codes.
macro_rules! codes {
    ($($name:ident = $code:literal, $title:literal;)*) => {
        $(#[doc = $title] pub const $name: &str = $code;)*

        /// The codes of scenario problems: code and title.
        pub const CODES: &[crate::codes::Code] = &[$(($code, $title)),*];
    };
}

codes! {
    UNREADABLE = "scenario/unreadable", "the file cannot be read";
    SYNTAX = "scenario/syntax", "the file is not valid TOML";
    FORMAT = "scenario/format", "unsupported version of the scenario language";
    UNKNOWN_KEY = "scenario/unknown-key", "a table has an unknown key";
    MISSING_KEY = "scenario/missing-key", "a table is missing a required key";
    WRONG_TYPE = "scenario/wrong-type", "a value has the wrong type";
    UNKNOWN_VALUE = "scenario/unknown-value", "a value is not one of the allowed keywords";
    BAD_DURATION = "scenario/bad-duration", "a duration is invalid or has no unit";
    OUT_OF_RANGE = "scenario/out-of-range", "a number or duration is out of range";
    BAD_NAME = "scenario/bad-name", "a name is invalid";
    NO_NODES = "scenario/no-nodes", "the network has no node to start";
    POWER = "scenario/power", "invalid voting power";
    UNKNOWN_VERSION = "scenario/unknown-version", "a version is not defined by the chain adapter or the file";
    DOWNLOAD = "scenario/download", "a download is incomplete or invalid";
    CONFIG = "scenario/config", "a configuration key or value is invalid for the chain";
    GENESIS = "scenario/genesis", "a genesis file, a genesis field or an account's balance is invalid";
    MATRIX = "scenario/matrix", "a matrix produces no runs, or duplicate runs";
    PARAMETER = "scenario/parameter", "a parameter has no valid value, or is used incorrectly";
    DATA = "scenario/data", "the network cannot start from this data";
    EXTENDS = "scenario/extends", "a scenario or a service cannot extend its base";
    NETWORKS = "scenario/networks", "a step or a service does not fit the scenario's networks";
    ONE_ACTION = "scenario/one-action", "a step has no action, or more than one";
    VACUOUS_EXPECTATION = "scenario/vacuous-expectation", "an expectation can never fail";
    NO_EFFECT = "scenario/no-effect", "a key has no effect in this context";
    NO_SHELL = "scenario/no-shell", "a command has a variable or a pipe, but no shell runs it";
    BACKGROUND = "scenario/background", "a step cannot run in the background, or a join has no background step";
    DUPLICATE_ID = "scenario/duplicate-id", "two steps have the same id";
    UNKNOWN_ID = "scenario/unknown-id", "a reference to a step that does not exist";
    LATE_REFERENCE = "scenario/late-reference", "a reference to a later step";
    WRONG_KIND = "scenario/wrong-kind", "a reference to a step of the wrong kind";
    UNKNOWN_NODE = "scenario/unknown-node", "unknown node, group or role";
    EMPTY_SELECTION = "scenario/empty-selection", "a selection is empty";
    NOT_STARTED = "scenario/not-started", "a step refers to a node that has not been started yet";
    NEVER_STARTED = "scenario/never-started", "no step starts the nodes of a manually started group";
    NOT_PREPARED = "scenario/not-prepared", "a running network was not prepared for a step";
    ALREADY_STARTED = "scenario/already-started", "a step starts a node that is already running";
    ALREADY_DOWN = "scenario/already-down", "a fault or expectation targets a node that is down";
    PARTITION = "scenario/partition", "the sides do not form a valid partition";
    TOPOLOGY = "scenario/topology", "the groups' peers do not form one network";
    PICK = "scenario/pick", "a pick is invalid or cannot be satisfied";
    UNSUPPORTED = "scenario/unsupported", "the nodes or the chain do not support a feature";
    KILL = "scenario/kill", "a kill has incompatible options";
    KUBE_NODES = "scenario/kube-nodes", "a cluster node fault is invalid";
    REGIONS = "scenario/regions", "the regions or their latency table are invalid";
    REPEAT = "scenario/repeat", "a fault cannot be repeated as specified";
    ON_RESTART = "scenario/on-restart", "a fault cannot be reapplied to a replacement container";
    STRESS = "scenario/stress", "a stress fault is empty or could cause an OOM kill";
    DISK_FILL = "scenario/disk-fill", "the volume to fill has no size limit, or its owner is unknown";
    DISK_READ_ONLY = "scenario/disk-read-only", "`disk_read_only` cannot target the leader";
    CORRUPT_FILES = "scenario/corrupt-files", "file corruption targets a node that may be running, or no file";
    API_OUTAGE = "scenario/api-outage", "an API server outage overlaps with something that needs the API server";
    SNAPSHOT = "scenario/snapshot", "a snapshot would be inconsistent or would not persist";
    UPGRADE = "scenario/upgrade", "an upgrade cannot be performed or verified as specified";
    VALIDATORS = "scenario/validators", "a validator set change has no effect or would break the chain";
    KEYS_LOST = "scenario/keys-lost", "keys generated in place need a persistent volume";
    TWIN = "scenario/twin", "a twin cannot be started or selected here";
    WIPE = "scenario/wipe", "data loss is undeclared, or `wipe` is invalid here";
    KUBERNETES = "scenario/kubernetes", "a setting is invalid for Kubernetes";
    OBJECT_PATCH = "scenario/object-patch", "a patch for trialnet's Kubernetes objects is invalid";
    APP = "scenario/app", "the application definition is invalid";
    QUERY = "scenario/query", "a query or a request to a node is invalid";
    DEFINITION = "scenario/definition", "a chain definition is incomplete or invalid";
    SERVICE = "scenario/service", "a service is invalid, or a step cannot target it";
    TEMPLATE = "scenario/template", "a template is invalid or uses an unknown name";
    DEPLOY = "scenario/deploy", "invalid `deploy`, `apply` or `patch`";
    MISBEHAVE = "scenario/misbehave", "unknown or invalid misbehavior";
    WINDOW = "scenario/window", "a time window is missing or contradictory";
    BOUNDS = "scenario/bounds", "an expectation can never pass, or states no condition";
    TX = "scenario/tx", "a transaction would be rejected or would break the chain";
    CHAOS = "scenario/chaos", "a chaos schedule cannot be generated or executed";
    RUN_TIMEOUT = "scenario/run-timeout", "the steps take longer than the run timeout";
    QUORUM_CHAOS = "quorum/chaos", "a chaos schedule may halt the chain";
    QUORUM_PICK = "quorum/pick", "the available voting power cannot satisfy a pick";
    NO_ELIGIBLE_NODES = "quorum/no-eligible-nodes", "an expectation may have no eligible nodes";
    CONTRADICTION = "quorum/contradiction", "an expectation contradicts the quorum analysis";
    UNDECLARED_HALT = "quorum/undeclared-halt", "a fault halts the chain, but no step expects the halt";
    UNDETERMINED = "quorum/undetermined", "the quorum analysis cannot determine whether the chain makes progress";
    MAX_UNAVAILABLE = "quorum/max-unavailable", "an upgrade may take down more nodes at once than the quorum tolerates";
    FAULT_TOO_SHORT = "scenario/fault-too-short", "a fault will end before the expectation under it is met";
    RECOVERY_IMPOSSIBLE = "quorum/recovery-impossible", "recovery is expected from a fault that is still active";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_scenario_or_quorum_prefix() {
        for (code, _) in CODES {
            assert!(code.starts_with("scenario/") || code.starts_with("quorum/"), "{code}");
        }
    }
}
