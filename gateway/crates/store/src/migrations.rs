//! The schema migrations, which upgrade a database from any earlier version.
//!
//! They are listed by hand because `sqlx::migrate!` would build SQLite a second time, for its procedural macros.

use std::sync::LazyLock;

use sqlx::SqlSafeStr as _;
use sqlx::migrate::{Migration, MigrationType, Migrator};

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("../migrations/", $name, ".sql")))),*]
    };
}

/// In order. A released migration must never change, because databases record its checksum.
const FILES: [(&str, &str); 90] = files![
    "0001_line",
    "0002_inventory",
    "0003_objects",
    "0004_access",
    "0005_shares",
    "0006_policies",
    "0007_push",
    "0008_removal",
    "0009_hold",
    "0010_plugins",
    "0011_quarantine",
    "0012_places",
    "0013_search",
    "0014_binaries",
    "0016_series",
    "0017_registration",
    "0018_streams",
    "0019_api_clients",
    "0020_ngsi",
    "0021_rights",
    "0022_deferred_indexes",
    "0023_key_index",
    "0024_entity_counts",
    "0025_mirror_history",
    "0026_kafka",
    "0027_mqtt_broker",
    "0028_inputs",
    "0029_outputs",
    "0030_uplink",
    "0031_object_shares",
    "0032_influx_points",
    "0033_installation",
    "0034_discrete_values",
    "0035_commands",
    "0036_settable_values",
    "0037_rules",
    "0038_imported_access",
    "0039_bridges",
    "0040_discovery",
    "0041_value_descriptions",
    "0042_allowed_destinations",
    "0043_sealed_history",
    "0044_pinned_charts",
    "0045_device_claims",
    "0046_device_settings",
    "0047_unavailable_values",
    "0048_login_sessions",
    "0049_home_assistant",
    "0050_influx_catalog",
    "0051_input_identity",
    "0052_audit",
    "0053_sites",
    "0054_value_origins",
    "0055_lookup_tables",
    "0056_filter_state",
    "0057_consumer_dead_letters",
    "0058_replays",
    "0059_current_values",
    "0060_kept_addresses",
    "0061_time_corrections",
    "0062_point_write_role",
    "0063_site_file_items",
    "0064_site_file_journal",
    "0065_reported_devices",
    "0066_link_state",
    "0067_rollouts",
    "0068_influx_policy_names",
    "0069_late_measurements",
    "0070_mqtt_packet_ids",
    "0071_losses",
    "0072_queue_origin",
    "0073_account_ids",
    "0074_waiting_messages",
    "0075_refills",
    "0076_table_options",
    "0077_reporting_intervals",
    "0078_rule_units",
    "0079_output_units",
    "0080_decoder_defaults",
    "0081_alarm_defaults",
    "0082_reading_times",
    "0083_secured_targets",
    "0084_site_defaults",
    "0085_influx_output_fields",
    "0086_rule_first_units",
    "0087_quarantine_per_use",
    "0088_vacated_addresses",
    "0089_kept_tables",
    "0090_literal_braces",
    "0091_dead_letter_field",
];

/// Every schema version, oldest first, with its SQL embedded in the binary.
pub static MIGRATIONS: LazyLock<Migrator> =
    LazyLock::new(|| Migrator::with_migrations(FILES.into_iter().map(parse_migration).collect()));

