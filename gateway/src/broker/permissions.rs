//! Which ordinary topics a user may publish to and receive.

use serde::{Deserialize, Serialize};

use super::reserved_topics::is_reserved;
use crate::base::json::InvalidInput;
use crate::mqtt::topics::{check_filter, filter_covers, filters_overlap};

const MAX_FILTERS: usize = 100;
const MAX_FILTER_BYTES: usize = 1_024;
const USER: &str = "{user}";
const CLIENT: &str = "{client}";

/// The filters that an administrator has allowed a user. They can contain `{user}` and `{client}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicPermissions {
    /// The topics that the user may publish to.
    pub publish: Vec<String>,
    /// The topics that the user may receive.
    pub subscribe: Vec<String>,
}

impl TopicPermissions {
    /// Validates the filters.
    ///
    /// # Errors
    /// Names the first invalid filter.
    pub fn check(&self) -> Result<(), InvalidInput> {
        for (field, filters) in [("publish", &self.publish), ("subscribe", &self.subscribe)] {
            if filters.len() > MAX_FILTERS {
                return Err(InvalidInput::new(field, format!("must have at most {MAX_FILTERS} filters")));
            }
            for (index, filter) in filters.iter().enumerate() {
                check_pattern(filter).map_err(|reason| InvalidInput::new(&format!("{field}[{index}]"), reason))?;
            }
        }
        Ok(())
    }

    /// Whether the user may publish to all topics of a filter. Permissions with `{client}` are for clients only.
    pub(super) fn cover_publishing(&self, user: &str, filter: &str) -> bool {
        let allowed = self.publish.iter().filter(|allowed| !allowed.contains(CLIENT));
        allowed.filter_map(|allowed| expand(allowed, user, "")).any(|allowed| filter_covers(&allowed, filter))
    }

    /// Fills in the placeholders for one client.
    pub(super) fn for_client(&self, user: &str, client_id: &str) -> TopicAccess {
        let expand = |filters: &[String]| filters.iter().filter_map(|filter| expand(filter, user, client_id)).collect();
        TopicAccess { is_admin: false, publish: expand(&self.publish), subscribe: expand(&self.subscribe) }
    }
}

fn check_pattern(filter: &str) -> Result<(), String> {
    if filter.is_empty() || filter.len() > MAX_FILTER_BYTES {
        return Err(format!("must have 1 to {MAX_FILTER_BYTES} bytes"));
    }
    check_filter(filter).map_err(|reason| format!("is not a topic filter: {reason}"))?;
    if is_reserved(filter) {
        return Err(
            "is reserved for another API, which uses roles; start ordinary topics with another level".to_owned()
        );
    }
    let has_mosquitto_placeholder = filter.split('/').any(|level| matches!(level, "%u" | "%c"));
    if has_mosquitto_placeholder || filter.replace(USER, "").replace(CLIENT, "").contains(['{', '}']) {
        return Err(format!("has an unknown placeholder; use {USER} or {CLIENT}"));
    }
    Ok(())
}

/// Returns `None` if a name would add a level or a wildcard to the filter.
fn expand(filter: &str, user: &str, client_id: &str) -> Option<String> {
    let is_unsafe = |placeholder: &str, name: &str| filter.contains(placeholder) && name.contains(['/', '+', '#']);
    if is_unsafe(USER, user) || is_unsafe(CLIENT, client_id) {
        return None;
    }
    // Replacing one after the other would expand a placeholder in the first name.
    Some(filter.split(USER).map(|part| part.replace(CLIENT, client_id)).collect::<Vec<_>>().join(user))
}

/// What one session may do. The default allows nothing.
#[derive(Default)]
pub(super) struct TopicAccess {
    is_admin: bool,
    publish: Vec<String>,
    subscribe: Vec<String>,
}

impl TopicAccess {
    pub(super) const ADMIN: Self = Self { is_admin: true, publish: Vec::new(), subscribe: Vec::new() };

    pub(super) fn memory_bytes(&self) -> usize {
        self.publish.iter().chain(&self.subscribe).map(|filter| 2 * size_of::<String>() + filter.len()).sum()
    }

    pub(super) fn may_publish(&self, topic: &str) -> bool {
        self.is_admin || self.publish.iter().any(|allowed| filters_overlap(allowed, topic))
    }

    pub(super) fn may_publish_anything(&self) -> bool {
        self.is_admin || !self.publish.is_empty()
    }

    /// Whether the session may receive this topic, or some topic of this filter.
    pub(super) fn may_receive(&self, name: &str) -> bool {
        self.is_admin || self.subscribe.iter().any(|allowed| filters_overlap(allowed, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_must_cover_the_whole_filter() {
        let publish = ["cmnd/+/POWER", "home/{user}/#", "fan/set", "one/+", "own/{client}/#"].map(String::from).into();
        let permissions = TopicPermissions { publish, subscribe: vec!["#".to_owned()] };
        for filter in ["cmnd/+/POWER", "cmnd/fan/POWER", "home/ann", "home/ann/+/#"] {
            assert!(permissions.cover_publishing("ann", filter), "{filter}");
        }
        for filter in ["cmnd/+/+", "cmnd/#", "home/+/x", "+/set", "one/#", "own//x", "fan", "fan/set/x"] {
            assert!(!permissions.cover_publishing("ann", filter), "{filter}");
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
