//! Topic settings: quota, time to live, behaviour when full, and gap messages. A topic's own settings override its
//! tenant's, which override the configuration.

use std::collections::HashMap;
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

/// What happens when a message would exceed its topic's quota.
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
}

impl OnFull {
    /// The name used in settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reject => "reject",
            Self::EvictOldest => "evict-oldest",
            Self::Park => "park",
        }
    }
}

impl FromStr for OnFull {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Reject, Self::EvictOldest, Self::Park]
            .into_iter()
            .find(|on_full| on_full.as_str() == text)
            .ok_or("must be reject, evict-oldest or park")
    }
}

/// The explicitly configured settings of a topic or a tenant. A topic inherits the others from its tenant, and a tenant
/// from the configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
pub struct TopicSettings {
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
    /// See [`TopicSettings::quota_bytes`].
    pub quota_bytes: u64,
    /// See [`TopicSettings::ttl_seconds`].
    pub ttl_seconds: u64,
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
    /// The time to live in ms.
    #[must_use]
    pub fn ttl_ms(&self) -> u64 {
        self.ttl_seconds.saturating_mul(1_000)
    }
}

impl TopicSettings {
    /// Returns `policy` with these settings in place of its own.
    pub fn apply_to(self, policy: TopicPolicy) -> TopicPolicy {
        TopicPolicy {
            quota_bytes: self.quota_bytes.unwrap_or(policy.quota_bytes),
            ttl_seconds: self.ttl_seconds.unwrap_or(policy.ttl_seconds),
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
        let on_full = row.try_get::<Option<&str>, _>("on_full")?.map(OnFull::from_str).transpose();
        Ok(Self {
            quota_bytes: number("quota_bytes")?,
            ttl_seconds: number("ttl_seconds")?,
            on_full: on_full.map_err(|error| sqlx::Error::Decode(error.into()))?,
            gap_messages: number("gap_messages")?.map(|number| number != 0),
        })
    }
}

/// The defaults, and the settings of all topics and tenants.
pub(super) struct SettingsRegistry {
    persistent: TopicPolicy,
    non_persistent: TopicPolicy,
    topics: HashMap<Arc<TopicKey>, TopicSettings>,
    tenants: HashMap<Tenant, TopicSettings>,
}

impl SettingsRegistry {
    /// Creates a registry that has only the defaults for persistent and non-persistent topics.
    pub(super) fn new(persistent: TopicPolicy, non_persistent: TopicPolicy) -> Self {
        Self { persistent, non_persistent, topics: HashMap::new(), tenants: HashMap::new() }
    }

    pub(super) async fn load(&mut self, write_connection: &mut WriteConnection) -> Result<(), StoreError> {
        for row in sqlx::query("SELECT * FROM topic_setting").fetch_all(write_connection.connection()).await? {
            let (tenant, name) = (row.try_get::<&str, _>("tenant")?.into(), row.try_get::<&str, _>("name")?.into());
            let key = TopicKey { tenant, name, non_persistent: row.try_get("non_persistent")? };
            self.topics.insert(Arc::new(key), TopicSettings::from_row(&row)?);
        }
        for row in sqlx::query("SELECT * FROM tenant_setting").fetch_all(write_connection.connection()).await? {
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

    /// Resolves a topic's settings. Non-persistent topics live in memory, so they ignore the tenant's quota and never
    /// reject messages.
    pub(super) fn policy(&self, key: &TopicKey) -> TopicPolicy {
        let (topic, tenant) = (self.topic(key), self.tenant(&key.tenant));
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
                ..topic.apply_to(tenant.apply_to(self.persistent))
            };
        }
        topic.apply_to(tenant.apply_to(self.persistent))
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
    }
    let sql = match (scope, is_empty) {
        (SettingsScope::Topic(_), true) => {
            "DELETE FROM topic_setting WHERE tenant = ? AND name = ? AND non_persistent = ?"
        }
        (SettingsScope::Topic(_), false) => {
            "INSERT OR REPLACE INTO
             topic_setting(tenant, name, non_persistent, quota_bytes, ttl_seconds, on_full, gap_messages)
             VALUES (?, ?, ?, ?, ?, ?, ?)"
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
        let persistent =
            TopicPolicy { quota_bytes: 100, ttl_seconds: 10, on_full: OnFull::Reject, gap_messages: false };
        let mut registry = SettingsRegistry::new(persistent, TopicPolicy { quota_bytes: 50, ..persistent });
        let (topic, tenant) = (key("a", false), SettingsScope::Tenant("a".into()));
        assert_eq!(registry.policy(&topic), persistent);

        let settings = TopicSettings { quota_bytes: Some(7), on_full: Some(OnFull::Park), ..TopicSettings::default() };
        registry.set(tenant.clone(), settings);
        assert_eq!(registry.policy(&topic), TopicPolicy { quota_bytes: 7, on_full: OnFull::Park, ..persistent });
        assert_eq!(registry.policy(&key("b", false)), persistent, "another tenant");
        let non_persistent = TopicPolicy { quota_bytes: 50, on_full: OnFull::EvictOldest, ..persistent };
        assert_eq!(registry.policy(&key("a", true)), non_persistent, "non-persistent topic");

        let settings = TopicSettings { quota_bytes: Some(8), ..TopicSettings::default() };
        registry.set(SettingsScope::Topic(Arc::new(topic.clone())), settings);
        assert_eq!(registry.policy(&topic), TopicPolicy { quota_bytes: 8, on_full: OnFull::Park, ..persistent });
        registry.set(SettingsScope::Topic(Arc::new(topic.clone())), TopicSettings::default());
        registry.set(tenant, TopicSettings::default());
        assert_eq!(registry.policy(&topic), persistent);
    }
}
