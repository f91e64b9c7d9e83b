//! Validates the `operations` of a chain definition.

use std::collections::BTreeMap;

use trialnet_chain::NodeLayout;
use trialnet_model::Capability;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::inputs::{Operation, OperationKind};
use trialnet_model::random::SeededRng;
use trialnet_template::Variables;

use super::query::{RequestScope, validate_pointer, validate_query};
use crate::raw::{self, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Returns the valid operations. `variables` and `layout` are those of a node.
pub(super) fn validate_operations(
    net: &CheckedNetwork,
    keys: &raw::Definition,
    variables: &Variables,
    layout: &NodeLayout,
    out: &mut Reporter<'_>,
) -> BTreeMap<String, Operation> {
    let variables = variables.clone().for_operation(SeededRng::new(0, ""), "program", 100);
    let scope = RequestScope::new(&variables, layout).with_query_defaults(net);
    let mut operations = BTreeMap::new();
    for (name, table) in keys.operations.iter().flat_map(|tables| &tables.value.0) {
        out.check_name("operation name", name, 40);
        // The definition must also serve pods in which trialnet cannot run commands.
        let can_run_commands = net
            .plan
            .target_names()
            .all(|node| net.plan.node_has(node, Capability::Supervisor));
        if table.query.request.command.is_some() && !can_run_commands {
            continue;
        }
        let query = validate_query(net, &table.query, &table.at, scope, out);
        let Some((query, kind)) = query.zip(table.kind.value()) else {
            continue;
        };
        if let Some(span) = table.query.pointer.key_span().or(table.query.transform.key_span()) {
            let message = "trialnet reads only whether an operation has succeeded";
            out.report(
                code::NO_EFFECT,
                span,
                message,
                "no effect",
                "remove this key, or use `code`",
            );
        }
        if kind == OperationKind::Offline && (table.query.request.command.is_none() || table.query.with.is_some()) {
            let message = "a node that is down answers no request";
            out.report(code::QUERY, &table.at, message, "is `offline`", "use one `command`");
        }
        let request = query.request;
        let code = validate_pointer(table.code.as_ref(), out);
        operations.insert(name.value.clone(), Operation { kind, request, code });
    }
    operations
}
