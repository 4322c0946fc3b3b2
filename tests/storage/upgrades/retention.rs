//! Upgrading a gateway that keeps its readings for less than the 60 days that events and alarms had.

use serde_json::json;

use super::write_database;
use crate::harness::{Gateway, event, eventually};
use crate::storage::history::{days_ago, time_text};

/// The newest migration of version 0.5.0.
const FORMAT: i64 = 69;
/// The ids of the events and alarms end in their age in days.
const ROWS: &str = r#"
INSERT INTO user(tenant, name, hash, roles, profile) VALUES ('edge', 'admin', 'HASH', 'ROLE_EVENT_ADMIN', '{}');
INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES
  (1000, 'edge', NULL, 0, 0, CAST('"name":"door","owner":"admin"' AS BLOB));
INSERT INTO event(id, tenant, source, type, time, body, created, updated)
  SELECT 1000 + value, 'edge', 1000, 'door', (unixepoch() - value * 86400) * 1000, CAST('"type":"door"' AS BLOB), 0, 0
  FROM json_each('[20, 59, 61]');
INSERT INTO alarm(id, tenant, source, type, time, first, count, created, updated, status, severity, body)
  SELECT id + 1000, tenant, source, type, time, time, 1, 0, 0, 'CLEARED', 'MAJOR', body FROM event;
INSERT INTO meta(k, v) VALUES ('retention_days', 7);
UPDATE meta SET v = 66536 WHERE k = 'object_id';
"#;

#[tokio::test]
async fn events_and_alarms_keep_their_sixty_days_and_new_ones_follow_the_readings() {
    let mut gateway = Gateway::builder().default_retention().start().await;
    gateway.stop().await;
    write_database(&gateway, FORMAT, ROWS).await;
    gateway.start_process().await;
    let mut late = event("1000", "door", "Open");
    late["time"] = json!(time_text(days_ago(10)));
    gateway.post("/event/events", &late).await.expect(201);
    // A start looks for expired objects at once.
    gateway.restart().await;
    eventually("only what has expired is deleted", async || {
        let sql = "SELECT id FROM event UNION ALL SELECT id FROM alarm ORDER BY id";
        let ids: Vec<i64> = sqlx::query_scalar(sql).fetch_all(&mut gateway.database().await).await.unwrap();
        (ids == [1020, 1059, 2020, 2059]).then_some(())
    })
    .await;
}
