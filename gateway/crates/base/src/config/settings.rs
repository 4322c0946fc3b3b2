//! The sections of the configuration that have no file of their own.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::allowed_values::{GIB, KIB, MAX_BUDGET_BYTES, MIB};
use super::listen_addr::ListenAddr;
use super::section::Profile;
use crate::settings;

const DAY_SECONDS: u32 = 86_400;
const YEAR_SECONDS: u64 = 365 * 86_400;

settings! {
    /// See [Open the gateway to the network](../guide/operation.md#open-the-gateway-to-the-network).
    pub struct NetworkConfig as "network" {
        /// Opens MQTT, the console and the API to the network, like `serve --lan`. Without `network.tls`, nothing is
        /// encrypted: the default of `http.addr` becomes `0.0.0.0:8080`, that of `mqtt.addr` becomes `0.0.0.0:1883`,
        /// and `allow_plain` defaults to `true` in both sections.
        pub(crate) lan: bool = false, Flag;
        /// Serves HTTPS and MQTT over [TLS](tls.md), and keeps plain HTTP on loopback, like `serve --tls`. Without
        /// `http.tls_cert`, the gateway creates a local CA.
        pub tls: bool = false, Flag;
        /// Up to 16 [further names and addresses](tls.md#names-and-addresses) for the local CA. Set them before it is
        /// created.
        pub tls_names: Option<String> = None, Hosts;
    }
}

settings! {
    /// The HTTP listeners. See also [TLS](tls.md) and [Reverse proxies](#reverse-proxies).
    pub struct HttpConfig as "http" {
        /// Listen address for plain HTTP. Port 0 picks a free port.
        pub addr: ListenAddr = ListenAddr::At(SocketAddr::from(([127, 0, 0, 1], 8080))), Address;
        /// Listen address for HTTPS and secure WebSockets. Requires `network.tls` or `http.tls_cert`.
        pub https_addr: ListenAddr = ListenAddr::Off, Address;
        /// PEM file with the gateway's certificate, followed by its intermediate certificates. Reloaded when it
        /// changes. If that fails, the gateway keeps the old certificate and shows a problem.
        pub tls_cert: Option<PathBuf> = None, Path;
        /// PEM file with the certificate's private key, unencrypted. Reloaded when it changes.
        pub tls_key: Option<PathBuf> = None, Path;
        /// Allows `http.addr` to be a non-loopback address. Plain HTTP exposes passwords and tokens to the network, so
        /// by default the gateway refuses to start with such an address. With `true`, it starts and logs a warning.
        pub allow_plain: bool = false, Flag;
        /// The URL at which clients reach the gateway, for example through a reverse proxy. It is used in `self` links,
        /// and web pages from its origin, such as the console, may send write requests. If unset, the gateway uses the
        /// `Host` header of each request.
        pub public_url: Option<String> = None, Url;
        /// Origins whose web pages may call the API from a browser (CORS). If unset, the gateway sends no CORS headers,
        /// and cross-origin requests that would change data get 403.
        pub cors_origins: Option<String> = None, Origins;
    }
}

