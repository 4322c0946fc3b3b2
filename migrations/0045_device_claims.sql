-- Who has announced each discovered device, and with which topics. A row outlasts the device's announcements and their
-- input. See gateway/crates/input/src/discovery/claims.rs.
CREATE TABLE device_claim(
  device INTEGER PRIMARY KEY, -- managed_object.id
  tenant TEXT NOT NULL,
  body   TEXT NOT NULL        -- DeviceClaims as JSON
) STRICT;

CREATE TRIGGER managed_object_claim_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM device_claim WHERE device = old.id;
END;

-- Announcements that are already active count as approved, so that they keep working.
WITH
  active AS MATERIALIZED (
    SELECT input.tenant, announcement.body FROM announcement JOIN input ON input.id = announcement.input
    WHERE NOT is_waiting AND json_valid(announcement.body)),
  topic AS (
    SELECT object AS device, active.tenant, active.body ->> '$.publisher.user' AS user,
      active.body -> '$.publisher' AS publisher, field.value AS name, field.path
    FROM active
    CROSS JOIN external_id ON external_id.tenant = active.tenant AND external_id.type = 'c8y_Serial'
      AND external_id.value = active.body ->> '$.externalId'
    LEFT JOIN json_tree(active.body) AS field ON field.key = 'topic'),
  claim AS (
    SELECT device, tenant, json_object(
      'publisher', json(min(publisher)),
      'grant', 'approved',
      'stateTopics', json_group_array(DISTINCT name) FILTER (WHERE path GLOB '*.reads[[]*'),
      'commandTopics', json_group_array(DISTINCT name) FILTER (WHERE path GLOB '*.command')) AS body
    FROM topic GROUP BY device, user)
INSERT INTO device_claim(device, tenant, body)
SELECT device, tenant, json_object('claims', json_group_array(json(body))) FROM claim GROUP BY device;
