//! Per-table rules for recovery. A table that is not listed is copied as it is.

use prost::Message as _;
use rusqlite::types::Type::{self, Integer, Text};
use rusqlite::types::Value;
use tidegate_base::raw_message::RawMessage;

/// Tables that triggers, repairs or the running gateway rebuild from other tables.
pub(super) const DERIVED: [&str; 10] = [
    "measurement_by_tenant",
    "measurement_by_source",
    "measurement_recent",
    "measurement_series",
    // Stays empty, because recovery deletes all superseded rows.
    "measurement_sweep",
    "managed_object_key",
    "managed_object_shape",
    "ngsi_type",
    "ngsi_type_block",
    "stream_key_index",
];

#[derive(Clone, Copy)]
pub(super) struct TableSpec {
    pub(super) name: &'static str,
    /// The name of the rows in the report.
    pub(super) label: &'static str,
    /// An SQL condition that every valid row meets. Pages have no checksums, and a garbled row could prevent startup.
    pub(super) valid_if: &'static str,
    /// Distinguishes this table's records from those of other tables and indexes with the same column types.
    pub(super) recognizes: fn(&[Value]) -> bool,
    pub(super) grants_access: bool,
    /// Whether a row can legitimately end in a page of zeros.
    pub(super) is_binary: bool,
    /// Tells the user what to do about lost rows.
    pub(super) advice: &'static str,
}

const fn table(name: &'static str, label: &'static str, valid_if: &'static str) -> TableSpec {
    TableSpec { name, label, valid_if, recognizes: |_| true, grants_access: false, is_binary: false, advice: "" }
}

const ANY: &str = "true";
const JSON_BODY: &str = "json_valid(body)";
const FIELDS_BODY: &str = "json_valid('{' || body || '}')";
const DISCRETE_JSON: &str = "CASE WHEN json_valid(json) THEN json_type(json) IN ('true', 'false', 'text') END";
const NUMBER_JSON: &str = "CASE WHEN json_valid(json) THEN json_type(json) IN ('integer', 'real') END";
const CHANGE_JSON: &str = "CASE WHEN json_valid(json) THEN json_type(json) IN ('true', 'false', 'text', 'null') END";
/// A garbled number must not overflow the input's position.
const INPUT_SEQ: &str = "seq BETWEEN 1 AND 1 << 62";
pub(super) const UNLISTED: TableSpec = TableSpec { is_binary: true, ..table("", "", ANY) };

