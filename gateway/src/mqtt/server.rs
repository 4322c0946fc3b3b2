//! State shared by all MQTT connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::client_ids::ClientIds;
use super::connection;
use super::refusal::{ConnectRefusal, RefusalCode};
use super::session::{MqttLogin, OpenedSession, SessionFactory};
use crate::access::ClientConnection;
use crate::base::telemetry::ConnectionGuard;

/// How long connections may take to end when the gateway stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The MQTT server. Cheap to clone.
#[derive(Clone)]
pub struct MqttServer(Arc<Inner>);

struct Inner {
    session_factories: Vec<Box<dyn SessionFactory>>,
    client_ids: ClientIds,
    connect_timeout: Duration,
    stopping: CancellationToken,
    connections: TaskTracker,
}

impl MqttServer {
    /// Creates a server with one session factory per protocol family. Clients must send CONNECT within
    /// `connect_timeout`.
    #[must_use]
    pub fn new(session_factories: Vec<Box<dyn SessionFactory>>, connect_timeout: Duration) -> Self {
        let (client_ids, stopping, connections) = (ClientIds::default(), CancellationToken::new(), TaskTracker::new());
        Self(Arc::new(Inner { session_factories, client_ids, connect_timeout, stopping, connections }))
    }

    /// Serves a connection in a new task. See [`MqttLogin`] for `certificate`.
    pub(super) fn spawn_connection<S>(&self, stream: S, peer: ClientConnection, certificate_name: Option<String>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let server = self.clone();
        self.0.connections.spawn(async move {
            let _connection_guard = ConnectionGuard::new("mqtt");
            connection::serve(stream, peer, certificate_name, &server).await;
        });
    }

    /// Opens a session with the first protocol family that recognizes the client.
    pub(super) async fn open_session(&self, login: &MqttLogin) -> Result<OpenedSession, ConnectRefusal> {
        for factory in &self.0.session_factories {
            if let Some(opened) = factory.open(login, &self.0.client_ids).await? {
                return Ok(opened);
            }
        }
        let reason = match (&login.user, &login.password) {
            (None, None) => "the client sent no user name, password or certificate",
            (None, Some(_)) => "the client sent no user name, and its password is not a token of this gateway",
            (Some(_), None) => "the client sent a user name but no password",
            (Some(_), Some(_)) => {
                "the client sent an unknown user, a wrong password, or a token not issued by this gateway"
            }
        };
        Err(ConnectRefusal::new(RefusalCode::Credentials, reason))
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.0.connect_timeout
    }

    pub(super) fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// Disconnects all clients and waits, up to a timeout, for their pending publications to complete.
    pub async fn stop(&self) {
        self.0.stopping.cancel();
        self.0.connections.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.0.connections.wait()).await.is_err() {
            tracing::warn!("some MQTT connections did not end in time");
        }
    }
}
