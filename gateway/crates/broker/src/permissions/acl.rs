//! The lines of a Mosquitto ACL file, and the rules that all permissions are compiled to.
//!
//! The lines are kept instead of being translated, because they differ from the gateway's own filters in several ways,
//! and a translation would widen or narrow a device's rights:
//!
//! - A `topic` line that allows overrides a `pattern` line that denies.
//! - A filter that starts with a wildcard does not apply to topics that start with `$`.
//! - A name may add levels to a pattern, and a wildcard in the user name or client id disables all patterns.
//! - Braces are ordinary characters, and so are `%u` and `%c` in a `topic` line.

use tidegate_server::mqtt::topics::{check_filter, filter_covers, filters_overlap};

const USER: &str = "%u";
const CLIENT: &str = "%c";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grant {
    Deny,
    Read,
    Write,
    ReadWrite,
}

impl Grant {
    pub(crate) fn includes(self, needed: Self) -> bool {
        self == needed || self == Self::ReadWrite
    }
}

/// Allows or denies the topics of a filter to one client.
pub(crate) struct AccessRule {
    pub(crate) grant: Grant,
    pub(crate) filter: String,
    pub(crate) skips_dollar_topics: bool,
}

impl AccessRule {
    /// Whether all topics of `name` are allowed. Returns `None` if that is left to later rules.
    pub(crate) fn decide(&self, needed: Grant, name: &str) -> Option<bool> {
        if self.skips_dollar_topics && name.starts_with('$') {
            None
        } else if self.grant == Grant::Deny {
            filters_overlap(&self.filter, name).then_some(false)
        } else {
            (self.grant.includes(needed) && filter_covers(&self.filter, name)).then_some(true)
        }
    }
}

struct AclLine<'a> {
    is_pattern: bool,
    grant: Grant,
    filter: &'a str,
}

impl<'a> AclLine<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        let is_pattern = match words.next()? {
            "topic" => false,
            "pattern" => true,
            _ => return None,
        };
        let grant = match words.next()? {
            "deny" => Grant::Deny,
            "read" => Grant::Read,
            "write" => Grant::Write,
            "readwrite" => Grant::ReadWrite,
            _ => return None,
        };
        // With a stray space, a line would silently deny nothing.
        let filter = words.next().filter(|filter| !filter.is_empty() && filter.trim_ascii() == *filter)?;
        Some(Self { is_pattern, grant, filter })
    }

    fn to_rule(&self, user: &str, client_id: Option<&str>) -> Option<AccessRule> {
        let has_wildcard = |name: &str| name.contains(['+', '#']);
        let lacks_client = client_id.is_none() && self.filter.contains(CLIENT);
        let filter = if !self.is_pattern {
            self.filter.to_owned()
        } else if has_wildcard(user) || client_id.is_some_and(has_wildcard) || lacks_client {
            return None;
        } else {
            insert_names(self.filter, (USER, user), (CLIENT, client_id.unwrap_or_default()))
        };
        Some(AccessRule { grant: self.grant, skips_dollar_topics: !filter.starts_with('$'), filter })
    }
}

/// Validates a line such as `pattern read cmnd/%u/#`.
///
/// # Errors
/// Returns the reason, as the rest of a sentence about the line.
pub fn check_acl_line(line: &str) -> Result<(), String> {
    let line = AclLine::parse(line).ok_or(
        "must be 'topic' or 'pattern', then 'read', 'write', 'readwrite' or 'deny', then a filter, with one space \
         between them",
    )?;
    check_filter(line.filter).map_err(|reason| format!("has an invalid filter: {reason}"))
}

/// The filter of a line that denies.
pub fn denied_filter(line: &str) -> Option<&str> {
    AclLine::parse(line).filter(|line| line.grant == Grant::Deny).map(|line| line.filter)
}

/// The rules of valid lines, in the order in which Mosquitto applies them.
pub(crate) fn acl_rules(lines: &[String], user: &str, client_id: Option<&str>) -> Vec<AccessRule> {
    let mut lines: Vec<_> = lines.iter().filter_map(|line| AclLine::parse(line)).collect();
    lines.sort_by_key(|line| (line.is_pattern, line.grant != Grant::Deny));
    lines.iter().filter_map(|line| line.to_rule(user, client_id)).collect()
}

/// Replaces two placeholders, each of which is given with its name.
pub(crate) fn insert_names(filter: &str, user: (&str, &str), client: (&str, &str)) -> String {
    // Replacing one after the other would expand a placeholder in the first name.
    let parts: Vec<_> = filter.split(user.0).map(|part| part.replace(client.0, client.1)).collect();
    parts.join(user.1)
}
