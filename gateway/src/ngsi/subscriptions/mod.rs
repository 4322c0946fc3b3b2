//! Subscriptions in force: which of them a change concerns, and how their notifications go.

pub(crate) mod endpoint;
pub(crate) mod index;
pub(crate) mod notice;
pub(crate) mod notifier;
pub(crate) mod requests;
mod secrets;
pub(crate) mod status;
pub(crate) mod subscription;
pub(crate) mod timing;
mod unsupported;

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Instant;

use serde_json::{Map, Value};
use tokio::sync::Notify;

use self::status::Status;
use self::subscription::Meaning;
use self::timing::Waiting;
use super::context::Context;
use super::entity::Entity;
use super::entity::changing::{Change, changes};
use crate::base::message::Tenant;
use crate::base::telemetry::Throttle;
use crate::line::backlog::TopicKey;
use crate::store::Statement;

/// The consumer of the topic of a subscription.
pub(crate) const CONSUMER: &str = "notifications";

/// The topic of a subscription is named by this prefix and its row.
const TOPIC_PREFIX: &str = "ngsi-ld:";

/// Whether `topic` is the queue of a subscription.
pub(crate) fn is_notification_queue(topic: &TopicKey) -> bool {
    topic.name.strip_prefix(TOPIC_PREFIX).is_some_and(|row| row.parse::<u64>().is_ok())
}

/// Bounds the lines on lost notifications in a second.
static LOSSES: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(20));

/// What a client has subscribed to.
#[derive(Debug)]
pub(crate) struct Terms {
    /// As the client has written it, in the terms of `context`.
    pub(crate) members: Map<String, Value>,
    /// The context that came with it.
    pub(crate) context: Arc<Context>,
    /// The one that notifications are written in.
    pub(crate) told_in: Arc<Context>,
    /// What it means.
    pub(crate) meaning: Meaning,
    /// The user whose rights limit the notifications. `None` if it was created without a login, or before users were
    /// recorded.
    pub(crate) subscriber: Option<Arc<str>>,
}

/// A subscription.
pub(crate) struct Subscription {
    /// Its URI.
    pub(crate) id: Box<str>,
    /// An object id.
    pub(crate) row: u64,
    /// Its own.
    pub(crate) topic: Arc<TopicKey>,
    /// When it was made, ms since the epoch.
    pub(crate) created_ms: i64,
    terms: RwLock<Arc<Terms>>,
    /// Told when they change.
    pub(crate) changed: Notify,
    /// How its notifications go.
    pub(crate) status: Mutex<Status>,
    /// What it is still to hear of.
    pub(crate) waiting: Mutex<Waiting>,
}

/// What happened to an entity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Happened<'a> {
    /// As it was; `None`: it is new.
    pub(crate) before: Option<&'a Entity>,
    /// As it is; `None`: it is gone.
    pub(crate) after: Option<&'a Entity>,
    /// When, ms since the epoch.
    pub(crate) now_ms: i64,
}

impl<'a> Happened<'a> {
    /// The entity as subscriptions select it.
    pub(crate) fn entity(&self) -> Option<&'a Entity> {
        self.after.or(self.before)
    }

    /// What has changed, by attribute.
    pub(crate) fn changes(&self) -> Vec<(&'a str, Change)> {
        changes(self.before, self.after)
    }
}

impl Subscription {
    /// One that nothing was heard of yet.
    pub(crate) fn new(id: &str, row: u64, tenant: &Tenant, created_ms: i64, terms: Terms, status: Status) -> Self {
        let topic =
            TopicKey { tenant: tenant.clone(), name: format!("{TOPIC_PREFIX}{row}").into(), non_persistent: false };
        Self {
            id: id.into(),
            row,
            topic: Arc::new(topic),
            created_ms,
            terms: RwLock::new(Arc::new(terms)),
            changed: Notify::new(),
            status: Mutex::new(status),
            waiting: Mutex::default(),
        }
    }

    /// What the client wants now.
    pub(crate) fn terms(&self) -> Arc<Terms> {
        self.terms.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Puts other terms in force, also for what is queued.
    pub(crate) fn change(&self, terms: Terms) {
        *self.terms.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(terms);
        self.changed.notify_one();
    }

    /// How its notifications go.
    pub(crate) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts notifications that will never be sent, and logs why.
    pub(crate) fn lose(&self, count: u64, reason: &str, now_ms: i64) {
        if let Some(suppressed) = LOSSES.pass(Instant::now()) {
            let (tenant, subscription) = (&self.topic.tenant, &self.id);
            tracing::warn!(%tenant, %subscription, count, reason, suppressed, "notifications are lost");
        }
        self.status().lose(count, now_ms);
    }

    /// Stores how its notifications go.
    pub(crate) fn status_row(&self) -> Statement {
        self.status().statement(self.row)
    }

    /// What it is still to hear of.
    pub(crate) fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Meaning {
    /// Whether notifications are made at this time.
    pub(crate) fn is_in_force(&self, now_ms: i64) -> bool {
        self.is_active && !self.is_expired(now_ms)
    }

    /// Whether its time is over.
    pub(crate) fn is_expired(&self, now_ms: i64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Whether a change is one to tell of.
    pub(crate) fn concerns(&self, happened: &Happened<'_>, changes: &[(&str, Change)]) -> bool {
        let Some(entity) = happened.entity() else { return false };
        let triggers = self.triggers;
        let is_triggered = match (happened.before, happened.after) {
            (None, _) if triggers.entity_created => true,
            (_, None) if triggers.entity_deleted => true,
            _ => changes.iter().any(|(_, change)| triggers.has(*change)),
        };
        let is_watched = match (happened.before, happened.after) {
            (Some(_), Some(_)) => changes.iter().any(|(name, change)| triggers.has(*change) && self.watches(name)),
            _ => self.watched.is_none() || entity.attributes.iter().any(|attribute| self.watches(&attribute.name)),
        };
        // An entity without attributes creates none.
        let is_bare = entity.attributes.is_empty() && happened.before.is_none() && triggers.has(Change::Created);
        self.interval.is_none() && (is_triggered || is_bare) && is_watched && self.selects(entity)
    }
}
