-- The user whose rights limit the notifications of a subscription. NULL: unknown, so there is no limit.
ALTER TABLE ngsi_subscription ADD COLUMN subscriber TEXT;

-- Removing a tenant used to leave its NGSI-LD subscriptions. `rest` makes the gateway delete their queues, too.
UPDATE tenant SET rest = max(rest, 1) WHERE removed IS NOT NULL AND name IN (SELECT tenant FROM ngsi_subscription);
DELETE FROM ngsi_subscription WHERE tenant IN (SELECT name FROM tenant WHERE removed IS NOT NULL);

-- Administrators of `edge` who are older than this role get it. They manage users and streams, so they could grant it
-- to themselves. Other tenants do not get it, because it opens every stream that has no list of tenants.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_STREAM_DATA'
WHERE tenant = 'edge'
  AND instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,')
  AND instr(',' || roles || ',', ',ROLE_TIDEGATE_STREAM_ADMIN,')
  AND NOT instr(',' || roles || ',', ',ROLE_TIDEGATE_STREAM_DATA,');
