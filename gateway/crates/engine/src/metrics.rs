//! The metrics of the pipeline, the writer and the outputs.

use tidegate_base::declare_metrics;

/// The reason for dropping a stored message that cannot be read.
pub const CORRUPT_REASON: &str = "corrupt";

declare_metrics! {
    section "messages" {
        pub REQUESTS_REFUSED: ReadableCounter = "tidegate_requests_refused_total", labels: [reason], unit: "requests",
            at_zero: ["quota", "frame", "fan_out", "ancestors", "full", "unwritable", "locked", "failed", "stopping"],
            help: "Requests that were refused or only partly carried out. Reasons: a queue is full (`quota`), the \
                message is too large (`frame`), the request produces too many messages (`fan_out`), the source has too \
                many ancestors (`ancestors`), the store is full (`full`), the disk is not writable (`unwritable`), \
                another program has locked the database (`locked`), a database error (`failed`), the gateway is \
                shutting down (`stopping`).",
            alert: "Any `quota`, `full`, `unwritable`, `locked` or `failed`.";
        pub(crate) MESSAGES_APPENDED: Counter = "tidegate_messages_appended_total", labels: [], unit: "messages",
            at_zero: [],
            help: "Messages written to persistent queues. One request can produce several.";
        pub OBJECTS_STORED: ReadableCounter = "tidegate_objects_stored_total", labels: [], unit: "objects",
            at_zero: [],
            help: "Measurements and events stored.";
        pub(crate) MESSAGES_DELIVERED: Counter = "tidegate_messages_delivered_total", labels: [], unit: "messages",
            at_zero: [],
            help: "Messages sent to consumers, including redeliveries.";
        pub(crate) MESSAGES_REDELIVERED: Counter = "tidegate_messages_redelivered_total", labels: [], unit: "messages",
            at_zero: [],
            help: "Messages redelivered because an earlier connection closed without acknowledging them.",
            alert: "A steady rate: a consumer keeps connecting and failing.";
        pub(crate) MESSAGES_ACKNOWLEDGED: Counter =
            "tidegate_messages_acknowledged_total", labels: [], unit: "messages",
            at_zero: [],
            help: "Messages acknowledged by consumers.",
            alert: "No increase for minutes while messages are delivered.";
        pub MESSAGES_DROPPED: ReadableCounter = "tidegate_messages_dropped_total", labels: [reason], unit: "messages",
            at_zero: [
                "expired", "evicted", "parked", "full", "lag", "plugin_fault", "subscription_deleted", "discarded",
                "rejected", CORRUPT_REASON, "slow_client", "stalled_client", "too_large"
            ],
            help: "Messages that a consumer will not receive, counted once per consumer. Reasons: the time to live \
                expired (`expired`), evicted from a full queue (`evicted`), skipped because the consumer was too far \
                behind (`parked`), not added to a full queue (`full`), evicted from a full non-persistent queue \
                (`lag`), a plugin failed (`plugin_fault`), held for a subscription that was then deleted \
                (`subscription_deleted`), held and then deleted by a user (`discarded`), rejected by the consumer of a \
                non-persistent queue (`rejected`), held and then unreadable on disk (`corrupt`), larger than \
                `limits.frame_bytes` or than an MQTT 5 client's maximum packet size (`too_large`). Reasons for stream \
                messages and dashboards: QoS 0 and the MQTT client reads too slowly (`slow_client`), still queued when \
                a client that had stopped reading was disconnected (`stalled_client`).",
            alert: "Any `expired`, `full`, `plugin_fault` or `corrupt`. The other reasons depend on the consumer.";
        pub(crate) PUSH_REQUESTS: Counter = "tidegate_push_requests_total", labels: [outcome], unit: "requests",
            at_zero: ["delivered", "refused", "unavailable", "timeout", "unreachable", "forbidden"],
            help: "Messages sent to the endpoints of outputs. Outcomes: acknowledged (`delivered`), rejected as \
                invalid (`refused`), endpoint busy or failing (`unavailable`), no response in time (`timeout`), \
                connection failed (`unreachable`), address not allowed (`forbidden`).",
            alert: "Any `refused` or `forbidden`: retries cannot fix these.";
    }
    section "plugins" {
        pub CANARIES_ROLLED_BACK: Counter = "tidegate_canaries_rolled_back_total", labels: [], unit: "canaries",
            at_zero: [],
            help: "Canaries that the gateway rolled back because they failed too often.";
    }
    section "database and disk" {
        pub(crate) COMMIT_SECONDS: Histogram = "tidegate_commit_seconds", labels: [], unit: "seconds",
            at_zero: [],
            buckets: [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0],
            help: "Duration of a commit, including the flush.",
            alert: "The 99th percentile is above 0.5.";
        pub(crate) COMMIT_COMMANDS: Histogram = "tidegate_commit_commands", labels: [], unit: "commands",
            at_zero: [],
            buckets: [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0],
            help: "Requests and batches of acknowledgements per commit.";
        pub(crate) COMMIT_FAILURES: Counter = "tidegate_commit_failures_total", labels: [reason], unit: "commits",
            at_zero: ["full", "unwritable", "locked", "failed"],
            help: "Failed commits. Reasons: the disk or database is full (`full`), the disk is not writable \
                (`unwritable`), another program has locked the database (`locked`), any other error (`failed`).",
            alert: "Any.";
    }
}
