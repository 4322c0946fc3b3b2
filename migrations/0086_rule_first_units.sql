-- The units that a rule had taken from first readings when it was last edited, as a JSON object. A disabled rule has no
-- state that would keep them. See gateway/crates/rules/src/spec/units.rs.
ALTER TABLE rule ADD COLUMN first_units TEXT NOT NULL DEFAULT '{}';
