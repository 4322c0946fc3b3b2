-- The state of streams that are backed by Kafka.

-- One row for each time that a stream was opened. A run's records have a `seq` from its `first_seq` up to that of the
-- next run.
CREATE TABLE kafka_run(
  stream    INTEGER NOT NULL,
  first_seq INTEGER NOT NULL,
  run       INTEGER,                  -- a random id; NULL if the gateway was started without Kafka
  started   INTEGER NOT NULL,         -- ms
  UNIQUE(stream, first_seq)
) STRICT;

-- Copies of local records, until Kafka has them. One row for each partition and commit.
CREATE TABLE kafka_spool(
  seq     INTEGER PRIMARY KEY,        -- of the row's last record
  stream  INTEGER NOT NULL,
  origin  TEXT NOT NULL,
  number  INTEGER NOT NULL,
  records BLOB NOT NULL               -- Protocol Buffers: SpoolRow
) STRICT;

CREATE INDEX kafka_spool_partition ON kafka_spool(stream, origin, number);

-- How far a Kafka partition has been read and written.
CREATE TABLE kafka_position(
  stream   INTEGER NOT NULL,
  origin   TEXT NOT NULL,
  number   INTEGER NOT NULL,
  position BLOB NOT NULL,             -- Protocol Buffers: PartitionPosition
  UNIQUE(stream, origin, number)
) STRICT;

-- When a latest value was deleted, so that an older value from another partition does not bring it back.
CREATE TABLE kafka_deletion(
  stream   INTEGER NOT NULL,
  key_hash INTEGER NOT NULL,
  time     INTEGER NOT NULL,          -- ms
  origin   TEXT NOT NULL,
  number   INTEGER NOT NULL,
  UNIQUE(stream, key_hash)
) STRICT;

-- Records since the last checkpoint that did not change their key's latest value, although they ask for it.
CREATE TABLE stream_superseded(
  id INTEGER PRIMARY KEY              -- as in stream_record
) STRICT;

CREATE TRIGGER stream_kafka_state_removed AFTER DELETE ON stream BEGIN
  DELETE FROM kafka_run WHERE stream = old.id;
  DELETE FROM kafka_spool WHERE stream = old.id;
  DELETE FROM kafka_position WHERE stream = old.id;
  DELETE FROM kafka_deletion WHERE stream = old.id;
END;

CREATE TRIGGER stream_partition_removed AFTER DELETE ON stream_partition BEGIN
  DELETE FROM stream_superseded WHERE id >= old.id << 40 AND id < (old.id + 1) << 40;
END;

CREATE TRIGGER stream_partition_checkpointed AFTER UPDATE OF saved ON stream_partition BEGIN
  DELETE FROM stream_superseded WHERE id >= new.id << 40 AND id < (new.id << 40) + new.saved;
END;
