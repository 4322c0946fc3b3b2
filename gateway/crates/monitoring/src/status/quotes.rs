//! Decides whether a line of the status may quote an item's errors, which can repeat its messages.

use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::data_guard::DataOwner;
use tidegate_server::access::{Principal, Role};

/// An operator sees the errors of all tenants, because that role can download all data anyway.
pub(super) fn may_quote(app: &App, viewer: &Principal, tenant: &Tenant, owner: DataOwner<'_>) -> bool {
    (*tenant == viewer.tenant && owner.may_read(app, viewer)) || viewer.allows(Role::TidegateOperator)
}