settings! {
    /// These keys configure the [MQTT listeners](broker.md#listeners) and the [broker](broker.md). MQTT over WebSocket
    /// uses the `http` listeners. See [Limits](broker.md#limits) for what happens when a client reaches a limit.
    pub struct MqttConfig as "mqtt" {
        /// Listen address for plain MQTT. If unset, the gateway uses `127.0.0.1:1883`, or starts without this listener
        /// if that port is taken.
        pub addr: Option<ListenAddr> = None, Address;
        /// Listen address for MQTT over TLS. Requires `network.tls` or `http.tls_cert`.
        pub mqtts_addr: Option<ListenAddr> = None, Address;
        /// Allows `mqtt.addr` to be a non-loopback address, as `http.allow_plain` does for HTTP.
        pub allow_plain: bool = false, Flag;
        /// PEM file with CA certificates for
        /// [client certificate login](../compatibility/cumulocity/mqtt.md#log-in-with-a-certificate) on
        /// `mqtt.mqtts_addr`. Devices with a certificate from these CAs need no password. The file can also contain
        /// self-signed device certificates. Reloaded when it changes.
        pub client_ca: Option<PathBuf> = None, Path;
        /// The tenant of devices that log in with a certificate.
        pub client_tenant: String = "edge".to_owned(), Tenant;
        /// [Clients that send no credentials](../guide/broker.md#clients-without-a-login) are treated as this user.
        /// Everyone who can reach a listener then has the user's permissions. If unset, such clients are refused.
        pub anonymous_user: Option<String> = None, User;
        /// Maximum size of a payload on an ordinary topic, or for an input.
        pub payload_bytes: usize = MIB as usize, Number(KIB..=16 * MIB);
        /// Memory for the sessions, filters and queues (three quarters) and the unfinished packets (one quarter) of all
        /// clients together. At the [limit](broker.md#limits-that-all-clients-share), the user that takes the most is
        /// refused or loses data.
        pub(crate) memory_bytes: usize = 192 * MIB as usize, Number(MIB..=MAX_BUDGET_BYTES),
            small(
                32 * MIB as usize,
                "201 MB → 34 MB",
                "Fewer subscriptions, and fewer large messages at the same time."
            );
        /// Memory for the retained messages of each tenant. At the [limit](broker.md#limits-that-all-clients-share),
        /// only users with less than an equal share can add topics.
        pub retained_bytes: usize = 32 * MIB as usize, Number(KIB..=MAX_BUDGET_BYTES),
            small(4 * MIB as usize, "34 MB → 4 MB per tenant", "Fewer retained messages.");
        /// Maximum persistent sessions per tenant, whether connected or not.
        pub sessions_per_tenant: usize = 10_000, Number(1..=1_000_000),
            small(1_000, "A tenth, depending on the subscriptions", "Fewer persistent sessions.");
        /// Maximum subscriptions per client.
        pub subscriptions_per_client: usize = 10_000, Number(1..=50_000);
        /// Maximum size of a session's queue, and of the messages that wait for a
        /// [dashboard](../compatibility/cumulocity/dashboards.md#limits). At the limit, the oldest messages are
        /// dropped.
        pub queue_bytes: usize = 16 * MIB as usize, Number(KIB..=MAX_BUDGET_BYTES),
            small(MIB as usize, "17 MB → 1 MB per session", "Offline and slow clients lose messages sooner.");
        /// A message is dropped after it has waited this long in a queue.
        pub queue_seconds: u32 = 7 * DAY_SECONDS, Number(1..=YEAR_SECONDS);
        /// A persistent session is deleted after it has been offline this long. MQTT 5 clients can ask for a shorter
        /// time.
        pub session_seconds: u32 = 30 * DAY_SECONDS, Number(1..=10 * YEAR_SECONDS);
        /// Maximum unacknowledged messages to a client on ordinary topics. Further messages wait in its queue.
        pub in_flight: u16 = 256, Number(1..=1_024);
        /// Maximum keep-alive interval of MQTT 5 clients. 0 means no limit.
        pub keep_alive_seconds: u16 = 0, Number(0..=65_535);
    }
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

impl HttpConfig {
    /// Whether pages of this origin may use the API.
    #[must_use]
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.cors_origins.iter().flat_map(|origins| origins.split(',')).any(|allowed| allowed.trim() == origin)
    }
}

