//! Parses the topics that devices publish to. This file has no dependencies, so that `gateway/fuzz` can include it.

/// The default processing mode.
pub(super) const PERSISTENT: &str = "PERSISTENT";
/// Each endpoint, its actions, and the name of its collection.
const ENDPOINTS: [(&str, &[Action], &str); 4] = [
    ("event/events", &[Action::Create, Action::CreateBulk, Action::Update, Action::Delete], "events"),
    ("alarm/alarms", &[Action::Create, Action::CreateBulk, Action::Update], "alarms"),
    ("measurement/measurements", &[Action::Create, Action::CreateBulk, Action::Delete], "measurements"),
    (INVENTORY, &[Action::Create, Action::Update, Action::CreateChild], "managedObjects"),
];
pub(super) const INVENTORY: &str = "inventory/managedObjects";
/// How many levels of children a topic can name.
const MOST_LEVELS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    CreateBulk,
    /// Creates a child of the managed object named in the topic.
    CreateChild,
    Update,
    Delete,
}

/// A parsed topic of JSON via MQTT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    /// The processing mode.
    pub(super) mode: &'static str,
    pub(super) endpoint: &'static str,
    pub(super) collection: &'static str,
    pub(super) action: Action,
    /// The object id in the topic.
    pub(super) id: Option<String>,
}

/// Splits the processing mode off a topic.
fn mode(topic: &str) -> (&'static str, &str) {
    const MODES: [(&str, &str); 3] = [("t/", "TRANSIENT"), ("q/", "QUIESCENT"), ("c/", "CEP")];
    let mode = MODES.iter().find_map(|(prefix, mode)| Some((*mode, topic.strip_prefix(prefix)?)));
    mode.unwrap_or((PERSISTENT, topic))
}

impl Wanted {
    /// Returns `None` if the topic is not one of JSON via MQTT.
    pub(super) fn parse(topic: &str) -> Option<Self> {
        let (mode, topic) = mode(topic.strip_prefix('/').unwrap_or(topic));
        let (endpoint, actions, collection) = ENDPOINTS
            .iter()
            .find(|(endpoint, ..)| topic.strip_prefix(endpoint).is_some_and(|rest| rest.starts_with('/')))?;
        let rest = &topic[endpoint.len() + 1..];
        let (action, id) = rest.split_once('/').map_or((rest, None), |(action, id)| (action, Some(id)));
        let (action, id) = match action {
            "create" => (Action::Create, id),
            "createBulk" => (Action::CreateBulk, id),
            "update" => (Action::Update, id),
            "delete" => (Action::Delete, id),
            _ => (Action::CreateChild, Some(rest.strip_suffix("/childDevices/create")?)),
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
        let (mode, _) = mode(topic);
        let rest = topic.get(2..)?.strip_prefix("us")?;
        let is_known = (topic.starts_with("s/") || mode != PERSISTENT) && (rest.is_empty() || rest.starts_with('/'));
        let children: Vec<_> = rest.split('/').filter(|serial| !serial.is_empty()).map(str::to_owned).collect();
        (is_known && children.len() <= MOST_LEVELS).then_some(Self { mode, children })
    }
}

/// Returns a hint for an unsupported topic whose purpose is recognisable. It is appended to a sentence.
pub(super) fn advice(topic: &str) -> &'static str {
    if topic.starts_with("/tt/") {
        " Topics of streams need an MQTT token of the Messaging API as the password."
    } else if topic.starts_with("devicecontrol/operations") {
        " The rows 501 to 507 on s/us change the status of operations."
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_topic_names_endpoint_action_and_mode() {
        let parse = |topic| {
            let wanted = Wanted::parse(topic)?;
            Some((wanted.mode, wanted.endpoint, wanted.action, wanted.id))
        };
        for topic in ["event/events/create", "/event/events/create"] {
            assert_eq!(parse(topic), Some(("PERSISTENT", "event/events", Action::Create, None)));
        }
        let wanted = ("TRANSIENT", "measurement/measurements", Action::CreateBulk, None);
        assert_eq!(parse("t/measurement/measurements/createBulk"), Some(wanted));
        let wanted = ("QUIESCENT", "inventory/managedObjects", Action::Update, Some("a/b".to_owned()));
        assert_eq!(parse("q/inventory/managedObjects/update/a/b"), Some(wanted));
        let wanted = ("PERSISTENT", "inventory/managedObjects", Action::CreateChild, Some("pump1".to_owned()));
        assert_eq!(parse("inventory/managedObjects/pump1/childDevices/create"), Some(wanted));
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
    fn a_topic_names_mode_and_child() {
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
        fn any_topic_is_known_or_not(topic in "\\PC{0,30}|[stqcu/é]{0,8}|[tqc]?/?(event|alarm)/(events|alarms)/[a-zA-Z/]{0,12}") {
            let _ = (Wanted::parse(&topic), RowTopic::parse(&topic));
        }

        #[test]
        fn what_a_topic_is_made_of_is_found_in_it(mode in 0..4usize, serials in prop::collection::vec("[^/]{1,8}", 0..13)) {
            let (json, rows, mode) = MODES[mode];
            let wanted = Wanted::parse(&format!("{json}event/events/update/{}", serials.join("/")));
            prop_assert_eq!(wanted.map(|wanted| (wanted.mode, wanted.action)), Some((mode, Action::Update)));
            let topic = RowTopic::parse(&format!("{rows}us/{}", serials.join("/")));
            prop_assert_eq!(topic.is_some(), serials.len() <= 10);
        }
    }
}
