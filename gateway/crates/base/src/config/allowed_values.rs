//! The configuration keys and the values that each accepts. Each source is validated before merging, so that an error
//! can name the source.

use std::fmt;
use std::net::Ipv6Addr;
use std::ops::RangeInclusive;

use ::config::{Value, ValueKind};
use rustls::pki_types::ServerName;
use tracing_subscriber::filter::Targets;

use super::ListenAddr;
use crate::net::outgoing_connections::Networks;

/// The values that a key accepts.
#[derive(Debug)]
pub(super) enum ValueRule {
    /// A whole number.
    Number(RangeInclusive<u64>),
    /// An IP address and a port, or `off`.
    Address,
    /// `true` or `false`.
    Flag,
    /// An absolute `http` or `https` URL.
    Url,
    /// Origins of web pages, separated by commas.
    Origins,
    /// Networks and addresses, separated by commas.
    Networks,
    /// DNS names and IP addresses, separated by commas.
    Hosts,
    /// Kafka brokers, separated by commas.
    Brokers,
    /// Names or paths, separated by commas.
    Items,
    /// Text that is not empty.
    Text,
    /// Like `Text`, but errors do not quote it.
    Secret,
    /// A path.
    Path,
    /// Hours and minutes.
    TimeOfDay,
    /// The name of a tenant.
    Tenant,
    /// The name of a user, optionally after a tenant and a slash.
    User,
    /// A log filter.
    Filter,
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// Where a value comes from. Values from the environment are always strings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigSource {
    File,
    Environment,
}

const KIB: u64 = 1_024;
const MIB: u64 = 1_024 * KIB;
const GIB: u64 = 1_024 * MIB;
/// Budgets are counted in a `usize`, which must also hold the message that exceeds one.
const MAX_BUDGET_BYTES: u64 = if cfg!(target_pointer_width = "64") { 16 * GIB } else { 4_000 * MIB };
const YEAR_SECONDS: u64 = 365 * 86_400;

