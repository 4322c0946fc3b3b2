-- A quarantine now belongs to one use of a plugin. The earlier rows do not say which use was at fault, and would stop
-- the others too. A use that still fails returns to quarantine by itself.
DROP TABLE plugin_quarantine;
CREATE TABLE plugin_quarantine(
  tenant      TEXT NOT NULL,
  item_kind   TEXT NOT NULL,          -- subscription, audit, ngsi, input or rule
  item        TEXT NOT NULL,          -- its id, or the name of a rule
  owner       TEXT NOT NULL,          -- the plugin's tenant; '' if it is built in
  plugin      TEXT NOT NULL,
  version     INTEGER NOT NULL,
  fingerprint INTEGER NOT NULL,       -- of the settings
  since       INTEGER NOT NULL,       -- ms
  reason      TEXT NOT NULL,
  PRIMARY KEY(tenant, item_kind, item, owner, plugin, version, fingerprint)
) STRICT, WITHOUT ROWID;
