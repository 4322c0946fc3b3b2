//! One connection to a broker: the login, reading and writing, and keep-alive.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use tidegate_base::net::connection_errors::Misconfiguration;
use tidegate_base::net::outgoing_connections::OutgoingStream;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::broker_uri::BrokerLogin;
use super::decoder::RemotePacketDecoder;
use super::encoder::{DISCONNECT, PINGREQ, RemotePacketEncoder};
use super::packets::{BrokerLimits, ClientOptions, RemotePacket};
use super::refusals::{BrokerRefusal, RefusalAdvice, invalid_packet};
use super::socket;
use crate::connector::ClientConnector;
use crate::endpoint::RemoteEndpoint;
use crate::failure::{ClientFailure, ClientFailureKind, transfer_allowance};

const READ_BYTES: usize = 8 << 10;
/// Reading stops at about this size, which bounds a commit.
const MAX_BATCH_BYTES: usize = 64 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Packets are queued in `encoder` and taken from `decoder`. [`MqttClient::exchange`] does the I/O.
pub struct MqttClient {
    /// Buffers packets until [`MqttClient::exchange`] writes them.
    pub encoder: RemotePacketEncoder,
    /// Buffers received bytes until the caller takes them as packets.
    pub decoder: RemotePacketDecoder,
    socket: Box<dyn OutgoingStream>,
    needs_flush: bool,
    /// Reported once the caller has seen the bytes that arrived before it.
    error: Option<io::Error>,
    ping_interval: Duration,
    next_ping: Instant,
    sent_pings: u64,
    /// When the first ping since the broker's last bytes was queued.
    pinged_at: Option<Instant>,
    /// The longest queue since the broker's last bytes. A ping may have to wait behind it.
    max_queued_bytes: usize,
    timeout: Duration,
    connector: ClientConnector,
    endpoint: RemoteEndpoint,
}

impl MqttClient {
    /// Connects and logs in. Also returns whether the broker has resumed a session.
    pub async fn connect(
        connector: &ClientConnector,
        login: &BrokerLogin,
        options: &ClientOptions,
    ) -> Result<(Self, bool), BrokerRefusal> {
        let connect = async {
            let mut client = Self::open(connector, login, options).await?;
            client.log_in().await.map(|has_session| (client, has_session))
        };
        let connected =
            timeout(options.timeout, connect).await.map_err(|_| ClientFailure::timed_out(options.timeout))?;
        connected.map_err(|mut refusal| {
            if refusal.advice == Some(RefusalAdvice::Credentials) && login.has_sas_key() {
                refusal.advice = Some(RefusalAdvice::SasKey);
            }
            refusal
        })
    }

    /// Opens the socket. Nothing is sent before [`MqttClient::log_in`]. The caller limits the time of both.
    pub async fn open(
        connector: &ClientConnector,
        login: &BrokerLogin,
        options: &ClientOptions,
    ) -> Result<Self, BrokerRefusal> {
        let connector = login.connector(connector);
        let socket = socket::open(&connector, login, options.max_payload_bytes).await;
        let socket = socket.map_err(|error| describe(&connector, &error, &login.endpoint))?;
        let token = login.options.sas.as_ref().map(|sas| {
            // The broker compares the expiry with the real time, just as TLS does with certificates.
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            sas.token(&login.endpoint.host, &options.client_id, now)
        });
        let mut encoder = RemotePacketEncoder::new(login.version, options.is_bridge);
        encoder.connect(login, token.or_else(|| login.password.clone()), options)?;
        let ping_interval = Duration::from_secs(login.keep_alive_seconds().into());
        Ok(Self {
            encoder,
            decoder: RemotePacketDecoder::new(login.version, options.max_payload_bytes),
            socket,
            needs_flush: false,
            error: None,
            ping_interval,
            next_ping: Instant::now() + ping_interval,
            sent_pings: 0,
            pinged_at: None,
            max_queued_bytes: 0,
            timeout: options.timeout,
            connector,
            endpoint: login.endpoint.clone(),
        })
    }

    /// Returns whether the broker has resumed a session.
    pub async fn log_in(&mut self) -> Result<bool, BrokerRefusal> {
        loop {
            poll_fn(|context| self.poll_socket(context, true)).await?;
            match self.decoder.next_packet() {
                Ok(None) => {}
                Ok(Some(RemotePacket::Connected { has_session, limits })) => {
                    self.apply_limits(limits);
                    return Ok(has_session);
                }
                Ok(Some(RemotePacket::Closed(refusal))) => return Err(refusal),
                // The CONNACK of an MQTT 3.1.1 broker is not a valid MQTT 5 packet.
                _ => return Err(BrokerRefusal { failure: invalid_packet(), advice: Some(RefusalAdvice::Version) }),
            }
        }
    }

    fn apply_limits(&mut self, limits: BrokerLimits) {
        if let Some(seconds @ 1..) = limits.keep_alive_seconds {
            self.ping_interval = self.ping_interval.min(Duration::from_secs(seconds.into()) / 2);
        }
        self.next_ping = self.next_ping.min(Instant::now() + self.ping_interval);
        self.encoder.limits = limits;
    }

