//! Tracks which fields of a managed object changed, and when.
//!
//! A notification about a managed object contains all fields, even if only one changed or the gateway merely counted an
//! alarm. Applying every field would overwrite newer values, such as a position from an event. Fields have no
//! timestamps either, so the history records when each one changed.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_store::{Statement, Value};

use crate::entity_model::RawJson;

/// The history of one managed object. It is stored in the same commit as the entity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FieldHistory {
    /// `lastUpdated` of the last version that changed a field.
    updated_ms: i64,
    /// Keyed by attribute name.
    fields: BTreeMap<Box<str>, TimedDigest>,
}

/// A value's digest, and when the value last changed (milliseconds since the epoch).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TimedDigest(u64, i64);

impl FieldHistory {
    pub(super) async fn load(store: &SqlitePool, object_id: i64) -> sqlx::Result<Self> {
        let query = sqlx::query_scalar("SELECT body FROM ngsi_mirror WHERE object = ?").bind(object_id);
        let body: Option<String> = query.fetch_optional(store).await?;
        // Without a history, all fields of the next version count as changed.
        Ok(body.and_then(|body| serde_json::from_str(&body).ok()).unwrap_or_default())
    }

    /// Builds the statement that stores the history. The statement does nothing if the object has been deleted in the
    /// meantime, since a trigger deletes the history along with the object.
    pub(super) fn upsert_statement(&self, object_id: i64) -> Statement {
        let body = serde_json::to_string(self).expect("invariant: a history serializes");
        Statement {
            sql: "INSERT OR REPLACE INTO ngsi_mirror(object, body) SELECT id, ? FROM managed_object WHERE id = ?",
            values: vec![Value::Text(body), Value::Int(object_id)],
        }
    }

    /// Records a version of the object, and returns the names of the fields that it changes.
    pub(super) fn record_version<'a>(
        &mut self,
        fields: impl Iterator<Item = (&'a str, &'a RawJson)>,
        updated_ms: i64,
        now_ms: i64,
    ) -> Vec<&'a str> {
        // Ignore older versions, which are redelivered after a crash, unless the clock was set back (the recorded time
        // is then in the future).
        if updated_ms < self.updated_ms && self.updated_ms <= now_ms {
            return Vec::new();
        }
        let (mut current, mut changed) = (BTreeMap::new(), Vec::new());
        for (name, value) in fields {
            let digest = value_digest(value);
            let unchanged = self.fields.get(name).copied().filter(|TimedDigest(old_digest, _)| *old_digest == digest);
            let recorded = unchanged.unwrap_or_else(|| {
                changed.push(name);
                TimedDigest(digest, updated_ms)
            });
            current.insert(name.into(), recorded);
        }
        if current != self.fields {
            (self.fields, self.updated_ms) = (current, updated_ms);
        }
        changed
    }

    /// When a field of the object last changed.
    pub(super) fn changed_ms(&self, name: &str) -> Option<i64> {
        self.fields.get(name).map(|TimedDigest(_, changed_ms)| *changed_ms)
    }
}

fn value_digest(value: &RawJson) -> u64 {
    let digest = digest(&SHA256, value.as_str().as_bytes());
    u64::from_be_bytes(*digest.as_ref().first_chunk().expect("invariant: SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(history: &mut FieldHistory, value: &str, updated_ms: i64, now_ms: i64) -> bool {
        !history.record_version([("a", &RawJson::new(value))].into_iter(), updated_ms, now_ms).is_empty()
    }

    #[test]
    fn skips_redelivered_version_unless_clock_went_back() {
        let mut history = FieldHistory::default();
        assert!(changes(&mut history, "1", 10, 30) && changes(&mut history, "2", 20, 30));
        assert!(!changes(&mut history, "1", 10, 40) && !changes(&mut history, "2", 20, 40));
        assert!(changes(&mut history, "3", 5, 6));
        assert_eq!(history.changed_ms("a"), Some(5));
    }
}
