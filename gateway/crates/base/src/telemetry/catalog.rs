//! The table of all metrics. It provides the help texts of `/metrics`, and the tables of `docs/reference/metrics.md`.

#[derive(Clone, Copy, Debug)]
pub(super) enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// One metric. The fields that only the reference page shows are left out of the binary.
pub(super) struct Metric {
    pub(super) kind: MetricKind,
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    #[cfg(test)]
    pub(super) labels: &'static [&'static str],
    #[cfg(test)]
    pub(super) unit: &'static str,
    /// A suggested condition for an alert, or empty.
    #[cfg(test)]
    pub(super) alert: &'static str,
}

macro_rules! metric {
    (
        $kind:ident $name:literal, labels: [$($label:ident),*], unit: $unit:literal,
        help: $help:literal,
        $(alert: $alert:literal,)?
    ) => {
        Metric {
            kind: MetricKind::$kind,
            name: $name,
            help: $help,
            #[cfg(test)]
            labels: &[$(stringify!($label)),*],
            #[cfg(test)]
            unit: $unit,
            #[cfg(test)]
            alert: concat!($($alert)?),
        }
    };
}

/// The metrics by their section of the reference page.
pub(super) static SECTIONS: &[(&str, &[Metric])] = &[
    ("messages", MESSAGES),
    ("topics and consumers", TOPICS_AND_CONSUMERS),
    ("mqtt broker", MQTT_BROKER),
    ("inputs", INPUTS),
    ("rules and commands", RULES_AND_COMMANDS),
    ("outputs", OUTPUTS),
    ("sites", SITES),
    ("kafka", KAFKA),
    ("plugins", PLUGINS),
    ("database and disk", DATABASE_AND_DISK),
    ("connections and http", CONNECTIONS_AND_HTTP),
    ("process", PROCESS),
];

pub(super) fn all_metrics() -> impl Iterator<Item = &'static Metric> {
    SECTIONS.iter().flat_map(|(_, metrics)| *metrics)
}

const MESSAGES: &[Metric] = &[
    metric! {
        Counter "tidegate_requests_refused_total", labels: [reason], unit: "requests",
        help: "Requests that were refused or only partly carried out. Reasons: a topic is full (`quota`), the message \
            is too large (`frame`), the request produces too many messages (`fan_out`), the source has too many \
            ancestors (`ancestors`), the store is full (`full`), the disk is not writable (`unwritable`), another \
            program has locked the database (`locked`), a database error (`failed`), the gateway is shutting down \
            (`stopping`).",
        alert: "Any `quota`, `full`, `unwritable`, `locked` or `failed`.",
    },
    metric! {
        Counter "tidegate_publications_refused_total", labels: [reason], unit: "publications",
        help: "MQTT publications and SmartREST rows that were refused or lost. Reasons: malformed (`invalid_row`, \
            `invalid_json`), too large (`too_large`), sent to a topic that is invalid or that devices cannot use \
            (`unknown_topic`), not permitted (`forbidden`), not added to a full topic (`topic_full`), no space in the \
            latest values of a stream or the retained messages of a tenant (`latest_full`), in flight with QoS 0 when \
            the store failed (`interrupted`). `row_warning` counts rows that were processed with a warning, and \
            `ignored_command` the commands from Home Assistant that were not executed. `influx_line` counts the lines \
            that the InfluxDB API has refused.",
        alert: "Any reason except `row_warning`.",
    },
    metric! {
        Gauge "tidegate_admission_queue_requests", labels: [tenant], unit: "requests",
        help: "Requests waiting to be processed. At `limits.admission`, the gateway applies backpressure: further \
            requests wait before they are read.",
        alert: "Near the limit for minutes.",
    },
    metric! {
        Counter "tidegate_messages_appended_total", labels: [], unit: "messages",
        help: "Messages written to persistent topics. One request can produce several.",
    },
    metric! {
        Counter "tidegate_objects_stored_total", labels: [], unit: "objects",
        help: "Measurements and events stored.",
    },
    metric! {
        Counter "tidegate_stream_records_total", labels: [], unit: "records",
        help: "Records written to stream logs.",
    },
    metric! {
        Counter "tidegate_stream_records_invalid_total", labels: [reason], unit: "records",
        help: "Records from services that are stored, but not delivered to any MQTT or HTTP client. Reasons: an \
            envelope cannot be decoded (`key`, `data`), it names no tenant (`anonymous`) or a different tenant \
            (`foreign`), or its key is not a valid topic (`topic`).",
        alert: "Any: a service that writes its own envelopes has a bug.",
    },
    metric! {
        Gauge "tidegate_stream_latest_bytes", labels: [stream], unit: "bytes",
        help: "Memory used by the latest values of the stream.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_stream_latest_values", labels: [stream], unit: "values",
        help: "Number of latest values in the stream.",
    },
    metric! {
        Gauge "tidegate_stream_latest_limit_bytes", labels: [], unit: "bytes",
        help: "Memory limit for the latest values of each stream (`dsh.latest_bytes`).",
    },
    metric! {
        Counter "tidegate_messages_delivered_total", labels: [], unit: "messages",
        help: "Messages sent to consumers, including redeliveries.",
    },
    metric! {
        Counter "tidegate_messages_redelivered_total", labels: [], unit: "messages",
        help: "Messages redelivered because an earlier connection closed without acknowledging them.",
        alert: "A steady rate: a consumer keeps connecting and failing.",
    },
    metric! {
        Counter "tidegate_messages_acknowledged_total", labels: [], unit: "messages",
        help: "Messages acknowledged by consumers.",
        alert: "No increase for minutes while messages are delivered.",
    },
    metric! {
        Counter "tidegate_acks_ignored_total", labels: [reason], unit: "texts",
        help: "Frames from consumers that acknowledged nothing. Reasons: the message belongs to another connection or \
            was already acknowledged (`unknown`), the frame is not an acknowledgement (`garbage`), the frame is binary \
            (`binary`).",
        alert: "A steady rate: a client has a bug.",
    },
    metric! {
        Counter "tidegate_messages_dropped_total", labels: [reason], unit: "messages",
        help: "Messages that a consumer will not receive, counted once per consumer. Reasons: the time to live expired \
            (`expired`), evicted from a full topic (`evicted`), skipped because the consumer was too far behind \
            (`parked`), not added to a full topic (`full`), evicted from a full non-persistent topic (`lag`), a plugin \
            failed (`plugin_fault`), held for a subscription that was then deleted (`subscription_deleted`), held and \
            then deleted by a user (`discarded`), rejected by the consumer of a non-persistent topic (`rejected`), \
            held and then unreadable on disk (`corrupt`), larger than \
            `limits.frame_bytes` or than an MQTT 5 client's maximum packet size (`too_large`). Reasons for stream \
            messages and dashboards: QoS 0 and the MQTT client reads too slowly (`slow_client`), still queued when a \
            client that had stopped reading was disconnected (`stalled_client`).",
        alert: "Any `expired`, `full`, `plugin_fault` or `corrupt`. The other reasons depend on the consumer.",
    },
    metric! {
        Counter "tidegate_push_requests_total", labels: [outcome], unit: "requests",
        help: "Messages sent to the endpoints of push consumers. Outcomes: acknowledged (`delivered`), rejected as \
            invalid (`refused`), endpoint busy or failing (`unavailable`), no response in time (`timeout`), connection \
            failed (`unreachable`), address not allowed (`forbidden`).",
        alert: "Any `refused` or `forbidden`: retries cannot fix these.",
    },
    metric! {
        Counter "tidegate_objects_deleted_total", labels: [table, reason], unit: "objects",
        help: "Objects deleted in the background, because their retention time ended (`expired`) or their managed \
            object was deleted (`orphaned`).",
    },
    metric! {
        Counter "tidegate_measurements_sealed_total", labels: [], unit: "objects",
        help: "Measurements that were moved into compressed chunks.",
    },
    metric! {
        Counter "tidegate_sealing_failures_total", labels: [], unit: "passes",
        help: "Sealing passes and compactions that ended with an error. The log has the cause.",
        alert: "A steady increase: unsealed measurements fill the store much faster.",
    },
    metric! {
        Gauge "tidegate_sealing_active", labels: [], unit: "passes",
        help: "1 while a sealing pass or a compaction runs, otherwise 0.",
    },
    metric! {
        Counter "tidegate_objects_evicted_total", labels: [], unit: "objects",
        help: "Measurements and events deleted before the end of their retention time to free space in the store: \
            beyond 60 days with the default retention, or with `retention.when_full = \"delete-oldest\"`.",
        alert: "Any, if you need the full retention time.",
    },
];

