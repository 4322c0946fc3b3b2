//! Makes the saved rows consistent: rebuilds derived data, and repairs rows that refer to lost ones.
//!
//! Where there is a choice, a repair delivers a message twice rather than not at all.

use rusqlite::Connection;
use tidegate_base::process::fault_points;

use crate::chunk::check::CHUNK_MIGRATION;

/// The migration that added `measurement_recent`.
const MEASUREMENT_INDEX_MIGRATION: i64 = 12;
/// From this migration on, the insert trigger only indexes measurements up to a watermark.
const INDEX_WATERMARK_MIGRATION: i64 = 22;
const KAFKA_MIGRATION: i64 = 26;
const BROKER_MIGRATION: i64 = 27;
const INPUT_MIGRATION: i64 = 28;
const DISCRETE_VALUE_MIGRATION: i64 = 34;
const COMMAND_MIGRATION: i64 = 35;
const SETTABLE_VALUE_MIGRATION: i64 = 36;
const RULE_MIGRATION: i64 = 37;
const BRIDGE_MIGRATION: i64 = 39;
const DISCOVERY_MIGRATION: i64 = 40;
const INPUT_IDENTITY_MIGRATION: i64 = 51;
const DESCRIPTION_MIGRATION: i64 = 41;
const OUTAGE_MIGRATION: i64 = 47;
const INFLUX_MIGRATION: i64 = 50;
const REPLAY_MIGRATION: i64 = 58;
const CURRENT_VALUE_MIGRATION: i64 = 59;

struct Repair {
    /// The migration that added the tables involved.
    since_migration: i64,
    /// From this migration on, another repair replaces it.
    until_migration: i64,
    /// Describes the changed rows in the report. Empty if the repair is not reported.
    description: &'static str,
    sql: &'static str,
}

const fn repair(since_migration: i64, description: &'static str, sql: &'static str) -> Repair {
    Repair { since_migration, until_migration: i64::MAX, description, sql }
}

const OUT_OF_ORDER: &str = "stream records removed because their order is damaged";
const INPUT_IS_LOST: &str = "raw messages removed because their input is lost";
const COUNT_RULE_IDS: &str = "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM rule),
    (SELECT ifnull(max(id), 0) + 1 FROM rule_site)) WHERE k = 'object_id'";

