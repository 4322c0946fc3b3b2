-- When a source last began to say that it has no value of this name. A later number of that name ends this without a
-- write. In the history, the beginning is a row of `value_change` whose `json` is `null`.
CREATE TABLE unavailable_value(
  source INTEGER NOT NULL, -- managed_object.id
  name   TEXT NOT NULL,
  time   INTEGER NOT NULL, -- ms
  PRIMARY KEY(source, name)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER managed_object_unavailable_values_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM unavailable_value WHERE source = old.id;
END;
