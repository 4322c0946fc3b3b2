//! Every setting. The doc comments of the fields are written for operators: they become
//! `docs/reference/configuration.md`, and their links are relative to that page.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{
    BackupConfig, CommandsConfig, InfluxConfig, KafkaConfig, Profile, RolloutsConfig, RulesConfig, StartupConfig,
};

/// The complete configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// See [Open the gateway to the network](../guide/operation.md#open-the-gateway-to-the-network).
    pub network: NetworkConfig,
    /// The HTTP listeners. See also [TLS](tls.md) and [Reverse proxies](#reverse-proxies).
    pub http: HttpConfig,
    /// These keys configure the [MQTT listeners](broker.md#listeners) and the [broker](broker.md). MQTT over WebSocket
    /// uses the `http` listeners. See [Limits](broker.md#limits) for what happens when a client reaches a limit.
    pub mqtt: MqttConfig,
    /// Limits on what clients send and create.
    pub limits: LimitsConfig,
    /// The queues of outputs and consumers, which the API calls topics. You can override the quota and the time to live
    /// [per topic or per tenant](queues.md#settings).
    pub backlog: BacklogConfig,
    /// These keys apply to [WebSocket consumers](../compatibility/cumulocity/consuming.md).
    pub consumer: ConsumerConfig,
    /// Limits on [rules](rules.md). The counts are for the whole gateway, and a tenant other than `edge` can use a
    /// quarter of each.
    pub rules: RulesConfig,
    /// These keys apply to the commands that [set values](devices.md#setting-values).
    pub commands: CommandsConfig,
    /// These keys apply to [outputs](outputs.md). The networks, CAs, timeout and retry interval also apply to bridges,
    /// and to inputs that read [another broker](inputs.md#other-brokers).
    pub push: OutgoingConfig,
    /// A *component* is a plugin's WebAssembly file, and an *instance* is a running copy of a plugin with its settings.
    /// A *call* passes a batch of messages to an instance. A call that exceeds a limit is a
    /// [plugin failure](plugins.md#when-a-plugin-fails) for the message being processed.
    pub plugins: PluginsConfig,
    /// These keys apply to [streams](../compatibility/dsh/streams.md) and the
    /// [DSH Messaging API](../compatibility/dsh/messaging-api.md).
    pub dsh: DshConfig,
    /// These keys [back the streams with a Kafka cluster](../compatibility/dsh/kafka.md). Without
    /// `kafka.bootstrap_servers`, the others have no effect. They do not apply to outputs.
    pub kafka: KafkaConfig,
    /// These keys apply to the [NGSI-LD API](../compatibility/ngsi-ld.md).
    pub ngsi: NgsiConfig,
    /// These keys apply to the [InfluxDB API](../compatibility/influxdb/api.md).
    pub influx: InfluxConfig,
    /// How long objects are kept.
    pub retention: RetentionConfig,
    /// See [Storage](storage.md) for the database and its files.
    pub store: StoreConfig,
    /// See [Daily backups](backups.md#daily-backups).
    pub backup: BackupConfig,
    /// See [Errors at startup](site-file.md#errors-at-startup).
    pub startup: StartupConfig,
    /// See [Roll-outs](rollouts.md#at-a-site).
    pub rollouts: RolloutsConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// The `/metrics` endpoint.
    pub metrics: MetricsConfig,
    /// Logging.
    pub log: LogConfig,
}

/// The `network` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NetworkConfig {
    /// Opens MQTT, the console and the API to the network, like `serve --lan`. Without `network.tls`, nothing is
    /// encrypted: the default of `http.addr` becomes `0.0.0.0:8080`, that of `mqtt.addr` becomes `0.0.0.0:1883`, and
    /// `allow_plain` defaults to `true` in both sections.
    pub(crate) lan: bool,
    /// Serves HTTPS and MQTT over [TLS](tls.md), and keeps plain HTTP on loopback, like `serve --tls`. Without
    /// `http.tls_cert`, the gateway creates a local CA.
    pub tls: bool,
    /// Up to 16 [further names and addresses](tls.md#names-and-addresses) for the local CA. Set them before it is
    /// created.
    pub tls_names: Option<String>,
}