/// All keys. The upper bound of a byte range is the point where the value stops limiting anything on a gateway with a
/// few gigabytes of memory.
pub(super) const KEYS: &[(&str, ValueRule)] = &[
    ("network.lan", ValueRule::Flag),
    ("network.tls", ValueRule::Flag),
    ("network.tls_names", ValueRule::Hosts),
    ("http.addr", ValueRule::Address),
    ("http.https_addr", ValueRule::Address),
    ("http.tls_cert", ValueRule::Path),
    ("http.tls_key", ValueRule::Path),
    ("http.allow_plain", ValueRule::Flag),
    ("http.public_url", ValueRule::Url),
    ("http.cors_origins", ValueRule::Origins),
    ("mqtt.addr", ValueRule::Address),
    ("mqtt.mqtts_addr", ValueRule::Address),
    ("mqtt.allow_plain", ValueRule::Flag),
    ("mqtt.client_ca", ValueRule::Path),
    ("mqtt.client_tenant", ValueRule::Tenant),
    ("mqtt.anonymous_user", ValueRule::User),
    ("mqtt.payload_bytes", ValueRule::Number(KIB..=16 * MIB)),
    ("mqtt.memory_bytes", ValueRule::Number(MIB..=MAX_BUDGET_BYTES)),
    ("mqtt.retained_bytes", ValueRule::Number(KIB..=MAX_BUDGET_BYTES)),
    ("mqtt.sessions_per_tenant", ValueRule::Number(1..=1_000_000)),
    ("mqtt.subscriptions_per_client", ValueRule::Number(1..=50_000)),
    ("mqtt.queue_bytes", ValueRule::Number(KIB..=MAX_BUDGET_BYTES)),
    ("mqtt.queue_seconds", ValueRule::Number(1..=YEAR_SECONDS)),
    ("mqtt.session_seconds", ValueRule::Number(1..=10 * YEAR_SECONDS)),
    ("mqtt.in_flight", ValueRule::Number(1..=1_024)),
    ("mqtt.keep_alive_seconds", ValueRule::Number(0..=65_535)),
    ("limits.profile", ValueRule::Choice(&["standard", "small"])),
    ("limits.body_bytes", ValueRule::Number(1..=256 * MIB)),
    ("limits.bulk_bytes", ValueRule::Number(1..=256 * MIB)),
    ("limits.binary_bytes", ValueRule::Number(1..=GIB)),
    ("limits.frame_bytes", ValueRule::Number(256..=64 * MIB)),
    ("limits.fan_out_messages", ValueRule::Number(1..=10_000_000)),
    ("limits.fan_out_bytes", ValueRule::Number(1_024..=268_435_456)),
    // serde_json stops at 128 levels.
    ("limits.json_depth", ValueRule::Number(1..=127)),
    ("limits.json_nodes", ValueRule::Number(1_000..=100_000_000)),
    ("limits.bulk_count", ValueRule::Number(1..=1_000_000)),
    ("limits.connections", ValueRule::Number(1..=1_000_000)),
    ("limits.objects_per_tenant", ValueRule::Number(1..=10_000_000)),
    ("limits.links_per_tenant", ValueRule::Number(1..=100_000_000)),
    ("limits.children_per_object", ValueRule::Number(1..=1_000_000)),
    ("limits.ancestors", ValueRule::Number(1..=100_000)),
    ("limits.external_ids_per_object", ValueRule::Number(1..=10_000)),
    ("limits.tenants", ValueRule::Number(1..=10_000)),
    ("limits.users_per_tenant", ValueRule::Number(1..=10_000)),
    ("limits.subscriptions_per_tenant", ValueRule::Number(1..=1_000_000)),
    ("limits.inputs_per_tenant", ValueRule::Number(1..=100_000)),
    ("limits.input_messages", ValueRule::Number(100..=100_000_000)),
    ("limits.announcement_bytes", ValueRule::Number(MIB..=GIB)),
    ("limits.topics_per_tenant", ValueRule::Number(1..=1_000_000)),
    ("limits.consumers_per_topic", ValueRule::Number(1..=10_000)),
    ("limits.clients_per_consumer", ValueRule::Number(1..=1_000)),
    ("limits.push_consumers", ValueRule::Number(1..=10_000)),
    ("limits.admission", ValueRule::Number(1..=1_000_000)),
    ("limits.request_seconds", ValueRule::Number(1..=3_600)),
    ("limits.unsent_bytes", ValueRule::Number(MIB..=GIB)),
    ("limits.answer_bytes_per_second", ValueRule::Number(1..=MIB)),
    ("backlog.quota_bytes", ValueRule::Number(1..=1_024 * GIB)),
    ("backlog.ttl_seconds", ValueRule::Number(1..=1_000_000_000)),
    ("backlog.tail_bytes", ValueRule::Number(0..=GIB)),
    ("backlog.volatile_bytes", ValueRule::Number(1..=GIB)),
    ("consumer.window", ValueRule::Number(1..=10_000)),
    ("consumer.idle_seconds", ValueRule::Number(1..=86_400)),
    ("consumer.dead_seconds", ValueRule::Number(1..=3_600)),
    ("rules.max_rules", ValueRule::Number(1..=1_000_000)),
    ("rules.max_instances", ValueRule::Number(1..=1_000_000)),
    ("rules.max_timers", ValueRule::Number(1..=10_000_000)),
    ("rules.firings_per_minute", ValueRule::Number(1..=1_000_000)),
    ("commands.max_pending", ValueRule::Number(1..=1_000_000)),
    ("commands.per_second", ValueRule::Number(1..=1_000_000)),
    ("commands.timeout_seconds", ValueRule::Number(1..=86_400)),
    ("push.allowed_networks", ValueRule::Networks),
    ("push.lock_destinations", ValueRule::Flag),
    ("push.allow_plain", ValueRule::Flag),
    ("push.ca", ValueRule::Path),
    ("push.connections_per_endpoint", ValueRule::Number(1..=1_000)),
    ("push.timeout_seconds", ValueRule::Number(1..=600)),
    ("push.retry_seconds", ValueRule::Number(1..=86_400)),
    ("push.dead_letters", ValueRule::Number(1..=10_000)),
    ("push.dead_letter_bytes", ValueRule::Number(KIB..=256 * MIB)),
    ("plugins.builtin_dir", ValueRule::Path),
    ("plugins.compiled_dir", ValueRule::Path),
    ("plugins.engine", ValueRule::Choice(&["auto", "cranelift", "pulley"])),
    ("plugins.total_memory_bytes", ValueRule::Number(8 * MIB..=MAX_BUDGET_BYTES)),
    ("plugins.memory_bytes", ValueRule::Number(64 * KIB..=GIB)),
    ("plugins.script_memory_bytes", ValueRule::Number(64 * KIB..=GIB)),
    ("plugins.stack_bytes", ValueRule::Number(16 * KIB..=8 * MIB)),
    ("plugins.call_ms", ValueRule::Number(1..=60_000)),
    ("plugins.configure_ms", ValueRule::Number(1..=60_000)),
    ("plugins.output_bytes", ValueRule::Number(1..=256 * MIB)),
    ("plugins.copy_bytes", ValueRule::Number(1..=256 * MIB)),
    ("plugins.instances", ValueRule::Number(1..=10_000)),
    ("plugins.idle_seconds", ValueRule::Number(1..=86_400)),
    ("plugins.max_bytes", ValueRule::Number(64 * KIB..=256 * MIB)),
    ("plugins.max_instances", ValueRule::Number(1..=1_000)),
    ("plugins.compile_seconds", ValueRule::Number(1..=3_600)),
    ("plugins.compile_bytes", ValueRule::Number(64 * MIB..=64 * GIB)),
    ("plugins.canary_messages", ValueRule::Number(1..=1_000_000)),
    ("plugins.canary_fault_percent", ValueRule::Number(0..=100)),
    ("plugins.versions_per_tenant", ValueRule::Number(1..=10_000)),
    ("plugins.tenant_bytes", ValueRule::Number(1..=1_024 * GIB)),
    ("plugins.retry_seconds", ValueRule::Number(1..=86_400)),
    ("plugins.quarantine_faults", ValueRule::Number(1..=1_000_000)),
    ("plugins.quarantine_seconds", ValueRule::Number(1..=86_400)),
    ("plugins.results_per_message", ValueRule::Number(1..=10_000)),
    ("plugins.state_bytes", ValueRule::Number(1..=1_048_576)),
    ("plugins.state_sources", ValueRule::Number(1..=10_000_000)),
    ("plugins.state_total_bytes", ValueRule::Number(1_024..=1_073_741_824)),
    ("plugins.state_memory_bytes", ValueRule::Number(1_024..=1_073_741_824)),
    ("plugins.wakeups_per_second", ValueRule::Number(1..=100_000)),
    ("dsh.streams", ValueRule::Number(1..=10_000)),
    ("dsh.api_clients", ValueRule::Number(1..=10_000)),
    ("dsh.messages_per_second", ValueRule::Number(1..=1_000_000)),
    ("dsh.mqtts_port", ValueRule::Number(0..=65_535)),
    ("dsh.stalled_seconds", ValueRule::Number(1..=3_600)),
    ("dsh.record_bytes", ValueRule::Number(1_024..=16 * MIB)),
    ("dsh.latest_bytes", ValueRule::Number(1_024..=MAX_BUDGET_BYTES)),
    ("kafka.bootstrap_servers", ValueRule::Brokers),
    ("kafka.tls", ValueRule::Flag),
    ("kafka.ca", ValueRule::Path),
    ("kafka.client_cert", ValueRule::Path),
    ("kafka.client_key", ValueRule::Path),
    ("kafka.sasl_mechanism", ValueRule::Choice(&["none", "plain", "scram-sha-256", "scram-sha-512"])),
    ("kafka.username", ValueRule::Text),
    ("kafka.password", ValueRule::Secret),
    ("kafka.properties_file", ValueRule::Path),
    ("kafka.acknowledge", ValueRule::Choice(&["disk", "cluster"])),
    ("kafka.spool_bytes", ValueRule::Number(64 * KIB..=MAX_BUDGET_BYTES)),
    ("kafka.timeout_seconds", ValueRule::Number(1..=600)),
    ("kafka.discovery_seconds", ValueRule::Number(1..=3_600)),
    ("kafka.replication_factor", ValueRule::Number(0..=32_767)),
    ("ngsi.auth", ValueRule::Choice(&["basic", "none"])),
    ("ngsi.allow_open", ValueRule::Flag),
    ("ngsi.tenants", ValueRule::Number(1..=100_000)),
    ("ngsi.contexts", ValueRule::Path),
    ("ngsi.fetch_contexts", ValueRule::Flag),
    ("ngsi.mirror", ValueRule::Flag),
    ("influx.addr", ValueRule::Address),
    ("influx.https_addr", ValueRule::Address),
    ("influx.own_database", ValueRule::Text),
    ("influx.series_per_tenant", ValueRule::Number(4..=1_000_000)),
    ("influx.values_per_tag", ValueRule::Number(1..=1_000_000)),
    ("influx.query_seconds", ValueRule::Number(1..=86_400)),
    ("influx.query_bytes", ValueRule::Number(64 * KIB..=GIB)),
    ("retention.measurements_days", ValueRule::Number(1..=36_500)),
    ("retention.events_days", ValueRule::Number(1..=36_500)),
    ("retention.alarms_days", ValueRule::Number(1..=36_500)),
    ("retention.operations_days", ValueRule::Number(1..=36_500)),
    ("retention.audit_days", ValueRule::Number(1..=36_500)),
    ("retention.audit_bytes", ValueRule::Number(65_536..=64 * MIB)),
    ("retention.when_full", ValueRule::Choice(&["refuse", "delete-oldest"])),
    ("store.max_bytes", ValueRule::Number(MIB..=1_024 * GIB)),
    ("store.reserve_bytes", ValueRule::Number(0..=1_024 * GIB)),
    // The write-ahead log always takes at least 4 MiB.
    ("store.wal_bytes", ValueRule::Number(8 * MIB..=1_024 * GIB)),
    ("store.read_seconds", ValueRule::Number(1..=3_600)),
    ("store.seal_interval_seconds", ValueRule::Number(0..=86_400)),
    ("store.cache_bytes", ValueRule::Number(64 * KIB..=GIB)),
    // The writer counts as stuck after 10 s.
    ("store.max_commit_delay_ms", ValueRule::Number(0..=5_000)),
    ("store.durability", ValueRule::Choice(&["commit", "second"])),
    ("store.backup_before_upgrade", ValueRule::Flag),
    ("store.recover_at_start", ValueRule::Flag),
    ("backup.directory", ValueRule::Path),
    ("backup.time", ValueRule::TimeOfDay),
    ("backup.keep", ValueRule::Number(0..=1_000)),
    ("backup.history", ValueRule::Flag),
    ("backup.recipient", ValueRule::Text),
    ("rollouts.accept_from", ValueRule::Text),
    ("rollouts.environment", ValueRule::Items),
    ("rollouts.files", ValueRule::Items),
    ("startup.on_site_error", ValueRule::Choice(&["auto", "stop", "continue"])),
    ("console.enabled", ValueRule::Flag),
    ("metrics.public", ValueRule::Flag),
    ("metrics.topics", ValueRule::Number(0..=1_000_000)),
    ("metrics.consumers", ValueRule::Number(0..=1_000_000)),
    ("log.filter", ValueRule::Filter),
    ("log.format", ValueRule::Choice(&["text", "json"])),
];

