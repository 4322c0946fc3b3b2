//! Serves a consumer's WebSocket: sends frames, reads acknowledgements, and closes idle connections.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

use super::backlog::TopicKey;
use super::delivery::{Acknowledgement, Delivery};
use super::writer::Writer;
use crate::base::telemetry::{LogThrottle, acknowledgements_ignored};

/// The in-band command that unsubscribes the consumer. The server then closes the connection without a reply.
const UNSUBSCRIBE: &str = "unsubscribe_subscriber";
/// Limit on a message from a client. An acknowledgement has only 24 bytes.
const INCOMING_BYTES: usize = 64 << 10;
/// Limit on acknowledgements that are read before they are passed to the writer.
const INCOMING_BURST: usize = 1024;
/// How long to wait for the peer during the closing handshake.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// The options of a consumer's connection.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The connection is closed after this time without a text message in either direction or a ping.
    pub idle: Duration,
    /// Cancelled when the gateway stops.
    pub stopping: CancellationToken,
}

/// The configuration of a server-side socket. `frame_bytes` must cover the largest message, including those already in
/// the backlog.
#[must_use]
pub fn config(frame_bytes: usize) -> WebSocketConfig {
    WebSocketConfig::default()
        .max_message_size(Some(INCOMING_BYTES))
        .max_frame_size(Some(INCOMING_BYTES))
        .read_buffer_size(8 << 10)
        .write_buffer_size(64 << 10)
        // Space for one message, plus the pongs for a client that does not read. A client that exceeds it is
        // disconnected.
        .max_write_buffer_size(frame_bytes + (1 << 20))
}

/// Rate limit for log lines about connections, so that a client in a reconnect loop cannot flood the log.
const LINES: u32 = 20;

static COMING_AND_GOING: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(LINES));
/// A separate limit, so that frequent reconnects cannot hide the warning about oversized messages.
static REFUSING: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(LINES));

/// Why the loop ended.
enum End {
    /// The peer sent a close frame, possibly with a code, or ended the stream.
    Gone(Option<CloseCode>),
    /// The connection broke, or the peer violated the protocol.
    Lost(Error),
    /// The server closes the connection with this code and reason.
    Close(CloseCode, &'static str),
    /// The consumer asked to be unsubscribed.
    Unsubscribe,
}

/// For the log. Contains no text from the peer.
impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone(None | Some(CloseCode::Normal | CloseCode::Away | CloseCode::Status)) => {
                f.write_str("closed by the client")
            }
            Self::Gone(Some(CloseCode::Size)) => {
                f.write_str("closed by the client (1009): a message is too long for it")
            }
            Self::Gone(Some(code)) => write!(f, "closed by the client ({code})"),
            Self::Lost(error) => error.fmt(f),
            Self::Close(_, reason) => f.write_str(reason),
            Self::Unsubscribe => f.write_str("unsubscribed by the client"),
        }
    }
}

/// The sending half, with the rendered frames that the socket has not accepted yet.
struct Outgoing<S> {
    sink: SplitSink<WebSocketStream<S>, Message>,
    outbox: VecDeque<Message>,
    flushed: bool,
    /// When a frame was last passed to the socket.
    active: Instant,
    /// Size of the largest frame passed to the socket.
    longest: usize,
}

type Incoming<S> = SplitStream<WebSocketStream<S>>;

