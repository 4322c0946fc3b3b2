-- What site files have said about the items of the default tenant. It stays empty without `serve --site`.
CREATE TABLE site_file_item (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    -- Whether the file that last described the item had it enabled.
    enabled INTEGER NOT NULL,
    -- Whether the item has been in the file that is applied at startup.
    at_startup INTEGER NOT NULL,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
