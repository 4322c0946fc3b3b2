//! Makes devices children of the agent. Only operations need that link, so a device's data does not wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use serde_json::json;

use super::agent::Agent;
use super::cloud_client::{CloudClient, CloudId, MANAGED_OBJECTS, UplinkError, UplinkResult};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The links of one uplink.
pub(super) struct DeviceLinks {
    cloud: CloudClient,
    agent: Arc<Agent>,
    /// The devices that the cloud has refused to link, by external id, with the reason.
    refused: Mutex<BTreeMap<String, String>>,
}

impl DeviceLinks {
    pub(super) fn new(cloud: CloudClient, agent: Arc<Agent>) -> Self {
        Self { cloud, agent, refused: Mutex::default() }
    }

    /// Links a device, or leaves that for later if the cloud refuses. Linking twice has no effect.
    pub(super) async fn link(&self, agent: &CloudId, device: &CloudId, external_id: &str) -> UplinkResult<()> {
        let path = format!("{MANAGED_OBJECTS}/{}/childDevices", agent.0);
        let reference = json!({"managedObject": {"id": device.0}}).to_string();
        match self.cloud.write(Method::POST, &path, reference.into()).await {
            Ok(()) => {
                self.refused.lock().remove(external_id);
                Ok(())
            }
            // The agent may have been deleted in the cloud. The next attempt uses the new one.
            Err(error) if error.may_be_missing_device() && self.agent.refresh().await? != *agent => {
                Err(UplinkError::unavailable("the gateway's object was replaced in the tenant"))
            }
            Err(error) if error.may_concern_one_object() => {
                self.refused.lock().insert(external_id.to_owned(), error.failure.reason);
                Ok(())
            }
            Err(error) => Err(error.for_all_messages()),
        }
    }

    /// Keeps retrying the refused links.
    pub(super) async fn run(&self) {
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let external_ids: Vec<String> = self.refused.lock().keys().cloned().collect();
            for external_id in external_ids {
                // The delivery or the poll for operations reports an outage.
                if self.retry(&external_id).await.is_err_and(|error| !error.may_concern_one_object()) {
                    break;
                }
            }
        }
    }

    async fn retry(&self, external_id: &str) -> UplinkResult<()> {
        let Some(device) = self.cloud.find_object(external_id).await? else {
            self.refused.lock().remove(external_id);
            return Ok(());
        };
        self.link(&self.agent.id().await?, &device, external_id).await
    }

    /// Says which devices get no operations, and why.
    pub(super) fn error(&self) -> Option<String> {
        let refused = self.refused.lock();
        let (external_id, reason) = refused.first_key_value()?;
        let others = if refused.len() > 1 { format!(" and {} more", refused.len() - 1) } else { String::new() };
        Some(format!(
            "the tenant refuses to make the device '{}'{others} a child of the gateway, so it gets no operations: \
             {reason}",
            external_id.escape_debug()
        ))
    }
}
