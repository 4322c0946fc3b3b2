//! Queues stored entries for the outputs that have `audit` in their `apis`.
//!
//! The messages and the cursor get their own commit after the change. So no output or plugin can delay or fail a
//! change, and the entries of offline commands are sent too.

use std::sync::Arc;

use serde_json::json;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::audit::{AUDIT, AuditRecord};
use tidegate_engine::writer::{BackgroundJobError, WriteError};
use tidegate_store::{Statement, Value};

use crate::entry::AuditEntry;

/// Stands in for the device of a message.
const SOURCE: &str = "tidegate";
const ENTRIES_PER_READ: u32 = 64;

pub(crate) async fn load_cursor(app: &App) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT ifnull(max(v), 0) FROM meta WHERE k = 'audit_sent'").fetch_one(&app.store).await
}

/// Queues the entries after `cursor` up to `last`, and advances the cursor. Without an output, it writes nothing.
pub(crate) async fn forward(app: &App, cursor: &mut i64, last: i64) -> Result<(), BackgroundJobError> {
    let outputs = app.outputs.all();
    let tenants: Vec<&str> = outputs
        .iter()
        .filter(|output| {
            app.subscription_index.get(&output.topic.tenant, output.id).is_some_and(|it| it.sends_audit_log())
        })
        .map(|output| output.topic.tenant.as_str())
        .collect();
    let mut limit = ENTRIES_PER_READ;
    while !tenants.is_empty() && *cursor < last {
        let sql = "SELECT tenant, id, time, body FROM audit NOT INDEXED
                   WHERE id > ? AND id <= ? AND tenant IN (SELECT value FROM json_each(?)) ORDER BY id LIMIT ?";
        let select = sqlx::query_as(sql).bind(*cursor).bind(last).bind(json!(tenants).to_string()).bind(limit);
        let rows: Vec<(String, i64, i64, String)> = select.fetch_all(&app.store).await?;
        let Some(tenant) = rows.first().map(|row| Tenant::from(row.0.as_str())) else { break };
        let mut request = ProcessingOptions::skipping_full_topics().into_request();
        let mut sent = *cursor;
        for (_, id, time_ms, body) in rows.into_iter().take_while(|row| row.0 == tenant.as_str()) {
            request.messages.push(to_message(&tenant, &(id, time_ms, body).into()));
            sent = id;
        }
        let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES ('audit_sent', ?)";
        request.change.statements.push(Statement { sql, values: vec![Value::Int(sent)] });
        match app.pipeline.submit(&tenant, request).await {
            Ok(()) => *cursor = sent,
            // Under a low limit, one large entry must not block the others.
            Err(WriteError::FrameTooLarge { .. } | WriteError::FanOut { .. }) if limit > 1 => limit = 1,
            Err(error @ (WriteError::FrameTooLarge { .. } | WriteError::FanOut { .. })) => {
                tracing::warn!(%error, id = sent, "an audit entry is not sent to outputs");
                *cursor = sent;
            }
            Err(error) => return Err(error.into()),
        }
    }
    *cursor = last.max(*cursor);
    Ok(())
}

/// The message has the fields of an event too, so that placeholders and plugins work on it.
fn to_message(tenant: &Tenant, entry: &AuditEntry) -> Arc<Message> {
    let AuditRecord { user, action, kind, name, .. } = &entry.record;
    let mut body = json!(entry);
    body["source"] = json!({"id": SOURCE});
    body["type"] = AUDIT.into();
    body["text"] = format!("{user}: {action} {kind} {name}").into();
    Arc::new(Message {
        tenant: tenant.clone(),
        api: Api::Audit.into(),
        action: Action::Create,
        source: SOURCE.into(),
        kind: Some(AUDIT.into()),
        time: entry.time.as_str().into(),
        body: body.to_string().into(),
        record: None,
    })
}
