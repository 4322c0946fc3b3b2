//! A model of each client's devices, and of the notifications that the topics must receive.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{FILTERED_TYPES, FIRST_OCCURRENCE, OTHER_FRAGMENT, RELATIONS};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Api {
    Measurements,
    Events,
    Alarms,
    Operations,
    Objects,
}

impl Api {
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Measurements => "/measurement/measurements",
            Self::Events => "/event/events",
            Self::Alarms => "/alarm/alarms",
            Self::Operations => "/devicecontrol/operations",
            Self::Objects => "/inventory/managedObjects",
        }
    }

    /// The JSON field that holds the items of a list.
    pub(super) fn list_field(self) -> &'static str {
        match self {
            Self::Objects => "managedObjects",
            _ => self.path().rsplit('/').next().unwrap(),
        }
    }
}

/// The processing modes, and whether each one stores the object.
pub(super) const MODES: [(&str, bool); 4] =
    [("PERSISTENT", true), ("TRANSIENT", false), ("QUIESCENT", true), ("CEP", false)];

/// A change that topics must be notified of, in order for each device.
#[derive(Clone, Debug)]
pub(super) struct Change {
    api: Api,
    action: &'static str,
    kind: Option<String>,
    /// The device had its own subscription at the time.
    has_subscription: bool,
    body: Value,
}

/// An expected or received notification: type, action and body.
pub(super) type Notification = (String, String, Value);

impl Change {
    fn to_notification(&self, kind: &str) -> Notification {
        (kind.to_owned(), self.action.to_owned(), self.body.clone())
    }

    /// The notifications that this change causes in a topic.
    pub(super) fn in_topic(&self, topic: &str) -> Vec<Notification> {
        let name = self.api.list_field().to_lowercase();
        match topic {
            "all" if self.api != Api::Objects || self.action == "CREATE" => vec![self.to_notification(&name)],
            "typed"
                if self.api <= Api::Alarms
                    && self.kind.as_deref().is_some_and(|kind| FILTERED_TYPES.contains(&kind)) =>
            {
                let mut notification = self.to_notification(&name);
                notification.2.as_object_mut().unwrap().remove(OTHER_FRAGMENT);
                vec![notification]
            }
            "own" if self.has_subscription && (self.api != Api::Objects || self.action != "CREATE") => {
                let with_children = matches!(self.api, Api::Events | Api::Alarms);
                let kinds = [Some(name.clone()), with_children.then(|| format!("{name}WithChildren"))];
                kinds.iter().flatten().map(|kind| self.to_notification(kind)).collect()
            }
            _ => Vec::new(),
        }
    }
}

pub(super) struct Device {
    pub(super) object: Value,
    pub(super) has_subscription: bool,
}

/// The state of one client's devices, which no other client modifies.
#[derive(Default)]
pub(super) struct Model {
    pub(super) devices: BTreeMap<u64, Device>,
    pub(super) stored: BTreeMap<(Api, u64), Value>,
    pub(super) changes: BTreeMap<u64, Vec<Change>>,
}

impl Model {
    pub(super) fn record(&mut self, device: u64, api: Api, action: &'static str, kind: &Value, body: Value) {
        let has_subscription = self.devices.get(&device).is_some_and(|device| device.has_subscription);
        let kind = kind.as_str().map(str::to_owned);
        self.changes.entry(device).or_default().push(Change { api, action, kind, has_subscription, body });
    }

    /// An object as clients see it, without the links and timestamps that the gateway adds.
    pub(super) fn client_view(&self, api: Api, object: &Value) -> Value {
        let mut view = object.clone();
        let name = |device: u64| self.devices[&device].object["name"].clone();
        match api {
            Api::Events | Api::Alarms => view["source"]["name"] = name(device_of(api, object)),
            Api::Operations => view["deviceName"] = name(device_of(api, object)),
            Api::Measurements | Api::Objects => {}
        }
        if let Some(first) = view.as_object_mut().unwrap().remove(FIRST_OCCURRENCE)
            && view["count"] != 1
        {
            view["firstOccurrenceTime"] = first;
        }
        view
    }

    pub(super) fn alarms(&self, device: u64) -> impl Iterator<Item = (u64, &Value)> {
        let alarms = self.stored.iter().filter(|((api, _), _)| *api == Api::Alarms);
        alarms.map(|((_, id), alarm)| (*id, alarm)).filter(move |(_, alarm)| device_of(Api::Alarms, alarm) == device)
    }

    /// How many open alarms of each severity a device has.
    fn open_alarm_counts(&self, device: u64) -> Value {
        let mut open = json!({"critical": 0, "major": 0, "minor": 0, "warning": 0});
        for (_, alarm) in self.alarms(device).filter(|(_, alarm)| alarm["status"] != "CLEARED") {
            let severity = alarm["severity"].as_str().unwrap().to_lowercase();
            open[&severity] = json!(open[&severity].as_u64().unwrap() + 1);
        }
        open
    }

    /// The open alarm that a new alarm with this device and type would be merged into.
    pub(super) fn duplicate_of(&self, device: u64, kind: &Value) -> Option<u64> {
        let open = self.alarms(device).filter(|(_, alarm)| alarm["status"] != "CLEARED" && alarm["type"] == *kind);
        open.max_by_key(|(id, alarm)| (alarm["status"] == "ACTIVE", *id)).map(|(id, _)| id)
    }

    /// The open alarm counts of all devices.
    pub(super) fn all_open_alarm_counts(&self) -> Vec<(u64, Value)> {
        self.devices.keys().map(|device| (*device, self.open_alarm_counts(*device))).collect()
    }

    /// Records an update for each device whose open alarm counts differ from `before`.
    pub(super) fn record_alarm_counts(&mut self, before: Vec<(u64, Value)>) {
        for (device, before) in before {
            let open = self.open_alarm_counts(device);
            if open != before {
                let object = &mut self.devices.get_mut(&device).unwrap().object;
                object["c8y_ActiveAlarmsStatus"] = open;
                let object = object.clone();
                self.record(device, Api::Objects, "UPDATE", &object["type"], object.clone());
            }
        }
    }

    /// Records a change of an object, as clients see it.
    pub(super) fn record_object(&mut self, api: Api, action: &'static str, object: &Value) {
        let body = if action == "DELETE" { json!({"id": object["id"]}) } else { self.client_view(api, object) };
        self.record(device_of(api, object), api, action, &object["type"], body);
    }
}

pub(super) fn device_of(api: Api, object: &Value) -> u64 {
    let id = match api {
        Api::Objects => &object["id"],
        Api::Operations => &object["deviceId"],
        _ => &object["source"]["id"],
    };
    parse_id(id)
}

pub(super) fn parse_id(id: &Value) -> u64 {
    id.as_str().and_then(|id| id.parse().ok()).unwrap_or_else(|| panic!("no id: {id}"))
}

/// Removes the links and timestamps that the gateway adds.
pub(super) fn strip_generated(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        for name in ["self", "creationTime", "lastUpdated", "history"].iter().chain(&RELATIONS) {
            fields.remove(*name);
        }
        if let Some(source) = fields.get_mut("source").and_then(Value::as_object_mut) {
            source.remove("self");
        }
    }
    object
}

/// Applies a PUT: fields replace those with the same name, and null removes a field.
pub(super) fn merge(object: &mut Value, patch: &Value) {
    let object = object.as_object_mut().unwrap();
    for (name, value) in patch.as_object().unwrap() {
        if value.is_null() {
            object.remove(name);
        } else {
            object.insert(name.clone(), value.clone());
        }
    }
}
