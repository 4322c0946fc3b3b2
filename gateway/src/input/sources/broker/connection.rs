//! An input's connection to another broker: the socket, the login, keep-alive and outgoing commands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep_until, timeout};

use super::RemoteBrokerSpec;
use super::packets::{self, DISCONNECT, PINGREQ, RemotePacket, RemotePacketDecoder};
use super::session::RemoteSession;
use crate::base::outgoing_connections::OutgoingStream;
use crate::http::shared_state::SharedState;
use crate::input::remote_outbox::RemoteOutbox;
use crate::output::connector::PushConnector;
use crate::output::endpoint::PushEndpoint;
use crate::output::mqtt::broker_connection::{KEEP_ALIVE_SECONDS, connection_failure};
use crate::output::mqtt::broker_uri::BrokerProtocolVersion;
use crate::output::transport::{PushFailure, PushFailureKind};

const READ_BYTES: usize = 8 << 10;
/// Reading stops at about this size, which bounds a commit.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// A resumed session that delivers nothing for this long gets a SUBSCRIBE after all, in case the broker has dropped the
/// subscription.
const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct RemoteConnection {
    pub(super) decoder: RemotePacketDecoder,
    socket: Box<dyn OutgoingStream>,
    /// Packets that are not completely written. It makes the methods safe to cancel.
    outgoing: BytesMut,
    outbox: Arc<RemoteOutbox>,
    ping_interval: Duration,
    next_ping: Instant,
    /// Later than the limit on opening the connection, which has its own error.
    suback_due: Instant,
    /// The SUBSCRIBE that a resumed session has not needed so far, and when to send it.
    deferred_subscribe: Option<(BytesMut, Instant)>,
    timeout: Duration,
    connector: PushConnector,
    endpoint: PushEndpoint,
}

impl RemoteConnection {
    /// Connects, logs in and subscribes if necessary. The SUBACK arrives among the session's messages.
    pub(super) async fn open(
        app: &SharedState,
        spec: &RemoteBrokerSpec,
        filter: &str,
        outbox: &Arc<RemoteOutbox>,
        session: &mut RemoteSession<'_>,
    ) -> Result<Self, PushFailure> {
        let limit = Duration::from_secs(app.config.push.timeout_seconds);
        let opened = async {
            let endpoint =
                spec.endpoint().map_err(|error| PushFailure::new(PushFailureKind::Refused, error.to_string()))?;
            let connector = app.push_manager.connector().clone();
            let socket = connector.connect(&endpoint).await;
            let ping_interval = Duration::from_secs(KEEP_ALIVE_SECONDS.into()) / 2;
            let mut connection = Self {
                decoder: RemotePacketDecoder::new(spec.version, app.config.mqtt.payload_bytes),
                socket: socket.map_err(|error| connection_failure(&connector, &error, &endpoint))?,
                outgoing: BytesMut::new(),
                outbox: outbox.clone(),
                ping_interval,
                next_ping: Instant::now() + ping_interval,
                suback_due: Instant::now() + 2 * limit,
                deferred_subscribe: None,
                timeout: limit,
                connector,
                endpoint,
            };
            let has_subscription = session.begin_login().await;
            let has_session = connection.log_in(spec).await.map_err(|failure| with_advice(failure, spec))?;
            if !has_session {
                session.record_new_session();
            }
            let subscribe = packets::encode_subscribe(spec.version, filter)?;
            if has_session && has_subscription {
                connection.deferred_subscribe = Some((subscribe, Instant::now() + RESUBSCRIBE_AFTER));
                session.confirm().await;
            } else {
                connection.enqueue(&subscribe);
            }
            // An earlier filter that overlaps the current one could make the broker send each message twice.
            if has_session && !spec.earlier_filters().is_empty() {
                connection.enqueue(&packets::encode_unsubscribe(spec.version, spec.earlier_filters())?);
            }
            connection.flush().await?;
            Ok(connection)
        };
        timeout(limit, opened).await.unwrap_or_else(|_| Err(PushFailure::timed_out(limit)))
    }

    /// Returns whether the broker has resumed a session.
    async fn log_in(&mut self, spec: &RemoteBrokerSpec) -> Result<bool, PushFailure> {
        self.enqueue(&packets::encode_connect(spec)?);
        loop {
            self.receive().await?;
            match self.decoder.next_packet()? {
                None => {}
                Some(RemotePacket::Connected { has_session, keep_alive }) => {
                    if let Some(seconds @ 1..) = keep_alive {
                        self.ping_interval = self.ping_interval.min(Duration::from_secs(seconds.into()) / 2);
                    }
                    self.next_ping = Instant::now() + self.ping_interval;
                    return Ok(has_session);
                }
                Some(_) => return Err(packets::invalid_packet()),
            }
        }
    }

