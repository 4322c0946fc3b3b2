//! Active subscriptions, and the rules for which changes trigger a notification.

pub(crate) mod endpoint;
pub(crate) mod handlers;
pub(crate) mod index;
pub(crate) mod notifier;
pub(crate) mod payload;
mod secrets;
pub(crate) mod spec;
pub(crate) mod status;
pub(crate) mod timers;
mod unsupported;

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard, RwLock};
use serde_json::{Map, Value};
use tokio::sync::Notify;

use self::spec::SubscriptionSpec;
use self::status::DeliveryStatus;
use self::timers::NotificationSchedule;
use super::context::JsonLdContext;
use super::entity::Entity;
use super::entity::update::{AttributeChange, diff_attributes};
use crate::base::message::Tenant;
use crate::base::telemetry::LogThrottle;
use crate::engine::backlog::TopicKey;
use crate::store::Statement;

/// The name of the push consumer on each subscription's topic.
pub(crate) const CONSUMER: &str = "notifications";

/// The topic of a subscription is named by this prefix and its row id.
const TOPIC_PREFIX: &str = "ngsi-ld:";

/// Whether `topic` is the queue of a subscription.
pub(crate) fn is_notification_queue(topic: &TopicKey) -> bool {
    topic.name.strip_prefix(TOPIC_PREFIX).is_some_and(|row_id| row_id.parse::<u64>().is_ok())
}

/// Limits log lines about lost notifications per second.
static LOSS_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(20));

/// The part of a subscription that a client can change.
#[derive(Debug)]
pub(crate) struct SubscriptionSettings {
    /// The JSON as the client wrote it, in the terms of `context`.
    pub(crate) fields: Map<String, Value>,
    /// The context with which the subscription was created.
    pub(crate) context: Arc<JsonLdContext>,
    /// The context in which notifications are written.
    pub(crate) notification_context: Arc<JsonLdContext>,
    /// The parsed form of `fields`.
    pub(crate) spec: SubscriptionSpec,
    /// The user whose permissions limit the notifications. `None` if the subscription was created without a login, or
    /// before users were recorded.
    pub(crate) subscriber: Option<Arc<str>>,
}

/// An NGSI-LD subscription with its runtime state.
pub(crate) struct NgsiSubscription {
    /// A URI.
    pub(crate) id: Box<str>,
    /// The row id, taken from the gateway's object ids.
    pub(crate) row_id: u64,
    /// The queue for this subscription's notifications.
    pub(crate) topic: Arc<TopicKey>,
    /// Milliseconds since the epoch.
    pub(crate) created_ms: i64,
    settings: RwLock<Arc<SubscriptionSettings>>,
    /// Notified when the settings change.
    pub(crate) changed: Notify,
    /// The outcome of delivery attempts so far.
    pub(crate) status: Mutex<DeliveryStatus>,
    /// The state of throttled and periodic notifications.
    pub(crate) schedule: Mutex<NotificationSchedule>,
}

/// The creation, update or deletion of an entity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntityEvent<'a> {
    /// `None` if the entity was created.
    pub(crate) before: Option<&'a Entity>,
    /// `None` if the entity was deleted.
    pub(crate) after: Option<&'a Entity>,
    /// Milliseconds since the epoch.
    pub(crate) now_ms: i64,
}

impl<'a> EntityEvent<'a> {
    /// The state that subscriptions are matched against: the new one, or the last one for a deletion.
    pub(crate) fn entity(&self) -> Option<&'a Entity> {
        self.after.or(self.before)
    }

    /// The changed attributes.
    pub(crate) fn changes(&self) -> Vec<(&'a str, AttributeChange)> {
        diff_attributes(self.before, self.after)
    }
}

impl NgsiSubscription {
    pub(crate) fn new(
        id: &str,
        row_id: u64,
        tenant: &Tenant,
        created_ms: i64,
        settings: SubscriptionSettings,
        status: DeliveryStatus,
    ) -> Self {
        let topic =
            TopicKey { tenant: tenant.clone(), name: format!("{TOPIC_PREFIX}{row_id}").into(), non_persistent: false };
        Self {
            id: id.into(),
            row_id,
            topic: Arc::new(topic),
            created_ms,
            settings: RwLock::new(Arc::new(settings)),
            changed: Notify::new(),
            status: Mutex::new(status),
            schedule: Mutex::default(),
        }
    }

    /// The current settings.
    pub(crate) fn settings(&self) -> Arc<SubscriptionSettings> {
        self.settings.read().clone()
    }

    /// Replaces the settings. The new ones also apply to the delivery of queued notifications.
    pub(crate) fn set_settings(&self, settings: SubscriptionSettings) {
        *self.settings.write() = Arc::new(settings);
        self.changed.notify_one();
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, DeliveryStatus> {
        self.status.lock()
    }

    /// Counts notifications that will never be sent, and logs why.
    pub(crate) fn record_loss(&self, count: u64, reason: &str, now_ms: i64) {
        if let Some(suppressed) = LOSS_LOG_THROTTLE.try_pass(Instant::now()) {
            let (tenant, subscription) = (&self.topic.tenant, &self.id);
            tracing::warn!(%tenant, %subscription, count, reason, suppressed, "notifications are lost");
        }
        self.status().record_loss(count, now_ms);
    }

    /// Builds the statement that stores the delivery status.
    pub(crate) fn status_statement(&self) -> Statement {
        self.status().update_statement(self.row_id)
    }

    pub(crate) fn schedule(&self) -> MutexGuard<'_, NotificationSchedule> {
        self.schedule.lock()
    }
}

impl SubscriptionSpec {
    /// Whether the subscription is neither paused nor expired.
    pub(crate) fn is_active_at(&self, now_ms: i64) -> bool {
        self.is_active && !self.is_expired(now_ms)
    }

    pub(crate) fn is_expired(&self, now_ms: i64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Whether an event triggers a notification.
    pub(crate) fn should_notify(&self, event: &EntityEvent<'_>, changes: &[(&str, AttributeChange)]) -> bool {
        let Some(entity) = event.entity() else { return false };
        let triggers = self.triggers;
        let is_triggered = match (event.before, event.after) {
            (None, _) if triggers.entity_created => true,
            (_, None) if triggers.entity_deleted => true,
            _ => changes.iter().any(|(_, change)| triggers.includes(*change)),
        };
        let is_watched = match (event.before, event.after) {
            (Some(_), Some(_)) => changes.iter().any(|(name, change)| triggers.includes(*change) && self.watches(name)),
            _ => self.watched.is_none() || entity.attributes.iter().any(|attribute| self.watches(&attribute.name)),
        };
        // Creating an entity without attributes yields no attribute change, but still counts as `attributeCreated`.
        let is_empty_creation =
            entity.attributes.is_empty() && event.before.is_none() && triggers.includes(AttributeChange::Created);
        self.interval.is_none() && (is_triggered || is_empty_creation) && is_watched && self.matches(entity)
    }
}
