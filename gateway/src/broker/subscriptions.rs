//! A tenant's subscriptions to ordinary topics, and the choice of a message's receivers.

use std::cell::Cell;

use super::reserved_topics::{SHARE_PREFIX, is_reserved};
use crate::mqtt::codec::SubscriptionOptions;
use crate::mqtt::message::{ApplicationMessage, DeliveryOptions};
use crate::mqtt::topics::{TopicTree, check_filter};

/// Identifies a session. It is also the row id of a persistent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub(super) i64);

/// What a subscription's filter refers to.
#[derive(Clone, Copy)]
pub(super) enum FilterKind<'a> {
    Reserved,
    /// `group` is the name of a shared subscription.
    Ordinary {
        group: Option<&'a str>,
        filter: &'a str,
    },
}

impl<'a> FilterKind<'a> {
    pub(super) fn parse(name: &'a str) -> Result<Self, &'static str> {
        let Some(shared) = name.strip_prefix(SHARE_PREFIX) else {
            if is_reserved(name) {
                return Ok(Self::Reserved);
            }
            return check_filter(name).map(|()| Self::Ordinary { group: None, filter: name });
        };
        check_filter(name)?;
        match shared.split_once('/') {
            Some((_, filter)) if is_reserved(filter) => Err("only ordinary topics can be shared"),
            Some((group, filter)) if !matches!(group, "" | "+") && !filter.is_empty() => {
                Ok(Self::Ordinary { group: Some(group), filter })
            }
            _ => Err("a shared subscription has the form $share/GROUP/FILTER"),
        }
    }
}

/// The state of a session that may receive a message.
#[derive(Clone, Copy)]
pub(super) struct Availability {
    pub(super) is_connected: bool,
    pub(super) is_persistent: bool,
}

/// A session that gets a message.
pub(super) struct Receiver {
    pub(super) session: SessionId,
    pub(super) options: DeliveryOptions,
    /// Whether the session needs the message on disk.
    pub(super) is_durable: bool,
}

type Subscriber = (SessionId, SubscriptionOptions);

/// The subscriptions with one filter.
#[derive(Default)]
struct FilterSubscribers {
    unshared: Vec<Subscriber>,
    groups: Vec<SharedGroup>,
}

struct SharedGroup {
    name: Box<str>,
    members: Vec<Subscriber>,
    /// The index of the member that is tried first for the next message.
    next: Cell<usize>,
}

impl FilterSubscribers {
    fn list(&mut self, group: Option<&str>) -> &mut Vec<Subscriber> {
        let Some(name) = group else { return &mut self.unshared };
        let index = self.groups.iter().position(|group| *group.name == *name).unwrap_or_else(|| {
            self.groups.push(SharedGroup { name: name.into(), members: Vec::new(), next: Cell::new(0) });
            self.groups.len() - 1
        });
        &mut self.groups[index].members
    }
}

impl SharedGroup {
    /// Chooses the next connected member, or else the next offline one.
    fn choose(&self, availability: impl Fn(SessionId) -> Option<Availability>) -> Option<&Subscriber> {
        let mut rotation = (0..self.members.len()).map(|step| (self.next.get() + step) % self.members.len());
        let state = |index: &usize| availability(self.members[*index].0);
        let connected = rotation.clone().find(|index| state(index).is_some_and(|state| state.is_connected));
        let index = connected.or_else(|| rotation.find(|index| state(index).is_some()))?;
        self.next.set(index + 1);
        Some(&self.members[index])
    }
}

#[derive(Default)]
pub(super) struct SubscriptionTree(TopicTree<FilterSubscribers>);

impl SubscriptionTree {
    /// Adds a subscription, or replaces its options. Ignores a reserved filter.
    pub(super) fn insert(&mut self, kind: FilterKind<'_>, session: SessionId, options: SubscriptionOptions) {
        let FilterKind::Ordinary { group, filter } = kind else { return };
        let subscribers = self.0.entry(filter).get_or_insert_default().list(group);
        match subscribers.iter_mut().find(|(id, _)| *id == session) {
            Some(subscriber) => subscriber.1 = options,
            None => subscribers.push((session, options)),
        }
    }

    pub(super) fn remove(&mut self, name: &str, session: SessionId) {
        let Ok(FilterKind::Ordinary { group, filter }) = FilterKind::parse(name) else { return };
        self.0.update(filter, |slot| {
            slot.take_if(|subscribers| {
                subscribers.list(group).retain(|(id, _)| *id != session);
                subscribers.groups.retain(|group| !group.members.is_empty());
                subscribers.unshared.is_empty() && subscribers.groups.is_empty()
            });
        });
    }

    /// Returns each session that gets the message, once. `availability` is `None` for a session that may not.
    pub(super) fn receivers_of(
        &self,
        message: &ApplicationMessage,
        publisher: SessionId,
        availability: impl Fn(SessionId) -> Option<Availability>,
    ) -> Vec<Receiver> {
        let (mut receivers, mut list_count) = (Vec::new(), 0);
        let receiver = |&(session, options): &Subscriber| {
            let state = availability(session).filter(|_| !(options.no_local && session == publisher))?;
            let options = DeliveryOptions {
                qos: options.qos.min(message.qos as u8),
                retain: message.retain && options.retain_as_published,
                subscription_ids: options.identifier.as_slice().into(),
            };
            let is_durable = state.is_persistent && options.qos > 0;
            (is_durable || state.is_connected).then_some(Receiver { session, options, is_durable })
        };
        self.0.for_each_match(&message.topic, &mut |FilterSubscribers { unshared, groups }| {
            list_count += usize::from(!unshared.is_empty()) + groups.len();
            receivers.reserve(unshared.len() + groups.len());
            let chosen = groups.iter().filter_map(|group| group.choose(&availability));
            receivers.extend(unshared.iter().chain(chosen).filter_map(receiver));
        });
        if list_count > 1 {
            merge_duplicates(&mut receivers);
        }
        receivers
    }
}

fn merge_duplicates(receivers: &mut Vec<Receiver>) {
    receivers.sort_by_key(|receiver| receiver.session);
    receivers.dedup_by(|duplicate, kept| {
        let is_duplicate = duplicate.session == kept.session;
        if is_duplicate {
            let (options, other) = (&mut kept.options, &duplicate.options);
            options.qos = options.qos.max(other.qos);
            options.retain |= other.retain;
            options.subscription_ids = [&*options.subscription_ids, &*other.subscription_ids].concat().into();
            kept.is_durable |= duplicate.is_durable;
        }
        is_duplicate
    });
}
