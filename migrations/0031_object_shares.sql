-- How many managed objects a user has created. See gateway/src/cumulocity/inventory/object_shares.rs.
ALTER TABLE user ADD COLUMN created_objects INTEGER NOT NULL DEFAULT 0;
