//! All topics: who they are, what is set for them, and the time by which their messages grow old.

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
use crate::base::message::Tenant;
use crate::base::quick_hash::QuickMap;
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::Cursor;

/// All topics that have ever had a consumer, and the non-persistent ones that have one now. Only the writer adds; it removes
/// the persistent ones, and the last connection of a non-persistent one takes that with it.
#[derive(Clone)]
pub struct Topics(pub(super) Arc<Shared>);

/// Whoever needs several of these locks takes them in this order, with that of a [`Log`] after `list`.
pub(super) struct Shared {
    pub(super) list: RwLock<QuickMap<Arc<TopicKey>, Arc<Topic>>>,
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

    /// Backlog time goes on from what is stored.
    pub(super) fn go_on(&self, stored: Note) {
        *self.steady().1 = Steady::start(Reading::of(&self.0.clock), stored);
    }

    /// The topic, if any consumer has ever connected to it.
    #[must_use]
    pub fn get(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.list.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    /// The topic, if anybody is owed its messages or may come back for them.
    #[must_use]
    pub fn expecting(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.get(key);
        if topic.is_some() || !key.non_persistent { topic } else { self.resting().get(key) }
    }

    /// Whether anybody needs messages of the topic.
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

    /// The topics of the tenant for which something is set.
    #[must_use]
    pub fn with_settings(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).topics(tenant)
    }

    /// The topics with held messages, and by which subscriptions those came.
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

    /// What holds for a topic, whether it exists or not.
    #[must_use]
    pub fn policy(&self, key: &TopicKey) -> Policy {
        let policy = self.policy_set(key);
        Policy { gap_messages: policy.gap_messages || self.asks_for_gaps(key), ..policy }
    }

    /// What holds by the settings alone.
    pub(super) fn policy_set(&self, key: &TopicKey) -> Policy {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).policy(key)
    }

    /// `asks`: whether a subscription asks for gap messages in its topic, whatever the settings say. Once, at the start.
    pub fn ask_for_gaps_by(&self, callback: impl Fn(&TopicKey) -> bool + Send + Sync + 'static) {
        let _ = self.0.subscription_wants_gaps.set(Box::new(callback));
    }

    /// Whether the topic's subscriptions ask for gap messages.
    pub(super) fn asks_for_gaps(&self, key: &TopicKey) -> bool {
        self.0.subscription_wants_gaps.get().is_some_and(|callback| callback(key))
    }

    /// What is set for a topic, whether it exists or not.
    #[must_use]
    pub fn topic_settings(&self, key: &TopicKey) -> Settings {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).topic(key)
    }

    /// What is set for the topics of a tenant.
    #[must_use]
    pub fn tenant_settings(&self, tenant: &Tenant) -> Settings {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).tenant(tenant)
    }

    /// Puts settings in force.
    pub(super) fn set(&self, scope: Scope, settings: Settings) {
        self.0.settings.write().unwrap_or_else(PoisonError::into_inner).set(scope, settings);
        for topic in self.all() {
            topic.log().policy = self.policy_set(&topic.key);
        }
    }

    pub(super) fn times(&self) -> MutexGuard<'_, Times> {
        self.0.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time of day, ms since the epoch.
    pub(super) fn wall_ms(&self) -> i64 {
        self.0.clock.now_ms()
    }

    /// Backlog time and its state.
    pub(super) fn steady(&self) -> (i64, MutexGuard<'_, Steady>) {
        let mut steady = self.0.steady.lock().unwrap_or_else(PoisonError::into_inner);
        (steady.now(Reading::of(&self.0.clock)), steady)
    }

    /// Backlog time, in ms.
    pub(super) fn now_ms(&self) -> i64 {
        self.steady().0
    }

    /// The time of day at backlog time `ms`.
    pub(super) fn day_time(&self, ms: i64) -> i64 {
        self.steady().1.wall(ms)
    }

    /// What a consumer is to be told of what it missed.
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

    /// The last consumer has left a non-persistent topic, which is no longer in the list: it keeps the newest message.
    pub(super) fn rest(&self, topic: Arc<Topic>) {
        let now_ms = self.now_ms();
        let mut log = topic.log();
        log.shrink_volatile();
        let end_ms = now_ms.saturating_add_unsigned(log.policy.ttl_ms());
        drop(log);
        self.resting().insert(topic, end_ms);
    }

    /// The non-persistent topics that nobody is connected to and that still keep a message.
    pub(super) fn rested(&self, now_ms: i64) -> Vec<Arc<Topic>> {
        self.resting().at(now_ms)
    }

    /// Somebody connects to such a topic.
    fn wake(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let topic = self.resting().remove(key)?;
        topic.log().policy = self.policy_set(key);
        Some(topic)
    }

    /// Adds a consumer to a non-persistent topic, and the topic if need be. `next`: the message that comes next.
    pub(super) fn add_volatile(&self, key: &Arc<TopicKey>, consumer: &str, next: u64) {
        let mut topics = self.0.list.write().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Topic::new(0, key.clone(), self.policy_set(key)));
        let topic = topics.entry(key.clone()).or_insert_with(|| self.wake(key).unwrap_or_else(new));
        let mut log = topic.log();
        let next = log.begin(consumer, next);
        log.add_consumer(consumer, 0, Cursor::starting_at(next));
    }

    /// Removes a consumer of a non-persistent topic, and the topic with its last one. False if there is none.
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