/// The `http` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// Listen address for plain HTTP. Port 0 picks a free port.
    pub addr: ListenAddr,
    /// Listen address for HTTPS and secure WebSockets. Requires `network.tls` or `http.tls_cert`.
    pub https_addr: ListenAddr,
    /// PEM file with the gateway's certificate, followed by its intermediate certificates. Reloaded when it changes. If
    /// that fails, the gateway keeps the old certificate and shows a problem.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the certificate's private key, unencrypted. Reloaded when it changes.
    pub tls_key: Option<PathBuf>,
    /// Allows `http.addr` to be a non-loopback address. Plain HTTP exposes passwords and tokens to the network, so by
    /// default the gateway refuses to start with such an address. With `true`, it starts and logs a warning.
    pub allow_plain: bool,
    /// The URL at which clients reach the gateway, for example through a reverse proxy. It is used in `self` links, and
    /// web pages from its origin, such as the console, may send write requests. If unset, the gateway uses the `Host`
    /// header of each request.
    pub public_url: Option<String>,
    /// Origins whose web pages may call the API from a browser (CORS). If unset, the gateway sends no CORS headers, and
    /// cross-origin requests that would change data get 403.
    pub cors_origins: Option<String>,
}

/// The `mqtt` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MqttConfig {
    /// Listen address for plain MQTT. If unset, the gateway uses `127.0.0.1:1883`, or starts without this listener if
    /// that port is taken.
    pub addr: Option<ListenAddr>,
    /// Listen address for MQTT over TLS. Requires `network.tls` or `http.tls_cert`.
    pub mqtts_addr: Option<ListenAddr>,
    /// Allows `mqtt.addr` to be a non-loopback address, as `http.allow_plain` does for HTTP.
    pub allow_plain: bool,
    /// PEM file with CA certificates for
    /// [client certificate login](../compatibility/cumulocity/mqtt.md#log-in-with-a-certificate) on `mqtt.mqtts_addr`.
    /// Devices with a certificate from these CAs need no password. The file can also contain self-signed device
    /// certificates. Reloaded when it changes.
    pub client_ca: Option<PathBuf>,
    /// The tenant of devices that log in with a certificate.
    pub client_tenant: String,
    /// [Clients that send no credentials](../guide/broker.md#clients-without-a-login) are treated as this user.
    /// Everyone who can reach a listener then has the user's permissions. If unset, such clients are refused.
    pub anonymous_user: Option<String>,
    /// Maximum size of a payload on an ordinary topic, or for an input.
    pub payload_bytes: usize,
    /// Memory for the sessions, filters and queues (three quarters) and the unfinished packets (one quarter) of all
    /// clients together. At the [limit](broker.md#limits-that-all-clients-share), the user that takes the most is
    /// refused or loses data.
    pub(crate) memory_bytes: usize,
    /// Memory for the retained messages of each tenant. At the [limit](broker.md#limits-that-all-clients-share), only
    /// users with less than an equal share can add topics.
    pub retained_bytes: usize,
    /// Maximum persistent sessions per tenant, whether connected or not.
    pub sessions_per_tenant: usize,
    /// Maximum subscriptions per client.
    pub subscriptions_per_client: usize,
    /// Maximum size of a session's queue, and of the messages that wait for a
    /// [dashboard](../compatibility/cumulocity/dashboards.md#limits). At the limit, the oldest messages are dropped.
    pub queue_bytes: usize,
    /// A message is dropped after it has waited this long in a queue.
    pub queue_seconds: u32,
    /// A persistent session is deleted after it has been offline this long. MQTT 5 clients can ask for a shorter time.
    pub session_seconds: u32,
    /// Maximum unacknowledged messages to a client on ordinary topics. Further messages wait in its queue.
    pub in_flight: u16,
    /// Maximum keep-alive interval of MQTT 5 clients. 0 means no limit.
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
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LimitsConfig {
    /// `small` selects the [low-memory defaults](#low-memory-profile).
    pub profile: Profile,
    /// Maximum size of a request body. A larger one gets 413.
    pub body_bytes: usize,
    /// Maximum body size of a bulk request, or of a request to try a plugin. A larger one gets 413. All in-flight
    /// bodies above 64 KiB share a memory budget of twice this size. When it is used up, further requests wait for up
    /// to a third of `limits.request_seconds`, and then get 503 with `Retry-After`.
    pub bulk_bytes: usize,
    /// Maximum size of an uploaded [file](../compatibility/cumulocity/binaries.md), independent of the other body
    /// limits. A larger one gets 413.
    pub binary_bytes: usize,
    /// Maximum size of a notification, including its header lines. A request that would produce a larger one gets 413,
    /// and nothing is stored. If a transform makes the notification too large, that is a
    /// [plugin failure](plugins.md#when-a-plugin-fails) instead. Many WebSocket clients accept at most 1 MiB.
    pub frame_bytes: usize,
    /// Maximum number of messages that one request can queue across all topics. A request that exceeds it gets 413, and
    /// nothing is stored.
    pub fan_out_messages: usize,
    /// Maximum total size of the messages that one request can queue, before transforms. A request that exceeds it gets
    /// 413, and nothing is stored. A request that changes alarms counts the size of each alarm, and of each device
    /// whose alarm counts change, even if there are no subscriptions.
    pub fan_out_bytes: usize,
    /// Maximum nesting depth of JSON. Deeper JSON gets 422.
    pub json_depth: usize,
    /// Maximum number of JSON values in a site, an NGSI-LD request, or the definition of a subscription, input or
    /// output. An object counts as 8 values, and an NGSI-LD attribute as about 11. A value takes about 80 bytes of
    /// memory. A larger body gets 413. All such requests with more than 256 values also share this limit, and wait for
    /// it as they do for `limits.bulk_bytes`.
    pub json_nodes: usize,
    /// Maximum number of objects, child references or stream records in one request. It also limits how many objects
    /// one request can delete from a hierarchy. Exceeding it returns 422.
    pub bulk_count: usize,
    /// Maximum logged-in connections per listener, including consumers. An eighth more may be open while they log in,
    /// and further connections wait. At the [limit](broker.md#connection-limits), the user or address with the
    /// most connections loses one.
    pub connections: usize,
    /// Maximum managed objects per tenant. Exceeding it returns 422. The last tenth is [reserved](inputs.md#devices)
    /// for administrators and for users that have created few. The gateway keeps the ids, names and links of all
    /// objects in memory.
    pub objects_per_tenant: usize,
    /// Maximum links between managed objects per tenant. Exceeding it returns 422.
    pub links_per_tenant: usize,
    /// Maximum children per managed object, counting child devices, assets and additions together. Exceeding it returns
    /// 422.
    pub children_per_object: usize,
    /// Maximum ancestors per managed object. A link that would exceed it gets 422. If a subscription includes children,
    /// an event or alarm of an object with more ancestors also gets 422.
    pub ancestors: usize,
    /// Maximum external ids per managed object. Exceeding it returns 422.
    pub external_ids_per_object: usize,
    /// Maximum number of tenants. Exceeding it returns 422. Removed tenants count, because their names stay reserved.
    pub tenants: usize,
    /// Maximum users per tenant. Exceeding it returns 422.
    pub users_per_tenant: usize,
    /// Maximum subscriptions per tenant. Exceeding it returns 422.
    pub subscriptions_per_tenant: usize,
    /// Maximum [inputs](inputs.md) per tenant. Exceeding it returns 422.
    pub inputs_per_tenant: usize,
    /// Maximum waiting and held messages of [all inputs together](inputs.md#the-limit-on-all-inputs).
    pub input_messages: u64,
    /// Memory for a tenant's [announcements](discovery.md#limits). All tenants together get a quarter more.
    pub announcement_bytes: usize,
    /// Maximum topics per tenant. A consumer that would create another topic gets 503. Storing settings for more topics
    /// returns 422.
    pub topics_per_tenant: usize,
    /// Maximum consumers per topic. A new consumer beyond that gets 503.
    pub consumers_per_topic: usize,
    /// Maximum clients per shared consumer. A further client gets 503.
    pub clients_per_consumer: usize,
    /// Maximum outputs across all tenants. Exceeding it returns 422.
    pub push_consumers: usize,
    /// Maximum requests per tenant in the processing queue. Further requests wait (backpressure).
    pub admission: usize,
    /// Timeout for receiving a request's headers, and again for its body. A header timeout closes the connection, and a
    /// body timeout returns 408. It is also the longest pause within an MQTT packet above 8 KiB. If the gateway rejects
    /// a request before its body has arrived, the client has 5 seconds to send the rest. Idle connections are closed
    /// after 10 minutes, or after this timeout if `limits.connections` is reached.
    pub request_seconds: u64,
    /// Memory for responses above 64 KiB that clients have not read yet. When it is used up, read requests get 503 with
    /// `Retry-After`, and requests that changed data get their status code without a body. A second budget of this size
    /// covers [unread messages and other connection buffers](broker.md#connection-limits), and can be exceeded by
    /// as much again.
    pub unsent_bytes: usize,
    /// Minimum rate at which a client must read a response. A client that stays below it for `limits.request_seconds`
    /// is disconnected. Responses that fit in the connection's buffers (at least 128 KiB) are never cut off.
    pub answer_bytes_per_second: u64,
}

