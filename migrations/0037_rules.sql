-- Rules and site settings. gateway/src/rules/runtime/mod.rs describes the invariants.
CREATE TABLE rule(
  id     INTEGER PRIMARY KEY,
  tenant TEXT NOT NULL,
  name   TEXT NOT NULL,
  spec   TEXT NOT NULL,             -- RuleSpec as JSON
  UNIQUE(tenant, name)
) STRICT;

-- One row for each tenant that has rules or site settings. It owns the rules' states in plugin_state.
CREATE TABLE rule_site(
  id       INTEGER PRIMARY KEY,     -- from the same sequence as the ids of subscriptions and inputs
  tenant   TEXT NOT NULL UNIQUE,
  settings TEXT NOT NULL            -- SiteSettings as JSON
) STRICT;

CREATE TRIGGER rule_site_deleted AFTER DELETE ON rule_site BEGIN
  DELETE FROM plugin_state WHERE owner = old.id;
END;

CREATE TRIGGER rule_tenant_removed AFTER UPDATE OF removed ON tenant WHEN new.removed IS NOT NULL BEGIN
  DELETE FROM rule WHERE tenant = new.name;
  DELETE FROM rule_site WHERE tenant = new.name;
END;
