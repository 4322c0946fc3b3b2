-- The charts on the console's first page.
CREATE TABLE pinned_chart(
  tenant TEXT NOT NULL,
  name   TEXT NOT NULL,
  spec   TEXT NOT NULL, -- ChartSpec as JSON
  PRIMARY KEY(tenant, name)
) STRICT, WITHOUT ROWID;

CREATE TRIGGER pinned_chart_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM pinned_chart WHERE tenant = new.name;
END;
