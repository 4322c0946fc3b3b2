-- The newest deleted users and revoked keys of sites, which a restore must not revive. A row names no tenant or person, so
-- it can outlast their removal.
CREATE TABLE revoked_credential(
  id         INTEGER PRIMARY KEY,
  credential TEXT NOT NULL UNIQUE -- 'user:' and user.account_id, or 'site:' and site.key_hash in hexadecimal
) STRICT;

CREATE TRIGGER revoked_credential_added AFTER INSERT ON revoked_credential BEGIN
  DELETE FROM revoked_credential WHERE id <= new.id - 100000;
END;

CREATE TRIGGER user_credential_deleted AFTER DELETE ON user WHEN old.account_id <> 0 BEGIN
  INSERT OR IGNORE INTO revoked_credential(credential) VALUES ('user:' || old.account_id);
END;

CREATE TRIGGER site_credential_deleted AFTER DELETE ON site BEGIN
  INSERT OR IGNORE INTO revoked_credential(credential) VALUES ('site:' || hex(old.key_hash));
END;

CREATE TRIGGER site_credential_revoked AFTER UPDATE OF key_hash, revoked ON site
WHEN new.revoked OR new.key_hash <> old.key_hash BEGIN
  INSERT OR IGNORE INTO revoked_credential(credential) VALUES ('site:' || hex(old.key_hash));
END;

INSERT OR IGNORE INTO revoked_credential(credential) SELECT 'site:' || hex(key_hash) FROM site WHERE revoked;
