//! Converts MQTT 5 properties between the broker's encoded form and the client's parsed one.
//!
//! The library puts a length before the properties. MQTT encodes it as protobuf does.

use bytes::BytesMut;
use tidegate_client::mqtt::PublishProperties;
use tidegate_client::mqtt::strings::is_disallowed;
use tidegate_server::mqtt::codec::MessageProperties;

pub(super) fn to_remote(encoded: &[u8], expiry_seconds: Option<u32>) -> Option<Box<PublishProperties>> {
    if encoded.is_empty() && expiry_seconds.is_none() {
        return None;
    }
    let mut bytes = BytesMut::new();
    prost::encode_length_delimiter(encoded.len(), &mut bytes).ok()?;
    bytes.extend_from_slice(encoded);
    let parsed = PublishProperties::read(&mut bytes.freeze()).ok().flatten().unwrap_or_default();
    // Some brokers take 0 for "never".
    let message_expiry_interval = expiry_seconds.map(|seconds| seconds.max(1));
    Some(Box::new(PublishProperties { message_expiry_interval, ..parsed }))
}

/// Returns `None` for properties that could make the gateway's subscribers disconnect.
pub(super) fn to_local(mut properties: PublishProperties) -> Option<MessageProperties> {
    if !is_valid(&properties) {
        return None;
    }
    let expiry_seconds = properties.message_expiry_interval.take();
    let forwarded = PublishProperties { topic_alias: None, subscription_identifiers: Vec::new(), ..properties };
    let mut bytes = BytesMut::new();
    forwarded.write(&mut bytes).ok()?;
    prost::decode_length_delimiter(&mut bytes).ok()?;
    Some(MessageProperties { expiry_seconds, encoded: bytes.to_vec() })
}

fn is_valid(properties: &PublishProperties) -> bool {
    let PublishProperties { content_type, response_topic, user_properties, .. } = properties;
    let user_texts = user_properties.iter().flat_map(|(name, value)| [name, value]);
    let mut texts = user_texts.chain(content_type).chain(response_topic);
    !texts.any(|text| text.contains(is_disallowed))
        && response_topic.as_ref().is_none_or(|topic| !topic.is_empty() && !topic.contains(['+', '#']))
        && properties.payload_format_indicator.is_none_or(|format| format <= 1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_server::mqtt::codec::readable_properties;

    use super::*;

    #[test]
    fn valid_properties_survive_both_conversions() {
        let user_properties = vec![("long".to_owned(), "x".repeat(300))];
        let remote = PublishProperties { user_properties, message_expiry_interval: Some(9), ..Default::default() };
        let local = to_local(PublishProperties { subscription_identifiers: vec![1], ..remote.clone() }).unwrap();
        assert_eq!(readable_properties(&local.encoded), remote.user_properties);
        assert_eq!(*to_remote(&local.encoded, local.expiry_seconds).unwrap(), remote);
        assert_eq!(to_local(PublishProperties { content_type: Some("\u{1b}".to_owned()), ..remote }), None);
    }
}
