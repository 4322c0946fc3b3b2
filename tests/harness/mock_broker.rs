//! A mock MQTT broker (3.1.1 and 5) for push tests. It replies as scripted and records the messages it receives.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::server::Server;
use super::{AsyncStream, length_prefixed, with_timeout};

/// How the broker responds to a PUBLISH.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BrokerAction {
    /// Acknowledge it.
    Ack,
    /// Refuse it with this reason code (MQTT 5 only).
    Refuse(u8),
    /// Close the connection.
    Close,
    /// Send DISCONNECT with this reason code (MQTT 5 only).
    Disconnect(u8),
    /// Do not reply.
    NoReply,
}

/// The fields of a client's CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    /// The protocol level: 4 for MQTT 3.1.1, 5 for MQTT 5.
    pub(crate) level: u8,
    pub(crate) client_id: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

/// A PUBLISH that the broker received.
#[derive(Debug)]
pub(crate) struct ReceivedPublish {
    pub(crate) login: Arc<Login>,
    pub(crate) topic: String,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) message: Value,
}

/// Dropping the broker closes its listeners and connections.
pub(crate) struct MockBroker {
    pub(crate) addr: SocketAddr,
    servers: Vec<Server>,
    shared: Arc<BrokerState>,
    published: mpsc::UnboundedReceiver<ReceivedPublish>,
}

type Responder = Box<dyn Fn(&Value) -> BrokerAction + Send>;

struct BrokerState {
    script: Mutex<VecDeque<BrokerAction>>,
    /// Used when the script is empty.
    responder: Mutex<Responder>,
    /// Overrides the script and the default for topics under `forbidden/`.
    forbidden: Mutex<Option<BrokerAction>>,
    /// Refuse MQTT 5, like a broker that only supports 3.1.1.
    lacks_version_5: AtomicBool,
    /// The CONNACK reason code. 0 accepts the login.
    connack_code: Mutex<u8>,
    /// The encoded properties of an MQTT 5 CONNACK.
    connack_properties: Vec<u8>,
    published: mpsc::UnboundedSender<ReceivedPublish>,
    disconnects: AtomicUsize,
    /// The addresses of a real broker for MQTT 3.1.1 and 5, in relay mode.
    upstream: OnceLock<[SocketAddr; 2]>,
}

impl MockBroker {
    /// Listens on a free port of 127.0.0.1 and acknowledges every message.
    pub(crate) async fn start() -> Self {
        Self::bind(([127, 0, 0, 1], 0).into(), None, Vec::new()).await
    }

