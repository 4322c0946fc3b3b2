-- Private destinations that an operator has allowed. See gateway/src/base/allowed_destinations.rs.
CREATE TABLE allowed_destination(
  destination TEXT PRIMARY KEY      -- HOST:PORT
) STRICT, WITHOUT ROWID;
