-- A user that can log in only over MQTT. Its hash may also be one of Mosquitto's.
ALTER TABLE user ADD COLUMN mqtt_only INTEGER NOT NULL DEFAULT 0;

-- Existing administrators get the new role. They manage users, so they could grant it to themselves.
UPDATE user SET roles = roles || ',ROLE_TIDEGATE_CONFIG_READ'
WHERE instr(',' || roles || ',', ',ROLE_USER_MANAGEMENT_ADMIN,');
