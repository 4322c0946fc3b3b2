//! The WebSocket of one consumer.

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
use crate::base::telemetry::{Throttle, acknowledgements_ignored};

/// The in-band command that unsubscribes the consumer; the server then closes without another answer.
const UNSUBSCRIBE: &str = "unsubscribe_subscriber";
/// Largest message that a client may send. An acknowledgement has 24 bytes; what is longer is garbage.
const INCOMING_BYTES: usize = 64 << 10;
/// Texts that are read before what they settle is handed on.
const INCOMING_BURST: usize = 1024;
/// How long a closing peer may take to answer.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// What a connection is told and what it may do.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// Without a text in either direction or a ping for this long, the connection is closed.
    pub idle: Duration,
    /// Ends when the gateway stops.
    pub stopping: CancellationToken,
}

/// The settings for server-side sockets that send messages of at most `frame_bytes`, the longest that waits included.
#[must_use]
pub fn config(frame_bytes: usize) -> WebSocketConfig {
    WebSocketConfig::default()
        .max_message_size(Some(INCOMING_BYTES))
        .max_frame_size(Some(INCOMING_BYTES))
        .read_buffer_size(8 << 10)
        .write_buffer_size(64 << 10)
        // Room for a message and for the answers to pings of a client that does not read; one that goes on is closed.
        .max_write_buffer_size(frame_bytes + (1 << 20))
}

/// Lines on consumers that come and go, in a second. A client that reconnects in a loop must not flood the log.
const LINES: u32 = 20;

static COMING_AND_GOING: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(LINES));
/// Who comes and goes much must not hide that somebody gets nothing.
static REFUSING: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(LINES));

/// Why the loop ended.
enum End {
    /// The peer closed, perhaps with a reason.
    Gone(Option<CloseCode>),
    /// The peer vanished, or does not speak the protocol.
    Lost(Error),
    /// We close, with this code and reason.
    Close(CloseCode, &'static str),
    /// The consumer asked to be unsubscribed.
    Unsubscribe,
}

/// For the log. What the peer has sent is not in it.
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

/// The sending half, with what has been rendered and not yet been taken by the socket.
struct Outgoing<S> {
    sink: SplitSink<WebSocketStream<S>, Message>,
    outbox: VecDeque<Message>,
    flushed: bool,
    /// When a text was last handed to the socket.
    active: Instant,
    /// Bytes of the longest message that was handed to it.
    longest: usize,
}

type Incoming<S> = SplitStream<WebSocketStream<S>>;

/// Delivers until one side ends it. The hold on the consumer is given up at the return.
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
                    "the client of a consumer takes no message as long as this, and will get it again at each connection; raise \
                     the limit of the client to limits.frame_bytes"
                );
            });
            return;
        }
        End::Gone(_) | End::Lost(_) => return,
        End::Close(code, reason) => (code, reason),
        End::Unsubscribe => {
            let topic = delivery.attached.topic().key().clone();
            if let Err(error) = writer.unsubscribe(topic, delivery.attached.consumer()).await {
                tracing::warn!(%error, "unsubscribing in band failed");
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
    // Made once, or each turn would take locks that all connections share.
    let mut stopping = pin!(conditions.stopping.child_token().cancelled_owned());
    let mut kicked = pin!(delivery.attached.kicked().clone().cancelled_owned());
    let mut idle = pin!(sleep(conditions.idle));
    let mut heard_at = Instant::now();
    // Whether the topic may hold something that was not looked at yet.
    let mut more = true;
    loop {
        if more && outgoing.outbox.is_empty() {
            match delivery.next().await {
                Ok(frames) => {
                    more = !frames.is_empty();
                    outgoing.outbox.extend(frames.into_iter().map(Message::text));
                }
                Err(error) => {
                    tracing::error!(%error, cause = ?error, "reading the backlog failed");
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
                    // The answer to a close is the last that is owed; a peer that does not read it is left behind.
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

/// What a peer has said before it went: a client that closes and goes at once leaves an error to whoever writes, and its reason to
/// whoever reads.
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

/// Hands the topic and the consumer to `line`, with the number of lines left out before, if there is room in the log.
fn tell(throttle: &Throttle, delivery: &Delivery, line: impl FnOnce(&TopicKey, &str, u64)) {
    if let Some(suppressed) = throttle.pass(std::time::Instant::now()) {
        line(delivery.attached.topic().key(), delivery.attached.consumer(), suppressed);
    }
}

async fn acknowledge(writer: &Writer, delivery: &Delivery, ids: Vec<u64>) {
    if !ids.is_empty() {
        let attached = &delivery.attached;
        writer.acknowledge(attached.topic().clone(), attached.consumer().into(), ids).await;
    }
}

/// What a burst of incoming messages meant.
#[derive(Default)]
struct Heard {
    settled: Vec<u64>,
    active: bool,
    unsubscribe: bool,
    /// The peer has closed, perhaps with a reason.
    closed: Option<Option<CloseCode>>,
}

/// Takes `first` and whatever else has arrived, so that acknowledgements travel in company.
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
            // Tungstenite answers pings by itself, ahead of what is queued here.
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
                // A broken connection shows again at the next read, after what was heard is settled.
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
    /// Writes the outbox and flushes once. May be dropped and called again at any point.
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

/// Closes and waits for the peer's answer, still taking acknowledgements; returns what they settle.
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
    // A peer that does not answer is left behind.
    let _ = timeout(CLOSE_WAIT, goodbye).await;
    delivery.acknowledge(own)
}