/// In the order of the report.
pub(super) const TABLES: [TableSpec; 106] = [
    TableSpec {
        // Indexes by tenant have three values too, but no NULL.
        recognizes: |values| values.len() == 4 || values.get(2) == Some(&Value::Null),
        ..table("tenant", "tenants", ANY)
    },
    TableSpec {
        grants_access: true,
        advice: "Add lost users again with `tidegate user create`, and register lost devices again.",
        ..table(
            "user",
            "users",
            "(hash GLOB '$argon2*' OR hash GLOB '$[67]$*')
             AND NOT instr(hash || roles, char(0)) AND json_valid(profile)",
        )
    },
    TableSpec { grants_access: true, ..table("new_device", "device registrations", JSON_BODY) },
    TableSpec {
        grants_access: true,
        is_binary: true,
        advice: "Add lost API clients again with `tidegate api-client create`.",
        ..table("api_client", "API clients", "json_valid(acl)")
    },
    TableSpec {
        recognizes: |values| starts_with(&values[4], "{\"maxDevices\":"),
        grants_access: true,
        advice: "Enrol lost sites again with `tidegate site create`. They keep their devices.",
        ..table("site", "sites", "json_valid(limits)")
    },
    TableSpec {
        recognizes: |_| false,
        ..table("revoked_credential", "records of deleted users and revoked keys", ANY)
    },
    // A site adopts its devices again.
    TableSpec { recognizes: |_| false, ..table("site_device", "", ANY) },
    // A site sends its open alarms again.
    TableSpec { recognizes: |_| false, ..table("site_alarm", "", ANY) },
    TableSpec { recognizes: |_| false, ..table("site_deletion", "records of deleted data of sites", ANY) },
    TableSpec { recognizes: |_| false, ..table("revision", "revisions", "json_valid(files)") },
    TableSpec { recognizes: |_| false, ..table("rollout", "roll-outs", JSON_BODY) },
    TableSpec {
        recognizes: |_| false,
        is_binary: true,
        advice: "If a revision is reported as damaged, create it again with `tidegate rollout create`.",
        ..table("revision_file", "parts of revisions", ANY)
    },
    // The centre offers its revision again.
    TableSpec { recognizes: |_| false, ..table("revision_state", "", "json_valid(CAST(body AS TEXT))") },
    table("managed_object", "managed objects", FIELDS_BODY),
    table("external_id", "external ids", ANY),
    TableSpec {
        recognizes: |values| matches!(values[1], Value::Integer(0..=2)),
        ..table("link", "child references", ANY)
    },
    table("gone", "pending deletions", ANY),
    table("measurement", "measurements", FIELDS_BODY),
    // `chunks.rs` validates and copies them.
    table("measurement_chunk", "chunks of sealed history", ANY),
    // A repair lets the gateway find lost rows again in the history.
    TableSpec { recognizes: |_| false, ..table("current_number", "", NUMBER_JSON) },
    // Indistinguishable from several indexes.
    TableSpec { recognizes: |_| false, ..table("forecast", "times at which forecasts become current", ANY) },
    // The gateway finds them again in the history.
    TableSpec {
        recognizes: |_| false,
        ..table("silent_value", "", "max_silence BETWEEN 0 AND 1 << 50 AND abs(time) < 1 << 50")
    },
    // The gateway measures the errors again.
    TableSpec { recognizes: |_| false, ..table("source_clock", "", "abs(error) < 1 << 50") },
    TableSpec { recognizes: |_| false, ..table("time_correction", "", "abs(ifnull(ahead, 0)) < 1 << 50") },
    TableSpec { recognizes: |_| false, ..table("site_file_item", "", "enabled IN (0, 1) AND at_startup IN (0, 1)") },
    TableSpec { recognizes: |_| false, ..table("site_file_journal", "parts of an unfinished site file", ANY) },
    // An input records its devices again with their next messages.
    TableSpec { recognizes: |_| false, ..table("input_reported_device", "", ANY) },
    // Indistinguishable from several indexes.
    TableSpec { recognizes: |_| false, ..table("kept_address", "owners of shared addresses", ANY) },
    TableSpec { recognizes: |_| false, ..table("vacated_address", "former owners of addresses", ANY) },
    TableSpec {
        recognizes: |_| false,
        ..table("former_address", "addresses of deleted devices", "device > 0 AND last_message >= 0")
    },
    table("discrete_value", "on/off and text values", DISCRETE_JSON),
    table("value_change", "changes of on/off and text values", CHANGE_JSON),
    // Indistinguishable from several indexes.
    TableSpec { recognizes: |_| false, ..table("unavailable_value", "marks of unavailable values", ANY) },
    TableSpec {
        recognizes: |values| starts_with(&values[2], "{"),
        ..table("value_description", "descriptions of values", JSON_BODY)
    },
    table("retained_value", "values without history", "json_valid(json)"),
    // Indistinguishable from several indexes.
    TableSpec { recognizes: |_| false, ..table("pinned_value", "pinned values", ANY) },
    TableSpec {
        recognizes: |values| starts_with(&values[2], "{\"values\":["),
        ..table("pinned_chart", "pinned charts", "json_valid(spec)")
    },
    TableSpec {
        recognizes: |values| {
            ["{\"name\":", "{\"area\":", "{\"values\":{"].iter().any(|start| starts_with(&values[2], start))
        },
        advice: "Set lost settings of devices again, for example by applying your site file.",
        ..table("device_settings", "settings of devices", JSON_BODY)
    },
    TableSpec {
        // Indistinguishable from several indexes. A database that has series exists without its row.
        recognizes: |_| false,
        advice: "A lost database's retention policy is called autogen again. Name it with ALTER RETENTION POLICY.",
        ..table("influx_database", "InfluxDB databases", ANY)
    },
    TableSpec {
        recognizes: |values| starts_with(&values[4], "[[\"") || starts_with(&values[4], "[]"),
        advice: "InfluxQL no longer finds the points of a lost series, but its device still has them.",
        ..table("influx_series", "InfluxDB series", "json_valid(tags)")
    },
    TableSpec {
        recognizes: |values| {
            ["float", "integer", "unsigned", "boolean", "string"].iter().any(|name| starts_with(&values[4], name))
        },
        advice: "InfluxQL finds a lost field again once a point with that field is written.",
        ..table("influx_field", "InfluxDB fields", ANY)
    },
    TableSpec {
        recognizes: |values| starts_with(&values[4], "{\"user\":"),
        ..table("audit", "audit entries", JSON_BODY)
    },
    table("event", "events", FIELDS_BODY),
    table("alarm", "alarms", FIELDS_BODY),
    table("operation", "operations", FIELDS_BODY),
    TableSpec {
        // `measurement_recent` has a time in place of the length.
        recognizes: |values| matches!(values[2], Value::Integer(0..=0xffff_ffff)),
        ..table("binary", "files and attachments", ANY)
    },
    TableSpec { is_binary: true, ..table("binary_piece", "pieces of files", ANY) },
    TableSpec {
        recognizes: |values| starts_with(&values[3], "{\"id\":"),
        advice: "Create lost subscriptions again: until then, their queues get no new messages.",
        ..table("subscription", "subscriptions", JSON_BODY)
    },
    TableSpec {
        is_binary: true,
        advice: "Upload lost plugins again, and give their subscriptions the new versions with `tidegate plugin roll`.",
        ..table("plugin", "plugin versions", "size = length(body)")
    },
    // Indistinguishable from several indexes. A repair rebuilds it from the existing plugin versions.
    TableSpec { recognizes: |_| false, ..table("plugin_name", "plugin version counters", ANY) },
    table("plugin_quarantine", "plugin quarantines", ANY),
    TableSpec {
        is_binary: true,
        advice: "Upload lost lookup tables again with `tidegate table upload`.",
        ..table("lookup_table", "lookup tables", "length(digest) = 64")
    },
    TableSpec {
        recognizes: |_| false,
        is_binary: true,
        ..table("kept_table", "lookup tables of leftovers", "length(digest) = 64")
    },
    // Indistinguishable from several indexes.
    TableSpec { recognizes: |_| false, ..table("kept_table_reader", "", ANY) },
    // `managed_object_shape`, `command` and `rule_site` have JSON in place of the name.
    TableSpec {
        recognizes: |values| !starts_with(&values[2], "[") && !starts_with(&values[2], "{"),
        ..table("topic", "topics", ANY)
    },
    table("topic_setting", "queue settings", ANY),
    table("tenant_setting", "queue settings of tenants", ANY),
    // `cursor` has the same column types, but a JSON array in place of the name.
    TableSpec {
        recognizes: |values| !starts_with(&values[2], "[") && !is_stream_partition(values),
        ..table("consumer", "consumers", ANY)
    },
    TableSpec {
        recognizes: |values| starts_with(&values[2], "["),
        ..table(
            "cursor",
            "consumer positions",
            "CASE WHEN json_valid(holes) THEN json_type(holes) = 'array' AND NOT EXISTS (
           SELECT 1 FROM (SELECT value, type, lag(value, 1, 0) OVER (ORDER BY key) AS previous FROM json_each(holes))
           WHERE type <> 'integer' OR value <= previous OR value >= hi) END",
        )
    },
    TableSpec {
        advice: "Create lost outputs again; their messages are still waiting.",
        ..table("push", "outputs", "json_valid(target)")
    },
    TableSpec {
        grants_access: true,
        recognizes: |values| is_uri(&values[0]),
        advice: "Allow lost destinations again with `tidegate destination create`.",
        ..table("allowed_destination", "allowed destinations", ANY)
    },
    TableSpec { is_binary: true, ..table("dead_letter", "dead letters", ANY) },
    TableSpec { is_binary: true, ..table("consumer_dead_letter", "dead letters of consumers", ANY) },
    TableSpec {
        is_binary: true,
        recognizes: |values| starts_with(&values[3], "{\"period\":"),
        advice: "Start lost replays again.",
        ..table("replay", "replays", "json_valid(spec) AND json_valid(progress)")
    },
    TableSpec {
        advice: "Unfinished operations from the cloud may run again, and updated events may be stored there twice.",
        ..table("uplink_mapping", "cloud ids of uplinks", "json_valid(state)")
    },
    table("influx_unit", "units of series in InfluxDB", ANY),
    table("influx_point", "points written to InfluxDB", "seq BETWEEN 0 AND 1 << 62 AND part BETWEEN 1 AND 1 << 62"),
    TableSpec {
        recognizes: |values| starts_with(&values[0], "{\"broker\":"),
        ..table("home_assistant_topics", "announcements to Home Assistant", "json_valid(topics)")
    },
    table("kept_account", "accounts of removed tenants", "account_id >= 0"),
    table("msg", "waiting messages", ANY),
    table("gap", "gap messages", ANY),
    TableSpec {
        advice: "Replay the period of the outage to the consumers and outputs that were catching up.",
        ..table("history_gap", "gaps to refill from history", "json_valid(records)")
    },
    TableSpec {
        advice: "Replay the period in which a plugin has failed to the consumers and outputs behind it.",
        ..table("held_gap", "records of held messages", "json_valid(records)")
    },
    TableSpec {
        recognizes: |values| starts_with(&values[1], "{\"kind\":"),
        ..table("loss", "records of lost messages", "json_valid(subject) AND count > 0")
    },
    TableSpec { recognizes: |values| !starts_with(&values[3], "{\"id\":"), ..table("stream", "streams", JSON_BODY) },
    TableSpec { recognizes: is_stream_partition, ..table("stream_partition", "stream partitions", ANY) },
    TableSpec { is_binary: true, ..table("stream_record", "stream records", ANY) },
    TableSpec { is_binary: true, ..table("stream_latest", "latest values of streams", ANY) },
    table("stream_superseded", "marks of superseded stream records", ANY),
    TableSpec {
        is_binary: true,
        advice: "Lost records of the Kafka spool may never reach Kafka. Publish them again if you need them there.",
        ..table("kafka_spool", "batches in the Kafka spool", "number >= 0 AND length(records) > 0")
    },
    TableSpec {
        is_binary: true,
        advice: "Kafka partitions whose position is lost are read again from their start.",
        ..table("kafka_position", "positions in Kafka partitions", "number >= 0")
    },
    // A garbled sequence number must not overflow the counter that a repair derives from it.
    table("kafka_run", "Kafka producer runs", "first_seq BETWEEN 0 AND 1 << 62"),
    table("kafka_deletion", "remembered deletions of latest values", "number >= 0"),
    TableSpec {
        grants_access: true,
        recognizes: |values| starts_with(&values[2], "{\"publish\":"),
        advice: "Grant lost MQTT permissions again with `tidegate mqtt allow`.",
        ..table("mqtt_permission", "MQTT permissions", "json_valid(filters)")
    },
    TableSpec {
        is_binary: true,
        ..table(
            "mqtt_session",
            "MQTT sessions",
            "expiry_seconds BETWEEN 0 AND 0xffffffff AND sent_through BETWEEN 0 AND 1 << 62",
        )
    },
    TableSpec {
        // The index of `stream_partition` has the same column types, but no NULL.
        recognizes: |values| values[3] == Value::Null,
        advice: "MQTT clients whose subscriptions are lost get no messages until they subscribe again.",
        ..table("mqtt_subscription", "MQTT subscriptions", "options BETWEEN 0 AND 15 AND options & 3 < 3")
    },
    // Indistinguishable from several indexes.
    TableSpec {
        recognizes: |_| false,
        ..table("mqtt_received", "open QoS 2 handshakes", "packet_id BETWEEN 1 AND 65535")
    },
    TableSpec { is_binary: true, ..table("mqtt_message", "queued MQTT messages", ANY) },
    TableSpec { is_binary: true, ..table("mqtt_retained", "retained MQTT messages", ANY) },
    TableSpec {
        // A deleted bridge must not forward messages again.
        grants_access: true,
        recognizes: |values| starts_with(&values[2], "{") && starts_with(&values[3], "{"),
        advice: "Create lost bridges again. Their queued messages are lost.",
        ..table("mqtt_bridge", "bridges", "json_valid(definition) AND json_valid(state)")
    },
    TableSpec {
        // A deleted webhook must not accept its secret again.
        grants_access: true,
        advice: "Create lost inputs again with `tidegate input create`: until then, their messages are not decoded.",
        ..table("input", "inputs", "json_valid(body) AND position BETWEEN 0 AND 1 << 62 AND created_devices >= 0")
    },
    TableSpec {
        is_binary: true,
        // `plugin_state` has the same column types.
        recognizes: |values| is_raw_message(&values[2]),
        ..table("input_message", "waiting messages and samples of inputs", INPUT_SEQ)
    },
    TableSpec { is_binary: true, ..table("input_held", "held messages of inputs", INPUT_SEQ) },
    TableSpec {
        is_binary: true,
        recognizes: |values| !is_raw_message(&values[2]),
        advice: "Decoders and processors may continue with an earlier state or none, so aggregates may be wrong once.",
        ..table("plugin_state", "saved states of decoders and processors", "segment BETWEEN 1 AND 1 << 62")
    },
    TableSpec {
        recognizes: |values| starts_with(&values[2], "{\"externalId\":"),
        advice: "Some devices may accept commands only after their next message.",
        ..table("input_device", "settable values of devices", JSON_BODY)
    },
    TableSpec {
        // A withdrawn approval must not come back.
        grants_access: true,
        advice: "Such an input gets a new certificate. Trust it on the equipment, and run `tidegate input trust`.",
        ..table("input_identity", "keys of inputs", ANY)
    },
    TableSpec {
        recognizes: |values| starts_with(&values[1], "{\"origins\":"),
        ..table("value_origin", "origins of values", JSON_BODY)
    },
    TableSpec {
        // A withdrawn announcement must not regain its approval.
        grants_access: true,
        recognizes: |values| starts_with(&values[3], "{\"announcement\":"),
        advice: "Lost announcements are read again if they are retained, and may need your approval.",
        ..table("announcement", "announcements of devices", JSON_BODY)
    },
    TableSpec {
        // An earlier publisher must not get its device back.
        grants_access: true,
        recognizes: |values| starts_with(&values[2], "{\"claims\":"),
        ..table("device_claim", "publishers of discovered devices", JSON_BODY)
    },
    TableSpec {
        // A record on a free page may be a command that was cancelled or already sent.
        recognizes: |_| false,
        advice: "Lost commands are not sent. Check the state of your devices.",
        ..table("command", "pending commands", JSON_BODY)
    },
    TableSpec {
        // A deleted rule must not switch devices again.
        grants_access: true,
        recognizes: |values| !is_uri(&values[2]) && starts_with(&values[3], "{"),
        advice: "Create lost rules again, for example by applying your site file.",
        ..table("rule", "rules", "json_valid(spec)")
    },
    TableSpec {
        recognizes: |values| {
            ["{}", "{\"timeZone\":", "{\"defaultTimeZone\":", "{\"latitude\":"]
                .iter()
                .any(|start| starts_with(&values[2], start))
        },
        advice: "Set the site's time zone and location again. Its rules start without their states and timers.",
        ..table("rule_site", "site settings", "json_valid(settings)")
    },
    // `rule` has the same column types.
    TableSpec { recognizes: |values| is_uri(&values[2]), ..table("ngsi_entity", "NGSI-LD entities", JSON_BODY) },
    TableSpec {
        advice: "Create lost NGSI-LD subscriptions again.",
        ..table(
            "ngsi_subscription",
            "NGSI-LD subscriptions",
            "json_valid(context) AND json_valid(body) AND json_valid(plugins)",
        )
    },
    table("ngsi_context", "NGSI-LD contexts", JSON_BODY),
    table("ngsi_terms", "contexts of NGSI-LD subscriptions", JSON_BODY),
];

