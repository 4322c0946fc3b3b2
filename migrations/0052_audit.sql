-- The audit log. No trigger deletes its rows with what they describe. See gateway/crates/audit/src/lib.rs.
CREATE TABLE audit(
  id      INTEGER PRIMARY KEY,
  tenant  TEXT NOT NULL,
  time    INTEGER NOT NULL, -- ms since the epoch
  account TEXT NOT NULL,    -- whose share of the log the entry counts against
  body    TEXT NOT NULL     -- JSON
) STRICT;

CREATE INDEX audit_by_tenant ON audit(tenant);

-- Existing administrators get the new role. They manage users, so they could grant it to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_AUDIT_READ'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
