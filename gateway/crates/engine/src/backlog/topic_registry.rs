//! The registry of all topics, with their settings and the clock by which messages expire.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tidegate_base::clock::Clock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tokio::sync::Notify;

use super::backlog_clock::{BacklogClock, BacklogTimeCheckpoint, TimeSample};
use super::consumer_state::Demand;
use super::gap_messages::Gap;
use super::held_messages::HoldingSubscription;
use super::idle_topics::IdleTopics;
use super::message_times::MessageTimes;
use super::missed_messages::MissedMessages;
use super::paged_list::{PageFile, PagedList};
use super::topic::Topic;
use super::topic_log::non_persistent_id_to_ms;
use super::topic_settings::{QueueOrigin, SettingsRegistry, SettingsScope, TopicPolicy, TopicSettings};
use super::watchers::TopicWatchers;
use crate::backlog::topic_key::TopicKey;
use crate::consumer::Cursor;
use crate::losses::{Loss, LossReason, Losses};

/// All topics that have a consumer. Only the writer adds topics and removes persistent ones. A non-persistent topic is
/// removed when its last connection closes.
#[derive(Clone)]
pub struct TopicRegistry(pub(super) Arc<RegistryState>);

/// Lock order: the order of these fields, with a topic's `TopicLog` after `topics`.
pub(super) struct RegistryState {
    pub(super) topics: RwLock<FastHashMap<Arc<TopicKey>, Arc<Topic>>>,
    pub(super) idle: Mutex<IdleTopics>,
    pub(super) settings: RwLock<SettingsRegistry>,
    /// Callback: does any subscription request gap messages?
    pub(super) gap_messages_callback: OnceLock<GapMessagesCallback>,
    pub(super) times: Mutex<MessageTimes>,
    pub(super) backlog_clock: Mutex<BacklogClock>,
    pub(super) clock: Clock,
    /// The disk space of all backlogs when their shares were last computed.
    pub(super) last_disk_bytes: AtomicU64,
    /// The part of it that belonged to topics that yield their space.
    pub(super) last_yielding_bytes: AtomicU64,
    /// See [`TopicRegistry::wait_for_refill_request`].
    pub(super) refill_requested: Notify,
    watchers: TopicWatchers,
    page_file: PageFile,
    losses: Losses,
}

pub(super) type GapMessagesCallback = Box<dyn Fn(&TopicKey) -> bool + Send + Sync>;

impl TopicRegistry {
    pub(super) fn new(settings: SettingsRegistry, clock: Clock, page_file: PageFile) -> Self {
        let topics = RwLock::default();
        let settings = RwLock::new(settings);
        let times = Mutex::default();
        let backlog_clock =
            Mutex::new(BacklogClock::start(TimeSample::from_clock(&clock), BacklogTimeCheckpoint::default(), 0));
        let idle = Mutex::default();
        Self(Arc::new(RegistryState {
            topics,
            idle,
            settings,
            gap_messages_callback: OnceLock::new(),
            times,
            backlog_clock,
            clock,
            last_disk_bytes: AtomicU64::new(0),
            last_yielding_bytes: AtomicU64::new(0),
            refill_requested: Notify::new(),
            watchers: TopicWatchers::default(),
            page_file,
            losses: Losses::default(),
        }))
    }

    /// The watchers of all topics, including those that have no consumer.
    #[must_use]
    pub fn watchers(&self) -> &TopicWatchers {
        &self.0.watchers
    }

    /// The record of lost messages, of all receivers.
    #[must_use]
    pub fn losses(&self) -> &Losses {
        &self.0.losses
    }

    /// Records that a consumer of a non-persistent topic has lost the message `id`.
    pub(super) fn record_non_persistent_loss(&self, key: &TopicKey, consumer: &str, id: u64, reason: LossReason) {
        let time_ms = self.to_wall_ms(non_persistent_id_to_ms(id));
        self.losses().record(Loss::of_consumer(key, consumer, reason, 1, time_ms..=time_ms));
    }

    /// Resumes backlog time from the stored checkpoint.
    pub(super) fn restore_clock(&self, stored: BacklogTimeCheckpoint) {
        let clock = &self.0.clock;
        let resumed = BacklogClock::start(TimeSample::from_clock(clock), stored, stored.later_jumps_ms(clock));
        *self.backlog_clock().1 = resumed;
    }

    /// Returns the topic, if it has a consumer.
    #[must_use]
    pub fn get(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.topics.read().get(key).cloned()
    }

