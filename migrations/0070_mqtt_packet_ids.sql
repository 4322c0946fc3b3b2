-- The packet ids of the messages that MQTT consumers had not acknowledged when the gateway stopped.
-- See gateway/crates/server/src/mqtt/packet_ids/registry.rs.
CREATE TABLE mqtt_packet_id(
  client TEXT PRIMARY KEY, -- the client id with its tenant and its user or token
  messages TEXT NOT NULL   -- JSON: [[packet id, [consumer, message id]], ...]
) STRICT;
