-- The corrections that were applied to the times of recent measurements. A start after a crash applies them again.
-- See gateway/crates/store/src/measurements/corrections.rs.
CREATE TABLE time_correction(
  device      INTEGER NOT NULL, -- managed_object.id
  measurement INTEGER NOT NULL, -- the first id to which it applies
  ahead       INTEGER,          -- ms to subtract from a measurement's time; NULL for a forecast
  PRIMARY KEY(device, measurement)
) STRICT, WITHOUT ROWID;
