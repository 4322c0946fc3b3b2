//! The imports through which plugins look up devices and tables.

use tidegate_base::message::Tenant;
use wasmtime::Result;

use super::functions::{CallBatch, HostState, truncate};
use crate::sandbox::bindings::filter::tidegate::plugin::log::{Host as _, Level};
use crate::sandbox::bindings::filter::tidegate::plugin::{source_access, source_details, tables};

const DEVICES_HIDDEN: &str =
    "the device counts as unknown in this test, because looking it up needs ROLE_INVENTORY_READ";

/// Looks up the devices that messages come from.
pub trait SourceDirectory: Send + Sync {
    /// The device's main external id.
    fn external_id(&self, tenant: &Tenant, source: &str) -> Option<String>;

    /// The device's name.
    fn name(&self, tenant: &Tenant, source: &str) -> Option<String>;

    /// The main external id that the device had when a message was queued, if it has been deleted or retired since.
    /// `message_id` is `None` for a message from history, whose id says nothing about its age.
    fn former_external_id(&self, _tenant: &Tenant, _source: &str, _message_id: Option<u64>) -> Option<String> {
        None
    }

    /// The site whose device has this external id, at a central gateway.
    fn site(&self, _tenant: &Tenant, _external_id: &str) -> Option<String> {
        None
    }

    /// What the receiver of a queued message knows its device by: the external id, or else `source`.
    fn device_of_message(&self, tenant: &Tenant, source: &str, message_id: Option<u64>) -> String {
        let former = self.former_external_id(tenant, source, message_id);
        former.or_else(|| self.external_id(tenant, source)).unwrap_or_else(|| source.to_owned())
    }
}

/// Describes the devices that messages come from. It is called on plugin threads, which may block.
pub trait DeviceDirectory: Send + Sync {
    /// The device's area.
    fn area(&self, tenant: &Tenant, source: &str) -> Option<String>;

    /// The device's attributes as a JSON object, which is empty for an unknown device.
    ///
    /// # Errors
    /// If they cannot be read now.
    fn attributes(&self, tenant: &Tenant, source: &str) -> Result<String, String>;
}

/// Reads the tables that tenants have uploaded.
pub trait TableDirectory: Send + Sync {
    /// The row with this key, as a JSON object. `item` is the id of the subscription whose plugin looks it up.
    ///
    /// # Errors
    /// If the table does not exist.
    fn lookup(&self, tenant: &Tenant, item: Option<u64>, table: &str, key: &str) -> Result<Option<String>, String>;

    /// The ids of the subscriptions that read an earlier version of a table. They must not share a call with another.
    fn items_with_kept_tables(&self, _tenant: &Tenant) -> Vec<u64> {
        Vec::new()
    }
}

impl HostState {
    /// What `configure` finds would reach the user who uploads the plugin, so devices are unknown there too.
    fn may_look_up_devices(&mut self) -> Result<bool> {
        if self.hides_devices {
            self.write(Level::Warn, DEVICES_HIDDEN.to_owned())?;
        }
        Ok(!self.hides_devices && !self.is_configuring())
    }

    /// A plugin must not learn about devices whose messages its subscription does not get.
    fn device_directory_for(&self, source: &str) -> Option<&dyn DeviceDirectory> {
        let batch = self.batch.as_ref().map(CallBatch::messages).unwrap_or_default();
        let mut sources = self.source.iter().chain(batch.iter().map(|message| &message.source));
        let is_in_call = sources.any(|known| known.as_str() == source);
        self.services.devices.get().filter(|_| is_in_call).map(|directory| &**directory)
    }
}

impl source_access::Host for HostState {
    fn external_id(&mut self, source: String) -> Result<Option<String>> {
        let may_look_up = self.may_look_up_devices()?;
        let directory = self.services.sources.get().filter(|_| may_look_up);
        // A message can wait for its plugin until after its device has been deleted.
        Ok(directory.and_then(|directory| {
            directory
                .external_id(&self.tenant, &source)
                .or_else(|| directory.former_external_id(&self.tenant, &source, None))
        }))
    }

    fn name(&mut self, source: String) -> Result<Option<String>> {
        let may_look_up = self.may_look_up_devices()?;
        let directory = self.services.sources.get().filter(|_| may_look_up);
        Ok(directory.and_then(|directory| directory.name(&self.tenant, &source)))
    }
}

impl source_details::Host for HostState {
    fn area(&mut self, source: String) -> Result<Option<String>> {
        let may_look_up = self.may_look_up_devices()?;
        let directory = self.device_directory_for(&source).filter(|_| may_look_up);
        Ok(directory.and_then(|directory| directory.area(&self.tenant, &source)))
    }

    fn attributes(&mut self, source: String) -> Result<Result<String, String>> {
        let may_look_up = self.may_look_up_devices()?;
        let directory = self.device_directory_for(&source).filter(|_| may_look_up);
        Ok(directory.map_or_else(|| Ok("{}".to_owned()), |directory| directory.attributes(&self.tenant, &source)))
    }
}

impl tables::Host for HostState {
    fn lookup(&mut self, table: String, key: String) -> Result<Result<Option<String>, String>> {
        let table = truncate(&table);
        Ok(match self.services.tables.get() {
            Some(directory) => directory.lookup(&self.tenant, self.item, table, &key),
            None => Err(format!("there is no table '{table}'")),
        })
    }
}
