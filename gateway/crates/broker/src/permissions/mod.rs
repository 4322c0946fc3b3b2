//! Which ordinary topics a user may publish to and receive.
//!
//! A user's permissions are compiled to a list of rules for each client. The first rule that matches a topic decides.

pub(crate) mod acl;
pub(crate) mod precision;
pub(crate) mod refusing_session;
pub(crate) mod reserved_topics;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_server::mqtt::topics::{check_filter, filter_covers, filters_overlap};

use self::acl::{AccessRule, Grant, acl_rules, check_acl_line, denied_filter, insert_names};
use self::reserved_topics::{is_reserved, is_reserved_for_reading};

const MAX_FILTERS: usize = 100;
const MAX_FILTER_BYTES: usize = 1_024;
const MAX_ACL_LINES: usize = 2_000;
const MAX_ACL_BYTES: usize = 128 << 10;
const USER: &str = "{user}";
const CLIENT: &str = "{client}";

/// The filters that an administrator has allowed a user. They can contain `{user}` and `{client}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct TopicPermissions {
    /// The topics that the user may publish to.
    pub publish: Vec<String>,
    /// The topics that the user may receive.
    pub subscribe: Vec<String>,
    /// The topics that the user may neither publish to nor receive, whatever the other lists allow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// Lines of a Mosquitto ACL file, for the topics that no other list matches.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<String>,
}

impl TopicPermissions {
    /// Validates the filters.
    ///
    /// # Errors
    /// Names the first invalid filter.
    pub fn check(&self) -> Result<(), InvalidInput> {
        for (field, filters) in [("publish", &self.publish), ("subscribe", &self.subscribe), ("deny", &self.deny)] {
            if filters.len() > MAX_FILTERS {
                return Err(InvalidInput::new(field, format!("must have at most {MAX_FILTERS} filters")));
            }
            for (index, filter) in filters.iter().enumerate() {
                let checked = check_pattern(filter, field == "publish");
                checked.map_err(|reason| InvalidInput::new(&format!("{field}[{index}]"), reason))?;
            }
        }
        if self.acl.len() > MAX_ACL_LINES || self.acl.iter().map(String::len).sum::<usize>() > MAX_ACL_BYTES {
            let reason = format!("must have at most {MAX_ACL_LINES} lines and {MAX_ACL_BYTES} bytes; use wildcards");
            return Err(InvalidInput::new("acl", reason));
        }
        for (index, line) in self.acl.iter().enumerate() {
            check_acl_line(line).map_err(|reason| InvalidInput::new(&format!("acl[{index}]"), reason))?;
        }
        Ok(())
    }

    /// The ACL lines that deny topics which `publish` or `subscribe` allow. Those two lists take precedence.
    #[must_use]
    pub fn overridden_denials(&self) -> Vec<&str> {
        let is_overridden = |line: &&str| {
            let Some(denied) = denied_filter(line).map(widen_placeholders) else { return false };
            let mut allowed = self.publish.iter().chain(&self.subscribe);
            allowed.any(|filter| filters_overlap(&widen_placeholders(filter), &denied))
                && !self.deny.iter().any(|filter| filter_covers(&widen_placeholders(filter), &denied))
        };
        self.acl.iter().map(String::as_str).filter(is_overridden).collect()
    }

    /// Fills in the placeholders for a user without a client. Permissions with `{client}` are for clients only.
    pub(super) fn for_user(&self, user: &str) -> TopicAccess {
        self.compile(user, None)
    }

    /// Fills in the placeholders for one client.
    pub(super) fn for_client(&self, user: &str, client_id: &str) -> TopicAccess {
        self.compile(user, Some(client_id))
    }

