-- The MQTT broker. `gateway/src/broker/stored/mod.rs` describes the format. Times are backlog time, in ms.
CREATE TABLE mqtt_session(
  id             INTEGER PRIMARY KEY,
  tenant         TEXT NOT NULL,
  user           TEXT NOT NULL,
  client_id      TEXT NOT NULL,
  expiry_seconds INTEGER NOT NULL,
  disconnected   INTEGER,             -- NULL while the client is connected
  will_due       INTEGER,
  will           BLOB,                -- a delayed will
  sent_through   INTEGER NOT NULL,    -- messages up to this id have left the queue
  in_flight      BLOB NOT NULL
) STRICT;

CREATE TABLE mqtt_subscription(
  session    INTEGER NOT NULL,
  filter     TEXT NOT NULL,
  options    INTEGER NOT NULL,        -- as in a SUBSCRIBE: QoS, 4 for No Local, 8 for Retain As Published
  identifier INTEGER,
  PRIMARY KEY(session, filter)
) STRICT, WITHOUT ROWID;

-- QoS 2 publications of a session's client that await their PUBREL.
CREATE TABLE mqtt_received(
  session   INTEGER NOT NULL,
  packet_id INTEGER NOT NULL,
  PRIMARY KEY(session, packet_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE mqtt_message(
  id        INTEGER PRIMARY KEY,
  time      INTEGER NOT NULL,
  receivers BLOB NOT NULL,
  message   BLOB NOT NULL
) STRICT;

CREATE TABLE mqtt_retained(
  tenant  TEXT NOT NULL,
  topic   TEXT NOT NULL,
  message BLOB NOT NULL,
  PRIMARY KEY(tenant, topic)
) STRICT;

CREATE TABLE mqtt_permission(
  tenant  TEXT NOT NULL,
  user    TEXT NOT NULL,
  filters TEXT NOT NULL,              -- {"publish": [...], "subscribe": [...]}
  PRIMARY KEY(tenant, user)
) STRICT, WITHOUT ROWID;

-- A later user with the same name must inherit nothing, even if the gateway was not running.
CREATE TRIGGER mqtt_user_removed AFTER DELETE ON user BEGIN
  DELETE FROM mqtt_session WHERE tenant = old.tenant AND user = old.name;
  DELETE FROM mqtt_permission WHERE tenant = old.tenant AND user = old.name;
END;

-- Existing administrators get the new roles. They manage users, so they could grant them to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_MQTT_ADMIN,ROLE_TIDEGATE_NOTIFICATION_READ'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
