//! State shared by all MQTT connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::client_ids::ClientIds;
use super::codec::{Reason, ReasonCode};
use super::connection;
use super::packet_ids::PacketIdRegistry;
use super::session::{MqttLogin, OpenedSession, SessionFactory};
use crate::access::ClientConnection;
use crate::http::refused_logins::RefusedLogins;
use crate::http::shared_state::SharedState;
use crate::metrics;

/// How long connections may take to end when the gateway stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The limits that apply to the clients of all protocol families.
#[derive(Clone, Copy)]
pub struct ServerLimits {
    /// Clients must send CONNECT within this time, and may not pause for longer in a large packet.
    pub connect_timeout: Duration,
    /// `mqtt.keep_alive_seconds`
    pub max_keep_alive_seconds: u16,
    /// `mqtt.payload_bytes`
    pub max_payload_bytes: usize,
}

/// The MQTT server. Cheap to clone.
#[derive(Clone)]
pub struct MqttServer(Arc<Inner>);

struct Inner {
    shared: Arc<SharedState>,
    session_factories: Vec<Box<dyn SessionFactory>>,
    client_ids: ClientIds,
    packet_ids: PacketIdRegistry,
    limits: ServerLimits,
    stopping: CancellationToken,
    connections: TaskTracker,
}

impl MqttServer {
    /// Creates a server with one session factory per protocol family.
    pub async fn new(
        shared: Arc<SharedState>,
        session_factories: Vec<Box<dyn SessionFactory>>,
        limits: ServerLimits,
    ) -> Self {
        let client_ids = ClientIds::default();
        let packet_ids = PacketIdRegistry::load(&shared.store, shared.writer.clone()).await;
        let stopping = CancellationToken::new();
        let connections = TaskTracker::new();
        Self(Arc::new(Inner { shared, session_factories, client_ids, packet_ids, limits, stopping, connections }))
    }

    /// Serves a connection in a new task. See [`MqttLogin`] for `certificate_name`.
    pub(super) fn spawn_connection<S>(&self, stream: S, peer: ClientConnection, certificate_name: Option<String>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let server = self.clone();
        self.0.connections.spawn(async move {
            let _connection_guard = metrics::CONNECTIONS.add_until_dropped("mqtt", 1);
            connection::serve(stream, peer, certificate_name, &server).await;
        });
    }

    /// Opens a session with the first protocol family that recognizes the client.
    pub(super) async fn open_session(&self, login: &MqttLogin) -> Result<OpenedSession, Reason> {
        for factory in &self.0.session_factories {
            if let Some(opened) = factory.open(login, &self.0.client_ids).await? {
                return Ok(opened);
            }
        }
        let reason = match (&login.user, &login.password) {
            (None, None) => {
                "the client sent no user name, password or certificate, and mqtt.anonymous_user is not set; create the \
                 user '(anonymous)' to admit such clients"
            }
            (None, Some(_)) => "the client sent no user name, and its password is not a token of this gateway",
            (Some(_), None) => "the client sent a user name but no password",
            (Some(_), Some(_)) => {
                "the client sent an unknown user, a wrong password, or a token not issued by this gateway"
            }
        };
        Err(Reason::new(ReasonCode::BadUserNameOrPassword, reason))
    }

    pub(super) fn refused_logins(&self) -> &RefusedLogins {
        &self.0.shared.refused_logins
    }

    pub(super) fn packet_ids(&self) -> &PacketIdRegistry {
        &self.0.packet_ids
    }

    pub(super) fn limits(&self) -> ServerLimits {
        self.0.limits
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
        self.0.packet_ids.save().await;
    }
}
