//! The managed object that represents the gateway in the cloud.

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::cloud_client::{CloudClient, CloudId, MANAGED_OBJECTS, UplinkError, UplinkResult};

/// Cumulocity assigns an operation to the nearest ancestor of its device that has this fragment.
pub(super) const AGENT_FRAGMENT: &str = "com_cumulocity_model_Agent";
/// How long the agent's id is used before it is looked up again. No error reveals that the agent was deleted: its list
/// of operations is just empty.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

/// Finds or creates the gateway's managed object.
pub(super) struct Agent {
    cloud: CloudClient,
    pub(super) gateway_id: String,
    /// The id, and when it was looked up.
    cached: Mutex<Option<(CloudId, Instant)>>,
}

impl Agent {
    pub(super) fn new(cloud: CloudClient, gateway_id: String) -> Self {
        Self { cloud, gateway_id, cached: Mutex::default() }
    }

    /// The agent's id in the cloud.
    pub(super) async fn id(&self) -> UplinkResult<CloudId> {
        self.id_within(LOOKUP_INTERVAL).await
    }

    /// Like [`Agent::id`], but always asks the cloud.
    pub(super) async fn refresh(&self) -> UplinkResult<CloudId> {
        self.id_within(Duration::ZERO).await
    }

    async fn id_within(&self, max_age: Duration) -> UplinkResult<CloudId> {
        let mut cached = self.cached.lock().await;
        if let Some((id, looked_up)) = &*cached
            && looked_up.elapsed() < max_age
        {
            return Ok(id.clone());
        }
        let previous = cached.as_ref().map(|(id, _)| id);
        let id = self.find_or_create(previous).await.map_err(UplinkError::for_all_messages)?;
        *cached = Some((id.clone(), Instant::now()));
        Ok(id)
    }

    async fn find_or_create(&self, previous: Option<&CloudId>) -> UplinkResult<CloudId> {
        let Some(id) = self.cloud.find_object(&self.gateway_id).await? else {
            let agent =
                json!({"name": self.gateway_id, "type": "tidegate_Gateway", "c8y_IsDevice": {}, AGENT_FRAGMENT: {}});
            return self.cloud.create_object(&self.gateway_id, agent).await;
        };
        // An operator may have created the object in advance, as an ordinary device.
        if previous != Some(&id) {
            let patch = json!({AGENT_FRAGMENT: {}}).to_string();
            self.cloud.write(Method::PUT, &format!("{MANAGED_OBJECTS}/{}", id.0), patch.into()).await?;
        }
        Ok(id)
    }
}
