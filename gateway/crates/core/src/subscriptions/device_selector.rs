//! Selects a device by its address, whichever object has that address when a message arrives.
//!
//! A subscription with a `source` is deleted with that object. An output or a subscription with `onlyDevice`
//! must instead continue when its device is
//! deleted and an input creates it again, and users can create it before the device has sent anything.

use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::{Message, Tenant};
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_plugin::SourceDirectory as _;

use crate::devices::hierarchy::InventoryIndex;
use crate::fields::{parse_id, parse_id_address};

/// The address of a device that may not exist.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeviceSelector {
    /// An external id or, without `id_type`, also `id:42`.
    pub address: String,
    /// The type of the external id.
    pub id_type: Option<String>,
}

impl DeviceSelector {
    /// The selector in a subscription's fields `onlyDevice` and `onlyDeviceIdType`.
    pub(super) fn from_extension(extension: &SubscriptionExtension) -> Result<Option<Self>, InvalidInput> {
        let id_type = extension.only_device_id_type.clone();
        match &extension.only_device {
            Some(address) => Ok(Some(Self { address: address.clone(), id_type })),
            None if id_type.is_some() => Err(InvalidInput::new("tidegate.onlyDeviceIdType", "needs 'onlyDevice'")),
            None => Ok(None),
        }
    }

    /// Whether the message is from this device.
    pub fn selects(&self, inventory: &InventoryIndex, message: &Message) -> bool {
        let source = message.source.as_str();
        match self.find(inventory, &message.tenant) {
            Some(id) => parse_id(source) == Some(id),
            None if self.id_type.is_some() => false,
            // The device list shows a device without a serial number under another of its external ids.
            None => inventory.external_id(&message.tenant, source).is_some_and(|id| id == self.address),
        }
    }

    /// Resolves the address as an external id of `id_type` or, without a type, as `id:42`, a kept address or a serial number.
    pub fn find(&self, inventory: &InventoryIndex, tenant: &Tenant) -> Option<u64> {
        match &self.id_type {
            Some(id_type) => inventory.find_external_id(tenant, id_type, &self.address),
            None => parse_id_address(&self.address).or_else(|| inventory.preferred_object(tenant, &self.address)),
        }
    }
}
