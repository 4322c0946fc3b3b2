-- Rules convert their readings from now on. The existing ones keep comparing the numbers that devices report.
-- See gateway/crates/rules/src/spec/units.rs.
UPDATE rule SET spec = json_set(spec, '$.units', json_object('*', 'reported'))
WHERE CASE WHEN json_valid(spec) THEN json_type(spec) = 'object' END;

-- So do the rules in the set-up that a failed revision goes back to, and in an unfinished site file.
UPDATE revision_state
SET body = CAST(json_patch(CAST(body AS TEXT), json_object('rules', json((
  SELECT json_group_object(key, json_object('units', json_object('*', 'reported')))
  FROM json_each(CAST(body AS TEXT), '$.rules')
)))) AS BLOB)
WHERE CASE WHEN name = 'previous' AND json_valid(CAST(body AS TEXT))
  THEN json_type(CAST(body AS TEXT), '$.rules') = 'object' END;

UPDATE site_file_journal
SET content = CAST(json_patch(CAST(content AS TEXT), json_object('document', json_object('rules', json((
  SELECT json_group_object(key, json_object('units', json_object('*', 'reported')))
  FROM json_each(CAST(content AS TEXT), '$.document.rules')
))))) AS BLOB)
WHERE CASE WHEN part = 'entry' AND json_valid(CAST(content AS TEXT))
  THEN json_type(CAST(content AS TEXT), '$.document.rules') = 'object' END;
