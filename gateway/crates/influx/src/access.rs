//! The roles of this API.

use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;

/// Each allows writing points, creating databases and naming their retention policies.
pub(crate) const WRITE_ROLES: &[Role] = &[Role::TidegatePointWrite, Role::MeasurementAdmin];
/// Each allows some statements.
pub(crate) const QUERY_ROLES: &[Role] = &[Role::MeasurementRead, Role::TidegatePointWrite, Role::MeasurementAdmin];

/// Whether a user may write a series that does not exist yet.
pub(crate) fn may_create_series(user: &Principal) -> bool {
    user.allows(Role::TidegatePointWrite) || may_create_devices(user)
}

fn may_create_devices(user: &Principal) -> bool {
    user.allows(Role::InventoryCreate) || user.allows(Role::InventoryAdmin)
}

/// The rights with which the devices of new series are created, and their owner.
pub(crate) struct SeriesCreator {
    pub(crate) caller: Caller,
    pub(crate) owner: String,
}

impl SeriesCreator {
    /// An owner can read and delete a device without any role, so a collector must not own its series.
    pub(crate) fn new(caller: &Caller) -> Self {
        let mut caller = caller.clone();
        let user = &mut caller.principal;
        if may_create_devices(user) {
            let owner = user.user.to_string();
            return Self { caller, owner };
        }
        // No user's name has a colon.
        let owner = format!("collector:{}", user.user);
        // Giving an external id to a device of another owner needs this role.
        user.roles = user.roles.iter().chain([Role::IdentityAdmin]).collect();
        Self { caller, owner }
    }
}
