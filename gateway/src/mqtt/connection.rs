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

use super::Server;
use super::client_ids::Place;
use super::connect::{self, Connect, ConnectError, Will};
use super::packet_ids::PacketIds;
use super::packets::{
    Answer, Cutter, PUBLISH_HEAD, Received, Version, Violation, put_answer, put_connack, put_pingresp, put_publish,
    put_suback,
};
use super::refusal::{REFUSING, Refusal, RefusalCode, log_refusal};
use super::session::{Denied, Drain, Event, Login, Publication, Receipt, Session};
use super::wire::{Incoming, Outgoing, split};
use crate::access::ClientConnection;
use crate::base::random::random;
use crate::base::telemetry::LogThrottle;

/// We stop reading from the client when this many publications, or bytes of their topics and payloads, are pending in
/// the session.
const UNDONE: usize = 1_024;
const UNDONE_BYTES: usize = 256 << 10;
/// We stop polling the session when the write buffer reaches this size. If responses alone reach it, we also stop
/// reading from the client.
const OUT_BYTES: usize = 64 << 10;
/// We stop polling the session when this many messages are unacknowledged. That leaves as many packet ids again for its
/// last batch.
const UNACKNOWLEDGED: usize = 1 << 15;
/// After a takeover, how long we keep reading from the old connection, and the idle time that ends this early.
const LAST_PACKETS: Duration = Duration::from_secs(5);
const LAST_PAUSE: Duration = Duration::from_millis(100);
/// How long pending publications may take to complete after a disconnect.
const LAST_PUBLICATIONS: Duration = Duration::from_secs(60);
/// How long to wait for the final write when closing.
const GOODBYE: Duration = Duration::from_secs(2);
/// The SUBACK return code for a rejected subscription.
const NOT_GRANTED: u8 = 0x80;
/// Bridges publish their state under this prefix. We acknowledge and ignore those messages, or the bridges would
/// reconnect forever.
const BROKER_TOPICS: &str = "$SYS/";
const LINES: u32 = 20;

static COMING_AND_GOING: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(LINES));

/// The reason why a connection ended.
enum End {
    /// The client sent DISCONNECT.
    Disconnected,
    Gone,
    Lost(io::Error),
    Violated(Violation),
    Silent,
    /// The client stopped reading.
    Stalled,
    /// So many messages are unacknowledged that the connection cannot make progress.
    Jammed,
    TakenOver {
        /// Whether the client may have sent more than was read.
        has_unread: bool,
    },
    Stopping,
    /// The session ended the connection.
    Session(Cow<'static, str>),
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disconnected => f.write_str("closed by the client"),
            Self::Gone => f.write_str("the client has closed the connection without DISCONNECT"),
            Self::Lost(error) => error.fmt(f),
            Self::Violated(violation) => violation.fmt(f),
            Self::Silent => f.write_str("no packet was received within the keep-alive time"),
            Self::Stalled => f.write_str("the client has read nothing for too long"),
            Self::Jammed => {
                f.write_str("the client keeps publishing while too many messages wait for its acknowledgement")
            }
            Self::TakenOver { .. } => f.write_str("a newer connection has the same client id"),
            Self::Stopping => f.write_str("the gateway is stopping"),
            Self::Session(reason) => f.write_str(reason),
        }
    }
}

/// A publication that the session has not completed yet.
struct Undone {
    /// The acknowledgement to send on completion, with its packet id.
    answer: Option<(Answer, u16)>,
    bytes: usize,
    /// Not passed to the session. It is queued only to keep acknowledgements in order.
    is_ignored: bool,
}

/// The reason why no session was opened.
enum Unopened {
    /// The client id, if known, and the refusal to send in the CONNACK.
    Refused(String, Refusal),
    /// There is no valid CONNECT to respond to.
    Malformed(String),
    /// The peer sent nothing, as health checks do.
    Empty,
}

struct Connection<S> {
    incoming: Incoming<S>,
    outgoing: Outgoing<S>,
    cutter: Cutter,
    version: Version,
    session: Box<dyn Session>,
    /// The client id, for logging.
    client: String,
    /// Oldest first.
    undone: VecDeque<Undone>,
    /// The size of the pending publications' topics and payloads.
    undone_bytes: usize,
    /// Whether packet handling is paused because the session is busy.
    held_up: bool,
    /// Bytes of responses to the client's packets that have not been written to the socket yet.
    answers: usize,
    /// Packet ids of QoS 2 publications that are waiting for PUBREL.
    unreleased: HashSet<u16>,
    /// Messages that are waiting for the client's PUBACK.
    unacknowledged: PacketIds,
    /// QoS 0 messages that have not been written to the socket yet.
    unsent: Vec<Receipt>,
}

