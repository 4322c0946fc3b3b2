//! An entry as users and outputs get it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps;
use tidegate_engine::audit::AuditRecord;

/// The columns `id`, `time` and `body`.
pub(crate) type AuditRow = (i64, i64, String);

/// An entry of the audit log.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// Ids grow in the order of the changes, also if the clock was wrong.
    pub id: String,
    /// The gateway's time of the change.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// Who did what.
    #[serde(flatten)]
    pub record: AuditRecord,
}

impl From<AuditRow> for AuditEntry {
    fn from((id, time_ms, body): AuditRow) -> Self {
        // One damaged row must not hide the others.
        let damaged = |_| AuditRecord { action: "damaged".to_owned(), ..AuditRecord::default() };
        let record = serde_json::from_str(&body).unwrap_or_else(damaged);
        Self { id: id.to_string(), time: timestamps::format_ms(time_ms), record }
    }
}
