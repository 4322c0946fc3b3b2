-- Outputs from before migration 0029 had no placeholders in HTTP and MQTT URIs. Percent-encoded, their braces stay
-- literal without a flag.
UPDATE push
SET target = json_set(target, '$.uri', replace(replace(target ->> '$.uri', '{', '%7B'), '}', '%7D'))
WHERE NOT expands_placeholders
  AND CASE WHEN json_valid(target) THEN
    (target ->> '$.uri' LIKE 'http%' OR target ->> '$.uri' LIKE 'mqtt%') AND target ->> '$.uri' GLOB '*[{}]*'
  END;

ALTER TABLE push DROP COLUMN expands_placeholders;