fn parse_migration((name, sql): (&'static str, &'static str)) -> Migration {
    let (number, description) = name.split_once('_').expect("invariant: migration names are <number>_<description>");
    let number = number.parse().expect("invariant: migration names are <number>_<description>");
    let description = description.replace('_', " ").into();
    Migration::new(number, description, MigrationType::Simple, sql.into_sql_str(), false)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::digest::hex;

    use super::*;

    #[test]
    fn all_migrations_are_listed_and_unchanged() {
        let directory = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations")).unwrap();
        let mut on_disk: Vec<_> = directory.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        on_disk.sort();
        assert_eq!(on_disk, FILES.map(|(name, _)| format!("{name}.sql")));
        let digests: Vec<_> =
            MIGRATIONS.iter().map(|migration| (migration.version, hex(&migration.checksum[..6]))).collect();
        assert_eq!(digests, RELEASED.map(|(version, digest)| (version, digest.to_owned())));
    }

    #[test]
    fn tables_in_stored_site_files_become_legacy_tables() {
        let database = rusqlite::Connection::open_in_memory().unwrap();
        let stored = r#"
            INSERT INTO revision_state VALUES ('previous', CAST('{"tables":{"a":{"key":"id"}},"b":null}' AS BLOB));
            INSERT INTO site_file_journal VALUES ('t', 'entry', CAST('{"document":{"tables":{"a":{}}}}' AS BLOB));
            INSERT INTO site_file_journal VALUES ('damaged', 'entry', x'ff')"#;
        for (name, sql) in FILES {
            if name == "0076_table_options" {
                database.execute_batch(stored).unwrap();
            }
            database.execute_batch(sql).unwrap();
        }
        let read = |sql: &str| database.query_row(sql, [], |row| row.get::<_, String>(0)).unwrap();
        let previous = read("SELECT CAST(body AS TEXT) FROM revision_state");
        assert_eq!(previous, r#"{"tables":{"a":{"key":"id","legacy":true}},"b":null}"#);
        let entry = read("SELECT CAST(content AS TEXT) FROM site_file_journal WHERE tenant = 't'");
        assert_eq!(entry, r#"{"document":{"tables":{"a":{"legacy":true}}}}"#);
    }

    #[test]
    fn only_braces_that_were_literal_are_encoded() {
        let database = rusqlite::Connection::open_in_memory().unwrap();
        let cases = [
            (
                false,
                r#"{"uri":"https://h/{a}","headers":{"x":"{}"}}"#,
                r#"{"uri":"https://h/%7Ba%7D","headers":{"x":"{}"}}"#,
            ),
            (false, r#"{"uri":"stream:s/{device}"}"#, r#"{"uri":"stream:s/{device}"}"#),
            (true, r#"{"uri":"mqtt://h/{device}"}"#, r#"{"uri":"mqtt://h/{device}"}"#),
            (false, "{damaged", "{damaged"),
        ];
        let insert =
            "INSERT INTO push(id, tenant, topic, non_persistent, consumer, created, target, expands_placeholders)
                      VALUES (?1, 't', 'q', 0, ?1, 0, ?2, ?3)";
        for (name, sql) in FILES {
            if name == "0090_literal_braces" {
                for (id, (expands, before, _)) in (1..).zip(cases) {
                    database.execute(insert, (id, before, expands)).unwrap();
                }
            }
            database.execute_batch(sql).unwrap();
        }
        for (id, (_, _, after)) in (1..).zip(cases) {
            let target =
                database.query_row("SELECT target FROM push WHERE id = ?", [id], |row| row.get::<_, String>(0));
            assert_eq!(target.unwrap(), after);
        }
    }

    #[test]
    fn stored_outputs_lose_the_former_field_for_dead_letters() {
        let database = rusqlite::Connection::open_in_memory().unwrap();
        let cases = [
            (r#"{"deadLetters":false,"uri":"http://h/"}"#, r#"{"uri":"http://h/"}"#),
            (r#"{"deadLetters":null,"uri":"http://h/"}"#, r#"{"uri":"http://h/"}"#),
            (r#"{"headers":{"deadLetters":"a"}}"#, r#"{"headers":{"deadLetters":"a"}}"#),
            ("{damaged", "{damaged"),
        ];
        let insert = "INSERT INTO push(id, tenant, topic, non_persistent, consumer, created, target)
                      VALUES (?1, 't', 'q', 0, ?1, 0, ?2)";
        for (name, sql) in FILES {
            if name == "0091_dead_letter_field" {
                for (id, (before, _)) in (1..).zip(cases) {
                    database.execute(insert, (id, before)).unwrap();
                }
            }
            database.execute_batch(sql).unwrap();
        }
        for (id, (_, after)) in (1..).zip(cases) {
            let target =
                database.query_row("SELECT target FROM push WHERE id = ?", [id], |row| row.get::<_, String>(0));
            assert_eq!(target.unwrap(), after);
        }
    }

    /// Prefixes of the migrations' SHA-384 checksums.
    const RELEASED: [(i64, &str); 90] = [
        (1, "3bb18ae48239"),
        (2, "29c9d020eb80"),
        (3, "e50638eb0372"),
        (4, "c640ca53ce42"),
        (5, "4b0abd551c4b"),
        (6, "611184d44e28"),
        (7, "501011713b28"),
        (8, "eeaace61da95"),
        (9, "05f3e6d427b3"),
        (10, "7b118fa51a87"),
        (11, "0a6b77bfbfa6"),
        (12, "36be10dede55"),
        (13, "1bdbc007183a"),
        (14, "5df0165092ac"),
        (16, "b209e4553b49"),
        (17, "1749c4304d46"),
        (18, "0d5a33971748"),
        (19, "a5c6c26521fb"),
        (20, "776c6750a8aa"),
        (21, "d3e77b2522ec"),
        (22, "0daf0d4ab921"),
        (23, "e8d95ceeb26c"),
        (24, "3175adebc017"),
        (25, "3d11b005d0c0"),
        (26, "e82b3dd59259"),
        (27, "ebcf701f095c"),
        (28, "8eb51826e203"),
        (29, "9bae4b459f00"),
        (30, "d0f020e639bb"),
        (31, "566a56440d2d"),
        (32, "8f162f407729"),
        (33, "0fef1060a6cc"),
        (34, "3746dac81fca"),
        (35, "c232bb7016af"),
        (36, "61187056ab6c"),
        (37, "363985cdd80b"),
        (38, "ab9d98fbf521"),
        (39, "d45d26cea759"),
        (40, "c265d2b55c42"),
        (41, "91fd9d9f01ae"),
        (42, "24a316880bbd"),
        (43, "50dcae161e4e"),
        (44, "f8726f761e74"),
        (45, "6d9ccae2c7ed"),
        (46, "f27ffef1316e"),
        (47, "f6a070c60641"),
        (48, "a0e43d1a48e0"),
        (49, "77250020368e"),
        (50, "d988aa0cb92c"),
        (51, "be8ea9aefcef"),
        (52, "27d629ece79f"),
        (53, "5e592c08c2cf"),
        (54, "ed3466ee641f"),
        (55, "487654b18c21"),
        (56, "45d3c2ddb1f6"),
        (57, "39e5933c2dc3"),
        (58, "f95c57582537"),
        (59, "a2e23fbe06bb"),
        (60, "5955081174f4"),
        (61, "5b508f9aa032"),
        (62, "ddf9b99f7211"),
        (63, "c40ba11a18f8"),
        (64, "34438e3813ea"),
        (65, "d74c35b17153"),
        (66, "91154468c875"),
        (67, "1857d19669d0"),
        (68, "cad106aff3e3"),
        (69, "a5cb3c988f3a"),
        (70, "6e9acb691ac1"),
        (71, "f417227140c9"),
        (72, "acda0870d7d0"),
        (73, "26942984229f"),
        (74, "b4320bd04a2e"),
        (75, "90e611a48107"),
        (76, "1d7709243f55"),
        (77, "829596145dc6"),
        (78, "bfeefd12135d"),
        (79, "1def1f721cde"),
        (80, "48b96576045e"),
        (81, "64c02a1e0b96"),
        (82, "d68a3e20dce9"),
        (83, "afbe166423a4"),
        (84, "6a70a8254e8f"),
        (85, "9c7fee99dcaf"),
        (86, "6fc097088acf"),
        (87, "c38c20b41b08"),
        (88, "d8424757f81e"),
        (89, "8f7ef9f5d0e9"),
        (90, "d113a0740481"),
        (91, "65781bc8e6a7"),
    ];
}
