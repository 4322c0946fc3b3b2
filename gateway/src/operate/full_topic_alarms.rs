//! Raises an alarm when a full topic refuses messages, and clears it when the topic has free space again.
//!
//! These are ordinary alarms on a managed object that represents the gateway in the tenant. Their notifications skip
//! full topics, so that an alarm is never refused and cannot cause another. A background task raises them, so the
//! refused producer does not wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use sqlx::SqlitePool;
use tokio::time::Instant;

use crate::base::message::{Action, Tenant};
use crate::cumulocity::App;
use crate::cumulocity::alarms::requests as alarms;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::inventory::external_id::{ExternalId, find};
use crate::cumulocity::inventory::managed_object::parse;
use crate::cumulocity::inventory::requests as inventory;
use crate::engine::backlog::{OnFull, QuotaExceeded, TopicKey, TopicPolicy};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::json_limits;

const PERIOD: Duration = Duration::from_secs(1);
/// An open alarm is repeated at most this often. A refusal older than this no longer prevents clearing.
const AGAIN: Duration = Duration::from_secs(60);
/// The alarm is cleared once this percentage of the quota is free.
const ROOM_PERCENT: u64 = 20;
/// The topic name is appended to this, so that each full topic has its own alarm.
const KIND: &str = "tidegate_BacklogQuota_";

/// Runs until the gateway stops. `base_url` is the prefix of links in the objects that it creates.
pub(crate) async fn watch(app: Arc<App>, base_url: String) {
    let known = open(&app.store).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "the open alarms of full topics could not be read, and will not be cleared");
        HashMap::new()
    });
    let stopping = app.stopping.clone();
    let mut alarms = Alarms { app, base_url, known };
    while stopping.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
        alarms.round().await;
    }
}

/// Tracks the topics that refuse messages or have an open alarm.
struct Alarms {
    app: Arc<App>,
    base_url: String,
    known: HashMap<Arc<TopicKey>, Known>,
}

#[derive(Default)]
struct Known {
    /// The time and size of the last refusal. `None` if it happened before the last restart.
    refused: Option<(Instant, u64)>,
    /// The latest refusal that the alarm does not report yet.
    untold: Option<QuotaExceeded>,
    /// When the alarm was last raised.
    raised: Option<Instant>,
    is_open: bool,
}

impl Known {
    fn is_recent(&self) -> bool {
        self.raised.is_some_and(|raised| raised.elapsed() < AGAIN)
    }

    /// The free space required to clear the alarm: the size of the last refusal if it is recent, and 0 otherwise.
    fn need(&self) -> u64 {
        self.refused.filter(|(at, _)| at.elapsed() < AGAIN).map_or(0, |(_, need)| need)
    }
}

impl Alarms {
    async fn round(&mut self) {
        for refusal in self.app.writer.full_topics().take() {
            self.note(refusal);
        }
        for (topic, mut known) in std::mem::take(&mut self.known) {
            if self.has_room(&topic, known.need()) {
                if !known.is_open || went_well(&topic.tenant, "cleared", self.clear(&topic).await) {
                    tracing::info!(tenant = %topic.tenant, topic = %topic.name, "a full topic has free space again");
                    continue;
                }
            } else if !(known.is_open && known.is_recent())
                && let Some(refusal) = known.untold.take()
                // A failure is retried at the topic's next refusal.
                && went_well(&topic.tenant, "raised", self.raise(&refusal).await)
            {
                (known.raised, known.is_open) = (Some(Instant::now()), true);
            }
            self.known.insert(topic, known);
        }
    }

    fn note(&mut self, refusal: QuotaExceeded) {
        let (topic, need) = (refusal.topic.clone(), refusal.needed);
        if !self.known.contains_key(&topic) && self.has_room(&topic, need) {
            return;
        }
        let known = self.known.entry(topic.clone()).or_default();
        if known.refused.replace((Instant::now(), need)).is_none() {
            tracing::warn!(tenant = %topic.tenant, topic = %topic.name, reason = %refusal, "a topic refuses messages");
        }
        known.untold = Some(refusal);
    }

