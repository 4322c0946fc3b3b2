//! The registry of all topics, with their settings and the clock by which messages expire.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use super::backlog_time::{Note, Reading, Steady};
use super::gap_messages::Gap;
use super::held_messages::HoldingSubscription;
use super::message_times::Times;
use super::missed_messages::Missed;
use super::resting_topics::Resting;
use super::settings::{Book, Policy, Scope, Settings};
use super::topic::Topic;
use crate::base::clock::Clock;
use crate::base::fast_hash::FastHashMap;
use crate::base::message::Tenant;
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::Cursor;

/// All topics that have a consumer. Only the writer adds topics, and only it removes persistent ones. A non-persistent
/// topic is removed when its last connection closes.
#[derive(Clone)]
pub struct Topics(pub(super) Arc<Shared>);

/// Lock order: the order of these fields, with a topic's `TopicLog` after `list`.
pub(super) struct Shared {
    pub(super) list: RwLock<FastHashMap<Arc<TopicKey>, Arc<Topic>>>,
    pub(super) resting: Mutex<Resting>,
    pub(super) settings: RwLock<Book>,
    /// Callback: does any subscription request gap messages?
    pub(super) subscription_wants_gaps: OnceLock<WantsGaps>,
    pub(super) times: Mutex<Times>,
    pub(super) steady: Mutex<Steady>,
    pub(super) clock: Clock,
}

pub(super) type WantsGaps = Box<dyn Fn(&TopicKey) -> bool + Send + Sync>;

impl Topics {
    pub(super) fn new(settings: Book, clock: Clock) -> Self {
        let (list, settings, times) = (RwLock::default(), RwLock::new(settings), Mutex::default());
        let steady = Mutex::new(Steady::start(Reading::of(&clock), Note::default()));
        let resting = Mutex::default();
        Self(Arc::new(Shared {
            list,
            resting,
            settings,
            subscription_wants_gaps: OnceLock::new(),
            times,
            steady,
            clock,
        }))
    }

    /// Resumes backlog time from the stored checkpoint.
    pub(super) fn go_on(&self, stored: Note) {
        *self.steady().1 = Steady::start(Reading::of(&self.0.clock), stored);
    }

    /// Returns the topic, if it has a consumer.
    #[must_use]
    pub fn get(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.list.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    /// Returns the topic if it has a consumer, or if it is non-persistent and a consumer may still reconnect.
    #[must_use]
    pub fn expecting(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.get(key);
        if topic.is_some() || !key.non_persistent { topic } else { self.resting().get(key) }
    }

    /// Whether the topic exists, which means that it has a consumer.
    #[must_use]
    pub fn wants(&self, key: &TopicKey) -> bool {
        self.0.list.read().unwrap_or_else(PoisonError::into_inner).contains_key(key)
    }

    /// How many topics the tenant has.
    #[must_use]
    pub fn count(&self, tenant: &Tenant) -> usize {
        self.0.list.read().unwrap_or_else(PoisonError::into_inner).keys().filter(|key| key.tenant == *tenant).count()
    }

    /// The topics of the tenant.
    #[must_use]
    pub fn keys(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        let topics = self.0.list.read().unwrap_or_else(PoisonError::into_inner);
        topics.keys().filter(|key| key.tenant == *tenant).cloned().collect()
    }

    /// The tenant's topics that have settings of their own.
    #[must_use]
    pub fn with_settings(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).topics(tenant)
    }

    /// The topics with held messages, each with the subscriptions that those messages belong to.
    #[must_use]
    pub fn holding(&self) -> Vec<(Arc<Topic>, Vec<HoldingSubscription>)> {
        let holders = |topic: Arc<Topic>| {
            let subscriptions = topic.log().held.subscriptions();
            (topic, subscriptions)
        };
        self.all().into_iter().map(holders).filter(|(_, subscriptions)| !subscriptions.is_empty()).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Topic>> {
        self.0.list.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// The effective settings of a topic, which need not exist.
    #[must_use]
    pub fn policy(&self, key: &TopicKey) -> Policy {
        let policy = self.policy_set(key);
        Policy { gap_messages: policy.gap_messages || self.asks_for_gaps(key), ..policy }
    }

    /// The effective settings, ignoring subscriptions that request gap messages.
    pub(super) fn policy_set(&self, key: &TopicKey) -> Policy {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).policy(key)
    }

    /// Sets the callback that says whether a subscription requests gap messages for a topic, regardless of its
    /// settings. Call it once, at startup.
    pub fn ask_for_gaps_by(&self, callback: impl Fn(&TopicKey) -> bool + Send + Sync + 'static) {
        let _ = self.0.subscription_wants_gaps.set(Box::new(callback));
    }

    pub(super) fn asks_for_gaps(&self, key: &TopicKey) -> bool {
        self.0.subscription_wants_gaps.get().is_some_and(|callback| callback(key))
    }

    /// A topic's own settings. The topic need not exist.
    #[must_use]
    pub fn topic_settings(&self, key: &TopicKey) -> Settings {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).topic(key)
    }

