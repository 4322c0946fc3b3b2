//! Decides whether the gateway may publish to the topics that an announcement names.
//!
//! The gateway publishes without a login, and the announcement chooses the payloads. The right to subscribe to a topic
//! does not show that a client is the device behind it, because a dashboard has that right too. So, in this order:
//!
//! 1. An approved topic stays with its publisher.
//! 2. A topic of another publisher's device needs approval, unless that publisher's claim is clearly weaker.
//! 3. A publisher that may send commands to the topic itself gains nothing, and is accepted.
//! 4. A topic on which another input sends commands to another device needs approval.
//! 5. Otherwise, the publisher's permission to subscribe must fit the topic better than that of any other user.
//!
//! So it rarely matters who announces first. Active entries are checked again when permissions, inputs or claims
//! change. They skip step 5, so that adding a user never stops a device that works.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_broker::{PermissionPrecision, TopicAccess, check_ordinary_topic};
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_plugin::Announcement;
use tidegate_server::mqtt::topics::filters_overlap;
use tidegate_store::StoreError;

use super::authorization::{Objection, can_act_as, refusal_for_right};
use super::catalog::Catalog;
use super::claims::{DeviceClaims, StoredClaims};
use super::declared_topics::DeclaredTopic;
use super::entry::{Announcer, CatalogEntry, CommandGrant, EntryState, outgoing_topics};
use super::format::IDENTITY_TYPE;
use super::shared::Discovery;

/// An announcement that a batch is going to check.
pub(super) struct Candidate<'a> {
    pub(super) announcement: &'a Announcement,
    pub(super) publisher: Option<Announcer>,
    /// What it has been granted so far.
    pub(super) grant: CommandGrant,
}

impl<'a> Candidate<'a> {
    pub(super) fn of(entry: &'a CatalogEntry) -> Self {
        // A waiting entry of an earlier version has no approval to inherit.
        let grant = if entry.reason.is_some() { CommandGrant::Withheld } else { entry.grant };
        Self { announcement: &entry.announcement, publisher: entry.publisher.clone(), grant }
    }
}

/// What a publisher's permissions say about its claim to a topic. A greater one is stronger.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimStrength {
    precision: PermissionPrecision,
    may_publish: bool,
}

impl ClaimStrength {
    fn of(access: &TopicAccess, topic: &str) -> Self {
        Self { precision: access.receive_precision(topic).unwrap_or_default(), may_publish: access.may_publish(topic) }
    }

    /// Whether this claim takes the topic from one that was not approved. A narrower permission alone is not enough,
    /// unless the other is `#`.
    fn displaces(&self, other: &Self) -> bool {
        !other.may_publish && self > other && (self.may_publish || other.precision == PermissionPrecision::default())
    }
}

/// A publisher that has a command topic for one of its devices.
struct TopicHolder {
    publisher: Option<Announcer>,
    grant: CommandGrant,
    /// `None` if the holder is the user whose announcement is being checked.
    device: Option<Arc<DeviceClaims>>,
}

/// What one batch knows about permissions and about the claims of other publishers.
pub(super) struct CommandTopics<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    discovery: &'a Discovery,
    stored: StoredClaims,
    declared: Vec<DeclaredTopic>,
    access: HashMap<Announcer, Arc<TopicAccess>>,
    /// All users that have permissions. They are compiled when they are first needed.
    users: Option<Vec<(Arc<str>, TopicAccess)>>,
}

impl<'a> CommandTopics<'a> {
    pub(super) fn new(app: &'a App, tenant: &'a Tenant, discovery: &'a Discovery) -> Self {
        Self {
            app,
            tenant,
            discovery,
            stored: StoredClaims::default(),
            declared: Vec::new(),
            access: HashMap::new(),
            users: None,
        }
    }