/// Delivers messages until either side closes the connection. Detaches from the consumer on return.
pub async fn serve<S>(socket: WebSocketStream<S>, mut delivery: Delivery, writer: Writer, conditions: Conditions)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (sink, mut incoming) = socket.split();
    let mut outgoing = Outgoing { sink, outbox: VecDeque::new(), flushed: true, active: Instant::now(), longest: 0 };
    let began = Instant::now();
    tell(&COMING_AND_GOING, &delivery, |TopicKey { tenant, name, non_persistent }, consumer, suppressed| {
        tracing::info!(%tenant, topic = name, non_persistent, consumer, suppressed, "consumer connected");
    });
    let end = exchange(&mut outgoing, &mut incoming, &mut delivery, &writer, &conditions).await;
    tell(&COMING_AND_GOING, &delivery, |TopicKey { tenant, name, non_persistent }, consumer, suppressed| {
        let seconds = began.elapsed().as_secs();
        tracing::info!(%tenant, topic = name, non_persistent, consumer, reason = %end, seconds, suppressed, "consumer disconnected");
    });
    let (code, reason) = match end {
        End::Gone(Some(CloseCode::Size)) => {
            delivery.attached.refused(outgoing.longest as u64);
            tell(&REFUSING, &delivery, |TopicKey { tenant, name, .. }, consumer, suppressed| {
                tracing::warn!(
                    %tenant, topic = name, consumer, bytes = outgoing.longest, suppressed,
                    "a consumer's client rejects a message of this size, and will get it again on every \
                     connection; raise the limit of the client to limits.frame_bytes"
                );
            });
            return;
        }
        End::Gone(_) | End::Lost(_) => return,
        End::Close(code, reason) => (code, reason),
        End::Unsubscribe => {
            let topic = delivery.attached.topic().key().clone();
            if let Err(error) = writer.unsubscribe(topic, delivery.attached.consumer()).await {
                tracing::warn!(%error, "in-band unsubscribe failed");
            }
            (CloseCode::Normal, "unsubscribed")
        }
    };
    let settled = close(&mut outgoing, &mut incoming, code, reason, &mut delivery).await;
    acknowledge(&writer, &delivery, settled).await;
}

async fn exchange<S>(
    outgoing: &mut Outgoing<S>,
    incoming: &mut Incoming<S>,
    delivery: &mut Delivery,
    writer: &Writer,
    conditions: &Conditions,
) -> End
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // Create these futures once, or each iteration would take locks that all connections share.
    let mut stopping = pin!(conditions.stopping.child_token().cancelled_owned());
    let mut kicked = pin!(delivery.attached.kicked().clone().cancelled_owned());
    let mut idle = pin!(sleep(conditions.idle));
    let mut heard_at = Instant::now();
    // Whether the topic may have messages that have not been claimed yet.
    let mut more = true;
    loop {
        if more && outgoing.outbox.is_empty() {
            match delivery.next().await {
                Ok(frames) => {
                    more = !frames.is_empty();
                    outgoing.outbox.extend(frames.into_iter().map(Message::text));
                }
                Err(error) => {
                    tracing::error!(%error, cause = ?error, "cannot read the backlog");
                    return End::Close(CloseCode::Error, "the backlog cannot be read");
                }
            }
        }
        tokio::select! {
            biased;
            () = &mut stopping => return End::Close(CloseCode::Away, "the gateway is stopping"),
            () = &mut kicked => return End::Close(CloseCode::Normal, "unsubscribed"),
            first = incoming.next() => {
                let first = match first {
                    Some(Ok(first)) => first,
                    Some(Err(Error::Capacity(_))) => return End::Close(CloseCode::Size, "the message is too large"),
                    Some(Err(error)) => return End::Lost(error),
                    None => return End::Gone(None),
                };
                let heard = hear(incoming, first, delivery);
                if heard.active {
                    heard_at = Instant::now();
                }
                more |= !heard.settled.is_empty();
                acknowledge(writer, delivery, heard.settled).await;
                if heard.unsubscribe {
                    return End::Unsubscribe;
                }
                if let Some(code) = heard.closed {
                    // Complete the closing handshake, but do not wait long for a peer that does not read.
                    let _ = timeout(CLOSE_WAIT, outgoing.sink.close()).await;
                    return End::Gone(code);
                }
            }
            sent = outgoing.drain(), if !outgoing.outbox.is_empty() || !outgoing.flushed => {
                if let Err(error) = sent {
                    return last_words(incoming, delivery, writer).await.unwrap_or(End::Lost(error));
                }
            }
            changed = delivery.attached.changed(), if !more => more = changed,
            () = &mut idle => match heard_at.max(outgoing.active) + conditions.idle {
                due if due <= Instant::now() => return End::Close(CloseCode::Away, "idle"),
                due => idle.as_mut().reset(due),
            },
        }
    }
}

/// Reads what the peer sent before a write failed. If a client closes and disconnects at once, the writer sees an error
/// while the close frame is still waiting to be read.
async fn last_words<S>(incoming: &mut Incoming<S>, delivery: &mut Delivery, writer: &Writer) -> Option<End>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Ok(Some(Ok(message))) = timeout(CLOSE_WAIT, incoming.next()).await {
        let heard = hear(incoming, message, delivery);
        acknowledge(writer, delivery, heard.settled).await;
        if heard.unsubscribe {
            return Some(End::Unsubscribe);
        }
        if let Some(code) = heard.closed {
            return Some(End::Gone(code));
        }
    }
    None
}

