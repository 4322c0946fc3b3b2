-- The numbers of regular sensors that have stopped reporting. See gateway/crates/core/src/current_values/silence.rs.
CREATE TABLE silent_value(
  device      INTEGER NOT NULL, -- managed_object.id
  name        TEXT NOT NULL,    -- as displayed
  time        INTEGER NOT NULL, -- of the last reading; the row says nothing about any other
  max_silence INTEGER NOT NULL, -- ms for which that reading has held
  PRIMARY KEY(device, name)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER managed_object_silent_values_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM silent_value WHERE device = old.id;
END;
