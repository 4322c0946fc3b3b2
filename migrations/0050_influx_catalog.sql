-- The names and types that InfluxDB's clients have written. The points themselves are measurements.
-- See gateway/crates/influx/src/catalog/.
CREATE TABLE influx_database(
  tenant TEXT NOT NULL,
  name   TEXT NOT NULL,
  PRIMARY KEY(tenant, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE influx_series(
  device      INTEGER PRIMARY KEY, -- managed_object.id
  tenant      TEXT NOT NULL,
  db          TEXT NOT NULL,
  measurement TEXT NOT NULL,
  tags        TEXT NOT NULL        -- a JSON array of [key, value], sorted by key
) STRICT;
CREATE INDEX influx_series_by_measurement ON influx_series(tenant, db, measurement);

CREATE TABLE influx_field(
  tenant      TEXT NOT NULL,
  db          TEXT NOT NULL,
  measurement TEXT NOT NULL,
  name        TEXT NOT NULL,
  type        TEXT NOT NULL, -- as in SHOW FIELD KEYS
  PRIMARY KEY(tenant, db, measurement, name)
) STRICT, WITHOUT ROWID;

-- Saves reading the whole history after a restart. See gateway/crates/influx/src/query/own/.
CREATE TABLE influx_own_index(
  tenant TEXT PRIMARY KEY,
  body   TEXT NOT NULL -- OwnIndex as JSON
) STRICT;

CREATE TRIGGER influx_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM influx_database WHERE tenant = new.name;
  DELETE FROM influx_own_index WHERE tenant = new.name;
END;

CREATE TRIGGER influx_device_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM influx_series WHERE device = old.id;
END;

CREATE TRIGGER influx_last_series_deleted AFTER DELETE ON influx_series
WHEN NOT EXISTS (SELECT 1 FROM influx_series WHERE tenant = old.tenant AND db = old.db AND measurement = old.measurement)
BEGIN
  DELETE FROM influx_field WHERE tenant = old.tenant AND db = old.db AND measurement = old.measurement;
END;