/// In order: later repairs rely on earlier ones.
const REPAIRS: &[Repair] = &[
    repair(
        4,
        "tenants created again",
        "INSERT OR IGNORE INTO tenant(name, created)
         SELECT name, unixepoch() * 1000 FROM (SELECT 'edge' AS name UNION SELECT tenant FROM user)",
    ),
    repair(
        10,
        "",
        "INSERT INTO plugin_name(tenant, name, version) SELECT tenant, name, max(version) FROM plugin GROUP BY 1, 2
         ON CONFLICT DO UPDATE SET version = max(version, excluded.version)",
    ),
    repair(49, "", "INSERT OR IGNORE INTO meta(k, v) VALUES ('gateway_seed', random() & 0xffffffff)"),
    // Fix the counters before the deletions below, while those rows still show which ids were used.
    repair(1, "", "INSERT OR IGNORE INTO meta(k, v) VALUES ('object_id', 1000), ('message_id', 1)"),
    repair(
        1,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM msg), (SELECT ifnull(max(hi), 0) FROM cursor))
         WHERE k = 'message_id'",
    ),
    repair(
        7,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM (
           SELECT max(id) AS id FROM managed_object UNION ALL SELECT max(id) FROM measurement
           UNION ALL SELECT max(id) FROM event UNION ALL SELECT max(id) FROM alarm \
             UNION ALL SELECT max(id) FROM operation
           UNION ALL SELECT max(id) FROM subscription UNION ALL SELECT max(id) FROM push)))
         WHERE k = 'object_id'",
    ),
    repair(14, "", "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM binary)) WHERE k = 'object_id'"),
    repair(
        20,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM ngsi_entity),
           (SELECT ifnull(max(id), 0) + 1 FROM ngsi_subscription)) WHERE k = 'object_id'",
    ),
    repair(
        INPUT_MIGRATION,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM input)) WHERE k = 'object_id'",
    ),
    repair(
        18,
        "",
        "INSERT INTO meta(k, v) SELECT 'record_seq', ifnull(max(seq), 0) + 1 FROM stream_record WHERE true
         ON CONFLICT DO UPDATE SET v = max(v, excluded.v)",
    ),
    // The spool keeps records that retention has deleted from the log.
    repair(
        KAFKA_MIGRATION,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(seq), 0) + 1 FROM kafka_spool),
           (SELECT ifnull(max(first_seq), 0) + 1 FROM kafka_run)) WHERE k = 'record_seq'",
    ),
    repair(
        INDEX_WATERMARK_MIGRATION,
        "",
        "UPDATE meta SET v = (SELECT ifnull(max(id), 0) FROM measurement) WHERE k = 'indexed_measurement'",
    ),
    repair(
        DISCRETE_VALUE_MIGRATION,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM value_change)) WHERE k = 'object_id'",
    ),
    repair(
        COMMAND_MIGRATION,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(id), 0) + 1 FROM command)) WHERE k = 'object_id'",
    ),
    repair(
        CHUNK_MIGRATION,
        "",
        "UPDATE meta SET v = max(v, (SELECT ifnull(max(max_id), 0) + 1 FROM measurement_chunk)) WHERE k = 'object_id'",
    ),
    repair(RULE_MIGRATION, "", COUNT_RULE_IDS),
    repair(
        RULE_MIGRATION,
        "site settings reset to their defaults",
        "INSERT INTO rule_site(id, tenant, settings)
         SELECT (SELECT v FROM meta WHERE k = 'object_id') + row_number() OVER (), tenant, '{}' FROM rule
         WHERE tenant NOT IN (SELECT tenant FROM rule_site) GROUP BY tenant",
    ),
    repair(RULE_MIGRATION, "", COUNT_RULE_IDS),
    // Topics and consumers.
    repair(
        1,
        "consumers removed because their queue is lost",
        "DELETE FROM consumer WHERE topic NOT IN (SELECT id FROM topic)",
    ),
    repair(1, "", "DELETE FROM cursor WHERE consumer NOT IN (SELECT id FROM consumer)"),
    repair(6, "", "DELETE FROM gap WHERE consumer NOT IN (SELECT id FROM consumer)"),
    repair(57, "", "DELETE FROM consumer_dead_letter WHERE consumer NOT IN (SELECT id FROM consumer)"),
    repair(
        7,
        "consumers created again for their outputs",
        "INSERT OR IGNORE INTO consumer(topic, name, created)
         SELECT topic.id, push.consumer, push.created
         FROM push JOIN topic ON topic.tenant = push.tenant AND topic.name = push.topic WHERE non_persistent = 0",
    ),
    repair(
        1,
        "consumers that restart at the oldest waiting message, and may get some messages twice",
        "INSERT OR IGNORE INTO cursor(consumer, hi, holes) SELECT id, 1, '[]' FROM consumer",
    ),
    repair(
        1,
        "queues removed because their consumers are lost",
        "DELETE FROM topic WHERE id NOT IN (SELECT topic FROM consumer)",
    ),
    repair(
        1,
        "waiting messages removed because their queue is gone",
        "DELETE FROM msg WHERE topic NOT IN (SELECT id FROM topic)",
    ),
    repair(
        9,
        "held messages removed because their subscription is unreadable",
        "DELETE FROM msg WHERE held IS NOT NULL AND iif(json_valid(held), json_type(held, '$.subscription'), NULL) IS \
         NOT 'integer'",
    ),
    // Inventory. A chunk's checksum covers its source, so it proves that the device existed.
    repair(
        CHUNK_MIGRATION,
        "lost devices created again for their sealed history",
        r#"INSERT INTO managed_object(id, tenant, created, updated, body)
           SELECT source, tenant, unixepoch() * 1000, unixepoch() * 1000, CAST('"c8y_IsDevice":{},"name":' || json_quote(
             ifnull((SELECT min(value) FROM external_id WHERE object = source), 'Device ' || source)) AS BLOB)
           FROM measurement_chunk
           WHERE source NOT IN (SELECT id FROM managed_object) AND source NOT IN (SELECT source FROM gone)
             AND tenant IN (SELECT name FROM tenant WHERE removed IS NULL)
           GROUP BY source"#,
    ),
    // The checksum does not cover the tenant.
    repair(
        CHUNK_MIGRATION,
        "chunks of sealed history returned to the tenant of their device",
        "UPDATE measurement_chunk AS chunk SET tenant = device.tenant FROM managed_object AS device
         WHERE device.id = chunk.source AND device.tenant <> chunk.tenant AND device.tenant IN (SELECT name FROM tenant)",
    ),
    repair(
        2,
        "external ids removed because their managed object is lost",
        "DELETE FROM external_id WHERE object NOT IN (SELECT id FROM managed_object)",
    ),
    repair(
        2,
        "child references removed because a managed object is lost",
        "DELETE FROM link WHERE parent NOT IN (SELECT id FROM managed_object) OR child NOT IN (SELECT id FROM \
         managed_object)",
    ),
    repair(
        14,
        "files and attachments removed because a piece or their owner is lost",
        "UPDATE binary SET owner = NULL WHERE owner IS NOT NULL AND (
           length <> (SELECT ifnull(sum(length(bytes)), 0) FROM binary_piece WHERE binary = id)
           OR owner NOT IN (SELECT id FROM managed_object) AND owner NOT IN (SELECT id FROM event))",
    ),
    repair(14, "", "DELETE FROM binary WHERE owner IS NULL"),
    repair(14, "", "DELETE FROM binary_piece WHERE binary NOT IN (SELECT id FROM binary)"),
    // An upsert, because GROUP BY would sort all measurements in a temporary file.
    repair(
        16,
        "",
        "INSERT INTO measurement_series(source, fragment, name, measurement)
         SELECT measurement.source, fragment.key, series.key, measurement.id
         FROM measurement, json_each('{' || body || '}') AS fragment,
           json_each(CASE fragment.type WHEN 'object' THEN fragment.value ELSE '{}' END) AS series
         WHERE json_type(CASE series.type WHEN 'object' THEN series.value ELSE '{}' END, '$.value') \
           IN ('integer', 'real')
         ON CONFLICT DO UPDATE SET measurement = max(measurement, excluded.measurement)",
    ),
    repair(
        DISCRETE_VALUE_MIGRATION,
        "",
        "DELETE FROM discrete_value WHERE source NOT IN (SELECT id FROM managed_object)",
    ),
    repair(
        DESCRIPTION_MIGRATION,
        "",
        "DELETE FROM value_description WHERE device NOT IN (SELECT id FROM managed_object)",
    ),
    repair(DESCRIPTION_MIGRATION, "", "DELETE FROM retained_value WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(DESCRIPTION_MIGRATION, "", "DELETE FROM pinned_value WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(OUTAGE_MIGRATION, "", "DELETE FROM unavailable_value WHERE source NOT IN (SELECT id FROM managed_object)"),
    repair(INFLUX_MIGRATION, "", "DELETE FROM influx_series WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(
        CURRENT_VALUE_MIGRATION,
        "",
        "INSERT OR IGNORE INTO current_number
         SELECT source, fragment, name, '0', '', unixepoch() * 1000, 0, 0, 0, 1 FROM measurement_series",
    ),
    repair(CURRENT_VALUE_MIGRATION, "", "DELETE FROM current_number WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(CURRENT_VALUE_MIGRATION, "", "DELETE FROM forecast WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(CURRENT_VALUE_MIGRATION, "", "DELETE FROM source_clock WHERE device NOT IN (SELECT id FROM managed_object)"),
    repair(
        60,
        "",
        "DELETE FROM kept_address WHERE (tenant, address, device) NOT IN (SELECT tenant, value, object FROM external_id)",
    ),
    // Streams.
    repair(18, "", "DELETE FROM stream_partition WHERE stream NOT IN (SELECT id FROM stream)"),
    repair(
        18,
        "stream records removed because their stream or partition is lost",
        "DELETE FROM stream_record WHERE id >> 40 NOT IN (SELECT id FROM stream_partition)",
    ),
    repair(
        18,
        "latest values removed because their stream or partition is lost",
        "DELETE FROM stream_latest
         WHERE stream NOT IN (SELECT id FROM stream) OR record >> 40 NOT IN (SELECT id FROM stream_partition)",
    ),
    // Delete records whose sequence number is too high first, or all later ones would count as too low.
    repair(
        18,
        OUT_OF_ORDER,
        "DELETE FROM stream_record AS record WHERE seq >= (
           SELECT seq FROM stream_record WHERE id > record.id AND id < ((record.id >> 40) + 1) << 40 \
             ORDER BY id LIMIT 1)",
    ),
    repair(
        18,
        OUT_OF_ORDER,
        "DELETE FROM stream_record WHERE id IN (SELECT id FROM (
           SELECT id, seq, max(seq) OVER (PARTITION BY id >> 40 ORDER BY id \
             ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS highest
           FROM stream_record) WHERE seq <= ifnull(highest, 0))",
    ),
    repair(
        18,
        "",
        "UPDATE stream_partition AS p SET
           bytes = (SELECT ifnull(sum(length(key) + length(data)), 0) FROM stream_record
                    WHERE id BETWEEN p.id << 40 AND (p.id << 40) + p.saved - 1),
           next = max(next, (SELECT ifnull(max(id) - (p.id << 40) + 1, 0) FROM stream_record
                             WHERE id BETWEEN p.id << 40 AND ((p.id + 1) << 40) - 1))",
    ),
    // Kafka. A new stream or partition can get the id of a lost one, and must not inherit its rows.
    repair(
        KAFKA_MIGRATION,
        "batches in the Kafka spool removed because their stream is lost",
        "DELETE FROM kafka_spool WHERE stream NOT IN (SELECT id FROM stream)",
    ),
    repair(KAFKA_MIGRATION, "", "DELETE FROM kafka_run WHERE stream NOT IN (SELECT id FROM stream)"),
    repair(KAFKA_MIGRATION, "", "DELETE FROM kafka_position WHERE stream NOT IN (SELECT id FROM stream)"),
    repair(KAFKA_MIGRATION, "", "DELETE FROM kafka_deletion WHERE stream NOT IN (SELECT id FROM stream)"),
    repair(KAFKA_MIGRATION, "", "DELETE FROM stream_superseded WHERE id NOT IN (SELECT id FROM stream_record)"),
    // The MQTT broker. A new user with the name of a lost one must not inherit its rows. The broker itself deletes the
    // subscriptions and messages of missing sessions.
    repair(
        BROKER_MIGRATION,
        "MQTT permissions removed because their user is lost",
        "DELETE FROM mqtt_permission WHERE (tenant, user) NOT IN (SELECT tenant, name FROM user)",
    ),
    repair(
        BROKER_MIGRATION,
        "MQTT sessions removed because their user is lost",
        "DELETE FROM mqtt_session
         WHERE user NOT GLOB 'bridge:*' AND (tenant, user) NOT IN (SELECT tenant, name FROM user)",
    ),
    repair(
        BRIDGE_MIGRATION,
        "queues removed because their bridge is lost",
        "DELETE FROM mqtt_session
         WHERE user GLOB 'bridge:*' AND (tenant, user) NOT IN (SELECT tenant, 'bridge:' || name FROM mqtt_bridge)",
    ),
    // Inputs. A new input or subscription can get the id of a lost one, and must not inherit its rows.
    repair(INPUT_MIGRATION, INPUT_IS_LOST, "DELETE FROM input_message WHERE input NOT IN (SELECT id FROM input)"),
    repair(INPUT_MIGRATION, INPUT_IS_LOST, "DELETE FROM input_held WHERE input NOT IN (SELECT id FROM input)"),
    Repair {
        until_migration: RULE_MIGRATION,
        ..repair(
            INPUT_MIGRATION,
            "",
            "DELETE FROM plugin_state WHERE owner NOT IN (SELECT id FROM input UNION ALL SELECT id FROM subscription)",
        )
    },
    // A replay with a part of its state would send wrong aggregates.
    repair(
        REPLAY_MIGRATION,
        "replays cancelled, which must be started again",
        "DELETE FROM replay WHERE progress ->> '$.outcome' IS NULL OR length(batch) > 0",
    ),
    repair(REPLAY_MIGRATION, "", "DELETE FROM replay"),
    repair(
        RULE_MIGRATION,
        "",
        "DELETE FROM plugin_state WHERE owner NOT IN (
           SELECT id FROM input UNION ALL SELECT id FROM subscription UNION ALL SELECT id FROM rule_site
           UNION ALL SELECT id FROM ngsi_subscription)",
    ),
    repair(
        SETTABLE_VALUE_MIGRATION,
        "",
        "DELETE FROM input_device
         WHERE input NOT IN (SELECT id FROM input) OR device NOT IN (SELECT id FROM managed_object)",
    ),
    repair(DISCOVERY_MIGRATION, "", "DELETE FROM announcement WHERE input NOT IN (SELECT id FROM input)"),
    repair(INPUT_IDENTITY_MIGRATION, "", "DELETE FROM input_identity WHERE input NOT IN (SELECT id FROM input)"),
    // Otherwise a message would be held twice under one number, and the input could never commit again.
    repair(
        INPUT_MIGRATION,
        "",
        "UPDATE input AS i
         SET position = max(position, (
           SELECT ifnull(max(seq), 0) FROM input_held JOIN input_message USING (input, seq) WHERE input = i.id))",
    ),
    // NGSI-LD.
    repair(
        20,
        "",
        "INSERT OR IGNORE INTO ngsi_type(tenant, type, entity)
         SELECT entity.tenant, kind.value, entity.id \
           FROM ngsi_entity AS entity, json_each(entity.body, '$.type') AS kind",
    ),
    repair(24, "", "INSERT OR IGNORE INTO ngsi_type(tenant, type, entity) SELECT tenant, '', id FROM ngsi_entity"),
    repair(
        20,
        "NGSI-LD subscriptions removed because their context is lost",
        "DELETE FROM ngsi_subscription WHERE EXISTS (
           SELECT 1 FROM json_each(context) AS part WHERE part.value ->> 0 NOT IN (SELECT id FROM ngsi_terms))",
    ),
    repair(
        20,
        "",
        "INSERT OR IGNORE INTO ngsi_tenant(name) SELECT substr(tenant, length('ngsi-ld:') + 1)
         FROM (SELECT tenant FROM ngsi_entity UNION SELECT tenant FROM ngsi_subscription) \
           WHERE tenant GLOB 'ngsi-ld:*'",
    ),
];

