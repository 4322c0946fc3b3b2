//! Remembers who has announced each device, and with which topics.
//!
//! A catalog is not enough for that. It forgets a device when its last announcement is removed, disappears with its
//! input, and knows nothing of other inputs. So each device has a row with its claims, which lasts as long as the
//! device. The rows stay on disk, and a batch reads those that concern it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, StoreError, Value};

use super::entry::{Announcer, CatalogEntry, CommandGrant};

// The limits on a row. Further topics are protected only by the catalog and by permissions.
const MAX_CLAIMS: usize = 8;
const MAX_STATE_TOPIC_BYTES: usize = 2 << 10;
const MAX_COMMAND_TOPIC_BYTES: usize = 8 << 10;

/// The topics that one user has announced for a device, with one grant.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Claim {
    /// `None` if it is unknown.
    pub(super) publisher: Option<Announcer>,
    pub(super) grant: CommandGrant,
    pub(super) state_topics: BTreeSet<String>,
    pub(super) command_topics: BTreeSet<String>,
}

impl Claim {
    pub(super) fn user(&self) -> Option<&str> {
        self.publisher.as_ref().map(|publisher| publisher.user.as_str())
    }
}

/// The claims to one device. Its serialized form is stored, so the names must never change.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeviceClaims {
    pub(super) claims: Vec<Claim>,
}

impl DeviceClaims {
    /// `entries` belong to one device.
    pub(super) fn of(entries: &[Arc<CatalogEntry>]) -> Self {
        let mut device = Self::default();
        for entry in entries {
            let claim = device.claim_of(entry.publisher.as_ref(), entry.grant);
            claim.state_topics.extend(entry.state_topics().map(str::to_owned));
            claim.command_topics.extend(entry.granted_topics().map(str::to_owned));
        }
        device
    }

    /// Adds the claim if it is missing.
    fn claim_of(&mut self, publisher: Option<&Announcer>, grant: CommandGrant) -> &mut Claim {
        let user = publisher.map(|publisher| publisher.user.as_str());
        let grant = if grant.is_approved() { CommandGrant::Approved } else { grant };
        if let Some(index) = self.claims.iter().position(|claim| claim.user() == user && claim.grant == grant) {
            return &mut self.claims[index];
        }
        let publisher = publisher.cloned();
        self.claims.push_mut(Claim { publisher, grant, state_topics: BTreeSet::new(), command_topics: BTreeSet::new() })
    }

    pub(super) fn has_user(&self, user: Option<&str>) -> bool {
        self.claims.iter().any(|claim| claim.user() == user)
    }

    /// Keeps the approvals of the device's publishers, because a new input reads their entities one by one.
    pub(super) fn keep_approvals(&mut self, previous: &Self) {
        for approved in previous.claims.iter().filter(|claim| claim.grant.is_approved()) {
            if self.has_user(approved.user()) {
                let claim = self.claim_of(approved.publisher.as_ref(), approved.grant);
                claim.command_topics.extend(approved.command_topics.iter().cloned());
            }
        }
    }

    /// Drops what exceeds the limits on a row.
    pub(super) fn truncate(&mut self) {
        self.claims.truncate(MAX_CLAIMS);
        let mut state_bytes = 0;
        let mut command_bytes = 0;
        for claim in &mut self.claims {
            claim.state_topics.retain(|topic| {
                state_bytes += topic.len();
                state_bytes <= MAX_STATE_TOPIC_BYTES
            });
            claim.command_topics.retain(|topic| {
                command_bytes += topic.len();
                command_bytes <= MAX_COMMAND_TOPIC_BYTES
            });
        }
    }

    pub(super) fn save_statement(&self, device: u64) -> Statement {
        let sql = "INSERT OR REPLACE INTO device_claim(device, tenant, body)
                   SELECT id, tenant, ? FROM managed_object WHERE id = ?";
        let body = serde_json::to_string(self).expect("invariant: claims have only string keys");
        Statement { sql, values: vec![Value::Text(body), Value::Int(device.cast_signed())] }
    }
}

/// The stored claims that concern one batch.
#[derive(Default)]
pub(super) struct StoredClaims {
    by_device: HashMap<u64, Arc<DeviceClaims>>,
    by_command_topic: HashMap<String, Vec<Arc<DeviceClaims>>>,
}

impl StoredClaims {
    /// Reads the claims to these devices and command topics. Skips unreadable rows.
    pub(super) async fn load(
        store: &SqlitePool,
        tenant: &Tenant,
        devices: &BTreeSet<u64>,
        topics: &BTreeSet<&str>,
    ) -> Result<Self, StoreError> {
        let mut rows: Vec<(u64, String)> = Vec::new();
        if !devices.is_empty() {
            let sql = "SELECT device, body FROM device_claim WHERE device IN (SELECT value FROM json_each(?))";
            rows.extend(sqlx::query_as(sql).bind(json!(devices).to_string()).fetch_all(store).await?);
        }
        if !topics.is_empty() {
            let sql = "SELECT device, body FROM device_claim
                       WHERE tenant = ? AND CASE WHEN json_valid(body) THEN EXISTS (
                         SELECT 1 FROM json_tree(body) AS topic
                         WHERE topic.path GLOB '*.commandTopics' AND topic.atom IN (SELECT value FROM json_each(?))) END";
            let query = sqlx::query_as(sql).bind(tenant.to_string()).bind(json!(topics).to_string());
            rows.extend(query.fetch_all(store).await?);
        }
        let mut stored = Self::default();
        for (id, body) in rows {
            if let Ok(device) = serde_json::from_str(&body) {
                stored.by_device.insert(id, Arc::new(device));
            }
        }
        for device in stored.by_device.values() {
            let claimed: BTreeSet<_> = device.claims.iter().flat_map(|claim| &claim.command_topics).collect();
            for topic in claimed.into_iter().filter(|topic| topics.contains(topic.as_str())) {
                stored.by_command_topic.entry(topic.clone()).or_default().push(device.clone());
            }
        }
        Ok(stored)
    }

    pub(super) fn of_device(&self, device: u64) -> Option<&DeviceClaims> {
        self.by_device.get(&device).map(Arc::as_ref)
    }

    pub(super) fn with_command_topic(&self, topic: &str) -> &[Arc<DeviceClaims>] {
        self.by_command_topic.get(topic).map_or(&[], Vec::as_slice)
    }
}
