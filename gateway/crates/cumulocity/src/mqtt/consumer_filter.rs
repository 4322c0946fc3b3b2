//! Parses the filters with which a consumer subscribes: `[$share/GROUP/]notification2/NAME[/FORMAT]`.

/// The MQTT topic of a subscription is this prefix followed by the subscription's name.
pub(super) const NOTIFICATION_TOPIC_PREFIX: &str = "notification2/";

/// What a consumer gets as the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PayloadFormat {
    /// Header lines and the body, as over Cumulocity's WebSocket.
    Frame,
    /// One JSON object.
    Message,
    /// The body alone. The other fields are MQTT 5 properties.
    Body,
}

impl PayloadFormat {
    /// Its bit in [`PayloadFormat::ALL_BITS`].
    pub(super) fn bit(self) -> u64 {
        1 << self as u8
    }

    /// The bits of all formats.
    pub(super) const ALL_BITS: u64 = 0b111;
}

/// The parts of a filter.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConsumerFilter<'a> {
    /// The name of the shared consumer to join.
    pub(super) group: Option<&'a str>,
    /// The topic that messages arrive on.
    pub(super) topic: &'a str,
    /// The subscription's name, followed by a suffix that is not one of the formats.
    pub(super) name: &'a str,
    pub(super) format: PayloadFormat,
}

impl<'a> ConsumerFilter<'a> {
    /// Returns `None` for a filter outside of [`NOTIFICATION_TOPIC_PREFIX`].
    pub(super) fn parse(filter: &'a str) -> Option<Self> {
        let (group, topic) = match filter.strip_prefix("$share/") {
            Some(shared) => shared.split_once('/').map(|(group, topic)| (Some(group), topic))?,
            None => (None, filter),
        };
        let rest = topic.strip_prefix(NOTIFICATION_TOPIC_PREFIX)?;
        let (name, format) = match rest.split_once('/') {
            Some((name, "message")) => (name, PayloadFormat::Message),
            Some((name, "body")) => (name, PayloadFormat::Body),
            _ => (rest, PayloadFormat::Frame),
        };
        Some(Self { group, topic, name, format })
    }
}
