//! The Messaging API of the Data Services Hub (DSH) for MQTT and HTTP clients, and the underlying streams, which local
//! services use directly.

pub mod access;
mod data;
pub mod error;
pub mod live;
pub mod log;
pub mod mqtt;
mod records;
pub mod routes;
pub mod streams;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tokio_util::sync::CancellationToken;

use self::access::Access;
use self::error::Error;
use self::streams::{Stream, Streams};
use crate::http::shared_state::{HandlerState, SharedState};

/// Shared state of the DSH handlers.
pub struct App {
    /// State shared by all protocol families.
    pub core: Arc<SharedState>,
    /// The streams of this gateway.
    pub streams: Arc<Streams>,
    /// Access control for external clients.
    pub access: Access,
    /// Cancelled when the listeners stop, to end streaming responses.
    pub closing: CancellationToken,
}

impl App {
    /// Looks up a stream by name, or returns 404.
    fn stream(&self, name: &str) -> Result<Arc<Stream>, Error> {
        self.streams.get(name).ok_or_else(|| Error::not_found("There is no such stream."))
    }
}

pub(crate) type AppState = State<Arc<App>>;

impl Deref for App {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.core
    }
}

impl HandlerState for Arc<App> {
    type Error = Error;

    fn shared(&self) -> &SharedState {
        &self.core
    }
}
