//! Queries for the history of on/off and text values. The last change of a value outlasts retention as its current value,
//! so they read both tables. Readers of history run them in their own snapshots.

/// Takes a device and a name. Returns whether the value is a text, and the time of its first change. Decoders read the
/// choice `off` as on/off, so the current state alone does not show the kind.
pub const KIND_AND_START: &str = "SELECT max(json_type(json) = 'text'),
       ifnull((SELECT min(time) FROM value_change WHERE source = ?1 AND name = ?2), min(time))
     FROM (SELECT time, json FROM discrete_value WHERE source = ?1 AND name = ?2 UNION ALL
       SELECT * FROM (SELECT time, json FROM value_change WHERE source = ?1 AND name = ?2 ORDER BY time DESC LIMIT 100))
     WHERE json != 'null'";

/// Takes a device, a name, and the first and last time. Returns the time, id and JSON of each change, in no order.
pub const CHANGES_BETWEEN: &str =
    "SELECT time, id, json FROM value_change WHERE source = ?1 AND name = ?2 AND time BETWEEN ?3 AND ?4
     UNION ALL
     SELECT time, 0, json FROM discrete_value WHERE source = ?1 AND name = ?2 AND time BETWEEN ?3 AND ?4";

/// Takes a device, and returns the names of its values. It jumps from name to name in the index of changes, so that it does
/// not read the history.
pub const STATE_NAMES: &str = "WITH RECURSIVE changed(found) AS (
      SELECT min(name) FROM value_change WHERE source = ?1
      UNION ALL
      SELECT (SELECT min(name) FROM value_change WHERE source = ?1 AND name > found) FROM changed WHERE found NOT NULL)
    SELECT found FROM changed WHERE found NOT NULL UNION SELECT name FROM discrete_value WHERE source = ?1";

/// Takes a tenant and an id. Returns each later object, and whether it has such values without being an InfluxDB series.
pub const DEVICES_WITH_STATES: &str = "SELECT id, id NOT IN (SELECT device FROM influx_series)
      AND (EXISTS (SELECT 1 FROM discrete_value WHERE source = own.id)
           OR EXISTS (SELECT 1 FROM value_change WHERE source = own.id))
    FROM managed_object AS own WHERE tenant = ? AND id > ? ORDER BY id";

/// Takes a device, a name, a time, and whether an outage counts. Returns the last change before that time.
pub(crate) const PREVIOUS_CHANGE: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?2 AND time < ?3 AND (?4 OR json != 'null')
     UNION ALL SELECT time, 0, json FROM discrete_value WHERE source = ?1 AND name = ?2 AND time < ?3
     ORDER BY 1 DESC, 2 DESC LIMIT 1";

/// Takes a device, a name, the first time and id, and the end of the period. Returns the changes in order.
pub(crate) const CHANGES_FROM: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?2 AND time >= ?3 AND (time > ?3 OR id >= ?4) AND time < ?5
     UNION ALL SELECT time, 0, json FROM discrete_value AS own
     WHERE source = ?1 AND name = ?2 AND (time, 0) >= (?3, ?4) AND time < ?5
       AND NOT EXISTS (SELECT 1 FROM value_change WHERE source = ?1 AND name = ?2 AND time = own.time)
     ORDER BY 1, 2";

/// Takes a device and a name. Returns the current value in the form of a change.
pub(crate) const CURRENT: &str = "SELECT time, 0, json FROM discrete_value WHERE source = ?1 AND name = ?2";

/// Like [`CURRENT`], but only if the history no longer has that change.
pub(crate) const CURRENT_WITHOUT_CHANGE: &str =
    "SELECT time, 0, json FROM discrete_value AS own WHERE source = ?1 AND name = ?2
     AND NOT EXISTS (SELECT 1 FROM value_change WHERE source = ?1 AND name = ?2 AND time = own.time)";
