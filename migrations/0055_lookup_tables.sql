-- The tables in which plugins look up rows. See gateway/crates/engine/src/tables/mod.rs.
CREATE TABLE lookup_table(
  tenant     TEXT NOT NULL,
  name       TEXT NOT NULL,
  key_column TEXT,             -- as the user gave it; NULL for the default
  digest     TEXT NOT NULL,    -- SHA-256 of the file, hex
  author     TEXT NOT NULL,    -- the user
  uploaded   INTEGER NOT NULL, -- ms
  file       BLOB NOT NULL,    -- as it was uploaded
  UNIQUE(tenant, name)
) STRICT;

CREATE TRIGGER lookup_table_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM lookup_table WHERE tenant = new.name;
END;