const TOPICS_AND_CONSUMERS: &[Metric] = &[
    metric! {
        Gauge "tidegate_backlog_messages", labels: [], unit: "messages",
        help: "Messages waiting in all topics.",
    },
    metric! {
        Gauge "tidegate_backlog_bytes", labels: [], unit: "bytes",
        help: "Size of the messages waiting in all topics.",
    },
    metric! {
        Gauge "tidegate_topics", labels: [], unit: "topics",
        help: "Topics that have a consumer.",
    },
    metric! {
        Gauge "tidegate_topics_left_out", labels: [], unit: "topics",
        help: "Topics without per-topic metrics, because there are more than `metrics.topics`.",
        alert: "Above 0: raise the limit, or use the totals.",
    },
    metric! {
        Gauge "tidegate_consumers", labels: [], unit: "consumers",
        help: "Consumers, whether connected or not.",
    },
    metric! {
        Gauge "tidegate_consumers_left_out", labels: [], unit: "consumers",
        help: "Consumers without per-consumer metrics, because there are more than `metrics.consumers`.",
        alert: "Above 0.",
    },
    metric! {
        Gauge "tidegate_endpoints", labels: [], unit: "endpoints",
        help: "Endpoints and brokers that messages are sent to, counted once per push consumer and NGSI-LD \
            subscription.",
    },
    metric! {
        Gauge "tidegate_endpoints_failing", labels: [], unit: "endpoints",
        help: "Endpoints and brokers that did not accept the last message.",
        alert: "Above 0 for minutes.",
    },
    metric! {
        Gauge "tidegate_topic_messages", labels: [tenant, topic, persistent], unit: "messages",
        help: "Messages waiting in the topic.",
    },
    metric! {
        Gauge "tidegate_topic_bytes", labels: [tenant, topic, persistent], unit: "bytes",
        help: "Size of the messages waiting in the topic. The quota applies to this value.",
        alert: "Above 80 % of the quota, unless the topic drops old messages.",
    },
    metric! {
        Gauge "tidegate_messages_held", labels: [tenant, topic, persistent], unit: "messages",
        help: "Messages in the topic that are held because a plugin failed on them, or on an earlier message from the \
            same source. With a processor, they count once the oldest has waited for 5 seconds.",
        alert: "Above 0 for minutes.",
    },
    metric! {
        Gauge "tidegate_topic_quota_bytes", labels: [tenant, topic, persistent], unit: "bytes",
        help: "Quota of the topic, or its share of the store if that is less.",
    },
    metric! {
        Gauge "tidegate_topic_refuses_when_full", labels: [tenant, topic, persistent], unit: "0 or 1",
        help: "1 if the topic refuses new messages when it is full, 0 if it evicts old messages or parks slow \
            consumers.",
    },
    metric! {
        Gauge "tidegate_topic_oldest_seconds", labels: [tenant, topic, persistent], unit: "seconds",
        help: "Age of the oldest message waiting in the topic, or 0 if the topic is empty.",
    },
    metric! {
        Gauge "tidegate_topic_expires_in_seconds", labels: [tenant, topic, persistent], unit: "seconds",
        help: "Time until the oldest message in the topic expires. Absent for empty and non-persistent topics.",
    },
    metric! {
        Counter "tidegate_topic_appended_total", labels: [tenant, topic, persistent], unit: "messages",
        help: "Messages added to the topic.",
    },
    metric! {
        Counter "tidegate_topic_delivered_total", labels: [tenant, topic, persistent], unit: "messages",
        help: "Messages sent from the topic, summed over its consumers and including redeliveries.",
    },
    metric! {
        Gauge "tidegate_consumer_clients", labels: [tenant, topic, persistent, consumer], unit: "connections",
        help: "Open connections of the consumer. A push consumer always has 1, even if its endpoint is down.",
        alert: "0 for longer than the consumer is expected to be offline.",
    },
    metric! {
        Gauge "tidegate_consumer_lag_messages", labels: [tenant, topic, persistent, consumer], unit: "messages",
        help: "Messages that the consumer has not acknowledged, whether delivered or not.",
        alert: "It keeps growing.",
    },
    metric! {
        Gauge "tidegate_consumer_lag_bytes", labels: [tenant, topic, persistent, consumer], unit: "bytes",
        help: "Size of the messages that the consumer has not acknowledged.",
    },
    metric! {
        Gauge "tidegate_consumer_lag_seconds", labels: [tenant, topic, persistent, consumer], unit: "seconds",
        help: "Age of the consumer's oldest unacknowledged message, or 0 if there is none.",
        alert: "The lag is longer than the consumer can tolerate.",
    },
    metric! {
        Gauge "tidegate_consumer_expires_in_seconds", labels: [tenant, topic, persistent, consumer], unit: "seconds",
        help: "Time until the consumer's oldest unacknowledged message expires. Absent if there is none, and for \
            non-persistent topics.",
        alert: "Less than the time you need to react.",
    },
    metric! {
        Counter "tidegate_consumer_delivered_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
        help: "Messages sent to the consumer, including redeliveries.",
    },
    metric! {
        Counter "tidegate_consumer_redelivered_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
        help: "Messages redelivered to the consumer because an earlier connection closed without acknowledging them.",
        alert: "A steady rate: the consumer keeps connecting and failing.",
    },
    metric! {
        Counter "tidegate_consumer_acknowledged_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
        help: "Messages that the consumer has acknowledged.",
        alert: "No increase while the consumer lags.",
    },
    metric! {
        Gauge "tidegate_consumer_last_ack_time_seconds", labels: [tenant, topic, persistent, consumer],
        unit: "seconds since 1970",
        help: "Time of the consumer's last acknowledgement, preserved across restarts. Absent before the first \
            acknowledgement.",
    },
    metric! {
        Gauge "tidegate_consumer_parked", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
        help: "1 if the `park` policy has stopped delivery to the consumer until it reconnects.",
        alert: "The value is 1.",
    },
    metric! {
        Gauge "tidegate_consumer_endpoint_failing", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
        help: "1 if the consumer's endpoint or broker did not accept the last message. 0 if it did, or if the consumer \
            has no endpoint.",
        alert: "1 for minutes.",
    },
];

