//! The interface to the Cumulocity uplink. The uplink needs the inventory and operations, which are above the engine.

use std::sync::Arc;
use std::time::Duration;

use super::http_client::EndpointClient;
use super::transport::BatchTransport;
use crate::base::message::Tenant;

/// The options of a target with `"format":"cumulocity"`.
#[derive(Clone, Debug)]
pub(crate) struct UplinkOptions {
    /// The gateway's external id in the cloud, and the prefix of its devices' external ids.
    pub gateway_id: String,
    /// The user in the cloud, such as `t123/box1`.
    pub user: String,
    pub operation_poll_interval: Duration,
}

/// Everything that one uplink needs.
pub(crate) struct UplinkSpec {
    /// The id of the consumer's row in the table `push`.
    pub push_id: u64,
    /// The local tenant.
    pub tenant: Tenant,
    /// The URL of the cloud tenant, without a final slash.
    pub base_url: String,
    pub options: UplinkOptions,
    /// Adds the credentials and the consumer's headers to each request.
    pub client: EndpointClient,
}

/// Creates the transports of Cumulocity uplinks.
pub(crate) trait UplinkFactory: Send + Sync {
    /// Called whenever a push consumer starts or is edited. Must not open connections.
    fn create(&self, spec: UplinkSpec) -> Arc<dyn BatchTransport>;
}
