//! Every setting, with its unit and what happens when a limit is reached.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{KafkaConfig, Profile};

/// The complete configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The HTTP listeners.
    pub http: HttpConfig,
    /// The MQTT listeners.
    pub mqtt: MqttConfig,
    /// Limits on what clients send and create.
    pub limits: LimitsConfig,
    /// Messages that are queued for consumers.
    pub backlog: BacklogConfig,
    /// Consumer connections.
    pub consumer: ConsumerConfig,
    /// Delivery to push endpoints.
    pub push: PushConfig,
    /// The plugin sandbox.
    pub plugins: PluginsConfig,
    /// Streams and the Messaging API.
    pub dsh: DshConfig,
    /// The Kafka cluster that backs the streams.
    pub kafka: KafkaConfig,
    /// NGSI-LD.
    pub ngsi: NgsiConfig,
    /// How long objects are kept.
    pub retention: RetentionConfig,
    /// The database.
    pub store: StoreConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// The `/metrics` endpoint.
    pub metrics: MetricsConfig,
    /// Logging.
    pub log: LogConfig,
}

/// The `http` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// Address of the plain HTTP listener.
    pub addr: ListenAddr,
    /// Address of the HTTPS listener.
    pub https_addr: ListenAddr,
    /// PEM file with the certificate chain of the TLS listeners.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key for `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// Whether to allow plain HTTP on non-loopback addresses, where others can read passwords.
    pub allow_plain: bool,
    /// The URL at which clients reach the gateway, such as `https://gateway.example:8443/edge1`. It is used in `self`
    /// links, which otherwise use the request's `Host` header.
    pub public_url: Option<String>,
    /// Comma-separated origins whose pages may use the API from a browser.
    pub cors_origins: Option<String>,
}

/// The `mqtt` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MqttConfig {
    /// Address of the plain MQTT listener. Defaults to 127.0.0.1:1883, if that port is free.
    pub addr: Option<ListenAddr>,
    /// Address of the listener for MQTT over TLS, which uses the HTTPS certificate.
    pub mqtts_addr: Option<ListenAddr>,
    /// Whether to allow plain MQTT on non-loopback addresses, where others can read passwords.
    pub allow_plain: bool,
    /// PEM file with the CAs whose client certificates authenticate devices over TLS.
    pub client_ca: Option<PathBuf>,
    /// The tenant of devices that log in with a client certificate.
    pub client_tenant: String,
    /// The user, as `USER` or `TENANT/USER`, that clients without credentials are treated as.
    pub anonymous_user: Option<String>,
    /// Maximum size of a payload on an ordinary topic.
    pub payload_bytes: usize,
    /// Memory for the sessions, filters, queues and unfinished packets of all clients together.
    pub memory_bytes: usize,
    /// Memory for the retained messages of a tenant.
    pub retained_bytes: usize,
    /// Maximum persistent sessions per tenant.
    pub sessions_per_tenant: usize,
    /// Maximum subscriptions per client.
    pub subscriptions_per_client: usize,
    /// Maximum size of a session's queue.
    pub queue_bytes: usize,
    /// Maximum time that a message waits in a queue.
    pub queue_seconds: u32,
    /// Maximum time that an offline session is kept.
    pub session_seconds: u32,
    /// Maximum unacknowledged messages to a client.
    pub in_flight: u16,
    /// Maximum keep-alive interval of MQTT 5 clients, or 0 for no limit.
    pub keep_alive_seconds: u16,
}

impl MqttConfig {
    /// The part of `memory_bytes` for packets that have not been received completely. It is separate from the rest, so
    /// that stored sessions cannot keep clients from publishing.
    #[must_use]
    pub fn packet_memory_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    /// The part of `memory_bytes` for sessions, with their filters and queues.
    #[must_use]
    pub fn session_memory_bytes(&self) -> usize {
        self.memory_bytes - self.packet_memory_bytes()
    }
}

/// The address of a listener, written as an IP address and a port, or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ListenAddr {
    /// The listener is disabled.
    Off,
    /// Listen on this address. Port 0 picks a free port.
    At(SocketAddr),
}

impl ListenAddr {
    /// The socket address, or `None` if the listener is disabled.
    #[must_use]
    pub fn socket_addr(self) -> Option<SocketAddr> {
        match self {
            Self::Off => None,
            Self::At(addr) => Some(addr),
        }
    }
}

