//! The results of one message.

use readings::Object;

use crate::wit::{AnnouncedValue, Announcement, DiscreteValue, NamedValue};

/// The value that holds a device's availability.
pub(crate) const ONLINE: &str = "online";

/// The results of one message.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What a birth announces.
    pub announcement: Option<Announcement>,
    /// The external id of an accepted birth's device, and how to show its values.
    pub descriptions: Option<(String, Vec<AnnouncedValue>)>,
    /// Asks for a rebirth, or withdraws the request.
    pub rebirth: Option<RebirthRequest>,
    /// Measurements and events.
    pub objects: Vec<Object>,
    /// On/off, text and unavailable values.
    pub reports: Vec<Report>,
    /// The subject and the text of each notice.
    pub notices: Vec<(String, String)>,
}

/// Whether a node must repeat its births.
#[derive(Debug)]
pub struct RebirthRequest {
    /// The node's command topic.
    pub topic: String,
    /// False once the node has answered.
    pub is_needed: bool,
}

/// The values of one device and time that are not numbers.
#[derive(Debug, Default)]
pub struct Report {
    /// The external id.
    pub device: String,
    /// In Unix milliseconds.
    pub time: i64,
    /// On/off values and texts.
    pub values: Vec<NamedValue>,
    /// The names for which the device has no value.
    pub unavailable: Vec<String>,
}

impl Outcome {
    /// The gateway makes the values of an offline device unavailable, as of `time`.
    pub(crate) fn set_online(&mut self, device: &str, is_online: bool, time: i64) {
        let online = NamedValue { name: ONLINE.to_owned(), value: DiscreteValue::OnOff(is_online) };
        self.reports.push(Report { device: device.to_owned(), time, values: vec![online], unavailable: Vec::new() });
    }

    /// Keeps the message's first notice of each kind. `id` names the node or device. The gateway counts the message as
    /// dropped if `kind` starts with `dropped:`.
    pub(crate) fn notice(&mut self, kind: &str, id: &str, text: &str) {
        if !self.notices.iter().any(|(subject, _)| subject.starts_with(kind)) {
            self.notices.push((format!("{kind}:{id}"), format!("`{id}`: {text}")));
        }
    }
}
