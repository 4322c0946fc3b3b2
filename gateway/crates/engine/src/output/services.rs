//! What the gateway provides to the kinds and formats of outputs.

use std::sync::{Arc, OnceLock};

use hyper::header::HeaderValue;
use tidegate_base::message::Tenant;
use tidegate_client::connector::ClientConnector;
use tidegate_client::http::OutgoingHttpClient;
use tidegate_client::secret_filter::SecretFilter;

use super::formats::TransportFactory;
use super::formats::cumulocity::UplinkSpec;
use super::formats::tidegate::LinkSpec;
use super::kinds::kafka::transport::KafkaSink;
use super::kinds::mqtt::BrokerPool;
use super::kinds::stream::transport::StreamSink;

/// The clients and connection pools that all outputs share.
pub(super) struct OutputServices {
    pub(crate) connector: ClientConnector,
    pub(crate) http: OutgoingHttpClient,
    pub(crate) brokers: BrokerPool,
    pub(crate) streams: Arc<dyn StreamSink>,
    pub(crate) kafka: Arc<dyn KafkaSink>,
    pub(crate) uplinks: OnceLock<Arc<dyn TransportFactory<UplinkSpec>>>,
    pub(crate) links: OnceLock<Arc<dyn TransportFactory<LinkSpec>>>,
}

/// The output for which a transport is created.
pub(super) struct TransportContext<'a> {
    pub(crate) services: &'a OutputServices,
    pub(crate) output_id: u64,
    pub(crate) tenant: &'a Tenant,
    pub(crate) consumer: &'a str,
    pub(crate) headers: &'a [(Box<str>, HeaderValue)],
    /// Removes the output's secrets from the errors of its endpoint.
    pub(crate) secrets: SecretFilter,
}
