//! Serves a consumer's WebSocket: sends frames, reads acknowledgements, pings quiet clients, and closes the
//! connections of those that do not answer.

use std::collections::VecDeque;
use std::fmt;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use tidegate_base::telemetry::LogThrottle;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::delivery::{Delivery, ParsedAck};
use tidegate_engine::writer::Writer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::json_consumer::{Failure, HUNG, JsonConsumer, JsonOptions, Reply};
use super::metered_socket::{MeteredSocket, UnparsedBytes};
use super::ping_timer::{Liveness, PingTimer};
use crate::access::ClientConnection;
use crate::access::limits::{BufferCharge, FREE_BUFFER_BYTES};
use crate::metrics;

/// The in-band command that unsubscribes the consumer. The server then closes the connection without a reply.
const UNSUBSCRIBE: &str = "unsubscribe_subscriber";
/// Limit on a message from a client. An acknowledgement has only 24 bytes.
const MAX_INCOMING_BYTES: usize = 64 << 10;
/// Limit on acknowledgements that are read before they are passed to the writer.
const MAX_ACKS_PER_READ: usize = 1024;
/// How long to wait for the peer during the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of a consumer's connection.
#[derive(Clone)]
pub struct WebSocketOptions {
    /// The client's network connection.
    pub peer: ClientConnection,
    /// The size of the largest message, including those already in the backlog.
    pub max_frame_bytes: usize,
    /// The connection is closed after this time without a text message in either direction, a ping or a pong.
    pub idle_timeout: Duration,
    /// How long a client may be silent while it keeps another client from connecting, or from getting its messages.
    pub dead_timeout: Duration,
    /// Cancelled when the gateway stops.
    pub stopping: CancellationToken,
    /// Cancelled when the user of the client's token is removed.
    pub revoked: CancellationToken,
}

fn config(frame_bytes: usize) -> WebSocketConfig {
    WebSocketConfig::default()
        .max_message_size(Some(MAX_INCOMING_BYTES))
        .max_frame_size(Some(MAX_INCOMING_BYTES))
        .read_buffer_size(8 << 10)
        .write_buffer_size(64 << 10)
        // Space for one message, plus the pongs for a client that does not read. A client that exceeds it is
        // disconnected.
        .max_write_buffer_size(frame_bytes + (1 << 20))
}

/// Rate limit for log lines about connections, so that a client in a reconnect loop cannot flood the log.
const MAX_LOG_LINES_PER_SECOND: u32 = 20;

static CONNECTION_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(MAX_LOG_LINES_PER_SECOND));
/// A separate limit, so that frequent reconnects cannot hide the warning about oversized messages.
static OVERSIZED_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(MAX_LOG_LINES_PER_SECOND));

/// Why the loop ended.
enum WebSocketCloseReason {
    /// The peer sent a close frame, possibly with a code, or ended the stream.
    ClosedByPeer(Option<CloseCode>),
    /// The connection broke, or the peer violated the protocol.
    ConnectionLost(Error),
    /// The server closes the connection with this code and reason.
    CloseWith(CloseCode, &'static str),
    /// The consumer asked to be unsubscribed.
    Unsubscribe,
}

/// For the log. Contains no text from the peer.
impl fmt::Display for WebSocketCloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClosedByPeer(None | Some(CloseCode::Normal | CloseCode::Away | CloseCode::Status)) => {
                f.write_str("closed by the client")
            }
            Self::ClosedByPeer(Some(CloseCode::Size)) => {
                f.write_str("closed by the client (1009): a message exceeds the client's size limit")
            }
            Self::ClosedByPeer(Some(code)) => write!(f, "closed by the client ({code})"),
            Self::ConnectionLost(error) => error.fmt(f),
            Self::CloseWith(_, reason) => f.write_str(reason),
            Self::Unsubscribe => f.write_str("unsubscribed by the client"),
        }
    }
}

/// The sending half, with the rendered frames that the socket has not accepted yet.
struct SocketWriter<S> {
    sink: SplitSink<WebSocketStream<S>, Message>,
    outbox: VecDeque<Message>,
    flushed: bool,
    /// When a text frame was last passed to the socket.
    last_sent: Instant,
    /// Size of the largest frame passed to the socket.
    max_sent_bytes: usize,
    /// Covers the frames until they are flushed.
    charge: BufferCharge,
}