/// The `backlog` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BacklogConfig {
    /// Maximum size of the backlog of a topic from Cumulocity's API or NGSI-LD, and of an input. The
    /// [topic's policy](queues.md#when-a-queue-is-full) determines what happens at the limit.
    pub quota_bytes: u64,
    /// Time to live of a message in [the topics that have one](queues.md#settings). A few seconds after it expires, the
    /// message is deleted, whether acknowledged or not. Until then it can still be delivered.
    pub ttl_seconds: u64,
    /// Memory for caching the newest waiting messages of all topics. Older messages are read from disk.
    pub tail_bytes: usize,
    /// Maximum size of a non-persistent topic. At the limit, the oldest message is dropped.
    pub volatile_bytes: u64,
}

/// The `consumer` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConsumerConfig {
    /// Maximum unacknowledged messages in flight per connection. At the limit, delivery pauses until the client
    /// acknowledges some.
    pub window: usize,
    /// Idle timeout. The gateway closes a connection after this long without a message in either direction or a
    /// [ping or pong](../compatibility/cumulocity/consuming.md#pings) from the client. It also disconnects a
    /// [dashboard](../compatibility/cumulocity/dashboards.md#limits) that has stopped reading for this long.
    pub idle_seconds: u64,
    /// Timeout for an unresponsive peer. The gateway then closes the connection, so that the consumer can reconnect.
    /// It also applies to a [hung client](consumers.md#hung-clients) of a shared consumer.
    pub dead_seconds: u64,
}

