//! The per-connection loop: reads packets, drives the session, and writes responses in order, with backpressure.

mod handshake;
mod incoming;
mod outgoing;
mod packet_ids;
mod socket_buffers;

use std::collections::{HashSet, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument as _;

use self::handshake::RECEIVE_MAXIMUM;
use self::packet_ids::PacketIds;
use self::socket_buffers::{BufferedReader, BufferedWriter, CLOSE_TIMEOUT, split};
use super::MqttServer;
use super::client_ids::ClientIdLease;
use super::codec::decode::PacketDecoder;
use super::codec::encode::PacketEncoder;
use super::codec::{AckType, LastWill, Reason, ReasonCode};
use super::session::{DeliveryTag, Disconnection, DrainContext, OutgoingPublication, Session};
use crate::access::ClientConnection;
use crate::base::telemetry::LogThrottle;

/// We stop reading from the client when this many bytes of publications are pending in the session.
const MAX_PENDING_BYTES: usize = 256 << 10;
/// We stop polling the session when the write buffer reaches this size. If responses alone reach it, we also stop
/// reading from the client.
const MAX_WRITE_BUFFER_BYTES: usize = 64 << 10;
/// We stop polling the session when this many of its messages are unacknowledged or waiting. The remaining packet ids
/// suffice for its last batch.
const MAX_UNACKNOWLEDGED: usize = 1 << 15;
/// After a takeover, how long we keep reading from the old connection, and the idle time that ends this early.
const TAKEOVER_READ_TIMEOUT: Duration = Duration::from_secs(5);
const TAKEOVER_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long pending publications may take to complete after a disconnect.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
const DISCONNECT_LOGS_PER_SECOND: u32 = 20;

static DISCONNECT_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(DISCONNECT_LOGS_PER_SECOND));

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
enum ConnectionEnd {
    /// The client sent DISCONNECT.
    #[error("closed by the client")]
    Disconnected { publishes_will: bool, session_expiry_seconds: Option<u32> },
    #[error("the client closed the connection without DISCONNECT")]
    ClosedWithoutDisconnect,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no packet was received within the keep-alive time")]
    KeepAliveTimeout,
    #[error("the client has read nothing for too long")]
    Stalled,
    #[error("the client keeps publishing while too many messages wait for its acknowledgement")]
    TooManyUnacknowledged,
    #[error("a newer connection has the same client id")]
    TakenOver {
        /// Whether the client may have sent more than was read.
        has_unread: bool,
    },
    #[error("the gateway is stopping")]
    Stopping,
    /// The client violated the protocol, or the session ended the connection.
    #[error("{0}")]
    Rejected(Reason),
}

impl From<Reason> for ConnectionEnd {
    fn from(reason: Reason) -> Self {
        Self::Rejected(reason)
    }
}

impl ConnectionEnd {
    /// The reason to send in a DISCONNECT, unless the client is gone.
    fn reason_for_client(&self) -> Option<Reason> {
        let code = match self {
            Self::Disconnected { .. } | Self::ClosedWithoutDisconnect | Self::Io(_) | Self::Stalled => return None,
            Self::KeepAliveTimeout => ReasonCode::KeepAliveTimeout,
            Self::TooManyUnacknowledged => ReasonCode::QuotaExceeded,
            Self::TakenOver { .. } => ReasonCode::SessionTakenOver,
            Self::Stopping => ReasonCode::ServerShuttingDown,
            Self::Rejected(reason) => reason.code,
        };
        Some(Reason::new(code, self.to_string()))
    }
}

/// A publication or PUBREL that the session has not completed yet.
struct PendingPublication {
    /// The acknowledgement to send on completion, with its packet id.
    ack: Option<(AckType, u16)>,
    bytes: usize,
    /// Not passed to the session. It is queued only to keep acknowledgements in order.
    is_ignored: bool,
}

struct Connection<S> {
    incoming: BufferedReader<S>,
    outgoing: BufferedWriter<S>,
    decoder: PacketDecoder,
    encoder: PacketEncoder,
    session: Box<dyn Session>,
    /// The client id, for logging.
    client_id: String,
    will: Option<Box<LastWill>>,
    /// Whether the CONNECT asked for a persistent session.
    has_session_expiry: bool,
    /// Oldest first.
    pending: VecDeque<PendingPublication>,
    /// The size of the pending publications.
    pending_bytes: usize,
    /// Whether packet handling is paused because the session is busy.
    is_paused: bool,
    /// Bytes of responses to the client's packets that have not been written to the socket yet.
    response_bytes: usize,
    /// Packet ids of QoS 2 publications that are waiting for PUBREL.
    awaiting_pubrel: HashSet<u16>,
    /// Messages that the client's receive maximum holds back.
    waiting: VecDeque<OutgoingPublication>,
    /// Messages that are waiting for the client's PUBACK.
    unacknowledged: PacketIds,
    /// Messages that count as delivered once the write buffer is empty.
    unsent: Vec<DeliveryTag>,
}

