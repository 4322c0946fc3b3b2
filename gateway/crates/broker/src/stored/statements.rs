//! The SQL that writes the broker's tables.

use std::sync::LazyLock;

use prost::Message;
use tidegate_base::message::Tenant;
use tidegate_server::mqtt::codec::SubscriptionOptions;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::{Statement, Value};

use super::encoding::{
    InFlightList, ReceiverList, ReceiverRecord, RetainedOriginRecord, encode_options, row_disk_bytes,
};
use crate::commit::pending_writes::RoutedMessage;
use crate::commit::released_rows::{RowSize, RowSummary};
use crate::permissions::TopicPermissions;
use crate::session_state::SessionState;
use crate::topics::retained::RetainedMessage;
use crate::topics::subscriptions::{Receiver, SessionId};

fn blob(message: &impl Message) -> Value {
    Value::Blob(message.encode_to_vec().into())
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

pub(crate) fn put_session(id: SessionId, session: &SessionState) -> Statement {
    // The row of a clean session only holds its will.
    let (sent_through, messages) = if session.must_be_stored() { session.queue.progress() } else { (0, Vec::new()) };
    let last_packet_id = session.queue.last_packet_id().into();
    let awaiting_retained = session.awaiting_retained.iter().map(ToString::to_string).collect();
    let (will_due, will_delay_seconds, will) = match (&session.will, session.connected_will()) {
        (Some((due_ms, will)), _) => (Value::Int(*due_ms), 0, blob(&**will)),
        (None, Some((delay_seconds, will))) => (Value::Null, *delay_seconds, blob(&**will)),
        (None, None) => (Value::Null, 0, Value::Null),
    };
    Statement {
        sql: "INSERT OR REPLACE INTO mqtt_session(id, tenant, user, client_id, expiry_seconds, disconnected, will_due,
              will, sent_through, in_flight) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(id.0),
            text(session.tenant.as_str()),
            text(&session.user),
            text(&session.client_id),
            Value::Int(session.expiry_seconds.into()),
            if session.connection.is_some() { Value::Null } else { Value::Int(session.since_ms) },
            will_due,
            will,
            Value::Int(sent_through),
            blob(&InFlightList { messages, awaiting_retained, will_delay_seconds, last_packet_id }),
        ],
    }
}

pub(crate) fn delete_session(id: SessionId) -> [Statement; 3] {
    let session = Statement { sql: "DELETE FROM mqtt_session WHERE id = ?", values: vec![Value::Int(id.0)] };
    let [subscriptions, packet_ids] = delete_client_state(id);
    [session, subscriptions, packet_ids]
}

/// Deletes a session's subscriptions, and the packet ids of its client's QoS 2 publications.
pub(crate) fn delete_client_state(id: SessionId) -> [Statement; 2] {
    let statements = ["DELETE FROM mqtt_subscription WHERE session = ?", "DELETE FROM mqtt_received WHERE session = ?"];
    statements.map(|sql| Statement { sql, values: vec![Value::Int(id.0)] })
}

pub(crate) fn put_subscription(id: SessionId, filter: &str, options: SubscriptionOptions) -> Statement {
    let identifier = options.identifier.map_or(Value::Null, |identifier| Value::Int(identifier.into()));
    Statement {
        sql: "INSERT OR REPLACE INTO mqtt_subscription(session, filter, options, identifier) VALUES (?, ?, ?, ?)",
        values: vec![Value::Int(id.0), text(filter), Value::Int(encode_options(options)), identifier],
    }
}

pub(crate) fn delete_subscription(id: SessionId, filter: &str) -> Statement {
    let values = vec![Value::Int(id.0), text(filter)];
    Statement { sql: "DELETE FROM mqtt_subscription WHERE session = ? AND filter = ?", values }
}

pub(crate) fn put_qos_2_id(id: SessionId, packet_id: u16) -> Statement {
    let values = vec![Value::Int(id.0), Value::Int(packet_id.into())];
    Statement { sql: "INSERT OR IGNORE INTO mqtt_received(session, packet_id) VALUES (?, ?)", values }
}

pub(crate) fn delete_qos_2_id(id: SessionId, packet_id: u16) -> Statement {
    let values = vec![Value::Int(id.0), Value::Int(packet_id.into())];
    Statement { sql: "DELETE FROM mqtt_received WHERE session = ? AND packet_id = ?", values }
}

/// Writes a topic's current message. `published` is a message that the same change stores for its inputs.
pub(crate) fn put_retained(
    tenant: &Tenant,
    retained: &RetainedMessage,
    published: Option<&ApplicationMessage>,
) -> Statement {
    let is_published = published.is_some_and(|published| published.payload == retained.message.payload);
    let origin = RetainedOriginRecord {
        user: retained.user().to_owned(),
        client_id: retained.client_id.as_deref().map(str::to_owned),
        stays_connected: retained.stays_connected,
        awaits_inputs: retained.awaits_inputs() && !is_published,
    };
    put_retained_row(tenant, &retained.message, &origin)
}

