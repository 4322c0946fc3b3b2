//! Access checks for a subscription's route, and for its plugins' state and logs, which can quote its messages.

use std::sync::Arc;

use tidegate_audit::check_output_access;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::lookup;
use tidegate_core::subscriptions::subscription::ROLE;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_ngsi::DEVICE_READ_ROLES;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;

use crate::AdminState;

/// Looks up a route in the caller's tenant. If it forwards the audit log, the caller must be allowed to read that.
pub(crate) fn find_accessible_route(
    app: &AdminState,
    caller: &Caller,
    id: &str,
) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let route = lookup::find_route(app, &caller.principal.tenant, id)?;
    check_output_access(app, &caller.principal, route.id)?;
    Ok(route)
}

/// Checks that the user may read the messages of a subscription, an output or an NGSI-LD subscription.
pub(super) fn check_message_access(
    app: &AdminState,
    user: &Principal,
    route: &SubscriptionRoute,
) -> Result<(), ApiError> {
    user.require(ROLE)?;
    check_output_access(app, user, route.id)?;
    if route.topic.is_subscription_owned() {
        for role in DEVICE_READ_ROLES {
            user.require(role)?;
        }
    }
    Ok(())
}

/// Whether [`check_message_access`] passes for any route. The kind of a deleted subscription is no longer known.
pub(super) fn may_read_all_messages(user: &Principal) -> bool {
    [ROLE, Role::TidegateAuditRead].into_iter().chain(DEVICE_READ_ROLES).all(|role| user.allows(role))
}