impl FromStr for ListenAddr {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            _ => text
                .parse()
                .map(Self::At)
                .map_err(|_| "expected an IP address and a port, as in 127.0.0.1:8080, or off"),
        }
    }
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(addr) => addr.fmt(f),
        }
    }
}

impl TryFrom<String> for ListenAddr {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ListenAddr> for String {
    fn from(addr: ListenAddr) -> Self {
        addr.to_string()
    }
}

impl HttpConfig {
    /// Whether pages of this origin may use the API.
    #[must_use]
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.cors_origins.iter().flat_map(|origins| origins.split(',')).any(|allowed| allowed.trim() == origin)
    }
}

/// The `limits` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitsConfig {
    /// Selects the defaults of all other keys, in every section.
    pub profile: Profile,
    /// Maximum size of a request body; a larger one gets 413.
    pub body_bytes: usize,
    /// Maximum size of the body of a bulk request; a larger one gets 413.
    pub bulk_bytes: usize,
    /// Maximum size of a file or an event attachment; a larger one gets 413.
    pub binary_bytes: usize,
    /// Maximum size of a notification, including its header lines. A request that would exceed it gets 413 and stores
    /// nothing.
    pub frame_bytes: usize,
    /// Maximum number of messages that one request appends across all topics. A request that would exceed it gets 413
    /// and stores nothing.
    pub fan_out_messages: usize,
    /// Maximum total size of the bodies that one request appends, before transforms. A request that would exceed it
    /// gets 413 and stores nothing.
    pub fan_out_bytes: usize,
    /// Maximum nesting depth of a JSON body; a deeper one gets 422.
    pub json_depth: usize,
    /// Maximum number of values in a body that is read as a whole document (413 if exceeded), and in all such bodies.
    pub json_nodes: usize,
    /// Maximum number of objects in a bulk request, or in a hierarchy that one request deletes (422 if exceeded).
    pub bulk_count: usize,
    /// Maximum logged-in connections per listener. An eighth more may be open while they log in.
    pub connections: usize,
    /// Maximum managed objects per tenant (422 if exceeded).
    pub objects_per_tenant: usize,
    /// Maximum links between managed objects per tenant (422 if exceeded).
    pub links_per_tenant: usize,
    /// Maximum children per managed object, of all kinds together (422 if exceeded).
    pub children_per_object: usize,
    /// Maximum ancestors per managed object. Adding a child that would exceed it gets 422. If a subscription includes
    /// children, data from an object above the limit also gets 422.
    pub ancestors: usize,
    /// Maximum external ids per managed object (422 if exceeded).
    pub external_ids_per_object: usize,
    /// Maximum number of tenants (422 if exceeded). Removed tenants count, because their names are never reused.
    pub tenants: usize,
    /// Maximum users per tenant (422 if exceeded).
    pub users_per_tenant: usize,
    /// Maximum subscriptions per tenant (422 if exceeded).
    pub subscriptions_per_tenant: usize,
    /// Maximum inputs per tenant (422 if exceeded).
    pub inputs_per_tenant: usize,
    /// Maximum waiting and held messages of all inputs together.
    pub input_messages: u64,
    /// Maximum topics per tenant. A consumer whose first connection would create another gets 503.
    pub topics_per_tenant: usize,
    /// Maximum consumers per topic, connected or not. A further consumer gets 503 when it connects.
    pub consumers_per_topic: usize,
    /// Maximum clients that share one consumer (503 if exceeded).
    pub clients_per_consumer: usize,
    /// Maximum push consumers across all tenants (422 if exceeded).
    pub push_consumers: usize,
    /// Maximum queued requests per tenant. Further requests wait until the queue has capacity.
    pub admission: usize,
    /// Timeout for receiving the request headers (the connection is closed), and separately for the body (408).
    pub request_seconds: u64,
    /// Memory budget for responses larger than 64 KiB that clients have not read yet. A response that does not fit is
    /// replaced by 503. A second budget of this size covers unread messages and other connection buffers.
    pub unsent_bytes: usize,
    /// Minimum rate at which a client must read a response. A client that is slower over `request_seconds` is
    /// disconnected.
    pub answer_bytes_per_second: u64,
}

/// The `backlog` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BacklogConfig {
    /// Maximum stored bytes per topic. A request that would exceed it gets 500 and appends nothing.
    pub quota_bytes: u64,
    /// Seconds after which a message is deleted, acknowledged or not.
    pub ttl_seconds: u64,
    /// Bytes of message bodies cached in memory for live consumers. Older messages are read from the store.
    pub tail_bytes: usize,
    /// Maximum size of a non-persistent topic. Above it, the oldest messages are dropped even if they were not
    /// delivered.
    pub volatile_bytes: u64,
}

