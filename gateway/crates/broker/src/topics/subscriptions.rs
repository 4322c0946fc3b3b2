//! A tenant's subscriptions to ordinary topics, and the choice of a message's receivers.

use std::cell::Cell;
use std::collections::BTreeMap;

use tidegate_server::mqtt::codec::SubscriptionOptions;
use tidegate_server::mqtt::message::{ApplicationMessage, DeliveryOptions};
use tidegate_server::mqtt::topics::{check_filter, filters_overlap};

use super::filter_tree::FilterTree;
use crate::permissions::reserved_topics::{CONSUMER_PREFIX, SHARE_PREFIX, is_reserved, is_reserved_for_reading};

/// The memory of a subscription without its text: two nodes of the tree, and its entries there and in the session.
const SUBSCRIPTION_BYTES: usize = 640;
/// The additional memory of a shared subscription.
const GROUP_BYTES: usize = 256;
/// The tree and the session each have a copy of the filter. The lookup of retained messages has two more.
const FILTER_COPIES: usize = 4;

/// A bridge's session has this prefix and the bridge's name as its user and client id. No user name has a colon.
pub(crate) const BRIDGE_USER_PREFIX: &str = "bridge:";

/// The memory that a subscription uses if it shares nothing with others.
pub(crate) fn subscription_bytes(name: &str) -> usize {
    let group_bytes = if name.starts_with(SHARE_PREFIX) { GROUP_BYTES } else { 0 };
    SUBSCRIPTION_BYTES + group_bytes + FILTER_COPIES * name.len()
}

/// Identifies a session. It is also the row id of a persistent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub(crate) i64);

/// What a subscription's filter refers to.
#[derive(Clone, Copy)]
pub(crate) enum FilterKind<'a> {
    Reserved,
    /// Includes `$SYS/`. `group` is the name of a shared subscription.
    Ordinary {
        group: Option<&'a str>,
        filter: &'a str,
    },
}