/// Calls `log` with the topic, consumer and number of suppressed lines, unless the rate limit is reached.
fn tell(throttle: &LogThrottle, delivery: &Delivery, line: impl FnOnce(&TopicKey, &str, u64)) {
    if let Some(suppressed) = throttle.try_pass(std::time::Instant::now()) {
        line(delivery.attached.topic().key(), delivery.attached.consumer(), suppressed);
    }
}

async fn acknowledge(writer: &Writer, delivery: &Delivery, ids: Vec<u64>) {
    if !ids.is_empty() {
        let attached = &delivery.attached;
        writer.acknowledge(attached.topic().clone(), attached.consumer().into(), ids).await;
    }
}

/// A summary of the messages that were read together.
#[derive(Default)]
struct Heard {
    settled: Vec<u64>,
    active: bool,
    unsubscribe: bool,
    /// Set if the peer sent a close frame, with its code if it had one.
    closed: Option<Option<CloseCode>>,
}

/// Processes `first` and all other messages that have already arrived, so that acknowledgements are batched.
fn hear<S>(incoming: &mut Incoming<S>, first: Message, delivery: &mut Delivery) -> Heard
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut heard = Heard::default();
    let mut own = Vec::new();
    let mut next = Some(first);
    while let Some(message) = next.take() {
        match message {
            Message::Text(text) => {
                heard.active = true;
                let text = text.trim_end_matches(['\r', '\n']);
                if text == UNSUBSCRIBE {
                    heard.unsubscribe = true;
                    break;
                }
                match delivery.acknowledgement(text) {
                    Acknowledgement::Own(id) => own.push(id),
                    Acknowledgement::Foreign => acknowledgements_ignored("unknown").increment(1),
                    Acknowledgement::Garbage => acknowledgements_ignored("garbage").increment(1),
                }
            }
            // Tungstenite replies to pings by itself, ahead of the frames that are queued here.
            Message::Ping(_) => heard.active = true,
            Message::Binary(_) => acknowledgements_ignored("binary").increment(1),
            Message::Pong(_) | Message::Frame(_) => {}
            Message::Close(frame) => {
                heard.closed = Some(frame.map(|frame| frame.code));
                break;
            }
        }
        if own.len() < INCOMING_BURST {
            next = match incoming.next().now_or_never() {
                Some(Some(Ok(message))) => Some(message),
                // The next read reports the broken connection again, after these acknowledgements are processed.
                Some(Some(Err(_)) | None) | None => None,
            };
        }
    }
    let said = own.len();
    heard.settled = delivery.acknowledge(own);
    if heard.settled.len() < said {
        acknowledgements_ignored("unknown").increment((said - heard.settled.len()) as u64);
    }
    heard
}

impl<S: AsyncRead + AsyncWrite + Unpin> Outgoing<S> {
    /// Writes the outbox and flushes once. Cancel safe.
    async fn drain(&mut self) -> Result<(), Error> {
        self.flushed = false;
        while !self.outbox.is_empty() {
            poll_fn(|context| self.sink.poll_ready_unpin(context)).await?;
            if let Some(message) = self.outbox.pop_front() {
                self.longest = self.longest.max(message.len());
                self.sink.start_send_unpin(message)?;
                self.active = Instant::now();
            }
        }
        self.sink.flush().await?;
        self.flushed = true;
        Ok(())
    }
}

/// Sends a close frame and waits for the peer's. Returns the messages that the peer acknowledges in the meantime.
async fn close<S: AsyncRead + AsyncWrite + Unpin>(
    outgoing: &mut Outgoing<S>,
    incoming: &mut Incoming<S>,
    code: CloseCode,
    reason: &'static str,
    delivery: &mut Delivery,
) -> Vec<u64> {
    let mut own = Vec::new();
    let frame = CloseFrame { code, reason: reason.into() };
    let goodbye = async {
        outgoing.sink.send(Message::Close(Some(frame))).await?;
        while let Some(message) = incoming.next().await {
            if let Message::Text(text) = message?
                && let Acknowledgement::Own(id) = delivery.acknowledgement(text.trim_end_matches(['\r', '\n']))
            {
                own.push(id);
            }
        }
        Ok::<_, Error>(())
    };
    // Do not wait long for a peer that does not reply.
    let _ = timeout(CLOSE_WAIT, goodbye).await;
    delivery.acknowledge(own)
}