/// The receiving half.
struct SocketReader<S> {
    stream: SplitStream<WebSocketStream<S>>,
    unparsed: UnparsedBytes,
    /// Whether the last message was a ping.
    follows_ping: bool,
    /// Present if the client has chosen the JSON protocol.
    json: Option<JsonConsumer>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> SocketReader<S> {
    /// Cancel safe.
    async fn next(&mut self) -> Option<Result<Message, Error>> {
        // Reading has priority over writing, so a series of pings would otherwise hold back the messages.
        if std::mem::take(&mut self.follows_ping) {
            tokio::task::yield_now().await;
        }
        let next = self.stream.next().await;
        if let Some(Ok(message)) = &next {
            self.unparsed.record_message(message.len());
            self.follows_ping = message.is_ping();
        }
        next
    }

    /// Parses a text message. Returns `None` for one that Cumulocity's protocol ignores. The error is the reason for
    /// closing the connection.
    fn read_reply(&mut self, text: &str, delivery: &Delivery) -> Result<Option<Reply>, &'static str> {
        if let Some(json) = &mut self.json {
            return json.read_reply(text).map(Some);
        }
        match delivery.parse_ack(text) {
            ParsedAck::ThisConnection(id) => return Ok(Some(Reply::Ack(id))),
            ParsedAck::OtherConnection => metrics::ACKS_IGNORED.of("unknown").increment(1),
            ParsedAck::Malformed => metrics::ACKS_IGNORED.of("garbage").increment(1),
        }
        Ok(None)
    }
}

/// Delivers messages over an upgraded connection until either side closes it. Detaches from the consumer on return.
pub async fn serve<S>(
    socket: S,
    mut delivery: Delivery,
    json: Option<JsonOptions>,
    writer: Writer,
    options: WebSocketOptions,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let unparsed = UnparsedBytes::default();
    let socket = MeteredSocket::new(socket, unparsed.clone(), options.peer.empty_buffer_charge());
    let socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config(options.max_frame_bytes))).await;
    let (sink, stream) = socket.split();
    let json = json.map(|options| JsonConsumer::new(options, &mut delivery));
    let mut incoming = SocketReader { stream, unparsed, follows_ping: false, json };
    let mut outgoing = SocketWriter {
        sink,
        outbox: VecDeque::new(),
        flushed: true,
        last_sent: Instant::now(),
        max_sent_bytes: 0,
        charge: options.peer.empty_buffer_charge(),
    };
    let started = Instant::now();
    let TopicKey { tenant, name: topic, non_persistent } = TopicKey::clone(delivery.connection.topic().key());
    let consumer = delivery.connection.consumer_name().to_owned();
    // The span has the highest level, so that it is enabled whenever one of its log lines is.
    let span = tracing::error_span!("websocket", %tenant, topic, consumer);
    if let Some(suppressed) = CONNECTION_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
        tracing::info!(%tenant, topic, non_persistent, consumer, suppressed, "consumer connected");
    }
    let close_reason =
        run_connection(&mut outgoing, &mut incoming, &mut delivery, &writer, &options).instrument(span.clone()).await;
    if let Some(suppressed) = CONNECTION_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
        let seconds = started.elapsed().as_secs();
        tracing::info!(
            %tenant, topic, non_persistent, consumer, reason = %close_reason, seconds, suppressed,
            "consumer disconnected"
        );
    }
    let (code, reason) = match close_reason {
        WebSocketCloseReason::ClosedByPeer(Some(CloseCode::Size)) => {
            delivery.connection.report_oversized(outgoing.max_sent_bytes as u64);
            if let Some(suppressed) = OVERSIZED_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
                tracing::warn!(
                    %tenant, topic, consumer, bytes = outgoing.max_sent_bytes, suppressed,
                    "a consumer's client rejects a message of this size, and will get it again on every \
                     connection; raise the limit of the client to limits.frame_bytes"
                );
            }
            return;
        }
        WebSocketCloseReason::ClosedByPeer(_) | WebSocketCloseReason::ConnectionLost(_) => return,
        WebSocketCloseReason::CloseWith(code, reason) => (code, reason),
        WebSocketCloseReason::Unsubscribe => {
            let topic = delivery.connection.topic().key().clone();
            if let Err(error) = writer.unsubscribe(topic, delivery.connection.consumer_name()).await {
                tracing::warn!(parent: &span, %error, "in-band unsubscribe failed");
            }
            (CloseCode::Normal, "unsubscribed")
        }
    };
    let acknowledged = close(&mut outgoing, &mut incoming, code, reason, &mut delivery).await;
    acknowledge(&writer, &delivery, acknowledged).await;
}

