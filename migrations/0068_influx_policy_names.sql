-- A JSON array: the names of the database's one retention policy. See gateway/crates/influxql/src/policy.rs.
ALTER TABLE influx_database ADD COLUMN policy_names TEXT NOT NULL DEFAULT '["autogen"]';