/// Writes a publication as its topic's retained message, in the change that stores it for its inputs.
pub(crate) fn put_retained_publication(routed: &RoutedMessage) -> Statement {
    let origin = RetainedOriginRecord {
        user: routed.publisher.user.to_string(),
        client_id: routed.publisher.retained_client_id().map(ToString::to_string),
        ..RetainedOriginRecord::default()
    };
    put_retained_row(&routed.tenant, &routed.message, &origin)
}

fn put_retained_row(tenant: &Tenant, message: &ApplicationMessage, origin: &RetainedOriginRecord) -> Statement {
    let mut encoded = Vec::with_capacity(message.encoded_len() + origin.encoded_len());
    let appended = message.encode(&mut encoded).and_then(|()| origin.encode(&mut encoded));
    appended.expect("invariant: a vector grows as needed");
    Statement {
        sql: "INSERT INTO mqtt_retained(tenant, topic, message) VALUES (?, ?, ?)
              ON CONFLICT DO UPDATE SET message = excluded.message",
        values: vec![text(tenant.as_str()), text(&message.topic), Value::Blob(encoded.into())],
    }
}

pub(crate) fn delete_retained(tenant: &Tenant, topic: &str) -> Statement {
    let values = vec![text(tenant.as_str()), text(topic)];
    Statement { sql: "DELETE FROM mqtt_retained WHERE tenant = ? AND topic = ?", values }
}

pub(crate) fn put_permissions(tenant: &Tenant, user: &str, permissions: &TopicPermissions) -> Statement {
    let filters = serde_json::to_string(permissions).expect("invariant: lists of strings can be serialized");
    Statement {
        sql: "INSERT OR REPLACE INTO mqtt_permission(tenant, user, filters) VALUES (?, ?, ?)",
        values: vec![text(tenant.as_str()), text(user), Value::Text(filters)],
    }
}

pub(crate) fn delete_permissions(tenant: &Tenant, user: &str) -> Statement {
    let values = vec![text(tenant.as_str()), text(user)];
    Statement { sql: "DELETE FROM mqtt_permission WHERE tenant = ? AND user = ?", values }
}

/// The values of a row of `mqtt_message`.
pub(crate) type MessageRow = [Value; 4];

/// Inserts messages, several per statement where possible.
pub(crate) fn insert_messages(rows: Vec<MessageRow>) -> impl Iterator<Item = Statement> {
    const ROWS_PER_INSERT: usize = 16;
    // OR FAIL avoids SQLite's statement journal. It is safe because any error rolls back the whole transaction.
    const INSERT_ONE: &str = "INSERT OR FAIL INTO mqtt_message(id, time, receivers, message) VALUES (?, ?, ?, ?)";
    static INSERT_MANY: LazyLock<String> =
        LazyLock::new(|| INSERT_ONE.to_owned() + &", (?, ?, ?, ?)".repeat(ROWS_PER_INSERT - 1));
    let mut rows = rows.into_iter();
    std::iter::from_fn(move || {
        if rows.len() < ROWS_PER_INSERT {
            return Some(Statement { sql: INSERT_ONE, values: rows.next()?.into() });
        }
        Some(Statement { sql: &INSERT_MANY, values: rows.by_ref().take(ROWS_PER_INSERT).flatten().collect() })
    })
}

pub(crate) fn message_row(id: i64, routed: &RoutedMessage) -> (MessageRow, RowSummary) {
    let record = |Receiver { session, options, gap, .. }: &Receiver| ReceiverRecord {
        session: session.0,
        is_qos_2: options.qos == 2,
        retain: options.retain,
        subscription_ids: options.subscription_ids.to_vec(),
        gap: *gap,
    };
    let message = &*routed.message;
    let receivers = routed.durable_receivers().map(record).collect();
    let list = ReceiverList { receivers, message_bytes: message.bytes() as u64 };
    let (list_blob, message_blob) = (list.encode_to_vec(), message.encode_to_vec());
    let summary = RowSummary {
        id,
        time_ms: message.time_ms,
        message_bytes: message.bytes() as u32,
        disk_bytes: row_disk_bytes(list_blob.len() + message_blob.len()),
        receiver_count: list.receivers.len() as u32,
    };
    let (list_blob, message_blob) = (Value::Blob(list_blob.into()), Value::Blob(message_blob.into()));
    ([Value::Int(id), Value::Int(message.time_ms), list_blob, message_blob], summary)
}

/// Deletes these rows, which are sorted by id.
pub(crate) fn delete_messages(rows: &[RowSize]) -> impl Iterator<Item = Statement> {
    rows.chunk_by(|row, next| row.0 + 1 == next.0).map(|run| Statement {
        sql: "DELETE FROM mqtt_message WHERE id BETWEEN ? AND ?",
        values: vec![Value::Int(run[0].0), Value::Int(run[run.len() - 1].0)],
    })
}
