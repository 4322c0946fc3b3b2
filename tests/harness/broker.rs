//! An MQTT broker for pushes, versions 3.1.1 and 5: it answers as it is told, and shows what it got.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::server::Server;
use super::{Stream, in_time, with_length};

/// How a publication is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verdict {
    /// It is acknowledged.
    Take,
    /// It is refused for this reason, which only MQTT 5 can say.
    Refuse(u8),
    /// The connection is closed.
    Close,
    /// It is closed for this reason, which only MQTT 5 can say.
    Disconnect(u8),
    /// There is no answer.
    Silence,
}

/// Who is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    /// 4 for 3.1.1, or 5.
    pub(crate) level: u8,
    pub(crate) client_id: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

/// A publication that came.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) login: Arc<Login>,
    pub(crate) topic: String,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) message: Value,
}

/// The broker. Dropping it closes its listener and its connections.
pub(crate) struct Broker {
    pub(crate) addr: SocketAddr,
    servers: Vec<Server>,
    shared: Arc<Shared>,
    published: mpsc::UnboundedReceiver<Published>,
}

struct Shared {
    script: Mutex<VecDeque<Verdict>>,
    /// What is answered when the script is at its end.
    otherwise: Mutex<Verdict>,
    /// Overrides both for topics below `forbidden/`.
    forbidden: Mutex<Option<Verdict>>,
    /// Refuses MQTT 5 as a broker that knows only 3.1.1.
    lacks_version_5: AtomicBool,
    /// The reason with which logins are refused, or 0.
    refused: Mutex<u8>,
    /// Properties of the answer to a login over MQTT 5.
    limits: Vec<u8>,
    published: mpsc::UnboundedSender<Published>,
    goodbyes: AtomicUsize,
    /// Where a real broker speaks 3.1.1 and 5.
    real: OnceLock<[SocketAddr; 2]>,
}

impl Broker {
    /// On a free port of 127.0.0.1; takes all.
    pub(crate) async fn start() -> Self {
        Self::bind(([127, 0, 0, 1], 0).into(), None, Vec::new()).await
    }

    /// `limits`: properties of its answer to a login, as they stand in the packet.
    pub(crate) async fn bind(addr: SocketAddr, tls: Option<TlsAcceptor>, limits: Vec<u8>) -> Self {
        let (sender, published) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared {
            script: Mutex::default(),
            otherwise: Mutex::new(Verdict::Take),
            forbidden: Mutex::default(),
            lacks_version_5: AtomicBool::new(false),
            refused: Mutex::new(0),
            limits,
            published: sender,
            goodbyes: AtomicUsize::new(0),
            real: OnceLock::new(),
        });
        let mut broker = Self { addr, servers: Vec::new(), shared, published };
        broker.addr = broker.bind_also(addr, tls).await;
        broker
    }

    /// Listens at one more address, and returns it.
    pub(crate) async fn bind_also(&mut self, addr: SocketAddr, tls: Option<TlsAcceptor>) -> SocketAddr {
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

    /// Leaves all answers to a real broker, which speaks 3.1.1 and 5 at these addresses, and only shows what passes.
    pub(crate) fn relay_to(&self, real: [SocketAddr; 2]) {
        self.shared.real.set(real).unwrap();
    }

    /// How the next publications are answered.
    pub(crate) fn script(&self, verdicts: impl IntoIterator<Item = Verdict>) {
        self.shared.script.lock().unwrap().extend(verdicts);
    }

    /// How all others are answered from now on.
    pub(crate) fn otherwise(&self, verdict: Verdict) {
        *self.shared.otherwise.lock().unwrap() = verdict;
    }

    /// Sets the answer to publications whose topic begins with `forbidden/`.
    pub(crate) fn forbid(&self, verdict: Verdict) {
        *self.shared.forbidden.lock().unwrap() = Some(verdict);
    }

    /// Answers CONNECT of MQTT 5 with return code 1 of MQTT 3.1.1 from now on.
    pub(crate) fn refuse_version_5(&self) {
        self.shared.lacks_version_5.store(true, Ordering::SeqCst);
    }

    /// Refuses logins with this reason from now on; 0: takes them.
    pub(crate) fn refuse_logins(&self, reason: u8) {
        *self.shared.refused.lock().unwrap() = reason;
    }

    /// The next publication.
    pub(crate) async fn next(&mut self) -> Published {
        in_time("the next publication", self.published.recv()).await.unwrap()
    }

    /// The next `count` publications.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<Published> {
        let mut published = Vec::with_capacity(count);
        for _ in 0..count {
            published.push(self.next().await);
        }
        published
    }

    /// The publications that came and were not looked at.
    pub(crate) fn rest(&mut self) -> Vec<Published> {
        std::iter::from_fn(|| self.published.try_recv().ok()).collect()
    }

    /// Whether nothing comes for `pause`.
    pub(crate) async fn is_silent_for(&mut self, pause: Duration) -> bool {
        tokio::time::timeout(pause, self.published.recv()).await.is_err()
    }

    /// Connections that were ever opened.
    pub(crate) fn connections(&self) -> usize {
        self.servers.iter().map(Server::connections).sum()
    }

    /// Clients that said that they go.
    pub(crate) fn goodbyes(&self) -> usize {
        self.shared.goodbyes.load(Ordering::SeqCst)
    }
}