settings! {
    /// Limits on what clients send and create.
    pub struct LimitsConfig as "limits" {
        /// `small` selects the [low-memory defaults](#low-memory-profile).
        pub profile: Profile = Profile::Standard, Choice(&["standard", "small"]),
            small(Profile::Small);
        /// Maximum size of a request body. A larger one gets 413.
        pub body_bytes: usize = MIB as usize, Number(1..=256 * MIB);
        /// Maximum body size of a bulk request, or of a request to try a plugin. A larger one gets 413. All in-flight
        /// bodies above 64 KiB share a memory budget of twice this size. When it is used up, further requests wait for
        /// up to a third of `limits.request_seconds`, and then get 503 with `Retry-After`.
        pub bulk_bytes: usize = 16 * MIB as usize, Number(1..=256 * MIB),
            small(
                2 * MIB as usize,
                "160 MB → 61 MB, with 8 concurrent requests of the maximum size",
                "Smaller bulk requests."
            );
        /// Maximum size of an uploaded [file](../compatibility/cumulocity/binaries.md), independent of the other body
        /// limits. A larger one gets 413.
        pub binary_bytes: usize = 50 * MIB as usize, Number(1..=GIB);
        /// Maximum size of a notification, including its header lines. A request that would produce a larger one gets
        /// 413, and nothing is stored. If a transform makes the notification too large, that is a
        /// [plugin failure](plugins.md#when-a-plugin-fails) instead. Many WebSocket clients accept at most 1 MiB.
        pub frame_bytes: usize = MIB as usize, Number(256..=64 * MIB);
        /// Maximum number of messages that one request can add to all queues. A request that exceeds it gets 413,
        /// and nothing is stored.
        pub fan_out_messages: usize = 100_000, Number(1..=10_000_000);
        /// Maximum total size of the messages that one request can queue, before transforms. A request that exceeds it
        /// gets 413, and nothing is stored. A request that changes alarms counts the size of each alarm, and of each
        /// device whose alarm counts change, even if there are no subscriptions.
        pub fan_out_bytes: usize = 64 * MIB as usize, Number(1_024..=268_435_456);
        /// Maximum nesting depth of JSON. Deeper JSON gets 422.
        // serde_json stops at 128 levels.
        pub json_depth: usize = 64, Number(1..=127);
        /// Maximum number of JSON values in a site, an NGSI-LD request, or the definition of a subscription, input or
        /// output. An object counts as 8 values, and an NGSI-LD attribute as about 11. A value takes about 80 bytes of
        /// memory. A larger body gets 413. All such requests with more than 256 values also share this limit, and wait
        /// for it as they do for `limits.bulk_bytes`.
        pub json_nodes: usize = 1_500_000, Number(1_000..=100_000_000),
            small(
                200_000,
                "120 MB → 16 MB, by calculation, for the documents of all requests",
                "Smaller site files and batches of entities."
            );
        /// Maximum number of objects, child references or stream records in one request. It also limits how many
        /// objects one request can delete from a hierarchy. Exceeding it returns 422.
        pub bulk_count: usize = 10_000, Number(1..=1_000_000);
        /// Maximum logged-in connections per listener, including consumers. An eighth more may be open while they log
        /// in, and further connections wait. At the [limit](broker.md#connection-limits), the user or address with the
        /// most connections loses one.
        pub connections: usize = 4_096, Number(1..=1_000_000),
            small(
                512,
                "70 MB → 9 MB (17 KB each, and up to 140 KB while a request body arrives)",
                "Fewer concurrent clients."
            );
        /// Maximum managed objects per tenant. Exceeding it returns 422. The last tenth is
        /// [reserved](inputs.md#devices) for administrators and for users that have created few. The gateway keeps the
        /// ids, names and links of all objects in memory.
        pub objects_per_tenant: usize = 100_000, Number(1..=10_000_000),
            small(10_000, "64 MB → 6 MB (0.6 KB each)", "Fewer devices and other managed objects.");
        /// Maximum links between managed objects per tenant. Exceeding it returns 422.
        pub links_per_tenant: usize = 1_000_000, Number(1..=100_000_000),
            small(20_000, "530 MB → 11 MB (0.5 KB each)", "Fewer links between managed objects.");
        /// Maximum children per managed object, counting child devices, assets and additions together. Exceeding it
        /// returns 422.
        pub children_per_object: usize = 10_000, Number(1..=1_000_000);
        /// Maximum ancestors per managed object. A link that would exceed it gets 422. If a subscription includes
        /// children, an event or alarm of an object with more ancestors also gets 422.
        pub ancestors: usize = 1_000, Number(1..=100_000);
        /// Maximum external ids per managed object. Exceeding it returns 422.
        pub external_ids_per_object: usize = 100, Number(1..=10_000);
        /// Maximum number of tenants. Exceeding it returns 422. Removed tenants count, because their names stay
        /// reserved.
        pub tenants: usize = 100, Number(1..=10_000);
        /// Maximum users per tenant. Exceeding it returns 422.
        pub users_per_tenant: usize = 1_000, Number(1..=10_000);
        /// Maximum subscriptions per tenant. Exceeding it returns 422.
        pub subscriptions_per_tenant: usize = 10_000, Number(1..=1_000_000),
            small(2_000, "13 MB → 3 MB (1.3 KB each)", "Fewer subscriptions.");
        /// Maximum [inputs](inputs.md) per tenant. Exceeding it returns 422.
        pub inputs_per_tenant: usize = 2_000, Number(1..=100_000);
        /// Maximum waiting and held messages of [all inputs together](inputs.md#the-limit-on-all-inputs).
        pub input_messages: u64 = 500_000, Number(100..=100_000_000),
            small(60_000, "75 MB → 9 MB (0.15 KB each)", "Inputs evict or refuse messages sooner.");
        /// Memory for a tenant's [announcements](discovery.md#limits). All tenants together get a quarter more.
        pub announcement_bytes: usize = 64 * MIB as usize, Number(MIB..=GIB),
            small(16 * MIB as usize, "71 MB → 18 MB per tenant", "Fewer discovered values.");
        /// Maximum queues per tenant. A consumer that would create another queue gets 503. Storing settings for more
        /// queues returns 422.
        pub topics_per_tenant: usize = 10_000, Number(1..=1_000_000);
        /// Maximum consumers per queue. A new consumer beyond that gets 503.
        pub consumers_per_topic: usize = 1_000, Number(1..=10_000);
        /// Maximum clients per shared consumer. A further client gets 503.
        pub clients_per_consumer: usize = 100, Number(1..=1_000);
        /// Maximum outputs across all tenants. Exceeding it returns 422.
        pub push_consumers: usize = 1_000, Number(1..=10_000);
        /// Maximum requests per tenant in the processing queue. Further requests wait (backpressure).
        pub admission: usize = 4_096, Number(1..=1_000_000);
        /// Timeout for receiving a request's headers, and again for its body. A header timeout closes the connection,
        /// and a body timeout returns 408. It is also the longest pause within an MQTT packet above 8 KiB. If the
        /// gateway rejects a request before its body has arrived, the client has 5 seconds to send the rest. Idle
        /// connections are closed after 10 minutes, or after this timeout if `limits.connections` is reached.
        pub request_seconds: u64 = 30, Number(1..=3_600);
        /// Memory for responses above 64 KiB that clients have not read yet. When it is used up, read requests get 503
        /// with `Retry-After`, and requests that changed data get their status code without a body. A second budget of
        /// this size covers [unread messages and other connection buffers](broker.md#connection-limits), and can be
        /// exceeded by as much again.
        pub unsent_bytes: usize = 64 * MIB as usize, Number(MIB..=GIB),
            small(4 * MIB as usize, "200 MB → 13 MB", "Fewer concurrent large responses and messages to slow clients.");
        /// Minimum rate at which a client must read a response. A client that stays below it for
        /// `limits.request_seconds` is disconnected. Responses that fit in the connection's buffers (at least 128 KiB)
        /// are never cut off.
        pub answer_bytes_per_second: u64 = 16 * KIB, Number(1..=MIB);
    }
}

