//! The metrics of the process, and of refused publications.

use crate::declare_metrics;

declare_metrics! {
    section "messages" {
        pub(crate) PUBLICATIONS_REFUSED: Counter =
            "tidegate_publications_refused_total", labels: [reason], unit: "publications",
            help: "MQTT publications and SmartREST rows that were refused or lost. Reasons: malformed (`invalid_row`, \
                `invalid_json`), too large (`too_large`), sent to a topic that is invalid or that devices cannot use \
                (`unknown_topic`), not permitted (`forbidden`), not added to a full queue (`topic_full`), no space in \
                the latest values of a stream or the retained messages of a tenant (`latest_full`), in flight with QoS \
                0 when the store failed (`interrupted`). `row_warning` counts rows that were processed with a warning, \
                and `ignored_command` the commands that an output received and did not execute. `influx_line` counts \
                the lines that the InfluxDB API has refused.",
            alert: "Any reason except `row_warning`.";
    }
    section "process" {
        pub(crate) BUILD_INFO: Gauge = "tidegate_build_info", labels: [version], unit: "1",
            help: "Always 1. The label holds the version.";
        pub(crate) TIME_SECONDS: Gauge = "tidegate_time_seconds", labels: [], unit: "seconds since 1970",
            help: "Current time of the system clock.",
            alert: "It differs from the clock of Prometheus by more than a minute.";
        pub(crate) MEMORY_LIMIT_BYTES: Gauge = "tidegate_memory_limit_bytes", labels: [], unit: "bytes",
            help: "Memory available to the process: the limit of its service or container, or else the machine's total \
                memory.";
        pub(crate) PROCESS_RESIDENT_MEMORY_BYTES: Gauge = "process_resident_memory_bytes", labels: [], unit: "bytes",
            help: "Resident memory of the process.",
            alert: "Depends on the machine.";
        pub(crate) PROCESS_ANONYMOUS_MEMORY_BYTES: Gauge = "process_anonymous_memory_bytes", labels: [], unit: "bytes",
            help: "Resident memory that is not backed by a file: heap, stacks and plugin memory.";
        pub(crate) PROCESS_FILE_BACKED_MEMORY_BYTES: Gauge =
            "process_file_backed_memory_bytes", labels: [], unit: "bytes",
            help: "Resident memory that is backed by files, mostly the code of the binary. The kernel can reclaim it.";
        pub(crate) PROCESS_CPU_SECONDS: Counter = "process_cpu_seconds_total", labels: [], unit: "seconds",
            help: "CPU time used, in whole seconds.";
        pub(crate) PROCESS_START_TIME_SECONDS: Gauge =
            "process_start_time_seconds", labels: [], unit: "seconds since 1970",
            help: "Start time of the process.",
            alert: "It changes unexpectedly.";
        pub(crate) PROCESS_OPEN_FDS: Gauge = "process_open_fds", labels: [], unit: "descriptors",
            help: "Open file descriptors.",
            alert: "Above 90 % of `process_max_fds`.";
        pub(crate) PROCESS_MAX_FDS: Gauge = "process_max_fds", labels: [], unit: "descriptors",
            help: "Maximum number of file descriptors that the process can open.";
    }
}
