//! The per-connection loop: reads packets, drives the session, and writes responses in order, with backpressure.

use std::borrow::Cow;
use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::io;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument as _;

use super::MqttServer;
use super::client_ids::ClientIdLease;
use super::connect_packet::{self, ConnectPacket, ConnectPacketError, LastWill};
use super::packet_ids::PacketIds;
use super::packets::{
    AckType, DecodedPacket, MAX_PUBLISH_OVERHEAD, PacketDecoder, ProtocolVersion, ProtocolViolation, put_ack,
    put_connack, put_pingresp, put_publish, put_suback,
};
use super::refusal::{ConnectRefusal, REFUSAL_LOG_THROTTLE, RefusalCode, log_refusal};
use super::session::{
    DeliveryTag, DrainContext, IncomingPublication, MqttLogin, Session, SessionEvent, SubscribeError,
};
use super::socket_buffers::{BufferedReader, BufferedWriter, split};
use crate::access::ClientConnection;
use crate::base::random::random;
use crate::base::telemetry::LogThrottle;

/// We stop reading from the client when this many publications, or bytes of their topics and payloads, are pending in
/// the session.
const MAX_PENDING_PUBLICATIONS: usize = 1_024;
const MAX_PENDING_BYTES: usize = 256 << 10;
/// We stop polling the session when the write buffer reaches this size. If responses alone reach it, we also stop
/// reading from the client.
const MAX_WRITE_BUFFER_BYTES: usize = 64 << 10;
/// We stop polling the session when this many messages are unacknowledged. That leaves as many packet ids again for its
/// last batch.
const MAX_UNACKNOWLEDGED: usize = 1 << 15;
/// After a takeover, how long we keep reading from the old connection, and the idle time that ends this early.
const TAKEOVER_READ_TIMEOUT: Duration = Duration::from_secs(5);
const TAKEOVER_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long pending publications may take to complete after a disconnect.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the final write when closing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The SUBACK return code for a rejected subscription.
const SUBACK_FAILURE: u8 = 0x80;
/// Bridges publish their state under this prefix. We acknowledge and ignore those messages, or the bridges would
/// reconnect forever.
const SYS_TOPIC_PREFIX: &str = "$SYS/";
const DISCONNECT_LOGS_PER_SECOND: u32 = 20;

static DISCONNECT_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(DISCONNECT_LOGS_PER_SECOND));

/// The reason why a connection ended.
enum MqttDisconnectReason {
    /// The client sent DISCONNECT.
    Disconnected,
    ClosedWithoutDisconnect,
    Io(io::Error),
    ProtocolViolation(ProtocolViolation),
    KeepAliveTimeout,
    /// The client stopped reading.
    Stalled,
    /// So many messages are unacknowledged that the connection cannot make progress.
    TooManyUnacknowledged,
    TakenOver {
        /// Whether the client may have sent more than was read.
        has_unread: bool,
    },
    Stopping,
    /// The session ended the connection.
    Session(Cow<'static, str>),
}

impl fmt::Display for MqttDisconnectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disconnected => f.write_str("closed by the client"),
            Self::ClosedWithoutDisconnect => f.write_str("the client closed the connection without DISCONNECT"),
            Self::Io(error) => error.fmt(f),
            Self::ProtocolViolation(violation) => violation.fmt(f),
            Self::KeepAliveTimeout => f.write_str("no packet was received within the keep-alive time"),
            Self::Stalled => f.write_str("the client has read nothing for too long"),
            Self::TooManyUnacknowledged => {
                f.write_str("the client keeps publishing while too many messages wait for its acknowledgement")
            }
            Self::TakenOver { .. } => f.write_str("a newer connection has the same client id"),
            Self::Stopping => f.write_str("the gateway is stopping"),
            Self::Session(reason) => f.write_str(reason),
        }
    }
}

/// A publication that the session has not completed yet.
struct PendingPublication {
    /// The acknowledgement to send on completion, with its packet id.
    ack: Option<(AckType, u16)>,
    bytes: usize,
    /// Not passed to the session. It is queued only to keep acknowledgements in order.
    is_ignored: bool,
}

