//! Reads the options of an announcement, with their abbreviations and the base topic `~`.

use std::borrow::Cow;

use readings::document::{Kind, Value};

use crate::announcement::limit_topic;
use crate::template::{Datum, IDENTITY, MAX_TEXT_BYTES, Template};

/// What a component takes from its device's announcement, unless it has its own.
const SHARED: [&str; 3] = ["~", "state_topic", "command_topic"];
/// Options are searched one by one. The largest kind of entity has about 100.
const MAX_OPTIONS: usize = 256;

/// The fields of a JSON object by their full names, without those that are null.
pub(super) struct Options<'a>(Vec<(Cow<'a, str>, Value<'a>)>);

impl<'a> Options<'a> {
    pub(super) fn new(object: Option<Value<'a>>) -> Result<Self, String> {
        let fields = object.into_iter().flat_map(Value::fields).filter(|(_, value)| value.kind() != Kind::Null);
        let fields: Vec<_> = fields.map(|(key, value)| (expand(&key).map_or(key, Cow::Borrowed), value)).collect();
        if fields.len() > MAX_OPTIONS {
            return Err(format!("it has more than {MAX_OPTIONS} options"));
        }
        Ok(Self(fields))
    }

    /// Returns the options of an object within this one.
    pub(super) fn nested(&self, object: Value<'a>) -> Result<Self, String> {
        let mut options = Self::new(Some(object))?;
        options.0.extend(SHARED.into_iter().filter_map(|name| Some((name.into(), self.get(name)?))));
        Ok(options)
    }

    pub(super) fn get(&self, name: &str) -> Option<Value<'a>> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| *value)
    }

    /// Whether the option is this word or boolean.
    pub(super) fn is(&self, name: &str, word: &str) -> bool {
        self.get(name).is_some_and(|value| value.text().eq_ignore_ascii_case(word))
    }

    /// A single value counts as a list of one.
    pub(super) fn list(&self, name: &str) -> Vec<Value<'a>> {
        match self.get(name) {
            Some(list) if list.kind() == Kind::Array => list.children().collect(),
            single => single.into_iter().collect(),
        }
    }

    /// Numbers and booleans become the text that a template gives for them.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, String> {
        let Some(value) = self.get(name) else { return Ok(None) };
        if matches!(value.kind(), Kind::Array | Kind::Object) || value.raw().len() > MAX_TEXT_BYTES {
            return Err(format!("`{name}` must be a text of at most {MAX_TEXT_BYTES} bytes"));
        }
        Ok(Some(Datum::from_json(value).text))
    }

    pub(super) fn text_or(&self, name: &str, default: &str) -> Result<String, String> {
        Ok(self.text(name)?.unwrap_or_else(|| default.to_owned()))
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<f64>, String> {
        let parse = |value| Datum::from_json(value).to_number().ok_or_else(|| format!("`{name}` must be a number"));
        self.get(name).map(parse).transpose()
    }

    pub(super) fn topic(&self, name: &str) -> Result<Option<String>, String> {
        let Some(topic) = self.text(name)?.filter(|topic| !topic.is_empty()) else { return Ok(None) };
        let expanded = match (self.text("~")?, topic.strip_prefix('~'), topic.strip_suffix('~')) {
            (Some(base), Some(rest), _) => base + rest,
            (Some(base), _, Some(start)) => [start, &base].concat(),
            _ => topic,
        };
        limit_topic(expanded).map(Some)
    }

    pub(super) fn required_topic(&self, name: &str) -> Result<String, String> {
        self.topic(name)?.ok_or_else(|| format!("it has no `{name}`"))
    }

    /// Returns the source of a template that is supported.
    pub(super) fn template(&self, name: &str) -> Result<String, String> {
        let source = self.text(name)?.filter(|source| !source.is_empty()).unwrap_or_else(|| IDENTITY.to_owned());
        Template::parse(&source)?;
        Ok(source)
    }
}

/// Knows only the options that the plugin reads.
fn expand(abbreviation: &str) -> Option<&'static str> {
    Some(match abbreviation {
        "avty" => "availability",
        "avty_mode" => "availability_mode",
        "avty_t" => "availability_topic",
        "avty_tpl" => "availability_template",
        "bri_cmd_tpl" => "brightness_command_template",
        "bri_cmd_t" => "brightness_command_topic",
        "bri_scl" => "brightness_scale",
        "bri_stat_t" => "brightness_state_topic",
        "bri_val_tpl" => "brightness_value_template",
        "cmd_t" => "command_topic",
        "cmd_tpl" => "command_template",
        "cmps" => "components",
        "cns" => "connections",
        "dev" => "device",
        "dev_cla" => "device_class",
        "en" => "enabled_by_default",
        "ent_cat" => "entity_category",
        "exp_aft" => "expire_after",
        "ids" => "identifiers",
        "mf" => "manufacturer",
        "mdl" => "model",
        "mdl_id" => "model_id",
        "migr_discvry" => "migrate_discovery",
        "off_dly" => "off_delay",
        "on_cmd_type" => "on_command_type",
        "ops" => "options",
        "opt" => "optimistic",
        "p" => "platform",
        "pl_avail" => "payload_available",
        "pl_not_avail" => "payload_not_available",
        "pl_off" => "payload_off",
        "pl_on" => "payload_on",
        "pl_prs" => "payload_press",
        "stat_cla" => "state_class",
        "stat_off" => "state_off",
        "stat_on" => "state_on",
        "stat_t" => "state_topic",
        "stat_val_tpl" => "state_value_template",
        "sug_dsp_prc" => "suggested_display_precision",
        "sup_clrm" => "supported_color_modes",
        "sw" => "sw_version",
        "t" => "topic",
        "unit_of_meas" => "unit_of_measurement",
        "val_tpl" => "value_template",
        _ => return None,
    })
}
