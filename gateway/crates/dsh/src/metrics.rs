//! The metrics of streams and Kafka.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "messages" {
        pub(crate) STREAM_RECORDS: Counter = "tidegate_stream_records_total", labels: [], unit: "records",
            at_zero: [],
            help: "Records written to stream logs.";
        pub(crate) STREAM_RECORDS_INVALID: Counter =
            "tidegate_stream_records_invalid_total", labels: [reason], unit: "records",
            at_zero: ["key", "data", "anonymous", "foreign", "topic"],
            help: "Records from services that are stored, but not delivered to any MQTT or HTTP client. Reasons: an \
                envelope cannot be decoded (`key`, `data`), it names no tenant (`anonymous`) or a different tenant \
                (`foreign`), or its key is not a valid topic (`topic`).",
            alert: "Any: a service that writes its own envelopes has a bug.";
        pub(crate) STREAM_LATEST_BYTES: Gauge = "tidegate_stream_latest_bytes", labels: [stream], unit: "bytes",
            help: "Memory used by the latest values of the stream.",
            alert: "Above 80 % of the limit.";
        pub(crate) STREAM_LATEST_VALUES: Gauge = "tidegate_stream_latest_values", labels: [stream], unit: "values",
            help: "Number of latest values in the stream.";
        pub(crate) STREAM_LATEST_LIMIT_BYTES: Gauge = "tidegate_stream_latest_limit_bytes", labels: [], unit: "bytes",
            help: "Memory limit for the latest values of each stream (`dsh.latest_bytes`).";
    }
    section "kafka" {
        pub(crate) KAFKA_CONNECTED: Gauge = "tidegate_kafka_connected", labels: [], unit: "0 or 1",
            help: "1 if the gateway is connected to the Kafka cluster.",
            alert: "0 for minutes.";
        pub(crate) KAFKA_SPOOL_RECORDS: Gauge = "tidegate_kafka_spool_records", labels: [stream], unit: "records",
            help: "Records in the stream's spool that Kafka does not have yet.",
            alert: "It keeps growing.";
        pub(crate) KAFKA_SPOOL_BYTES: Gauge = "tidegate_kafka_spool_bytes", labels: [stream], unit: "bytes",
            help: "Size of the stream's spool, including records that were sent but not read back from Kafka yet.",
            alert: "Above 80 % of the limit.";
        pub(crate) KAFKA_SPOOL_LIMIT_BYTES: Gauge = "tidegate_kafka_spool_limit_bytes", labels: [], unit: "bytes",
            help: "Size limit of each stream's spool (`kafka.spool_bytes`).";
        pub(crate) KAFKA_LAG_RECORDS: Gauge = "tidegate_kafka_lag_records", labels: [stream], unit: "records",
            help: "Records in the stream's Kafka topics that the gateway has not read yet.",
            alert: "It stays high for minutes.";
        pub(crate) KAFKA_PROBLEMS: Gauge = "tidegate_kafka_problems", labels: [stream], unit: "problems",
            help: "Problems with the stream's Kafka topics, such as a missing permission. `tidegate status` describes \
                them.",
            alert: "Above 0 for minutes.";
        pub(crate) KAFKA_RECORDS_SENT: Counter = "tidegate_kafka_records_sent_total", labels: [], unit: "records",
            help: "Records that were sent to Kafka from the spools.";
        pub(crate) KAFKA_RECORDS_RECEIVED: Counter =
            "tidegate_kafka_records_received_total", labels: [], unit: "records",
            help: "Records from Kafka clients and other gateways that were read and stored.";
        pub(crate) KAFKA_RECORDS_DROPPED: Counter =
            "tidegate_kafka_records_dropped_total", labels: [reason], unit: "records",
            help: "Records that were dropped. When reading from Kafka: an envelope cannot be decoded (`key`, `data`), \
                it names no tenant (`anonymous`) or not the Kafka topic's tenant (`foreign`), its key is not a valid \
                MQTT topic (`topic`), the value is null (`null_value`), the record exceeds `dsh.record_bytes` \
                (`too_large`), it was delivered but did not fit into the latest values (`latest_full`), or Kafka \
                deleted it before the gateway read it (`expired`). When sending: a spooled record exceeds the Kafka \
                topic's size limit (`rejected`).",
            alert: "Any.";
    }
}