/// Serves a client until either side disconnects, then completes its pending publications.
pub(super) async fn serve<S>(stream: S, peer: ClientConnection, certificate: Option<String>, server: &Server)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let (mut incoming, mut outgoing) = split(stream);
    let opened = tokio::select! {
        () = server.stopping().cancelled() => return,
        opened = open(&mut incoming, &peer, certificate, server) => opened,
    };
    let (connect, session, place) = match opened {
        Ok(opened) => opened,
        Err(Unopened::Refused(client, Refusal { code, reason })) => {
            log_refusal(&client, &peer, &reason);
            put_connack(&mut outgoing.out, code as u8);
            let _ = timeout(GOODBYE, outgoing.close()).await;
            return;
        }
        Err(Unopened::Malformed(reason)) => return log_refusal("", &peer, &reason),
        Err(Unopened::Empty) => return tracing::debug!("an MQTT connection ended before its CONNECT"),
    };
    let began = Instant::now();
    put_connack(&mut outgoing.out, 0);
    let will = connect.will.filter(|will| session.keeps_will() && !will.topic.starts_with(BROKER_TOPICS));
    let mut connection = Connection {
        incoming,
        outgoing,
        cutter: Cutter::new(connect.version),
        version: connect.version,
        client: session.client_id().map_or(connect.client_id, str::to_owned),
        session,
        undone: VecDeque::new(),
        undone_bytes: 0,
        held_up: false,
        answers: 0,
        unreleased: HashSet::new(),
        unacknowledged: PacketIds::default(),
        unsent: Vec::new(),
    };
    // MQTT allows one and a half times the keep-alive interval.
    let silence = (connect.keep_alive > 0).then(|| Duration::from_secs(connect.keep_alive.into()) * 3 / 2);
    let end = connection.exchange(server, &place, silence).await;
    if let Some(suppressed) = COMING_AND_GOING.try_pass(std::time::Instant::now()) {
        let seconds = began.elapsed().as_secs();
        tracing::info!(client = connection.client, reason = %end, seconds, suppressed, "an MQTT client disconnected");
    }
    if matches!(end, End::Stalled) {
        connection.session.stalled();
    }
    let will = will.filter(|_| !matches!(end, End::Disconnected | End::Stopping));
    if connection.session.is_throttled() {
        let has_unread = matches!(end, End::TakenOver { has_unread: true });
        connection.drain(will, Drain { place, stopping: server.stopping().clone(), has_unread }).await;
    } else {
        connection.finish(will).await;
        drop(place);
    }
}

/// Reads the CONNECT and opens a session for it.
async fn open<S: AsyncRead>(
    incoming: &mut Incoming<S>,
    peer: &ClientConnection,
    certificate: Option<String>,
    server: &Server,
) -> Result<(Connect, Box<dyn Session>, Place), Unopened> {
    let deadline = Instant::now() + server.patience();
    let mut connect = read_connect(incoming, deadline).await?;
    let is_named = !connect.client_id.is_empty();
    if !is_named {
        connect.client_id = format!("auto-{:032x}", u128::from_be_bytes(random()));
    }
    let login = Login {
        peer: peer.clone(),
        client_id: connect.client_id.clone(),
        is_named,
        clean_session: connect.clean_session,
        user: connect.user.take(),
        password: connect.password.take(),
        certificate,
    };
    let too_slow = |_| Err(Refusal::new(RefusalCode::Unavailable, "the login took longer than limits.request_seconds"));
    match timeout_at(deadline, server.open(&login)).await.unwrap_or_else(too_slow) {
        Ok((session, place)) => Ok((connect, session, place)),
        Err(refusal) => Err(Unopened::Refused(if is_named { connect.client_id } else { String::new() }, refusal)),
    }
}

