//! The background job of the log. It runs after each new entry: it forwards, and then keeps each tenant's log within
//! `retention.audit_bytes` and `retention.audit_days`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::json;
use tidegate_base::time::timestamps::{DAY_MS, HOUR_MS};
use tidegate_core::App;
use tidegate_engine::audit::{self, Actor};
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_engine::writer::{BackgroundJobError, WriteError};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_store::{PreviousRun, Statement, Value, audit_rows};
use tokio::time::timeout;

use crate::forwarding;
use crate::shares::{Deletions, EntrySize, choose_deletions};

/// Also the delay after a failure.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A tenant's log takes at most this fraction of `store.max_bytes`.
const STORE_DIVISOR: u64 = 16;

/// The size of a row, with an allowance for its other columns and its index entry.
macro_rules! row_bytes {
    () => {
        "octet_length(body) + octet_length(account) + 50"
    };
}

/// Runs until the gateway stops.
pub fn maintain(app: Arc<App>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut job = AuditJob { app: &app, forwarded: None, counted: 0, bytes: BTreeMap::new(), next_expiry_ms: 0 };
        let runs = async {
            if app.previous_run == PreviousRun::Degraded && !app.writer.is_degraded() {
                let details = json!({"cause": "the degraded mode could not save its entries"});
                // The writer reports its own failures.
                let _ = commit_loss(&app, DEFAULT_TENANT, details).await;
            }
            loop {
                match job.run_once().await {
                    // The writer reports its own failures.
                    Ok(()) | Err(BackgroundJobError::Write(_)) => {}
                    Err(error) => tracing::warn!(%error, "cannot maintain the audit log; retrying later"),
                }
                let _ = timeout(IDLE_INTERVAL, app.writer.wait_for_audit_entries()).await;
            }
        };
        app.stopping.run_until_cancelled(runs).await;
    })
}

struct AuditJob<'a> {
    app: &'a App,
    /// The last id that outputs have got, once it is loaded.
    forwarded: Option<i64>,
    /// The last id that `bytes` includes.
    counted: i64,
    /// An upper bound of each tenant's size.
    bytes: BTreeMap<String, i64>,
    /// On the monotonic clock.
    next_expiry_ms: i64,
}

impl AuditJob<'_> {
    async fn run_once(&mut self) -> Result<(), BackgroundJobError> {
        self.count_new_entries().await?;
        // The limits apply even while a full store refuses the messages.
        let forwarded = self.forward().await;
        self.expire().await?;
        let config = &self.app.config;
        let limit = config.retention.audit_bytes.min(config.store.max_bytes / STORE_DIVISOR).cast_signed();
        for (tenant, bytes) in &mut self.bytes {
            if *bytes > limit {
                *bytes = trim(self.app, tenant, self.counted, limit).await?;
            }
        }
        if !self.app.writer.is_rejecting() {
            record_losses(self.app).await?;
        }
        forwarded
    }

    async fn count_new_entries(&mut self) -> sqlx::Result<()> {
        let sql = concat!(
            "SELECT tenant, sum(bytes), max(id) FROM (SELECT tenant, id, ",
            row_bytes!(),
            " AS bytes FROM audit WHERE id > ? ORDER BY id LIMIT 10000) GROUP BY tenant"
        );
        let store = &self.app.store;
        let last: i64 = sqlx::query_scalar("SELECT ifnull(max(id), 0) FROM audit").fetch_one(store).await?;
        while self.counted < last {
            let sizes: Vec<(String, i64, i64)> = sqlx::query_as(sql).bind(self.counted).fetch_all(store).await?;
            self.counted = sizes.iter().map(|(.., id)| *id).max().unwrap_or(last);
            for (tenant, bytes, _) in sizes {
                *self.bytes.entry(tenant).or_default() += bytes;
            }
        }
        Ok(())
    }

    async fn forward(&mut self) -> Result<(), BackgroundJobError> {
        let cursor = match self.forwarded {
            Some(cursor) => cursor,
            None => forwarding::load_cursor(self.app).await?,
        };
        forwarding::forward(self.app, self.forwarded.insert(cursor), self.counted).await
    }

    async fn expire(&mut self) -> Result<(), BackgroundJobError> {
        let app = self.app;
        if app.clock.monotonic_ms() < self.next_expiry_ms {
            return Ok(());
        }
        let cutoff_ms = app.clock.expiry_cutoff_ms(app.config.retention.audit_days.cast_signed() * DAY_MS);
        for tenant in self.bytes.keys() {
            let select = sqlx::query_scalar("SELECT id FROM audit WHERE tenant = ? AND time < ?");
            let ids: Vec<i64> = select.bind(tenant).bind(cutoff_ms).fetch_all(&app.store).await?;
            if !ids.is_empty() {
                delete(app, &ids).await?;
            }
        }
        self.next_expiry_ms = app.clock.monotonic_ms() + HOUR_MS;
        Ok(())
    }
}

