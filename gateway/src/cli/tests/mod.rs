//! Tests of the definition of the command line.

#![allow(clippy::unwrap_used, reason = "tests")]

mod conventions;

use super::*;

#[track_caller]
fn assert_usage_error(arguments: &[&str], reason: &str) {
    let error = Cli::try_parse_from(["tidegate"].iter().chain(arguments)).err().unwrap();
    assert_eq!(error.exit_code(), 2, "{arguments:?}: {error}");
    assert!(error.to_string().contains(reason), "{arguments:?}: {error}");
}

#[test]
fn plugin_settings_must_be_json() {
    for arguments in [
        &["plugin", "check", "mine.wasm", "--settings", "{"][..],
        &["plugin", "upload", "mine.wasm", "--settings", "{"],
        &["plugin", "roll", "7", "mine", "2", "--settings", "{"],
    ] {
        assert_usage_error(arguments, "EOF while parsing an object at line 1 column 1");
    }
}

#[test]
fn last_messages_require_a_subscription() {
    assert_usage_error(&["plugin", "try", "mine", "--last", "7"], "--subscription <NAME|ID>");
}

#[test]
fn name_instead_of_an_id_error_says_where_to_find_ids() {
    let listen = ["listen", "--subscription", "s", "--subscriber", "a", "--subscribe", "--source", "pump"];
    assert_usage_error(&listen, "GET /inventory/managedObjects lists them");
}

#[test]
fn demo_duration_is_limited() {
    for seconds in ["9", "601", "x"] {
        assert_usage_error(&["demo", "--seconds", seconds], "--seconds");
    }
}
