//! Finds what the database `replaced` has revoked since the backup `main`, and puts it into temporary tables.
//!
//! - **A missing row proves nothing.** It may have been lost to damage, so a deletion needs a record. The table
//!   `revoked_credential` has those of users and sites. The audit log has all of them, by name, also in version 0.5.0.
//! - **A name proves nothing.** A new machine has an `admin` too, so names count only if both databases are of one gateway.
//! - **The replaced database may be the older one,** such as that of a spare machine. So its row counts only if the backup's
//!   audit log shows no later change of that item.

use rusqlite::{Connection, ErrorCode};

/// `scope` is the tenant of an item, or empty if the item belongs to the whole gateway. `current_item` has the items of
/// the backup for which the replaced database is at least as new.
const TABLES: &str = "PRAGMA temp_store = MEMORY;
    CREATE TEMP TABLE same_gateway(is_proven);
    CREATE TEMP TABLE entry(is_of_backup, id, tenant, time, account, body, kind, scope, name, action);
    CREATE INDEX temp.entry_by_item ON entry(is_of_backup, kind, scope, name, time);
    CREATE TEMP TABLE later_entry AS SELECT * FROM entry;
    CREATE TEMP TABLE current_item(kind, scope, name, PRIMARY KEY(kind, scope, name));
    CREATE TEMP TABLE deleted_tenant(name PRIMARY KEY);
    CREATE TEMP TABLE unknown_change(tenant, name);
    CREATE TEMP TABLE deleted_user(tenant, name, PRIMARY KEY(tenant, name));
    CREATE TEMP TABLE newer_password(tenant, name, hash);
    CREATE TEMP TABLE remaining_roles(tenant, name, roles);
    CREATE TEMP TABLE mqtt_only_user(tenant, name);
    CREATE TEMP TABLE newer_permission(tenant, name, filters);
    CREATE TEMP TABLE deleted_client(name);
    CREATE TEMP TABLE newer_client(name, generation, acl, key_hash);
    CREATE TEMP TABLE deleted_destination(name);
    CREATE TEMP TABLE revoked_site(id PRIMARY KEY, name);
    CREATE TEMP TABLE valid_key(id, name, key_hash)";

/// Account ids and the salts of hashes are random.
const SAME_GATEWAY: &[&str] = &[
    "INSERT INTO same_gateway SELECT true FROM main.audit JOIN replaced.audit USING (id, time, body) LIMIT 1",
    "INSERT INTO same_gateway SELECT true FROM main.user JOIN replaced.user USING (tenant, name, account_id)
     WHERE account_id <> 0 LIMIT 1",
    "INSERT INTO same_gateway SELECT true FROM main.user JOIN replaced.user USING (tenant, name, hash)
     WHERE hash GLOB '$argon2*' LIMIT 1",
];

const LATER_ENTRIES: &[&str] = &[
    // Ids alone would not do, because they go back with each restore. Times alone would need a correct clock.
    "INSERT INTO later_entry SELECT * FROM entry AS own
     WHERE NOT is_of_backup AND kind <> 'start' AND action <> 'create' AND EXISTS (SELECT 1 FROM same_gateway)
       AND (id > (SELECT ifnull(max(id), 0) FROM main.audit) OR time > (SELECT max(time) FROM main.audit))
       AND NOT EXISTS (SELECT 1 FROM entry
                       WHERE (is_of_backup, kind, scope, name, time, body) =
                             (true, own.kind, own.scope, own.name, own.time, own.body))",
];

const DELETED_USERS: &[&str] = &[
    "INSERT INTO deleted_tenant SELECT name FROM main.tenant
     WHERE removed IS NULL AND name IN (SELECT name FROM later_entry WHERE kind = 'tenant' AND action = 'delete')",
    "INSERT OR IGNORE INTO deleted_user SELECT tenant, name FROM main.user
     WHERE (tenant, name) IN (SELECT scope, name FROM later_entry WHERE kind = 'user' AND action = 'delete')
        OR tenant IN (SELECT name FROM later_entry WHERE kind = 'tenant' AND action = 'delete')",
    // The entry was about an earlier user of that name.
    "DELETE FROM deleted_user
     WHERE (tenant, name) IN (SELECT tenant, name FROM main.user JOIN replaced.user USING (tenant, name, hash))",
    "INSERT OR IGNORE INTO deleted_user SELECT tenant, name FROM main.user
     WHERE 'user:' || account_id IN (SELECT credential FROM replaced.revoked_credential)",
    // Without this row, the device of a deleted user could register again by itself.
    "INSERT OR IGNORE INTO main.new_device(tenant, id, status, owner, created, body)
     SELECT tenant, id, status, owner, created, body FROM replaced.new_device
     WHERE status = 'LOCKED_OUT' AND (tenant, 'device_' || id) IN (SELECT tenant, name FROM deleted_user)",
];

