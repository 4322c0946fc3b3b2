//! Keeps a restore from reviving the users that were deleted, and the keys of sites that were revoked, after the backup.
//!
//! Only a record of the deletion counts. A user that the replaced database merely lacks may have been lost to damage, or
//! that database may be the empty one of a new machine. The table `revoked_credential` has these records. The audit log
//! has them too, by name, which covers the databases and backups from before that table.

use std::path::Path;

use rusqlite::Connection;

use crate::{BUSY_TIMEOUT, StoreError, file_uri, is_empty, wal_path};

const TEMP_TABLES: &str = "PRAGMA temp_store = MEMORY;
    CREATE TEMP TABLE later_entry(id, tenant, kind, action, name);
    CREATE TEMP TABLE deleted_user(tenant, name, PRIMARY KEY(tenant, name));
    CREATE TEMP TABLE revoked_site(id PRIMARY KEY, name);
    CREATE TEMP TABLE valid_key(id, name, key_hash)";

/// Each of these fails if one of the databases is too old for it or damaged, and the others still apply.
const FINDINGS: [&str; 10] = [
    "INSERT INTO later_entry SELECT * FROM (
       SELECT id, tenant, body ->> 'kind' AS kind, body ->> 'action' AS action, body ->> 'name' FROM replaced.audit
       WHERE json_valid(body))
     WHERE kind IN ('user', 'tenant', 'site') AND action IN ('delete', 'revoke', 'replace-key')",
    "DELETE FROM later_entry WHERE id <= (SELECT max(id) FROM main.audit)",
    "INSERT OR IGNORE INTO deleted_user SELECT tenant, name FROM main.user
     WHERE (tenant, name) IN (SELECT tenant, name FROM later_entry WHERE kind = 'user')
        OR tenant IN (SELECT name FROM later_entry WHERE kind = 'tenant')",
    "INSERT OR IGNORE INTO deleted_user SELECT tenant, name FROM main.user
     WHERE 'user:' || account_id IN (SELECT credential FROM replaced.revoked_credential)",
    "INSERT OR IGNORE INTO revoked_site SELECT id, name FROM main.site
     WHERE NOT revoked AND (name IN (SELECT name FROM later_entry WHERE kind = 'site')
                            OR key_hash IN (SELECT key_hash FROM replaced.site WHERE revoked))",
    "INSERT OR IGNORE INTO revoked_site SELECT id, name FROM main.site
     WHERE NOT revoked AND 'site:' || hex(key_hash) IN (SELECT credential FROM replaced.revoked_credential)",
    "INSERT INTO valid_key SELECT id, name, key_hash FROM replaced.site WHERE NOT revoked",
    // The next restore may be of an even older backup.
    "INSERT OR IGNORE INTO main.revoked_credential(credential)
     SELECT credential FROM replaced.revoked_credential ORDER BY id",
    "DELETE FROM valid_key WHERE 'site:' || hex(key_hash) IN (SELECT credential FROM main.revoked_credential)",
    // Without this row, the device of a deleted user could register again by itself.
    "INSERT OR IGNORE INTO main.new_device(tenant, id, status, owner, created, body)
     SELECT tenant, id, status, owner, created, body FROM replaced.new_device
     WHERE status = 'LOCKED_OUT' AND (tenant, 'device_' || id) IN (SELECT tenant, name FROM deleted_user)",
];

/// What a backup has lost to later revocations.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// The deleted users, as `TENANT/NAME`.
    pub users: Vec<String>,
    /// The sites that have no valid key any more. A site whose key was replaced gets the newer one, and is not listed.
    pub sites: Vec<String>,
}

