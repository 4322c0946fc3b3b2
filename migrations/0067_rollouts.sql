-- At a central gateway: site files with their plugins and tables. See gateway/crates/fleet/src/rollouts/mod.rs.
CREATE TABLE revision(
  number  INTEGER PRIMARY KEY,
  digest  TEXT NOT NULL,     -- of its manifest, which is a file in `revision_file`
  name    TEXT NOT NULL,
  created INTEGER NOT NULL,
  user    TEXT NOT NULL,
  bytes   INTEGER NOT NULL,
  files   TEXT NOT NULL      -- JSON: the digests of the files that the manifest names
) STRICT;

CREATE TABLE rollout(
  id   INTEGER PRIMARY KEY,
  body TEXT NOT NULL         -- JSON
) STRICT;

CREATE TABLE revision_file(
  store   TEXT NOT NULL,     -- 'created' at a centre, or 'received' at a site
  digest  TEXT NOT NULL,     -- SHA-256
  part    INTEGER NOT NULL,
  content BLOB NOT NULL,
  PRIMARY KEY (store, digest, part)
) STRICT;

-- At a site: the revision that it runs, and the one on trial. See gateway/crates/admin/src/revisions/state.rs.
CREATE TABLE revision_state(
  name TEXT PRIMARY KEY,     -- 'state', or 'previous' for the set-up to go back to
  body BLOB NOT NULL         -- JSON
) STRICT;
