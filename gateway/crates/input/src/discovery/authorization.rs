//! Decides whether an announcement is accepted.
//!
//! An announcement chooses the topics that the gateway reads and writes. So its publisher must be able to act as the
//! device: publish its states, and receive its commands. To change or remove an entity, or to add one to a device, it
//! needs those rights for all that the device already has. Rights are compared instead of users, so that a device can
//! get a new login. A device without active entries in this catalog stays with the publishers of its stored claims.
//!
//! A state topic with wildcards needs the right to publish to all topics that it matches. Few logins have that, although
//! Bluetooth gateways usually announce wildcard topics, so an approval can replace the right to publish to them.
//! Without an approval, the right is checked again whenever permissions change.
//!
//! Another broker checks its own clients. Rights at one broker say nothing about another, so a device needs an approval
//! to move between them.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_broker::{TopicAccess, check_ordinary_topic};

use super::catalog::Catalog;
use super::claims::DeviceClaims;
use super::entry::{Announcer, CatalogEntry, EntryState, has_wildcard};

const TAKES_DEVICE: &str = "it would take a device that another client has announced";

/// What the publisher of an announcement may do at the broker.
pub(super) trait TopicRights {
    fn may_publish(&self, topic: &str) -> bool;
    fn may_receive(&self, topic: &str) -> bool;
}

impl TopicRights for TopicAccess {
    fn may_publish(&self, topic: &str) -> bool {
        Self::may_publish(self, topic)
    }

    fn may_receive(&self, topic: &str) -> bool {
        Self::may_receive(self, topic)
    }
}

/// Why an announcement does not become active.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Objection {
    NeedsApproval(String),
    Refusal(String),
}

/// `rights` is `None` if the publisher is unknown. `claims` are the stored ones of the entry's device.
pub(super) fn authorize(
    catalog: &Catalog,
    entry: &CatalogEntry,
    rights: Option<&impl TopicRights>,
    claims: Option<&DeviceClaims>,
) -> Result<(), Objection> {
    for topic in entry.state_topics() {
        // A filter has the limits of a topic. The plugin's host has checked where its wildcards are.
        check_ordinary_topic(&topic.replace(['+', '#'], "*")).map_err(Objection::Refusal)?;
    }
    entry.command_topics().try_for_each(check_ordinary_topic).map_err(Objection::Refusal)?;
    let Some(rights) = rights else { return check_approval(catalog, entry) };
    let user = entry.user();
    if entry.publisher.as_ref().is_some_and(Announcer::is_remote_broker) {
        let is_own = claims.is_none_or(|claims| claims.has_user(Some(user)));
        return if is_own { Ok(()) } else { Err(Objection::NeedsApproval(TAKES_DEVICE.to_owned())) };
    }
    if let Some(action) = missing_right(entry, user, rights) {
        return Err(refusal_for_right(user, &action));
    }
    let owns_claims = claims.map(|claims| can_act_as(claims, user, rights));
    let devices = affected_devices(catalog, entry, owns_claims == Some(true));
    let mut of_others = devices.iter().flatten().filter(|other| other.publisher != entry.publisher);
    if let Some(action) = of_others.find_map(|other| missing_right(other, user, rights)) {
        return Err(Objection::Refusal(format!(
            "it would change a device that another client has announced, and the user '{user}' may not {action}"
        )));
    }
    let is_own = |entries: &Vec<Arc<CatalogEntry>>| {
        let has_proof = |other: &Arc<CatalogEntry>| {
            other.user() == user || proves_ownership(other.state_topics(), other.command_topics(), rights)
        };
        entries.iter().any(has_proof)
    };
    let is_active = |identity| !catalog.of_device(EntryState::Active, identity).is_empty();
    let takes_claims = owns_claims == Some(false) && !entry.identity().is_some_and(is_active);
    if takes_claims || !devices.iter().all(is_own) {
        return Err(Objection::NeedsApproval(TAKES_DEVICE.to_owned()));
    }
    check_wildcards(catalog, entry, rights)
}

/// The approval of a topic holds for all entities that its user announces for the device.
pub(super) fn approved_wildcards(catalog: &Catalog, entry: &CatalogEntry) -> Vec<String> {
    let is_approved = |topic: &String| {
        let siblings = entry.identity().map(|identity| catalog.of_device(EntryState::Active, identity));
        let mut of_user = siblings.iter().flatten().filter(|sibling| sibling.user() == entry.user());
        of_user.any(|sibling| sibling.approved_wildcards.contains(topic))
    };
    entry.wildcard_topics().into_iter().map(str::to_owned).filter(is_approved).collect()
}

pub(super) fn check_wildcards(
    catalog: &Catalog,
    entry: &CatalogEntry,
    rights: &impl TopicRights,
) -> Result<(), Objection> {
    let user = entry.user();
    let approved = approved_wildcards(catalog, entry);
    let is_allowed = |topic: &str| rights.may_publish(topic) || approved.iter().any(|other| other == topic);
    match entry.wildcard_topics().into_iter().find(|topic| !is_allowed(topic)) {
        Some(topic) => Err(Objection::NeedsApproval(format!(
            "it would read all topics that match '{topic}', and the user '{user}' may not publish to all of them"
        ))),
        None => Ok(()),
    }
}