impl<'a> FilterKind<'a> {
    pub(crate) fn parse(name: &'a str) -> Result<Self, &'static str> {
        let Some(shared) = name.strip_prefix(SHARE_PREFIX) else {
            if is_reserved_for_reading(name) {
                return Ok(Self::Reserved);
            }
            return check_filter(name).map(|()| Self::Ordinary { group: None, filter: name });
        };
        check_filter(name)?;
        match shared.split_once('/') {
            Some((_, filter)) if filter.starts_with(CONSUMER_PREFIX) => Ok(Self::Reserved),
            Some((_, filter)) if is_reserved(filter) => Err("only ordinary topics and notification2/ can be shared"),
            Some((group, filter)) if !matches!(group, "" | "+") && !filter.is_empty() => {
                Ok(Self::Ordinary { group: Some(group), filter })
            }
            _ => Err("a shared subscription has the form $share/GROUP/FILTER"),
        }
    }
}

/// Which QoS 0 messages a session gets with QoS 1, so that they wait for it. A bridge's `queueQos0` sets this.
#[derive(Clone, Copy)]
pub(crate) enum Qos0Queueing {
    Never,
    /// All except those that match a subscription with QoS 0.
    ByFilter,
    Always,
}

impl Qos0Queueing {
    /// Whether the messages that match a subscription with this QoS are queued.
    pub(crate) fn applies_to(self, subscription_qos: u8) -> bool {
        match self {
            Self::Never => false,
            Self::ByFilter => subscription_qos > 0,
            Self::Always => true,
        }
    }
}

/// The state of a session that may receive a message.
#[derive(Clone, Copy)]
pub(crate) struct Availability {
    pub(crate) is_connected: bool,
    pub(crate) is_persistent: bool,
    pub(crate) qos_0_queueing: Qos0Queueing,
    pub(crate) max_packet_bytes: usize,
    /// Whether a QoS 0 message that it misses while offline is a loss.
    pub(crate) counts_missed_qos_0: bool,
}

impl Availability {
    /// The gateway sends a message with QoS 0 if it must arrive at most once and never late, as a toggle must.
    pub(crate) fn for_own_message(self) -> Self {
        Self { qos_0_queueing: Qos0Queueing::Never, counts_missed_qos_0: false, ..self }
    }
}

/// A session that gets a message.
pub(crate) struct Receiver {
    pub(crate) session: SessionId,
    pub(crate) options: DeliveryOptions,
    /// Whether the session needs the message on disk.
    pub(crate) is_durable: bool,
    /// How many ids lie between the message's row and the session's previous one. It is set with the id.
    pub(crate) gap: u32,
}

type Subscriber = (SessionId, SubscriptionOptions);

/// The subscriptions with one filter.
#[derive(Default)]
struct FilterSubscribers {
    unshared: Vec<Subscriber>,
    /// By name.
    groups: BTreeMap<Box<str>, SharedGroup>,
}

#[derive(Default)]
struct SharedGroup {
    members: Vec<Subscriber>,
    /// The index of the member that is tried first for the next message.
    next: Cell<usize>,
}

impl FilterSubscribers {
    fn list(&mut self, group: Option<&str>) -> &mut Vec<Subscriber> {
        match group {
            Some(name) => &mut self.groups.entry(name.into()).or_default().members,
            None => &mut self.unshared,
        }
    }
}

impl SharedGroup {
    /// Chooses the next connected member that accepts a packet of the message's size, or else the next offline one. If
    /// the message may be too large for all, those with the highest limit get their chance.
    fn choose(
        &self,
        message: &ApplicationMessage,
        availability: impl Fn(SessionId) -> Option<Availability>,
    ) -> Option<&Subscriber> {
        if let [only] = &self.members[..] {
            return Some(only);
        }
        let rotation = (0..self.members.len()).map(|step| (self.next.get() + step) % self.members.len());
        let mut available = rotation.filter_map(|index| Some((index, availability(self.members[index].0)?)));
        let packet_bytes = message.max_packet_bytes();
        let rank = |state: &Availability| (state.max_packet_bytes.min(packet_bytes), state.is_connected);
        let (mut index, mut best) = available.next()?;
        while rank(&best) < (packet_bytes, true)
            && let Some((next, state)) = available.next()
        {
            if rank(&state) > rank(&best) {
                index = next;
                best = state;
            }
        }
        self.next.set(index + 1);
        Some(&self.members[index])
    }
}

#[derive(Default)]
pub(crate) struct SubscriptionTree(FilterTree<FilterSubscribers>);

impl SubscriptionTree {
    /// Adds a subscription, or replaces its options. Ignores a reserved filter.
    pub(crate) fn insert(&mut self, kind: FilterKind<'_>, session: SessionId, options: SubscriptionOptions) {
        let FilterKind::Ordinary { group, filter } = kind else { return };
        let subscribers = self.0.entry(filter).get_or_insert_default().list(group);
        match subscribers.iter_mut().find(|(id, _)| *id == session) {
            Some(subscriber) => subscriber.1 = options,
            None => subscribers.push((session, options)),
        }
    }

    pub(crate) fn remove(&mut self, name: &str, session: SessionId) {
        let Ok(FilterKind::Ordinary { group, filter }) = FilterKind::parse(name) else { return };
        self.0.update(filter, |slot| {
            slot.take_if(|subscribers| {
                let list = subscribers.list(group);
                list.retain(|(id, _)| *id != session);
                if list.len() < list.capacity() / 4 {
                    list.shrink_to_fit();
                }
                if let Some(name) = group.filter(|_| list.is_empty()) {
                    subscribers.groups.remove(name);
                }
                subscribers.unshared.is_empty() && subscribers.groups.is_empty()
            });
        });
    }