/// Serves a client until either side disconnects, then completes its pending publications.
pub(super) async fn serve<S>(stream: S, peer: ClientConnection, certificate_name: Option<String>, server: &MqttServer)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (mut incoming, mut outgoing) = split(stream);
    // The first and the last phase are boxed, so that an idle connection does not pay for their futures.
    let accepting = handshake::accept(&mut incoming, &mut outgoing, peer, certificate_name, server);
    let Some(Some(accepted)) = Box::pin(server.stopping().run_until_cancelled(accepting)).await else { return };
    let (connected_at, lease) = (Instant::now(), accepted.lease);
    let mut connection = Connection {
        incoming,
        outgoing,
        decoder: accepted.decoder,
        encoder: accepted.encoder,
        session: accepted.session,
        client_id: accepted.client_id,
        will: accepted.will,
        has_session_expiry: accepted.has_session_expiry,
        pending: VecDeque::new(),
        pending_bytes: 0,
        is_paused: false,
        response_bytes: 0,
        awaiting_pubrel: accepted.awaiting_pubrel.into_iter().collect(),
        waiting: VecDeque::new(),
        unacknowledged: PacketIds::default(),
        unsent: Vec::new(),
    };
    // The span has the highest level, so that it is enabled whenever one of its log lines is.
    let span = tracing::error_span!("mqtt", client = connection.client_id);
    let Err(end) = connection.run(server, &lease, accepted.keep_alive_timeout).instrument(span.clone()).await;
    if let Some(suppressed) = DISCONNECT_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
        let seconds = connected_at.elapsed().as_secs();
        tracing::info!(client = connection.client_id, reason = %end, seconds, suppressed, "an MQTT client disconnected");
    }
    Box::pin(connection.close(end, lease, server).instrument(span)).await;
}

impl<S: AsyncRead + AsyncWrite> Connection<S> {
    async fn run(
        &mut self,
        server: &MqttServer,
        lease: &ClientIdLease,
        keep_alive_timeout: Option<Duration>,
    ) -> Result<std::convert::Infallible, ConnectionEnd> {
        let mut last_read_at = Instant::now();
        // Handle packets that arrived together with the CONNECT.
        self.handle_packets().await?;
        // Create these once, with a child token. Otherwise each packet would take locks that all connections share.
        let (mut stopping, mut taken_over) =
            (pin!(server.stopping().child_token().cancelled_owned()), pin!(lease.taken_over()));
        let mut keep_alive = pin!(sleep(keep_alive_timeout.unwrap_or_default()));
        loop {
            self.send_waiting()?;
            // The socket usually accepts everything at once, which saves a loop iteration.
            if self.outgoing.buffer.is_empty() || self.outgoing.try_send().await? {
                self.on_flushed().await;
            }
            let can_read = self.has_read_capacity();
            let can_poll_session = self.outgoing.buffer.len() < MAX_WRITE_BUFFER_BYTES
                && self.unacknowledged.len() + self.waiting.len() < MAX_UNACKNOWLEDGED;
            let (mut write_timeout, send_quota) = (self.session.write_timeout(), self.send_quota());
            if !can_read {
                if !can_poll_session && self.outgoing.buffer.is_empty() {
                    // Deadlock: the client's PUBACKs are queued behind publications that cannot complete until we read
                    // those PUBACKs.
                    return Err(ConnectionEnd::TooManyUnacknowledged);
                }
                // Under backpressure we do not see the client's pings. Instead, it must accept our writes within the
                // keep-alive timeout.
                last_read_at = Instant::now();
                write_timeout = write_timeout.or(keep_alive_timeout);
            }
            let Self { incoming, outgoing, session, .. } = &mut *self;
            let session_ready = async {
                if !can_poll_session {
                    return Err(session.ended().await);
                }
                session.ready(send_quota).await;
                Ok(())
            };
            tokio::select! {
                () = &mut stopping => return Err(ConnectionEnd::Stopping),
                () = &mut taken_over => {
                    let has_unread = Box::pin(self.read_before_takeover()).await?;
                    return Err(ConnectionEnd::TakenOver { has_unread });
                }
                filled = incoming.fill(), if can_read => {
                    if !filled? {
                        return Err(ConnectionEnd::ClosedWithoutDisconnect);
                    }
                    last_read_at = Instant::now();
                    self.handle_packets().await?;
                }
                drained = outgoing.send_with_timeout(write_timeout), if !outgoing.buffer.is_empty() => {
                    if !drained? {
                        return Err(ConnectionEnd::Stalled);
                    }
                    self.on_flushed().await;
                }
                ready = session_ready => {
                    ready?;
                    self.handle_session_events().await?;
                }
                () = &mut keep_alive, if keep_alive_timeout.is_some() => {
                    match last_read_at + keep_alive_timeout.unwrap_or_default() {
                        due if due <= Instant::now() => return Err(ConnectionEnd::KeepAliveTimeout),
                        due => keep_alive.as_mut().reset(due),
                    }
                }
            }
        }
    }