async fn read_connect<S: AsyncRead>(incoming: &mut Incoming<S>, deadline: Instant) -> Result<Connect, Unopened> {
    loop {
        match connect::read(&mut incoming.read) {
            Ok(Some(connect)) => return Ok(connect),
            Ok(None) => {}
            Err(ConnectError::UnsupportedVersion(reason)) => {
                return Err(Unopened::Refused(String::new(), Refusal::new(RefusalCode::Version, reason)));
            }
            Err(ConnectError::Malformed(violation)) => return Err(Unopened::Malformed(violation.to_string())),
        }
        let reason = match timeout_at(deadline, incoming.fill()).await {
            Ok(Ok(true)) => continue,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
            _ if incoming.read.is_empty() => return Err(Unopened::Empty),
            Ok(_) => "the connection ended in the middle of its CONNECT".to_owned(),
            Err(_) => "its CONNECT was not complete within limits.request_seconds".to_owned(),
        };
        return Err(Unopened::Malformed(reason));
    }
}

impl<S: AsyncRead + AsyncWrite> Connection<S> {
    async fn exchange(&mut self, server: &Server, place: &Place, silence: Option<Duration>) -> End {
        let mut heard_at = Instant::now();
        // Handle packets that arrived together with the CONNECT.
        if let Some(end) = self.hear().await {
            return end;
        }
        // Create these once, with a child token. Otherwise each packet would take locks that all connections share.
        let (mut stopping, mut taken_over) =
            (pin!(server.stopping().child_token().cancelled_owned()), pin!(place.taken_over()));
        let mut keep_alive = pin!(sleep(silence.unwrap_or_default()));
        loop {
            // The socket usually accepts everything at once, which saves a loop iteration.
            if !self.outgoing.out.is_empty() {
                match self.outgoing.send_at_once().await {
                    Ok(true) => self.sent().await,
                    Ok(false) => {}
                    Err(error) => return End::Lost(error),
                }
            }
            let reading = self.may_hear();
            let asking = self.outgoing.out.len() < OUT_BYTES && self.unacknowledged.len() < UNACKNOWLEDGED;
            let mut patience = self.session.patience();
            if !reading {
                if !asking && self.outgoing.out.is_empty() {
                    // Deadlock: the client's PUBACKs are queued behind publications that cannot complete until we read
                    // those PUBACKs.
                    return End::Jammed;
                }
                // Under backpressure we do not see the client's pings. Instead, it must accept our writes within the
                // keep-alive timeout.
                heard_at = Instant::now();
                patience = patience.or(silence);
            }
            let Self { incoming, outgoing, session, .. } = &mut *self;
            tokio::select! {
                () = &mut stopping => return End::Stopping,
                () = &mut taken_over => return self.hear_last().await,
                filled = incoming.fill(), if reading => match filled {
                    Ok(true) => {
                        heard_at = Instant::now();
                        if let Some(end) = self.hear().await {
                            return end;
                        }
                    }
                    Ok(false) => return End::Gone,
                    Err(error) => return End::Lost(error),
                },
                drained = outgoing.drain(patience), if !outgoing.out.is_empty() => match drained {
                    Ok(true) => self.sent().await,
                    Ok(false) => return End::Stalled,
                    Err(error) => return End::Lost(error),
                },
                () = session.ready(), if asking => {
                    if let Some(end) = self.take().await {
                        return end;
                    }
                }
                () = &mut keep_alive, if silence.is_some() => match heard_at + silence.unwrap_or_default() {
                    due if due <= Instant::now() => return End::Silent,
                    due => keep_alive.as_mut().reset(due),
                },
            }
        }
    }

    /// Whether to read more from the client. Returning `false` applies backpressure.
    fn may_hear(&self) -> bool {
        !self.held_up && self.undone.len() < UNDONE && self.undone_bytes < UNDONE_BYTES && self.answers < OUT_BYTES
    }

    /// Handles the remaining input after a takeover. A client can reconnect before all its earlier packets have
    /// arrived.
    async fn hear_last(&mut self) -> End {
        let until = Instant::now() + LAST_PACKETS;
        while Instant::now() < until {
            if self.may_hear() {
                match timeout(LAST_PAUSE, self.incoming.fill()).await {
                    Ok(Ok(true)) => {}
                    Ok(Ok(false)) => return End::Gone,
                    Ok(Err(error)) => return End::Lost(error),
                    Err(_) => return End::TakenOver { has_unread: false },
                }
            } else if self.undone.is_empty()
                || timeout_at(until, self.session.ready()).await.is_err()
                || !self.take_last().await
            {
                break;
            }
            if let Some(end) = self.hear().await {
                return end;
            }
        }
        End::TakenOver { has_unread: true }
    }

