-- Consumers have dead letters, as outputs do. The columns mean the same as those of push and dead_letter.
ALTER TABLE consumer ADD COLUMN last_delivered INTEGER NOT NULL DEFAULT 0;
ALTER TABLE consumer ADD COLUMN dropped_dead_letters INTEGER NOT NULL DEFAULT 0;
CREATE TABLE consumer_dead_letter(
  consumer INTEGER NOT NULL, -- consumer.id
  message  INTEGER NOT NULL,
  time     INTEGER NOT NULL,
  error    TEXT NOT NULL,
  frame    BLOB NOT NULL,
  PRIMARY KEY(consumer, message)
) STRICT;
CREATE TRIGGER consumer_dead_letters AFTER DELETE ON consumer BEGIN
  DELETE FROM consumer_dead_letter WHERE consumer = old.id;
END;
