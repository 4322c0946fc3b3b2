//! Keeps the packet ids of disconnected clients until they return, also if they have no session: libraries send late
//! PUBACKs whatever the CONNACK says.
//!
//! The table `mqtt_packet_id` has these ids from a stop of the gateway to its next start. `packet_id_range` in `meta` is
//! the range of the last run that sent a consumer's message.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_engine::writer::Writer;
use tidegate_store::{Statement, Value};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::{PacketIds, RANGE_COUNT, SuspendedIds};
use crate::mqtt::session::DeliveryTag;

/// Above this size, the clients that disconnected first are forgotten. They then get new ids, as after a crash.
const MAX_BYTES: usize = 4 << 20;
/// An estimate of the memory of a client's entries in the two maps.
const CLIENT_BYTES: usize = 160;
/// A disk that hangs must not stop deliveries.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// The packet ids of all clients that are not connected.
pub(crate) struct PacketIdRegistry {
    writer: Writer,
    range: u16,
    is_range_recorded: OnceCell<()>,
    clients: Mutex<DisconnectedClients>,
}

#[derive(Default)]
struct DisconnectedClients {
    /// By the client id with its scope. The number is the key in `oldest_first`.
    by_id: HashMap<Box<str>, (u64, SuspendedIds)>,
    oldest_first: BTreeMap<u64, Box<str>>,
    bytes: usize,
}

fn entry_bytes(client: &str, ids: &SuspendedIds) -> usize {
    CLIENT_BYTES + 2 * client.len() + size_of_val(&*ids.unacknowledged)
}

impl DisconnectedClients {
    fn insert(&mut self, client: &str, ids: SuspendedIds) {
        self.remove(client);
        let number = self.oldest_first.last_key_value().map_or(0, |(newest, _)| newest + 1);
        self.bytes += entry_bytes(client, &ids);
        self.by_id.insert(client.into(), (number, ids));
        self.oldest_first.insert(number, client.into());
        while self.bytes > MAX_BYTES
            && let Some((_, oldest)) = self.oldest_first.pop_first()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, client: &str) -> Option<SuspendedIds> {
        let (number, ids) = self.by_id.remove(client)?;
        self.oldest_first.remove(&number);
        self.bytes -= entry_bytes(client, &ids);
        Some(ids)
    }
}

impl PacketIdRegistry {
    /// Loads what the previous run has left. Without it, messages only get new ids, so a failure is not fatal.
    pub(crate) async fn load(store: &SqlitePool, writer: Writer) -> Self {
        let (range, clients) = Self::read(store).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the packet ids of MQTT consumers");
            Default::default()
        });
        Self { writer, range, is_range_recorded: OnceCell::new(), clients: Mutex::new(clients) }
    }

    async fn read(store: &SqlitePool) -> Result<(u16, DisconnectedClients), sqlx::Error> {
        let sql = "SELECT ifnull((SELECT v FROM meta WHERE k = 'packet_id_range'), 0)";
        let previous_range: u16 = sqlx::query_scalar(sql).fetch_one(store).await?;
        let rows: Vec<(String, String)> =
            sqlx::query_as("SELECT client, messages FROM mqtt_packet_id").fetch_all(store).await?;
        let mut clients = DisconnectedClients::default();
        for (client, messages) in rows {
            let unacknowledged: Vec<(u16, DeliveryTag)> = serde_json::from_str(&messages).unwrap_or_default();
            clients.insert(&client, SuspendedIds::new(unacknowledged));
        }
        Ok((previous_range.wrapping_add(1) % RANGE_COUNT, clients))
    }

    /// The ids for a new connection, which must hold the lease on `client`.
    pub(crate) fn resume(&self, client: &str) -> PacketIds {
        let suspended = self.clients.lock().remove(client);
        PacketIds::resume(self.range, suspended.unwrap_or_else(|| SuspendedIds::new(Vec::new())))
    }

    /// Takes the ids of a connection that has ended, and that still holds the lease on `client`.
    pub(crate) fn suspend(&self, client: &str, ids: &mut PacketIds) {
        if let Some(suspended) = ids.suspend() {
            self.clients.lock().insert(client, suspended);
        }
    }

    pub(crate) fn is_range_recorded(&self) -> bool {
        self.is_range_recorded.initialized()
    }

    /// Makes the next run use another range. Call it before a consumer's message is sent. A run that sends none uses
    /// up no range, so a crash loop does not return to the range of a client's messages.
    pub(crate) async fn record_range(&self) {
        let record = async || {
            let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES ('packet_id_range', ?)";
            let statements = vec![Statement { sql, values: vec![Value::Int(self.range.into())] }, delete_stored()];
            // Consumers must be able to empty a store that fails. The random start of the ids protects them then.
            let _ = timeout(RECORD_TIMEOUT, self.writer.commit_bookkeeping(statements)).await;
        };
        self.is_range_recorded.get_or_init(record).await;
    }

    /// Stores the ids for the next run. Call it once all connections have ended.
    pub(crate) async fn save(&self) {
        let clients = std::mem::take(&mut *self.clients.lock());
        let to_statement = |(client, (_, ids)): (Box<str>, (u64, SuspendedIds))| Statement {
            sql: "INSERT INTO mqtt_packet_id(client, messages) VALUES (?, ?)",
            values: vec![Value::Text(client.into()), Value::Text(serde_json::json!(ids.unacknowledged).to_string())],
        };
        let with_messages = clients.by_id.into_iter().filter(|(_, (_, ids))| !ids.unacknowledged.is_empty());
        let mut statements: Vec<_> = with_messages.map(to_statement).collect();
        if statements.is_empty() {
            return;
        }
        statements.insert(0, delete_stored());
        if let Err(error) = self.writer.commit_rows(statements).await {
            tracing::info!(%error, "cannot store the packet ids of MQTT consumers; their messages get new ones");
        }
    }
}

fn delete_stored() -> Statement {
    Statement { sql: "DELETE FROM mqtt_packet_id", values: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_that_disconnected_first_are_forgotten() {
        let mut clients = DisconnectedClients::default();
        let full_window = || SuspendedIds::new(vec![(5_000, (1, 1)); 10_000]);
        for number in 0..100 {
            clients.insert(&number.to_string(), full_window());
            clients.insert("regular", full_window());
        }
        assert!(clients.bytes <= MAX_BYTES && clients.by_id.len() == clients.oldest_first.len());
        assert_eq!(["0", "99", "regular"].map(|client| clients.remove(client).is_some()), [false, true, true]);
    }
}
