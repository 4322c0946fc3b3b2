//! Parses an ACL file into the lines of `TopicPermissions::acl`, which the broker evaluates as Mosquitto does.

use std::collections::BTreeMap;

use tidegate_broker::{check_acl_line, denied_filter, is_reserved, is_reserved_for_reading};
use tidegate_server::access::{ANONYMOUS_USER, UNKNOWN_USER};

use super::source::{Findings, SourceLine, split_word};

const GRANTS: [&str; 3] = ["read", "write", "readwrite"];
const DENY: &str = "deny";

#[derive(Default)]
pub(super) struct AclFile {
    anonymous: AclSection,
    users: BTreeMap<String, AclSection>,
    patterns: AclSection,
}

#[derive(Default)]
struct AclSection {
    origin: String,
    lines: Vec<String>,
    /// The lines that deny, each with its origin.
    denials: Vec<SourceLine>,
    /// Set if a line that may deny something was not understood.
    is_broken: bool,
}

/// Whom the `topic` lines concern.
#[derive(Clone, Copy)]
enum SectionOwner<'a> {
    Anonymous,
    User(&'a str),
    /// After a line that may have been meant as a `user` line.
    Unknown,
}

impl AclFile {
    pub(super) fn parse(lines: &[SourceLine], findings: &mut Findings) -> Self {
        let mut file = Self::default();
        let mut owner = SectionOwner::Anonymous;
        for line in lines {
            match (split_word(&line.text), owner) {
                (("user", name), _) if !name.is_empty() && line.check_encoding().is_ok() => {
                    file.user_section(name).origin.clone_from(&line.origin);
                    owner = SectionOwner::User(name);
                }
                (("pattern", _), _) => file.patterns.add(line, "all users", findings),
                (("topic", _), SectionOwner::Anonymous) => file.anonymous.add(line, "anonymous clients", findings),
                (("topic", _), SectionOwner::User(name)) => {
                    file.user_section(name).add(line, &format!("user {name}"), findings);
                }
                (("topic", _), SectionOwner::Unknown) => {
                    let reason = "it follows a broken line, so its user is unknown";
                    file.patterns.skip(line, reason, !is_grant(line), "all users", findings);
                }
                _ => {
                    let reason = "expected 'user NAME', 'topic ACCESS TOPIC' or 'pattern ACCESS TOPIC' in UTF-8";
                    let may_deny = line.text.to_lowercase().contains(DENY);
                    file.patterns.skip(line, reason, may_deny, "all users", findings);
                    owner = SectionOwner::Unknown;
                }
            }
        }
        file
    }

    fn user_section(&mut self, name: &str) -> &mut AclSection {
        self.users.entry(name.to_owned()).or_default()
    }

    /// The name and origin of each `user` line.
    pub(super) fn users(&self) -> impl Iterator<Item = (&str, &str)> {
        self.users.iter().map(|(name, section)| (name.as_str(), section.origin.as_str()))
    }

    /// The `deny` lines that depend on the name of the user: those below a `user` line, and the patterns that have one
    /// of `placeholders`.
    pub(super) fn denials_by_name<'a>(&'a self, placeholders: &'a [&str]) -> impl Iterator<Item = &'a SourceLine> {
        let has_name = |line: &&SourceLine| placeholders.iter().any(|placeholder| line.text.contains(placeholder));
        let patterns = self.patterns.denials.iter().filter(has_name);
        patterns.chain(self.users.values().flat_map(|section| &section.denials))
    }

    /// The lines that apply to a user or a guest. Returns `None` if they may lack a denial.
    pub(super) fn lines_for(&self, user: &str) -> Option<Vec<String>> {
        let own = match user {
            ANONYMOUS_USER => Some(&self.anonymous),
            // This guest can log in with the name of any section.
            UNKNOWN_USER if self.users.values().any(|section| section.is_broken) => return None,
            UNKNOWN_USER => None,
            _ => self.users.get(user),
        };
        let sections = own.into_iter().chain([&self.patterns]);
        if sections.clone().any(|section| section.is_broken) {
            return None;
        }
        Some(sections.flat_map(|section| section.lines.clone()).collect())
    }
}

impl AclSection {
    fn add(&mut self, line: &SourceLine, concerned: &str, findings: &mut Findings) {
        match normalize(line) {
            Ok(normalized) => {
                if denied_filter(&normalized).is_some() {
                    self.denials.push(line.clone());
                }
                self.lines.push(normalized);
                if let Some(text) = caveat(line) {
                    findings.note(&line.origin, text);
                }
            }
            Err(reason) => self.skip(line, &reason, !is_grant(line), concerned, findings),
        }
    }

    fn skip(&mut self, line: &SourceLine, reason: &str, may_deny: bool, concerned: &str, findings: &mut Findings) {
        if may_deny {
            self.is_broken = true;
            findings
                .problem(&line.origin, format!("{reason}; it may deny access, so the import leaves out {concerned}"));
        } else {
            findings.problem(&line.origin, format!("{reason}; the line grants nothing"));
        }
    }
}

/// Splits a line into `topic` or `pattern`, the access and the filter. A filter without spaces needs no access.
fn split_rule(line: &SourceLine) -> (&str, &str, &str) {
    let (kind, rest) = split_word(&line.text);
    match split_word(rest) {
        (filter, "") if filter != DENY => (kind, "readwrite", filter),
        (access, filter) => (kind, access, filter),
    }
}

fn is_grant(line: &SourceLine) -> bool {
    let (_, access, filter) = split_rule(line);
    // The space after `deny` may be missing.
    GRANTS.contains(&access) && !filter.starts_with(DENY)
}

fn normalize(line: &SourceLine) -> Result<String, String> {
    line.check_encoding()?;
    let (kind, access, filter) = split_rule(line);
    if access != DENY && !GRANTS.contains(&access) {
        return Err("the access must be read, write, readwrite or deny".to_owned());
    }
    if filter.contains(" #") || filter.contains("\t#") {
        return Err("a comment needs a line of its own".to_owned());
    }
    let normalized = format!("{kind} {access} {filter}");
    check_acl_line(&normalized).map_err(|reason| format!("the line {reason}"))?;
    Ok(normalized)
}

/// Why a valid line may not do what its author expects.
fn caveat(line: &SourceLine) -> Option<&'static str> {
    let (kind, access, filter) = split_rule(line);
    let has_inner_placeholder = |level: &str| level.len() > 2 && (level.contains("%u") || level.contains("%c"));
    let grants_nothing = if access == "write" { is_reserved(filter) } else { is_reserved_for_reading(filter) };
    if access != DENY && grants_nothing {
        Some("the gateway reserves these topics, so the line grants nothing")
    } else if kind == "pattern" && filter.split('/').any(has_inner_placeholder) {
        Some("%u and %c are replaced inside a level, as up to Mosquitto 2.0; version 2.1 does not do that")
    } else if access != DENY && line.text.contains('\t') {
        Some("the line grants access here, but Mosquitto may have ignored it because of its tab")
    } else {
        None
    }
}