    fn compile(&self, user: &str, client_id: Option<&str>) -> TopicAccess {
        let mut rules = Vec::new();
        let lists = [(Grant::Deny, &self.deny), (Grant::Write, &self.publish), (Grant::Read, &self.subscribe)];
        for (grant, filters) in lists {
            for filter in filters.iter().filter(|filter| client_id.is_some() || !filter.contains(CLIENT)) {
                match expand(filter, user, client_id.unwrap_or_default()) {
                    Some(filter) => rules.push(AccessRule { grant, filter, skips_dollar_topics: false }),
                    // Ignoring the filter would widen the client's rights.
                    None if grant == Grant::Deny => return TopicAccess::default(),
                    None => {}
                }
            }
        }
        rules.extend(acl_rules(&self.acl, user, client_id));
        TopicAccess { is_admin: false, has_acl: !self.acl.is_empty(), rules }
    }
}

fn check_pattern(filter: &str, is_for_publishing: bool) -> Result<(), String> {
    if filter.is_empty() || filter.len() > MAX_FILTER_BYTES {
        return Err(format!("must have 1 to {MAX_FILTER_BYTES} bytes"));
    }
    check_filter(filter).map_err(|reason| format!("is not a topic filter: {reason}"))?;
    if is_reserved_for_reading(filter) {
        return Err(
            "is reserved for another API, which uses roles; start ordinary topics with another level".to_owned()
        );
    }
    if is_for_publishing && is_reserved(filter) {
        return Err("is reserved for the broker's statistics, which clients can only subscribe to".to_owned());
    }
    let has_mosquitto_placeholder = filter.split('/').any(|level| matches!(level, "%u" | "%c"));
    if has_mosquitto_placeholder || filter.replace(USER, "").replace(CLIENT, "").contains(['{', '}']) {
        return Err(format!("has an unknown placeholder; use {USER} or {CLIENT}"));
    }
    Ok(())
}

/// Replaces each level that has a placeholder with `+`, so that the filter applies to every client.
fn widen_placeholders(filter: &str) -> String {
    let has_placeholder = |level: &str| [USER, CLIENT, "%u", "%c"].iter().any(|name| level.contains(name));
    let levels: Vec<_> = filter.split('/').map(|level| if has_placeholder(level) { "+" } else { level }).collect();
    levels.join("/")
}

/// Returns `None` if a name would add a level or a wildcard to the filter.
fn expand(filter: &str, user: &str, client_id: &str) -> Option<String> {
    let is_unsafe = |placeholder: &str, name: &str| filter.contains(placeholder) && name.contains(['/', '+', '#']);
    if is_unsafe(USER, user) || is_unsafe(CLIENT, client_id) {
        return None;
    }
    Some(insert_names(filter, (USER, user), (CLIENT, client_id)))
}

/// What one client may do with ordinary topics. The default allows nothing.
#[derive(Default)]
pub struct TopicAccess {
    is_admin: bool,
    has_acl: bool,
    rules: Vec<AccessRule>,
}

impl TopicAccess {
    pub(super) const ADMIN: Self = Self { is_admin: true, has_acl: false, rules: Vec::new() };

    pub(super) fn memory_bytes(&self) -> usize {
        self.rules.iter().map(|rule| 2 * size_of::<String>() + rule.filter.len()).sum()
    }

    /// Whether the client may publish to this topic, or to all topics of this filter.
    #[must_use]
    pub fn may_publish(&self, name: &str) -> bool {
        self.allows(Grant::Write, name)
    }

    /// Whether the client may publish to this topic by a filter that names its first level, unlike `#`.
    pub(super) fn may_publish_by_name(&self, topic: &str) -> bool {
        let mut named = self.rules.iter().filter(|rule| !rule.filter.starts_with(['#', '+']));
        self.is_admin || named.any(|rule| rule.decide(Grant::Write, topic) == Some(true))
    }

    /// Whether the client may receive this topic, or all topics of this filter.
    #[must_use]
    pub fn may_receive(&self, name: &str) -> bool {
        self.allows(Grant::Read, name)
    }

    fn allows(&self, needed: Grant, name: &str) -> bool {
        self.is_admin || self.decide(needed, name).unwrap_or(false)
    }