const MQTT_BROKER: &[Metric] = &[
    metric! {
        Gauge "tidegate_mqtt_clients", labels: [tenant], unit: "clients",
        help: "Connected MQTT clients, except those that logged in with a token.",
    },
    metric! {
        Gauge "tidegate_mqtt_sessions", labels: [tenant], unit: "sessions",
        help: "Persistent sessions, whether connected or not.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_mqtt_sessions_limit", labels: [], unit: "sessions",
        help: "Maximum persistent sessions of each tenant (`mqtt.sessions_per_tenant`).",
    },
    metric! {
        Gauge "tidegate_mqtt_subscriptions", labels: [tenant], unit: "subscriptions",
        help: "Subscriptions of all sessions.",
    },
    metric! {
        Gauge "tidegate_mqtt_queued_messages", labels: [tenant], unit: "messages",
        help: "Messages that wait in the queues of sessions and have not been sent yet, counted once per session.",
        alert: "It keeps growing.",
    },
    metric! {
        Gauge "tidegate_mqtt_queued_bytes", labels: [tenant], unit: "bytes",
        help: "Size of the queued messages, counted once per session.",
    },
    metric! {
        Gauge "tidegate_mqtt_queue_disk_bytes", labels: [], unit: "bytes",
        help: "Disk space of the queued messages of all sessions, counted once per message.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_mqtt_queue_disk_limit_bytes", labels: [], unit: "bytes",
        help: "The part of `store.max_bytes` that queued messages may use.",
    },
    metric! {
        Gauge "tidegate_mqtt_session_memory_bytes", labels: [], unit: "bytes",
        help: "Memory of all sessions with their filters, without their messages.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_mqtt_session_memory_limit_bytes", labels: [], unit: "bytes",
        help: "The part of `mqtt.memory_bytes` that sessions and filters may use.",
    },
    metric! {
        Counter "tidegate_mqtt_limit_enforcements_total", labels: [limit], unit: "events",
        help: "Refusals, removed sessions and shortened queues because of a limit that all clients share. Limits: the \
            persistent sessions of a tenant (`sessions`), the memory for sessions and filters (`session_memory`) or \
            for messages (`message_memory`), the disk space for queues (`queue_disk`), and retained messages \
            (`retained`).",
        alert: "It increases.",
    },
    metric! {
        Gauge "tidegate_mqtt_retained_messages", labels: [tenant], unit: "messages",
        help: "Retained messages.",
    },
    metric! {
        Gauge "tidegate_mqtt_retained_bytes", labels: [tenant], unit: "bytes",
        help: "Memory used by retained messages.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_mqtt_retained_limit_bytes", labels: [], unit: "bytes",
        help: "Memory limit for the retained messages of each tenant (`mqtt.retained_bytes`).",
    },
    metric! {
        Counter "tidegate_mqtt_messages_received_total", labels: [], unit: "messages",
        help: "Messages published to ordinary topics.",
    },
    metric! {
        Counter "tidegate_mqtt_messages_sent_total", labels: [], unit: "messages",
        help: "Messages sent to subscribers of ordinary topics.",
    },
    metric! {
        Counter "tidegate_mqtt_messages_stored_total", labels: [], unit: "messages",
        help: "Messages written to disk for persistent sessions, counted once for all sessions.",
    },
    metric! {
        Counter "tidegate_mqtt_messages_dropped_total", labels: [reason], unit: "messages",
        help: "Messages that a subscriber will not receive, counted once per session. Reasons: the queue exceeded \
            `mqtt.queue_bytes` (`queue_full`), all queues together exceeded their disk space (`all_queues_full`) or \
            memory (`memory_full`), the message waited for `mqtt.queue_seconds` (`queue_age`), its MQTT 5 expiry \
            interval passed (`message_expired`), the session expired or was removed with the message in its queue \
            (`session_ended`), the message exceeds the client's maximum packet size (`too_large`), the user may no \
            longer read the topic (`forbidden`), the stored message could not be read (`unreadable`), a bridge \
            without `queueQos0` was disconnected (`disconnected`).",
        alert: "Any reason except `message_expired` and `forbidden`.",
    },
    metric! {
        Gauge "tidegate_bridge_connected", labels: [tenant, bridge], unit: "0 or 1",
        help: "Whether an enabled bridge is connected to the other broker.",
        alert: "0 for several minutes.",
    },
    metric! {
        Gauge "tidegate_bridge_queued_messages", labels: [tenant, bridge], unit: "messages",
        help: "Outgoing messages that the other broker has not acknowledged yet.",
        alert: "It keeps growing.",
    },
    metric! {
        Counter "tidegate_bridge_messages_sent_total", labels: [tenant, bridge], unit: "messages",
        help: "Messages that the other broker has acknowledged or, with QoS 0, that were sent to it.",
    },
    metric! {
        Counter "tidegate_bridge_messages_received_total", labels: [tenant, bridge], unit: "messages",
        help: "Messages from the other broker that were published on the gateway.",
    },
    metric! {
        Counter "tidegate_bridge_messages_dropped_total", labels: [tenant, bridge], unit: "messages",
        help: "Messages that either broker has refused, or that the bridge's queue has dropped.",
        alert: "Any increase.",
    },
];

