//! A tenant's retained messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tidegate_base::config::MqttConfig;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::topics::{ARC_BYTES, Keyed, TopicFilter, ValueSet, fits_limit, value_bytes};

/// Topics examined per step of a scan, during which the broker is locked.
const SCAN_STEP_TOPICS: usize = 256;

/// The user and the client that published a retained message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPublisher {
    /// The user's name. The user may have been removed since.
    pub user: Arc<str>,
    /// The client id.
    pub client_id: Arc<str>,
}

/// What became of an imported message.
#[derive(Debug, PartialEq, Eq)]
pub enum RetainedImport {
    /// It is now its topic's retained message.
    Added,
    /// The topic keeps the message that it had.
    Kept,
    /// It cannot be retained, for this reason.
    Refused(String),
}

/// Where a retained message came from.
#[derive(Default)]
pub(crate) struct RetainedOrigin {
    /// Empty for an imported message, or one from a version that did not record it.
    pub(crate) user: Arc<str>,
    /// `None` in those cases too, and if a bridge passed the message on.
    pub(crate) client_id: Option<Arc<str>>,
    /// Whether the publisher keeps its connection between readings; see `replays.rs`.
    pub(crate) stays_connected: bool,
    /// Whether inputs need the message and have not stored it yet.
    pub(crate) awaits_inputs: bool,
}

pub(crate) struct RetainedMessage {
    pub(crate) message: Arc<ApplicationMessage>,
    /// The value of [`RetainedMessages::change_count`] after it was stored.
    pub(crate) change: u64,
    /// This and the next three fields are those of [`RetainedOrigin`]. Embedding that struct would add its padding.
    user: Arc<str>,
    pub(crate) client_id: Option<Arc<str>>,
    pub(crate) stays_connected: bool,
    awaits_inputs: AtomicBool,
    /// The size of the topic's message on disk, which may be an earlier one. 0 if there is none.
    stored_bytes: AtomicU32,
}

impl RetainedMessage {
    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    pub(crate) fn publisher(&self) -> Option<KnownPublisher> {
        Some(KnownPublisher { client_id: self.client_id.clone()?, user: self.user.clone() })
    }

    pub(crate) fn awaits_inputs(&self) -> bool {
        self.awaits_inputs.load(Ordering::Relaxed)
    }

    /// Records whether the inputs still need a message with this payload.
    pub(crate) fn set_awaits_inputs(&self, payload: &[u8], awaits_inputs: bool) {
        if self.message.payload == payload {
            self.awaits_inputs.store(awaits_inputs, Ordering::Relaxed);
        }
    }

    pub(crate) fn stored_bytes(&self) -> usize {
        self.stored_bytes.load(Ordering::Relaxed) as usize
    }

    pub(crate) fn mark_stored(&self) {
        self.stored_bytes.store(self.message.bytes() as u32, Ordering::Relaxed);
    }

    /// How much the topic's row grows if it is replaced with `message`. Returns `None` if there is no row.
    pub(crate) fn growth_on_disk(&self, message: &ApplicationMessage) -> Option<usize> {
        let stored_bytes = self.stored_bytes();
        (stored_bytes > 0).then(|| message.bytes().saturating_sub(stored_bytes))
    }
}

/// The memory of a topic before and after a publication that increases it.
#[derive(Clone, Copy)]
pub(crate) struct RetainedGrowth {
    old_bytes: Option<usize>,
    new_bytes: usize,
}

impl RetainedGrowth {
    /// Returns `None` if replacing `previous` with `message` needs no more memory.
    pub(crate) fn of(previous: Option<&RetainedMessage>, message: &ApplicationMessage) -> Option<Self> {
        let old_bytes = previous.map(|previous| memory_bytes(&previous.message));
        let new_bytes = memory_bytes(message);
        (!message.payload.is_empty() && Some(new_bytes) > old_bytes).then_some(Self { old_bytes, new_bytes })
    }

    pub(crate) fn bytes(self) -> usize {
        self.new_bytes - self.old_bytes.unwrap_or(0)
    }

    /// Whether it fits the limit for all tenants together. `tenants` has the memory of each. Beyond the limit, there is
    /// some space for existing topics, and more for tenants that have less than an equal share.
    pub(crate) fn fits_gateway(
        self,
        own_bytes: usize,
        tenants: impl Iterator<Item = usize> + Clone,
        config: &MqttConfig,
    ) -> bool {
        let limit = config.retained_bytes.saturating_mul(3).max(config.session_memory_bytes() / 2);
        let holders = tenants.clone().filter(|bytes| *bytes > 0).count() + usize::from(own_bytes == 0);
        let extra_bytes = match self.old_bytes {
            _ if own_bytes + self.bytes() <= limit / holders => limit / 3,
            Some(_) => limit / 6,
            None => 0,
        };
        tenants.sum::<usize>() + self.bytes() <= limit.saturating_add(extra_bytes)
    }
}

impl Keyed for RetainedMessage {
    fn key(&self) -> &str {
        &self.message.topic
    }
}

fn memory_bytes(message: &ApplicationMessage) -> usize {
    let ApplicationMessage { topic, payload, properties, .. } = message;
    let message_bytes = ARC_BYTES + size_of::<ApplicationMessage>();
    value_bytes::<RetainedMessage>([message_bytes, topic.len(), payload.len(), properties.len()])
}

