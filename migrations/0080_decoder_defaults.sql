-- Existing inputs get the settings that keep the names and meanings of their values, where a new default would change
-- them. See gateway/crates/input/src/spec/naming.rs. Rows of version 0.2.0 have no object `common`.
WITH stored AS (
  SELECT id, tenant, body, iif(json_type(body, '$.common') = 'object', '$.common', '$') AS common
  FROM input WHERE json_valid(body)
), place AS (
  SELECT stored.id, stored.tenant, paths.key AS position, paths.value || '.settings' AS path,
    body -> paths.value AS decoder,
    body ->> (common || '.topic') GLOB '*[+#]*'
      AND coalesce(body ->> '$.kind', '') NOT IN ('poll', 'host') AS has_wildcard
  FROM stored, json_each(json_array(common || '.decoder', '$.canary.named', '$.previousDecoder')) AS paths
), classified AS (
  SELECT *,
    iif(decoder ->> '$.version' IS NULL, decoder ->> '$.plugin', NULL) AS built_in,
    EXISTS (
      SELECT 1 FROM plugin
      WHERE plugin.tenant = place.tenant AND name = decoder ->> '$.plugin' AND version = decoder ->> '$.version'
        AND language = 'javascript' AND world = 'decoder' AND CAST(body AS TEXT) NOT GLOB '*onMessage*'
        AND (CAST(body AS TEXT) GLOB '*decodeUplink*' OR ' ' || CAST(body AS TEXT) GLOB '*[^A-Za-z]Decode[^A-Za-qs-z]*')
    ) AS is_codec
  FROM place
), patched AS MATERIALIZED (
  -- A patch ignores the fields that are null.
  SELECT id, position, path, decoder -> '$.settings' AS settings, json_patch('{}', json_object(
    'contactOnWhenOpen',
    json(iif(built_in = 'discovery' AND decoder ->> '$.settings.format' = 'homeassistant', 'true', NULL)),
    'deviceFromTopic',
    json(iif(built_in IN ('json', 'senml') AND has_wildcard
      AND coalesce(decoder ->> '$.settings.device', decoder ->> '$.settings.family') IS NULL, 'false', NULL)),
    'valueObjects',
    json(iif((built_in = 'json' OR is_codec) AND decoder ->> '$.settings.valueObjects' IS NULL, 'false', NULL))
  )) AS patch
  FROM classified
), changed AS MATERIALIZED (
  SELECT id, position, path, iif(patch = '{}', settings, json_patch(coalesce(settings, '{}'), patch)) AS settings
  FROM patched
)
UPDATE input
SET body = json_replace(
  body, active.path, json(active.settings), canary.path, json(canary.settings), previous.path, json(previous.settings)
)
FROM changed AS active, changed AS canary, changed AS previous
WHERE (active.id, active.position) = (input.id, 0) AND (canary.id, canary.position) = (input.id, 1)
  AND (previous.id, previous.position) = (input.id, 2)
  AND input.id IN (SELECT id FROM patched WHERE patch != '{}');

-- The set-up that a failed revision goes back to, and an unfinished site file, get those settings when they are read.
-- See gateway/crates/admin/src/site_file/input_naming.rs.
UPDATE revision_state
SET body = CAST(json_set(CAST(body AS TEXT), '$.legacyInputs', json('true')) AS BLOB)
WHERE CASE WHEN name = 'previous' AND json_valid(CAST(body AS TEXT))
  THEN json_type(CAST(body AS TEXT), '$.inputs') = 'object' END;

UPDATE site_file_journal
SET content = CAST(json_set(CAST(content AS TEXT), '$.document.legacyInputs', json('true')) AS BLOB)
WHERE CASE WHEN part = 'entry' AND json_valid(CAST(content AS TEXT))
  THEN json_type(CAST(content AS TEXT), '$.document.inputs') = 'object' END;