const INPUTS: &[Metric] = &[
    metric! {
        Gauge "tidegate_inputs", labels: [], unit: "inputs",
        help: "Inputs of all tenants.",
    },
    metric! {
        Gauge "tidegate_inputs_left_out", labels: [], unit: "inputs",
        help: "Inputs without per-input metrics, because there are more than `metrics.topics`.",
        alert: "Above 0: raise the limit.",
    },
    metric! {
        Counter "tidegate_input_messages_received_total", labels: [tenant, input], unit: "messages",
        help: "Messages that the input has stored, raw or as their results.",
        alert: "No increase for longer than the devices are expected to be silent.",
    },
    metric! {
        Counter "tidegate_input_messages_queued_total", labels: [tenant, input], unit: "messages",
        help: "Received messages that were written to disk raw, usually because the decoder or a filter was slow. \
            Their results take a second commit.",
    },
    metric! {
        Counter "tidegate_input_messages_decoded_total", labels: [tenant, input], unit: "messages",
        help: "Messages that were decoded, and whose objects were stored.",
    },
    metric! {
        Counter "tidegate_input_objects_total", labels: [tenant, input], unit: "objects",
        help: "Measurements, events, alarms and inventory updates that the decoder produced.",
    },
    metric! {
        Counter "tidegate_input_faults_total", labels: [tenant, input], unit: "messages",
        help: "Messages that could not be decoded. Retries do not count.",
    },
    metric! {
        Counter "tidegate_input_messages_dropped_total", labels: [tenant, input, reason], unit: "messages",
        help: "Messages that were deleted without being decoded. Reasons: decoding failed and `onFault` is `drop` \
            (`fault`), evicted from the full input (`quota`), deleted by a user (`discarded`), left out wholly or in \
            part by the decoder (`decoder`), published while the input was disabled (`disabled`).",
        alert: "Any `fault` or `quota`.",
    },
    metric! {
        Counter "tidegate_input_repetitions_total", labels: [], unit: "messages",
        help: "Messages with QoS 1 and the DUP flag that inputs have dropped, because history has their readings already.",
    },
    metric! {
        Counter "tidegate_input_messages_refused_total", labels: [tenant, input], unit: "messages",
        help: "Messages that were refused because the input was full and its `onFull` is `reject`.",
        alert: "Any.",
    },
    metric! {
        Gauge "tidegate_input_waiting_messages", labels: [tenant, input], unit: "messages",
        help: "Messages that wait to be decoded.",
        alert: "It keeps growing.",
    },
    metric! {
        Gauge "tidegate_input_held_messages", labels: [tenant, input], unit: "messages",
        help: "Messages that are held because decoding failed for them, or for an earlier message from the same \
            source.",
        alert: "Above `tidegate_input_set_aside_messages` for minutes.",
    },
    metric! {
        Gauge "tidegate_input_set_aside_messages", labels: [tenant, input], unit: "messages",
        help: "The held messages that were set aside, and block no others.",
    },
    metric! {
        Gauge "tidegate_input_bytes", labels: [tenant, input], unit: "bytes",
        help: "Size of the waiting and held messages. The quota applies to this value.",
        alert: "Above 80 % of the quota.",
    },
    metric! {
        Gauge "tidegate_input_quota_bytes", labels: [tenant, input], unit: "bytes",
        help: "Quota of the input.",
    },
    metric! {
        Gauge "tidegate_input_failing", labels: [tenant, input], unit: "0 or 1",
        help: "1 if the input cannot read its source or store its results, or if its driver reports a problem.",
        alert: "1 for minutes.",
    },
    metric! {
        Gauge "tidegate_driver_connected", labels: [tenant, input], unit: "0 or 1",
        help: "1 if the driver's TCP connection or serial port is open.",
    },
    metric! {
        Gauge "tidegate_driver_problems", labels: [tenant, input], unit: "problems",
        help: "Problems that the driver reports at present, such as units that do not answer.",
    },
    metric! {
        Counter "tidegate_driver_connections_total", labels: [tenant, input], unit: "connections",
        help: "Connections that were opened for the driver.",
    },
    metric! {
        Counter "tidegate_driver_restarts_total", labels: [tenant, input], unit: "restarts",
        help: "Restarts of the driver after it had failed.",
    },
    metric! {
        Counter "tidegate_driver_sent_bytes_total", labels: [tenant, input], unit: "bytes",
        help: "Bytes sent to the equipment.",
    },
    metric! {
        Counter "tidegate_driver_received_bytes_total", labels: [tenant, input], unit: "bytes",
        help: "Bytes received from the equipment.",
    },
    metric! {
        Counter "tidegate_driver_throttled_total", labels: [tenant, input], unit: "delays",
        help: "How often the driver was slowed down at its limit on calls, messages or bytes.",
    },
];

