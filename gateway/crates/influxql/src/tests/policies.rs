//! The names and durations of retention policies.

use serde_json::{Value, json};

use super::memory::MemoryStorage;
use super::{assert_error, options, outcome, outcome_with, response, sample};
use crate::{QueryOptions, Storage as _};

/// Runs a statement that must succeed, and returns its warnings, one on each line.
#[track_caller]
fn warnings(storage: &MemoryStorage, text: &str) -> String {
    let body: Value = serde_json::from_str(&response(storage, &options(), text)).expect("JSON");
    let result = &body["results"][0];
    assert!(result["error"].is_null(), "{text}: {result}");
    let messages = result["messages"].as_array().into_iter().flatten();
    Vec::from_iter(messages.filter_map(|message| message["text"].as_str())).join("\n")
}

fn names(storage: &MemoryStorage, database: &str) -> String {
    storage.policy_names(database).expect("a database").as_slice().join(" ")
}

#[test]
fn a_new_database_has_the_policy_that_its_statements_name() {
    for (statements, expected) in [
        ("CREATE DATABASE x", "autogen"),
        ("CREATE DATABASE x WITH DURATION 7d", "autogen"),
        ("CREATE DATABASE x WITH DURATION 7d REPLICATION 1 SHARD DURATION INF NAME \"2 y\"; CREATE DATABASE x", "2 y"),
        ("CREATE DATABASE x; CREATE RETENTION POLICY y ON x DURATION 1w REPLICATION 1 DEFAULT", "y"),
        ("CREATE DATABASE x WITH NAME y; DROP RETENTION POLICY autogen ON x; DROP RETENTION POLICY y ON z", "y"),
        ("CREATE DATABASE x WITH NAME y; DROP RETENTION POLICY y ON x", "autogen"),
        ("CREATE DATABASE x; ALTER RETENTION POLICY default ON x DEFAULT DURATION 1d", "default autogen"),
    ] {
        let storage = sample();
        // Clients repeat their statements at each start.
        for _ in 0..2 {
            for statement in statements.split(';').skip(usize::from(storage.policy_names("x").is_some())) {
                warnings(&storage, statement);
            }
            assert_eq!(names(&storage, "x"), expected, "{statements}");
        }
        assert_eq!(outcome(&storage, "SHOW DATABASES"), r#"[["d"],["x"]]"#);
    }
}

#[test]
fn a_second_policy_is_refused() {
    let storage = sample();
    warnings(&storage, "CREATE DATABASE named WITH NAME raw");
    warnings(&storage, "CREATE DATABASE empty");
    for (text, database) in [
        ("CREATE RETENTION POLICY year ON d DURATION 52w REPLICATION 1 DEFAULT", "d"),
        ("CREATE RETENTION POLICY year ON named DURATION 52w REPLICATION 1 DEFAULT", "named"),
        ("CREATE RETENTION POLICY year ON empty DURATION 52w REPLICATION 1", "empty"),
        ("CREATE DATABASE empty WITH NAME year", "empty"),
        ("ALTER RETENTION POLICY year ON d DURATION 52w", "d"),
        ("SELECT f FROM year.m", "d"),
        ("SHOW FIELD KEYS FROM named.year.m", "named"),
    ] {
        assert_error(&storage, text, "Keep other points in another database");
        assert_error(&storage, text, &format!(r#"send ALTER RETENTION POLICY "year" ON "{database}" DEFAULT"#));
    }
    assert_error(&storage, "SELECT f FROM named.autogen.m", "retention policy not found: autogen");
    assert_eq!(["d", "named", "empty"].map(|database| names(&storage, database)), ["autogen", "raw", "autogen"]);
}

#[test]
fn a_further_name_reads_the_same_points_until_it_is_dropped() {
    let storage = sample();
    let shared = r#""year", "autogen" are names of one retention policy, and have the same points"#;
    assert_eq!(warnings(&storage, "ALTER RETENTION POLICY year ON d DEFAULT"), shared);
    assert_eq!(warnings(&storage, "SHOW RETENTION POLICIES"), shared);
    let rows = json!([["year", "17520h0m0s", "168h0m0s", 1, true], ["autogen", "17520h0m0s", "168h0m0s", 1, false]]);
    assert_eq!(outcome(&storage, "SHOW RETENTION POLICIES"), rows.to_string());
    for source in ["m", "year.m", "d.year./m/", "autogen.m", "(SELECT f FROM year.m)"] {
        assert_eq!(outcome(&storage, &format!("SELECT count(f) FROM {source}")), "[[0,4]]", "{source}");
    }
    let in_request = QueryOptions { retention_policy: "year".to_owned(), ..options() };
    assert_eq!(outcome_with(&storage, &in_request, "SELECT count(f) FROM m"), "[[0,4]]");

    assert_eq!(warnings(&storage, "DROP RETENTION POLICY autogen ON d"), shared);
    assert_error(&storage, "SELECT f FROM autogen.m", "retention policy not found: autogen");
    assert_error(&storage, "DROP RETENTION POLICY year ON d", "`tidegate device delete`");
}

#[test]
fn a_duration_that_is_not_enforced_gets_a_warning() {
    let storage = sample();
    for (text, duration) in [
        ("CREATE DATABASE x WITH DURATION 52w NAME y", "364d"),
        ("CREATE RETENTION POLICY y ON x DURATION 90m REPLICATION 1", "1h30m0s"),
        ("ALTER RETENTION POLICY autogen ON d DURATION INF", "INF"),
    ] {
        let warning = warnings(&storage, text);
        assert!(warning.starts_with(&format!("the duration {duration} is not enforced")), "{warning}");
        assert!(warning.contains("730 days") && warning.contains("`tidegate retention update DAYS`"), "{warning}");
    }
    assert_eq!(warnings(&storage, "ALTER RETENTION POLICY y ON x DURATION 730d"), "");
    assert_eq!(warnings(&storage, "ALTER RETENTION POLICY z ON x DURATION 1d DEFAULT").lines().count(), 2);
}

#[test]
fn names_have_limits() {
    let storage = sample();
    for name in ["", "a/b", &"é".repeat(256)] {
        assert_error(&storage, &format!("ALTER RETENTION POLICY \"{name}\" ON d DEFAULT"), "invalid retention policy");
    }
    for number in 1..8 {
        warnings(&storage, &format!("ALTER RETENTION POLICY p{number} ON d DEFAULT"));
    }
    assert_error(&storage, "ALTER RETENTION POLICY p8 ON d DEFAULT", "can have 8 names");
    warnings(&storage, "ALTER RETENTION POLICY p1 ON d DEFAULT");
    assert_error(&storage, "ALTER RETENTION POLICY p1 ON x DEFAULT", "database not found: x");
}
