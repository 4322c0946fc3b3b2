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
    /// `mqtt`, `webhook`, `stream`, `driver`, `poll` or `host`.
    #[prost(string, tag = "6")]
    pub transport: String,
    /// The user that published it to the gateway's own broker.
    #[prost(string, optional, tag = "7")]
    pub user: Option<String>,
    /// Whether it may come from another broker's retained messages, and so be much older than `time_ms`. A device's own
    /// publication is a fresh report, even if it has the retain flag.
    #[prost(bool, tag = "8")]
    pub is_replay: bool,
    /// How long it may have waited at its sender or at another broker before `time_ms`. 0 for a live message, and
    /// `u32::MAX` if the time is unknown or longer.
    #[prost(uint32, tag = "9")]
    pub max_delay_ms: u32,
    /// Whether it has come with QoS 1 and the DUP flag, so that its results may be stored already.
    #[prost(bool, tag = "10")]
    pub is_resent: bool,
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
    /// The parts of the topic that the wildcards in `filter` match. There are none if the filter has changed since the
    /// message arrived and no longer matches it, because other parts could name the wrong device.
    #[must_use]
    pub fn wildcards(&self, filter: &str) -> Vec<&str> {
        let (mut found, mut rest) = (Vec::new(), Some(self.topic.as_str()));
        for pattern in filter.split('/') {
            let (level, tail) = rest
                .and_then(|rest| rest.split_once('/'))
                .map_or((rest, None), |(level, tail)| (Some(level), Some(tail)));
            match (pattern, level) {
                ("#", _) => {
                    found.push(rest.unwrap_or_default());
                    return found;
                }
                ("+", Some(level)) => found.push(level),
                _ if level == Some(pattern) => {}
                _ => return Vec::new(),
            }
            rest = tail;
        }
        if rest.is_none() { found } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_matching_filter_has_wildcards() {
        let message = RawMessage { topic: "a/b//d".into(), ..RawMessage::default() };
        assert_eq!(message.wildcards("a/+/+/d"), ["b", ""]);
        assert_eq!(message.wildcards("+/#"), ["a", "b//d"]);
        assert_eq!(message.wildcards("a/b//d/#"), [""]);
        for filter in ["a/b//d", "x/+/+/d", "a/+", "a/b//d/+"] {
            assert!(message.wildcards(filter).is_empty(), "{filter}");
        }
    }
}
