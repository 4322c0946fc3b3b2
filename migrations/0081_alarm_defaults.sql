-- Events and cleared alarms now follow the retention time of readings. Those up to this time were stored for 60 days,
-- and keep them under a shorter time. See gateway/crates/core/src/retention_period.rs.
INSERT INTO meta(k, v)
SELECT 'retention_upgrade_time', max(time)
FROM (SELECT max(time) AS time FROM event UNION ALL SELECT max(time) FROM alarm)
HAVING max(time) IS NOT NULL;
