-- The latest replay of history to each consumer or output. gateway/crates/core/src/replay/stored.rs has the format.
CREATE TABLE replay(
  id            INTEGER PRIMARY KEY,     -- the ids from id to last_owner own its rows in plugin_state
  consumer      INTEGER NOT NULL UNIQUE, -- consumer.id
  last_owner    INTEGER NOT NULL,
  spec          TEXT NOT NULL,
  progress      TEXT NOT NULL,
  first_message INTEGER NOT NULL,        -- the message id from which the numbers in batch count
  batch         BLOB NOT NULL            -- the messages that the receiver has not acknowledged
) STRICT;
CREATE TRIGGER consumer_replay AFTER DELETE ON consumer BEGIN
  DELETE FROM replay WHERE consumer = old.id;
END;
CREATE TRIGGER replay_state AFTER DELETE ON replay BEGIN
  DELETE FROM plugin_state WHERE owner BETWEEN old.id AND old.last_owner;
END;

-- The period of the messages that a consumer has missed, in ms since the epoch. Both are 0 if it has missed none.
ALTER TABLE consumer ADD COLUMN missed_from INTEGER NOT NULL DEFAULT 0;
ALTER TABLE consumer ADD COLUMN missed_to INTEGER NOT NULL DEFAULT 0;

-- By how many ms the times of the messages that were queued before offsets_until can lie behind or ahead of their queueing.
ALTER TABLE topic ADD COLUMN behind INTEGER NOT NULL DEFAULT 0;
ALTER TABLE topic ADD COLUMN ahead INTEGER NOT NULL DEFAULT 0;
ALTER TABLE topic ADD COLUMN offsets_until INTEGER NOT NULL DEFAULT 0;