    /// Reads what is needed to check these announcements.
    pub(super) async fn prepare(&mut self, candidates: &[Candidate<'_>]) -> Result<(), StoreError> {
        let mut devices = BTreeSet::new();
        let mut topics = BTreeSet::new();
        let mut needs_decoders = false;
        for Candidate { announcement, publisher, grant } in candidates {
            devices.extend(self.find_device(announcement));
            if grant.is_approved() {
                continue;
            }
            topics.extend(outgoing_topics(announcement));
            if let Some(publisher) = publisher.as_ref().filter(|_| *grant != CommandGrant::Subscriber) {
                let access = self.access(publisher);
                needs_decoders |= outgoing_topics(announcement).any(|topic| !access.may_publish(topic));
            }
        }
        // After an upgrade this can take minutes, so only a new claim that depends on it waits.
        if needs_decoders {
            self.discovery.declarers.wait_for_decoders(self.tenant).await?;
            self.access.clear();
        }
        self.declared = self.discovery.declarers.topics(self.tenant);
        self.stored = StoredClaims::load(&self.app.store, self.tenant, &devices, &topics).await?;
        Ok(())
    }

    pub(super) fn access(&mut self, publisher: &Announcer) -> Arc<TopicAccess> {
        let look_up =
            |Announcer { user, client_id }: &Announcer| Arc::new(self.app.broker.access(self.tenant, user, client_id));
        self.access.entry(publisher.clone()).or_insert_with_key(look_up).clone()
    }

    /// The managed object that was discovered with the announced id.
    fn find_device(&self, announcement: &Announcement) -> Option<u64> {
        let identity = self.discovery.format.qualify(&announcement.device.as_ref()?.id);
        self.app.inventory.find_external_id(self.tenant, IDENTITY_TYPE, &identity)
    }

    /// The stored claims to the entry's device.
    pub(super) fn stored_claims(&self, entry: &CatalogEntry) -> Option<&DeviceClaims> {
        self.stored.of_device(self.find_device(&entry.announcement)?)
    }

    /// Checks the entry's command topics, and records the result in it.
    pub(super) fn grant(&mut self, entry: &mut CatalogEntry) -> Result<(), Objection> {
        let mut grants = Vec::new();
        for topic in entry.command_topics().collect::<BTreeSet<_>>() {
            grants.push(self.check(entry, topic)?);
        }
        // Record the weakest grant among the entry's topics.
        let weakest = [CommandGrant::Publisher, CommandGrant::Subscriber, CommandGrant::Approved]
            .into_iter()
            .find(|grant| grants.contains(grant));
        self.set_grant(entry, weakest.unwrap_or(CommandGrant::Publisher));
        Ok(())
    }

    pub(super) fn set_grant(&mut self, entry: &mut CatalogEntry, grant: CommandGrant) {
        entry.grant = grant;
        let has_timers = entry.timer_topics().next().is_some();
        let are_allowed = entry.timer_topics().all(|topic| self.allows_optional(entry, topic));
        entry.allows_timers = has_timers && are_allowed;
    }

    /// Whether the topic of a timer or a state request may be used. The entry works without it, so it never waits.
    pub(super) fn allows_optional(&mut self, entry: &CatalogEntry, topic: &str) -> bool {
        if check_ordinary_topic(topic).is_err() {
            return false;
        }
        match &entry.publisher {
            Some(publisher) if entry.grant.is_approved() => self.access(publisher).may_receive(topic),
            _ => self.check(entry, topic).is_ok(),
        }
    }

    /// Whether another user has one of the entry's topics only because it may subscribe, and so may have to give it up.
    pub(super) fn has_weak_rival(&self, entry: &CatalogEntry) -> bool {
        let mut holders = entry.granted_topics().flat_map(|topic| self.holders(entry.user(), topic));
        holders.any(|holder| holder.device.is_some() && holder.grant == CommandGrant::Subscriber)
    }

    fn check(&mut self, entry: &CatalogEntry, topic: &str) -> Result<CommandGrant, Objection> {
        // An unknown publisher gets this far only with topics that were approved.
        let Some(publisher) = &entry.publisher else { return Ok(CommandGrant::Approved) };
        let user = &publisher.user;
        let access = self.access(publisher);
        if !access.may_receive(topic) {
            return Err(refusal_for_right(user, &format!("subscribe to '{topic}'")));
        }
        let is_own =
            |holder: &TopicHolder| holder.device.as_ref().is_none_or(|device| can_act_as(device, user, &*access));
        let (own, others): (Vec<_>, Vec<_>) = self.holders(user, topic).into_iter().partition(is_own);
        if own.iter().any(|holder| holder.grant.is_approved()) {
            return Ok(CommandGrant::Approved);
        }
        let strength = ClaimStrength::of(&access, topic);
        // A publisher that has lost the right to publish there starts anew.
        let is_held = own.iter().any(|holder| holder.grant == CommandGrant::Subscriber || strength.may_publish);
        let needs_approval = |reason: String| Objection::NeedsApproval(format!("its command topic '{topic}' {reason}"));
        for holder in others {
            let rival = self.strength_of(&holder, topic);
            let can_take = !holder.grant.is_approved() && strength.displaces(&rival);
            if rival.displaces(&strength) || !(is_held || can_take) {
                let owner = holder.publisher.map_or("another client".to_owned(), |other| format!("'{}'", other.user));
                return Err(needs_approval(format!("belongs to a device that {owner} has announced")));
            }
        }
        if strength.may_publish {
            return Ok(CommandGrant::Publisher);
        }
        if let Some(declared) = self.declared.iter().find(|declared| self.conflicts(entry, topic, declared, is_held)) {
            return Err(needs_approval(format!("is used by the input '{}'", declared.input)));
        }
        if !is_held && let Some(rival) = self.find_rival(user, topic, &strength.precision) {
            return Err(needs_approval(format!(
                "may belong to {rival}, because the user '{user}' may only subscribe to it, and not with a narrower \
                 permission"
            )));
        }
        Ok(CommandGrant::Subscriber)
    }

    /// The holders in the catalog and in the stored claims, which may be the same. `user` is the one being checked.
    fn holders(&self, user: &str, topic: &str) -> Vec<TopicHolder> {
        let mut holders = Vec::new();
        let mut devices = self.stored.with_command_topic(topic).to_vec();
        let catalog = self.discovery.catalog.read();
        let mut seen = HashSet::new();
        for entry in catalog.with_command_topic(topic) {
            if entry.user() == user {
                holders.push(TopicHolder { publisher: None, grant: entry.grant, device: None });
            } else if let Some(identity) = entry.identity().filter(|identity| seen.insert(*identity)) {
                devices.push(active_claims(&catalog, identity).into());
            }
        }
        for device in devices {
            for claim in device.claims.iter().filter(|claim| claim.command_topics.contains(topic)) {
                let device = (claim.user().unwrap_or_default() != user).then(|| device.clone());
                holders.push(TopicHolder { publisher: claim.publisher.clone(), grant: claim.grant, device });
            }
        }
        holders
    }

    fn strength_of(&mut self, holder: &TopicHolder, topic: &str) -> ClaimStrength {
        match &holder.publisher {
            Some(publisher) => ClaimStrength::of(&self.access(publisher), topic),
            // It has the rights of the administrator who has approved it.
            None => ClaimStrength { may_publish: true, ..ClaimStrength::default() },
        }
    }

    /// Whether the input of `declared` uses the topic for another device than the entry's. The filter's first `+` is
    /// taken for the device. A topic that `is_held` is given up only to a device that exists.
    fn conflicts(&self, entry: &CatalogEntry, topic: &str, declared: &DeclaredTopic, is_held: bool) -> bool {
        if !filters_overlap(&declared.filter, topic) {
            return false;
        }
        let mut levels = declared.filter.split('/').zip(topic.split('/'));
        let Some((_, serial)) = levels.find(|(pattern, _)| *pattern == "+") else { return true };
        let own_device = self.find_device(&entry.announcement);
        let is_proposed = entry.announcement.device.as_ref().is_some_and(|device| device.external_id == serial);
        let would_get_serial = own_device.is_none() && is_proposed;
        match self.app.inventory.find_external_id(self.tenant, SERIAL_TYPE, serial) {
            Some(_) if would_get_serial => !self.discovery.format.names_devices_by_topic(),
            Some(device) => own_device != Some(device),
            None => !would_get_serial && !is_held,
        }
    }

    /// Describes another client that is at least as likely to be the device behind the topic.
    fn find_rival(&mut self, user: &str, topic: &str, precision: &PermissionPrecision) -> Option<String> {
        // The publisher has not chosen the topic, which lies next to those that it has published to.
        if self.discovery.format.names_devices_by_topic() {
            return None;
        }
        let users = self.users.get_or_insert_with(|| {
            let permissions = self.app.broker.permissions(self.tenant);
            permissions.iter().map(|(name, permissions)| (name.clone(), permissions.for_any_client(name))).collect()
        });
        // Of two users with the same permission, one that publishes nothing is rather a logger than a device.
        let is_rival = |access: &TopicAccess| {
            let Some(other) = access.receive_precision(topic) else { return false };
            other > *precision || (other == *precision && access.may_publish_anything())
        };
        if let Some((name, _)) = users.iter().find(|(name, access)| **name != *user && is_rival(access)) {
            return Some(format!("'{name}'"));
        }
        // Administrators and bridges receive everything without a permission. They count if they announce devices.
        let receives_everything = *precision == PermissionPrecision::default();
        let has_rival = receives_everything && self.discovery.catalog.read().has_other_publisher(user);
        has_rival.then(|| "another client".to_owned())
    }
}

/// The claims that a device's active entries make.
pub(super) fn active_claims(catalog: &Catalog, identity: &str) -> DeviceClaims {
    DeviceClaims::of(&catalog.of_device(EntryState::Active, identity))
}
