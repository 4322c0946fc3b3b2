//! The metrics of queues, outputs and the store, which `metrics.rs` reads at each scrape.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "messages" {
        pub(crate) ADMISSION_QUEUE_REQUESTS: Gauge =
            "tidegate_admission_queue_requests", labels: [tenant], unit: "requests",
            help: "Requests waiting to be processed. At `limits.admission`, the gateway applies backpressure: further \
                requests wait before they are read.",
            alert: "Near the limit for minutes.";
    }
    section "topics and consumers" {
        pub(crate) BACKLOG_MESSAGES: Gauge = "tidegate_backlog_messages", labels: [], unit: "messages",
            help: "Messages waiting in all queues.";
        pub(crate) BACKLOG_BYTES: Gauge = "tidegate_backlog_bytes", labels: [], unit: "bytes",
            help: "Size of the messages waiting in all queues.";
        pub(crate) TOPICS: Gauge = "tidegate_topics", labels: [], unit: "topics",
            help: "Queues that have a consumer.";
        pub(crate) TOPICS_LEFT_OUT: Gauge = "tidegate_topics_left_out", labels: [], unit: "topics",
            help: "Queues without per-queue metrics, because there are more than `metrics.topics`.",
            alert: "Above 0: raise the limit, or use the totals.";
        pub(crate) CONSUMERS: Gauge = "tidegate_consumers", labels: [], unit: "consumers",
            help: "Consumers, whether connected or not.";
        pub(crate) CONSUMERS_LEFT_OUT: Gauge = "tidegate_consumers_left_out", labels: [], unit: "consumers",
            help: "Consumers without per-consumer metrics, because there are more than `metrics.consumers`.",
            alert: "Above 0.";
        pub(crate) ENDPOINTS: Gauge = "tidegate_endpoints", labels: [], unit: "endpoints",
            help: "Endpoints and brokers that messages are sent to, counted once per output and NGSI-LD \
                subscription.";
        pub(crate) ENDPOINTS_FAILING: Gauge = "tidegate_endpoints_failing", labels: [], unit: "endpoints",
            help: "Endpoints and brokers that did not accept the last message.",
            alert: "Above 0 for minutes.";
        pub(crate) TOPIC_MESSAGES: Gauge =
            "tidegate_topic_messages", labels: [tenant, topic, persistent], unit: "messages",
            help: "Messages waiting in the queue.";
        pub(crate) TOPIC_BYTES: Gauge = "tidegate_topic_bytes", labels: [tenant, topic, persistent], unit: "bytes",
            help: "Size of the messages waiting in the queue. The quota applies to this value.",
            alert: "Above 80 % of the quota, unless the queue drops old messages.";
        pub(crate) MESSAGES_HELD: Gauge =
            "tidegate_messages_held", labels: [tenant, topic, persistent], unit: "messages",
            help: "Messages in the queue that are held because a plugin failed on them, or on an earlier message from \
                the same source. With a processor, they count once the oldest has waited for 5 seconds.",
            alert: "Above 0 for minutes.";
        pub(crate) TOPIC_QUOTA_BYTES: Gauge =
            "tidegate_topic_quota_bytes", labels: [tenant, topic, persistent], unit: "bytes",
            help: "Quota of the queue, or its share of the store if that is less.";
        pub(crate) TOPIC_REFUSES_WHEN_FULL: Gauge =
            "tidegate_topic_refuses_when_full", labels: [tenant, topic, persistent], unit: "0 or 1",
            help: "1 if the queue refuses new messages when it is full, 0 if it evicts old messages or parks slow \
                consumers.";
        pub(crate) TOPIC_OLDEST_SECONDS: Gauge =
            "tidegate_topic_oldest_seconds", labels: [tenant, topic, persistent], unit: "seconds",
            help: "Age of the oldest message waiting in the queue, or 0 if the queue is empty.";
        pub(crate) TOPIC_EXPIRES_IN_SECONDS: Gauge =
            "tidegate_topic_expires_in_seconds", labels: [tenant, topic, persistent], unit: "seconds",
            help: "Time until the oldest message in the queue expires. Absent for empty and non-persistent queues.";
        pub(crate) TOPIC_APPENDED: Counter =
            "tidegate_topic_appended_total", labels: [tenant, topic, persistent], unit: "messages",
            help: "Messages added to the queue.";
        pub(crate) TOPIC_DELIVERED: Counter =
            "tidegate_topic_delivered_total", labels: [tenant, topic, persistent], unit: "messages",
            help: "Messages sent from the queue, summed over its consumers and including redeliveries.";
        pub(crate) CONSUMER_CLIENTS: Gauge =
            "tidegate_consumer_clients", labels: [tenant, topic, persistent, consumer], unit: "connections",
            help: "Open connections of the consumer. An output always has 1, even if its endpoint is down.",
            alert: "0 for longer than the consumer is expected to be offline.";
        pub(crate) CONSUMER_LAG_MESSAGES: Gauge =
            "tidegate_consumer_lag_messages", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages that the consumer has not acknowledged, whether delivered or not.",
            alert: "It keeps growing.";
        pub(crate) CONSUMER_LAG_BYTES: Gauge =
            "tidegate_consumer_lag_bytes", labels: [tenant, topic, persistent, consumer], unit: "bytes",
            help: "Size of the messages that the consumer has not acknowledged.";
        pub(crate) CONSUMER_LAG_SECONDS: Gauge =
            "tidegate_consumer_lag_seconds", labels: [tenant, topic, persistent, consumer], unit: "seconds",
            help: "Age of the consumer's oldest unacknowledged message, or 0 if there is none.",
            alert: "The lag is longer than the consumer can tolerate.";
        pub(crate) CONSUMER_EXPIRES_IN_SECONDS: Gauge =
            "tidegate_consumer_expires_in_seconds", labels: [tenant, topic, persistent, consumer], unit: "seconds",
            help: "Time until the consumer's oldest unacknowledged message expires. Absent if there is none, and for \
                non-persistent queues.",
            alert: "Less than the time you need to react.";
        pub(crate) CONSUMER_DELIVERED: Counter =
            "tidegate_consumer_delivered_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages sent to the consumer, including redeliveries.";
        pub(crate) CONSUMER_REDELIVERED: Counter =
            "tidegate_consumer_redelivered_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages redelivered to the consumer because an earlier connection closed without acknowledging \
                them.",
            alert: "A steady rate: the consumer keeps connecting and failing.";
        pub(crate) CONSUMER_ACKNOWLEDGED: Counter =
            "tidegate_consumer_acknowledged_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages that the consumer has acknowledged.",
            alert: "No increase while the consumer lags.";
        pub(crate) CONSUMER_LAST_ACK_TIME_SECONDS: Gauge =
            "tidegate_consumer_last_ack_time_seconds", labels: [tenant, topic, persistent, consumer],
            unit: "seconds since 1970",
            help: "Time of the consumer's last acknowledgement, preserved across restarts. Absent before the first \
                acknowledgement.";
        pub(crate) CONSUMER_PARKED: Gauge =
            "tidegate_consumer_parked", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
            help: "1 if the `park` policy has stopped delivery to the consumer until it reconnects.",
            alert: "The value is 1.";
        pub(crate) CONSUMER_ENDPOINT_FAILING: Gauge =
            "tidegate_consumer_endpoint_failing", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
            help: "1 if the consumer's endpoint or broker did not accept the last message. 0 if it did, or if the \
                consumer has no endpoint.",
            alert: "1 for minutes.";
    }
    section "outputs" {
        pub(crate) OUTPUTS_LEFT_OUT: Gauge = "tidegate_outputs_left_out", labels: [], unit: "outputs",
            help: "Outputs without per-output metrics, because there are more than `metrics.consumers`.",
            alert: "Above 0: raise the limit.";
        pub(crate) CONSUMER_DEAD_LETTERS: Gauge = "tidegate_consumer_dead_letters", labels: [], unit: "messages",
            help: "Dead letters of all WebSocket and MQTT consumers. `tidegate status` names the consumers.",
            alert: "Above 0.";
        pub(crate) OUTPUT_DEAD_LETTERS: Gauge =
            "tidegate_output_dead_letters", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages that were set aside because the endpoint refused them for good.",
            alert: "Above 0.";
        pub(crate) OUTPUT_DEAD_LETTER_BYTES: Gauge =
            "tidegate_output_dead_letter_bytes", labels: [tenant, topic, persistent, consumer], unit: "bytes",
            help: "Size of the dead letters. `push.dead_letter_bytes` applies to this value.";
        pub(crate) OUTPUT_DEAD_LETTERS_DROPPED: Counter =
            "tidegate_output_dead_letters_dropped_total", labels: [tenant, topic, persistent, consumer],
            unit: "messages",
            help: "Dead letters that were deleted to make space for newer ones. The count survives restarts, and is \
                reset when all dead letters are discarded.",
            alert: "Any.";
        pub(crate) OUTPUT_MESSAGES_SKIPPED: Counter =
            "tidegate_output_messages_skipped_total", labels: [tenant, topic, persistent, consumer], unit: "messages",
            help: "Messages that were not sent because the output's format cannot express them, or to end a loop.",
            alert: "Any, if the subscription should select only messages that fit the format.";
        pub(crate) OUTPUT_PAUSED: Gauge =
            "tidegate_output_paused", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
            help: "1 if the output is paused.",
            alert: "1 for longer than planned.";
        pub(crate) OUTPUT_OPERATIONS_FAILING: Gauge =
            "tidegate_output_operations_failing", labels: [tenant, topic, persistent, consumer], unit: "0 or 1",
            help: "1 if a Cumulocity uplink cannot fetch operations or report their status.",
            alert: "1 for minutes.";
    }
    section "database and disk" {
        pub(crate) WRITER_QUEUE_COMMANDS: Gauge = "tidegate_writer_queue_commands", labels: [], unit: "commands",
            help: "Requests and batches of acknowledgements waiting for the next commit.";
        pub(crate) STORE_USED_BYTES: Gauge = "tidegate_store_used_bytes", labels: [], unit: "bytes",
            help: "Size of the database pages in use.",
            alert: "Above 80 % of the capacity, or 93 % with `delete-oldest`.";
        pub(crate) STORE_CAPACITY_BYTES: Gauge = "tidegate_store_capacity_bytes", labels: [], unit: "bytes",
            help: "Size that the database can reach before it hits `store.max_bytes` or fills the disk, whichever \
                comes first.";
        pub(crate) STORE_FULL_IN_SECONDS: Gauge = "tidegate_store_full_in_seconds", labels: [], unit: "seconds",
            help: "Forecast time until the store is full. Infinite during the first six hours, and if the store is not \
                growing, will stop growing before it is full, or deletes its oldest data.",
            alert: "Less than a week.";
        pub(crate) STORE_DATA_LOST: Gauge = "tidegate_store_data_lost", labels: [], unit: "0 or 1",
            help: "1 if the gateway found a damaged or missing write-ahead log at its last start, or has a recovery or \
                a replaced key that nobody has acknowledged.",
            alert: "1: check the disk.";
        pub(crate) STORE_DEGRADED: Gauge = "tidegate_store_degraded", labels: [], unit: "0 or 1",
            help: "1 while the gateway runs in the degraded mode, and stores nothing.",
            alert: "1: check the disk.";
        pub(crate) BACKUP_TIMESTAMP_SECONDS: Gauge = "tidegate_backup_timestamp_seconds", labels: [], unit: "seconds",
            help: "Unix time of the last daily backup. Absent before the first one.",
            alert: "More than two days ago.";
        pub(crate) TLS_EXPIRY_TIMESTAMP_SECONDS: Gauge =
            "tidegate_tls_expiry_timestamp_seconds", labels: [], unit: "seconds",
            help: "Unix time at which `http.tls_cert` expires. Absent with the local CA, which renews its certificate.",
            alert: "Less than two weeks ahead.";
        pub(crate) STORE_DAMAGED_CHUNKS: Gauge = "tidegate_store_damaged_chunks", labels: [], unit: "chunks",
            help: "Stored chunks of sealed history that the gateway has failed to decode since it started, counted up \
                to 100.",
            alert: "Above 0: check the disk. `tidegate status` names the devices and times.";
        pub(crate) STORE_DELETES_OLDEST: Gauge = "tidegate_store_deletes_oldest", labels: [], unit: "0 or 1",
            help: "1 if the store is configured to delete the oldest measurements and events to free space \
                (`retention.when_full`).";
        pub(crate) DATABASE_BYTES: Gauge = "tidegate_database_bytes", labels: [], unit: "bytes",
            help: "Size of the database file, including free pages but not the write-ahead log.";
        pub(crate) DATABASE_FREE_BYTES: Gauge = "tidegate_database_free_bytes", labels: [], unit: "bytes",
            help: "Size of the free pages in the database file.";
        pub(crate) DATABASE_LIMIT_BYTES: Gauge = "tidegate_database_limit_bytes", labels: [], unit: "bytes",
            help: "Maximum size of the database (`store.max_bytes`).";
        pub(crate) WAL_BYTES: Gauge = "tidegate_wal_bytes", labels: [], unit: "bytes",
            help: "Size of the write-ahead log.",
            alert: "Above 256 MiB.";
        pub(crate) DISK_AVAILABLE_BYTES: Gauge = "tidegate_disk_available_bytes", labels: [], unit: "bytes",
            help: "Free space on the file system that holds the data directory.",
            alert: "Less than the remaining growth that `store.max_bytes` allows.";
    }
    section "process" {
        pub(crate) READY: Gauge = "tidegate_ready", labels: [], unit: "0 or 1",
            help: "1 if the gateway accepts requests, as reported by `/health/ready`.",
            alert: "0 for a minute.";
    }
}
