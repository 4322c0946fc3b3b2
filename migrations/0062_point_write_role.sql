-- Existing administrators get the new role. They manage users, so they could grant it to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_POINT_WRITE'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
