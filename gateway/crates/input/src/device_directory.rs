//! What plugins can read about the device of a message. It is in this crate because the inputs know announced areas.

use std::sync::{Arc, OnceLock, Weak};

use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_core::devices::attributes::{DeviceAttributes, NO_ATTRIBUTES};
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::settings::SettingsIndex;
use tidegate_plugin::DeviceDirectory;

use crate::registry::Inputs;

/// The areas and attributes of the gateway's devices.
pub struct GatewayDevices {
    inventory: Arc<InventoryIndex>,
    settings: Arc<SettingsIndex>,
    attributes: DeviceAttributes,
    /// Weak, because the inputs hold the plugins, which hold this directory.
    inputs: OnceLock<Weak<Inputs>>,
}

impl GatewayDevices {
    /// Must be called within the runtime.
    pub fn new(inventory: Arc<InventoryIndex>, settings: Arc<SettingsIndex>, store: SqlitePool) -> Self {
        let attributes = DeviceAttributes::new(inventory.clone(), store);
        Self { inventory, settings, attributes, inputs: OnceLock::new() }
    }

    /// Adds the areas that devices have announced to the inputs, which start later than the plugins.
    pub fn set_inputs(&self, inputs: &Arc<Inputs>) {
        self.inputs.get_or_init(|| Arc::downgrade(inputs));
    }
}

impl DeviceDirectory for GatewayDevices {
    fn area(&self, tenant: &Tenant, source: &str) -> Option<String> {
        let device = source.parse::<u64>().ok().filter(|id| self.inventory.exists(tenant, *id))?;
        let from_settings = self.settings.of_device(tenant, device).and_then(|settings| settings.area.clone());
        from_settings.or_else(|| self.inputs.get()?.upgrade()?.announced_area(tenant, device))
    }

    fn attributes(&self, tenant: &Tenant, source: &str) -> Result<String, String> {
        match source.parse::<u64>() {
            Ok(device) => self.attributes.get(tenant, device),
            Err(_) => Ok(NO_ATTRIBUTES.to_owned()),
        }
    }
}
