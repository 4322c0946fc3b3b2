//! What the gateway acknowledges over MQTT, and how it reports what it refuses.
