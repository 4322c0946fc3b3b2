-- Sealed measurements. See gateway/src/core/history/mod.rs, and gateway/src/store/chunk/ for the two blobs.
--
-- A chunk holds measurements of one source, from the position (first_time, first_id) to (last_time, last_id), both
-- included. The ranges of one source's chunks do not overlap.
CREATE TABLE measurement_chunk(
  id         INTEGER PRIMARY KEY,
  tenant     TEXT NOT NULL,
  source     INTEGER NOT NULL,
  first_time INTEGER NOT NULL,
  first_id   INTEGER NOT NULL,
  last_time  INTEGER NOT NULL,
  last_id    INTEGER NOT NULL,
  min_id     INTEGER NOT NULL,
  max_id     INTEGER NOT NULL,
  time_span  INTEGER NOT NULL,  -- last_time - first_time, rounded up to a value of `chunk_span`
  id_span    INTEGER NOT NULL,  -- max_id - min_id, rounded up likewise
  count      INTEGER NOT NULL,
  summary    BLOB NOT NULL,
  data       BLOB NOT NULL      -- last, so that the other columns are read without it
) STRICT;
CREATE INDEX measurement_chunk_by_source ON measurement_chunk(source, last_time, last_id);
CREATE INDEX measurement_chunk_by_start ON measurement_chunk(tenant, first_time, first_id);
-- The last three columns give the size of the history without a read of the table.
CREATE INDEX measurement_chunk_by_end
  ON measurement_chunk(tenant, last_time, last_id, first_time, count, length(summary) + length(data));

-- Interval indexes. A chunk that contains a time or an id starts at most its span before it. So one short scan for each
-- possible span finds all such chunks, however long the history is.
CREATE INDEX measurement_chunk_by_time ON measurement_chunk(tenant, time_span, first_time, last_time);
CREATE INDEX measurement_chunk_by_id ON measurement_chunk(id_span, min_id, max_id);
CREATE VIEW chunk_span AS
  WITH RECURSIVE power(span) AS (VALUES (1) UNION ALL SELECT span * 4 FROM power WHERE span < 1 << 62)
  SELECT span FROM power;

-- The times, both included, between which a tenant may have superseded rows. These are rows of `measurement` that are in
-- a chunk already and wait for their deletion. They have no entry in `measurement_place`.
CREATE TABLE measurement_sweep(
  tenant     TEXT PRIMARY KEY,
  first_time INTEGER NOT NULL,
  last_time  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE VIEW measurement_superseded AS
  SELECT entry.tenant, entry.time, entry.id, m.source
  FROM measurement_sweep AS sweep
  CROSS JOIN measurement_by_tenant AS entry
    ON entry.tenant = sweep.tenant AND entry.time BETWEEN sweep.first_time AND sweep.last_time
  CROSS JOIN measurement AS m ON m.id = entry.id
  WHERE NOT EXISTS (SELECT 1 FROM measurement_by_source WHERE source = m.source AND time = m.time AND id = m.id)
    AND NOT EXISTS (SELECT 1 FROM measurement_recent WHERE id = m.id);

-- All other rows of `measurement`.
CREATE VIEW measurement_unsealed AS
  SELECT id, tenant, source, type, time, body FROM measurement AS m
  WHERE NOT EXISTS (SELECT 1 FROM measurement_sweep WHERE tenant = m.tenant AND m.time BETWEEN first_time AND last_time)
    OR EXISTS (SELECT 1 FROM measurement_by_source WHERE source = m.source AND time = m.time AND id = m.id)
    OR EXISTS (SELECT 1 FROM measurement_recent WHERE id = m.id)
    OR id > (SELECT v FROM meta WHERE k = 'indexed_measurement');
