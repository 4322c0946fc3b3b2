//! Which managed object a device is: the one with the external id that its client id names.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::requests::{Failure, Requests};
use super::topic_names::PERSISTENT;
use crate::access::accounts::device_user;
use crate::base::message::Tenant;
use crate::cumulocity::App;
use crate::cumulocity::inventory::external_id::ExternalId;

/// The type of the external id of devices.
pub(super) const SERIAL: &str = "c8y_Serial";
/// The type of devices that do not name one.
pub(super) const DEVICE_TYPE: &str = "c8y_MQTTDevice";

/// A device, whether it is known or not.
pub(super) struct Identity {
    pub(super) app: Arc<App>,
    tenant: Tenant,
    pub(super) requests: Requests,
    pub(super) serial: String,
    /// Of its managed object, once that was looked up.
    id: Mutex<Option<u64>>,
}

/// The device identifier within a client id: `[connectionType:]deviceIdentifier[:defaultTemplate]`. What has more colons is no such
/// id but a device identifier as a whole, as a MAC address.
pub(super) fn serial(client_id: &str) -> &str {
    match client_id.split(':').collect::<Vec<_>>()[..] {
        [_, serial] | [_, serial, _] => serial,
        _ => client_id,
    }
}

/// The name of a device that does not give itself one.
pub(super) fn default_name(serial: &str) -> String {
    format!("MQTT Device {serial}")
}

impl Identity {
    pub(super) fn new(app: Arc<App>, tenant: Tenant, requests: Requests, client_id: &str) -> Self {
        Self { app, tenant, requests, serial: serial(client_id).to_owned(), id: Mutex::default() }
    }

    /// The id of the managed object, if there is one.
    pub(super) async fn find(&self) -> Result<Option<u64>, Failure> {
        let mut id = self.id.lock().await;
        // It may have been deleted meanwhile.
        if id.is_none_or(|id| !self.exists(id)) {
            *id = self.look_up(SERIAL, &self.serial).await.map_err(|failure| self.explain(failure))?;
        }
        Ok(*id)
    }

    /// Whether the tenant has this managed object.
    pub(super) fn exists(&self, id: u64) -> bool {
        self.app.sources.exists(&self.tenant, id)
    }

    /// Without a role, a user can use its own devices alone.
    fn explain(&self, mut failure: Failure) -> Failure {
        if failure.status == StatusCode::FORBIDDEN {
            let user = self.requests.login.principal().map_or_else(String::new, |principal| principal.user.to_string());
            let serial = &self.serial;
            let way_out = if user == device_user(serial) {
                format!("An administrator hands it over with: tidegate device register {serial} --owner-only")
            } else {
                format!("Make '{user}' the owner of its managed object, or give that user roles.")
            };
            failure.message = format!("The device '{serial}' belongs to another user. {way_out}");
        }
        failure
    }

    /// The id of the managed object, which is made if there is none, and whether it was.
    pub(super) async fn find_or_create(&self, name_and_type: Option<(String, String)>) -> Result<(u64, bool), Failure> {
        if let Some(id) = self.find().await? {
            return Ok((id, false));
        }
        let described = || (default_name(&self.serial), DEVICE_TYPE.to_owned());
        let (name, kind) = name_and_type.unwrap_or_else(described);
        let device = json!({
            "name": name, "type": kind, "c8y_IsDevice": {}, "com_cumulocity_model_Agent": {},
            "externalIds": [{"type": SERIAL, "externalId": self.serial}],
        });
        let made = self.requests.send(PERSISTENT, Method::POST, "/inventory/managedObjects", device.to_string().into());
        match made.await {
            Ok(made) => {
                let id = id_of(&made);
                *self.id.lock().await = id;
                id.map(|id| (id, true)).ok_or_else(Failure::unexpected)
            }
            // Another connection was quicker.
            Err(Failure { status: StatusCode::CONFLICT, .. }) => {
                self.find().await?.map(|id| (id, false)).ok_or_else(Failure::unexpected)
            }
            Err(failure) => Err(failure),
        }
    }

    /// The managed object with an external id.
    pub(super) async fn look_up(&self, kind: &str, value: &str) -> Result<Option<u64>, Failure> {
        let mut path = Vec::new();
        ExternalId { kind: kind.into(), value: value.into() }.push_path(&mut path);
        let path = String::from_utf8(path).map_err(|_| Failure::unexpected())?;
        match self.requests.send(PERSISTENT, Method::GET, &path, Vec::new()).await {
            Ok(found) => Ok(id_of(&found["managedObject"])),
            Err(Failure { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn id_of(object: &Value) -> Option<u64> {
    object["id"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_id_names_the_device() {
        for (client_id, expected) in [
            ("pump1", "pump1"),
            ("d:pump1", "pump1"),
            ("d:pump1:myTemplates", "pump1"),
            ("d:", ""),
            ("24:6f:28:aa:00:01", "24:6f:28:aa:00:01"),
        ] {
            assert_eq!(serial(client_id), expected, "{client_id}");
        }
    }
}
