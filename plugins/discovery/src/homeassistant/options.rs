//! Reads the options of an announcement, with their abbreviations and the base topic `~`.

use std::borrow::Cow;

use readings::document::{Kind, Value};

use crate::announcement::limit_topic;
use crate::template::{Datum, IDENTITY, MAX_TEXT_BYTES, Template};

/// What a component takes from its device's announcement, unless it has its own.
const SHARED: [&str; 7] = [
    "~",
    "state_topic",
    "command_topic",
    "availability_mode",
    "availability_template",
    "payload_available",
    "payload_not_available",
];
/// These exclude each other, so a component takes them only if it has neither.
const AVAILABILITY_TOPICS: [&str; 2] = ["availability", "availability_topic"];
/// Options are searched one by one. The largest kind of entity has about 100.
const MAX_OPTIONS: usize = 256;

/// The fields of a JSON object by their full names. One that is null counts as absent.
pub(super) struct Options<'a> {
    fields: Vec<(Cow<'a, str>, Value<'a>)>,
    /// The plugin's setting `contactOnWhenOpen`, which applies to every entity.
    pub(super) is_contact_on_when_open: bool,
}

impl<'a> Options<'a> {
    pub(super) fn new(object: Option<Value<'a>>) -> Result<Self, String> {
        let fields = object.into_iter().flat_map(Value::fields);
        let fields: Vec<_> = fields.map(|(key, value)| (expand(&key).map_or(key, Cow::Borrowed), value)).collect();
        if fields.len() > MAX_OPTIONS {
            return Err(format!("it has more than {MAX_OPTIONS} options"));
        }
        Ok(Self { fields, is_contact_on_when_open: false })
    }

    /// Returns the options of an object within this one.
    pub(super) fn nested(&self, object: Value<'a>) -> Result<Self, String> {
        let mut options = Self { fields: Self::new(Some(object))?.fields, ..*self };
        let has_availability = AVAILABILITY_TOPICS.iter().any(|name| options.get(name).is_some());
        let inherited = SHARED.into_iter().chain(AVAILABILITY_TOPICS.into_iter().filter(|_| !has_availability));
        options.fields.extend(inherited.filter_map(|name| Some((name.into(), self.get(name)?))));
        Ok(options)
    }

    pub(super) fn get(&self, name: &str) -> Option<Value<'a>> {
        self.fields.iter().find(|(key, value)| key == name && value.kind() != Kind::Null).map(|(_, value)| *value)
    }

    pub(super) fn is_null(&self, name: &str) -> bool {
        self.fields.iter().any(|(key, value)| key == name && value.kind() == Kind::Null)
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
        Template::check(&source)?;
        Ok(source)
    }
}

