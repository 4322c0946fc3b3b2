//! What the gateway provides to the kinds and formats of outputs.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use hyper::header::HeaderValue;
use parking_lot::RwLock;
use tidegate_base::message::Tenant;
use tidegate_client::connector::ClientConnector;
use tidegate_client::http::OutgoingHttpClient;
use tidegate_client::secret_filter::SecretFilter;

use super::formats::TransportFactory;
use super::formats::cumulocity::UplinkSpec;
use super::formats::tidegate::LinkSpec;
use super::kinds::mqtt::BrokerPool;

/// The clients and connection pools that all outputs share, and the services that features have provided.
pub struct OutputServices {
    /// Opens connections according to the `push` settings.
    pub connector: ClientConnector,
    pub(super) http: OutgoingHttpClient,
    pub(super) brokers: BrokerPool,
    pub(super) uplinks: OnceLock<Arc<dyn TransportFactory<UplinkSpec>>>,
    pub(super) links: OnceLock<Arc<dyn TransportFactory<LinkSpec>>>,
    pub(super) provided: RwLock<Vec<Arc<dyn Any + Send + Sync>>>,
}

impl OutputServices {
    /// Makes a running part of a feature available to its kinds of output. Call this before any output is resumed or
    /// created.
    pub fn provide<S: Any + Send + Sync>(&self, service: Arc<S>) {
        self.provided.write().push(service);
    }

    /// The service of this type, which a feature has passed to [`OutputServices::provide`].
    pub fn get<S: Any + Send + Sync>(&self) -> Arc<S> {
        let service = self.provided.read().iter().find_map(|service| service.clone().downcast().ok());
        service.expect("invariant: a feature provides the services of its kinds when it starts")
    }
}

/// The output for which a transport is created.
pub struct TransportContext<'a> {
    /// What all outputs share.
    pub services: &'a OutputServices,
    pub(super) output_id: u64,
    /// The owner of the output.
    pub tenant: &'a Tenant,
    /// The output's name.
    pub consumer: &'a str,
    /// The headers to add to each message. The values are secrets.
    pub headers: &'a [(Box<str>, HeaderValue)],
    /// Removes the output's secrets from the errors of its endpoint.
    pub(super) secrets: SecretFilter,
}