/// The `consumer` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerConfig {
    /// Maximum unacknowledged messages per connection. Delivery pauses at this limit.
    pub window: usize,
    /// A connection is closed after this long without a text frame in either direction, a ping or a pong.
    pub idle_seconds: u64,
    /// A connection is closed, and its slot freed, after this long without a TCP response from the peer.
    pub dead_seconds: u64,
}

/// The `push` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PushConfig {
    /// Comma-separated private networks and addresses to which pushes are allowed, including over plain HTTP.
    pub allowed_networks: Option<String>,
    /// Whether to allow plain HTTP to the public internet, where others can read the messages.
    pub allow_plain: bool,
    /// PEM file with the CA certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// Maximum concurrent requests per scheme, host and port. Further requests are queued.
    pub connections_per_endpoint: usize,
    /// A request fails if the endpoint has not responded within this time.
    pub timeout_seconds: u64,
    /// Maximum backoff between attempts, unless the endpoint asks for a longer one.
    pub retry_seconds: u64,
    /// Maximum number of dead letters per push consumer.
    pub dead_letters: usize,
    /// Maximum total size of one push consumer's dead letters.
    pub dead_letter_bytes: u64,
}

/// The `plugins` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginsConfig {
    /// The WebAssembly backend.
    pub engine: PluginEngine,
    /// Directory with components that replace the built-in plugins embedded in the binary.
    pub builtin_dir: Option<PathBuf>,
    /// Directory with precompiled code.
    pub compiled_dir: Option<PathBuf>,
    /// Maximum linear memory per instance; requesting more is a fault.
    pub memory_bytes: usize,
    /// Like `memory_bytes`, for an instance that runs a script.
    pub script_memory_bytes: usize,
    /// Maximum stack size of a call; exceeding it is a fault.
    pub stack_bytes: usize,
    /// Maximum CPU time of a call; exceeding it is a fault.
    pub call_ms: u64,
    /// Maximum CPU time to start and configure an instance; never less than `call_ms`.
    pub configure_ms: u64,
    /// Maximum size of one body that a transform returns; exceeding it is a fault for that message.
    pub output_bytes: usize,
    /// Maximum bytes that the gateway copies out of a plugin per call; exceeding it is a fault.
    pub copy_bytes: usize,
    /// Maximum stateful instances across all subscriptions; a subscription that would exceed it is refused. Also limits
    /// the number of cached stateless instances.
    pub instances: usize,
    /// An instance is dropped after being unused for this long.
    pub idle_seconds: u64,
    /// Maximum size of a component; a larger one is refused.
    pub max_bytes: u64,
    /// Maximum core instances per component. A component with more fails when it is configured.
    pub max_instances: usize,
    /// Maximum CPU time to compile a component; if it takes longer, the component is refused.
    pub compile_seconds: u64,
    /// Maximum memory of the compiler; if it needs more, the component is refused.
    pub compile_bytes: u64,
    /// Minimum number of messages that a canary must process before it is rolled back automatically.
    pub canary_messages: u64,
    /// A canary is rolled back if it fails on more than this percentage of messages.
    pub canary_fault_percent: u64,
    /// Maximum plugin versions that a tenant may upload.
    pub versions_per_tenant: u64,
    /// Maximum total size of a tenant's plugin versions; an upload that would exceed it is refused.
    pub tenant_bytes: u64,
    /// Maximum backoff between retries of messages that a plugin failed on.
    pub retry_seconds: u64,
    /// A plugin is quarantined after this many failed calls, or consecutive refusals, within `quarantine_seconds`.
    pub quarantine_faults: u32,
    /// The window in which `quarantine_faults` are counted.
    pub quarantine_seconds: u64,
    /// Maximum objects or messages that a decoder or processor makes of one message.
    pub results_per_message: usize,
    /// Maximum state of a decoder or processor for one source.
    pub state_bytes: usize,
    /// Maximum sources with state or a timer, per input or subscription.
    pub state_sources: usize,
    /// Maximum state of all sources together, per input or subscription. It is kept in memory.
    pub state_total_bytes: usize,
    /// Maximum timers that run per second and subscription. Further timers run late.
    pub wakeups_per_second: u32,
}

