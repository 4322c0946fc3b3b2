//! Runs command lines whose arguments contain no spaces.

use serde_json::Value;

use crate::harness::Gateway;

/// Returns the standard output of a command that must succeed, with single spaces between its columns.
#[track_caller]
pub(super) fn run(gateway: &Gateway, line: &str) -> String {
    let (succeeded, stdout, stderr) = gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
    assert!(succeeded, "{line}: {stderr}");
    stdout.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub(super) fn run_json(gateway: &Gateway, line: &str) -> Value {
    serde_json::from_str(&run(gateway, &format!("{line} --json"))).unwrap()
}

#[track_caller]
pub(super) fn assert_prints(gateway: &Gateway, line: &str, text: &str) {
    let stdout = run(gateway, line);
    assert!(stdout.contains(text), "{line}: {stdout}");
}

#[track_caller]
pub(super) fn assert_fails(gateway: &Gateway, line: &str, reason: &str) {
    let (succeeded, stdout, stderr) = gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
    assert!(!succeeded && stderr.contains(reason), "{line}: {stdout}{stderr}");
}