    /// Returns the topic if it has a consumer, or if it is non-persistent and a consumer may still reconnect.
    #[must_use]
    pub fn get_including_idle(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.get(key);
        if topic.is_some() || !key.non_persistent { topic } else { self.idle().get(key) }
    }

    /// The highest demand among the topic's consumers, outputs and watchers.
    #[must_use]
    pub(crate) fn demand(&self, key: &TopicKey) -> Demand {
        match self.get(key).map(|topic| topic.demand()).unwrap_or_default() {
            Demand::Absent if self.watchers().is_watched(key) => Demand::Relaxed,
            demand => demand,
        }
    }

    /// Whether the topic exists, which means that it has a consumer.
    #[must_use]
    pub fn contains(&self, key: &TopicKey) -> bool {
        self.0.topics.read().contains_key(key)
    }

    /// How many topics the tenant has.
    #[must_use]
    pub fn count(&self, tenant: &Tenant) -> usize {
        self.0.topics.read().keys().filter(|key| key.tenant == *tenant).count()
    }

    /// The topics of the tenant.
    #[must_use]
    pub fn keys(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        let topics = self.0.topics.read();
        topics.keys().filter(|key| key.tenant == *tenant).cloned().collect()
    }

    /// The tenant's topics that have settings of their own.
    #[must_use]
    pub fn keys_with_settings(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        self.0.settings.read().topics(tenant)
    }

    /// The topics with held messages, each with the subscriptions that those messages belong to.
    #[must_use]
    pub(crate) fn with_held_messages(&self) -> Vec<(Arc<Topic>, Vec<HoldingSubscription>)> {
        let with_subscriptions = |topic: Arc<Topic>| {
            let subscriptions = topic.log().held.subscriptions();
            (topic, subscriptions)
        };
        self.all().into_iter().map(with_subscriptions).filter(|(_, subscriptions)| !subscriptions.is_empty()).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Topic>> {
        self.0.topics.read().values().cloned().collect()
    }

    /// The effective settings of a topic, which need not exist.
    #[must_use]
    pub fn policy(&self, key: &TopicKey) -> TopicPolicy {
        let policy = self.configured_policy(key);
        TopicPolicy { gap_messages: policy.gap_messages || self.subscription_requests_gaps(key), ..policy }
    }

    /// Records that all consumers of a topic lack messages that are dropped now.
    pub(crate) fn record_queue_loss(&self, key: &TopicKey, reason: LossReason, count: u64) {
        let now_ms = self.wall_ms();
        self.losses().record(Loss::of_queue(key, reason, count, now_ms..=now_ms));
    }

    /// Whose defaults a queue has. The topic need not exist.
    pub(crate) fn origin(&self, key: &TopicKey) -> QueueOrigin {
        self.configured_policy(key).origin
    }

    /// The effective settings, ignoring subscriptions that request gap messages.
    pub(super) fn configured_policy(&self, key: &TopicKey) -> TopicPolicy {
        self.0.settings.read().policy(key)
    }

    /// What a topic would inherit if it had these settings of its own. This leaves out the effects of its subscriptions
    /// and of its tenant's removal.
    #[must_use]
    pub fn resolve_settings(&self, key: &TopicKey, settings: TopicSettings) -> TopicPolicy {
        self.0.settings.read().resolve(key, settings)
    }

    /// Gives the configured time to live to those topics of a removed tenant that have none.
    pub fn mark_tenant_removed(&self, tenant: &Tenant) {
        self.0.settings.write().removed_tenants.insert(tenant.clone());
        self.keys(tenant).iter().filter_map(|key| self.get(key)).for_each(|topic| self.update_policy(&topic));
    }

    /// The time to live of a command in a topic that has none.
    pub(super) fn command_ttl_ms(&self) -> u64 {
        self.0.settings.read().cumulocity.ttl_ms()
    }

    /// Sets the callback that says whether a subscription requests gap messages for a topic, regardless of its
    /// settings. Call it once, at startup.
    pub fn set_gap_messages_callback(&self, callback: impl Fn(&TopicKey) -> bool + Send + Sync + 'static) {
        let _ = self.0.gap_messages_callback.set(Box::new(callback));
    }

    pub(super) fn subscription_requests_gaps(&self, key: &TopicKey) -> bool {
        self.0.gap_messages_callback.get().is_some_and(|callback| callback(key))
    }

    /// A topic's own settings. The topic need not exist.
    #[must_use]
    pub fn topic_settings(&self, key: &TopicKey) -> TopicSettings {
        self.0.settings.read().topic(key)
    }

    /// A tenant's default settings for its topics.
    #[must_use]
    pub fn tenant_settings(&self, tenant: &Tenant) -> TopicSettings {
        self.0.settings.read().tenant(tenant)
    }

    /// Activates settings, and updates the policy of every topic.
    pub(super) fn apply_settings(&self, scope: SettingsScope, settings: TopicSettings) {
        self.0.settings.write().set(scope, settings);
        self.all().iter().for_each(|topic| self.update_policy(topic));
    }

    /// Holds the topic's lock while it reads the settings, so that a concurrent update cannot be overwritten.
    fn update_policy(&self, topic: &Topic) {
        let mut log = topic.log();
        log.policy = self.configured_policy(&topic.key);
    }

    pub(super) fn times(&self) -> MutexGuard<'_, MessageTimes> {
        self.0.times.lock()
    }