/// Tables whose rows a repair always replaces, so the report leaves them out.
pub(super) const UNREPORTED: [TableSpec; 6] = [
    // The next query builds it again.
    TableSpec { recognizes: |_| false, ..table("influx_own_index", "", "0") },
    // Indistinguishable from several indexes. Repairs rebuild the counters from the existing rows.
    TableSpec { recognizes: |_| false, ..table("meta", "", ANY) },
    // `allowed_destination` has the same column type.
    TableSpec { recognizes: |values| !is_uri(&values[0]), ..table("ngsi_tenant", "", ANY) },
    // The next start writes it again.
    TableSpec { recognizes: |_| false, ..table("installation", "", ANY) },
    // The next start ends all sessions.
    TableSpec { recognizes: |_| false, ..table("login_session", "", ANY) },
    // The messages get new packet ids, as after a crash.
    TableSpec { recognizes: |_| false, ..table("mqtt_packet_id", "", "0") },
];

fn starts_with(value: &Value, prefix: &str) -> bool {
    matches!(value, Value::Text(text) if text.starts_with(prefix))
}

/// `consumer` has the same column types, but a time in place of the partition's number.
fn is_stream_partition(values: &[Value]) -> bool {
    matches!(values, [_, _, _, Value::Integer(0..=4096), _, _, _])
}