/// Makes the insert trigger index every measurement that is copied, whatever the saved watermark says.
pub(super) fn prepare(database: &Connection, version: i64) -> rusqlite::Result<()> {
    if version >= INDEX_WATERMARK_MIGRATION {
        database.execute("INSERT INTO meta(k, v) VALUES ('indexed_measurement', ?)", [i64::MAX])?;
    }
    Ok(())
}

/// Runs all repairs. Returns the description and row count of those that belong in the report.
pub(super) fn run(database: &Connection, version: i64) -> rusqlite::Result<Vec<(&'static str, u64)>> {
    index_measurements(database, version)?;
    let mut applied: Vec<(&str, u64)> = Vec::new();
    for repair in REPAIRS.iter().filter(|repair| (repair.since_migration..repair.until_migration).contains(&version)) {
        fault_points::point("recover-repair");
        let rows = database.execute(repair.sql, [])? as u64;
        match applied.last_mut() {
            Some((last, sum)) if *last == repair.description => *sum += rows,
            _ if rows > 0 && !repair.description.is_empty() => applied.push((repair.description, rows)),
            _ => {}
        }
    }
    Ok(applied)
}

/// Moves the measurements copied so far into the index by source. Doing this in steps avoids a temporary file for
/// sorting.
pub(super) fn index_measurements(database: &Connection, version: i64) -> rusqlite::Result<()> {
    if version < MEASUREMENT_INDEX_MIGRATION {
        return Ok(());
    }
    database.execute_batch(
        "INSERT INTO measurement_by_source SELECT source, time, id FROM measurement_recent ORDER BY source, time, id;
         DELETE FROM measurement_recent",
    )
}