/// Applies to the backup `file` what the database `replaced` has revoked. That database may be missing or damaged. It
/// blocks.
pub fn apply_revocations(file: &Path, replaced: &Path) -> Result<Revocations, StoreError> {
    let copy = Connection::open(file)?;
    copy.busy_timeout(BUSY_TIMEOUT)?;
    let mode = if is_empty(&wal_path(replaced)) { "immutable=1&mode=ro" } else { "mode=ro" };
    if copy.execute("ATTACH ? AS replaced", [file_uri(replaced, mode)]).is_err() {
        return Ok(Revocations::default());
    }
    copy.execute_batch(TEMP_TABLES)?;
    for sql in FINDINGS {
        if let Err(error) = copy.execute(sql, []) {
            tracing::debug!(%error, "skipping a record of revocations");
        }
    }
    let list =
        |sql: &str| -> rusqlite::Result<Vec<String>> { copy.prepare(sql)?.query_map([], |row| row.get(0))?.collect() };
    let users = list("SELECT tenant || '/' || name FROM deleted_user ORDER BY 1")?;
    if !users.is_empty() {
        copy.execute("DELETE FROM main.user WHERE (tenant, name) IN (SELECT tenant, name FROM deleted_user)", [])?;
    }
    let mut sites = list("SELECT name FROM revoked_site")?;
    if !sites.is_empty() {
        copy.execute_batch(
            "UPDATE main.site SET revoked = 1 WHERE id IN (SELECT id FROM revoked_site);
             UPDATE main.site SET key_hash = newer.key_hash, revoked = 0
             FROM valid_key AS newer JOIN revoked_site USING (id, name)
             WHERE site.id = newer.id AND site.key_hash <> newer.key_hash",
        )?;
        sites = list("SELECT name FROM main.site WHERE revoked AND id IN (SELECT id FROM revoked_site) ORDER BY 1")?;
    }
    Ok(Revocations { users, sites })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;
    use std::path::PathBuf;

    use tempfile::TempDir;
    use tidegate_base::config::StoreConfig;

    use super::*;
    use crate::{FILE_NAME, Store};

    const ROWS: &str = "
        INSERT INTO user(tenant, name, hash, roles, account_id) VALUES ('edge', 'ann', '', '', 1), ('edge', 'bob', '', '', 2);
        INSERT INTO site(id, name, key_hash, limits) VALUES (1, 'east', x'01', '{}'), (2, 'north', x'02', '{}'),
          (3, 'south', x'03', '{}'), (4, 'west', x'04', '{}')";
    const REVOKE: &str = "DELETE FROM user WHERE name = 'bob';
        UPDATE site SET revoked = 1 WHERE name = 'east';
        UPDATE site SET key_hash = x'22' WHERE name = 'north';
        DELETE FROM site WHERE name = 'south'";
    const AS_OF_VERSION_0_5: &str = "DROP TRIGGER user_credential_deleted; DROP TRIGGER site_credential_deleted;
        DROP TRIGGER site_credential_revoked; DROP TABLE revoked_credential; ALTER TABLE user DROP COLUMN account_id";

    struct Databases(TempDir);

    impl Databases {
        async fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            Store::open(dir.path(), &StoreConfig::default()).await.unwrap().close().await.unwrap();
            Self(dir)
        }

        /// A database with [`ROWS`], after these scripts.
        fn create(&self, name: &str, scripts: &[&str]) -> PathBuf {
            let file = self.0.path().join(name);
            fs::copy(self.0.path().join(FILE_NAME), &file).unwrap();
            let connection = Connection::open(&file).unwrap();
            for script in [ROWS].iter().chain(scripts) {
                connection.execute_batch(script).unwrap();
            }
            file
        }
    }

    /// The users, and the keys that are accepted.
    fn credentials(file: &Path) -> String {
        let sql = "SELECT (SELECT group_concat(name ORDER BY name) FROM user) || ' ' ||
                          (SELECT group_concat(hex(key_hash) ORDER BY id) FROM site WHERE NOT revoked)";
        Connection::open(file).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
    }

    fn entry(kind: &str, action: &str, name: &str) -> String {
        let body = format!(r#"{{"kind":"{kind}","action":"{action}","name":"{name}"}}"#);
        format!("INSERT INTO audit(tenant, time, account, body) VALUES ('edge', 0, '', '{body}');")
    }

    #[tokio::test]
    async fn revocations_outlast_one_restore_after_another() {
        let databases = Databases::new().await;
        let mut replaced = databases.create("replaced", &[REVOKE]);
        for name in ["first", "second"] {
            let backup = databases.create(name, &[]);
            let expected = Revocations { users: vec!["edge/bob".into()], sites: vec!["east".into(), "south".into()] };
            assert_eq!(apply_revocations(&backup, &replaced).unwrap(), expected);
            assert_eq!(credentials(&backup), "ann 22,04");
            replaced = backup;
        }
    }

    #[tokio::test]
    async fn the_audit_log_counts_from_the_time_of_the_backup() {
        let databases = Databases::new().await;
        // That account was created again before the backup.
        let earlier = entry("user", "delete", "ann");
        let later = [
            entry("user", "delete", "bob"),
            entry("site", "replace-key", "north"),
            entry("site", "delete", "south"),
            entry("site", "update", "west"),
        ];
        let replaced = databases.create("replaced", &[AS_OF_VERSION_0_5, &earlier, REVOKE, &later.concat()]);
        let backup = databases.create("backup", &[AS_OF_VERSION_0_5, &earlier]);
        apply_revocations(&backup, &replaced).unwrap();
        assert_eq!(credentials(&backup), "ann 22,04");
    }

    #[tokio::test]
    async fn rows_that_are_only_missing_are_restored() {
        let databases = Databases::new().await;
        let emptied =
            databases.create("emptied", &["DELETE FROM user; DELETE FROM site; DELETE FROM revoked_credential"]);
        let garbled = databases.0.path().join("garbled");
        fs::write(&garbled, [7; 8192]).unwrap();
        let backup = databases.create("backup", &[]);
        for replaced in [emptied, garbled, databases.0.path().join("missing")] {
            assert_eq!(apply_revocations(&backup, &replaced).unwrap(), Revocations::default());
            assert_eq!(credentials(&backup), "ann,bob 01,02,03,04");
        }
    }
}