fn is_uri(value: &Value) -> bool {
    matches!(value, Value::Text(text) if text.contains(':'))
}

fn is_raw_message(value: &Value) -> bool {
    matches!(value, Value::Blob(bytes) if RawMessage::decode(&**bytes).is_ok_and(|raw| !raw.transport.is_empty()))
}

/// An index or derived table that holds a second copy of the identifying columns of `table`. It is read only if that
/// table has losses. Without it, one lost page of topics would lose all their messages, for example.
pub(super) struct FallbackIndex {
    pub(super) table: &'static str,
    pub(super) tree: &'static str,
    pub(super) has_rowids: bool,
    pub(super) types: &'static [Type],
    /// Executed with each record's values. If there is a rowid, it replaces the first value.
    pub(super) insert: &'static str,
    pub(super) restores: RestoreScope,
}

pub(super) enum RestoreScope {
    WholeRows,
    /// Part of each row, with a description for the report.
    Partly(&'static str),
    /// Only prepares data for the next fallback or for the report.
    Nothing,
}

const fn index(table: &'static str, tree: &'static str, types: &'static [Type], insert: &'static str) -> FallbackIndex {
    FallbackIndex { table, tree, has_rowids: false, types, insert, restores: RestoreScope::WholeRows }
}

pub(super) const FALLBACK_TABLES: &str = "
    CREATE TEMP TABLE old_shape(id INTEGER PRIMARY KEY, tenant, names);
    CREATE TEMP TABLE lost_chunk(id INTEGER PRIMARY KEY, source NOT NULL, first_time, last_time NOT NULL)";

pub(super) const FALLBACKS: [FallbackIndex; 10] = [
    // These two indexes give the device and the times of the chunks on unreadable pages.
    FallbackIndex {
        restores: RestoreScope::Nothing,
        ..index(
            "measurement_chunk",
            "measurement_chunk_by_source",
            &[Integer, Integer, Integer, Integer],
            "INSERT OR IGNORE INTO temp.lost_chunk(id, source, last_time) SELECT ?4, ?1, ?2
             WHERE NOT EXISTS (SELECT 1 FROM measurement_chunk WHERE source = ?1 AND last_time = ?2 AND last_id = ?3)
             ON CONFLICT DO UPDATE SET source = ?1, last_time = ?2 WHERE ?1 NOT NULL AND ?2 NOT NULL",
        )
    },
    FallbackIndex {
        restores: RestoreScope::Nothing,
        ..index(
            "measurement_chunk",
            "measurement_chunk_by_start",
            &[Text, Integer, Integer, Integer],
            "UPDATE temp.lost_chunk SET first_time = ?2 WHERE id = ?4",
        )
    },
    index(
        "topic",
        "sqlite_autoindex_topic_1",
        &[Text, Text, Integer],
        "INSERT OR IGNORE INTO topic(tenant, name, id) VALUES (?, ?, ?)",
    ),
    index(
        "consumer",
        "sqlite_autoindex_consumer_1",
        &[Integer, Text, Integer],
        "INSERT OR IGNORE INTO consumer(topic, name, id, created) VALUES (?, ?, ?, unixepoch() * 1000)",
    ),
    index(
        "link",
        "link_child",
        &[Integer, Integer, Integer],
        "INSERT OR IGNORE INTO link(child, parent, kind) VALUES (?, ?, ?)",
    ),
    index(
        "external_id",
        "external_id_object",
        &[Integer, Text, Text, Text],
        "INSERT OR IGNORE INTO external_id(object, tenant, type, value) VALUES (?, ?, ?, ?)",
    ),
    FallbackIndex {
        has_rowids: true,
        restores: RestoreScope::Nothing,
        ..index(
            "managed_object",
            "managed_object_shape",
            &[Type::Null, Text, Text],
            "INSERT OR IGNORE INTO temp.old_shape SELECT ?1, ?2, ?3 WHERE json_valid(?3)",
        )
    },
    FallbackIndex {
        restores: RestoreScope::Partly("managed objects restored with only their id, name, type and owner"),
        ..index(
            "managed_object",
            "managed_object_key",
            &[Text, Integer, Text, Text, Text, Integer],
            "INSERT OR IGNORE INTO managed_object(tenant, id, type, created, updated, body)
             SELECT ?1, ?2, ?4, unixepoch() * 1000, unixepoch() * 1000, \
               CAST(substr(fields, 2, length(fields) - 2) AS BLOB)
             FROM (SELECT json_patch(
               (SELECT json_group_object(name.value, json('{}')) \
                 FROM temp.old_shape AS shape, json_each(shape.names) AS name
                WHERE shape.id = ?6 \
                  AND name.value IN ('c8y_IsDevice', 'c8y_IsDeviceGroup', 'com_cumulocity_model_Agent')),
               json_object('name', ?3, 'type', ?4, 'owner', ?5)) AS fields)",
        )
    },
    FallbackIndex {
        restores: RestoreScope::Partly("streams restored with default settings, and open only to the tenant edge"),
        ..index(
            "stream",
            "sqlite_autoindex_stream_1",
            &[Text, Integer],
            "INSERT OR IGNORE INTO stream(name, id, created, body) VALUES (?, ?, unixepoch() * 1000,
               json_object('tenants', json_array('edge'), \
                 'retention', json_object('seconds', 86400, 'bytes', 104857600)))",
        )
    },
    // Latest values are saved at least every 8 MiB, so the next start finds the unsaved ones by reading that much
    // again.
    index(
        "stream_partition",
        "sqlite_autoindex_stream_partition_1",
        &[Integer, Text, Integer, Integer],
        "INSERT OR IGNORE INTO stream_partition(stream, origin, number, id, next, bytes, saved)
         SELECT ?1, ?2, ?3, ?4, 0, 0, ifnull(min(id) - (?4 << 40), 0) FROM (
           SELECT id, sum(length(key) + length(data)) OVER (ORDER BY id DESC) - length(key) - length(data) AS newer
           FROM stream_record WHERE id BETWEEN ?4 << 40 AND ((?4 + 1) << 40) - 1)
         WHERE newer <= 8 << 20",
    ),
];
