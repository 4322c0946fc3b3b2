//! The metrics of plugins.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "plugins" {
        pub(crate) PLUGIN_CALL_SECONDS: Histogram = "tidegate_plugin_call_seconds", labels: [plugin], unit: "seconds",
            buckets: [0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5],
            help: "Duration of a call with one batch of messages, including retries and instance startup. All uploaded \
                plugins share the label value `uploaded`.",
            alert: "The mean rises significantly.";
        pub(crate) PLUGIN_CALLS: Counter =
            "tidegate_plugin_calls_total", labels: [plugin, tenant, version], unit: "calls",
            help: "Calls to the plugin, including retries. A cached result needs no call.";
        pub(crate) PLUGIN_MESSAGES: Counter =
            "tidegate_plugin_messages_total", labels: [plugin, tenant, version], unit: "messages",
            help: "Messages that the plugin has processed.";
        pub(crate) PLUGIN_MESSAGES_DROPPED: Counter =
            "tidegate_plugin_messages_dropped_total", labels: [plugin, tenant, version], unit: "messages",
            help: "Messages that the filter dropped.",
            alert: "Depends on the filter.";
        pub(crate) PLUGIN_MESSAGES_LATE: Counter =
            "tidegate_plugin_messages_late_total", labels: [plugin, tenant, version], unit: "messages",
            help: "Messages that a processor counted as late, such as readings for a window that had already closed.",
            alert: "A steady rate: the grace period is too short, or a device has a wrong clock.";
        pub(crate) PLUGIN_PROCESSOR_MICROSECONDS: Counter =
            "tidegate_plugin_processor_microseconds_total", labels: [plugin, tenant, version], unit: "microseconds",
            help: "CPU time used by calls to the plugin.";
        pub(crate) PLUGIN_MEMORY_BYTES: Gauge =
            "tidegate_plugin_memory_bytes", labels: [plugin, tenant, version], unit: "bytes",
            help: "Peak memory use of one instance of the plugin.",
            alert: "Near `plugins.memory_bytes`.";
        pub(crate) PLUGIN_FAULTS: Counter =
            "tidegate_plugin_faults_total", labels: [plugin, tenant, version, kind], unit: "faults",
            help: "Failed calls and rejected messages. Kinds: the plugin crashed (`trap`), exceeded its time limit \
                (`deadline`) or memory limit (`memory`), returned the wrong number of results (`wrong_length`), \
                invalid output (`output`) or an error (`refused`), had no space for more state (`state_full`), was not \
                called because of a shutdown (`stopped`) or is in quarantine (`quarantined`). `unavailable` and \
                `loading` are always 0 here: to find plugins that are not loaded, use `tidegate_messages_held` and the \
                usage statistics of the subscription.",
            alert: "Any kind except `stopped`.";
        pub(crate) PLUGIN_QUARANTINED: Gauge = "tidegate_plugin_quarantined", labels: [], unit: "plugins",
            help: "Uses of plugins that are in quarantine because they failed too often. `tidegate status` names them.",
            alert: "Above 0.";
        pub(crate) PLUGIN_STATE_LOST: Counter = "tidegate_plugin_state_lost_total", labels: [reason], unit: "instances",
            at_zero: ["trap", "eviction"],
            help: "Plugin instances that lost their state, because a call failed (`trap`) or because existing \
                subscriptions need more than `plugins.instances` or `plugins.total_memory_bytes` allows (`eviction`).",
            alert: "A steady rate.";
        pub(crate) PLUGIN_COMPILATIONS: Counter =
            "tidegate_plugin_compilations_total", labels: [plugin], unit: "compilations",
            help: "Plugin compilations. At startup, only plugins that are missing from the cache are compiled. All \
                uploaded plugins share the label value `uploaded`.";
        pub(crate) PLUGIN_INSTANCES: Gauge = "tidegate_plugin_instances", labels: [], unit: "instances",
            help: "Running WebAssembly instances.";
        pub(crate) PLUGIN_BUDGET_USED_BYTES: Gauge = "tidegate_plugin_budget_used_bytes", labels: [], unit: "bytes",
            help: "The [memory](plugins.md#memory) of the instances, state, keys and lookup tables of all plugins.";
        pub(crate) PLUGIN_BUDGET_LIMIT_BYTES: Gauge = "tidegate_plugin_budget_limit_bytes", labels: [], unit: "bytes",
            help: "The setting `plugins.total_memory_bytes`.";
        pub(crate) PLUGIN_INSTANCES_MADE: Counter =
            "tidegate_plugin_instances_made_total", labels: [plugin, tenant, version], unit: "instances",
            help: "Instances created.",
            alert: "It grows as fast as the number of calls: [`plugins.instances`](configuration.md#plugins) or \
                `plugins.total_memory_bytes` is too low.";
    }
}