    /// Wall time in ms since the epoch.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.0.clock.now_ms()
    }

    /// Returns the current backlog time and the locked clock.
    pub(super) fn backlog_clock(&self) -> (i64, MutexGuard<'_, BacklogClock>) {
        let mut backlog_clock = self.0.backlog_clock.lock();
        (backlog_clock.now(TimeSample::from_clock(&self.0.clock)), backlog_clock)
    }

    /// Backlog time, in ms.
    pub fn now_ms(&self) -> i64 {
        self.backlog_clock().0
    }

    /// Converts backlog time to wall time.
    pub fn to_wall_ms(&self, ms: i64) -> i64 {
        self.backlog_clock().1.to_wall_ms(ms)
    }

    /// Creates the gap that reports these missed messages.
    pub(super) fn gap_for(&self, MissedMessages { reason, messages, first_id, last_id, .. }: &MissedMessages) -> Gap {
        let created_ms = |id| self.times().time_of(id).unwrap_or_else(|| self.now_ms());
        let [first_ms, last_ms] = [created_ms(*first_id), created_ms(*last_id)].map(|ms| self.to_wall_ms(ms));
        Gap { reason: *reason, missed: *messages, first_ms, last_ms }
    }

    /// Adds a persistent topic that has no messages yet.
    pub(super) fn insert(&self, topic: Arc<Topic>) {
        topic.log().entries = PagedList::new(Some(self.0.page_file.clone()));
        self.0.topics.write().insert(topic.key.clone(), topic);
    }

    pub(super) fn remove(&self, key: &TopicKey) {
        self.0.topics.write().remove(key);
    }

    fn idle(&self) -> MutexGuard<'_, IdleTopics> {
        self.0.idle.lock()
    }

    /// Keeps the newest message of a non-persistent topic that was removed from the map because its last consumer
    /// left.
    pub(super) fn make_idle(&self, topic: Arc<Topic>) {
        let now_ms = self.now_ms();
        let mut log = topic.log();
        log.shrink_non_persistent(|_, _| ());
        let expires_ms = now_ms.saturating_add_unsigned(log.policy.ttl_ms());
        drop(log);
        self.idle().insert(topic, expires_ms);
    }

    /// The idle non-persistent topics that have not expired.
    pub(super) fn idle_topics(&self, now_ms: i64) -> Vec<Arc<Topic>> {
        self.idle().remove_expired(now_ms)
    }

    /// Takes an idle topic back into use when a consumer connects.
    fn reactivate(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.idle().remove(key)?;
        topic.log().policy = self.configured_policy(key);
        Some(topic)
    }

    /// Adds a consumer to a non-persistent topic, creating the topic if necessary. `next` is the id of the next
    /// message.
    pub(super) fn add_non_persistent(&self, key: &Arc<TopicKey>, consumer: &str, next_id: u64) {
        let mut topics = self.0.topics.write();
        let create_topic = || Arc::new(Topic::new(0, key.clone(), self.configured_policy(key)));
        let topic = topics.entry(key.clone()).or_insert_with(|| self.reactivate(key).unwrap_or_else(create_topic));
        let mut log = topic.log();
        let next_id = log.starting_id(consumer, next_id);
        log.add_consumer(consumer, 0, Cursor::starting_at(next_id));
    }

    /// Removes a consumer from a non-persistent topic, and the topic with its last consumer. Returns false if the
    /// consumer does not exist.
    pub(super) fn remove_non_persistent(&self, key: &TopicKey, consumer: &str) -> bool {
        let mut topics = self.0.topics.write();
        let Some(topic) = topics.get(key) else { return false };
        let mut log = topic.log();
        let Some(consumer) = log.consumers.remove(consumer) else { return false };
        consumer.disconnect();
        let is_last = log.consumers.is_empty();
        drop(log);
        if is_last && let Some(topic) = topics.remove(key) {
            self.make_idle(topic);
        }
        true
    }
}