const RULES_AND_COMMANDS: &[Metric] = &[
    metric! {
        Counter "tidegate_rule_firings_total", labels: [], unit: "firings",
        help: "Firings of all rules.",
    },
    metric! {
        Counter "tidegate_rule_faults_total", labels: [reason], unit: "faults",
        help: "Times that a rule failed, or dropped or postponed something. `reason` is `expression`, `plugin`, \
               `action`, `late_reading`, `missed_time`, `rate_limit`, `timer_limit`, `instance_limit`, \
               `chain_limit`, `too_slow` or `store_full`.",
        alert: "Any increase: `tidegate status` names the rule.",
    },
    metric! {
        Counter "tidegate_commands_finished_total", labels: [result], unit: "commands",
        help: "Commands, and publications of rules, that have ended. `result` is `confirmed`, `sent`, `failed`, \
               `replaced`, `cancelled`, `unknown` or `discarded`, or `refused` if the command was not accepted.",
        alert: "A steady increase of `failed`: a device is offline, or does not report the value.",
    },
];

const OUTPUTS: &[Metric] = &[
    metric! {
        Gauge "tidegate_outputs_left_out", labels: [], unit: "outputs",
        help: "Outputs without per-output metrics, because there are more than `metrics.consumers`.",
        alert: "Above 0: raise the limit.",
    },
    metric! {
        Gauge "tidegate_consumer_dead_letters", labels: [], unit: "messages",
        help: "Dead letters of all WebSocket and MQTT consumers. `tidegate status` names the consumers.",
        alert: "Above 0.",
    },
    metric! {
        Gauge "tidegate_output_dead_letters", labels: [tenant, topic, persistent, consumer], unit: "messages",
        help: "Messages that were set aside because the endpoint refused them for good.",
        alert: "Above 0.",
    },
    metric! {
        Gauge "tidegate_output_dead_letter_bytes", labels: [tenant, topic, persistent, consumer], unit: "bytes",
        help: "Size of the dead letters. `push.dead_letter_bytes` applies to this value.",
    },
    metric! {
        Counter "tidegate_output_dead_letters_dropped_total", labels: [tenant, topic, persistent, consumer],
        unit: "messages",
        help: "Dead letters that were deleted to make space for newer ones. The count survives restarts, and is reset \
            when all dead letters are discarded.",
        alert: "Any.",
    },
    metric! {
        Counter "tidegate_output_messages_skipped_total", labels: [tenant, topic, persistent, consumer],
        unit: "messages",
        help: "Messages that were not sent because the output's format cannot express them, or to end a loop.",
        alert: "Any, if the subscription should select only messages that fit the format.",
    },
    metric! {
        Gauge "tidegate_output_paused", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
        help: "1 if the output is paused.",
        alert: "1 for longer than planned.",
    },
    metric! {
        Gauge "tidegate_output_operations_failing", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
        help: "1 if a Cumulocity uplink cannot fetch operations or report their status.",
        alert: "1 for minutes.",
    },
];

