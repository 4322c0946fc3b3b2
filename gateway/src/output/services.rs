//! What the gateway provides to the kinds and formats of outputs.

use std::sync::{Arc, OnceLock};

use hyper::header::HeaderValue;

use super::formats::cumulocity::UplinkFactory;
use super::kinds::kafka::transport::KafkaSink;
use super::kinds::mqtt::BrokerPool;
use super::kinds::stream::transport::StreamSink;
use crate::base::message::Tenant;
use crate::client::connector::PushConnector;
use crate::client::http::HttpPushClient;
use crate::client::secret_filter::SecretFilter;

/// The clients and connection pools that all outputs share.
pub(super) struct OutputServices {
    pub connector: PushConnector,
    pub http: HttpPushClient,
    pub brokers: BrokerPool,
    pub streams: Arc<dyn StreamSink>,
    pub kafka: Arc<dyn KafkaSink>,
    pub uplinks: OnceLock<Arc<dyn UplinkFactory>>,
}

/// The output for which a transport is created.
pub(super) struct TransportContext<'a> {
    pub services: &'a OutputServices,
    pub push_id: u64,
    pub tenant: &'a Tenant,
    pub consumer: &'a str,
    pub headers: &'a [(Box<str>, HeaderValue)],
    /// Removes the output's secrets from the errors of its endpoint.
    pub secrets: SecretFilter,
}
