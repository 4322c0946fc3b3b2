//! Remembers under which addresses the centre knows the devices, in the table `uplink_mapping`.
//!
//! A device can be deleted while its messages wait. It can also get another usual address, by a replacement or by a
//! further external id, which must not split its history at the centre.

use std::collections::{HashMap, HashSet};

use tidegate_core::devices::address::address_of;
use tidegate_core::devices::replacement::retired_ids;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_engine::writer::WriteError;
use tidegate_store::{Statement, Value};
use tokio::sync::MappedMutexGuard;

use super::state::{KnownAddresses, SiteLink};

const MAX_DELETED_DEVICES: i64 = 10_000;
const SAVE_SQL: &str = "INSERT INTO uplink_mapping(push, scope, kind, local, cloud, state)
    SELECT id, 0, 'device', ?, ?, '{}' FROM push WHERE id = ?
    ON CONFLICT DO UPDATE SET cloud = excluded.cloud WHERE cloud != excluded.cloud";
const TRIM_SQL: &str = "DELETE FROM uplink_mapping WHERE id IN (SELECT id FROM uplink_mapping
    WHERE push = ? AND scope = 0 AND local NOT IN (SELECT id FROM managed_object) ORDER BY id DESC LIMIT -1 OFFSET ?)";

impl SiteLink {
    pub(super) async fn known_addresses(&self) -> sqlx::Result<MappedMutexGuard<'_, KnownAddresses>> {
        let mut known = self.addresses.lock().await;
        let revision = self.app.inventory.revision();
        if known.as_ref().is_none_or(|known| known.revision != revision) {
            let sql = "SELECT local, cloud FROM uplink_mapping WHERE push = ? AND scope = 0 AND kind = 'device'";
            let saved: Vec<(u64, String)> =
                sqlx::query_as(sql).bind(self.output.cast_signed()).fetch_all(&self.app.store).await?;
            let retired = HashSet::from_iter(retired_ids(&self.app, &self.tenant).await?);
            *known = Some(KnownAddresses { saved: HashMap::from_iter(saved), retired, revision });
        }
        Ok(tokio::sync::MutexGuard::map(known, |known| known.as_mut().expect("invariant: it has just been set")))
    }

    /// Whether this output has described a device to a centre before.
    pub(super) async fn has_described(&self) -> sqlx::Result<bool> {
        Ok(!self.known_addresses().await?.saved.is_empty())
    }

    pub(super) async fn address_of(&self, device: u64) -> sqlx::Result<String> {
        let inventory = &self.app.inventory;
        let known = self.known_addresses().await?;
        if let Some(saved) = known.saved.get(&device)
            && (inventory.has_address(&self.tenant, device, saved)
                || known.retired.contains(&device)
                || !inventory.exists(&self.tenant, device))
        {
            return Ok(saved.clone());
        }
        drop(known);
        address_of(&self.app, &self.tenant, device).await
    }

    pub(super) async fn save_addresses(&self, devices: &[&DeviceStatus]) -> Result<(), WriteError> {
        let output = || Value::Int(self.output.cast_signed());
        let mut statements = vec![Statement { sql: TRIM_SQL, values: vec![output(), Value::Int(MAX_DELETED_DEVICES)] }];
        for device in devices {
            let values = vec![Value::Int(device.id.cast_signed()), Value::Text(device.address.clone()), output()];
            statements.push(Statement { sql: SAVE_SQL, values });
        }
        self.app.writer.commit_bookkeeping(statements).await?;
        if let Some(known) = &mut *self.addresses.lock().await {
            known.saved.extend(devices.iter().map(|device| (device.id, device.address.clone())));
        }
        Ok(())
    }
}