const SITES: &[Metric] = &[
    metric! {
        Gauge "tidegate_site_connected", labels: [site], unit: "0 or 1",
        help: "Whether the site's heartbeats arrive.",
        alert: "0 for several minutes.",
    },
    metric! {
        Gauge "tidegate_site_refused", labels: [site], unit: "0 or 1",
        help: "Whether the site has reached a limit in the last 15 minutes.",
        alert: "1.",
    },
    metric! {
        Gauge "tidegate_site_stored_bytes", labels: [site], unit: "bytes",
        help: "An estimate of the site's data in this database.",
    },
    metric! {
        Gauge "tidegate_site_limit_bytes", labels: [site], unit: "bytes",
        help: "The site's share of this database.",
    },
    metric! {
        Gauge "tidegate_site_problems", labels: [site], unit: "problems",
        help: "The problems in the site's own status.",
        alert: "Above 0.",
    },
    metric! {
        Gauge "tidegate_site_backlog_messages", labels: [site], unit: "messages",
        help: "Messages that wait at the site.",
        alert: "It keeps growing.",
    },
    metric! {
        Gauge "tidegate_site_disk_ratio", labels: [site], unit: "0 to 1",
        help: "How full the site's own database is.",
    },
];

const KAFKA: &[Metric] = &[
    metric! {
        Gauge "tidegate_kafka_connected", labels: [], unit: "0 or 1",
        help: "1 if the gateway is connected to the Kafka cluster.",
        alert: "0 for minutes.",
    },
    metric! {
        Gauge "tidegate_kafka_spool_records", labels: [stream], unit: "records",
        help: "Records in the stream's spool that Kafka does not have yet.",
        alert: "It keeps growing.",
    },
    metric! {
        Gauge "tidegate_kafka_spool_bytes", labels: [stream], unit: "bytes",
        help: "Size of the stream's spool, including records that were sent but not read back from Kafka yet.",
        alert: "Above 80 % of the limit.",
    },
    metric! {
        Gauge "tidegate_kafka_spool_limit_bytes", labels: [], unit: "bytes",
        help: "Size limit of each stream's spool (`kafka.spool_bytes`).",
    },
    metric! {
        Gauge "tidegate_kafka_lag_records", labels: [stream], unit: "records",
        help: "Records in the stream's Kafka topics that the gateway has not read yet.",
        alert: "It stays high for minutes.",
    },
    metric! {
        Gauge "tidegate_kafka_problems", labels: [stream], unit: "problems",
        help: "Problems with the stream's Kafka topics, such as a missing permission. `tidegate status` describes \
            them.",
        alert: "Above 0 for minutes.",
    },
    metric! {
        Counter "tidegate_kafka_records_sent_total", labels: [], unit: "records",
        help: "Records that were sent to Kafka from the spools.",
    },
    metric! {
        Counter "tidegate_kafka_records_received_total", labels: [], unit: "records",
        help: "Records from Kafka clients and other gateways that were read and stored.",
    },
    metric! {
        Counter "tidegate_kafka_records_dropped_total", labels: [reason], unit: "records",
        help: "Records that were dropped. When reading from Kafka: an envelope cannot be decoded (`key`, `data`), it \
            names no tenant (`anonymous`) or not the Kafka topic's tenant (`foreign`), its key is not a valid MQTT \
            topic (`topic`), the value is null (`null_value`), the record exceeds `dsh.record_bytes` (`too_large`), it \
            was delivered but did not fit into the latest values (`latest_full`), or Kafka deleted it before the \
            gateway read it (`expired`). When sending: a spooled record exceeds the Kafka topic's size limit \
            (`rejected`).",
        alert: "Any.",
    },
];

