-- Bridges to other MQTT brokers. A bridge's queue is the row of mqtt_session whose user is 'bridge:NAME'.
CREATE TABLE mqtt_bridge(
  tenant     TEXT NOT NULL,
  name       TEXT NOT NULL,
  definition TEXT NOT NULL,  -- JSON, with its secrets
  state      TEXT NOT NULL,  -- JSON: the generated client id, and the filters of earlier definitions
  PRIMARY KEY(tenant, name)
) STRICT;

CREATE TRIGGER bridge_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM mqtt_bridge WHERE tenant = new.name;
END;