settings! {
    /// The queues of outputs and consumers. You can override the quota and the time to live
    /// [per queue or per tenant](queues.md#settings).
    pub struct BacklogConfig as "backlog" {
        /// Maximum size of the backlog of a queue from Cumulocity's API or NGSI-LD, and of an input. The
        /// [queue's policy](queues.md#when-a-queue-is-full) determines what happens at the limit.
        pub quota_bytes: u64 = 25 * MIB, Number(1..=1_024 * GIB);
        /// Time to live of a message in [the queues that have one](queues.md#settings). A few seconds after it expires,
        /// the message is deleted, whether acknowledged or not. Until then it can still be delivered.
        pub ttl_seconds: u64 = 36 * 60 * 60, Number(1..=1_000_000_000);
        /// Memory for caching the newest waiting messages of all queues. Older messages are read from disk.
        pub tail_bytes: usize = 16 * MIB as usize, Number(0..=GIB),
            small(MIB as usize, "17 MB → 1 MB", "Lagging consumers read from disk sooner, which is slower.");
        /// Maximum size of a non-persistent queue. At the limit, the oldest message is dropped.
        pub volatile_bytes: u64 = MIB, Number(1..=GIB);
    }
}

settings! {
    /// These keys apply to [WebSocket consumers](../compatibility/cumulocity/consuming.md).
    pub struct ConsumerConfig as "consumer" {
        /// Maximum unacknowledged messages in flight per connection. At the limit, delivery pauses until the client
        /// acknowledges some.
        pub window: usize = 1_000, Number(1..=10_000);
        /// Idle timeout. The gateway closes a connection after this long without a message in either direction or a
        /// [ping or pong](../compatibility/cumulocity/consuming.md#pings) from the client. It also disconnects a
        /// [dashboard](../compatibility/cumulocity/dashboards.md#limits) that has stopped reading for this long.
        pub idle_seconds: u64 = 300, Number(1..=86_400);
        /// Timeout for an unresponsive peer. The gateway then closes the connection, so that the consumer can
        /// reconnect. It also applies to a [hung client](consumers.md#hung-clients) of a shared consumer.
        pub dead_seconds: u64 = 30, Number(1..=3_600);
    }
}

