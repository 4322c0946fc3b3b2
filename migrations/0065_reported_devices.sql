-- The devices that each input has reported. Changing an input needs the rights for the rules that use them.
CREATE TABLE input_reported_device (
    device INTEGER NOT NULL,
    input INTEGER NOT NULL,
    PRIMARY KEY (device, input)
) STRICT, WITHOUT ROWID;

INSERT INTO input_reported_device(input, device) SELECT input, device FROM input_device;

CREATE TRIGGER input_reported_device_input_deleted AFTER DELETE ON input BEGIN
  DELETE FROM input_reported_device WHERE input = old.id;
END;

CREATE TRIGGER input_reported_device_device_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM input_reported_device WHERE device = old.id;
END;
