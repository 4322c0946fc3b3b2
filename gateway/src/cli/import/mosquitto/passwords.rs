//! Parses a password file, which has `NAME:HASH` on each line.

use std::collections::BTreeMap;

use tidegate_server::access::{check_password_hash, is_guest};

use super::source::{Findings, SourceLine};

/// The hash of each user.
pub(super) type PasswordFile = BTreeMap<String, String>;

pub(super) fn parse(lines: &[SourceLine], findings: &mut Findings) -> PasswordFile {
    let mut hashes = PasswordFile::new();
    let mut ambiguous = Vec::new();
    for line in lines {
        match parse_line(line) {
            Ok((name, hash)) => {
                let earlier = hashes.insert(name.to_owned(), hash.to_owned());
                // Mosquitto's versions disagree about which line counts.
                if earlier.is_some_and(|earlier| earlier != hash) {
                    findings.problem(&line.origin, format!("user {name} has two passwords; remove one of the lines"));
                    ambiguous.push(name);
                }
            }
            Err(reason) => findings.problem(&line.origin, reason),
        }
    }
    for name in ambiguous {
        hashes.remove(name);
    }
    hashes
}

fn parse_line(line: &SourceLine) -> Result<(&str, &str), String> {
    line.check_encoding()?;
    let mut fields = line.text.split(':').map(str::trim_ascii);
    let (Some(name), Some(hash)) = (fields.next(), fields.next()) else {
        return Err("the line is not NAME:HASH".to_owned());
    };
    if name.is_empty() || is_guest(name) {
        return Err("the user name is empty or reserved".to_owned());
    }
    check_password_hash(hash).map_err(|reason| format!("user {name}: {reason}"))?;
    Ok((name, hash))
}
