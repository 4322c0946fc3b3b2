//! Topic settings: quota, time to live, behaviour when full, and gap messages. A topic's own settings override its
//! tenant's, which override the defaults of the topic's [`QueueOrigin`].

use std::collections::{HashMap, HashSet};
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use tidegate_base::config::allowed_range;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, StoreError, Value, WriteConnection};

use super::TopicKey;

/// Whose defaults a queue has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum QueueOrigin {
    /// Messages do not expire, and the queue may use its share of the store.
    Tidegate,
    /// The queue has the quota and the time to live of the configuration, and rejects messages when it is full.
    Cumulocity,
}

impl QueueOrigin {
    fn as_str(self) -> &'static str {
        match self {
            Self::Tidegate => "tidegate",
            Self::Cumulocity => "cumulocity",
        }
    }
}

impl FromStr for QueueOrigin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Tidegate, Self::Cumulocity]
            .into_iter()
            .find(|origin| origin.as_str() == text)
            .ok_or("must be tidegate or cumulocity")
    }
}

/// What happens when a message would exceed its queue's quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum OnFull {
    /// Reject the request and append none of its messages.
    Reject,
    /// Delete the oldest messages.
    EvictOldest,
    /// Park the slowest consumer and drop its backlog.
    Park,
    /// Drop the newest messages that history has, and send them from there later.
    Refill,
}

impl OnFull {
    /// The name used in settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reject => "reject",
            Self::EvictOldest => "evict-oldest",
            Self::Park => "park",
            Self::Refill => "refill",
        }
    }
}

impl FromStr for OnFull {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Reject, Self::EvictOldest, Self::Park, Self::Refill]
            .into_iter()
            .find(|on_full| on_full.as_str() == text)
            .ok_or("must be reject, evict-oldest, park or refill")
    }
}

/// The explicitly configured settings of a queue or a tenant. A queue inherits the others from its tenant, and then
/// from its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct TopicSettings {
    /// Whose defaults the queue has. The queue's first subscription decides that, and a reset does not change it. A
    /// tenant has no origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<QueueOrigin>,
    /// The maximum size of the backlog, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_of("backlog.quota_bytes")))]
    pub quota_bytes: Option<u64>,
    /// The time to live of a message in the backlog. It is then deleted, even if it is unacknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_of("backlog.ttl_seconds")))]
    pub ttl_seconds: Option<u64>,
    /// What happens when the backlog reaches its quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_full: Option<OnFull>,
    /// Whether consumers are notified of messages that they missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap_messages: Option<bool>,
}

fn max_of(setting: &str) -> u64 {
    *allowed_range(setting).end()
}

/// The effective settings of a topic, after inheritance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// See [`TopicSettings::origin`]. The topics of NGSI-LD have Cumulocity's limits.
    pub origin: QueueOrigin,
    /// `None` if only the topic's share of the store limits it.
    pub quota_bytes: Option<u64>,
    /// `None` if messages do not expire.
    pub ttl_seconds: Option<u64>,
    /// Whether the time to live also applies to held messages.
    pub expires_held: bool,
    /// See [`TopicSettings::on_full`].
    pub on_full: OnFull,
    /// See [`TopicSettings::gap_messages`].
    pub gap_messages: bool,
}

/// What a set of settings applies to.
#[derive(Clone, Debug)]
pub(crate) enum SettingsScope {
    /// One topic, which need not exist.
    Topic(Arc<TopicKey>),
    /// All topics of a tenant, unless they override the setting.
    Tenant(Tenant),
}

impl TopicPolicy {
    /// The defaults of [`QueueOrigin::Tidegate`].
    pub const TIDEGATE: Self = Self {
        origin: QueueOrigin::Tidegate,
        quota_bytes: None,
        ttl_seconds: None,
        expires_held: false,
        on_full: OnFull::Refill,
        gap_messages: true,
    };

    /// The defaults of [`QueueOrigin::Cumulocity`], with the configured limits.
    #[must_use]
    pub fn cumulocity(quota_bytes: u64, ttl_seconds: u64) -> Self {
        Self {
            origin: QueueOrigin::Cumulocity,
            quota_bytes: Some(quota_bytes),
            ttl_seconds: Some(ttl_seconds),
            expires_held: true,
            on_full: OnFull::Reject,
            gap_messages: false,
        }
    }

    /// The quota, or `u64::MAX` if there is none.
    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.quota_bytes.unwrap_or(u64::MAX)
    }

    /// The time to live in ms, or `u64::MAX` if there is none.
    #[must_use]
    pub fn ttl_ms(&self) -> u64 {
        self.ttl_seconds.map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000))
    }

    /// Whether the topic drops messages when other data needs their space, and never fails a producer's request.
    pub(super) fn yields_space(&self) -> bool {
        self.origin == QueueOrigin::Tidegate && self.on_full != OnFull::Reject
    }
}

