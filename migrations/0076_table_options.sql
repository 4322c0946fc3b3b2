-- How to read the file of a lookup table. See gateway/crates/engine/src/tables/options.rs.
ALTER TABLE lookup_table ADD COLUMN encoding TEXT;     -- NULL for UTF-8
ALTER TABLE lookup_table ADD COLUMN decimal_mark TEXT; -- NULL if the file settles it
-- 1 to read it as version 0.5 did. An upload sets the column, so the default only marks the existing tables.
ALTER TABLE lookup_table ADD COLUMN legacy INTEGER NOT NULL DEFAULT 1;

-- The tables in the set-up that a failed revision goes back to, and in an unfinished site file, keep their meaning too.
UPDATE revision_state
SET body = CAST(json_patch(CAST(body AS TEXT), json_object('tables', json((
  SELECT json_group_object(key, json_object('legacy', json('true'))) FROM json_each(CAST(body AS TEXT), '$.tables')
)))) AS BLOB)
WHERE CASE WHEN name = 'previous' AND json_valid(CAST(body AS TEXT))
  THEN json_type(CAST(body AS TEXT), '$.tables') = 'object' END;

UPDATE site_file_journal
SET content = CAST(json_patch(CAST(content AS TEXT), json_object('document', json_object('tables', json((
  SELECT json_group_object(key, json_object('legacy', json('true')))
  FROM json_each(CAST(content AS TEXT), '$.document.tables')
))))) AS BLOB)
WHERE CASE WHEN part = 'entry' AND json_valid(CAST(content AS TEXT))
  THEN json_type(CAST(content AS TEXT), '$.document.tables') = 'object' END;