const PLUGINS: &[Metric] = &[
    metric! {
        Counter "tidegate_canaries_rolled_back_total", labels: [], unit: "canaries",
        help: "Canaries that the gateway rolled back because they failed too often.",
    },
    metric! {
        Histogram "tidegate_plugin_call_seconds", labels: [plugin], unit: "seconds",
        help: "Duration of a call with one batch of messages, including retries and instance startup. All uploaded \
            plugins share the label value `uploaded`.",
        alert: "The mean rises significantly.",
    },
    metric! {
        Counter "tidegate_plugin_calls_total", labels: [plugin, tenant, version], unit: "calls",
        help: "Calls to the plugin, including retries. A cached result needs no call.",
    },
    metric! {
        Counter "tidegate_plugin_messages_total", labels: [plugin, tenant, version], unit: "messages",
        help: "Messages that the plugin has processed.",
    },
    metric! {
        Counter "tidegate_plugin_messages_dropped_total", labels: [plugin, tenant, version], unit: "messages",
        help: "Messages that the filter dropped.",
        alert: "Depends on the filter.",
    },
    metric! {
        Counter "tidegate_plugin_messages_late_total", labels: [plugin, tenant, version], unit: "messages",
        help: "Messages that a processor counted as late, such as readings for a window that had already closed.",
        alert: "A steady rate: the grace period is too short, or a device has a wrong clock.",
    },
    metric! {
        Counter "tidegate_plugin_processor_microseconds_total", labels: [plugin, tenant, version], unit: "microseconds",
        help: "CPU time used by calls to the plugin.",
    },
    metric! {
        Gauge "tidegate_plugin_memory_bytes", labels: [plugin, tenant, version], unit: "bytes",
        help: "Peak memory use of one instance of the plugin.",
        alert: "Near `plugins.memory_bytes`.",
    },
    metric! {
        Counter "tidegate_plugin_faults_total", labels: [plugin, tenant, version, kind], unit: "faults",
        help: "Failed calls and rejected messages. Kinds: the plugin crashed (`trap`), exceeded its time limit \
            (`deadline`) or memory limit (`memory`), returned the wrong number of results (`wrong_length`), invalid \
            output (`output`) or an error (`refused`), had no space for more state (`state_full`), was not called \
            because of a shutdown (`stopped`) or is in quarantine (`quarantined`). `unavailable` and `loading` are \
            always 0 here: to find plugins that are not loaded, use `tidegate_messages_held` and the usage statistics \
            of the subscription.",
        alert: "Any kind except `stopped`.",
    },
    metric! {
        Gauge "tidegate_plugin_quarantined", labels: [], unit: "plugins",
        help: "Uses of plugins that are in quarantine because they failed too often. `tidegate status` names them.",
        alert: "Above 0.",
    },
    metric! {
        Counter "tidegate_plugin_state_lost_total", labels: [reason], unit: "instances",
        help: "Plugin instances that lost their state, because a call failed (`trap`) or because existing \
            subscriptions need more than `plugins.instances` or `plugins.total_memory_bytes` allows (`eviction`).",
        alert: "A steady rate.",
    },
    metric! {
        Counter "tidegate_plugin_compilations_total", labels: [plugin], unit: "compilations",
        help: "Plugin compilations. At startup, only plugins that are missing from the cache are compiled. All \
            uploaded plugins share the label value `uploaded`.",
    },
    metric! {
        Gauge "tidegate_plugin_instances", labels: [], unit: "instances",
        help: "Running WebAssembly instances.",
    },
    metric! {
        Gauge "tidegate_plugin_budget_used_bytes", labels: [], unit: "bytes",
        help: "The [memory](plugins.md#memory) of the instances, state, keys and lookup tables of all plugins.",
    },
    metric! {
        Gauge "tidegate_plugin_budget_limit_bytes", labels: [], unit: "bytes",
        help: "The setting `plugins.total_memory_bytes`.",
    },
    metric! {
        Counter "tidegate_plugin_instances_made_total", labels: [plugin, tenant, version], unit: "instances",
        help: "Instances created.",
        alert: "It grows as fast as the number of calls: [`plugins.instances`](configuration.md#plugins) or \
            `plugins.total_memory_bytes` is too low.",
    },
];

const DATABASE_AND_DISK: &[Metric] = &[
    metric! {
        Histogram "tidegate_commit_seconds", labels: [], unit: "seconds",
        help: "Duration of a commit, including the flush.",
        alert: "The 99th percentile is above 0.5.",
    },
    metric! {
        Histogram "tidegate_commit_commands", labels: [], unit: "commands",
        help: "Requests and batches of acknowledgements per commit.",
    },
    metric! {
        Counter "tidegate_commit_failures_total", labels: [reason], unit: "commits",
        help: "Failed commits. Reasons: the disk or database is full (`full`), the disk is not writable \
            (`unwritable`), another program has locked the database (`locked`), any other error (`failed`).",
        alert: "Any.",
    },
    metric! {
        Gauge "tidegate_writer_queue_commands", labels: [], unit: "commands",
        help: "Requests and batches of acknowledgements waiting for the next commit.",
    },
    metric! {
        Gauge "tidegate_store_used_bytes", labels: [], unit: "bytes",
        help: "Size of the database pages in use.",
        alert: "Above 80 % of the capacity, or 93 % with `delete-oldest`.",
    },
    metric! {
        Gauge "tidegate_store_capacity_bytes", labels: [], unit: "bytes",
        help: "Size that the database can reach before it hits `store.max_bytes` or fills the disk, whichever comes \
            first.",
    },
    metric! {
        Gauge "tidegate_store_full_in_seconds", labels: [], unit: "seconds",
        help: "Forecast time until the store is full. Infinite during the first six hours, and if the store is not \
            growing, will stop growing before it is full, or deletes its oldest data.",
        alert: "Less than a week.",
    },
    metric! {
        Gauge "tidegate_store_data_lost", labels: [], unit: "0 or 1",
        help: "1 if the gateway found a damaged or missing write-ahead log at its last start, or has a recovery or a \
            replaced key that nobody has acknowledged.",
        alert: "1: check the disk.",
    },
    metric! {
        Gauge "tidegate_store_degraded", labels: [], unit: "0 or 1",
        help: "1 while the gateway runs in the degraded mode, and stores nothing.",
        alert: "1: check the disk.",
    },
    metric! {
        Gauge "tidegate_backup_timestamp_seconds", labels: [], unit: "seconds",
        help: "Unix time of the last daily backup. Absent before the first one.",
        alert: "More than two days ago.",
    },
    metric! {
        Gauge "tidegate_tls_expiry_timestamp_seconds", labels: [], unit: "seconds",
        help: "Unix time at which `http.tls_cert` expires. Absent with the local CA, which renews its certificate.",
        alert: "Less than two weeks ahead.",
    },
    metric! {
        Gauge "tidegate_store_damaged_chunks", labels: [], unit: "chunks",
        help: "Stored chunks of sealed history that the gateway has failed to decode since it started, counted up to \
            100.",
        alert: "Above 0: check the disk. `tidegate status` names the devices and times.",
    },
    metric! {
        Gauge "tidegate_store_deletes_oldest", labels: [], unit: "0 or 1",
        help: "1 if the store is configured to delete the oldest measurements and events to free space \
            (`retention.when_full`).",
    },
    metric! {
        Gauge "tidegate_database_bytes", labels: [], unit: "bytes",
        help: "Size of the database file, including free pages but not the write-ahead log.",
    },
    metric! {
        Gauge "tidegate_database_free_bytes", labels: [], unit: "bytes",
        help: "Size of the free pages in the database file.",
    },
    metric! {
        Gauge "tidegate_database_limit_bytes", labels: [], unit: "bytes",
        help: "Maximum size of the database (`store.max_bytes`).",
    },
    metric! {
        Gauge "tidegate_wal_bytes", labels: [], unit: "bytes",
        help: "Size of the write-ahead log.",
        alert: "Above 256 MiB.",
    },
    metric! {
        Gauge "tidegate_disk_available_bytes", labels: [], unit: "bytes",
        help: "Free space on the file system that holds the data directory.",
        alert: "Less than the remaining growth that `store.max_bytes` allows.",
    },
];