/// The `push` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct OutgoingConfig {
    /// Networks in which endpoints are allowed, even over plain HTTP or plain MQTT, such as
    /// `10.1.0.0/16,fd00::/8,127.0.0.1`. All other endpoints must be on the public internet, or be
    /// [allowed by an operator](outputs.md#allowed-addresses).
    pub allowed_networks: Option<String>,
    /// Forbids operators to allow private destinations, and ignores those that they have allowed. Only
    /// `push.allowed_networks` then applies.
    pub lock_destinations: bool,
    /// Allows plain HTTP and plain MQTT to the public internet. This exposes messages and credentials to the network.
    pub allow_plain: bool,
    /// PEM file with CA certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// Maximum concurrent HTTP requests to one scheme, host and port, across all consumers. Further requests wait.
    pub connections_per_endpoint: usize,
    /// Timeout for an HTTP request, including the time to connect. If an MQTT broker acknowledges nothing for this
    /// long, all messages in flight to it count as failed. A large message gets
    /// [more time](outputs.md#when-an-endpoint-fails).
    pub timeout_seconds: u64,
    /// Maximum backoff between attempts, unless the endpoint asks for a longer delay.
    pub retry_seconds: u64,
    /// Maximum number of [dead letters](outputs.md#dead-letters) per output.
    pub dead_letters: usize,
    /// Maximum total size of one output's dead letters.
    pub dead_letter_bytes: u64,
}

