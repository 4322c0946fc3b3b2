//! Loads the broker's state at startup. The large tables are streamed, so this needs little more memory than the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::StoreError;

use super::encoding::{InFlightList, ReceiverList, RetainedOriginRecord, decode_options};
use super::reading::{RowHeader, decode};
use crate::commit::released_rows::RowSummary;
use crate::limits::statistics::SharedLimit;
use crate::queue::InFlightRecord;
use crate::session_state::SessionState;
use crate::state::BrokerState;
use crate::topics::retained::RetainedOrigin;
use crate::topics::subscriptions::{SessionId, subscription_bytes};

/// Further rows that no session needs are left to a sweep.
const MAX_LISTED_ORPHANS: usize = 16_384;

/// The stored sessions by id, each with its messages in flight.
type LoadedSessions = BTreeMap<i64, (SessionState, Vec<InFlightRecord>)>;

/// Fills an empty state from the tables.
pub(crate) async fn load(store: &SqlitePool, state: &mut BrokerState, now_ms: i64) -> Result<(), StoreError> {
    load_permissions(store, state).await?;
    load_retained(store, state).await?;
    let mut sessions = LoadedSessions::new();
    let mut rows = sqlx::query("SELECT * FROM mqtt_session").fetch(store);
    while let Some(row) = rows.try_next().await? {
        let id = row.try_get("id")?;
        sessions.insert(id, parse_session(&row, SessionId(id), state, now_ms)?);
    }
    drop(rows);
    load_subscriptions(store, state, &mut sessions).await?;
    load_packet_ids(store, state, &mut sessions).await?;
    load_messages(store, state, &mut sessions, now_ms).await?;
    // A client can have two rows until its previous session has been reassigned or deleted. The newer one counts.
    for (id, (mut session, _)) in sessions.into_iter().rev() {
        let key = (session.client_id.clone(), session.user.clone());
        let is_replaced = state.tenants.get(&session.tenant).is_some_and(|tenant| tenant.sessions.contains_key(&key));
        session.queue.disconnect();
        if !is_replaced {
            state.insert_session(SessionId(id), session);
        } else if session.is_group_member() {
            state.restore_ended_session(SessionId(id), session);
        } else {
            state.writes.mark_session_deleted(SessionId(id));
        }
    }
    state.memory.accept_loaded_sessions();
    state.disk.accept_loaded_rows();
    Ok(())
}

async fn load_permissions(store: &SqlitePool, state: &mut BrokerState) -> Result<(), StoreError> {
    let rows: Vec<(String, String, String)> =
        sqlx::query_as("SELECT tenant, user, filters FROM mqtt_permission").fetch_all(store).await?;
    for (tenant, user, filters) in rows {
        let permissions = serde_json::from_str(&filters).unwrap_or_else(|error| {
            tracing::error!(%error, tenant, user, "ignoring damaged MQTT permissions; set them again");
            Default::default()
        });
        state.tenants.entry(tenant.as_str().into()).or_default().permissions.insert(user.into(), permissions);
    }
    Ok(())
}

async fn load_retained(store: &SqlitePool, state: &mut BrokerState) -> Result<(), StoreError> {
    let mut rows = sqlx::query("SELECT tenant, message FROM mqtt_retained").fetch(store);
    while let Some(row) = rows.try_next().await? {
        let blob = row.try_get(1)?;
        let Some(message) = decode::<ApplicationMessage>(blob, "mqtt_retained.message").map(Arc::new) else { continue };
        let RetainedOriginRecord { user, client_id, stays_connected, awaits_inputs } =
            decode(blob, "mqtt_retained.message").unwrap_or_default();
        let retained = &mut state.tenants.entry(row.try_get::<&str, _>(0)?.into()).or_default().retained;
        let origin =
            RetainedOrigin { user: user.into(), client_id: client_id.map(Arc::from), stays_connected, awaits_inputs };
        retained.put(&message, origin, message.bytes());
    }
    Ok(())
}

/// Creates a session without its subscriptions and messages.
fn parse_session(
    row: &SqliteRow,
    id: SessionId,
    state: &mut BrokerState,
    now_ms: i64,
) -> Result<(SessionState, Vec<InFlightRecord>), StoreError> {
    let text = |column: &str| row.try_get::<&str, _>(column);
    let in_flight: InFlightList = decode(row.try_get("in_flight")?, "mqtt_session.in_flight").unwrap_or_default();
    let sent_through = row.try_get("sent_through")?;
    state.last_message_id = state.last_message_id.max(sent_through);
    let queue = state.new_queue(id, sent_through, &in_flight.messages);
    let mut session = SessionState::new(text("tenant")?.into(), text("user")?.into(), text("client_id")?.into(), queue);
    session.has_row = true;
    session.expiry_seconds = row.try_get::<u32, _>("expiry_seconds")?.min(state.config.session_seconds);
    session.awaiting_retained = in_flight.awaiting_retained.into_iter().map(Box::from).collect();
    // The time of a crash is unknown, so the expiry interval and the delay of the will start now.
    let disconnected_ms: Option<i64> = row.try_get("disconnected")?;
    session.since_ms = disconnected_ms.map_or(now_ms, |disconnected_ms| disconnected_ms.min(now_ms));
    session.queue.restore_packet_id(in_flight.last_packet_id, disconnected_ms.is_none());
    let will_due_ms: Option<i64> = row.try_get("will_due")?;
    let will_due_ms = will_due_ms.unwrap_or(now_ms + i64::from(in_flight.will_delay_seconds) * 1_000);
    let will = row.try_get::<Option<&[u8]>, _>("will")?.and_then(|will| decode(will, "mqtt_session.will"));
    session.will = will.map(|will| (will_due_ms, Box::new(will)));
    if disconnected_ms.is_none() {
        state.writes.mark_session(id, &session);
    }
    Ok((session, in_flight.messages))
}

