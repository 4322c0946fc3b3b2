-- The current on/off and text values of devices.
CREATE TABLE discrete_value(
  source INTEGER NOT NULL, -- managed_object.id
  name   TEXT NOT NULL,
  time   INTEGER NOT NULL, -- ms, of the last change
  json   TEXT NOT NULL,    -- true, false or a string
  PRIMARY KEY(source, name)
) STRICT;
CREATE TRIGGER gone_discrete_values AFTER DELETE ON gone BEGIN
  DELETE FROM discrete_value WHERE source = old.source;
END;

-- Their history. It expires, while a current value stays for as long as its device.
CREATE TABLE value_change(
  id     INTEGER PRIMARY KEY, -- from the same counter as measurements, so both are evicted in the order of arrival
  tenant TEXT NOT NULL,
  source INTEGER NOT NULL,
  name   TEXT NOT NULL,
  time   INTEGER NOT NULL,
  json   TEXT NOT NULL
) STRICT;
CREATE INDEX value_change_source ON value_change(source, name, time);
CREATE INDEX value_change_tenant ON value_change(tenant, time);