    /// Whether the topic would accept `needed_bytes`, with some headroom for later requests.
    fn has_room(&self, topic: &TopicKey, need: u64) -> bool {
        let TopicPolicy { quota_bytes, on_full, .. } = self.app.topics.policy(topic);
        let Some(topic) = self.app.topics.get(topic) else { return true };
        match on_full {
            OnFull::Reject => topic.bytes() + need.max(quota_bytes * ROOM_PERCENT / 100) <= quota_bytes,
            OnFull::EvictOldest | OnFull::Park => need <= quota_bytes,
        }
    }

    async fn raise(&self, refusal: &QuotaExceeded) -> Result<(), ApiError> {
        let topic = &refusal.topic;
        let caller = Caller::internal(&topic.tenant, &self.base_url);
        let source = self.source(&caller).await?;
        alarms::raise_internal(&self.app, &caller, source, &kind(topic), &refusal.to_string()).await
    }

    async fn clear(&self, topic: &TopicKey) -> Result<(), ApiError> {
        let caller = Caller::internal(&topic.tenant, &self.base_url);
        match find(&self.app.store, topic.tenant.as_str(), &external_id()).await? {
            Some(source) => alarms::clear_internal(&self.app, &caller, source, &kind(topic)).await,
            None => Ok(()),
        }
    }

    /// Returns the id of the managed object that represents the gateway, creating it if necessary.
    async fn source(&self, caller: &Caller) -> Result<u64, ApiError> {
        let (app, tenant, id) = (&*self.app, &caller.principal.tenant, external_id());
        let _id = app.external_id_locks.lock((tenant.clone(), id.clone())).await;
        if let Some(object) = find(&app.store, tenant.as_str(), &id).await? {
            return Ok(object);
        }
        let body = json!({"name": "Tidegate", "type": "tidegate_Gateway"}).to_string();
        let new = parse(body.as_bytes(), &caller.principal.user, &json_limits(&app.config))?;
        let object = new.into_stored(app.ids.allocate(1, &app.writer).await?, app.clock.now_ms());
        let statements = vec![inventory::insert_statement(tenant, &object), id.bind_statement(tenant, object.id)];
        let created = inventory::message(tenant, &object, Action::Create, inventory::render(&object, caller));
        let change = Change { statements, skip_full: true, ..Change::default() };
        app.pipeline
            .submit(tenant, PipelineRequest { messages: vec![created], change, ..PipelineRequest::default() })
            .await?;
        app.inventory.insert(tenant, object.id, object.name().as_deref());
        Ok(object.id)
    }
}

fn went_well(tenant: &Tenant, done: &str, result: Result<(), ApiError>) -> bool {
    result.map_err(|error| tracing::warn!(%tenant, ?error, "the alarm of a full topic could not be {done}")).is_ok()
}

/// The external id of the gateway's managed object.
fn external_id() -> ExternalId {
    ExternalId { kind: "tidegate_Gateway".into(), value: "tidegate".into() }
}

fn kind(topic: &TopicKey) -> String {
    format!("{KIND}{}", topic.name)
}

/// Loads the topics that have an open alarm.
async fn open(store: &SqlitePool) -> sqlx::Result<HashMap<Arc<TopicKey>, Known>> {
    let ExternalId { kind, value } = external_id();
    let rows: Vec<(String, String)> = sqlx::query_as(
        "SELECT tenant.name, alarm.type FROM tenant
         JOIN external_id ON external_id.tenant = tenant.name AND external_id.type = ? AND external_id.value = ?
         JOIN alarm ON alarm.source = external_id.object AND alarm.status <> 'CLEARED' WHERE tenant.removed IS NULL",
    )
    .bind(&*kind)
    .bind(&*value)
    .fetch_all(store)
    .await?;
    let topic = |(tenant, kind): &(String, String)| {
        let name = kind.strip_prefix(KIND)?.into();
        Some(Arc::new(TopicKey { tenant: tenant.as_str().into(), name, non_persistent: false }))
    };
    let known = || Known { is_open: true, ..Known::default() };
    Ok(rows.iter().filter_map(topic).map(|topic| (topic, known())).collect())
}
