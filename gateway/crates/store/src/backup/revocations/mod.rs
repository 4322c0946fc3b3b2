//! Keeps a restore from reviving the access that was revoked after the backup: users, passwords, roles, MQTT permissions,
//! API clients, allowed destinations and the keys of sites.
//!
//! `findings.rs` compares the two databases, and this file changes the backup. A restore never migrates the backup, so
//! both work on any schema.

mod findings;
#[cfg(test)]
mod tests;

use std::path::Path;

use rusqlite::Connection;

use crate::{BUSY_TIMEOUT, StoreError, file_uri, is_empty, wal_path};

/// A kind of access that was revoked after a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevokedAccess {
    /// Tenants were deleted. Only their users stay so, because a restore is the way to get a tenant's data back.
    Tenant,
    /// Users were deleted.
    User,
    /// The passwords of users were replaced.
    Password,
    /// Users have lost roles, or have become MQTT-only.
    Roles,
    /// Users were changed, but an earlier restore has removed the rows that said how.
    UnknownUserChange,
    /// Users have lost MQTT permissions.
    MqttPermissions,
    /// API clients were deleted.
    ApiClient,
    /// API clients have another key, or have lost permissions.
    ApiClientRights,
    /// Destinations are no longer allowed.
    Destination,
    /// Sites have no valid key any more. A site whose key was replaced gets the newer one, and is not listed.
    SiteKey,
}

/// What was revoked after a backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// The names of the affected items, for each kind that has any. A user's name is `TENANT/NAME`.
    pub names: Vec<(RevokedAccess, Vec<String>)>,
    /// Whether damage may have hidden further ones.
    pub is_incomplete: bool,
}

/// Each statement runs only if the table of findings that it names has rows, because an old backup may lack its target.
const CORRECTIONS: [(&str, &str); 10] = [
    ("deleted_user", "DELETE FROM main.user WHERE (tenant, name) IN (SELECT tenant, name FROM deleted_user)"),
    (
        "newer_password",
        "UPDATE main.user SET hash = newer.hash FROM newer_password AS newer
         WHERE (user.tenant, user.name) = (newer.tenant, newer.name)",
    ),
    (
        "remaining_roles",
        "UPDATE main.user SET roles = remaining.roles FROM remaining_roles AS remaining
         WHERE (user.tenant, user.name) = (remaining.tenant, remaining.name)",
    ),
    (
        "mqtt_only_user",
        "UPDATE main.user SET mqtt_only = 1, roles = '' WHERE (tenant, name) IN (SELECT tenant, name FROM mqtt_only_user)",
    ),
    (
        "newer_permission",
        "DELETE FROM main.mqtt_permission WHERE (tenant, user) IN (SELECT tenant, name FROM newer_permission);
         INSERT INTO main.mqtt_permission(tenant, user, filters)
         SELECT tenant, name, filters FROM newer_permission WHERE filters NOT NULL",
    ),
    ("deleted_client", "DELETE FROM main.api_client WHERE id IN (SELECT name FROM deleted_client)"),
    (
        "newer_client",
        "UPDATE main.api_client SET generation = newer.generation, acl = newer.acl, key_hash = newer.key_hash
         FROM newer_client AS newer WHERE id = newer.name",
    ),
    (
        "deleted_destination",
        "DELETE FROM main.allowed_destination WHERE destination IN (SELECT name FROM deleted_destination)",
    ),
    (
        "revoked_site",
        "UPDATE main.site SET revoked = 1 WHERE id IN (SELECT id FROM revoked_site);
         UPDATE main.site SET key_hash = newer.key_hash, revoked = 0
         FROM valid_key AS newer JOIN revoked_site USING (id, name)
         WHERE site.id = newer.id AND site.key_hash <> newer.key_hash;
         DELETE FROM revoked_site WHERE id IN (SELECT id FROM main.site WHERE NOT revoked)",
    ),
    // These entries explain the corrections, and are the evidence for the next restore. The log is the only place for it
    // that a backup of version 0.5.0 has. The ids continue as in `audit_rows.rs`.
    (
        "later_entry",
        "INSERT INTO main.audit(id, tenant, time, account, body)
         SELECT row_number() OVER (ORDER BY id) +
                max((SELECT ifnull(max(id), 0) FROM main.audit),
                    (SELECT ifnull(max(v), 0) FROM main.meta WHERE k IN ('audit_id', 'audit_sent'))),
                tenant, time, account, body
         FROM later_entry",
    ),
];

/// The query for the names of each kind, after the corrections.
const NAMES: [(RevokedAccess, &str); 10] = [
    (RevokedAccess::Tenant, "SELECT name FROM deleted_tenant"),
    (RevokedAccess::User, "SELECT tenant || '/' || name FROM deleted_user"),
    (RevokedAccess::Password, "SELECT tenant || '/' || name FROM newer_password"),
    (
        RevokedAccess::Roles,
        "SELECT tenant || '/' || name FROM remaining_roles UNION SELECT tenant || '/' || name FROM mqtt_only_user",
    ),
    (RevokedAccess::UnknownUserChange, "SELECT tenant || '/' || name FROM unknown_change"),
    (RevokedAccess::MqttPermissions, "SELECT tenant || '/' || name FROM newer_permission"),
    (RevokedAccess::ApiClient, "SELECT name FROM deleted_client"),
    (RevokedAccess::ApiClientRights, "SELECT name FROM newer_client"),
    (RevokedAccess::Destination, "SELECT name FROM deleted_destination"),
    (RevokedAccess::SiteKey, "SELECT name FROM revoked_site"),
];

/// Applies to the backup `file` what the database `replaced` has revoked. That database may be missing or damaged. It
/// blocks.
pub fn apply_revocations(file: &Path, replaced: &Path) -> Result<Revocations, StoreError> {
    let copy = Connection::open(file)?;
    copy.busy_timeout(BUSY_TIMEOUT)?;
    let mode = if is_empty(&wal_path(replaced)) { "immutable=1&mode=ro" } else { "mode=ro" };
    if copy.execute("ATTACH ? AS replaced", [file_uri(replaced, mode)]).is_err() {
        return Ok(Revocations { names: Vec::new(), is_incomplete: !is_empty(replaced) });
    }
    let is_complete = findings::collect(&copy)?;
    for (table, sql) in CORRECTIONS {
        if copy.prepare(&format!("SELECT 1 FROM {table}"))?.exists([])? {
            copy.execute_batch(sql)?;
        }
    }
    let mut revocations = Revocations { names: Vec::new(), is_incomplete: !is_complete };
    for (kind, sql) in NAMES {
        let mut names: Vec<String> = copy.prepare(sql)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
        if !names.is_empty() {
            names.sort_unstable();
            revocations.names.push((kind, names));
        }
    }
    Ok(revocations)
}