    /// Whether all queued packets have been written to the socket.
    pub fn is_flushed(&self) -> bool {
        self.encoder.buffer.is_empty() && !self.needs_flush
    }

    /// Writes, reads and pings, until bytes have arrived or the queued packets are written. Without `may_read`, further
    /// messages stay at the broker, and the connection stays alive. Cancel safe.
    pub async fn exchange(&mut self, may_read: bool) -> Result<(), ClientFailure> {
        loop {
            self.ping_if_due();
            if !may_read {
                self.pinged_at = None;
            }
            self.max_queued_bytes = self.max_queued_bytes.max(self.encoder.buffer.len());
            let limit = self.timeout.max(self.ping_interval) + transfer_allowance(self.max_queued_bytes);
            let answer_due = self.pinged_at.map(|pinged_at| pinged_at + limit);
            let is_overdue = answer_due.is_some_and(|due| due <= Instant::now());
            let wake_at = answer_due.map_or(self.next_ping, |due| due.min(self.next_ping));
            let polled = timeout_at(wake_at, poll_fn(|context| self.poll_socket(context, may_read))).await;
            // Checked after reading, because the answer may have arrived while the caller was busy.
            if is_overdue && self.pinged_at.is_some() {
                return Err(ClientFailure::timed_out(limit));
            }
            if let Ok(result) = polled {
                return result.map_err(|refusal| refusal.failure);
            }
        }
    }

    fn ping_if_due(&mut self) {
        if self.next_ping <= Instant::now() {
            self.ping();
        }
    }

    /// Queues a PINGREQ, and returns its number. The first is 1.
    pub(super) fn ping(&mut self) -> u64 {
        let now = Instant::now();
        self.next_ping = now + self.ping_interval;
        self.pinged_at.get_or_insert(now);
        self.encoder.buffer.extend_from_slice(&PINGREQ);
        self.sent_pings += 1;
        self.sent_pings
    }

    /// Reads even while a write is blocked. Otherwise two busy brokers would wait for each other.
    fn poll_socket(&mut self, context: &mut Context<'_>, may_read: bool) -> Poll<Result<(), BrokerRefusal>> {
        let mut has_progressed = false;
        if self.error.is_none()
            && !self.is_flushed()
            && let Poll::Ready(written) = self.poll_write(context)
        {
            has_progressed = written.is_ok();
            self.error = written.err();
        }
        if may_read && self.read_available(context) {
            has_progressed = true;
            self.pinged_at = None;
            self.max_queued_bytes = 0;
        }
        match &self.error {
            _ if has_progressed => Poll::Ready(Ok(())),
            Some(error) => Poll::Ready(Err(describe(&self.connector, error, &self.endpoint))),
            None => Poll::Pending,
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.needs_flush = true;
        ready!(pin!(self.socket.write_all_buf(&mut self.encoder.buffer)).poll(context))?;
        // Frees the memory of a large message.
        self.encoder.buffer = BytesMut::new();
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }

    /// Returns whether any bytes have arrived.
    fn read_available(&mut self, context: &mut Context<'_>) -> bool {
        let buffer = &mut self.decoder.buffer;
        let length_before = buffer.len();
        if buffer.is_empty() {
            // Frees the memory of a large message.
            *buffer = BytesMut::new();
        }
        while buffer.len() < length_before + MAX_BATCH_BYTES {
            buffer.reserve(READ_BYTES);
            let Poll::Ready(read) = pin!(self.socket.read_buf(&mut *buffer)).poll(context) else { break };
            match read {
                Ok(1..) => continue,
                // A TLS alert explains more than the failed write before it.
                Err(error) if error.kind() == ErrorKind::InvalidData => self.error = Some(error),
                ended => {
                    self.error.get_or_insert(ended.err().unwrap_or_else(|| ErrorKind::UnexpectedEof.into()));
                }
            }
            break;
        }
        buffer.len() > length_before
    }

    /// Sends the queued packets and a DISCONNECT, which makes the broker discard the will.
    pub async fn close(mut self) {
        self.encoder.buffer.extend_from_slice(&DISCONNECT);
        let closed = async {
            poll_fn(|context| self.poll_write(context)).await?;
            self.socket.shutdown().await?;
            // Closing a socket with unread bytes resets the connection, and the broker could miss acknowledgements.
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await
        };
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
    }
}

/// Describes a connection that broke or could not be opened. The advice applies only during the login.
fn describe(connector: &ClientConnector, error: &io::Error, endpoint: &RemoteEndpoint) -> BrokerRefusal {
    let failure = if Misconfiguration::detect(error) == Some(Misconfiguration::NoTls) {
        ClientFailure::new(ClientFailureKind::Unreachable, "the port does not speak TLS; is it a plain MQTT port?")
    } else if error.kind() == ErrorKind::UnexpectedEof {
        // rustls describes this as a missing close_notify, which says little to an operator.
        ClientFailure::new(ClientFailureKind::Unreachable, "the broker closed the connection")
    } else {
        connector.to_failure(error, endpoint)
    };
    let is_closed =
        matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe);
    BrokerRefusal { failure, advice: is_closed.then_some(RefusalAdvice::UnansweredLogin) }
}
