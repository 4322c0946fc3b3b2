//! Recognizes two inputs that read one family of devices together, and therefore share values on purpose.
//!
//! Some devices report a value in two kinds of message: periodically in one, and at each change in the other. An input
//! has one topic filter, so such devices need two inputs.

use serde_json::Value;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_server::mqtt::topics::filters_overlap;

/// An input whose decoder has the setting `family`.
pub(crate) struct FamilyReader {
    plugin: String,
    family: String,
    filter: String,
}

impl FamilyReader {
    pub(crate) fn new(decoder: &PluginRef, filter: &str) -> Option<Self> {
        let settings: Value = serde_json::from_str(decoder.settings.as_str()).ok()?;
        let family = settings["family"].as_str()?.to_owned();
        Some(Self { plugin: decoder.plugin.clone(), family, filter: filter.to_owned() })
    }

    /// Whether the inputs read different kinds of message of one family. Filters with the same last level read the same
    /// kind under two prefixes, where a shared value means that two devices have one name.
    pub(super) fn complements(&self, other: &Self) -> bool {
        self.plugin == other.plugin
            && self.family == other.family
            && !filters_overlap(&self.filter, &other.filter)
            && self.filter.rsplit('/').next() != other.filter.rsplit('/').next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(plugin: &str, family: &str, filter: &str) -> FamilyReader {
        FamilyReader { plugin: plugin.into(), family: family.into(), filter: filter.into() }
    }

    #[test]
    fn only_other_messages_of_the_same_family_complement_an_input() {
        let periodic = reader("json", "tasmota", "tele/+/+");
        assert!(periodic.complements(&reader("json", "tasmota", "stat/+/RESULT")));
        assert!(!periodic.complements(&reader("mine", "tasmota", "stat/+/RESULT")));
        assert!(!periodic.complements(&reader("json", "shelly", "stat/+/RESULT")));
        assert!(!periodic.complements(&reader("json", "tasmota", "tele/+/STATE")));
        assert!(!periodic.complements(&reader("json", "tasmota", "barn/tele/+/+")));
    }
}
