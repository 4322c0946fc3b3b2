//! The SQL that writes the broker's tables.

use std::sync::LazyLock;

use prost::Message;

use super::encoding::{InFlightList, ReceiverList, ReceiverRecord, encode_options};
use crate::base::message::Tenant;
use crate::broker::pending_writes::RoutedMessage;
use crate::broker::permissions::TopicPermissions;
use crate::broker::session_state::SessionState;
use crate::broker::subscriptions::{Receiver, SessionId};
use crate::mqtt::codec::SubscriptionOptions;
use crate::mqtt::message::ApplicationMessage;
use crate::store::{Statement, Value};

fn blob(message: &impl Message) -> Value {
    Value::Blob(message.encode_to_vec().into())
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

pub(in crate::broker) fn put_session(id: SessionId, session: &SessionState) -> Statement {
    let (sent_through, messages) = session.queue.progress();
    let awaiting_retained = session.awaiting_retained.iter().map(ToString::to_string).collect();
    let (will_due, will) = match &session.will {
        Some((due_ms, will)) => (Value::Int(*due_ms), blob(&**will)),
        None => (Value::Null, Value::Null),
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
            blob(&InFlightList { messages, awaiting_retained }),
        ],
    }
}

pub(in crate::broker) fn delete_session(id: SessionId) -> [Statement; 3] {
    let statements = [
        "DELETE FROM mqtt_session WHERE id = ?",
        "DELETE FROM mqtt_subscription WHERE session = ?",
        "DELETE FROM mqtt_received WHERE session = ?",
    ];
    statements.map(|sql| Statement { sql, values: vec![Value::Int(id.0)] })
}

pub(in crate::broker) fn put_subscription(id: SessionId, filter: &str, options: SubscriptionOptions) -> Statement {
    let identifier = options.identifier.map_or(Value::Null, |identifier| Value::Int(identifier.into()));
    Statement {
        sql: "INSERT OR REPLACE INTO mqtt_subscription(session, filter, options, identifier) VALUES (?, ?, ?, ?)",
        values: vec![Value::Int(id.0), text(filter), Value::Int(encode_options(options)), identifier],
    }
}

pub(in crate::broker) fn delete_subscription(id: SessionId, filter: &str) -> Statement {
    let values = vec![Value::Int(id.0), text(filter)];
    Statement { sql: "DELETE FROM mqtt_subscription WHERE session = ? AND filter = ?", values }
}

pub(in crate::broker) fn put_qos_2_id(id: SessionId, packet_id: u16) -> Statement {
    let values = vec![Value::Int(id.0), Value::Int(packet_id.into())];
    Statement { sql: "INSERT OR IGNORE INTO mqtt_received(session, packet_id) VALUES (?, ?)", values }
}

pub(in crate::broker) fn delete_qos_2_id(id: SessionId, packet_id: u16) -> Statement {
    let values = vec![Value::Int(id.0), Value::Int(packet_id.into())];
    Statement { sql: "DELETE FROM mqtt_received WHERE session = ? AND packet_id = ?", values }
}

pub(in crate::broker) fn put_retained(tenant: &Tenant, message: &ApplicationMessage) -> Statement {
    Statement {
        sql: "INSERT INTO mqtt_retained(tenant, topic, message) VALUES (?, ?, ?)
              ON CONFLICT DO UPDATE SET message = excluded.message",
        values: vec![text(tenant.as_str()), text(&message.topic), blob(message)],
    }
}

pub(in crate::broker) fn delete_retained(tenant: &Tenant, topic: &str) -> Statement {
    let values = vec![text(tenant.as_str()), text(topic)];
    Statement { sql: "DELETE FROM mqtt_retained WHERE tenant = ? AND topic = ?", values }
}

pub(in crate::broker) fn put_permissions(tenant: &Tenant, user: &str, permissions: &TopicPermissions) -> Statement {
    let filters = serde_json::to_string(permissions).expect("invariant: lists of strings can be serialized");
    Statement {
        sql: "INSERT OR REPLACE INTO mqtt_permission(tenant, user, filters) VALUES (?, ?, ?)",
        values: vec![text(tenant.as_str()), text(user), Value::Text(filters)],
    }
}

pub(in crate::broker) fn delete_permissions(tenant: &Tenant, user: &str) -> Statement {
    let values = vec![text(tenant.as_str()), text(user)];
    Statement { sql: "DELETE FROM mqtt_permission WHERE tenant = ? AND user = ?", values }
}

/// Inserts messages with their ids, several per statement where possible.
pub(in crate::broker) fn insert_messages(messages: &[(i64, &RoutedMessage)]) -> impl Iterator<Item = Statement> {
    const ROWS_PER_INSERT: usize = 16;
    // OR FAIL avoids SQLite's statement journal. It is safe because any error rolls back the whole transaction.
    const INSERT_ONE: &str = "INSERT OR FAIL INTO mqtt_message(id, time, receivers, message) VALUES (?, ?, ?, ?)";
    static INSERT_MANY: LazyLock<String> =
        LazyLock::new(|| INSERT_ONE.to_owned() + &", (?, ?, ?, ?)".repeat(ROWS_PER_INSERT - 1));
    let (chunks, rest) = messages.as_chunks::<ROWS_PER_INSERT>();
    let chunks = chunks
        .iter()
        .map(|chunk| Statement { sql: &INSERT_MANY, values: chunk.iter().flat_map(message_row).collect() });
    chunks.chain(rest.iter().map(|message| Statement { sql: INSERT_ONE, values: message_row(message).into() }))
}

fn message_row((id, RoutedMessage { message, receivers, .. }): &(i64, &RoutedMessage)) -> [Value; 4] {
    let record = |Receiver { session, options, .. }: &Receiver| ReceiverRecord {
        session: session.0,
        is_qos_2: options.qos == 2,
        retain: options.retain,
        subscription_ids: options.subscription_ids.to_vec(),
    };
    let receivers = receivers.iter().filter(|receiver| receiver.is_durable).map(record).collect();
    let receivers = ReceiverList { receivers, message_bytes: message.bytes() as u64 };
    [Value::Int(*id), Value::Int(message.time_ms), blob(&receivers), blob(&**message)]
}

/// Deletes the messages with these sorted ids.
pub(in crate::broker) fn delete_messages(ids: &[i64]) -> impl Iterator<Item = Statement> {
    ids.chunk_by(|id, next| id + 1 == *next).map(|run| Statement {
        sql: "DELETE FROM mqtt_message WHERE id BETWEEN ? AND ?",
        values: vec![Value::Int(run[0]), Value::Int(run[run.len() - 1])],
    })
}