/// The rule for a key, or `None` if the key is unknown.
pub(super) fn rule_for(key: &str) -> Option<&'static ValueRule> {
    KEYS.iter().find(|(known_key, _)| *known_key == key).map(|(_, rule)| rule)
}

/// The range of a numeric key, for code that accepts the same setting from another source.
pub fn allowed_range(key: &str) -> RangeInclusive<u64> {
    match rule_for(key) {
        Some(ValueRule::Number(range)) => range.clone(),
        _ => unreachable!("{key} is not a number"),
    }
}

/// The known key that is most similar to `key`, compared with and without its section.
pub(super) fn nearest_key(key: &str) -> &'static str {
    let distance = |known_key: &str| {
        let name = known_key.split_once('.').map_or(known_key, |(_, name)| name);
        strsim::damerau_levenshtein(key, known_key).min(strsim::damerau_levenshtein(key, name))
    };
    KEYS.iter()
        .map(|(known_key, _)| *known_key)
        .min_by_key(|known_key| distance(known_key))
        .expect("invariant: there are keys")
}

impl ValueRule {
    /// Whether the value is a list: a comma-separated string or, in a file, an array.
    pub(super) fn is_list(&self) -> bool {
        matches!(self, Self::Origins | Self::Networks | Self::Hosts | Self::Brokers | Self::Items | Self::Filter)
    }

