-- The devices of each input that sends commands. See gateway/src/input/served_devices.rs.
CREATE TABLE input_device(
  device INTEGER NOT NULL, -- managed_object.id
  input  INTEGER NOT NULL,
  body   TEXT NOT NULL,    -- ServedDevice as JSON
  PRIMARY KEY(device, input)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER input_devices_deleted AFTER DELETE ON input BEGIN
  DELETE FROM input_device WHERE input = old.id;
END;

CREATE TRIGGER managed_object_inputs_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM input_device WHERE device = old.id;
END;