/// The content of a packet, taken from its front.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(bytes);
        self.0 = rest;
        taken
    }

    fn number(&mut self) -> u16 {
        u16::from_be_bytes(self.take(2).try_into().unwrap())
    }

    fn text(&mut self) -> String {
        let bytes = self.number().into();
        String::from_utf8(self.take(bytes).to_vec()).unwrap()
    }

    /// Those of MQTT 5, which are shorter than 128 bytes here.
    fn skip_properties(&mut self, level: u8) {
        if level == 5 {
            let bytes = self.take(1)[0].into();
            self.take(bytes);
        }
    }
}

async fn packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let head = stream.read_u8().await?;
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
    Ok((head, content))
}

/// A PUBLISH, and its id.
fn publication(login: &Arc<Login>, head: u8, content: &[u8]) -> (Published, [u8; 2]) {
    let mut fields = Fields(content);
    let (qos, topic) = (head >> 1 & 3, fields.text());
    let id = if qos > 0 { fields.number() } else { 0 }.to_be_bytes();
    fields.skip_properties(login.level);
    let message = serde_json::from_slice(fields.0).unwrap();
    (Published { login: login.clone(), topic, qos, retain: head & 1 == 1, message }, id)
}

/// Passes packets on as they are, beginning with the CONNECT that was read.
async fn relay(
    stream: Box<dyn Stream>,
    real: SocketAddr,
    connect: (u8, Vec<u8>),
    login: &Arc<Login>,
    shared: &Shared,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(stream);
    let (mut from_broker, mut to_broker) = TcpStream::connect(real).await?.into_split();
    let forward = async {
        let (mut head, mut content) = connect;
        loop {
            if head >> 4 == 3 {
                let _ = shared.published.send(publication(login, head, &content).0);
            }
            to_broker.write_all(&[&[head][..], &with_length(&content)].concat()).await?;
            (head, content) = packet(&mut from_client).await?;
        }
    };
    tokio::select! {
        ended = forward => ended,
        ended = tokio::io::copy(&mut from_broker, &mut to_client) => ended.map(drop),
    }
}

async fn serve(mut stream: Box<dyn Stream>, shared: &Shared) -> io::Result<()> {
    let (head, content) = packet(&mut stream).await?;
    let mut fields = Fields(&content);
    assert_eq!(fields.text(), "MQTT");
    let &[level, flags, ..] = fields.take(4) else { unreachable!() };
    fields.skip_properties(level);
    let client_id = fields.text();
    let user = (flags & 0x80 != 0).then(|| fields.text());
    let password = (flags & 0x40 != 0).then(|| fields.text());
    let login = Arc::new(Login { level, client_id, user, password });
    if let Some(real) = shared.real.get() {
        return relay(stream, real[usize::from(level == 5)], (head, content), &login, shared).await;
    }
    if level == 5 && shared.lacks_version_5.load(Ordering::SeqCst) {
        return stream.write_all(&[0x20, 2, 0, 1]).await;
    }
    let refused = *shared.refused.lock().unwrap();
    let mut answer = vec![0x20, 2, 0, refused];
    if level == 5 {
        let bytes = u8::try_from(shared.limits.len()).unwrap();
        answer[1] = 3 + bytes;
        answer.push(bytes);
        answer.extend(&shared.limits);
    }
    stream.write_all(&answer).await?;
    stream.flush().await?;
    if refused != 0 {
        return Ok(());
    }
    loop {
        let (head, content) = packet(&mut stream).await?;
        let answer = match head >> 4 {
            3 => {
                let (published, id) = publication(&login, head, &content);
                let qos = published.qos;
                let forbidden = shared.forbidden.lock().unwrap().filter(|_| published.topic.starts_with("forbidden/"));
                let scripted = forbidden.or_else(|| shared.script.lock().unwrap().pop_front());
                let verdict = scripted.unwrap_or_else(|| *shared.otherwise.lock().unwrap());
                let _ = shared.published.send(published);
                let acknowledgement = if qos == 2 { 0x50 } else { 0x40 };
                match verdict {
                    Verdict::Close => return Ok(()),
                    Verdict::Disconnect(reason) => return stream.write_all(&[0xe0, 2, reason, 0]).await,
                    _ if qos == 0 => continue,
                    Verdict::Silence => continue,
                    Verdict::Refuse(reason) => vec![acknowledgement, 3, id[0], id[1], reason],
                    Verdict::Take => vec![acknowledgement, 2, id[0], id[1]],
                }
            }
            6 => vec![0x70, 2, content[0], content[1]],
            12 => vec![0xd0, 0],
            14 => {
                shared.goodbyes.fetch_add(1, Ordering::SeqCst);
                return Ok(());
            }
            kind => panic!("a packet of kind {kind}"),
        };
        stream.write_all(&answer).await?;
        stream.flush().await?;
    }
}
