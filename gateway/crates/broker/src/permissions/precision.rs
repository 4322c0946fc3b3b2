//! How closely a permission to subscribe fits a topic.
//!
//! A device is usually allowed its own command topics, and a dashboard or logger those of many devices. Discovery uses
//! this to tell them apart.

use super::acl::Grant;
use super::{TopicAccess, TopicPermissions};

/// Stands for any client id. No filter contains it.
const ANY_CLIENT: &str = "\0";

/// For each level of a filter before `#`, whether it is a name and not `+`. Earlier levels count more, so the order is
/// `#`, `+/door/#`, `cmnd/#`, `cmnd/+/#`, `cmnd/door/#`. The default is that of `#`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PermissionPrecision(Vec<bool>);

impl TopicPermissions {
    /// What the user's clients may do together. A level with the client id becomes `+`, except in a denial.
    #[must_use]
    pub fn for_any_client(&self, user: &str) -> TopicAccess {
        let mut access = self.for_client(user, ANY_CLIENT);
        for rule in &mut access.rules {
            if rule.grant != Grant::Deny && rule.filter.contains(ANY_CLIENT) {
                let levels = rule.filter.split('/').map(|level| if level.contains(ANY_CLIENT) { "+" } else { level });
                rule.filter = levels.collect::<Vec<_>>().join("/");
            }
        }
        access
    }
}

impl TopicAccess {
    /// The precision of the narrowest filter that lets the client receive this topic, or `None` if it may not.
    ///
    /// The last of several levels is ignored. It usually names a property and not a device, so `door/set` is no closer
    /// than `door/#`.
    #[must_use]
    pub fn receive_precision(&self, topic: &str) -> Option<PermissionPrecision> {
        if !self.may_receive(topic) {
            return None;
        }
        let compared_levels = topic.matches('/').count().max(1);
        let precision_of = |filter: &str| {
            let levels = filter.split('/').take(compared_levels).take_while(|level| *level != "#");
            PermissionPrecision(levels.map(|level| level != "+").collect())
        };
        let allowing = self.rules.iter().filter(|rule| rule.decide(Grant::Read, topic) == Some(true));
        Some(allowing.map(|rule| precision_of(&rule.filter)).max().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn precision(filter: &str) -> Option<PermissionPrecision> {
        let permissions = TopicPermissions { subscribe: vec![filter.to_owned()], ..Default::default() };
        permissions.for_any_client("door").receive_precision("cmnd/door/POWER")
    }

    #[test]
    fn narrower_filters_are_more_precise() {
        let ascending = ["tele/#", "#", "+/door/#", "cmnd/#", "cmnd/{client}/#", "cmnd/{user}/#"].map(precision);
        assert!(ascending.is_sorted_by(|wider, narrower| wider < narrower), "{ascending:?}");
        assert_eq!(precision("cmnd/door/POWER"), precision("cmnd/door/#"));
    }
}
