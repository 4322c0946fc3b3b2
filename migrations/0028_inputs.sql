-- Inputs, and the state of decoders and processors. gateway/src/input/mod.rs describes the invariants.
CREATE TABLE input(
  id              INTEGER PRIMARY KEY,          -- from the same sequence as the ids of subscriptions
  tenant          TEXT NOT NULL,
  name            TEXT NOT NULL,
  body            TEXT NOT NULL,                -- InputSpec as JSON
  position        INTEGER NOT NULL DEFAULT 0,   -- the last seq that was decoded, held or dropped
  created_devices INTEGER NOT NULL DEFAULT 0,
  source_position TEXT,                         -- how far a stream has been read
  UNIQUE(tenant, name)
) STRICT;

-- Rows above the input's position wait to be decoded. The others are its samples.
CREATE TABLE input_message(
  input   INTEGER NOT NULL,
  seq     INTEGER NOT NULL,
  message BLOB NOT NULL,                        -- RawMessage as protobuf
  PRIMARY KEY(input, seq)
) STRICT, WITHOUT ROWID;

CREATE TABLE input_held(
  input   INTEGER NOT NULL,
  seq     INTEGER NOT NULL,
  source  TEXT NOT NULL,
  error   TEXT,                                 -- NULL if the message only waits behind another
  message BLOB NOT NULL,
  PRIMARY KEY(input, seq)
) STRICT, WITHOUT ROWID;

-- A log of state changes for each input or subscription. See gateway/src/engine/plugin_state.rs.
CREATE TABLE plugin_state(
  owner   INTEGER NOT NULL,
  segment INTEGER NOT NULL,
  records BLOB NOT NULL,
  PRIMARY KEY(owner, segment)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER input_deleted AFTER DELETE ON input BEGIN
  DELETE FROM input_message WHERE input = old.id;
  DELETE FROM input_held WHERE input = old.id;
  DELETE FROM plugin_state WHERE owner = old.id;
END;

CREATE TRIGGER subscription_state_deleted AFTER DELETE ON subscription BEGIN
  DELETE FROM plugin_state WHERE owner = old.id;
END;

-- Existing administrators get the new role. They manage users, so they could grant it to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_INPUT_ADMIN'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
