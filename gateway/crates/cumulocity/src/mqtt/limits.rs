//! Limits on what devices publish.

/// The largest payload that a device can publish. Cumulocity's limit is 16,184 bytes, but MQTT 3.1.1 cannot refuse a
/// publication, so a file with a few hundred rows would be lost unnoticed. Each connection may buffer this much.
pub(super) const MAX_PAYLOAD_BYTES: usize = 128 << 10;