/// The `plugins` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PluginsConfig {
    /// How plugins run. `cranelift` compiles them to machine code, and the gateway refuses to start where that is not
    /// supported. `pulley` [interprets](#interpreted-plugins) them. `auto` compiles where possible and interprets
    /// elsewhere.
    pub engine: PluginEngine,
    /// A file `NAME.wasm` in this directory replaces the [built-in plugin](plugins.md#built-in-plugins) of that name,
    /// including `type-filter` and `fragments-to-copy`.
    pub builtin_dir: Option<PathBuf>,
    /// Directory with [precompiled plugins](#compile-plugins-elsewhere), which the gateway then does not need to
    /// compile. It must be writable only by root or the gateway's user.
    pub compiled_dir: Option<PathBuf>,
    /// The [budget](plugins.md#memory) for the instances, state, keys and lookup tables of all plugins together. A new
    /// use or table that does not fit is refused. The default rises by what higher values of `plugins.memory_bytes`,
    /// `plugins.script_memory_bytes`, `plugins.state_memory_bytes` and `plugins.instances` need.
    pub total_memory_bytes: usize,
    /// Maximum memory of one instance. Requesting more is a failure.
    pub memory_bytes: usize,
    /// Maximum memory of one instance of a JavaScript plugin. The JavaScript engine itself needs about 1.5 MB.
    pub script_memory_bytes: usize,
    /// Maximum stack size of one call. Exceeding it is a failure.
    pub stack_bytes: usize,
    /// Maximum CPU time that a plugin spends on one message. Exceeding it is a failure.
    pub call_ms: u64,
    /// Maximum CPU time to start and configure an instance. If `plugins.call_ms` is higher, that limit applies instead.
    /// If the limit is exceeded, a new plugin or subscription is refused. For an existing subscription, the plugin is
    /// unavailable until the gateway restarts.
    pub configure_ms: u64,
    /// Maximum size of one message that a transform returns. Exceeding it is a failure.
    pub output_bytes: usize,
    /// Maximum total size of the results of one call. Exceeding it is a failure.
    pub copy_bytes: usize,
    /// Maximum number of stateful instances, which can [keep state in their memory](plugins.md#state-in-the-instance),
    /// across all subscriptions and tenants. A subscription that would exceed it is refused. The gateway also caches up
    /// to this many stateless instances. If more are needed, some are recreated for each message, which costs CPU time.
    /// An instance uses about 0.1 MB, or 0.5 MB for JavaScript.
    pub instances: usize,
    /// An unused stateless instance is removed after this time. A stateful instance lives as long as its subscription,
    /// unless [memory](plugins.md#memory) is short.
    pub idle_seconds: u64,
    /// Maximum size of a component, whether uploaded or in `plugins.builtin_dir`. A larger one is refused. Python
    /// components need about 20 MB.
    pub max_bytes: u64,
    /// Maximum number of WebAssembly core modules (the parts that a component consists of) that one component can
    /// instantiate. Unrelated to `plugins.instances`. A component that needs more fails when it is configured. Python
    /// components need up to 100.
    pub max_instances: usize,
    /// Maximum CPU time to compile one component. A component that needs more is refused.
    pub compile_seconds: u64,
    /// Maximum memory to compile one component. A component that needs more is refused. You can
    /// [compile it elsewhere](#compile-plugins-elsewhere).
    pub compile_bytes: u64,
    /// Minimum number of messages that a [canary](plugins.md#canaries) must process before the gateway can
    /// roll it back automatically.
    pub canary_messages: u64,
    /// A canary is [rolled back](plugins.md#automatic-rollback) if its failure rate exceeds this value and
    /// it fails more often than the current version.
    pub canary_fault_percent: u64,
    /// Maximum plugin versions per tenant. Further uploads get 422 until you delete some.
    pub versions_per_tenant: u64,
    /// Maximum total size of a tenant's plugins. An upload that would exceed it gets 422. Plugins are stored in the
    /// database and count towards `store.max_bytes`.
    pub tenant_bytes: u64,
    /// Maximum backoff between retries of [held messages](plugins.md#held-messages).
    pub retry_seconds: u64,
    /// After this many failed calls, or this many consecutive messages with an error, within
    /// `plugins.quarantine_seconds`, a use of a plugin is [quarantined](plugins.md#quarantine) unless it works for some
    /// source.
    pub quarantine_faults: u32,
    /// Time window for `plugins.quarantine_faults`, and how long a plugin is then not called for the sources on which
    /// it crashed. A rule's expression that exceeds a limit is suspended for as long.
    pub quarantine_seconds: u64,
    /// Maximum objects or messages that a decoder or processor makes of one message. Exceeding it is a fault of the
    /// message.
    pub results_per_message: usize,
    /// Maximum state of a plugin for one source, or value of one key. Exceeding it is a fault of the message, except
    /// that the `state` of a JavaScript filter or transform then
    /// [stays in its instance](plugins.md#state-in-the-instance).
    pub state_bytes: usize,
    /// Maximum sources for which one decoder or processor has state or a timer. Exceeding it is a fault of the message.
    /// By default, only the limits on bytes matter.
    pub state_sources: usize,
    /// Maximum state and keys of one use of a plugin, for all its sources together. At
    /// [this limit](plugins.md#when-the-state-is-full), the message of a new source is a fault.
    pub state_total_bytes: usize,
    /// Maximum [state](plugins.md#state) and keys of all plugins together, beyond the share that each use has. One use
    /// can take two thirds of what the others leave. Exceeding it is a fault of the message.
    pub state_memory_bytes: usize,
    /// Maximum timers that run per second and subscription. Further timers run late.
    pub wakeups_per_second: u32,
}

