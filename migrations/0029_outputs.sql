-- Push consumers can be paused, and set refused messages aside as dead letters.
ALTER TABLE push ADD COLUMN paused INTEGER NOT NULL DEFAULT 0;
-- 0 for a consumer from a release in which braces in an HTTP or MQTT URI were ordinary characters.
ALTER TABLE push ADD COLUMN expands_placeholders INTEGER NOT NULL DEFAULT 0;
-- The newest message that the endpoint had accepted when the last dead letter was added.
ALTER TABLE push ADD COLUMN last_delivered INTEGER NOT NULL DEFAULT 0;
ALTER TABLE push ADD COLUMN dropped_dead_letters INTEGER NOT NULL DEFAULT 0;

CREATE TABLE dead_letter(
  push    INTEGER NOT NULL, -- push.id
  message INTEGER NOT NULL, -- the message id
  time    INTEGER NOT NULL, -- ms, of the latest refusal
  error   TEXT NOT NULL,    -- the endpoint's answer
  frame   BLOB NOT NULL,    -- the message as it was stored in its topic
  PRIMARY KEY(push, message)
) STRICT;
CREATE TRIGGER push_dead_letters AFTER DELETE ON push BEGIN
  DELETE FROM dead_letter WHERE push = old.id;
END;
