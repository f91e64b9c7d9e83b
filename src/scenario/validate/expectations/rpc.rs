//! The `rpc` expectation.

use trialnet_model::record::reading::Predicate;

use super::prelude::*;
use crate::raw::QueryKeys;
use crate::validate::chain::query::{RequestScope, validate_query};
use crate::validate::network::services::common_layout;
use crate::validate::network::step_prerequisites::enable_port;
use crate::validate::steps::kube_service::validate_kube_service;
use crate::validate::steps::tx::validate_fails;
use crate::validate::template::check_template;

tables! {
    /// Sends a request to each node, and checks a value in its response.
    ExpectRpc "`rpc`" = "request" {
        /// Expects each node to answer with an error that contains this text, such as "is not available", instead of a
        /// value. A template.
        fails: String,
        /// Sends the request through this Kubernetes Service, from a pod, instead of to each node: "NAME", or
        /// "NAME:PORT" with the name or number of the Service's port. A request without a response fails the test.
        service: String,
        ..query: QueryKeys,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Any,
    same: Applies,
    statistic: Meaningless(
        "a response is not a series of numbers; to compare two, give an earlier step an `id`, and use \
         `steps.ID.value` in a bound",
    ),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[
    (
        "",
        r#"
[[steps]]
expect.rpc.request = "/status#/result/sync_info/catching_up"
expect.rpc.equals = false
"#,
    ),
    (
        "with",
        r#"
[[steps]]
[steps.expect.rpc]
with.net = { request = "/net_info" }
request = "/validators"
transform = "{{ response.result.total | int - net.result.n_peers | int }}"
equals = 1
"#,
    ),
    (
        "tls",
        r#"
[[steps]]
expect.rpc.request = "/status#/result/sync_info/catching_up"
expect.rpc.tls = { server_name = "rpc.testnet.example" }
expect.rpc.equals = false
"#,
    ),
];

inventory::submit!(ExpectationType::new::<ExpectRpc>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectRpc {
    fn prepare(&self, net: &mut CheckedNetwork) {
        enable_port(net, self.query.request.transport.port.as_ref());
    }

    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let ctx = step.ctx;
        let mut selectors = step.nodes.iter().flat_map(|selectors| selectors.iter());
        let is_on_nodes = selectors.all(|name| ctx.plan.service(name).is_none()) && !ctx.plan.network.nodes.is_empty();
        let service = match &self.service {
            Some(service) => {
                let conflicts = [
                    step.nodes.key_span(),
                    step.present.among(&["same"]).first().map(|(_, at)| *at),
                ];
                Some(validate_kube_service(ctx.net, service, &conflicts, step.out)?)
            }
            None => None,
        };
        let mut variables = ctx.step_variables(None)?;
        if is_on_nodes && service.is_none() {
            variables = variables.with_node(&ctx.plan.network.nodes[0].name);
        }
        let layout = common_layout(ctx.net, step.nodes.as_ref())?;
        let mut scope = RequestScope::new(&variables, &layout);
        if is_on_nodes {
            scope = scope.with_query_defaults(ctx.net);
        }
        let query = validate_query(ctx.net, &self.query, &step.span, scope, step.out);
        let test = self.validate_test(step)?;
        if let (Some(service), Some(query)) = (&self.service, &query)
            && query.request.sequence().any(|request| request.is_command())
        {
            let message = "a command cannot go through a Service";
            let help = "use `nodes`, or send a request";
            return step
                .out
                .reject(code::NO_EFFECT, &service.key, message, "needs a request", help);
        }
        let condition = query.map(|query| match service {
            Some(service) => Condition::ServiceResponse(service, query.into(), test.clone().into()),
            None => Condition::Response(query.into(), test.clone().into()),
        });
        let expect = step.on_nodes(condition, None)?;
        step.check_test(expect, &test)
    }
}

impl ExpectRpc {
    fn validate_test(&self, step: &mut ExpectStep<'_, '_>) -> Option<Predicate> {
        let mut test = step.test()?;
        let Some(fails) = &self.fails else { return Some(test) };
        if test != Predicate::default() {
            let message = "`fails` cannot be combined with a test of the value";
            return step.out.reject(
                code::BOUNDS,
                &fails.key,
                message,
                "an error has no value",
                "remove one of them",
            );
        }
        check_template(&fails.at, step.ctx.step_variables(None)?.render(fails), step.out)?;
        test.fails = Some(validate_fails(fails, step.out)?);
        Some(test)
    }
}
