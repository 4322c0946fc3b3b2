-- The outbox: unfinished commands, and finished ones whose rule has not yet stored their result. Only what is listed
-- here is ever sent, so older operations are not executed.
CREATE TABLE command(
  id     INTEGER PRIMARY KEY,         -- an object id; a command that sets a value shares it with its operation
  tenant TEXT NOT NULL,
  body   TEXT NOT NULL                -- a JSON object
) STRICT;

-- Existing administrators get the new roles. They manage users, so they could grant them to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_VALUE_SET,ROLE_TIDEGATE_RULE_ADMIN'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