async fn run_connection<S>(
    outgoing: &mut SocketWriter<S>,
    incoming: &mut SocketReader<S>,
    delivery: &mut Delivery,
    writer: &Writer,
    options: &WebSocketOptions,
) -> WebSocketCloseReason
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // Create these futures once, or each iteration would take locks that all connections share.
    let mut stopping = pin!(options.stopping.child_token().cancelled_owned());
    let mut unsubscribed = pin!(delivery.connection.unsubscribed().clone().cancelled_owned());
    let mut revoked = pin!(options.revoked.cancelled());
    let mut evicted = pin!(options.peer.handle().evicted());
    let mut contested = delivery.connection.contested();
    let dead_timeout = options.dead_timeout;
    let answer_timeout = incoming.json.as_ref().map(|json| json.answer_timeout(dead_timeout));
    let hang_watch = answer_timeout.map(|timeout| delivery.connection.watch_for_hang(timeout));
    // In Cumulocity's protocol, a client keeps its messages for as long as it is connected.
    let mut hung = pin!(async {
        match hang_watch {
            Some(mut watch) => watch.hung().await,
            None => pending().await,
        }
    });
    // Browsers cannot send pings, but they answer ours.
    let mut pings = PingTimer::new(options.idle_timeout);
    let mut liveness_check = pin!(sleep_until(pings.first_check()));
    // Whether the topic may have messages that have not been claimed yet.
    let mut may_have_more = true;
    loop {
        if may_have_more && outgoing.outbox.is_empty() {
            let frames = match &mut incoming.json {
                Some(json) => json.next_frames(delivery).await,
                None => delivery.next_frames().await,
            };
            match frames {
                Ok(frames) => {
                    may_have_more = !frames.is_empty();
                    if may_have_more {
                        let bytes: usize = frames.iter().map(String::len).sum();
                        outgoing.charge.set(bytes.saturating_sub(FREE_BUFFER_BYTES));
                    }
                    outgoing.outbox.extend(frames.into_iter().map(Message::text));
                }
                Err(error) => {
                    tracing::error!(%error, cause = ?error, "cannot read the backlog");
                    return WebSocketCloseReason::CloseWith(CloseCode::Error, "the backlog cannot be read");
                }
            }
        }
        // Yielding to the writer is costly, and pointless if nothing is due.
        if outgoing.outbox.is_empty() {
            incoming.follows_ping = false;
        }
        let json_ping = incoming.json.as_ref().and_then(JsonConsumer::next_ping);
        tokio::select! {
            biased;
            () = &mut stopping => return WebSocketCloseReason::CloseWith(CloseCode::Away, "the gateway is stopping"),
            () = &mut unsubscribed => return WebSocketCloseReason::CloseWith(CloseCode::Normal, "unsubscribed"),
            () = &mut revoked => return WebSocketCloseReason::CloseWith(CloseCode::Policy, "the token was revoked"),
            // There is no closing handshake, because its frame would wait behind the unread ones.
            limit = &mut evicted => {
                return WebSocketCloseReason::ConnectionLost(Error::Io(std::io::Error::other(limit.description())));
            }
            first = incoming.next() => {
                let first = match first {
                    Some(Ok(first)) => first,
                    Some(Err(Error::Capacity(_))) => {
                        return WebSocketCloseReason::CloseWith(CloseCode::Size, "the message is too large")
                    }
                    Some(Err(error)) => return WebSocketCloseReason::ConnectionLost(error),
                    None => return WebSocketCloseReason::ClosedByPeer(None),
                };
                let mut received = read_available(incoming, first, delivery);
                if received.has_activity {
                    pings.record_received(!received.pongs.is_empty());
                }
                may_have_more |= !received.acknowledged.is_empty() || incoming.follows_ping;
                may_have_more |= !received.failures.is_empty() || !received.pongs.is_empty();
                if let Err(reason) = apply_replies(incoming, delivery, writer, &mut received).await {
                    return WebSocketCloseReason::CloseWith(CloseCode::Policy, reason);
                }
                if received.unsubscribe {
                    return WebSocketCloseReason::Unsubscribe;
                }
                if let Some(code) = received.closed {
                    // Complete the closing handshake, but do not wait long for a peer that does not read.
                    let _ = timeout(CLOSE_TIMEOUT, outgoing.sink.close()).await;
                    return WebSocketCloseReason::ClosedByPeer(code);
                }
            }
            sent = outgoing.drain(), if !outgoing.outbox.is_empty() || !outgoing.flushed => {
                if let Err(error) = sent {
                    return read_remaining(incoming, delivery, writer)
                        .await
                        .unwrap_or(WebSocketCloseReason::ConnectionLost(error));
                }
            }
            changed = delivery.connection.changed(), if !may_have_more => may_have_more = changed,
            () = sleep_until_some(json_ping) => {
                may_have_more = true;
                let ping = incoming.json.as_mut().and_then(|json| json.take_ping(delivery));
                outgoing.outbox.extend(ping.map(Message::Ping));
            }
            () = &mut hung => return WebSocketCloseReason::CloseWith(CloseCode::Policy, HUNG),
            Ok(()) = contested.changed() => {
                if pings.contest() {
                    liveness_check.as_mut().reset(Instant::now());
                }
            }
            () = &mut liveness_check => {
                let pong_timeout = || delivery.connection.extended_timeout(answer_timeout.unwrap_or(dead_timeout));
                match pings.check(outgoing.last_sent, pong_timeout) {
                    Liveness::Alive { needs_ping, next_check } => {
                        // Pings must not pile up for a client that does not read.
                        if needs_ping && !outgoing.outbox.back().is_some_and(Message::is_ping) {
                            outgoing.outbox.push_back(Message::Ping(Bytes::new()));
                        }
                        liveness_check.as_mut().reset(next_check);
                    }
                    Liveness::Idle => return WebSocketCloseReason::CloseWith(CloseCode::Away, "idle"),
                    Liveness::Unresponsive => {
                        delivery.connection.record_hang();
                        return WebSocketCloseReason::CloseWith(CloseCode::Away, "unresponsive");
                    }
                }
            }
        }
    }
}

