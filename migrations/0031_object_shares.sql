-- How many managed objects a user has created.
ALTER TABLE user ADD COLUMN created_objects INTEGER NOT NULL DEFAULT 0;
