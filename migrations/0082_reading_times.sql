-- The time that the device gave a change, if `time` has been corrected for the error of its clock. Messages carry this one.
ALTER TABLE value_change ADD COLUMN dated INTEGER;
CREATE INDEX value_change_dated ON value_change(source, name, dated) WHERE dated IS NOT NULL;