/// The reason why no session was opened.
enum OpenError {
    /// The client id, if known, and the refusal to send in the CONNACK.
    Refused(String, ConnectRefusal),
    /// There is no valid CONNECT to respond to.
    Malformed(String),
    /// The peer sent nothing, as health checks do.
    Empty,
}

struct Connection<S> {
    incoming: BufferedReader<S>,
    outgoing: BufferedWriter<S>,
    decoder: PacketDecoder,
    version: ProtocolVersion,
    session: Box<dyn Session>,
    /// The client id, for logging.
    client_id: String,
    /// Oldest first.
    pending: VecDeque<PendingPublication>,
    /// The size of the pending publications' topics and payloads.
    pending_bytes: usize,
    /// Whether packet handling is paused because the session is busy.
    is_paused: bool,
    /// Bytes of responses to the client's packets that have not been written to the socket yet.
    response_bytes: usize,
    /// Packet ids of QoS 2 publications that are waiting for PUBREL.
    awaiting_pubrel: HashSet<u16>,
    /// Messages that are waiting for the client's PUBACK.
    unacknowledged: PacketIds,
    /// QoS 0 messages that have not been written to the socket yet.
    unsent: Vec<DeliveryTag>,
}

/// Serves a client until either side disconnects, then completes its pending publications.
pub(super) async fn serve<S>(stream: S, peer: ClientConnection, certificate_name: Option<String>, server: &MqttServer)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (mut incoming, mut outgoing) = split(stream);
    let opened = tokio::select! {
        () = server.stopping().cancelled() => return,
        opened = open(&mut incoming, &peer, certificate_name, server) => opened,
    };
    let (connect, session, lease) = match opened {
        Ok(opened) => opened,
        Err(OpenError::Refused(client_id, ConnectRefusal { code, reason })) => {
            log_refusal(&client_id, &peer, &reason);
            put_connack(&mut outgoing.buffer, code as u8);
            let _ = timeout(CLOSE_TIMEOUT, outgoing.close()).await;
            return;
        }
        Err(OpenError::Malformed(reason)) => return log_refusal("", &peer, &reason),
        Err(OpenError::Empty) => return tracing::debug!("an MQTT connection ended before its CONNECT"),
    };
    let connected_at = Instant::now();
    put_connack(&mut outgoing.buffer, 0);
    let will = connect.will.filter(|will| session.supports_will() && !will.topic.starts_with(SYS_TOPIC_PREFIX));
    let mut connection = Connection {
        incoming,
        outgoing,
        decoder: PacketDecoder::new(connect.version),
        version: connect.version,
        client_id: session.client_id().map_or(connect.client_id, str::to_owned),
        session,
        pending: VecDeque::new(),
        pending_bytes: 0,
        is_paused: false,
        response_bytes: 0,
        awaiting_pubrel: HashSet::new(),
        unacknowledged: PacketIds::default(),
        unsent: Vec::new(),
    };
    // MQTT allows one and a half times the keep-alive interval.
    let keep_alive_timeout =
        (connect.keep_alive_seconds > 0).then(|| Duration::from_secs(connect.keep_alive_seconds.into()) * 3 / 2);
    // The span has the highest level, so that it is enabled whenever one of its log lines is.
    let span = tracing::error_span!("mqtt", client = connection.client_id);
    let reason = connection.run(server, &lease, keep_alive_timeout).instrument(span.clone()).await;
    if let Some(suppressed) = DISCONNECT_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
        let seconds = connected_at.elapsed().as_secs();
        tracing::info!(client = connection.client_id, reason = %reason, seconds, suppressed, "an MQTT client disconnected");
    }
    if matches!(reason, MqttDisconnectReason::Stalled) {
        connection.session.on_write_timeout();
    }
    let will = will.filter(|_| !matches!(reason, MqttDisconnectReason::Disconnected | MqttDisconnectReason::Stopping));
    if connection.session.is_throttled() {
        let has_unread = matches!(reason, MqttDisconnectReason::TakenOver { has_unread: true });
        connection
            .drain(will, DrainContext { lease, stopping: server.stopping().clone(), has_unread })
            .instrument(span)
            .await;
    } else {
        connection.finish(will).instrument(span).await;
        drop(lease);
    }
}

