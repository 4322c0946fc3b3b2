//! The metrics of the broker and its bridges.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "mqtt broker" {
        pub(crate) MQTT_CLIENTS: Gauge = "tidegate_mqtt_clients", labels: [tenant], unit: "clients",
            help: "Connected MQTT clients, except those that logged in with a token.";
        pub(crate) MQTT_SESSIONS: Gauge = "tidegate_mqtt_sessions", labels: [tenant], unit: "sessions",
            help: "Persistent sessions, whether connected or not.",
            alert: "Above 80 % of the limit.";
        pub(crate) MQTT_SESSIONS_LIMIT: Gauge = "tidegate_mqtt_sessions_limit", labels: [], unit: "sessions",
            help: "Maximum persistent sessions of each tenant (`mqtt.sessions_per_tenant`).";
        pub(crate) MQTT_SUBSCRIPTIONS: Gauge = "tidegate_mqtt_subscriptions", labels: [tenant], unit: "subscriptions",
            help: "Subscriptions of all sessions.";
        pub(crate) MQTT_QUEUED_MESSAGES: Gauge = "tidegate_mqtt_queued_messages", labels: [tenant], unit: "messages",
            help: "Messages that wait in the queues of sessions and have not been sent yet, counted once per session.",
            alert: "It keeps growing.";
        pub(crate) MQTT_QUEUED_BYTES: Gauge = "tidegate_mqtt_queued_bytes", labels: [tenant], unit: "bytes",
            help: "Size of the queued messages, counted once per session.";
        pub(crate) MQTT_QUEUE_DISK_BYTES: Gauge = "tidegate_mqtt_queue_disk_bytes", labels: [], unit: "bytes",
            help: "Disk space of the queued messages of all sessions, counted once per message.",
            alert: "Above 80 % of the limit.";
        pub(crate) MQTT_QUEUE_DISK_LIMIT_BYTES: Gauge =
            "tidegate_mqtt_queue_disk_limit_bytes", labels: [], unit: "bytes",
            help: "The part of `store.max_bytes` that queued messages may use.";
        pub(crate) MQTT_SESSION_MEMORY_BYTES: Gauge = "tidegate_mqtt_session_memory_bytes", labels: [], unit: "bytes",
            help: "Memory of all sessions with their filters, without their messages.",
            alert: "Above 80 % of the limit.";
        pub(crate) MQTT_SESSION_MEMORY_LIMIT_BYTES: Gauge =
            "tidegate_mqtt_session_memory_limit_bytes", labels: [], unit: "bytes",
            help: "The part of `mqtt.memory_bytes` that sessions and filters may use.";
        pub(crate) MQTT_LIMIT_ENFORCEMENTS: Counter =
            "tidegate_mqtt_limit_enforcements_total", labels: [limit], unit: "events",
            help: "Refusals, removed sessions and shortened queues because of a limit that all clients share. Limits: \
                the persistent sessions of a tenant (`sessions`), the memory for sessions and filters \
                (`session_memory`) or for messages (`message_memory`), the disk space for queues (`queue_disk`), and \
                retained messages (`retained`).",
            alert: "It increases.";
        pub(crate) MQTT_RETAINED_MESSAGES: Gauge =
            "tidegate_mqtt_retained_messages", labels: [tenant], unit: "messages",
            help: "Retained messages.";
        pub(crate) MQTT_RETAINED_BYTES: Gauge = "tidegate_mqtt_retained_bytes", labels: [tenant], unit: "bytes",
            help: "Memory used by retained messages.",
            alert: "Above 80 % of the limit.";
        pub(crate) MQTT_RETAINED_LIMIT_BYTES: Gauge = "tidegate_mqtt_retained_limit_bytes", labels: [], unit: "bytes",
            help: "Memory limit for the retained messages of each tenant (`mqtt.retained_bytes`).";
        pub(crate) MQTT_MESSAGES_RECEIVED: Counter =
            "tidegate_mqtt_messages_received_total", labels: [], unit: "messages",
            help: "Messages published to ordinary topics.";
        pub(crate) MQTT_MESSAGES_SENT: Counter = "tidegate_mqtt_messages_sent_total", labels: [], unit: "messages",
            help: "Messages sent to subscribers of ordinary topics.";
        pub(crate) MQTT_MESSAGES_STORED: Counter = "tidegate_mqtt_messages_stored_total", labels: [], unit: "messages",
            help: "Messages written to disk for persistent sessions, counted once for all sessions.";
        pub(crate) MQTT_MESSAGES_DROPPED: Counter =
            "tidegate_mqtt_messages_dropped_total", labels: [reason], unit: "messages",
            help: "Messages that a subscriber will not receive, counted once per session. Reasons: the queue exceeded \
                `mqtt.queue_bytes` (`queue_full`), all queues together exceeded their disk space (`all_queues_full`) \
                or memory (`memory_full`), the message waited for `mqtt.queue_seconds` (`queue_age`), its MQTT 5 \
                expiry interval passed (`message_expired`), the session expired or was removed with the message in its \
                queue (`session_ended`), the message exceeds the client's maximum packet size (`too_large`), the user \
                may no longer read the topic (`forbidden`), the stored message could not be read (`unreadable`), a \
                bridge without `queueQos0` was disconnected (`disconnected`).",
            alert: "Any reason except `message_expired` and `forbidden`.";
        pub(crate) BRIDGE_CONNECTED: Gauge = "tidegate_bridge_connected", labels: [tenant, bridge], unit: "0 or 1",
            help: "Whether an enabled bridge is connected to the other broker.",
            alert: "0 for several minutes.";
        pub(crate) BRIDGE_QUEUED_MESSAGES: Gauge =
            "tidegate_bridge_queued_messages", labels: [tenant, bridge], unit: "messages",
            help: "Outgoing messages that the other broker has not acknowledged yet.",
            alert: "It keeps growing.";
        pub(crate) BRIDGE_MESSAGES_SENT: Counter =
            "tidegate_bridge_messages_sent_total", labels: [tenant, bridge], unit: "messages",
            help: "Messages that the other broker has acknowledged or, with QoS 0, that were sent to it.";
        pub(crate) BRIDGE_MESSAGES_RECEIVED: Counter =
            "tidegate_bridge_messages_received_total", labels: [tenant, bridge], unit: "messages",
            help: "Messages from the other broker that were published on the gateway.";
        pub(crate) BRIDGE_MESSAGES_DROPPED: Counter =
            "tidegate_bridge_messages_dropped_total", labels: [tenant, bridge], unit: "messages",
            help: "Messages that either broker has refused, or that the bridge's queue has dropped.",
            alert: "Any increase.";
    }
}