impl TopicSettings {
    /// Returns these settings without anything but their origin.
    #[must_use]
    pub fn reset(self) -> Self {
        Self { origin: self.origin, ..Self::default() }
    }

    /// Returns `policy` with these settings in place of its own.
    fn apply_to(self, policy: TopicPolicy) -> TopicPolicy {
        TopicPolicy {
            origin: policy.origin,
            quota_bytes: self.quota_bytes.or(policy.quota_bytes),
            ttl_seconds: self.ttl_seconds.or(policy.ttl_seconds),
            expires_held: policy.expires_held,
            on_full: self.on_full.unwrap_or(policy.on_full),
            gap_messages: self.gap_messages.unwrap_or(policy.gap_messages),
        }
    }

    fn to_values(self) -> [Value; 4] {
        let int = |number: Option<u64>| number.map_or(Value::Null, |number| Value::Int(number.cast_signed()));
        [
            int(self.quota_bytes),
            int(self.ttl_seconds),
            self.on_full.map_or(Value::Null, |on_full| Value::Text(on_full.as_str().to_owned())),
            int(self.gap_messages.map(u64::from)),
        ]
    }

    fn from_row(row: &SqliteRow) -> Result<Self, sqlx::Error> {
        let number = |column| Ok::<_, sqlx::Error>(row.try_get::<Option<i64>, _>(column)?.map(i64::cast_unsigned));
        Ok(Self {
            origin: parse_column(row, "origin")?,
            quota_bytes: number("quota_bytes")?,
            ttl_seconds: number("ttl_seconds")?,
            on_full: parse_column(row, "on_full")?,
            gap_messages: number("gap_messages")?.map(|number| number != 0),
        })
    }
}

fn parse_column<T: FromStr<Err = &'static str>>(row: &SqliteRow, column: &str) -> Result<Option<T>, sqlx::Error> {
    let parsed = row.try_get::<Option<&str>, _>(column)?.map(T::from_str).transpose();
    parsed.map_err(|error| sqlx::Error::Decode(error.into()))
}

/// The defaults, and the settings of all topics and tenants.
pub(super) struct SettingsRegistry {
    pub(super) cumulocity: TopicPolicy,
    non_persistent: TopicPolicy,
    topics: HashMap<Arc<TopicKey>, TopicSettings>,
    tenants: HashMap<Tenant, TopicSettings>,
    /// Nobody is left to remove the consumers of these tenants, so their messages must expire.
    pub(super) removed_tenants: HashSet<Tenant>,
}

impl SettingsRegistry {
    /// Creates a registry that has only the configured defaults.
    pub(super) fn new(cumulocity: TopicPolicy, non_persistent_quota_bytes: u64) -> Self {
        Self {
            cumulocity,
            non_persistent: TopicPolicy { quota_bytes: Some(non_persistent_quota_bytes), ..cumulocity },
            topics: HashMap::new(),
            tenants: HashMap::new(),
            removed_tenants: HashSet::new(),
        }
    }

    pub(super) async fn load(&mut self, write_connection: &mut WriteConnection) -> Result<(), StoreError> {
        for row in sqlx::query("SELECT * FROM topic_setting").fetch_all(write_connection.connection()).await? {
            let (tenant, name) = (row.try_get::<&str, _>("tenant")?.into(), row.try_get::<&str, _>("name")?.into());
            let key = TopicKey { tenant, name, non_persistent: row.try_get("non_persistent")? };
            self.topics.insert(Arc::new(key), TopicSettings::from_row(&row)?);
        }
        let sql = "SELECT *, NULL AS origin FROM tenant_setting";
        for row in sqlx::query(sql).fetch_all(write_connection.connection()).await? {
            self.tenants.insert(row.try_get::<&str, _>("tenant")?.into(), TopicSettings::from_row(&row)?);
        }
        Ok(())
    }

    pub(super) fn topic(&self, key: &TopicKey) -> TopicSettings {
        self.topics.get(key).copied().unwrap_or_default()
    }

    pub(super) fn topics(&self, tenant: &Tenant) -> Vec<Arc<TopicKey>> {
        self.topics.keys().filter(|key| key.tenant == *tenant).cloned().collect()
    }

    pub(super) fn tenant(&self, tenant: &Tenant) -> TopicSettings {
        self.tenants.get(tenant).copied().unwrap_or_default()
    }

    /// Resolves a topic's settings, and adds a time to live where messages must expire.
    pub(super) fn policy(&self, key: &TopicKey) -> TopicPolicy {
        let mut policy = self.resolve(key, self.topic(key));
        if self.removed_tenants.contains(&key.tenant) {
            policy.ttl_seconds = policy.ttl_seconds.or(self.cumulocity.ttl_seconds);
            policy.expires_held = true;
        }
        policy
    }