settings! {
    /// These keys apply to [outputs](outputs.md). The networks, CAs, timeout and retry interval also apply to bridges,
    /// and to inputs that read [another broker](inputs.md#other-brokers).
    pub struct OutgoingConfig as "push" {
        /// Networks in which endpoints are allowed, even over plain HTTP or plain MQTT, such as
        /// `10.1.0.0/16,fd00::/8,127.0.0.1`. All other endpoints must be on the public internet, or be
        /// [allowed by an operator](outputs.md#allowed-addresses).
        pub allowed_networks: Option<String> = None, Networks;
        /// Forbids operators to allow private destinations, and ignores those that they have allowed. Only
        /// `push.allowed_networks` then applies.
        pub lock_destinations: bool = false, Flag;
        /// Allows plain HTTP and plain MQTT to the public internet. This exposes messages and credentials to the
        /// network.
        pub allow_plain: bool = false, Flag;
        /// PEM file with CA certificates to trust instead of the system's.
        pub ca: Option<PathBuf> = None, Path;
        /// Maximum concurrent HTTP requests to one scheme, host and port, across all consumers. Further requests wait.
        pub connections_per_endpoint: usize = 4, Number(1..=1_000);
        /// Timeout for an HTTP request, including the time to connect. If an MQTT broker acknowledges nothing for this
        /// long, all messages in flight to it count as failed. A large message gets
        /// [more time](outputs.md#when-an-endpoint-fails).
        pub timeout_seconds: u64 = 30, Number(1..=600);
        /// Maximum backoff between attempts, unless the endpoint asks for a longer delay.
        pub retry_seconds: u64 = 60, Number(1..=86_400);
        /// Maximum number of [dead letters](outputs.md#dead-letters) per output.
        pub dead_letters: usize = 1_000, Number(1..=10_000);
        /// Maximum total size of one output's dead letters.
        pub dead_letter_bytes: u64 = 8 * MIB, Number(KIB..=256 * MIB);
    }
}

