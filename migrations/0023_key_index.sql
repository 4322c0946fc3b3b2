-- Signatures of the keys of stream records, in blocks (dsh/log/sqlite/key_index.rs). The gateway fills the table in
-- the background, also for the records that exist already.
CREATE TABLE stream_key_index(
  id         INTEGER PRIMARY KEY,     -- of the last record in the block
  signatures BLOB NOT NULL            -- 8 bytes for each id up to that one
) STRICT;
