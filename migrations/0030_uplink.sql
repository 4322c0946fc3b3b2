-- The cloud's counterparts of local objects, for each Cumulocity uplink. A row that is written again gets a new id, so
-- the lowest ids are the least recently used.
CREATE TABLE uplink_mapping(
  id    INTEGER PRIMARY KEY,
  push  INTEGER NOT NULL,
  scope INTEGER NOT NULL,             -- a hash of the cloud's URL and tenant, and of the gateway id
  kind  TEXT NOT NULL,                -- device, event, alarm, operation or finished-operation
  local INTEGER NOT NULL,             -- the object id, or minus the message id for an object without one
  cloud TEXT NOT NULL,                -- the id in the cloud; empty until the object is created there
  state TEXT NOT NULL,                -- JSON: what was last sent
  UNIQUE(push, scope, kind, local)
) STRICT;
CREATE INDEX uplink_mapping_cloud ON uplink_mapping(push, scope, kind, cloud);
CREATE TRIGGER push_uplink_mapping AFTER DELETE ON push BEGIN
  DELETE FROM uplink_mapping WHERE push = old.id;
END;
