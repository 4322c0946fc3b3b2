-- The unit of each series that an output writes to InfluxDB. See gateway/crates/engine/src/output/formats/influx/units.rs.
CREATE TABLE influx_unit(
  push      INTEGER NOT NULL, -- push.id
  series    INTEGER NOT NULL, -- a hash of the device and the value
  unit      TEXT NOT NULL,    -- empty for that of readings without a unit
  converted INTEGER NOT NULL, -- 1 if the first reading was converted to it
  PRIMARY KEY(push, series)
) STRICT;
CREATE TRIGGER push_influx_units AFTER DELETE ON push BEGIN
  DELETE FROM influx_unit WHERE push = old.id;
END;

-- 1 if the output's series in InfluxDB start in the unit of their readings, and not in the one that the page shows.
ALTER TABLE push ADD COLUMN keeps_sent_units INTEGER NOT NULL DEFAULT 0;
UPDATE push SET keeps_sent_units = 1;

-- 1 if the rows of the transform `lookup` do not become tags, which would start new series.
ALTER TABLE push ADD COLUMN omits_row_tags INTEGER NOT NULL DEFAULT 0;
UPDATE push SET omits_row_tags = 1 WHERE EXISTS (
  SELECT 1 FROM subscription, json_each(iif(json_valid(body), body, '{}'), '$.transforms') AS transform
  WHERE subscription.tenant = push.tenant AND transform.value ->> 'plugin' = 'lookup'
    AND CASE WHEN json_valid(body) THEN body ->> 'subscription' = push.topic END
);