    /// Queues packets for the next [`RemoteConnection::receive`] or [`RemoteConnection::close`].
    pub(super) fn enqueue(&mut self, packets: &[u8]) {
        self.outgoing.extend_from_slice(packets);
    }

    /// Sends the queued packets, waits for bytes from the broker, and passes all that have arrived to the decoder.
    pub(super) async fn receive(&mut self) -> Result<(), PushFailure> {
        // The answers to pings bring us here regularly.
        if let Some((subscribe, _)) = self.deferred_subscribe.take_if(|(_, due)| *due <= Instant::now())
            && !self.decoder.is_subscribed
        {
            self.suback_due = Instant::now() + 2 * self.timeout;
            self.enqueue(&subscribe);
        }
        self.flush().await?;
        if self.decoder.buffer.is_empty() {
            // Frees the memory of a large message.
            self.decoder.buffer = BytesMut::new();
        }
        let silence = self.ping_interval + self.timeout;
        let deadline = Instant::now() + silence;
        let awaits_suback = !self.decoder.is_subscribed && self.deferred_subscribe.is_none();
        loop {
            self.decoder.buffer.reserve(READ_BYTES);
            tokio::select! {
                biased;
                () = sleep_until(self.next_ping) => self.ping().await?,
                () = self.outbox.wakeup.notified() => self.send_command().await?,
                read = self.socket.read_buf(&mut self.decoder.buffer) => match read {
                    Ok(0) => return Err(closed()),
                    Ok(_) => break,
                    Err(error) => return Err(self.to_failure(&error)),
                },
                () = sleep_until(self.suback_due), if awaits_suback => {
                    let mut failure = PushFailure::timed_out(2 * self.timeout);
                    failure.reason.push_str("; the broker has not confirmed the subscription");
                    return Err(failure);
                }
                () = sleep_until(deadline) => return Err(PushFailure::timed_out(silence)),
            }
        }
        // If a read fails here, the next call finds the connection closed.
        while self.decoder.buffer.len() < MAX_BATCH_BYTES {
            self.decoder.buffer.reserve(READ_BYTES);
            let Some(Ok(1..)) = self.socket.read_buf(&mut self.decoder.buffer).now_or_never() else { break };
        }
        Ok(())
    }

    /// Sends pings and commands without reading from the broker. Resolves when the connection has broken.
    pub(super) async fn keep_alive(&mut self) -> PushFailure {
        loop {
            let sent = tokio::select! {
                () = sleep_until(self.next_ping) => self.ping().await,
                () = self.outbox.wakeup.notified() => self.send_command().await,
            };
            if let Err(failure) = sent {
                return failure;
            }
        }
    }

    /// Sends the queued packets and a DISCONNECT, and waits until the broker closes the connection.
    pub(super) async fn close(mut self) {
        self.enqueue(&DISCONNECT);
        if self.flush().await.is_ok() && self.socket.shutdown().await.is_ok() {
            // Closing a socket with unread bytes resets the connection, and the broker could miss acknowledgements.
            let _ = tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await;
        }
    }

    /// Sends one at a time, so that the others can still expire or be withdrawn if the socket stalls.
    async fn send_command(&mut self) -> Result<(), PushFailure> {
        let Some((message, ticket)) = self.outbox.take() else { return Ok(()) };
        self.enqueue(&packets::encode_publish(self.decoder.version, message, ticket.expiry_seconds())?);
        self.flush().await
    }

    async fn ping(&mut self) -> Result<(), PushFailure> {
        self.next_ping = Instant::now() + self.ping_interval;
        self.enqueue(&PINGREQ);
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), PushFailure> {
        let (socket, outgoing) = (&mut self.socket, &mut self.outgoing);
        let write = async {
            socket.write_all_buf(outgoing).await?;
            socket.flush().await
        };
        let written = timeout(self.timeout, write).await.map_err(|_| PushFailure::timed_out(self.timeout))?;
        written.map_err(|error| self.to_failure(&error))
    }

    fn to_failure(&self, error: &io::Error) -> PushFailure {
        // This is how TLS reports a connection that ends without `close_notify`.
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return closed();
        }
        connection_failure(&self.connector, error, &self.endpoint)
    }
}

fn closed() -> PushFailure {
    PushFailure::new(PushFailureKind::Unreachable, "the broker closed the connection")
}

/// Adds the likely causes to a login that ended without a valid CONNACK.
fn with_advice(mut failure: PushFailure, spec: &RemoteBrokerSpec) -> PushFailure {
    if failure.kind == PushFailureKind::Unreachable {
        failure.reason.push_str("; check the port, and whether it needs mqtts://");
        if spec.version == BrokerProtocolVersion::V5 {
            failure.reason.push_str(" or the version mqtt3.1.1");
        }
    }
    failure
}
