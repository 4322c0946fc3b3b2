//! The delivery status of a subscription. It is stored with each acknowledgement, so it survives a restart.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_base::time::timestamps;
use tidegate_store::{Statement, Value as Column};

/// Counts and times of delivery attempts. Times are in milliseconds since the epoch. The field names are stored in the
/// database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeliveryStatus {
    /// The number of attempts, including lost notifications.
    sent: u64,
    /// The number of failed attempts, including lost notifications.
    failed: u64,
    /// The time of the last attempt.
    last: Option<i64>,
    /// The time of the last successful attempt.
    succeeded: Option<i64>,
    /// The time of the last failed attempt.
    failed_at: Option<i64>,
    /// Whether the last attempt failed.
    fails: bool,
}

impl DeliveryStatus {
    pub(crate) fn record_attempt(&mut self, has_succeeded: bool, now_ms: i64) {
        self.sent += 1;
        self.last = Some(now_ms);
        self.fails = !has_succeeded;
        if has_succeeded {
            self.succeeded = Some(now_ms);
        } else {
            self.failed += 1;
            self.failed_at = Some(now_ms);
        }
    }

    /// Records notifications that were dropped without a delivery attempt.
    pub(crate) fn record_loss(&mut self, count: u64, now_ms: i64) {
        self.sent += count;
        self.failed += count;
        self.fails = true;
        (self.last, self.failed_at) = (Some(now_ms), Some(now_ms));
    }

    pub(crate) fn last_attempt_ms(&self) -> Option<i64> {
        self.last
    }

    /// The time of the last attempt, if it has failed.
    pub(super) fn current_failure_ms(&self) -> Option<i64> {
        self.failed_at.filter(|_| self.fails)
    }

    /// Builds the statement that stores this status for a subscription. The statement does nothing if a newer status is
    /// already stored.
    pub(crate) fn update_statement(&self, row_id: u64) -> Statement {
        let status = serde_json::to_string(self).expect("invariant: numbers serialize");
        Statement {
            sql: "UPDATE ngsi_subscription SET status = ? WHERE id = ? AND coalesce(status ->> 'sent', 0) < ?",
            values: vec![Column::Text(status), Column::Int(row_id.cast_signed()), Column::Int(self.sent.cast_signed())],
        }
    }

    /// Adds the status fields to the subscription's `notification` object.
    pub(crate) fn write_fields(&self, notification: &mut Map<String, Value>) {
        let Some(last_attempt_ms) = self.last else { return };
        notification.insert("status".to_owned(), if self.fails { "failed" } else { "ok" }.into());
        notification.insert("timesSent".to_owned(), json!(self.sent));
        notification.insert("lastNotification".to_owned(), timestamps::format_ms(last_attempt_ms).into());
        if self.failed > 0 {
            notification.insert("timesFailed".to_owned(), json!(self.failed));
        }
        for (name, time_ms) in [("lastSuccess", self.succeeded), ("lastFailure", self.failed_at)] {
            if let Some(time_ms) = time_ms {
                notification.insert(name.to_owned(), timestamps::format_ms(time_ms).into());
            }
        }
    }
}
