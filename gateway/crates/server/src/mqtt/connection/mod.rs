//! The per-connection loop: reads packets, drives the session, and writes responses in order, with backpressure.
//!
//! Publications are acknowledged in order, once the session has completed them. They are completed even if the client
//! has disconnected.
//!
//! Under backpressure, the connection still delivers messages, and reads PUBACKs up to the next packet of another type.
//! A client whose PUBACKs are stuck behind its own publications can deadlock. The gateway disconnects it, because
//! reading further would need unbounded memory.

mod handshake;
mod incoming;
mod outgoing;
mod reader;
mod send_quota;
mod writer;

use std::collections::{HashSet, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use tidegate_base::telemetry::LogThrottle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument as _;

use self::handshake::RECEIVE_MAXIMUM;
use self::reader::BufferedReader;
use self::send_quota::QuotaSharing;
use self::writer::{BufferedWriter, CLOSE_TIMEOUT};
use super::MqttServer;
use super::client_ids::ClientIdLease;
use super::codec::decode::PacketDecoder;
use super::codec::encode::PacketEncoder;
use super::codec::{AckType, LastWill, Reason, ReasonCode};
use super::packet_ids::PacketIds;
use super::session::{DeliveryTag, Disconnection, DrainContext, OutgoingPublication, SendQuota, Session};
use crate::access::ClientConnection;
use crate::access::limits::{ConnectionHandle, ConnectionLimit};

/// We stop reading from the client when this many bytes of publications are pending in the session.
const MAX_PENDING_BYTES: usize = 256 << 10;
/// We stop polling the session when this many bytes wait for the socket.
const MAX_UNSENT_BYTES: usize = 8 << 10;
/// We stop reading from the client when this many bytes of responses wait for the socket.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// An estimate of the memory of a pending publication or waiting message, without its contents.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// An estimate of the memory of a tracked packet id.
const PACKET_ID_BYTES: usize = 24;
/// We stop polling the session when this many of its messages are unacknowledged or waiting.
const MAX_UNACKNOWLEDGED: usize = 1 << 14;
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
    #[error("{}", .0.description())]
    Evicted(ConnectionLimit),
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
            Self::TooManyUnacknowledged | Self::Evicted(_) => ReasonCode::QuotaExceeded,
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
    /// Whether the CONNACK reported a session. Otherwise no message is a duplicate for the client.
    is_resumed: bool,
    /// Oldest first.
    pending: VecDeque<PendingPublication>,
    /// The size of the pending publications.
    pending_bytes: usize,
    /// Whether the session has received a QoS 0 publication since the last [`Session::expedite`].
    may_have_deferred: bool,
    /// Whether packet handling is paused, because the session is busy, too much is pending or memory is short.
    is_paused: bool,
    /// Bytes of responses to the client's packets that have not been written to the socket yet.
    response_bytes: usize,
    /// Packet ids of QoS 2 publications that are waiting for PUBREL.
    awaiting_pubrel: HashSet<u16>,
    /// Messages that the client's receive maximum holds back.
    waiting: VecDeque<OutgoingPublication>,
    /// The size of their payloads.
    waiting_bytes: usize,
    quota_sharing: QuotaSharing,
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
    let (read_half, write_half) = tokio::io::split(stream);
    let mut incoming = BufferedReader::new(read_half, peer.clone(), server.limits().connect_timeout);
    let mut outgoing = BufferedWriter::new(write_half, &peer);
    let handle = peer.handle().clone();
    // The first and the last phase are boxed, so that an idle connection does not pay for their futures.
    let accepting = Box::pin(handshake::accept(&mut incoming, &mut outgoing, peer, certificate_name, server));
    let accepted = tokio::select! {
        biased;
        () = server.stopping().cancelled() => None,
        _ = handle.evicted() => None,
        accepted = accepting => accepted,
    };
    let Some(accepted) = accepted else { return };
    let (connected_at, lease) = (Instant::now(), accepted.lease);
    let mut connection = Connection {
        incoming,
        outgoing,
        decoder: accepted.decoder,
        quota_sharing: QuotaSharing::new(accepted.encoder.client().receive_maximum),
        encoder: accepted.encoder,
        session: accepted.session,
        client_id: accepted.client_id,
        will: accepted.will,
        has_session_expiry: accepted.has_session_expiry,
        is_resumed: accepted.is_resumed,
        pending: VecDeque::new(),
        pending_bytes: 0,
        may_have_deferred: false,
        is_paused: false,
        response_bytes: 0,
        awaiting_pubrel: accepted.awaiting_pubrel.into_iter().collect(),
        waiting: VecDeque::new(),
        waiting_bytes: 0,
        unacknowledged: server.packet_ids().resume(lease.id()),
        unsent: Vec::new(),
    };
    // The span has the highest level, so that it is enabled whenever one of its log lines is.
    let span = tracing::error_span!("mqtt", client = connection.client_id);
    let Err(end) = connection.run(server, &lease, &handle, accepted.keep_alive_timeout).instrument(span.clone()).await;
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
        handle: &ConnectionHandle,
        keep_alive_timeout: Option<Duration>,
    ) -> Result<!, ConnectionEnd> {
        let mut last_read_at = Instant::now();
        self.update_quota_sharing();
        // Handle packets that arrived together with the CONNECT.
        self.handle_packets().await?;
        // Create these once, with a child token. Otherwise each packet would take locks that all connections share.
        let (mut stopping, mut taken_over) =
            (pin!(server.stopping().child_token().cancelled_owned()), pin!(lease.taken_over()));
        let mut evicted = pin!(handle.evicted());
        let mut keep_alive = pin!(sleep(keep_alive_timeout.unwrap_or_default()));
        loop {
            if self.quota_sharing.deliveries_go_next && self.send_quota().deliveries > 0 {
                // Boxed, so that this rare path does not enlarge the future of every connection.
                Box::pin(self.handle_session_events(server)).await?;
                self.quota_sharing.deliveries_go_next = false;
            }
            self.send_waiting();
            // The socket usually accepts everything at once, which saves a loop iteration.
            if self.outgoing.is_empty() || self.outgoing.try_send().await? {
                self.on_flushed().await;
            }
            self.outgoing.update_charge(self.tracking_bytes());
            let can_read = self.prepare_read();
            let can_poll_session = self.outgoing.len() < MAX_UNSENT_BYTES
                && self.unacknowledged.len() + self.waiting.len() < MAX_UNACKNOWLEDGED;
            let (mut write_timeout, send_quota) = (self.session.write_timeout(), self.send_quota());
            let accepts_publications = can_read && !self.is_pending_full();
            if !accepts_publications && !can_poll_session && self.outgoing.is_empty() {
                // The pending publications cannot complete without the client's PUBACKs, and those would be stuck
                // behind its next publication.
                return Err(ConnectionEnd::TooManyUnacknowledged);
            }
            if !can_read {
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
                limit = &mut evicted => return Err(ConnectionEnd::Evicted(limit)),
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
                drained = outgoing.send_with_timeout(write_timeout), if !outgoing.is_empty() => {
                    if !drained? {
                        return Err(ConnectionEnd::Stalled);
                    }
                    self.on_flushed().await;
                }
                ready = session_ready => {
                    ready?;
                    self.handle_session_events(server).await?;
                }
                () = &mut keep_alive, if keep_alive_timeout.is_some() => {
                    if self.incoming.is_waiting_for_memory() {
                        last_read_at = Instant::now();
                    }
                    match last_read_at + keep_alive_timeout.unwrap_or_default() {
                        due if due <= Instant::now() => return Err(ConnectionEnd::KeepAliveTimeout),
                        due => keep_alive.as_mut().reset(due),
                    }
                }
            }
        }
    }

    /// Prepares the read buffer, and returns whether to read more from the client. `false` applies backpressure.
    fn prepare_read(&mut self) -> bool {
        let accepts_packets = !self.is_paused
            && (!self.is_pending_full() || self.decoder.next_may_be_puback(&self.incoming.buffer))
            && self.response_bytes < MAX_RESPONSE_BYTES;
        let packet_bytes = if accepts_packets { self.decoder.needed_bytes(&self.incoming.buffer) } else { 0 };
        let has_memory = self.incoming.prepare(packet_bytes, self.pending_memory_bytes());
        let can_read = accepts_packets && has_memory;
        if !can_read {
            self.incoming.restart_packet_timeout();
            self.expedite();
        }
        can_read
    }

    fn is_pending_full(&self) -> bool {
        self.pending.len() >= RECEIVE_MAXIMUM.into() || self.pending_bytes >= MAX_PENDING_BYTES
    }

    /// Call this when the client starts to wait for the pending publications.
    fn expedite(&mut self) {
        if std::mem::take(&mut self.may_have_deferred) && !self.pending.is_empty() {
            self.session.expedite();
        }
    }

    fn pending_memory_bytes(&self) -> usize {
        self.pending_bytes + self.pending.len() * ENTRY_OVERHEAD_BYTES
    }

    /// The memory that the client can make the connection hold, besides its buffers and pending publications.
    fn tracking_bytes(&self) -> usize {
        let will_bytes = self.will.as_ref().map_or(0, |will| incoming::publication_bytes(&will.publication));
        let waiting_bytes = self.waiting_bytes + self.waiting.len() * ENTRY_OVERHEAD_BYTES;
        let packet_ids = self.unacknowledged.len() + self.unacknowledged.reserved_count() + self.awaiting_pubrel.len();
        let packet_id_bytes = packet_ids * PACKET_ID_BYTES;
        self.client_id.len() + will_bytes + self.decoder.alias_bytes() + waiting_bytes + packet_id_bytes
    }

    /// An MQTT 3 client has no receive maximum to share.
    fn update_quota_sharing(&mut self) {
        self.quota_sharing.is_shared = self.encoder.is_v5() && self.session.shares_send_quota();
    }

    /// Handles the remaining input after a takeover. A client can reconnect before all its earlier packets have
    /// arrived. Returns whether some may still be unread.
    async fn read_before_takeover(&mut self) -> Result<bool, ConnectionEnd> {
        let deadline = Instant::now() + TAKEOVER_READ_TIMEOUT;
        while Instant::now() < deadline {
            if self.prepare_read() {
                let Ok(filled) = timeout(TAKEOVER_IDLE_TIMEOUT, self.incoming.fill()).await else { return Ok(false) };
                if !filled? {
                    return Err(ConnectionEnd::ClosedWithoutDisconnect);
                }
            } else if self.pending.is_empty()
                || timeout_at(deadline, self.session.ready(SendQuota::NONE)).await.is_err()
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
        self.incoming.discard_buffer();
        server.packet_ids().suspend(lease.id(), &mut self.unacknowledged);
        // An evicted connection must free its memory now.
        if matches!(end, ConnectionEnd::Evicted(_)) && !self.outgoing.is_empty() {
            self.outgoing.abort();
        }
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
            self.session.end_batch();
        }
        self.expedite();
        if self.session.is_throttled() {
            let has_unread = matches!(end, ConnectionEnd::TakenOver { has_unread: true });
            return self.drain(DrainContext { lease, stopping: server.stopping().clone(), has_unread }).await;
        }
        let complete_all = async {
            while !self.pending.is_empty() {
                self.session.ready(SendQuota::NONE).await;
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
                self.session.ready(SendQuota::NONE).await;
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
