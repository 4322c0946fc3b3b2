-- The key with which an input's driver identifies itself. See gateway/crates/input/src/driver/identity.rs.
CREATE TABLE input_identity(
  input         INTEGER PRIMARY KEY,
  private_key   BLOB NOT NULL, -- PKCS #8
  certificate   BLOB NOT NULL, -- DER
  approved_peer TEXT           -- the SHA-256 fingerprint of the equipment's certificate
) STRICT;

CREATE TRIGGER input_identity_deleted AFTER DELETE ON input BEGIN
  DELETE FROM input_identity WHERE input = old.id;
END;
