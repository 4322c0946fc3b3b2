//! Validates changes to tenants and users, and returns the SQL statements for them. The caller must hold the tenant's
//! lock from before the call until it has committed the statements.
//!
//! The REST API and the offline commands both get their SQL here, so they apply the same rules. Every tenant keeps at
//! least one user administrator. Gateway-wide roles exist only in the default tenant, so no other tenant can grant
//! them.

mod tenants;
mod users;

pub use tenants::{RemovedTenant, TenantRow, TenantTable, check_name as check_tenant_name, pending_tenant_cleanups};
use tidegate_base::json::InvalidInput;
use tidegate_store::StoreError;
pub use users::{Account, LOCKED_OUT, UserFields, UserTable, device_user_name, load as load_users};

/// Why a change to tenants or users failed. The text is safe to show to the client, except for store errors.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// The request is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// The name is already in use. Holds the message.
    #[error("{0}")]
    NameTaken(String),
    /// The user does not exist.
    #[error("There is no such user.")]
    NoSuchUser,
    /// The tenant does not exist.
    #[error("There is no such tenant.")]
    NoSuchTenant,
    /// At least one user must remain who can manage the tenant's users.
    #[error("This is the tenant's last user with ROLE_USER_MANAGEMENT_ADMIN; at least one user must keep that role.")]
    LastAdministrator,
    /// A configured limit is reached.
    #[error("There may be at most {limit} {what} ({key}).")]
    TooMany {
        /// The plural name of what is limited.
        what: &'static str,
        /// The configuration key of the limit.
        key: &'static str,
        /// The value of the limit.
        limit: usize,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<sqlx::Error> for AccountError {
    fn from(error: sqlx::Error) -> Self {
        Self::Store(error.into())
    }
}