async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// Stores the acknowledgements, and handles the failures. The error is the reason for closing the connection.
async fn apply_replies<S>(
    incoming: &mut SocketReader<S>,
    delivery: &Delivery,
    writer: &Writer,
    received: &mut ReceivedBatch,
) -> Result<(), &'static str> {
    acknowledge(writer, delivery, std::mem::take(&mut received.acknowledged)).await;
    if let Some(json) = &mut incoming.json {
        json.handle_late_ack(delivery).await;
        for failure in received.failures.drain(..) {
            json.handle_failure(delivery, failure).await?;
        }
        for pong in &received.pongs {
            json.handle_pong(delivery, pong).await?;
        }
    }
    received.protocol_error.map_or(Ok(()), Err)
}

/// Reads what the peer sent before a write failed. If a client closes and disconnects at once, the writer sees an error
/// while the close frame is still waiting to be read.
async fn read_remaining<S>(
    incoming: &mut SocketReader<S>,
    delivery: &mut Delivery,
    writer: &Writer,
) -> Option<WebSocketCloseReason>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Ok(Some(Ok(message))) = timeout(CLOSE_TIMEOUT, incoming.next()).await {
        let mut received = read_available(incoming, message, delivery);
        apply_replies(incoming, delivery, writer, &mut received).await.ok()?;
        if received.unsubscribe {
            return Some(WebSocketCloseReason::Unsubscribe);
        }
        if let Some(code) = received.closed {
            return Some(WebSocketCloseReason::ClosedByPeer(code));
        }
    }
    None
}

async fn acknowledge(writer: &Writer, delivery: &Delivery, ids: Vec<u64>) {
    if !ids.is_empty() {
        let connection = &delivery.connection;
        writer.acknowledge(connection.topic().clone(), connection.consumer_name().into(), ids).await;
    }
}

/// A summary of the messages that were read together.
#[derive(Default)]
struct ReceivedBatch {
    acknowledged: Vec<u64>,
    pongs: Vec<Bytes>,
    /// These two fields are only for the JSON protocol.
    failures: Vec<Failure>,
    protocol_error: Option<&'static str>,
    has_activity: bool,
    unsubscribe: bool,
    /// Set if the peer sent a close frame, with its code if it had one.
    closed: Option<Option<CloseCode>>,
}

