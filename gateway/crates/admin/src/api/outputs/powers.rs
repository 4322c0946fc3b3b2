//! What an output can do, besides sending the data that its role may read anyway.

use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::gate::{Power, Right};
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_server::access::Role;
use tidegate_server::http::problem::Problem;

use super::queues::spec::OutputQueueSpec;
use crate::AdminState;

/// An uplink reads the inventory and creates operations.
const UPLINK_ROLES: [Role; 2] = [Role::InventoryRead, Role::DeviceControlAdmin];

/// The powers of an output with this target, and with `queue` if it has its own.
pub(crate) fn powers(
    app: &AdminState,
    tenant: &Tenant,
    name: &str,
    target: &OutputTarget,
    queue: Option<&OutputQueueSpec>,
) -> Vec<Power> {
    let mut powers = Vec::new();
    let mut add =
        |action: &str, right| powers.push(Power { effect: format!("the output '{name}', which {action}"), right });
    if target.is_stream_or_kafka() {
        add("writes records", Right::Role(Role::TidegateStreamData));
    }
    if target.is_uplink() {
        for role in UPLINK_ROLES {
            add("is an uplink", Right::Role(role));
        }
    }
    if let Some(home_assistant) = target.home_assistant() {
        for filter in home_assistant.publish_filters(app.outputs.gateway_ids(), tenant) {
            add("has its own topics", Right::Publish(filter));
        }
    }
    if queue.is_some_and(OutputQueueSpec::sends_audit_log) {
        add("sends the audit log", Right::Role(Role::TidegateAuditRead));
    }
    if target.sets_values() {
        add("sets values", Right::Role(Role::TidegateValueSet));
        let stored: Value = serde_json::from_str(&target.to_stored_json()).expect("invariant: a target is JSON");
        // Without a URI, commands come from users of the gateway's own broker.
        if stored.get("uri").is_some() {
            let devices = queue.map(|queue| [&queue.device, &queue.device_id_type]);
            add("lets another machine set values", Right::Password(json!([stored, devices]).to_string()));
        }
    }
    powers
}

/// The powers of an output as it is.
pub(crate) fn active_powers(app: &AdminState, output: &Output) -> Vec<Power> {
    let queue = OutputQueueSpec::of(app, output);
    powers(app, &output.topic.tenant, &output.consumer, &output.settings().target, queue.as_ref())
}

/// Checks that the stream of a target, if it has one, is open to the tenant.
pub(crate) fn check_stream(app: &AdminState, tenant: &Tenant, target: &OutputTarget) -> Result<(), ApiError> {
    if let Some(stream) = target.stream_name().and_then(|name| app.dsh.streams.get(name)) {
        stream.check_tenant(tenant).map_err(Problem::from)?;
    }
    Ok(())
}
