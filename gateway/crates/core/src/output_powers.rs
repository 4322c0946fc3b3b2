//! What an output's target can do, besides receiving the data that the role for outputs may read anyway.

use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_engine::output::kinds::TargetRight;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_engine::tables::may_read_table;
use tidegate_server::access::{DEFAULT_TENANT, Principal, Role};

use crate::App;
use crate::error::ApiError;
use crate::gate::{self, Power, Right};

/// An uplink reads the inventory and creates operations.
const UPLINK_ROLES: [Role; 2] = [Role::InventoryRead, Role::DeviceControlAdmin];

/// The powers of the output `name`. `devices` identifies the devices that it is limited to.
pub fn of_target(app: &App, tenant: &Tenant, name: &str, target: &OutputTarget, devices: &Value) -> Vec<Power> {
    let mut powers = Vec::new();
    let mut add =
        |action: &str, right| powers.push(Power { effect: format!("the output '{name}', which {action}"), right });
    for (action, right) in app.outputs.required_rights(tenant, target) {
        let right = match right {
            TargetRight::Role(name) => {
                Right::Role(name.parse().expect("invariant: a kind of output names a known role"))
            }
            TargetRight::Publish(filter) => Right::Publish(filter),
        };
        add(action, right);
    }
    if target.is_uplink() {
        for role in UPLINK_ROLES {
            add("is an uplink", Right::Role(role));
        }
    }
    if let Some(link) = target.site_link() {
        if link.sends_status_details {
            add("sends the details of the status", Right::Role(Role::TidegateOperator));
        }
        if tenant.as_str() == DEFAULT_TENANT && app.config.rollouts.accept_from.as_deref() == Some(name) {
            add("brings revisions", Right::Role(Role::TidegateOperator));
            add("lets another machine change the set-up", Right::Password(target.to_stored_json()));
        }
    }
    if target.sets_values() {
        add("sets values", Right::Role(Role::TidegateValueSet));
        let stored: Value = serde_json::from_str(&target.to_stored_json()).expect("invariant: a target is JSON");
        // Without a URI, commands come from users of the gateway's own broker.
        if stored.get("uri").is_some() {
            add("lets another machine set values", Right::Password(json!([stored, devices]).to_string()));
        }
    }
    powers
}

/// Checks that the user may influence the outputs that read a topic: all of them, as by deleting a subscription, or only
/// the one called `consumer`.
pub fn check_readers(
    app: &App,
    user: &Principal,
    topic: &str,
    non_persistent: bool,
    consumer: Option<&str>,
) -> Result<(), ApiError> {
    gate::check_use(app, user, &powers_of_readers(app, &user.tenant, topic, non_persistent, consumer))
}

/// Checks that the user may create or change a subscription of a topic. That can extend its outputs to further devices.
pub fn check_subscription_change(
    app: &App,
    user: &Principal,
    topic: &str,
    non_persistent: bool,
) -> Result<(), ApiError> {
    gate::check_change(app, user, &[], &powers_of_readers(app, &user.tenant, topic, non_persistent, None))
}

/// Checks that the user may replace or delete a table. That changes the outputs whose plugins read it.
pub fn check_table_change(app: &App, user: &Principal, table: &str) -> Result<(), ApiError> {
    let mut powers = Vec::new();
    for route in app.routes.list(&user.tenant).iter().filter(|route| may_read_table(route, table)) {
        let topic = &route.topic;
        powers.extend(powers_of_readers(app, &user.tenant, &topic.name, topic.non_persistent, None));
        let subscription = app.subscription_index.get(&user.tenant, route.id);
        if subscription.is_some_and(|subscription| subscription.may_hold_audit_log()) {
            let effect =
                format!("the output '{}', which may hold the audit log", topic.owning_output().unwrap_or_default());
            powers.push(Power::of_role(effect, Role::TidegateAuditRead));
        }
    }
    for power in &mut powers {
        power.effect = format!("changing the table '{table}' of {}", power.effect);
    }
    gate::check_use(app, user, &powers)
}

pub(crate) fn powers_of_readers(
    app: &App,
    tenant: &Tenant,
    topic: &str,
    non_persistent: bool,
    consumer: Option<&str>,
) -> Vec<Power> {
    let mut powers = Vec::new();
    for output in app.outputs.list(tenant) {
        let reads_topic = *output.topic.name == *topic && output.topic.non_persistent == non_persistent;
        if reads_topic && consumer.is_none_or(|consumer| *consumer == *output.consumer) {
            powers.extend(of_target(app, tenant, &output.consumer, &output.settings().target, &Value::Null));
        }
    }
    powers
}
