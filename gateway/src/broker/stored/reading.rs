//! Loads the broker's state at startup, and reads queued messages back from the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use prost::Message;
use sqlx::{Row as _, SqlitePool};

use super::encoding::{InFlightList, ReceiverList, decode_options};
use crate::base::fast_hash::FastHashMap;
use crate::broker::queue::{InFlightRecord, QueuedMessage, SessionQueue, StoredMessage};
use crate::broker::session_state::SessionState;
use crate::broker::state::BrokerState;
use crate::broker::subscriptions::SessionId;
use crate::mqtt::message::{ApplicationMessage, DeliveryOptions};
use crate::store::StoreError;

/// The stored sessions by id, each with its messages in flight.
type LoadedSessions = BTreeMap<i64, (SessionState, Vec<InFlightRecord>)>;

/// A damaged value must not keep the gateway from starting.
fn decode<T: Message + Default>(bytes: &[u8], column: &str) -> Option<T> {
    T::decode(bytes).inspect_err(|error| tracing::error!(%error, column, "ignoring a damaged value")).ok()
}

/// Fills an empty state from the tables. Returns the highest message id that is in use.
pub(in crate::broker) async fn load(
    store: &SqlitePool,
    state: &mut BrokerState,
    now_ms: i64,
) -> Result<i64, StoreError> {
    load_permissions_and_retained(store, state).await?;
    let mut sessions = load_sessions(store, state, now_ms).await?;
    let mut last_message_id = sessions.values().map(|(session, _)| session.queue.progress().0).max().unwrap_or(0);
    let mut rows = sqlx::query("SELECT id, time, receivers FROM mqtt_message ORDER BY id").fetch(store);
    while let Some(row) = rows.try_next().await? {
        let (id, time_ms): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
        let list: ReceiverList = decode(row.try_get(2)?, "mqtt_message.receivers").unwrap_or_default();
        let (bytes, unreferenced) = (list.message_bytes as usize, state.writes.unreferenced.clone());
        let stored = Arc::new(StoredMessage { id, time_ms: time_ms.min(now_ms), bytes, unreferenced });
        last_message_id = last_message_id.max(id);
        for receiver in list.receivers {
            state.last_session_id = state.last_session_id.max(receiver.session);
            if let Some((session, in_flight)) = sessions.get_mut(&receiver.session) {
                let (qos, subscription_ids) = (1 + u8::from(receiver.is_qos_2), receiver.subscription_ids.into());
                let options = DeliveryOptions { qos, retain: receiver.retain, subscription_ids };
                let message = QueuedMessage { cached: None, stored: Some(stored.clone()), options };
                session.queue.restore_message(in_flight, id, message);
            }
        }
    }
    // A client can have two rows if deleting its previous session failed. The newer one counts.
    for (id, (mut session, _)) in sessions.into_iter().rev() {
        let key = (session.client_id.clone(), session.user.clone());
        if state.tenants.get(&session.tenant).is_some_and(|tenant| tenant.sessions.contains_key(&key)) {
            state.writes.mark_session_deleted(SessionId(id));
        } else {
            session.queue.disconnect();
            state.insert_session(SessionId(id), session);
        }
    }
    Ok(last_message_id)
}

/// Loads the permissions and the retained messages.
async fn load_permissions_and_retained(store: &SqlitePool, state: &mut BrokerState) -> Result<(), StoreError> {
    let rows: Vec<(String, String, String)> =
        sqlx::query_as("SELECT tenant, user, filters FROM mqtt_permission").fetch_all(store).await?;
    for (tenant, user, filters) in rows {
        let permissions = serde_json::from_str(&filters).unwrap_or_else(|error| {
            tracing::error!(%error, tenant, user, "ignoring damaged MQTT permissions; set them again");
            Default::default()
        });
        state.tenants.entry(tenant.as_str().into()).or_default().permissions.insert(user.into(), permissions);
    }
    let mut rows = sqlx::query("SELECT tenant, message FROM mqtt_retained").fetch(store);
    while let Some(row) = rows.try_next().await? {
        if let Some(message) = decode::<ApplicationMessage>(row.try_get(1)?, "mqtt_retained.message") {
            state.tenants.entry(row.try_get::<&str, _>(0)?.into()).or_default().retained.put(&Arc::new(message));
        }
    }
    Ok(())
}