/// The WebAssembly backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum PluginEngine {
    /// Native code where Cranelift supports the CPU, otherwise the interpreter.
    #[default]
    Auto,
    /// Native code, compiled by Cranelift.
    Cranelift,
    /// The Pulley interpreter.
    Pulley,
}

impl PluginEngine {
    /// The name used in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Cranelift => "cranelift",
            Self::Pulley => "pulley",
        }
    }
}

/// The `retention` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetentionConfig {
    /// Days to keep a measurement, counted from its timestamp.
    pub measurements_days: u64,
    /// Days to keep an event, counted from its timestamp.
    pub events_days: u64,
    /// Days to keep a cleared alarm, counted from its timestamp. Open alarms are never deleted.
    pub alarms_days: u64,
    /// Days to keep an operation, counted from its creation.
    pub operations_days: u64,
    /// Whether measurements and events are deleted early when the store is nearly full.
    pub when_full: FullStorePolicy,
}

/// What happens to stored history when the store is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FullStorePolicy {
    /// History is kept, and a full store refuses new data.
    Refuse,
    /// The oldest measurements and events are deleted.
    DeleteOldest,
}

/// The `dsh` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DshConfig {
    /// Maximum number of streams (422 if exceeded).
    pub streams: usize,
    /// Maximum number of API clients (422 if exceeded).
    pub api_clients: usize,
    /// Publish rate limit per external client. Over HTTP, a message above the limit gets 429.
    pub messages_per_second: u32,
    /// The port at which clients reach `mqtt.mqtts_addr`. 0 uses the listener's port.
    pub mqtts_port: u16,
    /// An MQTT client is disconnected if it does not read any pending data for this long.
    pub stalled_seconds: u64,
    /// Maximum size of a record, including its envelopes; a larger one gets 413.
    pub record_bytes: usize,
    /// Memory budget per stream for latest values. A new value that would exceed it gets 507.
    pub latest_bytes: usize,
}

/// The `ngsi` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NgsiConfig {
    /// How clients of the API authenticate.
    pub auth: NgsiAuth,
    /// Whether to allow unauthenticated access on non-loopback addresses.
    pub allow_open: bool,
    /// Maximum number of tenants that exist only through the `NGSILD-Tenant` header (422 if exceeded).
    pub tenants: usize,
    /// Directory with JSON-LD contexts. Its `index.json` maps URLs to files.
    pub contexts: Option<PathBuf>,
    /// Whether to download contexts that are not available locally.
    pub fetch_contexts: bool,
    /// Whether to mirror each managed object, with the data that it reports, as an entity.
    pub mirror: bool,
}

/// How clients of the NGSI-LD API authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NgsiAuth {
    /// Basic authentication as a user of the gateway.
    Basic,
    /// No authentication.
    None,
}

/// The `store` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreConfig {
    /// Maximum size of the database. A request that would exceed it gets 507.
    pub max_bytes: u64,
    /// Disk space to keep free. A request that would grow the database into it gets 507.
    pub reserve_bytes: u64,
    /// Maximum size of the write-ahead log. Above it, reads that prevent the log from being reused are aborted with
    /// 503.
    pub wal_bytes: u64,
    /// Timeout for reading a list; a slower read is aborted with 503.
    pub read_seconds: u64,
    /// Page cache size. The write connection uses at most 2 MiB; each read connection uses half of this value.
    pub cache_bytes: u64,
    /// When a commit is flushed to the disk.
    pub durability: Durability,
    /// How long a commit may be delayed so that other requests can share it (group commit).
    pub max_commit_delay_ms: u64,
    /// Whether to back up the database before a newer version migrates it.
    pub backup_before_upgrade: bool,
    /// Whether to recover a damaged database at startup instead of refusing to start.
    pub recover_at_start: bool,
}

/// When commits are flushed to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Before the producer gets its response.
    Commit,
    /// Once a second.
    Second,
}

/// The `console` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsoleConfig {
    /// Whether the console's files are served, and the broker keeps recent messages. The API is always available.
    pub enabled: bool,
}

/// The `metrics` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetricsConfig {
    /// Whether `/metrics` is accessible without a login.
    pub public: bool,
    /// Maximum number of topics that get their own series.
    pub topics: usize,
    /// Maximum number of consumers, across all topics, that get their own series.
    pub consumers: usize,
}

/// The `log` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogConfig {
    /// What is logged, in the syntax of `RUST_LOG`: a level, or levels per module.
    pub filter: String,
    /// The format of log lines.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
