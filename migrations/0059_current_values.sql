-- The newest number of each series, as of the last save. See gateway/crates/core/src/current_values/mod.rs.
CREATE TABLE current_number(
  device      INTEGER NOT NULL, -- managed_object.id
  fragment    TEXT NOT NULL,
  name        TEXT NOT NULL,
  json        TEXT NOT NULL,    -- a number
  unit        TEXT NOT NULL,
  time        INTEGER NOT NULL, -- ms by the gateway's clock
  dated       INTEGER NOT NULL, -- the time of the measurement, which differs if its source's clock is wrong
  measurement INTEGER NOT NULL, -- its id; it may have expired
  since       INTEGER NOT NULL, -- the newest measurement when it became current; later than its own for a forecast
  doubts      INTEGER NOT NULL, -- unless 0, the value must be searched in the history; counts the changes meanwhile
  PRIMARY KEY(device, fragment, name)
) STRICT, WITHOUT ROWID;
CREATE INDEX current_number_doubtful ON current_number(device) WHERE doubts > 0;

INSERT INTO current_number SELECT source, fragment, name, '0', '', unixepoch() * 1000, 0, 0, 0, 1 FROM measurement_series
  WHERE source IN (SELECT id FROM managed_object);
-- Measurements with higher ids may be newer than current_number.
INSERT INTO meta(k, v) SELECT 'saved_measurement', ifnull(max(id), 0) FROM measurement;

-- The measurements and changes of values that become current at their time.
CREATE TABLE forecast(
  time        INTEGER NOT NULL,
  id          INTEGER NOT NULL, -- measurement.id or value_change.id
  device      INTEGER NOT NULL,
  fires_rules INTEGER NOT NULL,
  PRIMARY KEY(time, id)
) STRICT, WITHOUT ROWID;

-- Rules have already acted on these.
INSERT INTO forecast SELECT time, id, source, 0 FROM measurement
  WHERE time > unixepoch() * 1000 + 60000 AND source IN (SELECT id FROM managed_object) LIMIT 100000;

-- The devices whose readings are dated by a clock with a steady error.
CREATE TABLE source_clock(
  device INTEGER PRIMARY KEY,
  error  INTEGER NOT NULL, -- ms by which that clock is ahead of the gateway's
  series INTEGER NOT NULL  -- a hash of the names in its last reading
) STRICT;

CREATE TRIGGER managed_object_current_values_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM current_number WHERE device = old.id;
  DELETE FROM forecast WHERE device = old.id;
  DELETE FROM source_clock WHERE device = old.id;
END;