    /// Handles all complete packets in the read buffer.
    async fn hear(&mut self) -> Option<End> {
        let mut acknowledged = Vec::new();
        let waiting = self.outgoing.out.len();
        let end = loop {
            self.held_up = self.session.is_busy();
            if self.held_up {
                break None;
            }
            match self.cutter.next(&mut self.incoming.read, self.session.payload_bytes()) {
                Ok(None) => break None,
                Ok(Some(received)) => {
                    if let Some(end) = self.act(received, &mut acknowledged).await {
                        break Some(end);
                    }
                }
                Err(violation) => break Some(End::Violated(violation)),
            }
        };
        self.answers += self.outgoing.out.len() - waiting;
        if !acknowledged.is_empty() {
            self.session.acknowledge(acknowledged).await;
        }
        end
    }

    async fn act(&mut self, received: Received, acknowledged: &mut Vec<Receipt>) -> Option<End> {
        let out = &mut self.outgoing.out;
        let packet = match received {
            Received::TooLong { topic, qos, packet_id } => {
                return self.publish(Publication { topic, payload: None, packet_id, qos, retained: false });
            }
            Received::Acknowledged(packet_id) => {
                acknowledged.extend(self.unacknowledged.release(packet_id));
                return None;
            }
            Received::Packet(packet) => packet,
        };
        match packet {
            MqttPacket::Publish3(publish) => {
                return self.publish(Publication {
                    topic: publish.topic_name,
                    payload: Some(publish.payload),
                    packet_id: publish.message_id,
                    qos: publish.qos,
                    retained: publish.retain,
                });
            }
            MqttPacket::PubRel3(packet) => {
                self.unreleased.remove(&packet.message_id);
                put_answer(out, Answer::PubComp, packet.message_id);
            }
            MqttPacket::Subscribe3(packet) => {
                let mut granted = Vec::with_capacity(packet.subscriptions.len());
                for wanted in &packet.subscriptions {
                    granted.push(match self.session.subscribe(&wanted.topic_filter, wanted.qos > 0).await {
                        Ok(acknowledged) => u8::from(acknowledged),
                        Err(Denied::Connection(reason)) => return Some(End::Session(reason)),
                        Err(Denied::Topic(reason)) => {
                            if let Some(suppressed) = REFUSING.try_pass(std::time::Instant::now()) {
                                let (client, topic) = (&self.client, &wanted.topic_filter);
                                tracing::warn!(client, topic, %reason, suppressed, "an MQTT subscription was refused");
                            }
                            match self.version {
                                // MQTT 3.1 has no failure code, and prescribes a positive response instead.
                                Version::V3_1 => 0,
                                Version::V3_1_1 => NOT_GRANTED,
                            }
                        }
                    });
                }
                put_suback(&mut self.outgoing.out, packet.message_id, &granted);
            }
            MqttPacket::Unsubscribe3(packet) => {
                // Flush acknowledgements first, to avoid redelivery.
                self.session.acknowledge(std::mem::take(acknowledged)).await;
                for filter in &packet.topic_filters {
                    self.session.unsubscribe(filter);
                }
                put_answer(out, Answer::UnsubAck, packet.message_id);
            }
            MqttPacket::PingReq3(_) => put_pingresp(out),
            MqttPacket::Disconnect3(_) => return Some(End::Disconnected),
            other => {
                let violation = format!("a server does not expect {:?} here", other.packet_type());
                return Some(End::Violated(Violation(violation)));
            }
        }
        None
    }

    fn publish(&mut self, publication: Publication) -> Option<End> {
        let answer = match (publication.qos, publication.packet_id) {
            (1, Some(id)) => Some((Answer::PubAck, id)),
            (2, Some(id)) => {
                if !self.unreleased.insert(id) {
                    // A duplicate. Do not process it again, but repeat the PUBREC if the original has completed.
                    if !self.undone.iter().any(|undone| undone.answer.is_some_and(|(_, undone)| undone == id)) {
                        put_answer(&mut self.outgoing.out, Answer::PubRec, id);
                    }
                    return None;
                }
                Some((Answer::PubRec, id))
            }
            _ => None,
        };
        if publication.topic.starts_with(BROKER_TOPICS) {
            self.undone.push_back(Undone { answer, bytes: 0, is_ignored: true });
            if self.undone.len() == 1 {
                self.published();
            }
            return None;
        }
        let bytes = publication.topic.len() + publication.payload.as_ref().map_or(0, Vec::len);
        if let Err(reason) = self.session.publish(publication) {
            return Some(End::Session(reason));
        }
        self.undone.push_back(Undone { answer, bytes, is_ignored: false });
        self.undone_bytes += bytes;
        None
    }

