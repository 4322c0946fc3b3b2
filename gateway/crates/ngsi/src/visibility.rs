//! Which entities a user may read.
//!
//! A mirrored entity holds the fields, measurements, events and alarms of a managed object. So it is visible only to
//! users who may read all of these over REST: by their roles, or as the object's owner. The rule goes by the entity's
//! id, so it also covers entities that remain after the mirror is switched off. It is checked on each read and
//! notification, so changes to roles and owners take effect at once.

use std::sync::Arc;

use sqlx::{QueryBuilder, Sqlite, SqlitePool};
use tidegate_base::message::Tenant;
use tidegate_server::access::{DEVICE_READ_ROLES, Principal};
use tidegate_store::StoreError;

/// The id of a mirrored entity is this prefix and the id of its managed object.
pub(super) const MIRRORED_ID_PREFIX: &str = "urn:ngsi-ld:ManagedObject:";

/// The error message for an entity that the caller may not read.
pub(super) const ACCESS_DENIED_MESSAGE: &str = "Access is denied. The entity of a device is shown to its owner, and to \
    users with ROLE_MEASUREMENT_READ, ROLE_EVENT_READ and ROLE_ALARM_READ.";

/// The mirrored entities that a user may read. Other entities are always included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EntityVisibility {
    All,
    /// Only entities whose managed object belongs to this user.
    OwnedBy(Arc<str>),
    /// No mirrored entities, because the user no longer exists.
    NoDevices,
}

impl EntityVisibility {
    pub(crate) fn for_principal(principal: &Principal) -> Self {
        if DEVICE_READ_ROLES.iter().all(|role| principal.allows(*role)) {
            Self::All
        } else {
            Self::OwnedBy(principal.user.clone())
        }
    }

    /// Whether the entity `id` may be read. It need not exist.
    pub(crate) async fn includes(&self, store: &SqlitePool, tenant: &Tenant, id: &str) -> Result<bool, StoreError> {
        if *self == Self::All || !id.starts_with(MIRRORED_ID_PREFIX) {
            return Ok(true);
        }
        let mut query = QueryBuilder::new("SELECT ");
        self.push_condition(&mut query);
        query.push(" FROM (SELECT ").push_bind(tenant.to_string()).push(" AS tenant, ");
        query.push_bind(id.to_owned()).push(" AS name) AS ngsi_entity");
        Ok(query.build_query_scalar().fetch_one(store).await?)
    }

    /// Whether no entity of the tenant can be hidden.
    pub(crate) async fn includes_all(&self, store: &SqlitePool, tenant: &Tenant) -> Result<bool, StoreError> {
        Ok(*self == Self::All || !has_mirrored_entities(store, tenant).await?)
    }

    /// Appends an SQL expression that is true for the rows of `ngsi_entity` that may be read.
    pub(crate) fn push_condition(&self, query: &mut QueryBuilder<Sqlite>) {
        if *self == Self::All {
            query.push("TRUE");
            return;
        }
        query.push(format!("(ngsi_entity.name NOT GLOB '{MIRRORED_ID_PREFIX}[0-9]*'"));
        if let Self::OwnedBy(user) = self {
            let start = MIRRORED_ID_PREFIX.len() + 1;
            query.push(format!(
                " OR EXISTS (SELECT 1 FROM managed_object AS object
                   WHERE object.id = CAST(substr(ngsi_entity.name, {start}) AS INTEGER)
                     AND object.tenant = ngsi_entity.tenant AND '{{' || object.body || '}}' ->> '$.owner' = "
            ));
            query.push_bind(user.to_string()).push(")");
        }
        query.push(")");
    }
}

/// Whether the tenant has any mirrored entity.
pub(crate) async fn has_mirrored_entities(store: &SqlitePool, tenant: &Tenant) -> Result<bool, StoreError> {
    // An index range scan: `:` is the character after the digits.
    let sql = "SELECT EXISTS (SELECT 1 FROM ngsi_entity WHERE tenant = ?1 AND name >= ?2 || '0' AND name < ?2 || ':')";
    Ok(sqlx::query_scalar(sql).bind(tenant.as_str()).bind(MIRRORED_ID_PREFIX).fetch_one(store).await?)
}