pub(super) fn refusal_for_right(user: &str, action: &str) -> Objection {
    Objection::Refusal(format!("the user '{user}' may not {action}; see `tidegate mqtt allow`"))
}

/// Whether the user has announced the device, or has all rights of those who have.
pub(super) fn can_act_as(device: &DeviceClaims, user: &str, rights: &impl TopicRights) -> bool {
    let state_topics = || device.claims.iter().flat_map(|claim| &claim.state_topics).map(String::as_str);
    let command_topics = || device.claims.iter().flat_map(|claim| &claim.command_topics).map(String::as_str);
    let is_remote = device.claims.iter().flat_map(|claim| &claim.publisher).any(Announcer::is_remote_broker);
    device.has_user(Some(user))
        || (!is_remote
            && state_topics().all(|topic| rights.may_publish(topic))
            && command_topics().all(|topic| rights.may_receive(topic))
            && proves_ownership(state_topics(), command_topics(), rights))
}

/// Whether the rights for these topics include one to publish. Any dashboard has the rights of a device that has only
/// buttons, so for such a device the publisher must be able to send the commands itself.
fn proves_ownership<'a>(
    mut state_topics: impl Iterator<Item = &'a str>,
    command_topics: impl Iterator<Item = &'a str>,
    rights: &impl TopicRights,
) -> bool {
    if state_topics.next().is_some() {
        return true;
    }
    let mut command_topics = command_topics.peekable();
    if command_topics.peek().is_none() {
        return rights.may_publish("#");
    }
    command_topics.all(|topic| rights.may_publish(topic))
}

/// Leaves the wildcards in the user's own entries to [`check_wildcards`].
fn missing_right(entry: &CatalogEntry, user: &str, rights: &impl TopicRights) -> Option<String> {
    let mut state_topics = entry.state_topics().filter(|topic| entry.user() != user || !has_wildcard(topic));
    if let Some(topic) = state_topics.find(|topic| !rights.may_publish(topic)) {
        return Some(format!("publish to '{topic}'"));
    }
    entry.command_topics().find(|topic| !rights.may_receive(topic)).map(|topic| format!("subscribe to '{topic}'"))
}

/// The entries of the device that has this key now, and of the one that would get it. Waiting entries count only where
/// nothing is active, and not against the device's owner, so that they can neither be taken over nor lock out a device.
fn affected_devices(catalog: &Catalog, entry: &CatalogEntry, is_owner: bool) -> Vec<Vec<Arc<CatalogEntry>>> {
    let states = [EntryState::Active, EntryState::Waiting];
    let replaced = states.into_iter().find_map(|state| catalog.get(state, entry.key()));
    if replaced.is_some_and(|replaced| replaced.publisher == entry.publisher && keeps_device(replaced, entry)) {
        return Vec::new();
    }
    let identities = replaced.and_then(|replaced| replaced.identity()).into_iter().chain(entry.identity());
    let entries_of = |identity| {
        let ignores_waiting = is_owner && entry.identity() == Some(identity);
        let counted = states.into_iter().filter(|state| *state == EntryState::Active || !ignores_waiting);
        counted.map(|state| catalog.of_device(state, identity)).find(|entries| !entries.is_empty())
    };
    identities.filter_map(entries_of).collect()
}

/// Whether the entry stays with the device of an active one, or removes that entry.
fn keeps_device(replaced: &CatalogEntry, entry: &CatalogEntry) -> bool {
    let is_active = replaced.reason.is_none();
    is_active && entry.identity().is_none_or(|identity| replaced.identity() == Some(identity))
}

/// An unknown publisher can change or remove an approved entry, but cannot give it another topic or device.
fn check_approval(catalog: &Catalog, entry: &CatalogEntry) -> Result<(), Objection> {
    let is_covered = match catalog.get(EntryState::Active, entry.key()).filter(|active| active.identity().is_some()) {
        None => entry.identity().is_none(),
        Some(active) => {
            (active.publisher.is_none() || active.announcement == entry.announcement)
                && !active.is_suspended()
                && keeps_device(active, entry)
                && is_subset(entry.state_topics(), active.state_topics())
                && is_subset(entry.command_topics(), active.command_topics())
                && is_subset(entry.request_topics(), active.request_topics())
        }
    };
    if is_covered {
        return Ok(());
    }
    let reason = "its publisher is unknown, because it was imported, bridged, or retained by an older version";
    Err(Objection::NeedsApproval(reason.to_owned()))
}

fn is_subset<'a>(mut topics: impl Iterator<Item = &'a str>, approved: impl Iterator<Item = &'a str>) -> bool {
    let approved: HashSet<_> = approved.collect();
    topics.all(|topic| approved.contains(topic))
}
