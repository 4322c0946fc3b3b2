-- What the gateway last ran with, besides its database. A backup thus names what a restore on another machine needs.
CREATE TABLE installation(
  kind  TEXT NOT NULL, -- 'setting': a key that differs from its default; 'file': a file or folder to copy
  name  TEXT NOT NULL, -- the key, or what the file is for
  value TEXT NOT NULL  -- the value as in a configuration file, without secrets, or the absolute path
) STRICT;