/// The WebAssembly backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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

    /// Whether this machine interprets plugins, by choice or because Cranelift has no backend for it.
    #[must_use]
    pub fn is_interpreted(self) -> bool {
        let has_compiler_backend = matches!(std::env::consts::ARCH, "x86_64" | "aarch64" | "riscv64" | "s390x");
        self == Self::Pulley || !has_compiler_backend
    }
}

/// The `retention` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RetentionConfig {
    /// Measurements whose `time` is older than this are deleted, and so is the history of on/off and text values. No
    /// notifications are sent. If it is unset, they are [kept for two years](history.md#retention), or for at least 60
    /// days if space runs low. A time that an operator sets in the running gateway overrides it.
    pub measurements_days: Option<u64>,
    /// Events whose `time` is older than this are deleted. If it is unset, they are kept as long as measurements.
    pub events_days: Option<u64>,
    /// The same for alarms with the status CLEARED. Open alarms are kept.
    pub alarms_days: Option<u64>,
    /// Retention time for operations, counted from their creation time.
    pub operations_days: u64,
    /// Retention time for the entries of the [audit log](audit.md#retention).
    pub audit_days: u64,
    /// Maximum size of each tenant's audit log. It never takes more than a sixteenth of `store.max_bytes`.
    pub audit_bytes: u64,
    /// What to do when the store fills up. `refuse` returns 507. `delete-oldest`
    /// [deletes the oldest measurements and events](storage.md#delete-the-oldest-data-when-the-store-is-full) once the
    /// store, without queued messages, is above 90 % of its capacity.
    pub when_full: FullStorePolicy,
}

/// What happens to stored history when the store is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FullStorePolicy {
    /// History is kept, and a full store refuses new data.
    Refuse,
    /// The oldest measurements and events are deleted.
    DeleteOldest,
}

/// The `dsh` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DshConfig {
    /// Maximum number of streams. Exceeding it returns 422.
    pub streams: usize,
    /// Maximum number of API clients. Exceeding it returns 422.
    pub api_clients: usize,
    /// Publish rate limit for each Messaging API client, over MQTT and HTTP combined. Above it, HTTP requests get 429
    /// and MQTT publications are delayed.
    pub messages_per_second: u32,
    /// The port for MQTT over TLS that is advertised in tokens. Set it if clients reach `mqtt.mqtts_addr` through a
    /// different port. With 0, tokens contain the port of `mqtt.mqtts_addr`.
    pub mqtts_port: u16,
    /// A Messaging API client that stops reading from its MQTT connection for this long is disconnected, and loses the
    /// messages queued for it.
    pub stalled_seconds: u64,
    /// Maximum size of a record, including its [envelopes](../compatibility/dsh/streams.md#write-records). A larger one
    /// gets 413.
    pub record_bytes: usize,
    /// Memory for the latest values of each stream. At the limit, a value for a new topic is refused: an HTTP request
    /// gets 507, and an MQTT client is disconnected. Existing values can always be cleared. They can be replaced as
    /// long as the total stays within twice the limit. Values that are waiting to be committed use up to 32 MiB more.
    pub latest_bytes: usize,
}

/// The `ngsi` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NgsiConfig {
    /// `basic` requires a gateway user. `none` turns authentication off, as clients of other brokers expect. See
    /// [Tenants and access](../compatibility/ngsi-ld.md#tenants-and-access) for its restrictions.
    pub auth: NgsiAuth,
    /// Allows `ngsi.auth = "none"` on non-loopback addresses. Anyone on the network can then read and change entities.
    pub allow_open: bool,
    /// With `ngsi.auth = "none"`, a tenant is created the first time that an `NGSILD-Tenant` header names it. This is
    /// the maximum number of such tenants. Exceeding it returns 422.
    pub tenants: usize,
    /// Directory with local [JSON-LD contexts](../compatibility/ngsi-ld.md#contexts) to use instead of those on the
    /// internet.
    pub contexts: Option<PathBuf>,
    /// Downloads and stores contexts that are not available locally. `push.allowed_networks` and `push.allow_plain`
    /// determine which servers are allowed.
    pub fetch_contexts: bool,
    /// Creates [an entity for each managed object](../compatibility/ngsi-ld.md#devices-as-entities), with the data that
    /// the device reports.
    pub mirror: bool,
}

