-- Measurements are indexed in batches, so that a small commit writes no index pages (store/measurement_index.rs).
--
-- `indexed_measurement` in `meta` is a watermark. Measurements with a higher id are in no index yet; the views read them
-- from the table itself. Concurrent requests can commit out of order, so a trigger indexes those that arrive below it.
INSERT INTO meta(k, v) SELECT 'indexed_measurement', ifnull(max(id), 0) FROM measurement;

CREATE TABLE measurement_by_tenant(
  tenant TEXT NOT NULL,
  time   INTEGER NOT NULL,
  id     INTEGER NOT NULL,
  PRIMARY KEY(tenant, time, id)
) STRICT, WITHOUT ROWID;
INSERT INTO measurement_by_tenant SELECT tenant, time, id FROM measurement ORDER BY tenant, time, id;
DROP INDEX measurement_tenant_time;

CREATE VIEW measurement_unindexed AS
  SELECT id, tenant, source, time FROM measurement WHERE id > (SELECT v FROM meta WHERE k = 'indexed_measurement');

CREATE VIEW measurement_of_tenant AS
  SELECT tenant, time, id FROM measurement_by_tenant
  UNION ALL SELECT tenant, time, id FROM measurement_unindexed;

DROP VIEW measurement_place;
CREATE VIEW measurement_place AS
  SELECT source, time, id FROM measurement_by_source
  UNION ALL SELECT source, time, id FROM measurement_recent
  UNION ALL SELECT source, time, id FROM measurement_unindexed;

DROP TRIGGER measurement_added;
CREATE TRIGGER measurement_added AFTER INSERT ON measurement
WHEN new.id <= (SELECT v FROM meta WHERE k = 'indexed_measurement') BEGIN
  INSERT INTO measurement_recent(id, source, time) VALUES (new.id, new.source, new.time);
  INSERT INTO measurement_by_tenant(tenant, time, id) VALUES (new.tenant, new.time, new.id);
END;

DROP TRIGGER measurement_deleted;
CREATE TRIGGER measurement_deleted AFTER DELETE ON measurement BEGIN
  DELETE FROM measurement_recent WHERE id = old.id;
  DELETE FROM measurement_by_source WHERE source = old.source AND time = old.time AND id = old.id;
  DELETE FROM measurement_by_tenant WHERE tenant = old.tenant AND time = old.time AND id = old.id;
END;
