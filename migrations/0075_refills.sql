-- Which record of history a waiting message was made from. All three are NULL if history cannot give the message back.
-- gateway/crates/engine/src/backlog/history_gap.rs describes them.
ALTER TABLE msg ADD COLUMN record INTEGER;
ALTER TABLE msg ADD COLUMN record_time INTEGER;
ALTER TABLE msg ADD COLUMN record_span INTEGER;

ALTER TABLE dead_letter ADD COLUMN record INTEGER;
ALTER TABLE dead_letter ADD COLUMN record_time INTEGER;
ALTER TABLE consumer_dead_letter ADD COLUMN record INTEGER;
ALTER TABLE consumer_dead_letter ADD COLUMN record_time INTEGER;

-- JSON: the message ids that the consumer gets from history and not from its queue. NULL if there have been none.
ALTER TABLE consumer ADD COLUMN bypass TEXT;

-- What consumers still have to get from history.
CREATE TABLE history_gap(
  consumer INTEGER NOT NULL, -- consumer.id
  kind     TEXT NOT NULL,    -- queue, refused, requested or dropped
  part     INTEGER NOT NULL, -- 0 while the row can still grow
  messages INTEGER NOT NULL,
  first    INTEGER NOT NULL, -- ms, when the first and the last message arrived
  last     INTEGER NOT NULL,
  records  TEXT NOT NULL,    -- JSON: the ids and times of the records
  PRIMARY KEY(consumer, kind, part)
) STRICT;

-- Held messages that wait in history. See gateway/crates/engine/src/backlog/held_gap.rs.
CREATE TABLE held_gap(
  id           INTEGER PRIMARY KEY,
  topic        INTEGER NOT NULL, -- topic.id
  subscription INTEGER NOT NULL,
  step         INTEGER NOT NULL, -- how many filters the messages have passed
  messages     INTEGER NOT NULL,
  bytes        INTEGER NOT NULL,
  first_record INTEGER NOT NULL, -- the lowest and the highest id in `records`
  last_record  INTEGER NOT NULL,
  records      TEXT NOT NULL     -- JSON, as in history_gap
) STRICT;
CREATE TRIGGER topic_held_gaps AFTER DELETE ON topic BEGIN
  DELETE FROM held_gap WHERE topic = old.id;
END;
-- A refill has a row in `replay` too, with the negated id of its consumer.
CREATE TRIGGER consumer_history_gaps AFTER DELETE ON consumer BEGIN
  DELETE FROM history_gap WHERE consumer = old.id;
  DELETE FROM replay WHERE consumer = -old.id;
END;

-- A link repairs the period that it has missed from `history_gap`. The columns consumer.missed_from and missed_to, and
-- topic.behind, ahead and offsets_until, are no longer used.
INSERT INTO history_gap(consumer, kind, part, messages, first, last, records)
SELECT consumer.id, 'dropped', 0, 0, missed_from, missed_to, '{}'
FROM consumer JOIN topic ON topic.id = consumer.topic
  JOIN push ON (push.tenant, push.topic, push.consumer, push.non_persistent) = (topic.tenant, topic.name, consumer.name, 0)
WHERE missed_from < missed_to AND iif(json_valid(target), target ->> '$.format', NULL) = 'tidegate';
DELETE FROM replay WHERE consumer IN (SELECT consumer FROM history_gap);
