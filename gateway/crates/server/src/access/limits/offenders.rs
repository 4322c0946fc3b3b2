//! Records who lost connections at which limit, for the status, the log and the metrics.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use lru::LruCache;
use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::LogThrottle;

use crate::metrics;

/// The least recent offender is forgotten first.
const MAX_OFFENDERS: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");

static OFFENDERS: LazyLock<Mutex<LruCache<(ConnectionOwner, ConnectionLimit), Offender>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(MAX_OFFENDERS)));
static LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(1));

/// The party that a connection counts against.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionOwner {
    /// The clients at this address that have not logged in.
    Address(IpAddr),
    /// The clients that have logged in with this user name.
    User(Tenant, Arc<str>),
    /// The clients with a consumer token for this topic.
    Consumers(Tenant, Arc<str>),
    /// The clients with a token of this API client of the Messaging API.
    ApiClient(Arc<str>),
    /// The link of this site to its central gateway.
    Site(Arc<str>),
}

impl ConnectionOwner {
    /// `None` for addresses, API clients and sites, which concern the whole gateway.
    pub fn tenant(&self) -> Option<&Tenant> {
        match self {
            Self::User(tenant, _) | Self::Consumers(tenant, _) => Some(tenant),
            Self::Address(_) | Self::ApiClient(_) | Self::Site(_) => None,
        }
    }
}

impl fmt::Display for ConnectionOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "address {address} (not logged in)"),
            Self::User(tenant, user) => write!(f, "user {tenant}/{user}"),
            Self::Consumers(tenant, topic) => write!(f, "the consumers of {tenant}/{topic}"),
            Self::ApiClient(id) => write!(f, "API client {id}"),
            Self::Site(name) => write!(f, "site {name}"),
        }
    }
}

/// The limit at which a connection was closed or refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionLimit {
    /// The number of clients on a listener, `limits.connections`.
    Connections,
    /// The share of `mqtt.memory_bytes` for unfinished packets.
    PacketMemory,
    /// `limits.unsent_bytes`, for unread messages and other buffers.
    BufferMemory,
    /// `limits.request_seconds`, for an unfinished packet that makes no progress.
    StalledPacket,
}

impl ConnectionLimit {
    /// The value of the metric's `reason` label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::PacketMemory => "packet_memory",
            Self::BufferMemory => "buffer_memory",
            Self::StalledPacket => "stalled_packet",
        }
    }

    /// A clause that explains the limit to an operator, and names its setting.
    pub fn description(self) -> &'static str {
        match self {
            Self::Connections => "the listener has reached limits.connections",
            Self::PacketMemory => "unfinished packets have used up their share of mqtt.memory_bytes",
            Self::BufferMemory => "unread messages and other connection buffers have used up limits.unsent_bytes",
            Self::StalledPacket => "an unfinished packet made no progress for limits.request_seconds",
        }
    }
}

/// The connections that one owner has lost at one limit.
#[derive(Clone, Debug)]
pub struct Offender {
    /// Whose connections they were.
    pub owner: ConnectionOwner,
    /// Why they were closed or refused.
    pub limit: ConnectionLimit,
    /// The number of lost connections.
    pub count: u64,
    /// When the last one was lost.
    pub latest_at: Instant,
}

/// Counts a connection of `owner` that was closed or refused.
pub(super) fn record_offender(owner: ConnectionOwner, limit: ConnectionLimit) {
    let now = Instant::now();
    metrics::CONNECTIONS_LIMITED.of(limit.as_str()).increment(1);
    if let Some(suppressed) = LOG_THROTTLE.try_pass(now) {
        tracing::warn!(%owner, reason = limit.description(), suppressed, "a connection was closed at a limit");
    }
    let mut offenders = OFFENDERS.lock();
    let key = (owner.clone(), limit);
    let offender = offenders.get_or_insert_mut(key, || Offender { owner, limit, count: 0, latest_at: now });
    offender.count += 1;
    offender.latest_at = now;
}

/// The latest offenders, the most recent first.
pub fn offenders() -> Vec<Offender> {
    OFFENDERS.lock().iter().map(|(_, offender)| offender.clone()).collect()
}
