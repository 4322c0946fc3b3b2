//! What a protocol family does for an MQTT client.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::client_ids::{ClientIds, Place};
use super::refusal::Refusal;
use crate::access::ClientConnection;

/// What a client says of itself.
pub struct Login {
    /// Its connection.
    pub peer: ClientConnection,
    /// Its id; made up by the server if the client has none.
    pub client_id: String,
    /// Whether the client has named itself.
    pub is_named: bool,
    /// The clean-session flag.
    pub clean_session: bool,
    /// The user name, unless it is missing or empty.
    pub user: Option<String>,
    /// The password, unless it is missing or empty.
    pub password: Option<Vec<u8>>,
    /// The common name in the certificate that the client has shown; empty if that has none.
    pub certificate: Option<String>,
}

impl Login {
    /// The password as a token: without the line break of a file that it was read from, or the NUL that ends a C string.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        let password = str::from_utf8(self.password.as_deref()?).ok()?;
        Some(password.trim_matches(|char: char| char.is_ascii_whitespace() || char == '\0'))
    }
}

/// The session of a client, and its hold on the client id.
pub type Opened = (Box<dyn Session>, Place);

/// Lets in the clients of a protocol family.
pub trait Door: Send + Sync {
    /// The session of a client; `None` if the client is not one of this family.
    fn open<'a>(&'a self, login: &'a Login, clients: &'a ClientIds) -> BoxFuture<'a, Result<Option<Opened>, Refusal>>;
}

/// What a client has published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The topic.
    pub topic: String,
    /// The payload; `None` if it was longer than [`Session::payload_bytes`].
    pub payload: Option<Vec<u8>>,
    /// The packet id, unless the quality of service is 0.
    pub packet_id: Option<u16>,
    /// The quality of service.
    pub qos: u8,
    /// Whether it is to be kept for clients that subscribe later.
    pub retained: bool,
}

/// A message for the client.
pub struct Delivered {
    /// The topic.
    pub topic: Arc<str>,
    /// The payload.
    pub payload: Vec<u8>,
    /// Tells the session later that the client has it. With quality of service 0 that is so once it is sent.
    pub receipt: Receipt,
    /// Whether the client has to acknowledge it: quality of service 1, else 0.
    pub acknowledged: bool,
}

/// Names a message to the session that has sent it.
pub type Receipt = (u32, u64);

/// Why a client does not get a topic.
#[derive(Debug, PartialEq, Eq)]
pub enum Denied {
    /// It is told so, and stays connected.
    Topic(Cow<'static, str>),
    /// It is disconnected for having asked.
    Connection(Cow<'static, str>),
}

impl<T: Into<Cow<'static, str>>> From<T> for Denied {
    fn from(reason: T) -> Self {
        Self::Topic(reason.into())
    }
}

/// What has happened in a session.
pub enum Event {
    /// There is a message for the client.
    Message(Delivered),
    /// There are packets for the client as they are sent, which other clients may get, too. No receipt comes of them.
    Packets(Bytes),
    /// The oldest publication that was not done yet is: what it asked for is on the disk, or was refused.
    Published,
    /// The connection has to end.
    End(Cow<'static, str>),
}

/// What a session needs to finish its publications after its connection has ended.
pub struct Drain {
    /// The next connection with this client id waits until this is dropped.
    pub place: Place,
    /// Cancelled when the gateway stops.
    pub stopping: CancellationToken,
    /// Whether a newer connection took over before everything that the client had sent was read.
    pub has_unread: bool,
}

/// One client of a protocol family.
pub trait Session: Send {
    /// What the log calls the client, where the id in its CONNECT does not count.
    fn client_id(&self) -> Option<&str> {
        None
    }

    /// The longest payload that the client may publish.
    fn payload_bytes(&self) -> usize;

    /// Takes a publication. Publications are carried out in this order, while [`Session::ready`] is waited for.
    ///
    /// # Errors
    /// When the client may not publish it, and is to be disconnected for that.
    fn publish(&mut self, publication: Publication) -> Result<(), Cow<'static, str>>;

    /// Whether the client is not to be heard until a publication is done.
    fn is_busy(&self) -> bool {
        false
    }

    /// Whether publications wait for a rate limit. If the connection ends then, [`Session::drain`] finishes them.
    fn is_throttled(&self) -> bool {
        false
    }

    /// Carries out the QoS 0 publications that wait for a rate limit, however long that takes. The others can no longer be
    /// acknowledged, so the client sends them again.
    fn drain(&mut self, _drain: Drain) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Whether the client's will is carried out.
    fn keeps_will(&self) -> bool {
        true
    }

    /// How long the client may take no byte of what it is sent; for ever, unless the session says so.
    fn patience(&self) -> Option<Duration> {
        None
    }

    /// The client has taken no byte for that long, and is disconnected.
    fn stalled(&mut self) {}

    /// The client wants the messages of a topic. Returns whether it has to acknowledge them, or why it gets none.
    fn subscribe<'a>(&'a mut self, filter: &'a str, acknowledged: bool) -> BoxFuture<'a, Result<bool, Denied>>;

    /// The client wants them no more.
    fn unsubscribe(&mut self, filter: &str);

    /// The client has these messages.
    fn acknowledge(&mut self, receipts: Vec<Receipt>) -> BoxFuture<'_, ()>;

    /// Waits until [`Session::take`] may have something. Can be dropped and called again at any point.
    fn ready(&mut self) -> BoxFuture<'_, ()>;

    /// What has happened since. Runs to its end.
    fn take(&mut self) -> BoxFuture<'_, Vec<Event>>;
}
