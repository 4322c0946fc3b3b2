-- How the values of devices are shown. In all three tables, `name` is the displayed name of a value.
CREATE TABLE value_description(
  device INTEGER NOT NULL, -- managed_object.id
  name   TEXT NOT NULL,
  body   TEXT NOT NULL,    -- ValueDescription as JSON
  PRIMARY KEY(device, name)
) STRICT, WITHOUT ROWID;

-- Values of unknown age, which have no history. See gateway/src/core/devices/retained_values.rs.
CREATE TABLE retained_value(
  device INTEGER NOT NULL,
  name   TEXT NOT NULL,
  time   INTEGER NOT NULL, -- ms
  json   TEXT NOT NULL,    -- a number, true, false or a string
  unit   TEXT NOT NULL,
  PRIMARY KEY(device, name)
) STRICT, WITHOUT ROWID;

-- The values at the top of the console's first page.
CREATE TABLE pinned_value(
  device   INTEGER NOT NULL,
  name     TEXT NOT NULL,
  tenant   TEXT NOT NULL,
  position INTEGER NOT NULL,
  PRIMARY KEY(device, name)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER managed_object_values_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM value_description WHERE device = old.id;
  DELETE FROM retained_value WHERE device = old.id;
  DELETE FROM pinned_value WHERE device = old.id;
END;

CREATE TRIGGER value_description_deleted AFTER DELETE ON value_description BEGIN
  DELETE FROM retained_value WHERE device = old.device AND name = old.name;
END;
