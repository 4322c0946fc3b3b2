//! Parses the topics that devices publish to. This file has no dependencies, so that `gateway/fuzz` can include it.

/// The default processing mode.
pub(super) const PERSISTENT: &str = "PERSISTENT";
/// Each endpoint, its actions, and the name of its collection.
const ENDPOINTS: [(&str, &[TopicAction], &str); 4] = [
    (
        "event/events",
        &[TopicAction::Create, TopicAction::CreateBulk, TopicAction::Update, TopicAction::Delete],
        "events",
    ),
    ("alarm/alarms", &[TopicAction::Create, TopicAction::CreateBulk, TopicAction::Update], "alarms"),
    ("measurement/measurements", &[TopicAction::Create, TopicAction::CreateBulk, TopicAction::Delete], "measurements"),
    (INVENTORY, &[TopicAction::Create, TopicAction::Update, TopicAction::CreateChild], "managedObjects"),
];
pub(super) const INVENTORY: &str = "inventory/managedObjects";
/// How many levels of children a topic can name.
const MAX_CHILD_DEPTH: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TopicAction {
    Create,
    CreateBulk,
    /// Creates a child of the managed object named in the topic.
    CreateChild,
    Update,
    Delete,
}

/// A parsed topic of JSON via MQTT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JsonTopic {
    /// The processing mode.
    pub(super) mode: &'static str,
    pub(super) endpoint: &'static str,
    pub(super) collection: &'static str,
    pub(super) action: TopicAction,
    /// The object id in the topic.
    pub(super) id: Option<String>,
}

/// Splits the processing mode off a topic.
fn split_mode(topic: &str) -> (&'static str, &str) {
    const MODES: [(&str, &str); 3] = [("t/", "TRANSIENT"), ("q/", "QUIESCENT"), ("c/", "CEP")];
    let mode = MODES.iter().find_map(|(prefix, mode)| Some((*mode, topic.strip_prefix(prefix)?)));
    mode.unwrap_or((PERSISTENT, topic))
}

impl JsonTopic {
    /// Returns `None` if the topic is not one of JSON via MQTT.
    pub(super) fn parse(topic: &str) -> Option<Self> {
        let (mode, topic) = split_mode(topic.strip_prefix('/').unwrap_or(topic));
        let (endpoint, actions, collection) = ENDPOINTS
            .iter()
            .find(|(endpoint, ..)| topic.strip_prefix(endpoint).is_some_and(|rest| rest.starts_with('/')))?;
        let rest = &topic[endpoint.len() + 1..];
        let (action, id) = rest.split_once('/').map_or((rest, None), |(action, id)| (action, Some(id)));
        let (action, id) = match action {
            "create" => (TopicAction::Create, id),
            "createBulk" => (TopicAction::CreateBulk, id),
            "update" => (TopicAction::Update, id),
            "delete" => (TopicAction::Delete, id),
            _ => (TopicAction::CreateChild, Some(rest.strip_suffix("/childDevices/create")?)),
        };
        let id = id.map(str::to_owned);
        actions.contains(&action).then_some(Self { mode, endpoint, collection, action, id })
    }
}

/// A parsed SmartREST topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowTopic {
    pub(super) mode: &'static str,
    /// The serials of the children on the path from the client's own device to the target.
    pub(super) children: Vec<String>,
}

impl RowTopic {
    pub(super) fn parse(topic: &str) -> Option<Self> {
        let (mode, _) = split_mode(topic);
        let rest = topic.get(2..)?.strip_prefix("us")?;
        let is_known = (topic.starts_with("s/") || mode != PERSISTENT) && (rest.is_empty() || rest.starts_with('/'));
        let children: Vec<_> = rest.split('/').filter(|serial| !serial.is_empty()).map(str::to_owned).collect();
        (is_known && children.len() <= MAX_CHILD_DEPTH).then_some(Self { mode, children })
    }
}

