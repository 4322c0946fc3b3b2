-- The addresses that a device has lost while a rule, a subscription or an output named them.
CREATE TABLE vacated_address(
  tenant  TEXT NOT NULL,
  address TEXT NOT NULL, -- the former external_id.value
  owner   TEXT,          -- the owner of that device
  PRIMARY KEY(tenant, address)
) STRICT, WITHOUT ROWID;
