//! Remembers the addresses of devices in the table `uplink_mapping`, because a device can be deleted while its messages
//! wait.

use tidegate_core::devices::address::address_of;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_engine::writer::WriteError;
use tidegate_store::{Statement, Value};

use super::state::SiteLink;

const MAX_DELETED_DEVICES: i64 = 10_000;
const SAVE_SQL: &str = "INSERT INTO uplink_mapping(push, scope, kind, local, cloud, state)
    SELECT id, 0, 'device', ?, ?, '{}' FROM push WHERE id = ?
    ON CONFLICT DO UPDATE SET cloud = excluded.cloud WHERE cloud != excluded.cloud";
const TRIM_SQL: &str = "DELETE FROM uplink_mapping WHERE id IN (SELECT id FROM uplink_mapping
    WHERE push = ? AND scope = 0 AND local NOT IN (SELECT id FROM managed_object) ORDER BY id DESC LIMIT -1 OFFSET ?)";

impl SiteLink {
    pub(super) async fn address_of(&self, device: u64) -> sqlx::Result<String> {
        let address = address_of(&self.app, &self.tenant, device).await?;
        if self.app.inventory.exists(&self.tenant, device) {
            return Ok(address);
        }
        let sql = "SELECT cloud FROM uplink_mapping WHERE push = ? AND scope = 0 AND kind = 'device' AND local = ?";
        let query = sqlx::query_scalar(sql).bind(self.output.cast_signed()).bind(device.cast_signed());
        Ok(query.fetch_optional(&self.app.store).await?.unwrap_or(address))
    }

    pub(super) async fn save_addresses(&self, devices: &[&DeviceStatus]) -> Result<(), WriteError> {
        let output = || Value::Int(self.output.cast_signed());
        let mut statements = vec![Statement { sql: TRIM_SQL, values: vec![output(), Value::Int(MAX_DELETED_DEVICES)] }];
        for device in devices {
            let values = vec![Value::Int(device.id.cast_signed()), Value::Text(device.address.clone()), output()];
            statements.push(Statement { sql: SAVE_SQL, values });
        }
        self.app.writer.commit_bookkeeping(statements).await
    }
}
