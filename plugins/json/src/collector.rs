//! Walks a payload, and collects its series, its events, and its on/off, text and unavailable values.

use std::borrow::Cow;

use readings::discrete::{DiscreteValue, NamedValues};
use readings::document::{Kind, Value};
use readings::family::{Family, Layout, shelly_conditions, shelly_event};
use readings::measurement::{MAX_SERIES, Measurement, push_key, selector, series_name};
use readings::no_value::{NamedNumber, is_marked_invalid, is_momentary};
use readings::number;
use readings::text::{boolean, is_no_reading};

use crate::message::MessageState;
use crate::unit_fields::UnitFields;
use crate::value_objects::{FieldRole, FieldRoles, ObjectUnit};
use crate::values::{LeftOut, last_word};

/// Few names are longer, so their buffers rarely grow.
const USUAL_NAME_BYTES: usize = 48;

/// The type and the text of an event.
pub(crate) type Event<'a> = (String, Cow<'a, str>);

/// One measurement, and the other results that have its device and time.
#[derive(Default)]
pub(crate) struct Collected<'a> {
    pub(crate) measurement: Measurement,
    pub(crate) events: Vec<Event<'a>>,
    pub(crate) discrete: NamedValues,
}

/// How a payload has written a number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Json,
    /// As a text that a setting reads.
    Text,
    /// As a text that is read by default.
    TextByDefault,
}

/// A series that is added after the others.
struct DeferredSeries {
    fragment: String,
    series: String,
    number: String,
    unit: Option<String>,
}

/// Walks one object of a payload.
pub(crate) struct Collector<'a, 'b> {
    state: &'b mut MessageState<'a>,
    /// The values that name the device, the type and the time.
    skipped: &'b [Option<Value<'a>>],
    /// The name for the field `value` of the outermost object.
    outermost_name: &'b str,
    fragment: String,
    series: String,
    /// Whether the current value is not a reading in the protocol that the topic suggests.
    is_suspect: bool,
    /// Whether the device has marked the numbers of the current object as invalid.
    is_marked_invalid: bool,
    /// The nearest unit that the payload has in another field, on the way to the current value.
    object_unit: Option<ObjectUnit<'a>>,
    /// Version 0.5 left out the texts that are now read by default. They come last, so that they take no other's name.
    deferred: Vec<DeferredSeries>,
    collected: Collected<'a>,
}