/// Processes `first` and all other messages that have already arrived, up to a ping, so that acknowledgements are
/// batched.
fn read_available<S>(incoming: &mut SocketReader<S>, first: Message, delivery: &mut Delivery) -> ReceivedBatch
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut received = ReceivedBatch::default();
    let mut ack_ids = Vec::new();
    let mut next = Some(first);
    while let Some(message) = next.take() {
        match message {
            Message::Text(text) => {
                received.has_activity = true;
                let text = text.trim_end_matches(['\r', '\n']);
                if text == UNSUBSCRIBE {
                    received.unsubscribe = true;
                    break;
                }
                match incoming.read_reply(text, delivery) {
                    Ok(Some(Reply::Ack(id))) => ack_ids.push(id),
                    Ok(Some(Reply::Failure(failure))) => received.failures.push(failure),
                    Ok(None) => {}
                    Err(reason) => {
                        received.protocol_error = Some(reason);
                        break;
                    }
                }
            }
            Message::Pong(payload) => {
                received.has_activity = true;
                received.pongs.push(payload);
            }
            Message::Binary(_) if incoming.json.is_some() => {
                received.protocol_error = Some("send replies as text messages");
                break;
            }
            // Tungstenite replies to pings by itself, without waiting for the outbox to empty.
            Message::Ping(_) => received.has_activity = true,
            Message::Binary(_) => metrics::ACKS_IGNORED.of("binary").increment(1),
            Message::Frame(_) => {}
            Message::Close(frame) => {
                received.closed = Some(frame.map(|frame| frame.code));
                break;
            }
        }
        let reply_count = ack_ids.len() + received.failures.len() + received.pongs.len();
        if reply_count < MAX_ACKS_PER_READ && !incoming.follows_ping {
            next = match incoming.next().now_or_never() {
                Some(Some(Ok(message))) => Some(message),
                // The next read reports the broken connection again, after these acknowledgements are processed.
                Some(Some(Err(_)) | None) | None => None,
            };
        }
    }
    let ack_count = ack_ids.len();
    received.acknowledged = delivery.acknowledge(ack_ids);
    if received.acknowledged.len() < ack_count {
        metrics::ACKS_IGNORED.of("unknown").increment((ack_count - received.acknowledged.len()) as u64);
    }
    received
}

impl<S: AsyncRead + AsyncWrite + Unpin> SocketWriter<S> {
    /// Writes the outbox and flushes once. Cancel safe.
    async fn drain(&mut self) -> Result<(), Error> {
        self.flushed = false;
        while !self.outbox.is_empty() {
            poll_fn(|context| self.sink.poll_ready_unpin(context)).await?;
            self.charge.record_progress();
            if let Some(message) = self.outbox.pop_front() {
                self.max_sent_bytes = self.max_sent_bytes.max(message.len());
                if message.is_text() {
                    self.last_sent = Instant::now();
                }
                self.sink.start_send_unpin(message)?;
            }
        }
        self.sink.flush().await?;
        self.flushed = true;
        self.charge.set(0);
        Ok(())
    }
}

/// Sends a close frame and waits for the peer's. Returns the messages that the peer acknowledges in the meantime.
async fn close<S: AsyncRead + AsyncWrite + Unpin>(
    outgoing: &mut SocketWriter<S>,
    incoming: &mut SocketReader<S>,
    code: CloseCode,
    reason: &'static str,
    delivery: &mut Delivery,
) -> Vec<u64> {
    let mut ack_ids = Vec::new();
    let frame = CloseFrame { code, reason: reason.into() };
    let handshake = async {
        outgoing.sink.send(Message::Close(Some(frame))).await?;
        while let Some(message) = incoming.next().await {
            if let Message::Text(text) = message?
                && let Ok(Some(Reply::Ack(id))) = incoming.read_reply(text.trim_end_matches(['\r', '\n']), delivery)
            {
                ack_ids.push(id);
            }
        }
        Ok::<_, Error>(())
    };
    // Do not wait long for a peer that does not reply.
    let _ = timeout(CLOSE_TIMEOUT, handshake).await;
    delivery.acknowledge(ack_ids)
}