    /// Whether `value` has the right type and is in range.
    pub(super) fn accepts(&self, value: &Value, source: ConfigSource) -> bool {
        match (self, &value.kind) {
            (Self::Number(range), ValueKind::I64(number)) => {
                u64::try_from(*number).is_ok_and(|number| range.contains(&number))
            }
            (Self::Number(range), ValueKind::String(text)) if source == ConfigSource::Environment => {
                text.parse().is_ok_and(|number| range.contains(&number))
            }
            (Self::Address, ValueKind::String(text)) => text.parse::<ListenAddr>().is_ok(),
            (Self::Flag, ValueKind::Boolean(_)) => true,
            (Self::Flag, ValueKind::String(text)) if source == ConfigSource::Environment => {
                matches!(text.as_str(), "true" | "false")
            }
            // Without a filter, nothing at all would be logged.
            (Self::Filter, ValueKind::Array(items)) if items.is_empty() => false,
            (_, ValueKind::Array(items)) if self.is_list() => {
                items.iter().all(|item| matches!(item.kind, ValueKind::String(_)) && self.accepts(item, source))
            }
            (Self::Url, ValueKind::String(text)) => is_url(text),
            (Self::Origins, ValueKind::String(text)) => text.split(',').all(|origin| is_origin(origin.trim())),
            (Self::Networks, ValueKind::String(text)) => Networks::parse(text).is_some(),
            (Self::Hosts, ValueKind::String(text)) => {
                text.split(',').all(|host| ServerName::try_from(host.trim()).is_ok())
            }
            (Self::Brokers, ValueKind::String(text)) => text.split(',').all(|broker| is_broker(broker.trim())),
            (Self::Path | Self::Items | Self::Text | Self::Secret, ValueKind::String(text)) => {
                !text.is_empty() && !text.contains('\0')
            }
            (Self::TimeOfDay, ValueKind::String(text)) => super::backup::parse_time_of_day(text).is_some(),
            (Self::Tenant, ValueKind::String(text)) => is_tenant(text),
            (Self::User, ValueKind::String(text)) => is_user(text),
            (Self::Filter, ValueKind::String(text)) => !text.is_empty() && text.parse::<Targets>().is_ok(),
            (Self::Choice(words), ValueKind::String(text)) => words.contains(&text.as_str()),
            _ => false,
        }
    }
}