impl<'a, 'b> Collector<'a, 'b> {
    pub(crate) fn new(state: &'b mut MessageState<'a>, skipped: &'b [Option<Value<'a>>]) -> Self {
        Self {
            state,
            skipped,
            outermost_name: "",
            fragment: String::with_capacity(USUAL_NAME_BYTES),
            series: String::with_capacity(USUAL_NAME_BYTES),
            is_suspect: false,
            is_marked_invalid: false,
            object_unit: None,
            deferred: Vec::new(),
            collected: Collected::default(),
        }
    }

    /// `name` is the fragment if neither the topic's layout nor `root` has one.
    pub(crate) fn collect(mut self, root: Value<'a>, name: &'b str) -> Result<Collected<'a>, String> {
        if let Some(Layout { fragment: Some(fragment), path, has_readings, .. }) = self.state.layout {
            push_key(fragment, &mut self.fragment);
            let mut last_key: &str = fragment;
            for key in path.split('/').filter(|key| !key.is_empty()) {
                push_key(key, &mut self.series);
                last_key = key;
            }
            if has_readings(fragment, fragment) {
                self.visit(last_key, root)?;
            }
        } else if root.kind() == Kind::Object {
            self.outermost_name = name;
            self.visit_fields(None, root)?;
        } else {
            self.visit_fragment(name, root)?;
        }
        for DeferredSeries { fragment, series, number, unit } in &self.deferred {
            self.collected.measurement.add((fragment, series), number, unit.as_deref(), &mut self.state.budget)?;
        }
        Ok(self.collected)
    }

    /// `object_key` is `None` for the outermost object, whose keys are the fragments.
    fn visit_fields(&mut self, object_key: Option<&str>, object: Value<'a>) -> Result<(), String> {
        let reads_value_objects = self.state.decoder.reads_value_objects;
        let roles = FieldRoles::new(object);
        // In a family, a field such as `temperature_unit` sets the device's display, and not the unit of its reports.
        let has_unit_fields =
            self.state.may_have_unit_fields && self.state.layout.is_none() && self.state.guessed.is_none();
        let unit_fields = if has_unit_fields { UnitFields::find(object) } else { UnitFields::default() };
        for (key, field) in object.fields() {
            let (is_value, unit) = match roles.get(&key, field) {
                FieldRole::Unit if reads_value_objects => continue,
                FieldRole::Value(unit) => (true, unit),
                FieldRole::Unit | FieldRole::Other => (false, None),
            };
            let unit = unit.or_else(|| {
                let for_all_sensors = self.state.tasmota_units.get(&key).map(Cow::Borrowed);
                for_all_sensors.or_else(|| unit_fields.get(&key)).map(ObjectUnit::Valid)
            });
            let outer_unit = unit.map(|unit| self.object_unit.replace(unit));
            match object_key {
                Some(object_key) if is_value && reads_value_objects => self.visit(object_key, field)?,
                None if is_value && self.takes_outermost_name(object, field) => {
                    self.state.has_unnamed_value = true;
                    self.visit_fragment(self.outermost_name, field)?;
                }
                _ => self.visit_named(object_key.is_none(), &key, field)?,
            }
            if let Some(outer_unit) = outer_unit {
                self.object_unit = outer_unit;
            }
        }
        Ok(())
    }

    /// Whether the field `value` of the outermost object is named like a bare number. Another field may have that name.
    fn takes_outermost_name(&self, object: Value<'a>, field: Value<'a>) -> bool {
        self.state.decoder.names_outermost_value
            && !matches!(field.kind(), Kind::Object | Kind::Array)
            && object.field(self.outermost_name).is_none()
    }

    /// Visits a field whose key becomes the fragment, or else a part of the series.
    fn visit_named(&mut self, is_fragment: bool, key: &str, value: Value<'a>) -> Result<(), String> {
        if is_fragment {
            return self.visit_fragment(key, value);
        }
        let length = self.series.len();
        push_key(key, &mut self.series);
        self.visit_field(key, value)?;
        self.series.truncate(length);
        Ok(())
    }

    fn visit_fragment(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        if self.state.decoder.family == Some(Family::Shelly) && key == "events" {
            for (component, text) in value.children().filter_map(shelly_event) {
                self.collected.discrete.push((component.clone(), DiscreteValue::text(&text)));
                self.collected.events.push((component, text));
            }
            return Ok(());
        }
        self.fragment.clear();
        push_key(key, &mut self.fragment);
        self.visit_field(key, value)
    }

    fn visit_field(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        let has_readings = |layout: &Layout<'_>| (layout.has_readings)(&self.fragment, key);
        if !self.state.layout.is_none_or(has_readings) {
            return Ok(());
        }
        let was_suspect = self.is_suspect;
        self.is_suspect |= !self.state.guessed.is_none_or(|(_, layout)| has_readings(layout));
        self.visit(key, value)?;
        self.is_suspect = was_suspect;
        Ok(())
    }

    /// `key` is the last key on the way to the value that is not an index.
    fn visit(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        let length = self.series.len();
        let is_shelly = self.state.decoder.family == Some(Family::Shelly);
        if is_shelly && let Some(conditions) = shelly_conditions(key, value) {
            push_key("0", &mut self.series);
            let is_read = self.read_conditions(&conditions, value);
            self.series.truncate(length);
            if is_read {
                return Ok(());
            }
        }
        match value.kind() {
            Kind::Object => {
                let was_marked_invalid = self.is_marked_invalid;
                self.is_marked_invalid |= is_shelly && is_marked_invalid(value);
                self.visit_fields(Some(key), value)?;
                self.is_marked_invalid = was_marked_invalid;
            }
            Kind::Array => {
                for (index, child) in value.children().enumerate() {
                    push_key(&index.to_string(), &mut self.series);
                    self.visit(key, child)?;
                    self.series.truncate(length);
                }
            }
            _ => self.visit_scalar(key, value)?,
        }
        Ok(())
    }

    fn visit_scalar(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        let rules = &self.state.decoder.rules;
        let (fragment, series) = names(&self.fragment, &self.series);
        rules.watched.observe(fragment, series, &mut self.state.usage);
        if self.skipped.iter().flatten().any(|skipped| skipped.is_same(value)) {
            return Ok(());
        }
        if value.kind() == Kind::Number {
            self.state.budget.count_number()?;
        }
        if !rules.keeps(fragment, series) {
            return Ok(());
        }
        if value.kind() == Kind::Null {
            return self.leave_out(key, value, LeftOut::Unavailable);
        }
        if !self.state.decoder.commands.is_empty()
            && let Some(reported) = self.read_settable(key, value)
        {
            self.add_discrete(reported);
            return Ok(());
        }
        match value.kind() {
            Kind::Number if number::is_finite(value.raw()) => self.add(key, value.raw(), None, Spelling::Json),
            Kind::Number => self.leave_out(key, value, LeftOut::NotFinite),
            _ => self.visit_text(key, value),
        }
    }

    /// Reads a value that a command sets, if the usual rules would not give what confirms the command. They would turn
    /// the choice `off` into 0, for example, and refuse a bare `ON`.
    fn read_settable(&self, key: &str, value: Value<'a>) -> Option<DiscreteValue> {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        let command = decoder.commands.for_value(decoder.rules.rename(fragment, series))?;
        if decoder.rules.is_event(fragment, series) {
            return None;
        }
        let text = value.text();
        if let Some(text) = command.read_text(&text) {
            return Some(DiscreteValue::text(text));
        }
        let is_on = command.read_on_off(&text)?;
        let is_series = decoder.values.is_series_by_setting(key, &text, value.kind() == Kind::String);
        (!is_series).then_some(DiscreteValue::OnOff(is_on))
    }

    fn visit_text(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        // A button's action can be `on`, but it is not a state.
        let is_action = decoder.family.is_some() && key.eq_ignore_ascii_case("action");
        if is_action || decoder.rules.is_event(fragment, series) {
            self.add_event(value);
            return Ok(());
        }
        if value.kind() == Kind::String && decoder.values.ignores_string(key) {
            return Ok(());
        }
        let text = value.text();
        let is_quoted = value.kind() == Kind::String;
        match decoder.values.read(key, &text, is_quoted) {
            Ok(number) => {
                self.state.budget.count_number()?;
                let is_by_default = decoder.values.is_read_by_default(&text, &number, is_quoted);
                self.add(
                    key,
                    &number.json,
                    number.unit,
                    if is_by_default { Spelling::TextByDefault } else { Spelling::Text },
                )
            }
            // Such as a cover that has stopped halfway.
            Err(LeftOut::Text) if decoder.family.is_some() && key == "state" => {
                self.add_event(value);
                Ok(())
            }
            Err(reason) => self.leave_out(key, value, reason),
        }
    }

    fn add(&mut self, key: &str, number: &str, written_unit: Option<&str>, spelling: Spelling) -> Result<(), String> {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        if self.is_suspect
            && let Some((family, _)) = self.state.guessed
        {
            self.state.suggest_family(family, &|| {
                format!("`{}` is stored, but is not a reading", selector(fragment, series))
            });
        }
        let object_unit = self.object_unit.as_ref().and_then(ObjectUnit::text);
        let unit = self.unit(key, written_unit.or(object_unit));
        // The last key does not always name the quantity, as in `ext_temperature/0`.
        let key = if key == "value" || key.starts_with(|char: char| char.is_ascii_digit()) { fragment } else { key };
        let is_marked_invalid = self.is_marked_invalid && spelling == Spelling::Json;
        let named = NamedNumber { json: number, key, unit, family: decoder.family, is_marked_invalid };
        if let Some(fault) = named.fault().filter(|_| !decoder.keeps_error_codes) {
            let reason = || [&fault, ", or set `keepErrorCodes` to true"].concat();
            self.state.notices.left_out("number", &selector(fragment, series), &reason);
            self.add_unavailable();
            return Ok(());
        }
        if let Some(lost) = self.object_unit.as_ref().filter(|_| unit.is_none() && !self.is_suspect) {
            lost.report_lost(&selector(fragment, series), &mut self.state.notices);
        }
        let (fragment, series) = decoder.rules.rename(fragment, series);
        // Beyond the limit, the message fails anyway.
        if spelling == Spelling::TextByDefault && self.deferred.len() < MAX_SERIES {
            self.deferred.push(DeferredSeries {
                fragment: fragment.to_owned(),
                series: series.to_owned(),
                number: number.to_owned(),
                unit: unit.map(str::to_owned),
            });
            return Ok(());
        }
        self.collected.measurement.add((fragment, series), number, unit, &mut self.state.budget)
    }

    fn unit<'u>(&self, key: &str, written: Option<&'u str>) -> Option<&'u str>
    where
        'a: 'u,
    {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        let unit = decoder.rules.unit(fragment, series).or(written);
        unit.or_else(|| decoder.family?.unit(fragment, series, key))
    }

    /// See [`shelly_conditions`]. Returns false if the settings make events or numbers of the list's elements.
    fn read_conditions(&mut self, conditions: &str, list: Value<'a>) -> bool {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        let is_event = decoder.rules.is_event(fragment, series);
        if list.children().any(|element| is_event || decoder.values.is_series_by_setting("", &element.text(), true)) {
            return false;
        }
        decoder.rules.watched.observe(fragment, series, &mut self.state.usage);
        if decoder.rules.keeps(fragment, series) {
            self.add_discrete(DiscreteValue::text(conditions));
        }
        true
    }

    fn add_event(&mut self, value: Value<'a>) {
        let text = value.text();
        if is_no_reading(text.trim_ascii()) {
            return;
        }
        self.add_discrete(DiscreteValue::text(&text));
        self.collected.events.push((self.renamed(), text));
    }

    fn add_discrete(&mut self, value: DiscreteValue) {
        if self.state.remaining_discrete > 0 && !self.is_suspect {
            self.state.remaining_discrete -= 1;
            self.collected.discrete.push((self.renamed(), value));
        }
    }

    /// The name is the one that a number would have.
    fn add_unavailable(&mut self) {
        if self.state.remaining_unavailable > 0 && !self.is_suspect {
            self.state.remaining_unavailable -= 1;
            let (fragment, series) = names(&self.fragment, &self.series);
            let (fragment, series) = self.state.decoder.rules.rename(fragment, series);
            self.collected.discrete.push((series_name(fragment, series), DiscreteValue::Unavailable));
        }
    }

    /// Whether the lack of the current value says that a reading has failed.
    fn is_failed_reading(&self, key: &str, value: Value<'a>, reason: LeftOut) -> bool {
        let decoder = self.state.decoder;
        let (fragment, series) = names(&self.fragment, &self.series);
        let mut pointers = decoder.target.pointers.iter().chain(&decoder.time);
        if is_momentary(key) || decoder.rules.is_event(fragment, series) || pointers.any(|own| own.last_key() == key) {
            return false;
        }
        if reason != LeftOut::Blank || self.object_unit.is_some() || self.unit(key, None).is_some() {
            return true;
        }
        // A whole payload has no quotes that would tell a text from a number.
        if value.is_same(self.state.payload) {
            return decoder.family == Some(Family::Victron);
        }
        value.kind() == Kind::Unquoted || decoder.values.numeric_strings == Some(true)
    }

    /// The name of the current value, after `rename`.
    fn renamed(&self) -> String {
        let (fragment, series) = names(&self.fragment, &self.series);
        let (fragment, series) = self.state.decoder.rules.rename(fragment, series);
        selector(fragment, series).into_owned()
    }

    /// Reports a value that gives no series. If it is the whole payload and not JSON, the message is a fault, because
    /// the input may have the wrong decoder.
    fn leave_out(&mut self, key: &str, value: Value<'a>, reason: LeftOut) -> Result<(), String> {
        let family = self.state.decoder.family;
        if family.is_none() {
            self.state.check_plain_payload(value, reason)?;
        }
        let word = last_word(key);
        if !reason.is_reading(word) {
            return Ok(());
        }
        let has_no_value = matches!(reason, LeftOut::Unavailable | LeftOut::Blank | LeftOut::NotFinite);
        if has_no_value && self.is_failed_reading(key, value, reason) {
            self.add_unavailable();
        }
        if matches!(reason, LeftOut::OnOff | LeftOut::Text) {
            let text = value.text();
            let text = text.trim_ascii();
            let is_on = if reason == LeftOut::OnOff { boolean(text) } else { None };
            self.add_discrete(is_on.map_or_else(|| DiscreteValue::text(text), DiscreteValue::OnOff));
        }
        let is_expected = match (family, reason) {
            (_, LeftOut::Unavailable | LeftOut::Blank) => true,
            // ESPHome's way of saying that a sensor has no value.
            (Some(Family::EspHome), LeftOut::NotFinite) => true,
            (Some(Family::EspHome), _) => false,
            // The other families report their configuration as text.
            (Some(_), LeftOut::Text) => word != "state",
            _ => self.is_suspect,
        };
        if !is_expected {
            let (fragment, series) = names(&self.fragment, &self.series);
            let name = selector(fragment, series);
            self.state.notices.left_out(reason.subject(), &name, &|| reason.explain(&value.text()));
        }
        Ok(())
    }
}

/// A value directly in the payload has its key as both names.
fn names<'a>(fragment: &'a str, series: &'a str) -> (&'a str, &'a str) {
    (fragment, if series.is_empty() { fragment } else { series })
}