    /// Fills in what the settings of a topic inherit. Non-persistent topics live in memory, so they ignore the tenant's
    /// quota and never reject messages.
    pub(super) fn resolve(&self, key: &TopicKey, topic: TopicSettings) -> TopicPolicy {
        let tenant = self.tenant(&key.tenant);
        if key.non_persistent {
            let tenant = TopicSettings { quota_bytes: None, ..tenant };
            return TopicPolicy {
                on_full: OnFull::EvictOldest,
                ..topic.apply_to(tenant.apply_to(self.non_persistent))
            };
        }
        if key.is_subscription_owned() {
            return TopicPolicy {
                on_full: OnFull::EvictOldest,
                gap_messages: true,
                ..topic.apply_to(tenant.apply_to(self.cumulocity))
            };
        }
        let is_ours = topic.origin == Some(QueueOrigin::Tidegate) || key.owning_output().is_some();
        topic.apply_to(tenant.apply_to(if is_ours { TopicPolicy::TIDEGATE } else { self.cumulocity }))
    }

    pub(super) fn set(&mut self, scope: SettingsScope, settings: TopicSettings) {
        let is_empty = settings == TopicSettings::default();
        match scope {
            SettingsScope::Topic(key) if is_empty => drop(self.topics.remove(&key)),
            SettingsScope::Topic(key) => drop(self.topics.insert(key, settings)),
            SettingsScope::Tenant(tenant) if is_empty => drop(self.tenants.remove(&tenant)),
            SettingsScope::Tenant(tenant) => drop(self.tenants.insert(tenant, settings)),
        }
    }
}

/// Returns the statement that stores the settings, or deletes their row if they are empty.
pub(super) fn save_statement(scope: &SettingsScope, settings: TopicSettings) -> Statement {
    let text = |text: &str| Value::Text(text.to_owned());
    let mut values = match scope {
        SettingsScope::Topic(key) => {
            vec![text(key.tenant.as_str()), text(&key.name), Value::Int(i64::from(key.non_persistent))]
        }
        SettingsScope::Tenant(tenant) => vec![text(tenant.as_str())],
    };
    let is_empty = settings == TopicSettings::default();
    if !is_empty {
        values.extend(settings.to_values());
        if let SettingsScope::Topic(_) = scope {
            values.push(settings.origin.map_or(Value::Null, |origin| text(origin.as_str())));
        }
    }
    let sql = match (scope, is_empty) {
        (SettingsScope::Topic(_), true) => {
            "DELETE FROM topic_setting WHERE tenant = ? AND name = ? AND non_persistent = ?"
        }
        (SettingsScope::Topic(_), false) => {
            "INSERT OR REPLACE INTO
             topic_setting(tenant, name, non_persistent, quota_bytes, ttl_seconds, on_full, gap_messages, origin)
             VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        }
        (SettingsScope::Tenant(_), true) => "DELETE FROM tenant_setting WHERE tenant = ?",
        (SettingsScope::Tenant(_), false) => {
            "INSERT OR REPLACE INTO tenant_setting(tenant, quota_bytes, ttl_seconds, on_full, gap_messages)
             VALUES (?, ?, ?, ?, ?)"
        }
    };
    Statement { sql, values }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn key(tenant: &str, non_persistent: bool) -> TopicKey {
        TopicKey { tenant: tenant.into(), name: "s".into(), non_persistent }
    }

    #[test]
    fn topic_overrides_tenant_overrides_defaults() {
        let persistent = TopicPolicy::cumulocity(100, 10);
        let mut registry = SettingsRegistry::new(persistent, 50);
        let (topic, tenant) = (key("a", false), SettingsScope::Tenant("a".into()));
        assert_eq!(registry.policy(&topic), persistent);

        let settings = TopicSettings { quota_bytes: Some(7), on_full: Some(OnFull::Park), ..TopicSettings::default() };
        registry.set(tenant.clone(), settings);
        assert_eq!(registry.policy(&topic), TopicPolicy { quota_bytes: Some(7), on_full: OnFull::Park, ..persistent });
        assert_eq!(registry.policy(&key("b", false)), persistent, "another tenant");
        let non_persistent = TopicPolicy { quota_bytes: Some(50), on_full: OnFull::EvictOldest, ..persistent };
        assert_eq!(registry.policy(&key("a", true)), non_persistent, "non-persistent topic");

        let settings = TopicSettings { quota_bytes: Some(8), ..TopicSettings::default() };
        registry.set(SettingsScope::Topic(Arc::new(topic.clone())), settings);
        assert_eq!(registry.policy(&topic), TopicPolicy { quota_bytes: Some(8), on_full: OnFull::Park, ..persistent });
        registry.set(SettingsScope::Topic(Arc::new(topic.clone())), TopicSettings::default());
        registry.set(tenant, TopicSettings::default());
        assert_eq!(registry.policy(&topic), persistent);
    }
}