/// How clients of the NGSI-LD API authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NgsiAuth {
    /// Basic authentication as a user of the gateway.
    Basic,
    /// No authentication.
    None,
}

/// The `store` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StoreConfig {
    /// Maximum size of the database. A request that would exceed it gets 507. Deleting, acknowledging and unsubscribing
    /// still work.
    pub max_bytes: u64,
    /// Disk space that the gateway keeps for deleting, acknowledging and replacing retained messages. It allocates half
    /// of it, up to 4 MiB, and leaves the rest free. A request that would use it gets 507. If you set it below 16 MiB,
    /// deleting and acknowledging may fail on a full disk.
    pub reserve_bytes: u64,
    /// Maximum size of the write-ahead log. Above this size, running list requests and backups are cancelled with 503,
    /// and the log is emptied. With the default limits, one transaction can exceed the size by up to 64 MiB. While
    /// another program reads the database, the log cannot be emptied, and can grow until only `store.reserve_bytes` of
    /// disk space is left. A later write empties it after that program has finished.
    pub wal_bytes: u64,
    /// Timeout for reading a list. A slower request is cancelled with 503. An
    /// [NGSI-LD scan](../compatibility/ngsi-ld-queries.md#limits) may take six times as long.
    pub read_seconds: u64,
    /// How often the gateway looks for old measurements to [seal](storage.md#sealed-history). With 0, only
    /// `tidegate compact` seals them.
    pub seal_interval_seconds: u64,
    /// Size of the database page cache. The write connection gets this size or 2 MiB, whichever is smaller. Each of
    /// about 14 read connections gets a quarter of this size.
    pub cache_bytes: u64,
    /// When data is flushed to disk. `commit` flushes before the gateway confirms a request. `second` flushes once per
    /// second, so [a power cut can lose the last second](storage.md#what-a-crash-can-lose).
    pub durability: Durability,
    /// Maximum time to delay a database commit so that concurrent requests share one flush (group commit). This
    /// [reduces flash wear](storage.md#flash-wear).
    pub max_commit_delay_ms: u64,
    /// [Copies the database](backups.md#undo-an-upgrade) within the data directory before a newer version migrates it.
    /// If unset, the upgrade goes on without a copy that does not fit or takes too long. With `true`, the start
    /// fails if the copy cannot be made.
    pub backup_before_upgrade: Option<bool>,
    /// [Recovers](storage.md#recover-a-damaged-database) a damaged database at startup, and in the degraded mode while
    /// the gateway runs. With `false`, nothing is recovered, and damage prevents the start.
    pub recover_at_start: bool,
}

/// When commits are flushed to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Before the producer gets its response.
    Commit,
    /// Once a second.
    Second,
}

/// The `console` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConsoleConfig {
    /// Serves the [web console](../guide/console.md) at `/console/`, and redirects browsers there from `/`. With
    /// `false`, these paths return 404, and the broker keeps no
    /// [recent messages](broker.md#look-at-topics-and-last-messages). The API that the console uses stays available.
    pub enabled: bool,
}

/// The `metrics` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MetricsConfig {
    /// Serves `/metrics` without authentication. Otherwise it requires `ROLE_TIDEGATE_METRICS_READ` or
    /// `ROLE_TIDEGATE_OPERATOR`. The metrics contain the names of tenants, topics and consumers.
    pub public: bool,
    /// Maximum number of topics with per-topic metrics. Those with the largest backlogs are chosen, and
    /// `tidegate_topics_left_out` counts the rest. The same limit applies to inputs, where those with problems come
    /// first.
    pub topics: usize,
    /// Maximum number of consumers with per-consumer metrics, across all topics. Those with the largest backlogs are
    /// chosen, and `tidegate_consumers_left_out` counts the rest.
    pub consumers: usize,
}

/// The `log` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LogConfig {
    /// The log level, or a level for each module.
    pub(crate) filter: String,
    /// The log format: plain text, or one JSON object per line.
    pub(crate) format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
