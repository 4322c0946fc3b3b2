//! Tells the topics of the gateway's other APIs from ordinary ones.

use tidegate_base::text::shorten;
use tidegate_server::mqtt::topics::{SYS_PREFIX, check_name};

/// Error messages shorten longer topics.
pub(crate) const MAX_QUOTED_TOPIC_CHARS: usize = 100;
pub(crate) const SHARE_PREFIX: &str = "$share/";
/// The topics of the consumers of subscriptions.
pub(crate) const CONSUMER_PREFIX: &str = "notification2/";
/// Where Mosquitto's bridges publish their states by default.
pub(crate) const BRIDGE_STATE_PREFIX: &str = "$SYS/broker/connection/";
const PREFIXES: [&str; 8] = ["s/", "t/", "q/", "c/", CONSUMER_PREFIX, "/tt/", SYS_PREFIX, SHARE_PREFIX];
const TOPICS: [&str; 3] = ["error", "devicecontrol/notifications", "notification/operations"];
/// Cumulocity's JSON topics, which may follow a slash and a processing mode.
const JSON_PREFIXES: [&str; 4] =
    ["alarm/alarms/", "event/events/", "measurement/measurements/", "inventory/managedObjects/"];
const JSON_MODE_PREFIXES: [&str; 4] = ["/t/", "/q/", "/c/", "/"];

/// Whether a topic, or a filter without `$share/GROUP/`, is reserved.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    let without_mode = JSON_MODE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || TOPICS.contains(&name)
        || JSON_PREFIXES.iter().any(|prefix| without_mode.starts_with(prefix))
}

/// Whether the broker delivers nothing on this topic or filter. Clients can read `$SYS/`, but not publish there.
#[must_use]
pub fn is_reserved_for_reading(name: &str) -> bool {
    is_reserved(name) && !name.starts_with(SYS_PREFIX)
}

/// Checks a topic that the gateway is about to publish to.
pub fn check_ordinary_topic(topic: &str) -> Result<(), String> {
    check_name(topic).map_err(|reason| format!("the topic is invalid: {reason}"))?;
    let reason = if topic.is_empty() || topic.contains(['+', '#']) {
        "must not be empty, or have the wildcards + and #"
    } else if is_reserved(topic) {
        "is reserved for the gateway's own APIs; choose another first level"
    } else {
        return Ok(());
    };
    Err(format!("the topic '{}' {reason}", shorten(topic, MAX_QUOTED_TOPIC_CHARS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_documented_topics_are_reserved() {
        for name in ["s/us", "t/event/events/create", "/event/events/create", "/q/alarm/alarms/x", "error", "$SYS/#"] {
            assert!(is_reserved(name), "{name}");
        }
        for name in
            ["s", "stat/plug", "/s/us", "/t/x", "alarm/hall", "error/pump", "event/events", "$aws/x", "#", "+/us"]
        {
            assert!(!is_reserved(name), "{name}");
        }
    }
}
