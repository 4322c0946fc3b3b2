//! The metrics of stored history.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "messages" {
        pub OBJECTS_DELETED: Counter = "tidegate_objects_deleted_total", labels: [table, reason], unit: "objects",
            help: "Objects deleted in the background, because their retention time ended (`expired`) or their managed \
                object was deleted (`orphaned`).";
        pub(crate) MEASUREMENTS_SEALED: Counter = "tidegate_measurements_sealed_total", labels: [], unit: "objects",
            help: "Measurements that were moved into compressed chunks.";
        pub(crate) SEALING_FAILURES: Counter = "tidegate_sealing_failures_total", labels: [], unit: "passes",
            help: "Sealing passes and compactions that ended with an error. The log has the cause.",
            alert: "A steady increase: unsealed measurements fill the store much faster.";
        pub(crate) SEALING_ACTIVE: Gauge = "tidegate_sealing_active", labels: [], unit: "passes",
            help: "1 while a sealing pass or a compaction runs, otherwise 0.";
        pub OBJECTS_EVICTED: ReadableCounter = "tidegate_objects_evicted_total", labels: [], unit: "objects",
            at_zero: [],
            help: "Measurements and events deleted before the end of their retention time to free space in the store: \
                beyond 60 days with the default retention, or with `retention.when_full = \"delete-oldest\"`.",
            alert: "Any, if you need the full retention time.";
    }
}