    /// Takes the session's events and writes the resulting packets.
    async fn take(&mut self) -> Option<End> {
        let events = self.session.take().await;
        let bytes = |event: &Event| match event {
            Event::Message(message) => PUBLISH_HEAD + message.topic.len() + message.payload.len(),
            Event::Packets(packets) => packets.len(),
            Event::Published | Event::End(_) => 0,
        };
        // Reserve once, to avoid repeated reallocation.
        self.outgoing.out.reserve(events.iter().map(bytes).sum());
        let mut is_jammed = false;
        for event in events {
            match event {
                Event::Message(_) if is_jammed => {}
                Event::Message(message) => {
                    let packet_id = message.acknowledged.then(|| self.unacknowledged.take(message.receipt)).flatten();
                    is_jammed = message.acknowledged && packet_id.is_none();
                    if is_jammed {
                        continue;
                    }
                    put_publish(&mut self.outgoing.out, &message.topic, packet_id, &message.payload);
                    if packet_id.is_none() {
                        self.unsent.push(message.receipt);
                    }
                }
                Event::Packets(packets) => self.outgoing.out.extend_from_slice(&packets),
                Event::Published => self.published(),
                Event::End(reason) => return Some(End::Session(reason)),
            }
        }
        if is_jammed {
            return Some(End::Jammed);
        }
        if self.held_up { self.hear().await } else { None }
    }

    /// Like [`Connection::handle_session_events`], but drops outgoing messages. Returns `false` if the session has
    /// ended.
    async fn take_last(&mut self) -> bool {
        for event in self.session.take().await {
            match event {
                Event::Published => self.published(),
                Event::End(_) => {
                    // Abandon the remaining publications without acknowledging them.
                    self.undone.clear();
                    return false;
                }
                Event::Message(_) | Event::Packets(_) => {}
            }
        }
        true
    }

    /// Acknowledges the oldest publication, and the ignored ones that follow it.
    fn published(&mut self) {
        let mut done = self.undone.pop_front();
        while let Some(Undone { answer, bytes, .. }) = done {
            self.undone_bytes -= bytes;
            if let Some((answer, id)) = answer {
                put_answer(&mut self.outgoing.out, answer, id);
            }
            done = self.undone.pop_front_if(|next| next.is_ignored);
        }
    }

    /// Called when the write buffer has been fully written. QoS 0 messages now count as delivered.
    async fn sent(&mut self) {
        self.answers = 0;
        if !self.unsent.is_empty() {
            let sent = std::mem::take(&mut self.unsent);
            self.session.acknowledge(sent).await;
        }
    }

    fn publish_will(&mut self, will: Option<Will>) {
        if let Some(Will { topic, message }) = will {
            let payload = Some(message).filter(|message| message.len() <= self.session.payload_bytes());
            self.publish(Publication { topic, payload, packet_id: None, qos: 0, retained: false });
        }
    }

    /// Like [`Connection::finish`], but for rate-limited publications, which the client need not wait for. The socket
    /// is kept, so that the connection limit also bounds the number of draining sessions.
    async fn drain(mut self, will: Option<Will>, drain: Drain) {
        self.publish_will(will);
        let acknowledge = async {
            while self.undone.iter().any(|pending| pending.answer.is_some()) {
                self.session.ready().await;
                self.take_last().await;
                // The publications are stored even if the client no longer reads.
                let _ = self.outgoing.send_at_once().await;
            }
        };
        tokio::select! {
            () = acknowledge => {}
            () = drain.place.taken_over() => {}
            () = drain.stopping.cancelled() => {}
        }
        let _ = tokio::join!(timeout(GOODBYE, self.outgoing.close()), self.session.drain(drain));
    }

    /// Publishes the will, waits for all pending publications to complete, and closes the connection.
    async fn finish(mut self, will: Option<Will>) {
        self.publish_will(will);
        let carried_out = async {
            while !self.undone.is_empty() {
                self.session.ready().await;
                self.take_last().await;
            }
        };
        if timeout(LAST_PUBLICATIONS, carried_out).await.is_err() {
            tracing::warn!(
                client = self.client,
                "the last publications of a disconnected MQTT client did not complete in time"
            );
        }
        let _ = timeout(GOODBYE, self.outgoing.close()).await;
    }
}