/// Returns a hint for a topic that cannot be used. It is appended to a sentence.
pub(super) fn topic_hint(topic: &str, is_reserved: bool) -> &'static str {
    if topic.starts_with("/tt/") {
        " Stream topics need an MQTT token of the Messaging API as the password."
    } else if topic.starts_with("devicecontrol/operations") {
        " Use the templates 501 to 507 on s/us to change the status of operations."
    } else if is_reserved {
        " This name is reserved for Cumulocity's API; start an ordinary topic with another level."
    } else {
        " Ordinary topics need a user's login, and a permission from `tidegate mqtt allow`."
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_json_topics() {
        let parse = |topic| {
            let parsed = JsonTopic::parse(topic)?;
            Some((parsed.mode, parsed.endpoint, parsed.action, parsed.id))
        };
        for topic in ["event/events/create", "/event/events/create"] {
            assert_eq!(parse(topic), Some(("PERSISTENT", "event/events", TopicAction::Create, None)));
        }
        let expected = ("TRANSIENT", "measurement/measurements", TopicAction::CreateBulk, None);
        assert_eq!(parse("t/measurement/measurements/createBulk"), Some(expected));
        let expected = ("QUIESCENT", "inventory/managedObjects", TopicAction::Update, Some("a/b".to_owned()));
        assert_eq!(parse("q/inventory/managedObjects/update/a/b"), Some(expected));
        let expected = ("PERSISTENT", "inventory/managedObjects", TopicAction::CreateChild, Some("pump1".to_owned()));
        assert_eq!(parse("inventory/managedObjects/pump1/childDevices/create"), Some(expected));
        for other in [
            "event/events",
            "event/events/1/childDevices/create",
            "event/eventsX/create",
            "alarm/alarms/delete/1",
            "s/us",
            "x/event/events/create",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn parses_smartrest_topics() {
        for (topic, expected) in [
            ("s/us", Some(("PERSISTENT", vec![]))),
            ("t/us", Some(("TRANSIENT", vec![]))),
            ("q/us/c1", Some(("QUIESCENT", vec!["c1"]))),
            ("s/us/c1/c2", Some(("PERSISTENT", vec!["c1", "c2"]))),
            ("us", None),
            ("x/us", None),
            ("s/uc/x", None),
            ("s/usx", None),
            ("s/us/1/2/3/4/5/6/7/8/9/10/11", None),
        ] {
            let parsed = RowTopic::parse(topic);
            let parsed =
                parsed.as_ref().map(|topic| (topic.mode, topic.children.iter().map(|child| &**child).collect()));
            assert_eq!(parsed, expected, "{topic}");
        }
    }

    /// The prefixes of JSON and SmartREST topics, and the processing mode that they select.
    const MODES: [(&str, &str, &str); 4] =
        [("", "s/", "PERSISTENT"), ("t/", "t/", "TRANSIENT"), ("q/", "q/", "QUIESCENT"), ("c/", "c/", "CEP")];

    proptest! {
        #[test]
        fn arbitrary_topics_do_not_panic(
            topic in "\\PC{0,30}|[stqcu/é]{0,8}|[tqc]?/?(event|alarm)/(events|alarms)/[a-zA-Z/]{0,12}",
        ) {
            let _ = (JsonTopic::parse(&topic), RowTopic::parse(&topic));
        }

        #[test]
        fn topic_parts_round_trip(mode in 0..4usize, serials in prop::collection::vec("[^/]{1,8}", 0..13)) {
            let (json, rows, mode) = MODES[mode];
            let parsed = JsonTopic::parse(&format!("{json}event/events/update/{}", serials.join("/")));
            prop_assert_eq!(parsed.map(|parsed| (parsed.mode, parsed.action)), Some((mode, TopicAction::Update)));
            let topic = RowTopic::parse(&format!("{rows}us/{}", serials.join("/")));
            prop_assert_eq!(topic.is_some(), serials.len() <= 10);
        }
    }
}
