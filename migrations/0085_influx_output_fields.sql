-- What an output to InfluxDB keeps from version 0.5 becomes part of its target, so that an export has it.
-- See gateway/crates/engine/src/output/formats/influx/series_fields.rs.
UPDATE push SET target = json_set(target, '$.shownUnits', json('false'))
WHERE keeps_sent_units AND CASE WHEN json_valid(target) THEN target ->> 'format' = 'influx' END;

UPDATE push SET target = json_set(target, '$.lookupTags', json('false'))
WHERE omits_row_tags AND CASE WHEN json_valid(target) THEN target ->> 'format' = 'influx' END;

ALTER TABLE push DROP COLUMN keeps_sent_units;
ALTER TABLE push DROP COLUMN omits_row_tags;

-- The set-up that a failed revision goes back to, and an unfinished site file, get those fields when they are read.
-- See gateway/crates/admin/src/site_file/output_series.rs.
UPDATE revision_state
SET body = CAST(json_set(CAST(body AS TEXT), '$.legacyOutputs', json('true')) AS BLOB)
WHERE CASE WHEN name = 'previous' AND json_valid(CAST(body AS TEXT))
  THEN json_type(CAST(body AS TEXT), '$.outputs') = 'object' END;

UPDATE site_file_journal
SET content = CAST(json_set(CAST(content AS TEXT), '$.document.legacyOutputs', json('true')) AS BLOB)
WHERE CASE WHEN part = 'entry' AND json_valid(CAST(content AS TEXT))
  THEN json_type(CAST(content AS TEXT), '$.document.outputs') = 'object' END;
