-- JSON: where the site's data has got to. The site uses it to find what a restored centre lacks.
ALTER TABLE site ADD COLUMN checkpoint TEXT NOT NULL DEFAULT '';
-- The time of the newest data that the site has delivered.
ALTER TABLE site ADD COLUMN newest INTEGER NOT NULL DEFAULT 0;
UPDATE site SET newest = unixepoch() * 1000 WHERE delivered != '';

-- What the site calls the device. It is empty until the site has described the device again.
ALTER TABLE site_device ADD COLUMN address TEXT NOT NULL DEFAULT '';

-- The alarms that sites have raised and not cleared. See gateway/crates/core/src/alarms/mirroring.rs.
CREATE TABLE site_alarm(
  device INTEGER NOT NULL,
  type   TEXT NOT NULL,
  site   INTEGER NOT NULL,
  alarm  INTEGER NOT NULL,  -- the id of the copy on this gateway
  key    INTEGER NOT NULL,  -- identifies the alarm at the site; 0 if the site is too old to say
  first  INTEGER NOT NULL,  -- this column and the next ones are as the site last sent them
  count  INTEGER NOT NULL,
  status TEXT NOT NULL,
  PRIMARY KEY (device, type)
) STRICT, WITHOUT ROWID;
CREATE INDEX site_alarm_site ON site_alarm(site);

-- The periods of which users have deleted a site's data. A replay does not bring that data back.
CREATE TABLE site_deletion(
  id      INTEGER PRIMARY KEY,
  site    INTEGER NOT NULL,
  address TEXT NOT NULL,     -- empty for all devices
  kind    TEXT NOT NULL,     -- values, events or alarms; empty for all
  first   INTEGER NOT NULL,
  last    INTEGER NOT NULL
) STRICT;
CREATE INDEX site_deletion_site ON site_deletion(site, last);

CREATE TRIGGER site_deletion_added AFTER INSERT ON site_deletion BEGIN
  DELETE FROM site_deletion WHERE id <= new.id - 100000;
END;

CREATE TRIGGER site_device_forgotten AFTER DELETE ON site_device BEGIN
  DELETE FROM site_alarm WHERE device = old.device;
  INSERT INTO site_deletion(site, address, kind, first, last)
    SELECT id, old.address, '', -9223372036854775807, newest FROM site WHERE id = old.site AND old.address != '';
END;

CREATE TRIGGER site_deletions_forgotten AFTER DELETE ON site BEGIN
  DELETE FROM site_deletion WHERE site = old.id;
END;
