-- Which input reads each value of a device. See gateway/crates/input/src/origins/mod.rs.
CREATE TABLE value_origin(
  device INTEGER PRIMARY KEY, -- managed_object.id
  body   TEXT NOT NULL        -- DeviceOrigins as JSON
) STRICT;

CREATE TRIGGER managed_object_value_origins_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM value_origin WHERE device = old.id;
END;
