//! Scripts that were written for a released version must keep working.

use clap::FromArgMatches as _;
use clap::error::ErrorKind;

use crate::cli::{Cli, command_line};

const COMMANDS_0_4: &str = include_str!("commands-0.4.txt");

#[test]
fn every_command_and_option_of_version_0_4_parses() {
    let mut cli = command_line();
    let mut parse = |line: &str| {
        let matches = cli.try_get_matches_from_mut(line.split(' '))?;
        Cli::from_arg_matches(&matches)
    };
    let mut failures = Vec::new();
    let mut command = "";
    for line in COMMANDS_0_4.lines().filter(|line| !line.starts_with('#')) {
        if !line.starts_with(' ') {
            command = line;
            if let Err(error) = parse(command) {
                failures.push(format!("{command}: {error}"));
            }
            continue;
        }
        for argument in line.split_whitespace() {
            // An option can require another one, or exclude one that the command already has.
            if let Err(error) = parse(&format!("{command} {argument}"))
                && !matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::ArgumentConflict)
            {
                failures.push(format!("{command} {argument}: {error}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
