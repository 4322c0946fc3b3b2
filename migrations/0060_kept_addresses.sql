-- The addresses that were in use when another device got the same external id. Each keeps meaning its device.
CREATE TABLE kept_address(
  tenant  TEXT NOT NULL,
  address TEXT NOT NULL,    -- external_id.value
  device  INTEGER NOT NULL, -- external_id.object
  PRIMARY KEY(tenant, address)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER external_id_address_released AFTER DELETE ON external_id BEGIN
  DELETE FROM kept_address WHERE tenant = old.tenant AND address = old.value AND device = old.object;
END;
