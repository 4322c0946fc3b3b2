//! A message as an input received it, before it is decoded.

/// A raw message. Inputs store it in its protobuf encoding, so the tags must never change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RawMessage {
    /// The MQTT topic, or its equivalent for a webhook or stream.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// The client that published it, or the input's name if the client is unknown.
    #[prost(string, tag = "2")]
    pub client_id: String,
    /// The payload.
    #[prost(bytes = "vec", tag = "3")]
    pub payload: Vec<u8>,
    /// When it arrived, in ms since the epoch.
    #[prost(int64, tag = "4")]
    pub time_ms: i64,
    /// MQTT 5 properties, or the parameters of a webhook request.
    #[prost(message, repeated, tag = "5")]
    pub properties: Vec<RawProperty>,
    /// `mqtt`, `webhook` or `stream`.
    #[prost(string, tag = "6")]
    pub transport: String,
}

/// A property of a [`RawMessage`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RawProperty {
    /// The name, which need not be unique.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The value.
    #[prost(string, tag = "2")]
    pub value: String,
}

impl RawMessage {
    /// The parts of the topic at the positions of the wildcards in `filter`.
    #[must_use]
    pub fn wildcards(&self, filter: &str) -> Vec<&str> {
        let (mut found, mut rest) = (Vec::new(), self.topic.as_str());
        for pattern in filter.split('/') {
            let (level, tail) = rest.split_once('/').unwrap_or((rest, ""));
            match pattern {
                "+" => found.push(level),
                "#" => found.push(rest),
                _ => {}
            }
            rest = tail;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_are_taken_by_position() {
        let message = RawMessage { topic: "a/b//d".into(), ..RawMessage::default() };
        assert_eq!(message.wildcards("a/+/+/d"), ["b", ""]);
        assert_eq!(message.wildcards("+/#"), ["a", "b//d"]);
        assert_eq!(message.wildcards("a/b//d/#"), [""]);
        assert!(message.wildcards("a/b//d").is_empty());
    }
}