const CURRENT_ITEMS: &[&str] = &[
    "INSERT INTO current_item SELECT 'user', tenant, name FROM main.user",
    "INSERT INTO current_item SELECT 'mqttPermissions', tenant, user FROM main.mqtt_permission",
    "INSERT INTO current_item SELECT 'apiClient', '', id FROM main.api_client",
    "DELETE FROM current_item
     WHERE NOT EXISTS (SELECT 1 FROM same_gateway) OR (scope, name) IN (SELECT tenant, name FROM deleted_user)",
    // An item without an entry may have changed just before the start of a trimmed log. If either log is unreadable, the
    // comparison is NULL, and the item stays.
    "DELETE FROM current_item AS item
     WHERE (SELECT max(time) FROM entry
            WHERE (is_of_backup = true AND kind = item.kind AND scope = item.scope AND name = item.name)
               OR (is_of_backup = true AND kind = 'start'))
         > (SELECT max(time) FROM entry
            WHERE (is_of_backup = false AND kind = item.kind AND scope = item.scope AND name = item.name)
               OR (is_of_backup = false AND kind = 'start'))",
];

const CHANGED_USERS: &[&str] = &[
    // A garbled hash would keep the gateway from starting.
    "INSERT INTO newer_password SELECT tenant, name, newer.hash
     FROM main.user AS older JOIN replaced.user AS newer USING (tenant, name)
     WHERE ('user', tenant, name) IN current_item AND newer.hash <> older.hash
       AND (newer.hash GLOB '$argon2*' OR newer.hash GLOB '$[67]$*') AND NOT instr(newer.hash, char(0))",
    // Roles that were granted after the backup end with the restore.
    r#"INSERT INTO remaining_roles SELECT tenant, name, remaining FROM (
         SELECT tenant, name, older.roles, (
           SELECT ifnull(group_concat(value, ',' ORDER BY key), '')
           FROM json_each('["' || replace(older.roles, ',', '","') || '"]')
           WHERE instr(',' || newer.roles || ',', ',' || value || ',')) AS remaining
         FROM main.user AS older JOIN replaced.user AS newer USING (tenant, name)
         WHERE ('user', tenant, name) IN current_item)
       WHERE remaining <> roles"#,
    "INSERT INTO mqtt_only_user SELECT tenant, name FROM main.user AS older JOIN replaced.user AS newer USING (tenant, name)
     WHERE ('user', tenant, name) IN current_item AND newer.mqtt_only AND NOT older.mqtt_only",
    "INSERT INTO unknown_change SELECT tenant, name FROM main.user
     WHERE (tenant, name) IN (SELECT scope, name FROM later_entry WHERE kind IN ('user', 'mqttPermissions'))
       AND (tenant, name) NOT IN (SELECT tenant, name FROM replaced.user UNION SELECT tenant, name FROM deleted_user)",
];

/// Lists of patterns have no simple intersection. So the newer permissions apply as a whole if they may allow less.
const MQTT_PERMISSIONS: &[&str] = &[
    "INSERT INTO newer_permission SELECT tenant, user, newer.filters
     FROM main.mqtt_permission AS older JOIN replaced.mqtt_permission AS newer USING (tenant, user)
     WHERE ('mqttPermissions', tenant, user) IN current_item AND CASE WHEN json_valid(newer.filters) THEN
       older.filters -> 'acl' IS NOT newer.filters -> 'acl'
       OR EXISTS (SELECT value FROM json_each(older.filters, '$.publish')
                  EXCEPT SELECT value FROM json_each(newer.filters, '$.publish'))
       OR EXISTS (SELECT value FROM json_each(older.filters, '$.subscribe')
                  EXCEPT SELECT value FROM json_each(newer.filters, '$.subscribe'))
       OR EXISTS (SELECT value FROM json_each(newer.filters, '$.deny')
                  EXCEPT SELECT value FROM json_each(older.filters, '$.deny')) END",
    "INSERT INTO newer_permission SELECT scope, name, NULL FROM current_item
     WHERE kind = 'mqttPermissions' AND (kind, scope, name, 'delete') IN (SELECT kind, scope, name, action FROM later_entry)
       AND (scope, name) NOT IN (SELECT tenant, user FROM replaced.mqtt_permission)",
];

