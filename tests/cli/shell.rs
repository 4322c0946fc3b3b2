//! Runs command lines whose arguments contain no spaces.

use std::fs::File;
use std::io::{BufRead as _, BufReader};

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

/// The first `count` lines that a command prints to a terminal.
pub(super) fn lines_in_terminal(gateway: &Gateway, arguments: &[&str], count: usize) -> Vec<String> {
    let terminal = nix::pty::openpty(None, None).unwrap();
    let mut child = gateway.cli_command(arguments, "").stdout(terminal.slave).spawn().unwrap();
    let mut screen = BufReader::new(File::from(terminal.master));
    let lines = (&mut screen).lines().take(count).map(Result::unwrap).collect();
    assert!(child.wait().unwrap().success());
    lines
}