    /// `connack_properties` are the encoded properties to send in an MQTT 5 CONNACK.
    pub(crate) async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>, connack_properties: Vec<u8>) -> Self {
        let (sender, published) = mpsc::unbounded_channel();
        let shared = Arc::new(BrokerState {
            script: Mutex::default(),
            responder: Mutex::new(Box::new(|_| BrokerAction::Ack)),
            forbidden: Mutex::default(),
            lacks_version_5: AtomicBool::new(false),
            connack_code: Mutex::new(0),
            connack_properties,
            published: sender,
            disconnects: AtomicUsize::new(0),
            upstream: OnceLock::new(),
        });
        let mut broker = Self { addr, servers: Vec::new(), shared, published };
        broker.addr = broker.add_listener(addr, tls).await;
        broker
    }

    /// Listens on an additional address, and returns the bound address.
    pub(crate) async fn add_listener(&mut self, addr: SocketAddr, tls: Option<TlsAcceptor>) -> SocketAddr {
        let state = self.shared.clone();
        let serve = move |stream| {
            let state = state.clone();
            async move { drop(serve(stream, &state).await) }
        };
        let server = Server::bind(addr, tls, serve).await;
        let addr = server.addr;
        self.servers.push(server);
        addr
    }

    /// Relays all traffic to a real broker (one address for MQTT 3.1.1, one for 5) and only records the messages.
    pub(crate) fn relay_to(&self, upstream: [SocketAddr; 2]) {
        self.shared.upstream.set(upstream).unwrap();
    }

    /// Queues the actions for the next messages.
    pub(crate) fn script(&self, actions: impl IntoIterator<Item = BrokerAction>) {
        self.shared.script.lock().unwrap().extend(actions);
    }

    /// Sets the action to use when the script is empty.
    pub(crate) fn set_default(&self, action: BrokerAction) {
        self.respond_with(move |_| action);
    }

    /// Like [`Self::set_default`], for an action that depends on the payload.
    pub(crate) fn respond_with(&self, responder: impl Fn(&Value) -> BrokerAction + Send + 'static) {
        *self.shared.responder.lock().unwrap() = Box::new(responder);
    }

    /// Sets the action for messages whose topic starts with `forbidden/`.
    pub(crate) fn set_forbidden_action(&self, action: BrokerAction) {
        *self.shared.forbidden.lock().unwrap() = Some(action);
    }

    /// From now on, replies to an MQTT 5 CONNECT with the MQTT 3.1.1 return code 1.
    pub(crate) fn refuse_version_5(&self) {
        self.shared.lacks_version_5.store(true, Ordering::SeqCst);
    }

    /// From now on, refuses logins with this reason code. 0 accepts them again.
    pub(crate) fn refuse_logins(&self, reason: u8) {
        *self.shared.connack_code.lock().unwrap() = reason;
    }

    /// Waits for the next message.
    pub(crate) async fn next(&mut self) -> ReceivedPublish {
        with_timeout("the next publication", self.published.recv()).await.unwrap()
    }

    /// Waits for the next `count` messages.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<ReceivedPublish> {
        let mut published = Vec::with_capacity(count);
        for _ in 0..count {
            published.push(self.next().await);
        }
        published
    }

    /// Returns the received messages that have not been read yet.
    pub(crate) fn drain(&mut self) -> Vec<ReceivedPublish> {
        std::iter::from_fn(|| self.published.try_recv().ok()).collect()
    }

    /// The total number of connections accepted.
    pub(crate) fn connections(&self) -> usize {
        self.servers.iter().map(Server::connections).sum()
    }

    /// The number of DISCONNECT packets received.
    pub(crate) fn disconnects(&self) -> usize {
        self.shared.disconnects.load(Ordering::SeqCst)
    }
}

/// Reads the fields of a packet in order.
pub(super) struct PacketReader<'a>(pub(super) &'a [u8]);

impl<'a> PacketReader<'a> {
    pub(super) fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(bytes);
        self.0 = rest;
        taken
    }

    pub(super) fn read_u16(&mut self) -> u16 {
        u16::from_be_bytes(self.take(2).try_into().unwrap())
    }

    pub(super) fn read_string(&mut self) -> String {
        let bytes = self.read_u16().into();
        String::from_utf8(self.take(bytes).to_vec()).unwrap()
    }

    /// Skips MQTT 5 properties. Assumes that they are shorter than 128 bytes.
    pub(super) fn skip_properties(&mut self, level: u8) {
        if level == 5 {
            // The length is a variable byte integer.
            let digits = self.take(self.0.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1);
            let bytes = digits.iter().rev().fold(0, |length, digit| length << 7 | usize::from(digit & 0x7f));
            self.take(bytes);
        }
    }
}

pub(super) async fn read_packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let first_byte = stream.read_u8().await?;
    let (mut length, mut shift) = (0, 0);
    loop {
        let byte = stream.read_u8().await?;
        length |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await?;
    Ok((first_byte, content))
}

/// Parses a PUBLISH. Also returns its packet id.
fn parse_publish(login: &Arc<Login>, first_byte: u8, content: &[u8]) -> (ReceivedPublish, [u8; 2]) {
    let mut reader = PacketReader(content);
    let (qos, topic) = (first_byte >> 1 & 3, reader.read_string());
    let id = if qos > 0 { reader.read_u16() } else { 0 }.to_be_bytes();
    reader.skip_properties(login.level);
    let message = serde_json::from_slice(reader.0).unwrap();
    (ReceivedPublish { login: login.clone(), topic, qos, retain: first_byte & 1 == 1, message }, id)
}