    /// Whether to read more from the client. Returning `false` applies backpressure.
    fn has_read_capacity(&self) -> bool {
        !self.is_paused
            && self.pending.len() < RECEIVE_MAXIMUM.into()
            && self.pending_bytes < MAX_PENDING_BYTES
            && self.response_bytes < MAX_WRITE_BUFFER_BYTES
    }

    /// Handles the remaining input after a takeover. A client can reconnect before all its earlier packets have
    /// arrived. Returns whether some may still be unread.
    async fn read_before_takeover(&mut self) -> Result<bool, ConnectionEnd> {
        let deadline = Instant::now() + TAKEOVER_READ_TIMEOUT;
        while Instant::now() < deadline {
            if self.has_read_capacity() {
                let Ok(filled) = timeout(TAKEOVER_IDLE_TIMEOUT, self.incoming.fill()).await else { return Ok(false) };
                if !filled? {
                    return Err(ConnectionEnd::ClosedWithoutDisconnect);
                }
            } else if self.pending.is_empty()
                || timeout_at(deadline, self.session.ready(0)).await.is_err()
                || !self.handle_completions().await
            {
                break;
            }
            self.handle_packets().await?;
        }
        Ok(true)
    }

    /// Publishes the will, completes the pending publications, and closes the socket.
    async fn close(mut self, end: ConnectionEnd, lease: ClientIdLease, server: &MqttServer) {
        if matches!(end, ConnectionEnd::Stalled) {
            self.session.on_write_timeout();
        }
        let (publishes_will, session_expiry_seconds) = match end {
            ConnectionEnd::Disconnected { publishes_will, session_expiry_seconds } => {
                (publishes_will, session_expiry_seconds)
            }
            _ => (true, None),
        };
        let will = self.will.take().filter(|_| publishes_will).map(|will| *will);
        let is_stopping = matches!(end, ConnectionEnd::Stopping);
        if let Some(mut will) = self.session.close(Disconnection { will, session_expiry_seconds, is_stopping }) {
            will.payload.take_if(|payload| payload.len() > self.session.max_payload_bytes());
            let _ = self.publish(will);
        }
        if self.session.is_throttled() {
            let has_unread = matches!(end, ConnectionEnd::TakenOver { has_unread: true });
            return self.drain(DrainContext { lease, stopping: server.stopping().clone(), has_unread }).await;
        }
        let complete_all = async {
            while !self.pending.is_empty() {
                self.session.ready(0).await;
                self.handle_completions().await;
            }
        };
        if timeout(FINISH_TIMEOUT, complete_all).await.is_err() {
            tracing::warn!("the last publications of a disconnected MQTT client did not complete in time");
        }
        if let Some(reason) = end.reason_for_client() {
            self.encoder.put_disconnect(&mut self.outgoing.buffer, &reason);
        }
        let _ = timeout(CLOSE_TIMEOUT, self.outgoing.close()).await;
        // The session must be gone before the next connection with this client id opens one.
        drop((self.session, lease));
        // Closing a socket with unread input resets the connection, which can discard the DISCONNECT.
        if self.encoder.is_v5() && matches!(end, ConnectionEnd::Rejected(_)) {
            let _ = timeout(CLOSE_TIMEOUT, self.incoming.discard_rest()).await;
        }
    }

    /// Completes rate-limited publications, which the client need not wait for. The socket is kept, so that the
    /// connection limit also bounds the number of draining sessions.
    async fn drain(mut self, drain: DrainContext) {
        let acknowledge = async {
            while self.pending.iter().any(|pending| pending.ack.is_some()) {
                self.session.ready(0).await;
                self.handle_completions().await;
                // The publications are stored even if the client no longer reads.
                let _ = self.outgoing.try_send().await;
            }
        };
        tokio::select! {
            () = acknowledge => {}
            () = drain.lease.taken_over() => {}
            () = drain.stopping.cancelled() => {}
        }
        let _ = tokio::join!(timeout(CLOSE_TIMEOUT, self.outgoing.close()), self.session.drain(drain));
    }
}