fn delete_missing_session(state: &mut BrokerState, id: i64) {
    state.last_session_id = state.last_session_id.max(id);
    if state.writes.dirty.deleted_sessions.last() != Some(&SessionId(id)) {
        state.writes.mark_session_deleted(SessionId(id));
    }
}

/// Loads the subscriptions. If an earlier version or a higher `mqtt.memory_bytes` has stored more than the whole
/// budget, those of the largest sessions stay on disk.
async fn load_subscriptions(
    store: &SqlitePool,
    state: &mut BrokerState,
    sessions: &mut LoadedSessions,
) -> Result<(), StoreError> {
    const SQL: &str = "SELECT session, filter, options, identifier FROM mqtt_subscription";
    let mut bytes_by_session = BTreeMap::<i64, usize>::new();
    let mut rows = sqlx::query(SQL).fetch(store);
    while let Some(row) = rows.try_next().await? {
        *bytes_by_session.entry(row.try_get(0)?).or_default() += subscription_bytes(row.try_get(1)?);
    }
    let mut smallest_first: Vec<(i64, usize)> = bytes_by_session.into_iter().collect();
    smallest_first.sort_by_key(|(_, bytes)| *bytes);
    let mut total_bytes = 0;
    for (id, bytes) in smallest_first {
        let Some((session, _)) = sessions.get_mut(&id) else {
            delete_missing_session(state, id);
            continue;
        };
        total_bytes += bytes;
        if total_bytes > state.config.session_memory_bytes() {
            session.has_unloaded_filters = true;
            session.awaiting_retained.clear();
            state.limits.record(SharedLimit::SessionMemory, &session.tenant, &session.user);
        }
    }
    rows = sqlx::query(SQL).fetch(store);
    while let Some(row) = rows.try_next().await? {
        if let Some((session, _)) = sessions.get_mut(&row.try_get::<i64, _>(0)?)
            && !session.has_unloaded_filters
        {
            let options = decode_options(row.try_get(2)?, row.try_get(3)?);
            session.subscriptions.insert(row.try_get::<&str, _>(1)?.into(), options);
        }
    }
    Ok(())
}

async fn load_packet_ids(
    store: &SqlitePool,
    state: &mut BrokerState,
    sessions: &mut LoadedSessions,
) -> Result<(), StoreError> {
    let mut rows = sqlx::query_as::<_, (i64, u16)>("SELECT session, packet_id FROM mqtt_received").fetch(store);
    while let Some((id, packet_id)) = rows.try_next().await? {
        if let Some((session, _)) = sessions.get_mut(&id) {
            session.awaiting_pubrel.insert(packet_id);
        } else {
            delete_missing_session(state, id);
        }
    }
    Ok(())
}

/// Adds each stored message to the spans of its receivers, or else schedules its deletion.
async fn load_messages(
    store: &SqlitePool,
    state: &mut BrokerState,
    sessions: &mut LoadedSessions,
    now_ms: i64,
) -> Result<(), StoreError> {
    let mut rows =
        sqlx::query("SELECT id, time, receivers, length(message) FROM mqtt_message ORDER BY id").fetch(store);
    while let Some(row) = rows.try_next().await? {
        let header = RowHeader::parse(&row)?;
        let list: ReceiverList = decode(header.receivers, "mqtt_message.receivers").unwrap_or_default();
        let summary = header.summary(list.message_bytes, list.receivers.len());
        let summary = RowSummary { time_ms: summary.time_ms.min(now_ms), ..summary };
        state.last_message_id = state.last_message_id.max(summary.id);
        state.disk.add(summary.disk_bytes.into());
        let mut is_needed = false;
        for receiver in list.receivers {
            state.last_session_id = state.last_session_id.max(receiver.session);
            if let Some((session, in_flight)) = sessions.get_mut(&receiver.session) {
                session.last_row_id = summary.id;
                session.resendable_rows.insert(summary.id, None);
                is_needed |= session.queue.restore_row(in_flight, &summary, receiver.into_options());
            }
        }
        if !is_needed {
            let mut released = state.writes.released.lock();
            if released.unneeded.len() < MAX_LISTED_ORPHANS {
                released.unneeded.push((summary.id, summary.disk_bytes));
            } else {
                released.to_sweep.insert(summary.id..=summary.id);
            }
        }
    }
    Ok(())
}