/// Forwards packets unchanged, starting with the CONNECT that has already been read.
async fn relay(
    stream: Box<dyn AsyncStream>,
    upstream: SocketAddr,
    connect: (u8, Vec<u8>),
    login: &Arc<Login>,
    shared: &BrokerState,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(stream);
    let (mut from_broker, mut to_broker) = TcpStream::connect(upstream).await?.into_split();
    let forward = async {
        let (mut first_byte, mut content) = connect;
        loop {
            if first_byte >> 4 == 3 {
                let _ = shared.published.send(parse_publish(login, first_byte, &content).0);
            }
            to_broker.write_all(&[&[first_byte][..], &length_prefixed(&content)].concat()).await?;
            (first_byte, content) = read_packet(&mut from_client).await?;
        }
    };
    tokio::select! {
        ended = forward => ended,
        ended = tokio::io::copy(&mut from_broker, &mut to_client) => ended.map(drop),
    }
}

async fn serve(mut stream: Box<dyn AsyncStream>, shared: &BrokerState) -> io::Result<()> {
    let (first_byte, content) = read_packet(&mut stream).await?;
    let mut reader = PacketReader(&content);
    assert_eq!(reader.read_string(), "MQTT");
    let &[level, flags, ..] = reader.take(4) else { unreachable!() };
    reader.skip_properties(level);
    let client_id = reader.read_string();
    let user = (flags & 0x80 != 0).then(|| reader.read_string());
    let password = (flags & 0x40 != 0).then(|| reader.read_string());
    let login = Arc::new(Login { level, client_id, user, password });
    if let Some(upstream) = shared.upstream.get() {
        return relay(stream, upstream[usize::from(level == 5)], (first_byte, content), &login, shared).await;
    }
    if level == 5 && shared.lacks_version_5.load(Ordering::SeqCst) {
        return stream.write_all(&[0x20, 2, 0, 1]).await;
    }
    let connack_code = *shared.connack_code.lock().unwrap();
    let mut reply = vec![0x20, 2, 0, connack_code];
    if level == 5 {
        let bytes = u8::try_from(shared.connack_properties.len()).unwrap();
        reply[1] = 3 + bytes;
        reply.push(bytes);
        reply.extend(&shared.connack_properties);
    }
    stream.write_all(&reply).await?;
    stream.flush().await?;
    if connack_code != 0 {
        return Ok(());
    }
    loop {
        let (first_byte, content) = read_packet(&mut stream).await?;
        let reply = match first_byte >> 4 {
            3 => {
                let (published, id) = parse_publish(&login, first_byte, &content);
                let qos = published.qos;
                let forbidden = shared.forbidden.lock().unwrap().filter(|_| published.topic.starts_with("forbidden/"));
                let scripted = forbidden.or_else(|| shared.script.lock().unwrap().pop_front());
                let action = scripted.unwrap_or_else(|| shared.responder.lock().unwrap()(&published.message));
                let _ = shared.published.send(published);
                let acknowledgement = if qos == 2 { 0x50 } else { 0x40 };
                match action {
                    BrokerAction::Close => return Ok(()),
                    BrokerAction::Disconnect(reason) => return stream.write_all(&[0xe0, 2, reason, 0]).await,
                    _ if qos == 0 => continue,
                    BrokerAction::NoReply => continue,
                    BrokerAction::Refuse(reason) => vec![acknowledgement, 3, id[0], id[1], reason],
                    BrokerAction::Ack => vec![acknowledgement, 2, id[0], id[1]],
                }
            }
            6 => vec![0x70, 2, content[0], content[1]],
            12 => vec![0xd0, 0],
            14 => {
                shared.disconnects.fetch_add(1, Ordering::SeqCst);
                return Ok(());
            }
            kind => panic!("unexpected packet type {kind}"),
        };
        stream.write_all(&reply).await?;
        stream.flush().await?;
    }
}
