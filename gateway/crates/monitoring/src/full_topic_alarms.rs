//! Raises an alarm when a full topic refuses messages, and clears it when the topic has free space again.
//!
//! These are ordinary alarms on a managed object that represents the gateway in the tenant. Their notifications skip
//! full topics, so that an alarm is never refused and cannot cause another. A background task raises them, so the
//! refused producer does not wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_core::App;
use tidegate_core::alarms::raising;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_engine::backlog::{OnFull, QuotaExceeded, TopicKey, TopicPolicy};
use tidegate_server::http::caller::Caller;
use tokio::time::Instant;

use super::gateway_object;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An open alarm is repeated at most this often. A refusal older than this no longer prevents clearing.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The alarm is cleared once this percentage of the quota is free.
const CLEAR_FREE_PERCENT: u64 = 20;
/// The topic name is appended to this, so that each full topic has its own alarm.
const ALARM_TYPE_PREFIX: &str = "tidegate_BacklogQuota_";

/// Runs until the gateway stops. `base_url` is the prefix of links in the objects that it creates.
pub(crate) fn run(app: Arc<App>, base_url: String) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let topics = topics_with_alarms(&app.store).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to load the open alarms of full queues; they will not be cleared");
            Vec::new()
        });
        let open_state = || TopicAlarmState { is_open: true, ..TopicAlarmState::default() };
        let states = topics.into_iter().map(|topic| (topic, open_state())).collect();
        let stopping = app.stopping.clone();
        let mut monitor = FullTopicMonitor { app, base_url, states };
        while stopping.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
            monitor.check_topics().await;
            fault_points::point("full-topics-checked");
        }
    })
}

/// Tracks the topics that refuse messages or have an open alarm.
struct FullTopicMonitor {
    app: Arc<App>,
    base_url: String,
    states: HashMap<Arc<TopicKey>, TopicAlarmState>,
}

#[derive(Default)]
struct TopicAlarmState {
    /// The time and size of the last refusal. `None` if it happened before the last restart.
    last_refusal: Option<(Instant, u64)>,
    /// The latest refusal that the alarm does not report yet.
    unreported: Option<QuotaExceeded>,
    /// When the alarm was last raised.
    raised_at: Option<Instant>,
    is_open: bool,
}

impl TopicAlarmState {
    fn was_raised_recently(&self) -> bool {
        self.raised_at.is_some_and(|raised_at| raised_at.elapsed() < REPEAT_INTERVAL)
    }

    /// The free space required to clear the alarm: the size of the last refusal if it is recent, and 0 otherwise.
    fn needed_bytes(&self) -> u64 {
        self.last_refusal
            .filter(|(refused_at, _)| refused_at.elapsed() < REPEAT_INTERVAL)
            .map_or(0, |(_, needed_bytes)| needed_bytes)
    }
}

impl FullTopicMonitor {
    async fn check_topics(&mut self) {
        for refusal in self.app.writer.full_topics().take() {
            self.record_refusal(refusal);
        }
        for (topic, mut state) in std::mem::take(&mut self.states) {
            if self.has_capacity(&topic, state.needed_bytes()) {
                if !state.is_open || log_if_failed(&topic.tenant, "cleared", self.clear(&topic).await) {
                    tracing::info!(tenant = %topic.tenant, topic = %topic.name, "a full queue has free space again");
                    continue;
                }
            } else if !(state.is_open && state.was_raised_recently())
                && let Some(refusal) = state.unreported.take()
                // A failure is retried at the topic's next refusal.
                && log_if_failed(&topic.tenant, "raised", self.raise(&refusal).await)
            {
                (state.raised_at, state.is_open) = (Some(Instant::now()), true);
            }
            self.states.insert(topic, state);
        }
    }

    fn record_refusal(&mut self, refusal: QuotaExceeded) {
        let (topic, needed_bytes) = (refusal.topic.clone(), refusal.needed);
        if !self.states.contains_key(&topic) && self.has_capacity(&topic, needed_bytes) {
            return;
        }
        let state = self.states.entry(topic.clone()).or_default();
        if state.last_refusal.replace((Instant::now(), needed_bytes)).is_none() {
            tracing::warn!(
                tenant = %topic.tenant,
                topic = %topic.name,
                reason = %refusal,
                "a full queue is refusing messages"
            );
        }
        state.unreported = Some(refusal);
    }

    /// Whether the topic would accept `needed_bytes`, with some headroom for later requests.
    fn has_capacity(&self, topic: &TopicKey, needed_bytes: u64) -> bool {
        let TopicPolicy { on_full, .. } = self.app.topics.policy(topic);
        let Some(topic) = self.app.topics.get(topic) else { return true };
        let quota_bytes = topic.quota_bytes();
        match on_full {
            OnFull::Reject => topic.bytes() + needed_bytes.max(quota_bytes * CLEAR_FREE_PERCENT / 100) <= quota_bytes,
            OnFull::EvictOldest | OnFull::Park | OnFull::Refill => needed_bytes <= quota_bytes,
        }
    }

    async fn raise(&self, refusal: &QuotaExceeded) -> Result<(), ApiError> {
        let topic = &refusal.topic;
        let caller = Caller::internal(&topic.tenant, &self.base_url);
        let source = gateway_object::find_or_create(&self.app, &caller).await?;
        raising::raise_internal(&self.app, &caller, source, &alarm_type(topic), &refusal.to_string()).await
    }

    async fn clear(&self, topic: &TopicKey) -> Result<(), ApiError> {
        let caller = Caller::internal(&topic.tenant, &self.base_url);
        match gateway_object::find(&self.app, &topic.tenant).await? {
            Some(source) => raising::clear_internal(&self.app, &caller, source, &alarm_type(topic)).await,
            None => Ok(()),
        }
    }
}

fn log_if_failed(tenant: &Tenant, action: &str, result: Result<(), ApiError>) -> bool {
    result.map_err(|error| tracing::warn!(%tenant, ?error, "the alarm of a full queue could not be {action}")).is_ok()
}

fn alarm_type(topic: &TopicKey) -> String {
    format!("{ALARM_TYPE_PREFIX}{}", topic.name)
}

/// Loads the topics of all tenants that have an open alarm.
pub(super) async fn topics_with_alarms(store: &SqlitePool) -> sqlx::Result<Vec<Arc<TopicKey>>> {
    let ExternalId { kind, value } = gateway_object::external_id();
    let rows: Vec<(String, String)> = sqlx::query_as(
        "SELECT tenant.name, alarm.type FROM tenant
         JOIN external_id ON external_id.tenant = tenant.name AND external_id.type = ? AND external_id.value = ?
         JOIN alarm ON alarm.source = external_id.object AND alarm.status <> 'CLEARED' WHERE tenant.removed IS NULL",
    )
    .bind(&*kind)
    .bind(&*value)
    .fetch_all(store)
    .await?;
    let parse_topic_key = |(tenant, kind): &(String, String)| {
        let name = kind.strip_prefix(ALARM_TYPE_PREFIX)?.into();
        Some(Arc::new(TopicKey { tenant: tenant.as_str().into(), name, non_persistent: false }))
    };
    Ok(rows.iter().filter_map(parse_topic_key).collect())
}
