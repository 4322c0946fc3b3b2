//! The addresses that devices had until they were deleted or retired.
//!
//! A queued message has only the number of its device, and gets the address when it is delivered. Without this record,
//! the messages that still wait would arrive under a number that their receiver has never seen.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::RwLock;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_plugin::SourceDirectory as _;
use tidegate_store::{Statement, Value};

use crate::App;

/// Only this many of the latest entries are kept.
const MAX_ENTRIES: usize = 10_000;
/// The `last_message` of a deleted device, whose messages all get its address.
const ALL_MESSAGES: u64 = i64::MAX.cast_unsigned();

/// The address of a device in the messages up to `last_message`.
#[derive(Debug)]
pub(super) struct FormerAddress {
    device: u64,
    last_message: u64,
    tenant: Tenant,
    address: String,
}

impl FormerAddress {
    /// The entry for a device that is about to be deleted, if it has an address.
    pub(super) fn of_deleted(app: &App, tenant: &Tenant, device: u64) -> Option<Self> {
        let address = app.inventory.external_id(tenant, &device.to_string())?;
        Some(Self { device, last_message: ALL_MESSAGES, tenant: tenant.clone(), address })
    }

    /// The entry for a device that is about to be retired. Its later messages come from other hardware, so they must not
    /// get this address.
    pub(super) async fn of_retired(app: &App, tenant: &Tenant, device: u64) -> sqlx::Result<Option<Self>> {
        // The cursors cover the messages that have become dead letters.
        let sql = "SELECT max((SELECT ifnull(max(id), 0) FROM msg), (SELECT ifnull(max(hi), 0) - 1 FROM cursor))";
        let last_message = sqlx::query_scalar(sql).fetch_one(&app.store).await?;
        Ok(Self::of_deleted(app, tenant, device).map(|former| Self { last_message, ..former }))
    }

    /// These belong in the commit that deletes or retires the devices.
    pub(super) fn statements(entries: &[Self]) -> Vec<Statement> {
        let insert = |entry: &Self| Statement {
            sql: "INSERT INTO former_address(device, last_message, tenant, address) VALUES (?, ?, ?, ?)",
            values: vec![
                Value::Int(entry.device.cast_signed()),
                Value::Int(entry.last_message.cast_signed()),
                Value::Text(entry.tenant.to_string()),
                Value::Text(entry.address.clone()),
            ],
        };
        let trim = Statement {
            sql: "DELETE FROM former_address WHERE id <= (SELECT max(id) FROM former_address) - ?",
            values: vec![Value::Int((MAX_ENTRIES as u64).cast_signed())],
        };
        entries.iter().map(insert).chain([trim]).collect()
    }
}

/// A copy of the table `former_address`.
#[derive(Debug, Default)]
pub(super) struct FormerAddresses(RwLock<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// By device and last message.
    by_key: BTreeMap<(u64, u64), (Tenant, String)>,
    oldest_first: VecDeque<(u64, u64)>,
}

impl FormerAddresses {
    pub(super) async fn load(&self, store: &SqlitePool) -> sqlx::Result<()> {
        let query = sqlx::query_as("SELECT device, last_message, tenant, address FROM former_address ORDER BY id");
        let rows: Vec<(u64, u64, String, String)> = query.fetch_all(store).await?;
        self.extend(rows.into_iter().map(|(device, last_message, tenant, address)| FormerAddress {
            device,
            last_message,
            tenant: tenant.as_str().into(),
            address,
        }));
        Ok(())
    }

    /// Call this after the commit, and before the devices lose their addresses in the index.
    pub(super) fn extend(&self, added: impl IntoIterator<Item = FormerAddress>) {
        let mut entries = self.0.write();
        for FormerAddress { device, last_message, tenant, address } in added {
            entries.by_key.insert((device, last_message), (tenant, address));
            entries.oldest_first.push_back((device, last_message));
            if entries.oldest_first.len() > MAX_ENTRIES
                && let Some(oldest) = entries.oldest_first.pop_front()
            {
                entries.by_key.remove(&oldest);
            }
        }
    }

    /// The address that a device had when this message was queued, if it has lost it since.
    pub(super) fn find(&self, tenant: &Tenant, device: u64, message_id: Option<u64>) -> Option<String> {
        let message_id = message_id.unwrap_or(ALL_MESSAGES).min(ALL_MESSAGES);
        let entries = self.0.read();
        let (_, (owner, address)) = entries.by_key.range((device, message_id)..=(device, ALL_MESSAGES)).next()?;
        (owner == tenant).then(|| address.clone())
    }
}
