//! Active subscriptions with their settings and runtime state.

mod changes;
pub(crate) mod definition;
pub(crate) mod endpoint;
pub(crate) mod handlers;
pub(crate) mod index;
pub(crate) mod notifier;
pub(crate) mod payload;
mod secrets;
pub(crate) mod site_file_section;
pub(crate) mod spec;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod throttling_and_intervals;
mod tools;
pub(crate) mod triggers;
mod unsupported;
mod validation;

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard, RwLock};
use serde_json::{Map, Value};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::LogThrottle;
use tidegate_engine::backlog::TopicKey;
use tidegate_store::Statement;
use tokio::sync::Notify;

use self::spec::SubscriptionSpec;
use self::status::DeliveryStatus;
use self::throttling_and_intervals::NotificationSchedule;
use super::context::JsonLdContext;

const PATH: &str = "/ngsi-ld/v1/subscriptions";

/// The name of the output on each subscription's topic.
const CONSUMER: &str = "notifications";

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

/// Leaves out the settings, which contain secrets.
impl fmt::Debug for NgsiSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NgsiSubscription").field("id", &self.id).finish_non_exhaustive()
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

    /// Locks the outcome of the delivery attempts so far.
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
