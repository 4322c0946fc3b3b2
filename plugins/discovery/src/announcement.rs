//! Builds announcements and their parts, for all formats.

use readings::document::{Document, Kind, Value};
use readings::text;

use crate::wit::{AnnouncedDevice, AnnouncedValue, Announcement, AnnouncementDetails, UnusableEntity};

const MAX_ANNOUNCEMENT_BYTES: usize = 256 << 10;
/// The gateway's limits.
const MAX_TEXT_BYTES: usize = 255;
const MAX_TOPIC_BYTES: usize = 1024;

impl Announcement {
    pub(crate) fn new(device: Option<AnnouncedDevice>) -> Self {
        Self {
            key: String::new(),
            device,
            entities: Vec::new(),
            reads: Vec::new(),
            requests: Vec::new(),
            unusable: Vec::new(),
        }
    }

    /// Reads a JSON announcement with `convert`. If that fails, the reason is listed under `name`.
    pub(crate) fn read(
        topic: &str,
        name: &str,
        payload: &[u8],
        convert: impl FnOnce(Value<'_>) -> Result<Self, String>,
    ) -> Self {
        let announcement = Self::parse(payload, convert).unwrap_or_else(|reason| {
            let mut announcement = Self::new(None);
            announcement.list_unusable(name, &reason);
            announcement
        });
        Self { key: topic.to_owned(), ..announcement }
    }

    fn parse(payload: &[u8], convert: impl FnOnce(Value<'_>) -> Result<Self, String>) -> Result<Self, String> {
        if payload.len() > MAX_ANNOUNCEMENT_BYTES {
            return Err(format!("the announcement has more than {} KiB", MAX_ANNOUNCEMENT_BYTES >> 10));
        }
        let text = text::from_payload(payload);
        if text.is_empty() {
            return Ok(Self::new(None));
        }
        let document = Document::parse(&text).map_err(|error| error.to_string())?;
        if document.root().kind() != Kind::Object {
            return Err("the announcement is not a JSON object".to_owned());
        }
        convert(document.root())
    }

    pub(crate) fn list_unusable(&mut self, name: &str, reason: &str) {
        self.unusable.push(UnusableEntity { name: name.to_owned(), reason: reason.to_owned() });
    }
}

#[allow(clippy::derivable_impls, reason = "the type is generated")]
impl Default for AnnouncementDetails {
    fn default() -> Self {
        Self { area: None, device_id: None, entities: Vec::new() }
    }
}

impl AnnouncedDevice {
    pub(crate) fn new(id: &str, external_id: &str) -> Self {
        Self {
            id: id.to_owned(),
            external_id: external_id.to_owned(),
            name: None,
            manufacturer: None,
            model: None,
            firmware: None,
        }
    }
}

impl AnnouncedValue {
    pub(crate) fn new(name: &str, label: &str, unit: Option<&str>) -> Self {
        Self {
            name: name.to_owned(),
            label: shorten(label),
            unit: unit.and_then(shorten),
            is_diagnostic: false,
            decimals: None,
        }
    }
}

/// Returns a field that is only shown, such as a model. An odd one must not cost the entity.
pub(crate) fn display_text(field: Option<Value<'_>>) -> Option<String> {
    let field = field.filter(|field| matches!(field.kind(), Kind::String | Kind::Number))?;
    shorten(&field.text())
}

pub(crate) fn shorten(text: &str) -> Option<String> {
    let text = text[..text.floor_char_boundary(MAX_TEXT_BYTES)].trim();
    (!text.is_empty()).then(|| text.replace(char::is_control, " "))
}

/// The gateway checks this too, but only after the topic has been copied for each entity.
pub(crate) fn limit_topic(topic: String) -> Result<String, String> {
    if topic.len() > MAX_TOPIC_BYTES {
        return Err(format!("a topic has more than {MAX_TOPIC_BYTES} bytes"));
    }
    Ok(topic)
}