settings! {
    /// A *component* is a plugin's WebAssembly file, and an *instance* is a running copy of a plugin with its settings.
    /// A *call* passes a batch of messages to an instance. A call that exceeds a limit is a
    /// [plugin failure](plugins.md#when-a-plugin-fails) for the message being processed.
    pub struct PluginsConfig as "plugins" {
        /// A file `NAME.wasm` in this directory replaces the [built-in plugin](plugins.md#built-in-plugins) of that
        /// name, including `type-filter` and `fragments-to-copy`.
        pub builtin_dir: Option<PathBuf> = None, Path;
        /// Directory with [precompiled plugins](#compile-plugins-elsewhere), which the gateway then does not need to
        /// compile. It must be writable only by root or the gateway's user.
        pub compiled_dir: Option<PathBuf> = None, Path;
        /// How plugins run. `cranelift` compiles them to machine code, and the gateway refuses to start where that is
        /// not supported. `pulley` [interprets](#interpreted-plugins) them. `auto` compiles where possible and
        /// interprets elsewhere.
        pub engine: PluginEngine = PluginEngine::Auto, Choice(&["auto", "cranelift", "pulley"]);
        /// The [budget](plugins.md#memory) for the instances, state, keys and lookup tables of all plugins together. A
        /// new use or table that does not fit is refused. The default rises by what higher values of
        /// `plugins.memory_bytes`, `plugins.script_memory_bytes`, `plugins.state_memory_bytes` and `plugins.instances`
        /// need.
        pub total_memory_bytes: usize = 256 * MIB as usize, Number(8 * MIB..=MAX_BUDGET_BYTES),
            small(96 * MIB as usize, "268 MB → 101 MB, for all plugins and tables", "Fewer large plugins and tables.");
        /// Maximum memory of one instance. Requesting more is a failure.
        pub memory_bytes: usize = 64 * MIB as usize, Number(64 * KIB..=GIB),
            small(16 * MIB as usize, "67 MB → 17 MB per component", "Too little for components from jco.");
        /// Maximum memory of one instance of a JavaScript plugin. The JavaScript engine itself needs about 1.5 MB.
        pub script_memory_bytes: usize = 32 * MIB as usize, Number(64 * KIB..=GIB),
            small(8 * MIB as usize, "34 MB → 8 MB per script", "JavaScript plugins can keep less data.");
        /// Maximum stack size of one call. Exceeding it is a failure.
        pub stack_bytes: usize = 256 * KIB as usize, Number(16 * KIB..=8 * MIB);
        /// Maximum CPU time that a plugin spends on one message. Exceeding it is a failure.
        pub call_ms: u64 = 50, Number(1..=60_000);
        /// Maximum CPU time to start and configure an instance. If `plugins.call_ms` is higher, that limit applies
        /// instead. If the limit is exceeded, a new plugin or subscription is refused. For an existing subscription,
        /// the plugin is unavailable until the gateway restarts.
        pub configure_ms: u64 = 1000, Number(1..=60_000);
        /// Maximum size of one message that a transform returns. Exceeding it is a failure.
        pub output_bytes: usize = MIB as usize, Number(1..=256 * MIB);
        /// Maximum total size of the results of one call. Exceeding it is a failure.
        pub copy_bytes: usize = 4 * MIB as usize, Number(1..=256 * MIB);
        /// Maximum number of stateful instances, which can
        /// [keep state in their memory](plugins.md#state-in-the-instance), across all subscriptions and tenants. A
        /// subscription that would exceed it is refused. The gateway also caches up to this many stateless instances.
        /// If more are needed, some are recreated for each message, which costs CPU time. An instance uses about 0.1
        /// MB, or 0.5 MB for JavaScript.
        pub instances: usize = 1_000, Number(1..=10_000),
            small(
                100,
                "100 MB → 10 MB (0.1 MB each, 0.5 MB for JavaScript)",
                "Fewer stateful plugins. Slower if subscriptions use many different plugin settings."
            );
        /// An unused stateless instance is removed after this time. A stateful instance lives as long as its
        /// subscription, unless [memory](plugins.md#memory) is short.
        pub idle_seconds: u64 = 60, Number(1..=86_400);
        /// Maximum size of a component, whether uploaded or in `plugins.builtin_dir`. A larger one is refused. Python
        /// components need about 20 MB.
        pub max_bytes: u64 = 32 * MIB, Number(64 * KIB..=256 * MIB),
            small(4 * MIB, "34 MB → 4 MB per upload", "No components from Python or jco.");
        /// Maximum number of WebAssembly core modules (the parts that a component consists of) that one component can
        /// instantiate. Unrelated to `plugins.instances`. A component that needs more fails when it is configured.
        /// Python components need up to 100.
        pub max_instances: usize = 128, Number(1..=1_000);
        /// Maximum CPU time to compile one component. A component that needs more is refused.
        pub compile_seconds: u64 = 300, Number(1..=3_600);
        /// Maximum memory to compile one component. A component that needs more is refused. You can
        /// [compile it elsewhere](#compile-plugins-elsewhere).
        pub compile_bytes: u64 = 1_024 * MIB, Number(64 * MIB..=64 * GIB),
            // Compiling the JavaScript engine allocates 160 MiB, of which half is used.
            small(
                192 * MIB,
                "1 GB → 200 MB while a plugin is compiled",
                "Large plugins must be [compiled elsewhere](#compile-plugins-elsewhere)."
            );
        /// Minimum number of messages that a [canary](plugins.md#canaries) must process before the gateway can roll it
        /// back automatically.
        pub canary_messages: u64 = 20, Number(1..=1_000_000);
        /// A canary is [rolled back](plugins.md#automatic-rollback) if its failure rate exceeds this value and it fails
        /// more often than the current version.
        pub canary_fault_percent: u64 = 5, Number(0..=100);
        /// Maximum plugin versions per tenant. Further uploads get 422 until you delete some.
        pub versions_per_tenant: u64 = 200, Number(1..=10_000);
        /// Maximum total size of a tenant's plugins. An upload that would exceed it gets 422. Plugins are stored in the
        /// database and count towards `store.max_bytes`.
        pub tenant_bytes: u64 = 128 * MIB, Number(1..=1_024 * GIB),
            small(64 * MIB, "179 MB → 89 MB for a site file with plugins", "Fewer versions of large plugins.");
        /// Maximum backoff between retries of [held messages](plugins.md#held-messages).
        pub retry_seconds: u64 = 300, Number(1..=86_400);
        /// After this many failed calls, or this many consecutive messages with an error, within
        /// `plugins.quarantine_seconds`, a use of a plugin is [quarantined](plugins.md#quarantine) unless it works for
        /// some source.
        pub quarantine_faults: u32 = 20, Number(1..=1_000_000);
        /// Time window for `plugins.quarantine_faults`, and how long a plugin is then not called for the sources on
        /// which it crashed. A rule's expression that exceeds a limit is suspended for as long.
        pub quarantine_seconds: u64 = 60, Number(1..=86_400);
        /// Maximum objects or messages that a decoder or processor makes of one message. Exceeding it is a fault of the
        /// message.
        pub results_per_message: usize = 1_000, Number(1..=10_000);
        /// Maximum state of a plugin for one source, or value of one key. Exceeding it is a fault of the message,
        /// except that the `state` of a JavaScript filter or transform then
        /// [stays in its instance](plugins.md#state-in-the-instance).
        pub state_bytes: usize = 64 * KIB as usize, Number(1..=1_048_576);
        /// Maximum sources for which one decoder or processor has state or a timer. Exceeding it is a fault of the
        /// message. By default, only the limits on bytes matter.
        pub state_sources: usize = 10_000_000, Number(1..=10_000_000);
        /// Maximum state and keys of one use of a plugin, for all its sources together. At
        /// [this limit](plugins.md#when-the-state-is-full), the message of a new source is a fault.
        pub state_total_bytes: usize = 48 * MIB as usize, Number(1_024..=1_073_741_824);
        /// Maximum [state](plugins.md#state) and keys of all plugins together, beyond the share that each use has. One
        /// use can take two thirds of what the others leave. Exceeding it is a fault of the message.
        pub state_memory_bytes: usize = 128 * MIB as usize, Number(1_024..=1_073_741_824),
            small(48 * MIB as usize, "134 MB → 50 MB", "Less state and fewer keys.");
        /// Maximum timers that run per second and subscription. Further timers run late.
        pub wakeups_per_second: u32 = 2_000, Number(1..=100_000);
    }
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

    /// Whether this machine interprets plugins, by choice or because Cranelift has no backend for it.
    #[must_use]
    pub fn is_interpreted(self) -> bool {
        let has_compiler_backend = matches!(std::env::consts::ARCH, "x86_64" | "aarch64" | "riscv64" | "s390x");
        self == Self::Pulley || !has_compiler_backend
    }
}

