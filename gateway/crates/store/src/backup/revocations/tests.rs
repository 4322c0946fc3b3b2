#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use tidegate_base::config::StoreConfig;

use super::*;
use crate::{FILE_NAME, Store};

const ROWS: &str = r#"
    INSERT INTO user(tenant, name, hash, roles, account_id) VALUES
      ('edge', 'ann', '$argon2-a', 'A,B,C', 1), ('edge', 'bob', '$argon2-b', 'A', 2), ('edge', 'eve', '$argon2-e', 'A', 3);
    INSERT INTO mqtt_permission VALUES ('edge', 'ann', '{"publish":["a/#"]}'), ('edge', 'eve', '{"publish":["e"]}');
    INSERT INTO api_client VALUES ('app', 1, '[1]', x'0a', 0), ('old', 1, '[1]', x'0b', 0), ('web', 1, '[1,2]', x'0c', 0);
    INSERT INTO allowed_destination VALUES ('host:1'), ('host:2');
    INSERT INTO site(id, name, key_hash, limits) VALUES (1, 'east', x'01', '{}'), (2, 'north', x'02', '{}'),
      (3, 'south', x'03', '{}'), (4, 'west', x'04', '{}');
    INSERT INTO audit(tenant, time, account, body) VALUES ('edge', 1, '', '{"kind":"ca"}')"#;
const ORIGINAL: &str = r#"ann:a:A,B,C:0 bob:b:A:0 eve:e:A:0 | ann:["a/#"] eve:["e"] | app:0A:[1] old:0B:[1] web:0C:[1,2] | host:1 host:2 | 01 02 03 04"#;

const REVOKE: &str = r#"DELETE FROM user WHERE name = 'bob';
    UPDATE user SET hash = '$argon2-new', roles = 'A,C,D' WHERE name = 'ann';
    UPDATE user SET mqtt_only = 1, roles = '' WHERE name = 'eve';
    UPDATE mqtt_permission SET filters = '{"publish":["a/b"]}' WHERE user = 'ann';
    DELETE FROM mqtt_permission WHERE user = 'eve';
    UPDATE api_client SET key_hash = x'aa' WHERE id = 'app';
    DELETE FROM api_client WHERE id = 'old';
    UPDATE api_client SET acl = '[2]' WHERE id = 'web';
    DELETE FROM allowed_destination WHERE destination = 'host:2';
    UPDATE site SET revoked = 1 WHERE name = 'east';
    UPDATE site SET key_hash = x'22' WHERE name = 'north';
    DELETE FROM site WHERE name = 'south'"#;
const REVOKED: &str = r#"ann:new:A,C:0 eve:e::1 | ann:["a/b"] | app:AA:[1] web:0C:[2] | host:1 | 22 04"#;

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
        connection.execute_batch("PRAGMA synchronous = OFF").unwrap();
        for script in [ROWS].iter().chain(scripts) {
            connection.execute_batch(script).unwrap();
        }
        file
    }
}

/// The users, MQTT permissions, API clients, destinations, and accepted keys of sites.
fn access(file: &Path) -> String {
    let sql = "SELECT concat_ws(' | ',
        (SELECT group_concat(concat_ws(':', name, substr(hash, 9), roles, mqtt_only), ' ') FROM user),
        (SELECT group_concat(user || ':' || (filters -> 'publish'), ' ') FROM mqtt_permission),
        (SELECT group_concat(concat_ws(':', id, hex(key_hash), acl), ' ') FROM api_client),
        (SELECT group_concat(destination, ' ') FROM allowed_destination),
        (SELECT group_concat(hex(key_hash), ' ' ORDER BY id) FROM site WHERE NOT revoked))";
    Connection::open(file).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
}

