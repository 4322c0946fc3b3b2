//! Stand-ins for the MQTT endpoints of AWS IoT Core and Azure IoT Hub. They enforce the rules that those services
//! publish, and record each violation. Their host name is `localhost`.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{SinkExt as _, StreamExt as _, stream};
use hyper::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep_until};
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::accept_hdr_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_util::sync::CancellationToken;

use super::mock_broker::{PacketReader, read_packet};
use super::server::Server;
use super::{AsyncStream, TestCa};

/// The only client id, or device id, that the stand-ins know.
pub(crate) const CLOUD_DEVICE: &str = "box1";
/// The device's key at Azure, in Base64.
pub(crate) const AZURE_DEVICE_KEY: &str = "++++YSBkZXZpY2Uga2V5IGZvciB0ZXN0cw==";

const HOST: &str = "localhost";
const AWS_ALPN: &[u8] = b"x-amzn-mqtt-ca";
const AWS_PUBLICATIONS_PER_SECOND: f64 = 100.0;
const AWS_MAX_UNACKNOWLEDGED: usize = 100;
/// Stands for the network's round trip, so that publications overlap.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(20);

/// The service to imitate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloudService {
    /// As on port 443, which needs ALPN.
    Aws,
    Azure,
    AzureWebSocket,
}

/// An accepted publication.
#[derive(Clone, Debug)]
pub(crate) struct CloudMessage {
    pub(crate) topic: String,
    pub(crate) payload: Value,
    /// The MQTT 5 user properties, and the content type under the name `Content-Type`.
    pub(crate) properties: HashMap<String, String>,
}

/// What a stand-in has seen.
#[derive(Default)]
pub(crate) struct CloudLog {
    pub(crate) messages: Vec<CloudMessage>,
    pub(crate) violations: Vec<&'static str>,
    /// The password of each accepted login.
    pub(crate) logins: Vec<String>,
    /// The number of DISCONNECT packets.
    pub(crate) disconnects: usize,
    /// Cancelled when the device's current connection ends, or to end it.
    connection: Option<CancellationToken>,
}

/// Dropping it closes the listener and its connections.
pub(crate) struct MockCloud {
    server: Server,
    log: Arc<Mutex<CloudLog>>,
}

impl MockCloud {
    /// `ca` must have issued its certificate for `localhost`.
    pub(crate) async fn start(service: CloudService, ca: &TestCa) -> Self {
        let tls = if service == CloudService::Aws { ca.mutual_acceptor(&[AWS_ALPN]) } else { ca.acceptor() };
        let log = Arc::<Mutex<CloudLog>>::default();
        let session = CloudSession { service, tls, log: log.clone() };
        let serve = move |socket| {
            let session = session.clone();
            async move {
                if let Err(SessionEnd::Violation(rule)) = session.serve(socket).await {
                    session.log().violations.push(rule);
                }
            }
        };
        Self { server: Server::bind(([127, 0, 0, 1], 0).into(), None, serve).await, log }
    }

    pub(crate) fn uri(&self, topic: &str) -> String {
        format!("mqtts://{HOST}:{}/{topic}", self.server.addr.port())
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, CloudLog> {
        self.log.lock().unwrap()
    }
}

enum SessionEnd {
    Closed,
    /// The stand-in closes the connection because the client broke this rule.
    Violation(&'static str),
}

impl From<io::Error> for SessionEnd {
    fn from(_: io::Error) -> Self {
        Self::Closed
    }
}

fn require(condition: bool, rule: &'static str) -> Result<(), SessionEnd> {
    if condition { Ok(()) } else { Err(SessionEnd::Violation(rule)) }
}

#[derive(Clone)]
struct CloudSession {
    service: CloudService,
    tls: TlsAcceptor,
    log: Arc<Mutex<CloudLog>>,
}

impl CloudSession {
    fn log(&self) -> MutexGuard<'_, CloudLog> {
        self.log.lock().unwrap()
    }

    async fn serve(&self, socket: Box<dyn AsyncStream>) -> Result<(), SessionEnd> {
        let tls = match self.tls.accept(socket).into_fallible().await {
            Ok(tls) => tls,
            Err((_, mut socket)) => {
                // Closing with unread data would reset the connection, and the client could miss the TLS alert.
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
                return Ok(());
            }
        };
        let handshake = tls.get_ref().1;
        require(handshake.server_name() == Some(HOST), "SNI")?;
        require(self.service != CloudService::Aws || handshake.alpn_protocol() == Some(AWS_ALPN), "ALPN")?;
        let mut stream: Box<dyn AsyncStream> = Box::new(tls);
        if self.service == CloudService::AzureWebSocket {
            stream = accept_websocket(stream).await?;
        }
        let (level, expiry) = self.log_in(&mut stream).await?;
        let connection = CancellationToken::new();
        let _ends_connection = connection.clone().drop_guard();
        let earlier = self.log().connection.replace(connection.clone());
        if let Some(earlier) = earlier.filter(|earlier| !earlier.is_cancelled()) {
            earlier.cancel();
            self.log().violations.push("one connection per client id");
        }
        tokio::select! {
            ended = self.receive_publications(stream, level) => ended,
            () = sleep_until(expiry) => Err(SessionEnd::Violation("token expiry")),
            () = connection.cancelled() => Ok(()),
        }
    }