/// Reads the CONNECT and opens a session for it.
async fn open<S: AsyncRead>(
    incoming: &mut BufferedReader<S>,
    peer: &ClientConnection,
    certificate_name: Option<String>,
    server: &MqttServer,
) -> Result<(ConnectPacket, Box<dyn Session>, ClientIdLease), OpenError> {
    let deadline = Instant::now() + server.connect_timeout();
    let mut connect = read_connect(incoming, deadline).await?;
    let has_client_id = !connect.client_id.is_empty();
    if !has_client_id {
        connect.client_id = format!("auto-{:032x}", u128::from_be_bytes(random()));
    }
    let login = MqttLogin {
        peer: peer.clone(),
        client_id: connect.client_id.clone(),
        has_client_id,
        clean_session: connect.clean_session,
        user: connect.user.take(),
        password: connect.password.take(),
        certificate_name,
    };
    let on_timeout =
        |_| Err(ConnectRefusal::new(RefusalCode::Unavailable, "the login took longer than limits.request_seconds"));
    match timeout_at(deadline, server.open_session(&login)).await.unwrap_or_else(on_timeout) {
        Ok((session, lease)) => Ok((connect, session, lease)),
        Err(refusal) => Err(OpenError::Refused(if has_client_id { connect.client_id } else { String::new() }, refusal)),
    }
}

async fn read_connect<S: AsyncRead>(
    incoming: &mut BufferedReader<S>,
    deadline: Instant,
) -> Result<ConnectPacket, OpenError> {
    loop {
        match connect_packet::read(&mut incoming.buffer) {
            Ok(Some(connect)) => return Ok(connect),
            Ok(None) => {}
            Err(ConnectPacketError::UnsupportedVersion(reason)) => {
                return Err(OpenError::Refused(String::new(), ConnectRefusal::new(RefusalCode::Version, reason)));
            }
            Err(ConnectPacketError::Malformed(violation)) => return Err(OpenError::Malformed(violation.to_string())),
        }
        let reason = match timeout_at(deadline, incoming.fill()).await {
            Ok(Ok(true)) => continue,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
            _ if incoming.buffer.is_empty() => return Err(OpenError::Empty),
            Ok(_) => "the connection ended in the middle of its CONNECT".to_owned(),
            Err(_) => "the CONNECT was not complete within limits.request_seconds".to_owned(),
        };
        return Err(OpenError::Malformed(reason));
    }
}

impl<S: AsyncRead + AsyncWrite> Connection<S> {
    async fn run(
        &mut self,
        server: &MqttServer,
        lease: &ClientIdLease,
        keep_alive_timeout: Option<Duration>,
    ) -> MqttDisconnectReason {
        let mut last_read_at = Instant::now();
        // Handle packets that arrived together with the CONNECT.
        if let Some(reason) = self.handle_packets().await {
            return reason;
        }
        // Create these once, with a child token. Otherwise each packet would take locks that all connections share.
        let (mut stopping, mut taken_over) =
            (pin!(server.stopping().child_token().cancelled_owned()), pin!(lease.taken_over()));
        let mut keep_alive = pin!(sleep(keep_alive_timeout.unwrap_or_default()));
        loop {
            // The socket usually accepts everything at once, which saves a loop iteration.
            if !self.outgoing.buffer.is_empty() {
                match self.outgoing.try_send().await {
                    Ok(true) => self.on_flushed().await,
                    Ok(false) => {}
                    Err(error) => return MqttDisconnectReason::Io(error),
                }
            }
            let can_read = self.has_read_capacity();
            let can_poll_session =
                self.outgoing.buffer.len() < MAX_WRITE_BUFFER_BYTES && self.unacknowledged.len() < MAX_UNACKNOWLEDGED;
            let mut write_timeout = self.session.write_timeout();
            if !can_read {
                if !can_poll_session && self.outgoing.buffer.is_empty() {
                    // Deadlock: the client's PUBACKs are queued behind publications that cannot complete until we read
                    // those PUBACKs.
                    return MqttDisconnectReason::TooManyUnacknowledged;
                }
                // Under backpressure we do not see the client's pings. Instead, it must accept our writes within the
                // keep-alive timeout.
                last_read_at = Instant::now();
                write_timeout = write_timeout.or(keep_alive_timeout);
            }
            let Self { incoming, outgoing, session, .. } = &mut *self;
            tokio::select! {
                () = &mut stopping => return MqttDisconnectReason::Stopping,
                () = &mut taken_over => return self.read_before_takeover().await,
                filled = incoming.fill(), if can_read => match filled {
                    Ok(true) => {
                        last_read_at = Instant::now();
                        if let Some(reason) = self.handle_packets().await {
                            return reason;
                        }
                    }
                    Ok(false) => return MqttDisconnectReason::ClosedWithoutDisconnect,
                    Err(error) => return MqttDisconnectReason::Io(error),
                },
                drained = outgoing.send_with_timeout(write_timeout), if !outgoing.buffer.is_empty() => match drained {
                    Ok(true) => self.on_flushed().await,
                    Ok(false) => return MqttDisconnectReason::Stalled,
                    Err(error) => return MqttDisconnectReason::Io(error),
                },
                () = session.ready(), if can_poll_session => {
                    if let Some(reason) = self.handle_session_events().await {
                        return reason;
                    }
                }
                () = &mut keep_alive, if keep_alive_timeout.is_some() => {
                    match last_read_at + keep_alive_timeout.unwrap_or_default() {
                        due if due <= Instant::now() => return MqttDisconnectReason::KeepAliveTimeout,
                        due => keep_alive.as_mut().reset(due),
                    }
                }
            }
        }
    }