    /// Whether the first rule that applies allows the access. `None` if no rule applies.
    fn decide(&self, needed: Grant, name: &str) -> Option<bool> {
        self.rules.iter().find_map(|rule| rule.decide(needed, name))
    }

    /// Tells the user what to do about a refusal. Allowing a topic is the wrong advice if it is denied on purpose.
    pub(super) fn advice(&self, user: &str, needed: Grant, name: &str) -> String {
        let is_denied = self.decide(needed, name) == Some(false);
        if is_denied {
            return "a deny filter or ACL line forbids it; see: tidegate mqtt permissions".to_owned();
        }
        let option = if needed == Grant::Write { "--publish" } else { "--subscribe" };
        format!("allow it with: tidegate mqtt allow {user} {option} FILTER")
    }

    /// Whether any rule allows the client to publish.
    #[must_use]
    pub fn may_publish_anything(&self) -> bool {
        self.is_admin || self.rules.iter().any(|rule| rule.grant.includes(Grant::Write))
    }

    /// Whether a subscription is granted. It still receives only the allowed topics.
    pub(super) fn may_subscribe(&self, filter: &str) -> bool {
        // Mosquitto grants every subscription, and a device may disconnect if one is refused.
        if self.is_admin || self.has_acl {
            return true;
        }
        let filters = |grant: Grant| self.rules.iter().filter(move |rule| rule.grant == grant).map(|rule| &rule.filter);
        filters(Grant::Read).any(|allowed| filters_overlap(allowed, filter))
            && !filters(Grant::Deny).any(|denied| filter_covers(denied, filter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(lines: &[&str]) -> TopicPermissions {
        TopicPermissions { acl: lines.iter().map(ToString::to_string).collect(), ..Default::default() }
    }

    #[test]
    fn deny_overrides_every_grant() {
        let deny = vec!["door/lock/#".to_owned(), "log/{client}".to_owned()];
        let all = vec!["#".to_owned()];
        let mut permissions = TopicPermissions { publish: all.clone(), subscribe: all, deny, acl: Vec::new() };
        let access = permissions.for_client("ann", "pc");
        assert!(access.may_subscribe("door/#") && !access.may_subscribe("door/lock/+"));
        assert!(!permissions.for_client("ann", "a/b").may_publish("log/a/b"));
        assert!(
            permissions.for_user("ann").may_publish("door/bell/+")
                && !permissions.for_user("ann").may_publish("door/+")
        );
        permissions.acl.push("topic readwrite door/lock".to_owned());
        let access = permissions.for_client("ann", "pc");
        for (topic, is_allowed) in [("door/bell", true), ("$aws/x", true), ("door/lock", false), ("log/pc", false)] {
            assert_eq!((access.may_publish(topic), access.may_receive(topic)), (is_allowed, is_allowed), "{topic}");
        }
    }

    #[test]
    fn a_denied_topic_gets_no_advice_to_allow_it() {
        let access = acl(&["topic readwrite cmnd/#", "topic deny cmnd/heater/#"]).for_client("ann", "pc");
        assert!(
            access.advice("ann", Grant::Write, "cmnd/heater/POWER").starts_with("a deny filter or ACL line forbids it")
        );
        assert!(access.advice("ann", Grant::Write, "tele/x").ends_with("tidegate mqtt allow ann --publish FILTER"));
    }

    #[test]
    fn filters_that_override_a_denying_line_are_found() {
        let mut permissions = acl(&["topic deny cmnd/heater/#", "pattern deny log/%c", "topic write cmnd/#"]);
        permissions.publish.push("cmnd/fan/#".to_owned());
        assert!(permissions.overridden_denials().is_empty());
        permissions.publish.push("cmnd/#".to_owned());
        permissions.subscribe.push("log/{user}".to_owned());
        assert_eq!(permissions.overridden_denials(), ["topic deny cmnd/heater/#", "pattern deny log/%c"]);
        permissions.deny.push("cmnd/heater/#".to_owned());
        assert_eq!(permissions.overridden_denials(), ["pattern deny log/%c"]);
    }

    #[test]
    fn acl_lines_have_the_meaning_that_mosquitto_gives_them() {
        let permissions = acl(&[
            "pattern read #",
            "pattern write by-%u/%c",
            "pattern deny hall/#",
            "topic write hall/+",
            "topic deny hall/lock",
            "topic readwrite $own/%u {user}",
        ]);
        assert!(permissions.check().is_ok());
        for (client_id, topic, may_publish, may_receive) in [
            ("pc", "cellar", false, true),
            ("pc", "hall/lamp", true, false),
            ("pc", "hall/lock", false, false),
            ("pc", "$aws/x", false, false),
            ("pc", "$own/%u {user}", true, true),
            ("pc", "by-ann/pc", true, true),
            ("a/%u", "by-ann/a/%u", true, true),
            ("+", "by-ann/pc", false, false),
            ("+", "hall/lamp", true, false),
        ] {
            let access = permissions.for_client("ann", client_id);
            assert_eq!((access.may_publish(topic), access.may_receive(topic)), (may_publish, may_receive), "{topic}");
            assert!(access.may_subscribe(topic));
        }
        assert!(!permissions.for_user("ann").may_publish("by-ann/"));
    }

    #[test]
    fn invalid_and_excess_acl_lines_are_refused() {
        let error = |lines: &[&str]| acl(lines).check().err().map(|error| error.to_string()).unwrap_or_default();
        for line in ["", "user ann", "topic a", "topic deny ", "topic deny  a", "topic deny a\r", "topic Deny a"] {
            assert!(error(&[line]).starts_with("acl[0]: must be 'topic' or"), "{line}");
        }
        assert!(error(&["topic deny a#"]).starts_with("acl[0]: has an invalid filter"));
        assert_eq!(error(&["topic read a"; MAX_ACL_LINES]), "");
        assert!(error(&["topic read a"; MAX_ACL_LINES + 1]).starts_with("acl: must have at most"));
        let long_line = format!("topic read {}", "a".repeat(MAX_ACL_BYTES / 16));
        assert!(error(&[long_line.as_str(); 16]).starts_with("acl: must have at most"));
    }

    #[test]
    fn permission_must_cover_the_whole_filter() {
        let publish = ["cmnd/+/POWER", "home/{user}/#", "fan/set", "one/+", "own/{client}/#"].map(String::from).into();
        let permissions = TopicPermissions { publish, subscribe: vec!["#".to_owned()], ..Default::default() };
        for filter in ["cmnd/+/POWER", "cmnd/fan/POWER", "home/ann", "home/ann/+/#"] {
            assert!(permissions.for_user("ann").may_publish(filter), "{filter}");
        }
        for filter in ["cmnd/+/+", "cmnd/#", "home/+/x", "+/set", "one/#", "own//x", "fan", "fan/set/x"] {
            assert!(!permissions.for_user("ann").may_publish(filter), "{filter}");
        }
    }

    #[test]
    fn only_a_filter_with_a_first_level_names_a_topic() {
        for (filter, is_named) in [("#", false), ("+/door/set", false), ("home/#", true), ("home/+/set", true)] {
            let publish = ["#", "other/#", filter].map(String::from).into();
            let access = TopicPermissions { publish, ..Default::default() }.for_user("ann");
            assert_eq!(access.may_publish_by_name("home/door/set"), is_named, "{filter}");
        }
    }

    #[test]
    fn names_stay_text_in_filters() {
        assert_eq!(expand("{user}/x-{client}/#", "{client}", "{user}").as_deref(), Some("{client}/x-{user}/#"));
        for name in ["#", "+", "a/b"] {
            assert_eq!((expand("a/{client}", "u", name), expand("a/{user}", name, "c")), (None, None));
            assert_eq!(expand("a/{user}", "u", name).as_deref(), Some("a/u"));
        }
    }
}