    /// Answers CONNECT. Returns the protocol level, and when the login expires.
    async fn log_in(&self, stream: &mut Box<dyn AsyncStream>) -> Result<(u8, Instant), SessionEnd> {
        let (_, content) = read_packet(stream).await?;
        let mut reader = PacketReader(&content);
        require(reader.read_string() == "MQTT", "protocol name")?;
        let &[level, flags] = reader.take(2) else { unreachable!() };
        let keep_alive = reader.read_u16();
        reader.skip_properties(level);
        let client_id = reader.read_string();
        if flags & 0x04 != 0 {
            // The will.
            reader.skip_properties(level);
            let _topic_and_payload = (reader.read_string(), reader.read_string());
        }
        let [user, password] =
            [0x80, 0x40].map(|flag| if flags & flag == 0 { String::new() } else { reader.read_string() });
        let lifetime = if self.service == CloudService::Aws {
            require(client_id == CLOUD_DEVICE, "client id")?;
            require((30..=1200).contains(&keep_alive), "keep-alive")?;
            Some(Duration::from_secs(24 * 3600))
        } else {
            require(level == 4, "MQTT 3.1.1")?;
            require(keep_alive <= 1177, "keep-alive")?;
            let is_device =
                client_id == CLOUD_DEVICE && user == format!("{HOST}/{CLOUD_DEVICE}/?api-version=2021-04-12");
            remaining_lifetime(&password).filter(|_| is_device)
        };
        let connack: &[u8] = match (lifetime, level) {
            // "Not authorized".
            (None, _) => &[0x20, 2, 0, 5],
            // With a maximum QoS of 1.
            (Some(_), 5) => &[0x20, 5, 0, 0, 2, 0x24, 1],
            (Some(_), _) => &[0x20, 2, 0, 0],
        };
        stream.write_all(connack).await?;
        stream.flush().await?;
        let lifetime = lifetime.ok_or(SessionEnd::Violation("credentials"))?;
        self.log().logins.push(password);
        Ok((level, Instant::now() + lifetime))
    }

    async fn receive_publications(&self, stream: Box<dyn AsyncStream>, level: u8) -> Result<(), SessionEnd> {
        let (reader, mut writer) = tokio::io::split(stream);
        // A stream keeps a partly read packet when another branch of the `select!` wins.
        let mut packets = Box::pin(stream::unfold(reader, |mut reader| async move {
            read_packet(&mut reader).await.ok().map(|packet| (packet, reader))
        }));
        let mut unacknowledged: VecDeque<(Instant, [u8; 2])> = VecDeque::new();
        let mut rate = TokenBucket { tokens: AWS_PUBLICATIONS_PER_SECOND, refilled: Instant::now() };
        loop {
            let next_due = unacknowledged.front().map(|(due, _)| *due);
            let (first_byte, content) = tokio::select! {
                biased;
                packet = packets.next() => packet.ok_or(SessionEnd::Closed)?,
                () = sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {
                    let (_, id) = unacknowledged.pop_front().unwrap();
                    writer.write_all(&[0x40, 2, id[0], id[1]]).await?;
                    writer.flush().await?;
                    continue;
                }
            };
            match first_byte >> 4 {
                3 => {
                    let (message, id) = self.check_publication(first_byte, &content, level)?;
                    let is_aws = self.service == CloudService::Aws;
                    let mut log = self.log();
                    if is_aws && unacknowledged.len() >= AWS_MAX_UNACKNOWLEDGED {
                        log.violations.push("100 unacknowledged");
                    } else if is_aws && !rate.try_take() {
                        log.violations.push("100 publications per second");
                    } else {
                        log.messages.push(message);
                        unacknowledged.extend(id.map(|id| (Instant::now() + ACKNOWLEDGEMENT_DELAY, id)));
                    }
                }
                12 => {
                    writer.write_all(&[0xd0, 0]).await?;
                    writer.flush().await?;
                }
                14 => {
                    self.log().disconnects += 1;
                    return Ok(());
                }
                _ => return Err(SessionEnd::Violation("packet type")),
            }
        }
    }

