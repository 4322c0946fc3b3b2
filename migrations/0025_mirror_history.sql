-- What the NGSI-LD mirror last saw of each managed object, to tell changed fields from repeated ones.
CREATE TABLE ngsi_mirror(
  object INTEGER PRIMARY KEY,
  body   TEXT NOT NULL              -- JSON: for each field a digest, and the time of its last change
) STRICT;

CREATE TRIGGER managed_object_unmirrored AFTER DELETE ON managed_object BEGIN
  DELETE FROM ngsi_mirror WHERE object = old.id;
END;
