//! Limits that the Messaging API has over both MQTT and HTTP.

/// Matches the limit of the Data Services Hub.
pub(super) const MAX_PAYLOAD_BYTES: usize = 128 << 10;
