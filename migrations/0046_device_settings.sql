-- What users have set for devices and their values. A row can exist before and after its device.
-- See gateway/crates/core/src/devices/settings/mod.rs.
CREATE TABLE device_settings(
  tenant  TEXT NOT NULL,
  address TEXT NOT NULL, -- an external id, or as in 'id:42'
  body    TEXT NOT NULL, -- DeviceSettings as JSON
  PRIMARY KEY(tenant, address)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER device_settings_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM device_settings WHERE tenant = new.name;
END;

CREATE TRIGGER managed_object_settings_deleted AFTER DELETE ON managed_object BEGIN
  DELETE FROM device_settings WHERE tenant = old.tenant AND address = 'id:' || old.id;
END;
