//! Loads the record of losses, and adds its rows to the writer's commits.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, StoreError, Transaction, Value, WriteConnection};
use tokio::time::Instant;

use super::{EntryKey, Loss, LossEntry, LossReason, Losses};

/// The part of the record that one commit writes.
#[must_use]
pub(crate) struct LossCommit {
    /// The losses that the commit causes.
    staged: Vec<(EntryKey, Loss)>,
    /// The earlier changes that it saves.
    saved: BTreeSet<(Tenant, EntryKey)>,
}

impl Losses {
    /// Adds the stored losses. A garbled row is skipped, because it must not prevent the start.
    pub(crate) async fn load(&self, write_connection: &mut WriteConnection) -> Result<(), StoreError> {
        let query = sqlx::query_as("SELECT tenant, subject, reason, count, first, last FROM loss WHERE count > 0");
        let rows: Vec<(String, String, String, u64, i64, i64)> = query.fetch_all(write_connection.connection()).await?;
        let mut record = self.record.lock();
        for (tenant, subject, reason, count, first_ms, last_ms) in rows {
            let reason = LossReason::deserialize(serde_json::Value::String(reason));
            if let (Ok(subject), Ok(reason)) = (serde_json::from_str(&subject), reason) {
                let entry = LossEntry { total: count, first_ms, last_ms, ..LossEntry::empty() };
                record.tenants.entry(tenant.as_str().into()).or_default().insert((subject, reason), entry);
            }
        }
        Ok(())
    }

    /// When the unsaved changes need a commit, if there are any.
    pub(crate) fn save_due(&self) -> Option<Instant> {
        self.record.lock().save_at
    }

    /// Resolves when [`Losses::save_due`] may have become `Some`. Supports only one caller.
    pub(crate) async fn wait_for_unsaved(&self) {
        self.has_unsaved.notified().await;
    }

    /// Makes the next commit save all changes. Returns false if there are none.
    pub(crate) fn expedite_save(&self) -> bool {
        let mut record = self.record.lock();
        record.save_at = record.save_at.map(|_| Instant::now());
        record.save_at.is_some()
    }

    /// Adds the rows for the losses that `transaction` causes, and for the unsaved changes if those are due.
    pub(crate) fn prepare(&self, losses: Vec<Loss>, transaction: &mut Transaction) -> LossCommit {
        let mut record = self.record.lock();
        let mut saved = BTreeSet::new();
        if record.save_at.take_if(|due| *due <= Instant::now()).is_some() {
            record.saved_at = Some(Instant::now());
            saved = std::mem::take(&mut record.unsaved);
        }
        let losses = losses.into_iter().filter(|loss| loss.count > 0);
        let staged: Vec<_> = losses.map(|loss| (record.admit(&loss), loss)).collect();
        let mut rows = BTreeMap::new();
        for (tenant, key) in &saved {
            rows.insert((tenant, key), record.entry(tenant, key).cloned());
        }
        for (key, Loss { tenant, count, period, .. }) in &staged {
            if let Some(entry) = rows.entry((tenant, key)).or_insert_with(|| record.entry(tenant, key).cloned()) {
                entry.add(*count, period);
            }
        }
        transaction.statements.extend(rows.into_iter().map(|((tenant, key), entry)| row_statement(tenant, key, entry)));
        LossCommit { staged, saved }
    }

    /// Counts the losses of a commit that has succeeded.
    pub(crate) fn finish(&self, commit: LossCommit) {
        for (key, loss) in commit.staged {
            self.record.lock().add(&key, &loss);
        }
    }

    /// Forgets the losses of a commit that has failed, and saves the earlier changes later.
    pub(crate) fn roll_back(&self, commit: LossCommit) {
        let mut record = self.record.lock();
        for (key, loss) in commit.staged {
            record.remove_if_empty(&loss.tenant, &key);
        }
        for (tenant, key) in commit.saved {
            self.mark_unsaved(&mut record, tenant, key);
        }
    }
}

fn row_statement(tenant: &Tenant, (subject, reason): &EntryKey, entry: Option<LossEntry>) -> Statement {
    let subject = serde_json::to_string(subject).expect("invariant: strings always serialize");
    let reason = serde_json::json!(reason).as_str().unwrap_or_default().to_owned();
    let mut values = vec![Value::Text(tenant.as_str().to_owned()), Value::Text(subject), Value::Text(reason)];
    let Some(entry) = entry else {
        return Statement { sql: "DELETE FROM loss WHERE tenant = ? AND subject = ? AND reason = ?", values };
    };
    values.extend([entry.count().cast_signed(), entry.first_ms, entry.last_ms].map(Value::Int));
    let sql = "INSERT OR REPLACE INTO loss(tenant, subject, reason, count, first, last) VALUES (?, ?, ?, ?, ?, ?)";
    Statement { sql, values }
}