    /// Returns each session that gets the message, once, and the number of subscriptions that were examined.
    /// `availability` is `None` for a session that may not get it.
    pub(crate) fn receivers_of(
        &self,
        message: &ApplicationMessage,
        publisher: SessionId,
        availability: impl Fn(SessionId) -> Option<Availability>,
    ) -> (Vec<Receiver>, usize) {
        // Usually only one list matches. It has each session once, so it need not be copied and sorted.
        let mut first_list: &[Subscriber] = &[];
        let mut others: Vec<Subscriber> = Vec::new();
        self.0.for_each_match(&message.topic, &mut |subscribers| {
            if first_list.is_empty() {
                first_list = &subscribers.unshared;
            } else {
                others.extend_from_slice(&subscribers.unshared);
            }
            others.extend(subscribers.groups.values().filter_map(|group| group.choose(message, &availability)));
        });
        let matches = if others.is_empty() {
            first_list
        } else {
            others.extend_from_slice(first_list);
            others.sort_by_key(|(session, _)| *session);
            &others[..]
        };
        (to_receivers(matches, message, publisher, availability), matches.len())
    }

    fn group(&self, group: &str, filter: &str) -> Option<&SharedGroup> {
        self.0.get(filter)?.groups.get(group)
    }

    pub(crate) fn has_group(&self, group: &str, filter: &str) -> bool {
        self.group(group, filter).is_some()
    }

    /// Like [`SubscriptionTree::receivers_of`], but only for these shared subscriptions, each a group and a filter.
    pub(crate) fn members_for<'a>(
        &self,
        message: &ApplicationMessage,
        publisher: SessionId,
        shared_filters: impl Iterator<Item = (&'a str, &'a str)>,
        availability: impl Fn(SessionId) -> Option<Availability>,
    ) -> Vec<Receiver> {
        let topic = &message.topic;
        // A filter that starts with a wildcard does not match a topic that starts with `$`.
        let is_match =
            |filter: &str| filters_overlap(filter, topic) && filter.starts_with('$') == topic.starts_with('$');
        let matching = shared_filters.filter(|(_, filter)| is_match(filter));
        let groups = matching.filter_map(|(group, filter)| self.group(group, filter));
        let mut members: Vec<Subscriber> =
            groups.filter_map(|group| group.choose(message, &availability)).copied().collect();
        members.sort_by_key(|(session, _)| *session);
        to_receivers(&members, message, publisher, availability)
    }
}

/// Combines the matching subscriptions of each session, which must be adjacent.
fn to_receivers(
    matches: &[Subscriber],
    message: &ApplicationMessage,
    publisher: SessionId,
    availability: impl Fn(SessionId) -> Option<Availability>,
) -> Vec<Receiver> {
    let by_session = || matches.chunk_by(|left, right| left.0 == right.0);
    let mut receivers = Vec::with_capacity(by_session().count());
    for subscriptions in by_session() {
        let session = subscriptions[0].0;
        let Some(state) = availability(session) else { continue };
        let is_own_message = session == publisher;
        let accepting =
            subscriptions.iter().map(|(_, options)| options).filter(|options| !(options.no_local && is_own_message));
        let Some(max_qos) = accepting.clone().map(|options| options.qos).max() else { continue };
        let queues_qos_0 = accepting.clone().all(|options| state.qos_0_queueing.applies_to(options.qos));
        let qos = max_qos.min(message.qos as u8).max(queues_qos_0.into());
        let is_durable = state.is_persistent && qos > 0;
        // A bridge catches up on retained messages.
        if is_durable || state.is_connected || (state.counts_missed_qos_0 && !message.retain) {
            let retain = message.retain && accepting.clone().any(|options| options.retain_as_published);
            let mut identifiers = accepting.filter_map(|options| options.identifier).peekable();
            // Most subscriptions have no identifier, and even an empty `collect` takes time.
            let subscription_ids = if identifiers.peek().is_some() { identifiers.collect() } else { Box::default() };
            let options = DeliveryOptions { qos, retain, subscription_ids, ticket: None, needs_receipt: false };
            receivers.push(Receiver { session, options, is_durable, gap: 0 });
        }
    }
    receivers
}
