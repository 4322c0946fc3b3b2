//! The Messaging API of the Data Services Hub (DSH) for MQTT and HTTP clients, and the underlying streams, which local
//! services use directly.
//!
//! # Exports
//!
//! - [`DshState`], [`routes`] and [`mqtt`]: the Messaging API. [`access`]: its API clients, tokens and permissions.
//! - [`streams`]: the registry. Each stream has its records in a [`log`], and its latest values in [`live`].
//! - [`kafka`]: backs streams with an Apache Kafka cluster.
//! - [`SETTINGS`], [`METRICS`] and [`output_kinds`]: what the crate declares.

pub mod access;
mod data_api;
mod error;
mod feature;
mod kafka;
mod limits;
mod live;
mod log;
mod metrics;
mod mqtt;
mod outputs;
mod records;
mod routes;
mod scrape;
mod settings;
mod status;
pub mod streams;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tokio_util::sync::CancellationToken;

use self::access::AccessControl;
use self::error::Error;
pub use self::feature::DshFeature;
use self::streams::{Stream, StreamRegistry};

/// Shared state of the DSH handlers.
pub struct DshState {
    /// State shared by all protocol families.
    pub core: Arc<SharedState>,
    /// The streams of this gateway.
    pub streams: Arc<StreamRegistry>,
    /// Access control for external clients.
    pub access: AccessControl,
    /// Cancelled when the listeners stop, to end streaming responses.
    pub closing: CancellationToken,
}

impl DshState {
    /// Looks up a stream by name, or returns 404.
    fn stream(&self, name: &str) -> Result<Arc<Stream>, Error> {
        self.streams.get(name).ok_or_else(|| Error::not_found("There is no such stream."))
    }
}

pub(crate) type DshStateExtractor = State<Arc<DshState>>;

impl Deref for DshState {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.core
    }
}

impl HandlerState for DshState {
    type Error = Error;

    fn shared(&self) -> &SharedState {
        &self.core
    }
}
