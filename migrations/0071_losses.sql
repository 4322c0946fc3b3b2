-- The lost messages that nobody has acknowledged. See gateway/crates/engine/src/losses/mod.rs.
CREATE TABLE loss(
  tenant  TEXT NOT NULL,
  subject TEXT NOT NULL,     -- JSON
  reason  TEXT NOT NULL,
  count   INTEGER NOT NULL,
  first   INTEGER NOT NULL,  -- this column and the next one are the period, in ms since the epoch
  last    INTEGER NOT NULL,
  PRIMARY KEY (tenant, subject, reason)
) STRICT, WITHOUT ROWID;
