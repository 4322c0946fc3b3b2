-- A measurement that was on time replaces a number that is dated ahead, and a start after a crash must do the same.
-- See gateway/crates/store/src/measurements/corrections.rs.
ALTER TABLE time_correction ADD COLUMN on_time INTEGER NOT NULL DEFAULT 0; -- whether it counts from about its arrival

-- A measurement without a row now counts as on time, which is not known of the unsaved ones.
INSERT OR IGNORE INTO time_correction(device, measurement, ahead)
  SELECT source, 0, 0 FROM measurement WHERE id > (SELECT v FROM meta WHERE k = 'saved_measurement');
