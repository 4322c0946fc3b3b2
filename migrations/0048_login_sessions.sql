-- The sessions of "Keep me logged in". See gateway/crates/admin/src/login_sessions/mod.rs.
CREATE TABLE login_session(
  id      TEXT PRIMARY KEY, -- a keyed hash of the secret
  tenant  TEXT NOT NULL,
  user    TEXT NOT NULL,
  name    TEXT NOT NULL,
  created INTEGER NOT NULL, -- ms
  used    INTEGER NOT NULL  -- ms; updated at most once a day
) STRICT, WITHOUT ROWID;

-- Triggers also cover the commands that change the users of a stopped gateway.
CREATE TRIGGER login_session_user_changed AFTER UPDATE OF hash, mqtt_only ON user
WHEN new.hash <> old.hash OR new.mqtt_only BEGIN
  DELETE FROM login_session WHERE tenant = old.tenant AND user = old.name;
END;

CREATE TRIGGER login_session_user_deleted AFTER DELETE ON user BEGIN
  DELETE FROM login_session WHERE tenant = old.tenant AND user = old.name;
END;