#[derive(Default)]
pub(crate) struct RetainedMessages {
    messages: ValueSet<RetainedMessage>,
    bytes: usize,
    /// The parts of `bytes`, by the user that published last.
    bytes_by_user: HashMap<Arc<str>, usize>,
    change_count: u64,
}

impl RetainedMessages {
    pub(crate) fn count(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of messages stored so far.
    pub(crate) fn change_count(&self) -> u64 {
        self.change_count
    }

    pub(crate) fn entry(&self, topic: &str) -> Option<&RetainedMessage> {
        self.messages.get(topic).map(|retained| &**retained)
    }

    /// Whether this very message is retained.
    pub(crate) fn contains(&self, message: &Arc<ApplicationMessage>) -> bool {
        message.retain && self.entry(&message.topic).is_some_and(|retained| Arc::ptr_eq(&retained.message, message))
    }

    /// The known user whose messages use the most memory.
    pub(crate) fn largest_user(&self) -> Option<&Arc<str>> {
        let known = self.bytes_by_user.iter().filter(|(user, _)| !user.is_empty());
        known.max_by_key(|(_, bytes)| **bytes).map(|(user, _)| user)
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.messages.iter().map(|retained| retained.key())
    }

    /// The first two messages after the topic `node` and all topics below it, or without a node from `prefix` on.
    pub(crate) fn first_two_after(&self, prefix: &str, node: Option<&str>) -> [Option<Arc<ApplicationMessage>>; 2] {
        let mut messages = self.messages.iter_from(node.unwrap_or(prefix), node.is_some());
        [messages.next(), messages.next()].map(|retained| Some(retained?.message.clone()))
    }

    /// One user can have the whole limit. The others then still get an equal share of it on top, because deleting a
    /// retained message to make space would lose a device's state. Existing topics can take the total to twice the
    /// limit, so those shares end at two and a half times.
    pub(crate) fn has_capacity_for(&self, growth: RetainedGrowth, user: &str, limit: usize) -> bool {
        if fits_limit(self.bytes, growth.old_bytes, growth.new_bytes, limit) {
            return true;
        }
        let own_bytes = self.bytes_by_user.get(user).copied();
        let holders = self.bytes_by_user.len() + usize::from(own_bytes.is_none());
        own_bytes.unwrap_or(0) + growth.bytes() <= limit / holders
            && self.bytes + growth.bytes() <= (limit / 2).saturating_mul(5)
    }

    /// Replaces the topic's message, and returns the previous one. An empty payload deletes it. `stored_bytes` is
    /// the size of the topic's message on disk, or 0 if there is none.
    pub(crate) fn put(
        &mut self,
        message: &Arc<ApplicationMessage>,
        origin: RetainedOrigin,
        stored_bytes: usize,
    ) -> Option<Arc<RetainedMessage>> {
        if message.payload.is_empty() {
            return self.remove(&message.topic);
        }
        self.change_count += 1;
        let bytes = memory_bytes(message);
        self.bytes += bytes;
        // Sharing the name with the map keeps it from being allocated once per connection.
        let user_entry = self.bytes_by_user.entry(origin.user);
        let user = user_entry.key().clone();
        *user_entry.or_default() += bytes;
        let replaced = self.messages.insert(RetainedMessage {
            message: message.clone(),
            change: self.change_count,
            user,
            client_id: origin.client_id,
            stays_connected: origin.stays_connected,
            awaits_inputs: origin.awaits_inputs.into(),
            stored_bytes: AtomicU32::new(stored_bytes as u32),
        });
        replaced.inspect(|replaced| self.subtract(replaced))
    }

    fn remove(&mut self, topic: &str) -> Option<Arc<RetainedMessage>> {
        self.messages.remove(topic).inspect(|removed| self.subtract(removed))
    }

    fn subtract(&mut self, removed: &RetainedMessage) {
        let bytes = memory_bytes(&removed.message);
        self.bytes -= bytes;
        let Some(user_bytes) = self.bytes_by_user.get_mut(&removed.user) else { return };
        *user_bytes -= bytes;
        if *user_bytes == 0 {
            self.bytes_by_user.remove(&removed.user);
        }
    }

    /// Removes the messages whose expiry interval has passed, and returns their topics.
    pub(crate) fn remove_expired(&mut self, now_ms: i64) -> Vec<String> {
        let expired = self.messages.iter().filter(|retained| retained.message.is_expired(now_ms));
        let topics: Vec<String> = expired.map(|retained| retained.message.topic.clone()).collect();
        for topic in &topics {
            self.remove(topic);
        }
        topics
    }

    /// Visits some of the messages after the topic `after` that match `filter` and were stored by change number
    /// `until`. Returns the topic after which to continue, or `None` at the end.
    pub(crate) fn scan_step(
        &self,
        filter: &TopicFilter<'_>,
        after: Option<&str>,
        until: u64,
        mut visit: impl FnMut(&Arc<ApplicationMessage>),
    ) -> Option<String> {
        let mut steps = SCAN_STEP_TOPICS;
        let last = self.messages.scan((&filter.levels, filter.ends_with_hash), after, &mut steps, |retained| {
            if retained.change <= until {
                visit(&retained.message);
            }
        });
        last.map(|last| last.message.topic.clone())
    }
}