    /// Parses a PUBLISH, and checks the rules that close the connection. Also returns the packet id, if there is one.
    fn check_publication(
        &self,
        first_byte: u8,
        content: &[u8],
        level: u8,
    ) -> Result<(CloudMessage, Option<[u8; 2]>), SessionEnd> {
        let mut reader = PacketReader(content);
        let (qos, topic) = (first_byte >> 1 & 3, reader.read_string());
        let id = (qos > 0).then(|| reader.read_u16().to_be_bytes());
        let properties = if level == 5 { read_properties(&mut reader) } else { HashMap::new() };
        require(qos <= 1, "QoS")?;
        if self.service == CloudService::Aws {
            require(reader.0.len() <= 128 << 10, "size")?;
            require(topic.matches('/').count() <= 7, "7 slashes")?;
        } else {
            require(reader.0.len() <= 256 << 10, "size")?;
            let property_bag = topic.strip_prefix(&format!("devices/{CLOUD_DEVICE}/messages/events/"));
            require(property_bag.is_some_and(|bag| !bag.contains('/')), "topic")?;
        }
        Ok((CloudMessage { topic, payload: serde_json::from_slice(reader.0).unwrap(), properties }, id))
    }
}

/// Allows AWS's rate, with a burst of one second's worth.
struct TokenBucket {
    tokens: f64,
    refilled: Instant,
}

impl TokenBucket {
    fn try_take(&mut self) -> bool {
        let added = self.refilled.elapsed().as_secs_f64() * AWS_PUBLICATIONS_PER_SECOND;
        (self.tokens, self.refilled) = ((self.tokens + added).min(AWS_PUBLICATIONS_PER_SECOND), Instant::now());
        let is_available = self.tokens >= 1.0;
        self.tokens -= f64::from(is_available);
        is_available
    }
}

/// Reads the properties of an MQTT 5 PUBLISH, which must be shorter than 16 KiB.
fn read_properties(reader: &mut PacketReader<'_>) -> HashMap<String, String> {
    let mut bytes = usize::from(reader.take(1)[0]);
    if bytes >= 0x80 {
        bytes = bytes - 0x80 + (usize::from(reader.take(1)[0]) << 7);
    }
    let (mut reader, mut properties) = (PacketReader(reader.take(bytes)), HashMap::new());
    while !reader.0.is_empty() {
        let name = match reader.take(1)[0] {
            0x03 => "Content-Type".to_owned(),
            0x26 => reader.read_string(),
            other => panic!("unexpected property {other}"),
        };
        properties.insert(name, reader.read_string());
    }
    properties
}

/// Verifies a SAS token, and returns how long it is still valid.
fn remaining_lifetime(token: &str) -> Option<Duration> {
    let pairs = token.strip_prefix("SharedAccessSignature ")?.split('&');
    let fields: HashMap<_, _> = pairs.filter_map(|pair| pair.split_once('=')).collect();
    let resource = *fields.get("sr")?;
    let signature = *fields.get("sig")?;
    let expiry = *fields.get("se")?;
    if resource != format!("{HOST}%2Fdevices%2F{CLOUD_DEVICE}") || signature.contains(['+', '/', '=']) {
        return None;
    }
    let signature = STANDARD.decode(percent_decode_str(signature).collect::<Vec<_>>()).ok()?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(AZURE_DEVICE_KEY).unwrap());
    hmac::verify(&key, format!("{resource}\n{expiry}").as_bytes(), &signature).ok()?;
    Duration::from_secs(expiry.parse().ok()?).checked_sub(SystemTime::UNIX_EPOCH.elapsed().unwrap())
}

/// Accepts a WebSocket at IoT Hub's path, and returns the bytes of its binary messages as a stream.
async fn accept_websocket(stream: Box<dyn AsyncStream>) -> Result<Box<dyn AsyncStream>, SessionEnd> {
    #[allow(clippy::result_large_err, reason = "tungstenite defines the callback's type")]
    let check = |request: &Request, mut response: Response| {
        let protocol = request.headers().get("sec-websocket-protocol").filter(|protocol| *protocol == "mqtt");
        let Some(protocol) = protocol.filter(|_| request.uri().path() == "/$iothub/websocket") else {
            let mut refusal = ErrorResponse::new(None);
            *refusal.status_mut() = StatusCode::NOT_FOUND;
            return Err(refusal);
        };
        response.headers_mut().insert("sec-websocket-protocol", protocol.clone());
        Ok(response)
    };
    let mut socket = accept_hdr_async(stream, check).await.map_err(|_| SessionEnd::Violation("WebSocket request"))?;
    let (near, mut far) = tokio::io::duplex(1 << 20);
    tokio::spawn(async move {
        let mut buffer = [0; 1024];
        loop {
            let is_open = tokio::select! {
                message = socket.next() => match message {
                    Some(Ok(Message::Binary(bytes))) => far.write_all(&bytes).await.is_ok(),
                    _ => false,
                },
                read = far.read(&mut buffer) => match read {
                    Ok(bytes @ 1..) => socket.send(Message::binary(buffer[..bytes].to_vec())).await.is_ok(),
                    _ => false,
                },
            };
            if !is_open {
                return;
            }
        }
    });
    Ok(Box::new(near))
}