    /// Whether to read more from the client. Returning `false` applies backpressure.
    fn has_read_capacity(&self) -> bool {
        !self.is_paused
            && self.pending.len() < MAX_PENDING_PUBLICATIONS
            && self.pending_bytes < MAX_PENDING_BYTES
            && self.response_bytes < MAX_WRITE_BUFFER_BYTES
    }

    /// Handles the remaining input after a takeover. A client can reconnect before all its earlier packets have
    /// arrived.
    async fn read_before_takeover(&mut self) -> MqttDisconnectReason {
        let deadline = Instant::now() + TAKEOVER_READ_TIMEOUT;
        while Instant::now() < deadline {
            if self.has_read_capacity() {
                match timeout(TAKEOVER_IDLE_TIMEOUT, self.incoming.fill()).await {
                    Ok(Ok(true)) => {}
                    Ok(Ok(false)) => return MqttDisconnectReason::ClosedWithoutDisconnect,
                    Ok(Err(error)) => return MqttDisconnectReason::Io(error),
                    Err(_) => return MqttDisconnectReason::TakenOver { has_unread: false },
                }
            } else if self.pending.is_empty()
                || timeout_at(deadline, self.session.ready()).await.is_err()
                || !self.handle_completions().await
            {
                break;
            }
            if let Some(reason) = self.handle_packets().await {
                return reason;
            }
        }
        MqttDisconnectReason::TakenOver { has_unread: true }
    }

    /// Handles all complete packets in the read buffer.
    async fn handle_packets(&mut self) -> Option<MqttDisconnectReason> {
        let mut acknowledged = Vec::new();
        let buffered_before = self.outgoing.buffer.len();
        let reason = loop {
            self.is_paused = self.session.is_busy();
            if self.is_paused {
                break None;
            }
            match self.decoder.decode(&mut self.incoming.buffer, self.session.max_payload_bytes()) {
                Ok(None) => break None,
                Ok(Some(received)) => {
                    if let Some(reason) = self.handle_packet(received, &mut acknowledged).await {
                        break Some(reason);
                    }
                }
                Err(violation) => break Some(MqttDisconnectReason::ProtocolViolation(violation)),
            }
        };
        self.response_bytes += self.outgoing.buffer.len() - buffered_before;
        if !acknowledged.is_empty() {
            self.session.acknowledge(acknowledged).await;
        }
        reason
    }