    /// A tenant's default settings for its topics.
    #[must_use]
    pub fn tenant_settings(&self, tenant: &Tenant) -> Settings {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).tenant(tenant)
    }

    /// Activates settings, and updates the policy of every topic.
    pub(super) fn set(&self, scope: Scope, settings: Settings) {
        self.0.settings.write().unwrap_or_else(PoisonError::into_inner).set(scope, settings);
        for topic in self.all() {
            topic.log().policy = self.policy_set(&topic.key);
        }
    }

    pub(super) fn times(&self) -> MutexGuard<'_, Times> {
        self.0.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wall time in ms since the epoch.
    pub(super) fn wall_ms(&self) -> i64 {
        self.0.clock.now_ms()
    }

    /// Returns the current backlog time and the locked clock.
    pub(super) fn steady(&self) -> (i64, MutexGuard<'_, Steady>) {
        let mut steady = self.0.steady.lock().unwrap_or_else(PoisonError::into_inner);
        (steady.now(Reading::of(&self.0.clock)), steady)
    }

    /// Backlog time, in ms.
    pub(super) fn now_ms(&self) -> i64 {
        self.steady().0
    }

    /// Converts backlog time to wall time.
    pub(super) fn day_time(&self, ms: i64) -> i64 {
        self.steady().1.wall(ms)
    }

    /// Creates the gap that reports these missed messages.
    pub(super) fn gap(&self, Missed { reason, messages, first, last, .. }: &Missed) -> Gap {
        let made_ms = |id| self.times().of(id).unwrap_or_else(|| self.now_ms());
        let [first_ms, last_ms] = [made_ms(*first), made_ms(*last)].map(|ms| self.day_time(ms));
        Gap { reason: *reason, missed: *messages, first_ms, last_ms }
    }

    pub(super) fn insert(&self, topic: Arc<Topic>) {
        self.0.list.write().unwrap_or_else(PoisonError::into_inner).insert(topic.key.clone(), topic);
    }

    pub(super) fn remove(&self, key: &TopicKey) {
        self.0.list.write().unwrap_or_else(PoisonError::into_inner).remove(key);
    }

    fn resting(&self) -> MutexGuard<'_, Resting> {
        self.0.resting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the newest message of a non-persistent topic that was removed from the list because its last consumer
    /// left.
    pub(super) fn rest(&self, topic: Arc<Topic>) {
        let now_ms = self.now_ms();
        let mut log = topic.log();
        log.shrink_volatile();
        let end_ms = now_ms.saturating_add_unsigned(log.policy.ttl_ms());
        drop(log);
        self.resting().insert(topic, end_ms);
    }

    /// The idle non-persistent topics that have not expired.
    pub(super) fn rested(&self, now_ms: i64) -> Vec<Arc<Topic>> {
        self.resting().at(now_ms)
    }

    /// Takes an idle topic back into use when a consumer connects.
    fn wake(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.resting().remove(key)?;
        topic.log().policy = self.policy_set(key);
        Some(topic)
    }

    /// Adds a consumer to a non-persistent topic, creating the topic if necessary. `next` is the id of the next
    /// message.
    pub(super) fn add_volatile(&self, key: &Arc<TopicKey>, consumer: &str, next: u64) {
        let mut topics = self.0.list.write().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Topic::new(0, key.clone(), self.policy_set(key)));
        let topic = topics.entry(key.clone()).or_insert_with(|| self.wake(key).unwrap_or_else(new));
        let mut log = topic.log();
        let next = log.begin(consumer, next);
        log.add_consumer(consumer, 0, Cursor::starting_at(next));
    }

    /// Removes a consumer from a non-persistent topic, and the topic with its last consumer. Returns false if the
    /// consumer does not exist.
    pub(super) fn remove_volatile(&self, key: &TopicKey, consumer: &str) -> bool {
        let mut topics = self.0.list.write().unwrap_or_else(PoisonError::into_inner);
        let Some(topic) = topics.get(key) else { return false };
        let mut log = topic.log();
        let Some(consumer) = log.consumers.remove(consumer) else { return false };
        consumer.kick();
        let last = log.consumers.is_empty();
        drop(log);
        if last && let Some(topic) = topics.remove(key) {
            self.rest(topic);
        }
        true
    }
}