const CONNECTIONS_AND_HTTP: &[Metric] = &[
    metric! {
        Gauge "tidegate_connections", labels: [kind], unit: "connections",
        help: "Open connections: HTTP (`http`), HTTPS (`https`), MQTT (`mqtt`) and consumer WebSockets \
            (`websocket`).",
        alert: "The sum is near `limits.connections`.",
    },
    metric! {
        Counter "tidegate_http_responses_total", labels: [class], unit: "responses",
        help: "HTTP responses by status class, from `1xx` (WebSocket upgrades) to `5xx`.",
        alert: "`5xx` increases.",
    },
    metric! {
        Counter "tidegate_connections_limited_total", labels: [reason], unit: "connections",
        help: "Connections that were closed or refused at a connection limit. Reasons: `limits.connections` \
            (`connections`), the memory for unfinished MQTT packets (`packet_memory`), the memory for connection \
            buffers (`buffer_memory`), or a packet that stopped arriving (`stalled_packet`).",
        alert: "Any reason except `stalled_packet`. `tidegate status` names the user.",
    },
    metric! {
        Gauge "tidegate_unsent_bytes", labels: [], unit: "bytes",
        help: "Size of the responses above 64 KiB that clients have not read yet.",
        alert: "Near `limits.unsent_bytes` for minutes.",
    },
    metric! {
        Counter "tidegate_answers_lost_total", labels: [reason], unit: "answers",
        help: "Responses that were not sent completely. Reasons: `limits.unsent_bytes` was reached (`no_room`), or the \
            client read more slowly than `limits.answer_bytes_per_second` (`slow`).",
        alert: "Any `no_room`: other clients read slowly, or list responses are large.",
    },
    metric! {
        Counter "tidegate_logins_refused_total", labels: [reason], unit: "logins",
        help: "Refused logins. Reasons: wrong user or password (`credentials`), no credentials (`missing`), too many \
            concurrent logins (`busy`), wrong API key (`api_key`), invalid token (`token`), expired token \
            (`token_expired`), a certificate that belongs to another device or to a locked-out device \
            (`certificate`).",
        alert: "A steady rate of `credentials` or `token_expired`.",
    },
    metric! {
        Counter "tidegate_tls_handshakes_failed_total", labels: [], unit: "handshakes",
        help: "Connections to the HTTPS listener that failed during the TLS handshake.",
    },
];

const PROCESS: &[Metric] = &[
    metric! {
        Gauge "tidegate_ready", labels: [], unit: "0 or 1",
        help: "1 if the gateway accepts requests, as reported by `/health/ready`.",
        alert: "0 for a minute.",
    },
    metric! {
        Gauge "tidegate_build_info", labels: [version], unit: "1",
        help: "Always 1. The label holds the version.",
    },
    metric! {
        Gauge "tidegate_time_seconds", labels: [], unit: "seconds since 1970",
        help: "Current time of the system clock.",
        alert: "It differs from the clock of Prometheus by more than a minute.",
    },
    metric! {
        Gauge "tidegate_memory_limit_bytes", labels: [], unit: "bytes",
        help: "Memory available to the process: the limit of its service or container, or else the machine's total \
            memory.",
    },
    metric! {
        Gauge "process_resident_memory_bytes", labels: [], unit: "bytes",
        help: "Resident memory of the process.",
        alert: "Depends on the machine.",
    },
    metric! {
        Gauge "process_anonymous_memory_bytes", labels: [], unit: "bytes",
        help: "Resident memory that is not backed by a file: heap, stacks and plugin memory.",
    },
    metric! {
        Gauge "process_file_backed_memory_bytes", labels: [], unit: "bytes",
        help: "Resident memory that is backed by files, mostly the code of the binary. The kernel can reclaim it.",
    },
    metric! {
        Counter "process_cpu_seconds_total", labels: [], unit: "seconds",
        help: "CPU time used, in whole seconds.",
    },
    metric! {
        Gauge "process_start_time_seconds", labels: [], unit: "seconds since 1970",
        help: "Start time of the process.",
        alert: "It changes unexpectedly.",
    },
    metric! {
        Gauge "process_open_fds", labels: [], unit: "descriptors",
        help: "Open file descriptors.",
        alert: "Above 90 % of `process_max_fds`.",
    },
    metric! {
        Gauge "process_max_fds", labels: [], unit: "descriptors",
        help: "Maximum number of file descriptors that the process can open.",
    },
];