settings! {
    /// How long objects are kept.
    pub struct RetentionConfig as "retention" {
        /// Measurements whose `time` is older than this are deleted, and so is the history of on/off and text values.
        /// No notifications are sent. If it is unset, they are [kept for two years](history.md#retention), or for at
        /// least 60 days if space runs low. A time that an operator sets in the running gateway overrides it.
        pub measurements_days: Option<u64> = None, Number(1..=36_500);
        /// Events whose `time` is older than this are deleted. If it is unset, they are kept as long as measurements.
        pub events_days: Option<u64> = None, Number(1..=36_500);
        /// The same for alarms with the status CLEARED. Open alarms are kept.
        pub alarms_days: Option<u64> = None, Number(1..=36_500);
        /// Retention time for operations, counted from their creation time.
        pub operations_days: u64 = 60, Number(1..=36_500);
        /// Retention time for the entries of the [audit log](audit.md#retention).
        pub audit_days: u64 = 730, Number(1..=36_500);
        /// Maximum size of each tenant's audit log. It never takes more than a sixteenth of `store.max_bytes`.
        pub audit_bytes: u64 = 8 * MIB, Number(65_536..=64 * MIB);
        /// What to do when the store fills up. `refuse` returns 507. `delete-oldest`
        /// [deletes the oldest measurements and events](storage.md#delete-the-oldest-data-when-the-store-is-full) once
        /// the store, without queued messages, is above 90 % of its capacity.
        pub when_full: FullStorePolicy = FullStorePolicy::Refuse, Choice(&["refuse", "delete-oldest"]);
    }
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

settings! {
    /// See [Storage](storage.md) for the database and its files.
    pub struct StoreConfig as "store" {
        /// Maximum size of the database. A request that would exceed it gets 507. Deleting, acknowledging and
        /// unsubscribing still work.
        pub max_bytes: u64 = 2_048 * MIB, Number(MIB..=1_024 * GIB);
        /// Disk space that the gateway keeps for deleting, acknowledging and replacing retained messages. It allocates
        /// half of it, up to 4 MiB, and leaves the rest free. A request that would use it gets 507. If you set it below
        /// 16 MiB, deleting and acknowledging may fail on a full disk.
        pub reserve_bytes: u64 = 16 * MIB, Number(0..=1_024 * GIB);
        /// Maximum size of the write-ahead log. Above this size, running list requests and backups are cancelled with
        /// 503, and the log is emptied. With the default limits, one transaction can exceed the size by up to 64 MiB.
        /// While another program reads the database, the log cannot be emptied, and can grow until only
        /// `store.reserve_bytes` of disk space is left. A later write empties it after that program has finished.
        // The write-ahead log always takes at least 4 MiB.
        pub wal_bytes: u64 = 64 * MIB, Number(8 * MIB..=1_024 * GIB);
        /// Timeout for reading a list. A slower request is cancelled with 503. An
        /// [NGSI-LD scan](../compatibility/ngsi-ld-queries.md#limits) may take six times as long.
        pub read_seconds: u64 = 10, Number(1..=3_600);
        /// How often the gateway looks for old measurements to [seal](storage.md#sealed-history). With 0, only
        /// `tidegate compact` seals them.
        pub seal_interval_seconds: u64 = 600, Number(0..=86_400);
        /// Size of the database page cache. The write connection gets this size or 2 MiB, whichever is smaller. Each of
        /// about 14 read connections gets a quarter of this size.
        pub cache_bytes: u64 = 8_000 * KIB, Number(64 * KIB..=GIB),
            small(512 * KIB, "31 MB → 2 MB over all database connections", "Slower list and chart queries.");
        /// Maximum time to delay a database commit so that concurrent requests share one flush (group commit). This
        /// [reduces flash wear](storage.md#flash-wear).
        // The writer counts as stuck after 10 s.
        pub max_commit_delay_ms: u64 = 0, Number(0..=5_000);
        /// When data is flushed to disk. `commit` flushes before the gateway confirms a request. `second` flushes once
        /// per second, so [a power cut can lose the last second](storage.md#what-a-crash-can-lose).
        pub durability: Durability = Durability::Commit, Choice(&["commit", "second"]);
        /// [Copies the database](backups.md#undo-an-upgrade) within the data directory before a newer version migrates
        /// it. If unset, the upgrade goes on without a copy that does not fit or takes too long. With `true`, the start
        /// fails if the copy cannot be made.
        pub backup_before_upgrade: Option<bool> = None, Flag;
        /// [Recovers](storage.md#recover-a-damaged-database) a damaged database at startup, and in the degraded mode
        /// while the gateway runs. With `false`, nothing is recovered, and damage prevents the start.
        pub recover_at_start: bool = true, Flag;
    }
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

settings! {
    /// The web console.
    pub struct ConsoleConfig as "console" {
        /// Serves the [web console](../guide/console.md) at `/console/`, and redirects browsers there from `/`. With
        /// `false`, these paths return 404, and the broker keeps no
        /// [recent messages](broker.md#look-at-topics-and-last-messages). The API that the console uses stays
        /// available.
        pub enabled: bool = true, Flag;
    }
}

settings! {
    /// The `/metrics` endpoint.
    pub struct MetricsConfig as "metrics" {
        /// Serves `/metrics` without authentication. Otherwise it requires `ROLE_TIDEGATE_METRICS_READ` or
        /// `ROLE_TIDEGATE_OPERATOR`. The metrics contain the names of tenants, queues and consumers.
        pub public: bool = false, Flag;
        /// Maximum number of queues with per-queue metrics. Those with the largest backlogs are chosen, and
        /// `tidegate_topics_left_out` counts the rest. The same limit applies to inputs, where those with problems come
        /// first.
        pub topics: usize = 1_000, Number(0..=1_000_000);
        /// Maximum number of consumers with per-consumer metrics, across all queues. Those with the largest backlogs
        /// are chosen, and `tidegate_consumers_left_out` counts the rest.
        pub consumers: usize = 1_000, Number(0..=1_000_000);
    }
}

settings! {
    /// Logging.
    pub struct LogConfig as "log" {
        /// The log level, or a level for each module.
        pub(crate) filter: String = "info".into(), Filter;
        /// The log format: plain text, or one JSON object per line.
        pub(crate) format: LogFormat = LogFormat::Text, Choice(&["text", "json"]);
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
