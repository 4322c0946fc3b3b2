//! The metrics of inputs, drivers and commands.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "inputs" {
        pub(crate) INPUTS: Gauge = "tidegate_inputs", labels: [], unit: "inputs",
            help: "Inputs of all tenants.";
        pub(crate) INPUTS_LEFT_OUT: Gauge = "tidegate_inputs_left_out", labels: [], unit: "inputs",
            help: "Inputs without per-input metrics, because there are more than `metrics.topics`.",
            alert: "Above 0: raise the limit.";
        pub(crate) INPUT_MESSAGES_RECEIVED: Counter =
            "tidegate_input_messages_received_total", labels: [tenant, input], unit: "messages",
            help: "Messages that the input has stored, raw or as their results.",
            alert: "No increase for longer than the devices are expected to be silent.";
        pub(crate) INPUT_MESSAGES_QUEUED: Counter =
            "tidegate_input_messages_queued_total", labels: [tenant, input], unit: "messages",
            help: "Received messages that were written to disk raw, usually because the decoder or a filter was slow. \
                Their results take a second commit.";
        pub(crate) INPUT_MESSAGES_DECODED: Counter =
            "tidegate_input_messages_decoded_total", labels: [tenant, input], unit: "messages",
            help: "Messages that were decoded, and whose objects were stored.";
        pub(crate) INPUT_OBJECTS: Counter = "tidegate_input_objects_total", labels: [tenant, input], unit: "objects",
            help: "Measurements, events, alarms and inventory updates that the decoder produced.";
        pub(crate) INPUT_FAULTS: Counter = "tidegate_input_faults_total", labels: [tenant, input], unit: "messages",
            help: "Messages that could not be decoded. Retries do not count.";
        pub(crate) INPUT_MESSAGES_DROPPED: Counter =
            "tidegate_input_messages_dropped_total", labels: [tenant, input, reason], unit: "messages",
            help: "Messages that were deleted without being decoded. Reasons: decoding failed and `onFault` is `drop` \
                (`fault`), evicted from the full input (`quota`), deleted by a user (`discarded`), left out wholly or \
                in part by the decoder (`decoder`), published while the input was disabled (`disabled`).",
            alert: "Any `fault` or `quota`.";
        pub(crate) INPUT_REPETITIONS: Counter = "tidegate_input_repetitions_total", labels: [], unit: "messages",
            at_zero: [],
            help: "Messages with QoS 1 and the DUP flag that inputs have dropped, because history has their readings \
                already.";
        pub(crate) INPUT_MESSAGES_REFUSED: Counter =
            "tidegate_input_messages_refused_total", labels: [tenant, input], unit: "messages",
            help: "Messages that were refused because the input was full and its `onFull` is `reject`.",
            alert: "Any.";
        pub(crate) INPUT_WAITING_MESSAGES: Gauge =
            "tidegate_input_waiting_messages", labels: [tenant, input], unit: "messages",
            help: "Messages that wait to be decoded.",
            alert: "It keeps growing.";
        pub(crate) INPUT_HELD_MESSAGES: Gauge =
            "tidegate_input_held_messages", labels: [tenant, input], unit: "messages",
            help: "Messages that are held because decoding failed for them, or for an earlier message from the same \
                source.",
            alert: "Above `tidegate_input_set_aside_messages` for minutes.";
        pub(crate) INPUT_SET_ASIDE_MESSAGES: Gauge =
            "tidegate_input_set_aside_messages", labels: [tenant, input], unit: "messages",
            help: "The held messages that were set aside, and block no others.";
        pub(crate) INPUT_BYTES: Gauge = "tidegate_input_bytes", labels: [tenant, input], unit: "bytes",
            help: "Size of the waiting and held messages. The quota applies to this value.",
            alert: "Above 80 % of the quota.";
        pub(crate) INPUT_QUOTA_BYTES: Gauge = "tidegate_input_quota_bytes", labels: [tenant, input], unit: "bytes",
            help: "Quota of the input.";
        pub(crate) INPUT_FAILING: Gauge = "tidegate_input_failing", labels: [tenant, input], unit: "0 or 1",
            help: "1 if the input cannot read its source or store its results, or if its driver reports a problem.",
            alert: "1 for minutes.";
        pub(crate) DRIVER_CONNECTED: Gauge = "tidegate_driver_connected", labels: [tenant, input], unit: "0 or 1",
            help: "1 if the driver's TCP connection or serial port is open.";
        pub(crate) DRIVER_PROBLEMS: Gauge = "tidegate_driver_problems", labels: [tenant, input], unit: "problems",
            help: "Problems that the driver reports at present, such as units that do not answer.";
        pub(crate) DRIVER_CONNECTIONS: Counter =
            "tidegate_driver_connections_total", labels: [tenant, input], unit: "connections",
            help: "Connections that were opened for the driver.";
        pub(crate) DRIVER_RESTARTS: Counter =
            "tidegate_driver_restarts_total", labels: [tenant, input], unit: "restarts",
            help: "Restarts of the driver after it had failed.";
        pub(crate) DRIVER_SENT_BYTES: Counter =
            "tidegate_driver_sent_bytes_total", labels: [tenant, input], unit: "bytes",
            help: "Bytes sent to the equipment.";
        pub(crate) DRIVER_RECEIVED_BYTES: Counter =
            "tidegate_driver_received_bytes_total", labels: [tenant, input], unit: "bytes",
            help: "Bytes received from the equipment.";
        pub(crate) DRIVER_THROTTLED: Counter =
            "tidegate_driver_throttled_total", labels: [tenant, input], unit: "delays",
            help: "How often the driver was slowed down at its limit on calls, messages or bytes.";
    }
    section "rules and commands" {
        pub(crate) COMMANDS_FINISHED: Counter = "tidegate_commands_finished_total", labels: [result], unit: "commands",
            at_zero: ["confirmed", "sent", "failed", "replaced", "cancelled", "unknown", "discarded", "refused"],
            help: "Commands, and publications of rules, that have ended. `result` is `confirmed`, `sent`, `failed`, \
                `replaced`, `cancelled`, `unknown` or `discarded`, or `refused` if the command was not accepted.",
            alert: "A steady increase of `failed`: a device is offline, or does not report the value.";
    }
}
