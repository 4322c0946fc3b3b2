//! The devices that the console's first page leaves out.

use tidegate_base::message::Tenant;

use super::external_id_index::SERIAL_TYPE;
use super::listing::ids_with_settings;
use super::replacement::retired_ids;
use crate::error::ApiError;
use crate::{App, current_values};

/// The serial of the device that gets the alarms of rules that are about no other device.
pub const RULES_DEVICE: &str = "tidegate-rules";
/// Their values are read for each page, and a central gateway can have thousands of them.
const MAX_GATEWAY_OBJECTS: i64 = 100;

/// Returns the devices that users have hidden, the retired ones, and the gateway's own while they have no values to show.
pub async fn hidden_ids(app: &App, tenant: &Tenant) -> Result<Vec<u64>, ApiError> {
    let sql = "SELECT id FROM managed_object_key WHERE tenant = ? AND type = 'tidegate_Gateway' LIMIT ?";
    let query = sqlx::query_scalar(sql).bind(tenant.as_str()).bind(MAX_GATEWAY_OBJECTS);
    let mut own: Vec<u64> = query.fetch_all(&app.store).await?;
    own.extend(app.inventory.find_external_id(tenant, SERIAL_TYPE, RULES_DEVICE).filter(|id| !own.contains(id)));

    let mut hidden = ids_with_settings(app, tenant, |settings| settings.is_hidden == Some(true)).await?;
    hidden.extend(retired_ids(app, tenant).await?);
    for (id, values) in own.iter().zip(current_values::get(app, &own).await?) {
        if values.is_empty() {
            hidden.push(*id);
        }
    }
    Ok(hidden)
}
