//! State shared by all MQTT connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::client_ids::ClientIds;
use super::connection;
use super::refusal::{Refusal, RefusalCode};
use super::session::{Door, Login, Opened};
use crate::access::ClientConnection;
use crate::base::telemetry::ConnectionGuard;

/// How long connections may take to end when the gateway stops.
const STOP: Duration = Duration::from_secs(3);

/// The MQTT server. Cheap to clone.
#[derive(Clone)]
pub struct Server(Arc<Inner>);

struct Inner {
    doors: Vec<Box<dyn Door>>,
    clients: ClientIds,
    patience: Duration,
    stopping: CancellationToken,
    connections: TaskTracker,
}

impl Server {
    /// Creates a server with one session factory per protocol family. Clients must connect within `connect_timeout`.
    #[must_use]
    pub fn new(doors: Vec<Box<dyn Door>>, patience: Duration) -> Self {
        let (clients, stopping, connections) = (ClientIds::default(), CancellationToken::new(), TaskTracker::new());
        Self(Arc::new(Inner { doors, clients, patience, stopping, connections }))
    }

    /// Serves a connection in a new task. See [`Login`] for `certificate`.
    pub(super) fn connect<S>(&self, stream: S, peer: ClientConnection, certificate: Option<String>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let server = self.clone();
        self.0.connections.spawn(async move {
            let _connected = ConnectionGuard::new("mqtt");
            connection::serve(stream, peer, certificate, &server).await;
        });
    }

    /// Opens a session with the first protocol family that recognizes the client.
    pub(super) async fn open(&self, login: &Login) -> Result<Opened, Refusal> {
        for door in &self.0.doors {
            if let Some(opened) = door.open(login, &self.0.clients).await? {
                return Ok(opened);
            }
        }
        let reason = match (&login.user, &login.password) {
            (None, None) => "it has sent no user name, password or certificate",
            (None, Some(_)) => "it has sent no user name, and its password is not a token of this gateway",
            (Some(_), None) => "it has sent a user name but no password",
            (Some(_), Some(_)) => "no such user, a wrong password, or a token that this gateway did not issue",
        };
        Err(Refusal::new(RefusalCode::Credentials, reason))
    }

    pub(super) fn patience(&self) -> Duration {
        self.0.patience
    }

    pub(super) fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// Disconnects all clients and waits, up to a timeout, for their pending publications to complete.
    pub async fn stop(&self) {
        self.0.stopping.cancel();
        self.0.connections.close();
        if tokio::time::timeout(STOP, self.0.connections.wait()).await.is_err() {
            tracing::warn!("some MQTT connections did not end in time");
        }
    }
}
