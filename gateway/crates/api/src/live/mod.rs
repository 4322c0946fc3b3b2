//! Read-only views of messages, which consume nothing: the live stream, the last messages of MQTT topics, the
//! backlogs of topics, and the changes of values.

mod device_values;
pub(crate) mod mqtt_topics;
pub mod stream;
pub(crate) mod topic_messages;
pub(crate) mod value_changes;