    async fn handle_packet(
        &mut self,
        received: DecodedPacket,
        acknowledged: &mut Vec<DeliveryTag>,
    ) -> Option<MqttDisconnectReason> {
        let out = &mut self.outgoing.buffer;
        let packet = match received {
            DecodedPacket::OversizedPublish { topic, qos, packet_id } => {
                return self.publish(IncomingPublication { topic, payload: None, packet_id, qos, retained: false });
            }
            DecodedPacket::PubAck(packet_id) => {
                acknowledged.extend(self.unacknowledged.release(packet_id));
                return None;
            }
            DecodedPacket::Packet(packet) => packet,
        };
        match packet {
            MqttPacket::Publish3(publish) => {
                return self.publish(IncomingPublication {
                    topic: publish.topic_name,
                    payload: Some(publish.payload),
                    packet_id: publish.message_id,
                    qos: publish.qos,
                    retained: publish.retain,
                });
            }
            MqttPacket::PubRel3(packet) => {
                self.awaiting_pubrel.remove(&packet.message_id);
                put_ack(out, AckType::PubComp, packet.message_id);
            }
            MqttPacket::Subscribe3(packet) => {
                let mut granted = Vec::with_capacity(packet.subscriptions.len());
                for subscription in &packet.subscriptions {
                    granted.push(match self.session.subscribe(&subscription.topic_filter, subscription.qos > 0).await {
                        Ok(needs_ack) => u8::from(needs_ack),
                        Err(SubscribeError::Connection(reason)) => return Some(MqttDisconnectReason::Session(reason)),
                        Err(SubscribeError::Topic(reason)) => {
                            if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
                                let (client_id, topic) = (&self.client_id, &subscription.topic_filter);
                                tracing::warn!(client = client_id, topic, %reason, suppressed, "an MQTT subscription was refused");
                            }
                            match self.version {
                                // MQTT 3.1 has no failure code, and prescribes a positive response instead.
                                ProtocolVersion::V3_1 => 0,
                                ProtocolVersion::V3_1_1 => SUBACK_FAILURE,
                            }
                        }
                    });
                }
                put_suback(&mut self.outgoing.buffer, packet.message_id, &granted);
            }
            MqttPacket::Unsubscribe3(packet) => {
                // Flush acknowledgements first, to avoid redelivery.
                self.session.acknowledge(std::mem::take(acknowledged)).await;
                for filter in &packet.topic_filters {
                    self.session.unsubscribe(filter);
                }
                put_ack(out, AckType::UnsubAck, packet.message_id);
            }
            MqttPacket::PingReq3(_) => put_pingresp(out),
            MqttPacket::Disconnect3(_) => return Some(MqttDisconnectReason::Disconnected),
            other => {
                let violation = format!("unexpected {:?} packet", other.packet_type());
                return Some(MqttDisconnectReason::ProtocolViolation(ProtocolViolation(violation)));
            }
        }
        None
    }

    fn publish(&mut self, publication: IncomingPublication) -> Option<MqttDisconnectReason> {
        let ack = match (publication.qos, publication.packet_id) {
            (1, Some(id)) => Some((AckType::PubAck, id)),
            (2, Some(id)) => {
                if !self.awaiting_pubrel.insert(id) {
                    // A duplicate. Do not process it again, but repeat the PUBREC if the original has completed.
                    if !self.pending.iter().any(|pending| pending.ack.is_some_and(|(_, pending)| pending == id)) {
                        put_ack(&mut self.outgoing.buffer, AckType::PubRec, id);
                    }
                    return None;
                }
                Some((AckType::PubRec, id))
            }
            _ => None,
        };
        if publication.topic.starts_with(SYS_TOPIC_PREFIX) {
            self.pending.push_back(PendingPublication { ack, bytes: 0, is_ignored: true });
            if self.pending.len() == 1 {
                self.complete_oldest();
            }
            return None;
        }
        let bytes = publication.topic.len() + publication.payload.as_ref().map_or(0, Vec::len);
        if let Err(reason) = self.session.publish(publication) {
            return Some(MqttDisconnectReason::Session(reason));
        }
        self.pending.push_back(PendingPublication { ack, bytes, is_ignored: false });
        self.pending_bytes += bytes;
        None
    }

    /// Takes the session's events and writes the resulting packets.
    async fn handle_session_events(&mut self) -> Option<MqttDisconnectReason> {
        let events = self.session.take_events().await;
        let event_bytes = |event: &SessionEvent| match event {
            SessionEvent::Message(message) => MAX_PUBLISH_OVERHEAD + message.topic.len() + message.payload.len(),
            SessionEvent::Packets(packets) => packets.len(),
            SessionEvent::Published | SessionEvent::End(_) => 0,
        };
        // Reserve once, to avoid repeated reallocation.
        self.outgoing.buffer.reserve(events.iter().map(event_bytes).sum());
        let mut out_of_packet_ids = false;
        for event in events {
            match event {
                SessionEvent::Message(_) if out_of_packet_ids => {}
                SessionEvent::Message(message) => {
                    let packet_id = message.needs_ack.then(|| self.unacknowledged.allocate(message.tag)).flatten();
                    out_of_packet_ids = message.needs_ack && packet_id.is_none();
                    if out_of_packet_ids {
                        continue;
                    }
                    put_publish(&mut self.outgoing.buffer, &message.topic, packet_id, &message.payload);
                    if packet_id.is_none() {
                        self.unsent.push(message.tag);
                    }
                }
                SessionEvent::Packets(packets) => self.outgoing.buffer.extend_from_slice(&packets),
                SessionEvent::Published => self.complete_oldest(),
                SessionEvent::End(reason) => return Some(MqttDisconnectReason::Session(reason)),
            }
        }
        if out_of_packet_ids {
            return Some(MqttDisconnectReason::TooManyUnacknowledged);
        }
        if self.is_paused { self.handle_packets().await } else { None }
    }

    /// Like [`Connection::handle_session_events`], but drops outgoing messages. Returns `false` if the session has
    /// ended.
    async fn handle_completions(&mut self) -> bool {
        for event in self.session.take_events().await {
            match event {
                SessionEvent::Published => self.complete_oldest(),
                SessionEvent::End(_) => {
                    // Abandon the remaining publications without acknowledging them.
                    self.pending.clear();
                    return false;
                }
                SessionEvent::Message(_) | SessionEvent::Packets(_) => {}
            }
        }
        true
    }

    /// Acknowledges the oldest publication, and the ignored ones that follow it.
    fn complete_oldest(&mut self) {
        let mut completed = self.pending.pop_front();
        while let Some(PendingPublication { ack, bytes, .. }) = completed {
            self.pending_bytes -= bytes;
            if let Some((ack, id)) = ack {
                put_ack(&mut self.outgoing.buffer, ack, id);
            }
            completed = self.pending.pop_front_if(|next| next.is_ignored);
        }
    }

    /// Called when the write buffer has been fully written. QoS 0 messages now count as delivered.
    async fn on_flushed(&mut self) {
        self.response_bytes = 0;
        if !self.unsent.is_empty() {
            let sent = std::mem::take(&mut self.unsent);
            self.session.acknowledge(sent).await;
        }
    }

    fn publish_will(&mut self, will: Option<LastWill>) {
        if let Some(LastWill { topic, message }) = will {
            let payload = Some(message).filter(|message| message.len() <= self.session.max_payload_bytes());
            self.publish(IncomingPublication { topic, payload, packet_id: None, qos: 0, retained: false });
        }
    }

    /// Like [`Connection::finish`], but for rate-limited publications, which the client need not wait for. The socket
    /// is kept, so that the connection limit also bounds the number of draining sessions.
    async fn drain(mut self, will: Option<LastWill>, drain: DrainContext) {
        self.publish_will(will);
        let acknowledge = async {
            while self.pending.iter().any(|pending| pending.ack.is_some()) {
                self.session.ready().await;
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

    /// Publishes the will, waits for all pending publications to complete, and closes the connection.
    async fn finish(mut self, will: Option<LastWill>) {
        self.publish_will(will);
        let complete_all = async {
            while !self.pending.is_empty() {
                self.session.ready().await;
                self.handle_completions().await;
            }
        };
        if timeout(FINISH_TIMEOUT, complete_all).await.is_err() {
            tracing::warn!(
                client = self.client_id,
                "the last publications of a disconnected MQTT client did not complete in time"
            );
        }
        let _ = timeout(CLOSE_TIMEOUT, self.outgoing.close()).await;
    }
}
