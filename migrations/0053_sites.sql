-- The sites of a central gateway. See gateway/crates/fleet/src/sites/mod.rs.
CREATE TABLE site(
  id        INTEGER PRIMARY KEY,
  name      TEXT NOT NULL,
  key_hash  BLOB NOT NULL,              -- SHA-256
  revoked   INTEGER NOT NULL DEFAULT 0,
  limits    TEXT NOT NULL,              -- JSON
  snapshot  TEXT NOT NULL DEFAULT '',   -- JSON: the state, the last contact and the last report
  delivered TEXT NOT NULL DEFAULT ''    -- identifies the messages that are stored already
) STRICT;

CREATE TABLE site_device(
  device INTEGER PRIMARY KEY,
  site   INTEGER NOT NULL,
  body   TEXT NOT NULL DEFAULT ''       -- JSON: the settable values
) STRICT;

CREATE TRIGGER site_deleted AFTER DELETE ON site BEGIN
  DELETE FROM site_device WHERE site = old.id;
END;

CREATE TRIGGER site_device_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM site_device WHERE device = old.id;
END;