/// Trims a tenant's entries up to the id `last`, if they exceed `limit`. Returns their remaining size.
async fn trim(app: &App, tenant: &str, last: i64, limit: i64) -> Result<i64, BackgroundJobError> {
    let entries = read_sizes(app, tenant, last).await?;
    let total = entries.iter().map(|entry| entry.bytes).sum();
    if total <= limit {
        return Ok(total);
    }
    let Deletions { of_floods, oldest, remaining_bytes } = choose_deletions(&entries, limit);
    let ids = [&of_floods[..], &oldest[..]].concat();
    let sql = "SELECT body ->> 'user' FROM audit WHERE id IN (SELECT value FROM json_each(?)) AND json_valid(body)
               GROUP BY 1 ORDER BY count(*) DESC LIMIT 5";
    let users: Vec<Option<String>> = sqlx::query_scalar(sql).bind(json!(ids).to_string()).fetch_all(&app.store).await?;
    let mut details = json!({"entries": ids.len(), "users": users});
    if !of_floods.is_empty() {
        details["floods"] = summarize_floods(app, &of_floods).await?.into();
    }
    let deletion = async {
        audit::action("trim", "audit", "log", || details);
        delete(app, &ids).await
    };
    app.audited(Actor::gateway(&tenant.into()), deletion).await?;
    Ok(remaining_bytes)
}

/// A user's deletions count as an account of their own, because their entries are all that is left of the items.
async fn read_sizes(app: &App, tenant: &str, last: i64) -> sqlx::Result<Vec<EntrySize>> {
    let sql = concat!(
        "WITH size AS MATERIALIZED (
           SELECT id, time, account, iif(json_valid(body), body ->> 'action', '') AS verb,
                  iif(json_valid(body), body ->> 'kind', '') AS kind, ",
        row_bytes!(),
        " AS bytes FROM audit WHERE tenant = ? AND id <= ?)
         SELECT id, min(id) OVER (PARTITION BY account, verb IS 'delete'),
                min(id) OVER (PARTITION BY account, verb, kind), time, bytes
         FROM size ORDER BY id"
    );
    let rows: Vec<(i64, i64, i64, i64, i64)> =
        sqlx::query_as(sql).bind(tenant).bind(last).fetch_all(&app.store).await?;
    let to_size =
        |(id, account, series, time_ms, bytes)| EntrySize { id, account, series, day: time_ms / DAY_MS, bytes };
    Ok(rows.into_iter().map(to_size).collect())
}

/// Counts the entries with these ids, as in `ann: update device (1080)`.
async fn summarize_floods(app: &App, ids: &[i64]) -> sqlx::Result<Vec<String>> {
    let sql = "SELECT format('%s (%d)', series, count(*))
               FROM (SELECT format('%s: %s %s', body ->> 'user', body ->> 'action', body ->> 'kind') AS series
                     FROM audit WHERE id IN (SELECT value FROM json_each(?)) AND json_valid(body))
               GROUP BY series ORDER BY count(*) DESC LIMIT 5";
    sqlx::query_scalar(sql).bind(json!(ids).to_string()).fetch_all(&app.store).await
}

async fn delete(app: &App, ids: &[i64]) -> Result<(), WriteError> {
    let sql = "DELETE FROM audit WHERE id IN (SELECT value FROM json_each(?))";
    let deletion = Statement { sql, values: vec![Value::Text(json!(ids).to_string())] };
    app.writer.delete_rows(vec![audit_rows::keep_ids_statement(), deletion]).await
}

/// Records the lost entries before the process ends, as the degraded mode always does. Their count is only in memory.
pub fn save_losses(app: &App) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        // The writer reports its own failures.
        let _ = StoreAdmission::despite_faults().enter(record_losses(app)).await;
    })
}

/// Makes the log say how many entries it lacks.
async fn record_losses(app: &App) -> Result<(), WriteError> {
    while let Some((tenant, count)) = audit_rows::take_lost() {
        let committed = commit_loss(app, &tenant, json!({"entries": count})).await;
        committed.inspect_err(|_| audit_rows::count_lost(&tenant, count))?;
    }
    Ok(())
}

async fn commit_loss(app: &App, tenant: &str, details: serde_json::Value) -> Result<(), WriteError> {
    let scope = audit::AuditScope::new(Actor::gateway(&tenant.into()), &app.clock);
    scope.enter(async { audit::action("loss", "audit", "log", || details) }).await;
    app.writer.commit_rows(scope.take_remaining()).await
}