/// Loads the sessions without their messages.
async fn load_sessions(store: &SqlitePool, state: &mut BrokerState, now_ms: i64) -> Result<LoadedSessions, StoreError> {
    let mut sessions = LoadedSessions::new();
    for row in sqlx::query("SELECT * FROM mqtt_session").fetch_all(store).await? {
        let text = |column: &str| row.try_get::<&str, _>(column);
        let mut session = SessionState::new(text("tenant")?.into(), text("user")?.into(), text("client_id")?.into());
        let (id, disconnected_ms): (i64, Option<i64>) = (row.try_get("id")?, row.try_get("disconnected")?);
        let in_flight: InFlightList = decode(row.try_get("in_flight")?, "mqtt_session.in_flight").unwrap_or_default();
        let will = row.try_get::<Option<&[u8]>, _>("will")?.and_then(|will| decode(will, "mqtt_session.will"));
        session.has_row = true;
        session.expiry_seconds = row.try_get::<u32, _>("expiry_seconds")?.min(state.config.session_seconds);
        session.since_ms = disconnected_ms.map_or(now_ms, |disconnected_ms| disconnected_ms.min(now_ms));
        session.will = row.try_get::<Option<i64>, _>("will_due")?.zip(will.map(Box::new));
        session.queue = SessionQueue::restore(row.try_get("sent_through")?, &in_flight.messages);
        session.awaiting_retained = in_flight.awaiting_retained.into_iter().map(Box::from).collect();
        if disconnected_ms.is_none() {
            // The time of the crash is unknown, so the expiry interval starts now.
            state.writes.mark_session(SessionId(id), &session, None);
        }
        sessions.insert(id, (session, in_flight.messages));
    }
    let mut orphans = Vec::new();
    let subscriptions: Vec<(i64, String, i64, Option<u32>)> =
        sqlx::query_as("SELECT session, filter, options, identifier FROM mqtt_subscription").fetch_all(store).await?;
    for (id, filter, flags, identifier) in subscriptions {
        match sessions.get_mut(&id) {
            Some((session, _)) => drop(session.subscriptions.insert(filter.into(), decode_options(flags, identifier))),
            None => orphans.push(id),
        }
    }
    let packet_ids: Vec<(i64, u16)> =
        sqlx::query_as("SELECT session, packet_id FROM mqtt_received").fetch_all(store).await?;
    for (id, packet_id) in packet_ids {
        match sessions.get_mut(&id) {
            Some((session, _)) => drop(session.awaiting_pubrel.insert(packet_id)),
            None => orphans.push(id),
        }
    }
    orphans.dedup();
    for id in orphans {
        state.last_session_id = state.last_session_id.max(id);
        state.writes.mark_session_deleted(SessionId(id));
    }
    Ok(sessions)
}

/// Reads messages by id. A missing or damaged one is `None`.
pub(in crate::broker) async fn read_messages(
    store: &SqlitePool,
    ids: &[i64],
) -> Result<FastHashMap<i64, Option<Arc<ApplicationMessage>>>, StoreError> {
    let mut messages: FastHashMap<_, _> = ids.iter().map(|id| (*id, None)).collect();
    let query = sqlx::query("SELECT id, message FROM mqtt_message WHERE id IN (SELECT value FROM json_each(?))");
    for row in query.bind(serde_json::Value::from(ids).to_string()).fetch_all(store).await? {
        messages.insert(row.try_get(0)?, decode(row.try_get(1)?, "mqtt_message.message").map(Arc::new));
    }
    Ok(messages)
}