const API_CLIENTS: &[&str] = &[
    "INSERT INTO deleted_client SELECT id FROM main.api_client
     WHERE id IN (SELECT name FROM later_entry WHERE kind = 'apiClient' AND action = 'delete')",
    "DELETE FROM deleted_client WHERE name IN (SELECT id FROM replaced.api_client)",
    "INSERT INTO newer_client SELECT id, newer.generation, newer.acl, newer.key_hash
     FROM main.api_client AS older JOIN replaced.api_client AS newer USING (id)
     WHERE ('apiClient', '', id) IN current_item AND CASE WHEN json_valid(newer.acl) THEN
       newer.generation <> older.generation OR newer.key_hash IS NOT older.key_hash
       OR EXISTS (SELECT value FROM json_each(older.acl) EXCEPT SELECT value FROM json_each(newer.acl)) END",
];

const DESTINATIONS: &[&str] = &[
    "INSERT INTO deleted_destination SELECT destination FROM main.allowed_destination
     WHERE destination IN (SELECT name FROM later_entry WHERE kind = 'destination' AND action = 'delete')",
    "DELETE FROM deleted_destination WHERE name IN (SELECT destination FROM replaced.allowed_destination)",
];

const SITES: &[&str] = &[
    "INSERT OR IGNORE INTO revoked_site SELECT id, name FROM main.site
     WHERE NOT revoked AND name IN (SELECT name FROM later_entry WHERE kind = 'site')",
    "INSERT OR IGNORE INTO revoked_site SELECT id, name FROM main.site
     WHERE NOT revoked AND key_hash IN (SELECT key_hash FROM replaced.site WHERE revoked)",
    "INSERT OR IGNORE INTO revoked_site SELECT id, name FROM main.site
     WHERE NOT revoked AND 'site:' || hex(key_hash) IN (SELECT credential FROM replaced.revoked_credential)",
    "INSERT INTO valid_key SELECT id, name, key_hash FROM replaced.site WHERE NOT revoked",
    // The next restore may be of an even older backup.
    "INSERT OR IGNORE INTO main.revoked_credential(credential)
     SELECT credential FROM replaced.revoked_credential ORDER BY id",
    "DELETE FROM valid_key WHERE 'site:' || hex(key_hash) IN (SELECT credential FROM main.revoked_credential)",
];

/// Reads a log's entries about access, and its first entry as the kind `start`.
fn read_log_sql(schema: &str) -> String {
    let is_of_backup = schema == "main";
    format!(
        "INSERT INTO entry
         SELECT {is_of_backup}, id, tenant, time, account, body, kind,
                iif(kind IN ('user', 'mqttPermissions'), tenant, ''), name, action
         FROM (SELECT *, body ->> 'kind' AS kind, body ->> 'name' AS name, body ->> 'action' AS action
               FROM {schema}.audit WHERE json_valid(body))
         WHERE kind IN ('user', 'mqttPermissions', 'apiClient', 'destination', 'tenant')
            OR (kind = 'site' AND action IN ('delete', 'revoke', 'replace-key'))
         UNION ALL SELECT * FROM (
           SELECT {is_of_backup}, id, '', time, '', '', 'start', '', '', '' FROM {schema}.audit ORDER BY id LIMIT 1)"
    )
}

/// A statement fails if one of the databases is too old for it or damaged, and the others still apply. Returns
/// `false` if one has failed because of damage.
pub(super) fn collect(copy: &Connection) -> rusqlite::Result<bool> {
    copy.execute_batch(TABLES)?;
    let logs = ["main", "replaced"].map(read_log_sql);
    let steps = [
        SAME_GATEWAY,
        LATER_ENTRIES,
        DELETED_USERS,
        CURRENT_ITEMS,
        CHANGED_USERS,
        MQTT_PERMISSIONS,
        API_CLIENTS,
        DESTINATIONS,
        SITES,
    ];
    let mut is_complete = true;
    for sql in logs.iter().map(String::as_str).chain(steps.concat()) {
        if let Err(error) = copy.execute(sql, []) {
            tracing::debug!(%error, "skipping a record of revocations");
            let code = error.sqlite_error_code();
            is_complete &= !matches!(
                code,
                Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::SystemIoFailure)
            );
        }
    }
    Ok(is_complete)
}
