//! The devices that the console's first page leaves out.

use tidegate_base::message::Tenant;

use super::external_id_index::SERIAL_TYPE;
use super::listing::ids_with_settings;
use super::replacement::retired_ids;
use crate::error::ApiError;
use crate::{App, current_values};

/// The external id of the object that stands for the gateway.
pub const GATEWAY_DEVICE: &str = "tidegate";
/// The serial of the device that gets the alarms of rules that are about no other device.
pub const RULES_DEVICE: &str = "tidegate-rules";
/// Their values are read for each page, and a central gateway can have thousands of objects with that type.
const MAX_GATEWAY_OBJECTS: i64 = 100;
/// Few enough for the limit on the values of one read, because a device that stands for a gateway has few or none.
const DEVICES_PER_READ: usize = 100;

/// Returns hidden and retired devices, and the devices that stand for a gateway or its rules if they have no values.
pub async fn hidden_ids(app: &App, tenant: &Tenant) -> Result<Vec<u64>, ApiError> {
    let sql = "SELECT id FROM managed_object_key WHERE tenant = ? AND type = 'tidegate_Gateway' LIMIT ?";
    let query = sqlx::query_scalar(sql).bind(tenant.as_str()).bind(MAX_GATEWAY_OBJECTS);
    let mut own: Vec<u64> = query.fetch_all(&app.store).await?;
    own.extend(app.inventory.find_external_id(tenant, SERIAL_TYPE, RULES_DEVICE));
    for prefix in app.inventory.site_prefixes().list(tenant) {
        let serials = [GATEWAY_DEVICE, RULES_DEVICE].map(|local_id| format!("{prefix}{local_id}"));
        own.extend(serials.iter().filter_map(|serial| app.inventory.find_external_id(tenant, SERIAL_TYPE, serial)));
    }
    own.sort_unstable();
    own.dedup();

    let mut hidden = ids_with_settings(app, tenant, |settings| settings.is_hidden == Some(true)).await?;
    hidden.extend(retired_ids(app, tenant).await?);
    for devices in own.chunks(DEVICES_PER_READ) {
        let all_values = current_values::get(app, devices).await?;
        hidden.extend(devices.iter().zip(all_values).filter(|(_, values)| values.is_empty()).map(|(id, _)| *id));
    }
    Ok(hidden)
}
