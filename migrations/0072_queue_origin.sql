-- Whose defaults a queue has: 'tidegate' or 'cumulocity'. NULL is Cumulocity's, except for an output's own queue.
ALTER TABLE topic_setting ADD COLUMN origin TEXT;

-- Version 0.5.0 stored both `on_full` and `gap_messages` for the queues that it did not create through Cumulocity's
-- API. That API also refuses names with a hyphen or an underscore.
UPDATE topic_setting SET origin = 'tidegate'
WHERE NOT non_persistent AND name NOT GLOB '*:*'
  AND (name GLOB 'output.*' OR (on_full <> 'reject' AND (gap_messages IS NOT NULL OR name GLOB '*[-_]*')));

-- The old default values give way to the new ones. A value stays if it overrides the tenant's or the configuration's.
UPDATE topic_setting AS queue SET on_full = (SELECT 'refill' FROM tenant_setting
                                             WHERE tenant = queue.tenant AND on_full IS NOT NULL)
WHERE origin = 'tidegate' AND on_full = 'evict-oldest'
  AND NOT EXISTS (SELECT 1 FROM tenant_setting WHERE tenant = queue.tenant AND on_full = 'evict-oldest');

UPDATE topic_setting AS queue SET gap_messages = NULL
WHERE origin = 'tidegate' AND gap_messages = 1
  AND NOT EXISTS (SELECT 1 FROM tenant_setting WHERE tenant = queue.tenant AND gap_messages = 0);

UPDATE topic_setting AS queue SET ttl_seconds = NULL
WHERE origin = 'tidegate' AND ttl_seconds = 129600
  AND NOT EXISTS (SELECT 1 FROM tenant_setting WHERE tenant = queue.tenant AND ttl_seconds IS NOT NULL)
  AND NOT EXISTS (SELECT 1 FROM installation WHERE kind = 'setting' AND name = 'backlog.ttl_seconds');

-- A queue with an output had 256 MiB, but at most a quarter of the store. The others had 25 MiB.
UPDATE topic_setting AS queue SET quota_bytes = NULL
WHERE origin = 'tidegate'
  AND NOT EXISTS (SELECT 1 FROM tenant_setting WHERE tenant = queue.tenant AND quota_bytes IS NOT NULL)
  AND CASE WHEN EXISTS (SELECT 1 FROM push WHERE tenant = queue.tenant AND topic = queue.name AND NOT non_persistent)
      THEN quota_bytes = 268435456 OR quota_bytes = (
        SELECT min(CAST(value AS INTEGER) / 4, 268435456) FROM installation
        WHERE kind = 'setting' AND name = 'store.max_bytes')
      ELSE quota_bytes = 26214400
        AND NOT EXISTS (SELECT 1 FROM installation WHERE kind = 'setting' AND name = 'backlog.quota_bytes')
      END;

-- The name of an output's own queue implies its origin.
UPDATE topic_setting SET origin = NULL WHERE name GLOB 'output.*';
DELETE FROM topic_setting WHERE coalesce(origin, quota_bytes, ttl_seconds, on_full, gap_messages) IS NULL;

-- A subscription without a consumer keeps its messages from now on, for the placeholder of its first consumer.
INSERT OR IGNORE INTO topic(tenant, name)
SELECT tenant, name FROM topic_setting
WHERE origin = 'tidegate' AND (tenant, name) IN (
  SELECT tenant, body ->> 'subscription' FROM subscription WHERE json_valid(body) AND body ->> 'non_persistent' IS NOT 1);

INSERT INTO consumer(topic, name, created)
SELECT topic.id, '(first consumer)', unixepoch() * 1000 FROM topic JOIN topic_setting USING (tenant, name)
WHERE origin = 'tidegate' AND topic.id NOT IN (SELECT topic FROM consumer);

INSERT INTO cursor(consumer, hi, holes)
SELECT id, (SELECT v FROM meta WHERE k = 'message_id'), '[]' FROM consumer WHERE name = '(first consumer)';
