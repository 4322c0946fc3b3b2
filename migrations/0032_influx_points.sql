-- The latest events, alarms and aggregates that each output has written to InfluxDB.
CREATE TABLE influx_point(
  push    INTEGER NOT NULL, -- push.id
  slot    INTEGER NOT NULL, -- seq modulo the number of points that are kept
  seq     INTEGER NOT NULL, -- the order of the points
  series  INTEGER NOT NULL, -- a hash of the API and the tags
  time    INTEGER NOT NULL, -- ms
  owner   INTEGER NOT NULL, -- the id of the event or alarm, or the negated message id
  part    INTEGER NOT NULL, -- 1 for the first point with this series and time
  message INTEGER NOT NULL, -- the id of the message that first wrote the point
  PRIMARY KEY(push, slot)
) STRICT;
CREATE TRIGGER push_influx_points AFTER DELETE ON push BEGIN
  DELETE FROM influx_point WHERE push = old.id;
END;
