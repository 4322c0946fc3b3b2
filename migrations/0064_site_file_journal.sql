-- A site file that is being applied. Its rows exist from before the first change until after the last.
CREATE TABLE site_file_journal (
    tenant TEXT NOT NULL,
    -- 'entry' for the request as JSON, or the digest of a plugin or lookup table that it uploads.
    part TEXT NOT NULL,
    content BLOB NOT NULL,
    PRIMARY KEY (tenant, part)
);

CREATE TRIGGER site_file_journal_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM site_file_journal WHERE tenant = new.name;
END;
