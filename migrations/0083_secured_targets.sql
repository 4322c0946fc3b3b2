-- What site files have said about their items, now for every tenant.
ALTER TABLE site_file_item RENAME TO site_file_item_of_edge;

CREATE TABLE site_file_item (
    tenant TEXT NOT NULL DEFAULT 'edge',
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    -- False only if a file has disabled the item, or is about to.
    enabled INTEGER NOT NULL,
    -- Whether the item has been in the file that is applied at startup.
    at_startup INTEGER NOT NULL,
    PRIMARY KEY (tenant, kind, name)
) WITHOUT ROWID;

INSERT INTO site_file_item(kind, name, enabled, at_startup)
SELECT kind, name, enabled, at_startup FROM site_file_item_of_edge;

DROP TABLE site_file_item_of_edge;

CREATE TRIGGER site_file_item_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM site_file_item WHERE tenant = new.name;
END;