/// Knows only the options that the plugin reads.
fn expand(abbreviation: &str) -> Option<&'static str> {
    Some(match abbreviation {
        "act_t" => "action_topic",
        "act_tpl" => "action_template",
        "avty" => "availability",
        "avty_mode" => "availability_mode",
        "avty_t" => "availability_topic",
        "avty_tpl" => "availability_template",
        "bri_cmd_t" => "brightness_command_topic",
        "bri_cmd_tpl" => "brightness_command_template",
        "bri_scl" => "brightness_scale",
        "bri_stat_t" => "brightness_state_topic",
        "bri_val_tpl" => "brightness_value_template",
        "clr_temp_cmd_t" => "color_temp_command_topic",
        "clr_temp_cmd_tpl" => "color_temp_command_template",
        "clr_temp_k" => "color_temp_kelvin",
        "clr_temp_stat_t" => "color_temp_state_topic",
        "clr_temp_val_tpl" => "color_temp_value_template",
        "cmd_t" => "command_topic",
        "cmd_tpl" => "command_template",
        "cmps" => "components",
        "cns" => "connections",
        "cod_form" => "code_format",
        "curr_hum_t" => "current_humidity_topic",
        "curr_hum_tpl" => "current_humidity_template",
        "curr_temp_t" => "current_temperature_topic",
        "curr_temp_tpl" => "current_temperature_template",
        "dev" => "device",
        "dev_cla" => "device_class",
        "dir_cmd_t" => "direction_command_topic",
        "dir_cmd_tpl" => "direction_command_template",
        "dir_stat_t" => "direction_state_topic",
        "dir_val_tpl" => "direction_value_template",
        "en" => "enabled_by_default",
        "ent_cat" => "entity_category",
        "exp_aft" => "expire_after",
        "fan_mode_cmd_t" => "fan_mode_command_topic",
        "fan_mode_cmd_tpl" => "fan_mode_command_template",
        "fan_mode_stat_t" => "fan_mode_state_topic",
        "fan_mode_stat_tpl" => "fan_mode_state_template",
        "hs_cmd_t" => "hs_command_topic",
        "hs_cmd_tpl" => "hs_command_template",
        "hs_stat_t" => "hs_state_topic",
        "hs_val_tpl" => "hs_value_template",
        "hum_cmd_t" => "target_humidity_command_topic",
        "hum_cmd_tpl" => "target_humidity_command_template",
        "hum_stat_t" => "target_humidity_state_topic",
        "hum_state_tpl" => "target_humidity_state_template",
        "ids" => "identifiers",
        "l_ver_t" => "latest_version_topic",
        "l_ver_tpl" => "latest_version_template",
        "max_hum" => "max_humidity",
        "max_k" => "max_kelvin",
        "max_mirs" => "max_mireds",
        "mdl" => "model",
        "mdl_id" => "model_id",
        "mf" => "manufacturer",
        "migr_discvry" => "migrate_discovery",
        "min_hum" => "min_humidity",
        "min_k" => "min_kelvin",
        "min_mirs" => "min_mireds",
        "mode_cmd_t" => "mode_command_topic",
        "mode_cmd_tpl" => "mode_command_template",
        "mode_stat_t" => "mode_state_topic",
        "mode_stat_tpl" => "mode_state_template",
        "off_dly" => "off_delay",
        "on_cmd_type" => "on_command_type",
        "ops" => "options",
        "opt" => "optimistic",
        "osc_cmd_t" => "oscillation_command_topic",
        "osc_cmd_tpl" => "oscillation_command_template",
        "osc_stat_t" => "oscillation_state_topic",
        "osc_val_tpl" => "oscillation_value_template",
        "p" => "platform",
        "pct_cmd_t" => "percentage_command_topic",
        "pct_cmd_tpl" => "percentage_command_template",
        "pct_stat_t" => "percentage_state_topic",
        "pct_val_tpl" => "percentage_value_template",
        "pl" => "payload",
        "pl_avail" => "payload_available",
        "pl_cls" => "payload_close",
        "pl_lock" => "payload_lock",
        "pl_not_avail" => "payload_not_available",
        "pl_off" => "payload_off",
        "pl_on" => "payload_on",
        "pl_open" => "payload_open",
        "pl_osc_off" => "payload_oscillation_off",
        "pl_osc_on" => "payload_oscillation_on",
        "pl_prs" => "payload_press",
        "pl_stop" => "payload_stop",
        "pl_unlk" => "payload_unlock",
        "pos" => "reports_position",
        "pos_clsd" => "position_closed",
        "pos_open" => "position_open",
        "pos_t" => "position_topic",
        "pos_tpl" => "position_template",
        "pow_cmd_t" => "power_command_topic",
        "pow_cmd_tpl" => "power_command_template",
        "pr_mode_cmd_t" => "preset_mode_command_topic",
        "pr_mode_cmd_tpl" => "preset_mode_command_template",
        "pr_mode_stat_t" => "preset_mode_state_topic",
        "pr_mode_val_tpl" => "preset_mode_value_template",
        "pr_modes" => "preset_modes",
        "rgb_cmd_t" => "rgb_command_topic",
        "rgb_cmd_tpl" => "rgb_command_template",
        "rgb_stat_t" => "rgb_state_topic",
        "rgb_val_tpl" => "rgb_value_template",
        "rgbw_cmd_t" => "rgbw_command_topic",
        "rgbw_cmd_tpl" => "rgbw_command_template",
        "rgbw_stat_t" => "rgbw_state_topic",
        "rgbw_val_tpl" => "rgbw_value_template",
        "rgbww_cmd_t" => "rgbww_command_topic",
        "rgbww_cmd_tpl" => "rgbww_command_template",
        "rgbww_stat_t" => "rgbww_state_topic",
        "rgbww_val_tpl" => "rgbww_value_template",
        "sa" => "suggested_area",
        "set_pos_t" => "set_position_topic",
        "set_pos_tpl" => "set_position_template",
        "spd_rng_max" => "speed_range_max",
        "spd_rng_min" => "speed_range_min",
        "stat_cla" => "state_class",
        "stat_clsd" => "state_closed",
        "stat_jam" => "state_jammed",
        "stat_locked" => "state_locked",
        "stat_locking" => "state_locking",
        "stat_off" => "state_off",
        "stat_on" => "state_on",
        "stat_open" => "state_open",
        "stat_opening" => "state_opening",
        "stat_t" => "state_topic",
        "stat_unlocked" => "state_unlocked",
        "stat_unlocking" => "state_unlocking",
        "stat_val_tpl" => "state_value_template",
        "stype" => "subtype",
        "sug_dsp_prc" => "suggested_display_precision",
        "sup_clrm" => "supported_color_modes",
        "sw" => "sw_version",
        "swing_h_mode_cmd_t" => "swing_horizontal_mode_command_topic",
        "swing_h_mode_cmd_tpl" => "swing_horizontal_mode_command_template",
        "swing_h_mode_stat_t" => "swing_horizontal_mode_state_topic",
        "swing_h_mode_stat_tpl" => "swing_horizontal_mode_state_template",
        "swing_h_modes" => "swing_horizontal_modes",
        "swing_mode_cmd_t" => "swing_mode_command_topic",
        "swing_mode_cmd_tpl" => "swing_mode_command_template",
        "swing_mode_stat_t" => "swing_mode_state_topic",
        "swing_mode_stat_tpl" => "swing_mode_state_template",
        "t" => "topic",
        "temp_cmd_t" => "temperature_command_topic",
        "temp_cmd_tpl" => "temperature_command_template",
        "temp_hi_cmd_t" => "temperature_high_command_topic",
        "temp_hi_cmd_tpl" => "temperature_high_command_template",
        "temp_hi_stat_t" => "temperature_high_state_topic",
        "temp_hi_stat_tpl" => "temperature_high_state_template",
        "temp_lo_cmd_t" => "temperature_low_command_topic",
        "temp_lo_cmd_tpl" => "temperature_low_command_template",
        "temp_lo_stat_t" => "temperature_low_state_topic",
        "temp_lo_stat_tpl" => "temperature_low_state_template",
        "temp_stat_t" => "temperature_state_topic",
        "temp_stat_tpl" => "temperature_state_template",
        "temp_unit" => "temperature_unit",
        "tilt_cmd_t" => "tilt_command_topic",
        "tilt_cmd_tpl" => "tilt_command_template",
        "tilt_status_t" => "tilt_status_topic",
        "tilt_status_tpl" => "tilt_status_template",
        "unit_of_meas" => "unit_of_measurement",
        "val_tpl" => "value_template",
        "xy_cmd_t" => "xy_command_topic",
        "xy_cmd_tpl" => "xy_command_template",
        "xy_stat_t" => "xy_state_topic",
        "xy_val_tpl" => "xy_value_template",
        _ => return None,
    })
}
