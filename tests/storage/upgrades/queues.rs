//! Which queues of version 0.5.0 get the defaults of Tidegate's own queues.

use serde_json::json;

use super::write_database;
use crate::harness::Gateway;

const ROWS: &str = r#"
INSERT INTO user(tenant, name, hash, roles, profile) VALUES
  ('edge', 'admin', 'HASH', 'ROLE_TENANT_STATISTICS_READ,ROLE_TIDEGATE_OPERATOR', '{}');
INSERT INTO installation VALUES ('setting', 'store.max_bytes', '400000000');
INSERT INTO topic_setting(tenant, name, non_persistent, quota_bytes, ttl_seconds, on_full, gap_messages) VALUES
  ('edge', 'plain', 0, NULL, NULL, 'evict-oldest', 1),
  ('edge', 'spelled', 0, 26214400, 129600, 'evict-oldest', 1),
  ('edge', 'chosen', 0, 268435456, 600, 'park', 0),
  ('edge', 'output.hook', 0, 100000000, NULL, 'evict-oldest', 1),
  ('edge', 'strict', 0, NULL, NULL, 'reject', 1),
  ('edge', 'foreign', 0, NULL, NULL, 'evict-oldest', NULL);
INSERT INTO subscription(id, tenant, body)
  SELECT 1000 + key, 'edge', json_object('id', 1000 + key, 'context', 'tenant', 'subscription', value)
  FROM json_each('["plain", "strict"]');
INSERT INTO topic(id, tenant, name) VALUES (1, 'edge', 'output.hook');
INSERT INTO consumer(id, topic, name, created) VALUES (1, 1, 'hook', 1793534400000);
INSERT INTO cursor(consumer, hi, holes) VALUES (1, 1, '[]');
INSERT INTO push(id, tenant, topic, non_persistent, consumer, created, target) VALUES
  (1007, 'edge', 'output.hook', 0, 'hook', 1793534400000, '{"uri":"http://127.0.0.1:9/"}');
UPDATE meta SET v = 66536 WHERE k = 'object_id';
"#;

#[tokio::test]
async fn old_default_values_become_the_new_ones_and_explicit_values_stay() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    write_database(&gateway, 69, ROWS).await;
    gateway.start_process().await;
    let ours = json!({"onFull": "refill", "gapMessages": true});
    for (name, policy) in [
        ("plain", ours.clone()),
        ("spelled", ours.clone()),
        ("output.hook", ours),
        ("chosen", json!({"quotaBytes": 256 << 20, "ttlSeconds": 600, "onFull": "park", "gapMessages": false})),
        ("strict", json!({"quotaBytes": 25 << 20, "ttlSeconds": 129_600, "onFull": "reject", "gapMessages": true})),
        (
            "foreign",
            json!({"quotaBytes": 25 << 20, "ttlSeconds": 129_600, "onFull": "evict-oldest", "gapMessages": false}),
        ),
    ] {
        let queue = gateway.get(&format!("/tidegate/v1/topics/persistent/{name}")).await.expect(200).json();
        assert_eq!(queue["policy"], policy, "{name}");
        assert_eq!(queue["figures"]["awaitsFirstConsumer"] == true, name == "plain", "{name}");
    }
}