impl fmt::Display for ValueRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(range) => write!(f, "a whole number from {} to {}", range.start(), range.end()),
            Self::Address => f.write_str("an IP address and a port, as in 127.0.0.1:8080, or off"),
            Self::Flag => f.write_str("true or false"),
            Self::Url => {
                f.write_str("an http or https URL without query and fragment, as in https://gateway.example:8443/edge1")
            }
            Self::Origins => f.write_str(
                "http or https origins, in a list or separated by commas, as in \
                 https://a.example,https://b.example:8443",
            ),
            Self::Networks => f.write_str(
                "networks or IP addresses, in a list or separated by commas, as in 10.0.0.0/8,fd00::/8,192.168.1.7",
            ),
            Self::Hosts => f.write_str(
                "ASCII host names or IP addresses without port or wildcard, in a list or separated by commas, as in \
                 gateway.example,10.0.0.7",
            ),
            Self::Items => f.write_str("names or paths, in a list or separated by commas"),
            Self::Brokers => f.write_str(
                "brokers as HOST or HOST:PORT, in a list or separated by commas, as in kafka1.example:9092,10.0.0.7",
            ),
            Self::Text | Self::Secret => f.write_str("non-empty text, which needs quotes in a file"),
            Self::Path => f.write_str("a path"),
            Self::TimeOfDay => f.write_str("hours and minutes in quotes, as in \"03:30\""),
            Self::Tenant => f.write_str("the name of a tenant: lower-case letters and digits"),
            Self::User => f.write_str("a user name as USER or TENANT/USER, as in devices or plant1/devices"),
            Self::Filter => f.write_str("a log filter, as in info or warn,tidegate=debug"),
            Self::Choice(words) => f.write_str(&words.join(" or ")),
        }
    }
}

fn is_tenant(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Whether `text` has the form `USER` or `TENANT/USER`. The user need not exist yet.
fn is_user(text: &str) -> bool {
    let name = match text.split_once('/') {
        Some((tenant, name)) if is_tenant(tenant) => name,
        _ => text,
    };
    !name.is_empty() && !name.contains(|c: char| matches!(c, '/' | ':') || c.is_control())
}

/// Whether `text` is a scheme, a host, and optionally a port and a path. Links are built by appending an absolute path
/// to it.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    rest.is_some_and(|rest| {
        !rest.is_empty()
            && !rest.starts_with('/')
            && rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#@,\"<>\\".contains(&byte))
    })
}

/// Whether `text` is an origin as browsers send it: a URL without a path or a trailing slash.
fn is_origin(text: &str) -> bool {
    is_url(text) && text.bytes().filter(|byte| *byte == b'/').count() == 2
}

/// Whether `text` is a host name, an IPv4 address or an IPv6 address in brackets, with an optional port.
fn is_broker(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        // Container names may contain underscores.
        None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
    };
    is_host && port.is_none_or(|port| !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port != 0))
}