fn entry(time: i64, kind: &str, action: &str, name: &str) -> String {
    let body = format!(r#"{{"kind":"{kind}","action":"{action}","name":"{name}"}}"#);
    format!("INSERT INTO audit(tenant, time, account, body) VALUES ('edge', {time}, '', '{body}');")
}

/// The audit entries of [`REVOKE`].
fn revocation_entries(time: i64) -> String {
    let entries = [
        ("user", "delete", "bob"),
        ("user", "update", "ann"),
        ("user", "update", "eve"),
        ("mqttPermissions", "update", "ann"),
        ("mqttPermissions", "delete", "eve"),
        ("apiClient", "update", "app"),
        ("apiClient", "delete", "old"),
        ("apiClient", "update", "web"),
        ("destination", "delete", "host:2"),
        ("site", "revoke", "east"),
        ("site", "replace-key", "north"),
        ("site", "delete", "south"),
        ("site", "update", "west"),
    ];
    entries.map(|(kind, action, name)| entry(time, kind, action, name)).concat()
}

#[tokio::test]
async fn revocations_outlast_one_restore_after_another() {
    let databases = Databases::new().await;
    let expected = [
        (RevokedAccess::User, "edge/bob"),
        (RevokedAccess::Password, "edge/ann"),
        (RevokedAccess::Roles, "edge/ann edge/eve"),
        (RevokedAccess::MqttPermissions, "edge/ann edge/eve"),
        (RevokedAccess::ApiClient, "old"),
        (RevokedAccess::ApiClientRights, "app web"),
        (RevokedAccess::Destination, "host:2"),
        (RevokedAccess::SiteKey, "east south"),
    ]
    .map(|(kind, names)| (kind, Vec::from_iter(names.split(' ').map(str::to_owned))));
    // The last backup is newer than the others, and has higher ids than the log that the restores have left.
    let busy = entry(2, "rule", "update", "heat").repeat(50);
    for (replaced_schema, backup_schema) in [("", ""), ("", AS_OF_VERSION_0_5), (AS_OF_VERSION_0_5, AS_OF_VERSION_0_5)]
    {
        let mut replaced = databases.create("replaced", &[replaced_schema, &busy, REVOKE, &revocation_entries(3)]);
        for (name, log) in [("first", ""), ("second", ""), ("third", busy.as_str())] {
            let backup = databases.create(name, &[backup_schema, log]);
            assert_eq!(apply_revocations(&backup, &replaced).unwrap().names, expected, "{name}");
            assert_eq!(access(&backup), REVOKED, "{name}");
            replaced = backup;
        }
    }
}

#[tokio::test]
async fn revocations_count_although_the_clock_was_behind() {
    let databases = Databases::new().await;
    let replaced = databases.create("replaced", &[AS_OF_VERSION_0_5, REVOKE, &revocation_entries(0)]);
    let backup = databases.create("backup", &[AS_OF_VERSION_0_5]);
    apply_revocations(&backup, &replaced).unwrap();
    assert_eq!(access(&backup), REVOKED);
}

#[tokio::test]
async fn users_and_sites_need_no_audit_log() {
    let databases = Databases::new().await;
    let replaced = databases.create("replaced", &[REVOKE, "DROP TABLE audit"]);
    let backup = databases.create("backup", &[]);
    apply_revocations(&backup, &replaced).unwrap();
    let access = access(&backup);
    assert!(access.starts_with("ann:new:A,C:0 eve:e::1 |") && access.ends_with("| 22 04"), "{access}");
}

#[tokio::test]
async fn an_older_database_does_not_undo_the_changes_in_the_backup() {
    let databases = Databases::new().await;
    let replaced = databases.create("replaced", &[]);
    let backup = databases.create("backup", &[REVOKE, &revocation_entries(3)]);
    let before = access(&backup);
    assert_eq!(apply_revocations(&backup, &replaced).unwrap(), Revocations::default());
    assert_eq!(access(&backup), before);
}

#[tokio::test]
async fn the_backup_applies_where_nothing_was_revoked_after_it() {
    let databases = Databases::new().await;
    // That account was created again before the backup.
    let earlier = entry(2, "user", "delete", "ann");
    let lost = "DELETE FROM user; DELETE FROM site; DELETE FROM api_client; DELETE FROM allowed_destination;
        DELETE FROM revoked_credential";
    let granted = r#"UPDATE user SET roles = roles || ',D'; UPDATE api_client SET acl = '[1,2,3]';
        UPDATE mqtt_permission SET filters = json_insert(filters, '$.publish[#]', 'x')"#;
    let other_gateway = "DELETE FROM audit; DELETE FROM user WHERE name = 'bob'; DELETE FROM revoked_credential;
        UPDATE user SET hash = '$argon2-other', roles = '', account_id = account_id + 10";
    let backup = databases.create("backup", &[&earlier]);
    for replaced in [
        databases.create("lost", &[&earlier, lost]),
        databases.create("granted", &[&earlier, granted]),
        databases.create("bad-hash", &[&earlier, "UPDATE user SET hash = 'garbage'"]),
        databases.create("other", &[other_gateway, &entry(9, "user", "delete", "bob")]),
        databases.0.path().join("missing"),
    ] {
        assert_eq!(apply_revocations(&backup, &replaced).unwrap(), Revocations::default(), "{}", replaced.display());
        assert_eq!(access(&backup), ORIGINAL);
    }
}

#[tokio::test]
async fn damage_that_may_hide_revocations_is_reported() {
    let databases = Databases::new().await;
    let garbled = databases.0.path().join("garbled");
    fs::write(&garbled, [7; 8192]).unwrap();
    let broken_log = databases.create("broken-log", &[REVOKE, &revocation_entries(3)]);
    let sql = "SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = 'audit'";
    let offset: u32 = Connection::open(&broken_log).unwrap().query_row(sql, [], |row| row.get(0)).unwrap();
    let mut bytes = fs::read(&broken_log).unwrap();
    bytes[offset as usize..][..100].fill(7);
    fs::write(&broken_log, bytes).unwrap();
    for replaced in [garbled, broken_log] {
        let backup = databases.create("backup", &[]);
        assert!(apply_revocations(&backup, &replaced).unwrap().is_incomplete, "{}", replaced.display());
    }
}

#[tokio::test]
async fn changes_that_a_restore_cannot_keep_are_named() {
    let databases = Databases::new().await;
    let log = entry(3, "user", "update", "eve") + &entry(3, "tenant", "delete", "shop");
    // An earlier restore has gone back to before that user.
    let without_user = "DELETE FROM user WHERE name = 'eve'; DELETE FROM revoked_credential";
    let replaced = databases.create("replaced", &[without_user, &log]);
    let backup = databases.create("backup", &["INSERT INTO tenant(name, created) VALUES ('shop', 0)"]);
    let expected =
        [(RevokedAccess::Tenant, vec!["shop".to_owned()]), (RevokedAccess::UnknownUserChange, vec!["edge/eve".into()])];
    assert_eq!(apply_revocations(&backup, &replaced).unwrap().names, expected);
}
