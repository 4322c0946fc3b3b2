-- Earlier versions of lookup tables, which dropped subscriptions still read.
-- See gateway/crates/engine/src/tables/kept.rs.
CREATE TABLE kept_table(
  id           INTEGER PRIMARY KEY,
  tenant       TEXT NOT NULL,       -- this and the following columns are copied from lookup_table
  name         TEXT NOT NULL,
  key_column   TEXT,
  encoding     TEXT,
  decimal_mark TEXT,
  legacy       INTEGER NOT NULL,
  digest       TEXT NOT NULL,
  author       TEXT NOT NULL,
  uploaded     INTEGER NOT NULL,
  file         BLOB NOT NULL
) STRICT;

CREATE TABLE kept_table_reader(
  subscription INTEGER NOT NULL,
  kept_table   INTEGER NOT NULL,
  PRIMARY KEY(subscription, kept_table)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER kept_table_subscription_deleted AFTER DELETE ON subscription BEGIN
  DELETE FROM kept_table_reader WHERE subscription = old.id;
END;

CREATE TRIGGER kept_table_reader_deleted AFTER DELETE ON kept_table_reader BEGIN
  DELETE FROM kept_table
  WHERE id = old.kept_table AND NOT EXISTS (SELECT 1 FROM kept_table_reader WHERE kept_table = old.kept_table);
END;
