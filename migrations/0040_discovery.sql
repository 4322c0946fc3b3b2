-- The announcements that inputs with `discovery` have read. See gateway/src/input/discovery/catalog.rs.
CREATE TABLE announcement(
  input      INTEGER NOT NULL,
  is_waiting INTEGER NOT NULL, -- 1 if it waits for approval. An earlier one with the same key stays active meanwhile.
  key        TEXT NOT NULL,    -- Usually its topic
  body       TEXT NOT NULL,    -- CatalogEntry as JSON
  PRIMARY KEY(input, is_waiting, key)
) STRICT;

CREATE TRIGGER input_announcements_deleted AFTER DELETE ON input BEGIN
  DELETE FROM announcement WHERE input = old.id;
END;
