//! Maps an MQTT client to its managed object: the one whose external id is in the client id.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::connections::DeviceConnectionGuard;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_server::access::accounts::device_user_name;
use tokio::sync::Mutex;

use super::rest_client::{RequestFailure, RestClient};
use super::topic_names::PERSISTENT;

/// The type of a device that specifies none.
pub(super) const DEFAULT_DEVICE_TYPE: &str = "c8y_MQTTDevice";

/// A connected device, which may not have a managed object yet.
pub(super) struct DeviceIdentity {
    pub(super) app: Arc<App>,
    pub(super) tenant: Tenant,
    pub(super) rest_client: RestClient,
    pub(super) serial: String,
    /// The cached id of its managed object.
    id: Mutex<Option<u64>>,
    /// Shows the device as online, once its managed object is known.
    connection: parking_lot::Mutex<Option<DeviceConnectionGuard>>,
}

/// Extracts the device identifier from a client id: `[connectionType:]deviceIdentifier[:defaultTemplate]`. A client id
/// with more colons, such as a MAC address, is used whole.
pub(super) fn serial_from_client_id(client_id: &str) -> &str {
    match client_id.split(':').collect::<Vec<_>>()[..] {
        [_, serial] | [_, serial, _] => serial,
        _ => client_id,
    }
}

/// The name of a device that specifies none.
pub(super) fn default_name(serial: &str) -> String {
    format!("MQTT Device {serial}")
}

impl DeviceIdentity {
    pub(super) fn new(app: Arc<App>, tenant: Tenant, rest_client: RestClient, client_id: &str) -> Self {
        let serial = serial_from_client_id(client_id).to_owned();
        Self { app, tenant, rest_client, serial, id: Mutex::default(), connection: parking_lot::Mutex::default() }
    }

    /// The id of the managed object, if there is one.
    pub(super) async fn find(&self) -> Result<Option<u64>, RequestFailure> {
        let mut id = self.id.lock().await;
        if id.is_none_or(|id| !self.is_still_own(id)) {
            *id = self.look_up(SERIAL_TYPE, &self.serial).await.map_err(|failure| self.explain_forbidden(failure))?;
            self.mark_connected(*id);
        }
        Ok(*id)
    }

    fn mark_connected(&self, id: Option<u64>) {
        *self.connection.lock() = id.map(|id| self.app.device_connections.add(id));
    }

    /// Whether a cached object is still the client's. It may have been deleted, or a replacement may have given the serial
    /// number to another one.
    pub(super) fn is_still_own(&self, id: u64) -> bool {
        let bound = self.app.inventory.find_external_id(&self.tenant, SERIAL_TYPE, &self.serial);
        self.app.inventory.exists(&self.tenant, id) && bound.is_none_or(|bound| bound == id)
    }

    /// Adds advice to a 403. A user without a role can only use its own devices.
    fn explain_forbidden(&self, mut failure: RequestFailure) -> RequestFailure {
        if failure.status == StatusCode::FORBIDDEN {
            let user =
                self.rest_client.login.principal().map_or_else(String::new, |principal| principal.user.to_string());
            let serial = &self.serial;
            let advice = if user == device_user_name(serial) {
                format!("An administrator can transfer it with: tidegate device register {serial} --owner-only")
            } else {
                format!("Make '{user}' the owner of its managed object, or give that user roles.")
            };
            failure.message = format!("The device '{serial}' belongs to another user. {advice}");
        }
        failure
    }

    /// Returns the id of the managed object, creating it if necessary, and whether it was created.
    pub(super) async fn find_or_create(
        &self,
        name_and_type: Option<(String, String)>,
    ) -> Result<(u64, bool), RequestFailure> {
        if let Some(id) = self.find().await? {
            return Ok((id, false));
        }
        let defaults = || (default_name(&self.serial), DEFAULT_DEVICE_TYPE.to_owned());
        let (name, kind) = name_and_type.unwrap_or_else(defaults);
        let device = json!({
            "name": name, "type": kind, "c8y_IsDevice": {}, "com_cumulocity_model_Agent": {},
            "externalIds": [{"type": SERIAL_TYPE, "externalId": self.serial}],
        });
        let created =
            self.rest_client.send(PERSISTENT, Method::POST, "/inventory/managedObjects", device.to_string().into());
        match created.await {
            Ok(created) => {
                let id = object_id(&created);
                *self.id.lock().await = id;
                self.mark_connected(id);
                id.map(|id| (id, true)).ok_or_else(RequestFailure::unexpected)
            }
            // Another connection created it first.
            Err(RequestFailure { status: StatusCode::CONFLICT, .. }) => {
                self.find().await?.map(|id| (id, false)).ok_or_else(RequestFailure::unexpected)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Finds the managed object with this external id.
    pub(super) async fn look_up(&self, kind: &str, value: &str) -> Result<Option<u64>, RequestFailure> {
        let mut path = Vec::new();
        ExternalId { kind: kind.into(), value: value.into() }.push_path(&mut path);
        let path = String::from_utf8(path).map_err(|_| RequestFailure::unexpected())?;
        match self.rest_client.send(PERSISTENT, Method::GET, &path, Vec::new()).await {
            Ok(found) => Ok(object_id(&found["managedObject"])),
            Err(RequestFailure { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn object_id(object: &Value) -> Option<u64> {
    object["id"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_is_taken_from_the_client_id() {
        for (client_id, expected) in [
            ("pump1", "pump1"),
            ("d:pump1", "pump1"),
            ("d:pump1:myTemplates", "pump1"),
            ("d:", ""),
            ("24:6f:28:aa:00:01", "24:6f:28:aa:00:01"),
        ] {
            assert_eq!(serial_from_client_id(client_id), expected, "{client_id}");
        }
    }
}
