//! The powers of an output: those of its target, and those of its own queue.

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::gate::Power;
use tidegate_core::output_powers;
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_feature::Gateway;
use tidegate_server::access::Role;
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::queues::spec::OutputQueueSpec;

/// The powers of an output with this target, and with `queue` if it has its own.
pub fn powers(
    app: &Gateway,
    tenant: &Tenant,
    name: &str,
    target: &OutputTarget,
    queue: Option<&OutputQueueSpec>,
) -> Vec<Power> {
    let devices = json!(queue.map(|queue| [&queue.device, &queue.device_id_type]));
    let mut powers = output_powers::of_target(app, tenant, name, target, &devices);
    if queue.is_some_and(OutputQueueSpec::sends_audit_log) {
        powers.push(Power::of_role(format!("the output '{name}', which sends the audit log"), Role::TidegateAuditRead));
    }
    powers
}

/// The powers of an output as it is.
pub fn active_powers(app: &Gateway, output: &Output) -> Vec<Power> {
    let queue = OutputQueueSpec::of(app, output);
    let tenant = &output.topic.tenant;
    let name = &output.consumer;
    let mut active = powers(app, tenant, name, &output.settings().target, queue.as_ref());
    if app.subscription_index.get(tenant, output.id).is_some_and(|subscription| subscription.has_sent_audit_log) {
        let effect = format!("the output '{name}', which has sent the audit log and may still hold entries");
        active.push(Power::of_role(effect, Role::TidegateAuditRead));
    }
    active
}

/// Checks that the item which a target writes to, if it has one, is open to the tenant.
pub(crate) fn check_access(app: &Gateway, tenant: &Tenant, target: &OutputTarget) -> Result<(), ApiError> {
    app.outputs.check_access(tenant, target).map_err(|reason| Problem::new(ProblemKind::Forbidden, reason).into())
}
