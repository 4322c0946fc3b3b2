-- The devices whose messages wait behind a retried one, as a JSON object from slot to first unacknowledged message id.
-- See gateway/crates/engine/src/consumer/cursor.rs.
ALTER TABLE cursor ADD COLUMN lagging TEXT;

-- The addresses of deleted and retired devices, for their messages that are still queued.
-- See gateway/crates/core/src/devices/former_addresses.rs.
CREATE TABLE former_address(
  id INTEGER PRIMARY KEY,
  device INTEGER NOT NULL,
  last_message INTEGER NOT NULL, -- the id of the newest message that may have this address
  tenant TEXT NOT NULL,
  address TEXT NOT NULL
) STRICT;
