//! The readings of one quantity of one sensor in a file, and the values that their names suggest.

use super::cells::CellSurvey;
use super::labels::{self, DEVICE_COLUMNS, ENTITY_COLUMNS, FIELD_COLUMNS, Label, MEASUREMENT_COLUMNS};
use super::rows::is_one_of;
use super::units;

/// InfluxDB 2 names the result of a query in this label. It tells series apart, but names no device.
const RESULT: &str = "result";
const DEFAULT_RESULT: &str = "_result";

/// One column of the rows that have the same labels.
pub struct Series {
    /// Unique in the file: the labels, and the header unless that is a word such as `value`.
    pub name: String,
    pub(super) header: String,
    /// The header without a unit or labels.
    pub(super) column: String,
    labels: Vec<Label>,
    /// From the header, or from a row of units below it.
    pub(super) unit: String,
    pub(super) survey: CellSurvey,
}

impl Series {
    pub(super) fn new(header: &str, unit_below: &str, row_labels: &[Label]) -> Self {
        let (column, header_labels) = labels::split_header(header);
        let (column, unit) = units::split_header(column);
        let mut labels = row_labels.to_vec();
        labels.retain(|(key, text)| key != RESULT || text != DEFAULT_RESULT);
        labels.sort_by_key(|(key, _)| (!is_one_of(key, MEASUREMENT_COLUMNS), is_one_of(key, FIELD_COLUMNS)));
        let is_generic = labels::is_generic_value(column) && !labels.is_empty();
        let mut words: Vec<&str> = labels.iter().map(|(_, text)| text.as_str()).collect();
        if !is_generic {
            words.push(header);
        }
        let name = words.join(" ");
        labels.extend(header_labels);
        let mut series = Self {
            name,
            header: header.to_owned(),
            column: column.to_owned(),
            labels,
            unit: if unit_below.is_empty() { unit } else { unit_below }.to_owned(),
            survey: CellSurvey::default(),
        };
        // Home Assistant writes to InfluxDB with the unit as the measurement.
        if series.unit.is_empty() && series.quantity().is_none() {
            let measurement = series.label(MEASUREMENT_COLUMNS).filter(|text| units::is_known(text));
            series.unit = measurement.unwrap_or_default().to_owned();
        }
        series
    }

    /// The header of its column as it is written, and without a unit.
    pub fn headers(&self) -> [&str; 2] {
        [&self.header, &self.column]
    }

    /// How many of its cells are numbers.
    pub fn number_count(&self) -> usize {
        self.survey.number_count
    }

    /// How many of its cells are numbers, on, off or a text.
    pub fn value_count(&self) -> usize {
        self.survey.number_count + self.survey.on_off_count + self.survey.text_count
    }

    /// Whether the file has a row for each reading, and may have other sensors in the same column.
    pub fn has_labels(&self) -> bool {
        !self.labels.is_empty()
    }

    fn label(&self, keys: &[&str]) -> Option<&str> {
        let find = |wanted: &&str| self.labels.iter().find(|(key, _)| key == wanted);
        keys.iter().find_map(find).map(|(_, text)| text.as_str())
    }

    /// What is measured, unless the file only says `value`.
    pub fn quantity(&self) -> Option<&str> {
        let field =
            self.label(FIELD_COLUMNS).filter(|_| self.column.is_empty() || labels::is_generic_value(&self.column));
        Some(field.unwrap_or(&self.column)).filter(|name| !name.is_empty() && !labels::is_generic_value(name))
    }

    /// InfluxDB's measurement, if it may say what is measured.
    fn measurement(&self) -> Option<&str> {
        self.label(MEASUREMENT_COLUMNS).filter(|text| !units::is_known(text))
    }

    /// Home Assistant's entity id without its domain.
    fn entity(&self) -> Option<&str> {
        self.label(ENTITY_COLUMNS).map(|id| id.split_once(['.', ':']).map_or(id, |(_, name)| name))
    }

    /// The labels that may name a device.
    fn tags(&self) -> impl Iterator<Item = &str> {
        let other_columns = [MEASUREMENT_COLUMNS, FIELD_COLUMNS, ENTITY_COLUMNS, &[RESULT]];
        let tags = self.labels.iter().filter(move |(key, _)| !other_columns.iter().any(|keys| is_one_of(key, keys)));
        tags.map(|(_, text)| text.as_str())
    }

    /// The results of [`match_key`] for the values that this series names by both their device and their name.
    pub fn match_keys(&self) -> Vec<String> {
        let quantity = self.quantity();
        let mut keys = Vec::from_iter(quantity.map(|name| match_key("", name)));
        let has_tags = self.tags().chain(self.entity()).next().is_some();
        for subject in self.tags().chain(self.entity()).chain(self.measurement().filter(|_| !has_tags)) {
            // A topic such as `tele/plug/SENSOR` has the device at any level.
            let devices = [subject].into_iter().chain(subject.split('/'));
            if let Some(name) = quantity.or(self.measurement()) {
                keys.extend(devices.map(|device| match_key(device, name)));
            }
            if quantity.is_none() {
                keys.push(match_key(subject, &self.column));
                let ends = subject.match_indices('/').map(|(slash, _)| &subject[slash..]);
                keys.extend([subject].into_iter().chain(ends).map(|address| match_key("", address)));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// A device and a name for a new value. `device` replaces the one that the labels suggest.
    pub fn proposal(&self, device: Option<&str>) -> Option<(String, String)> {
        let tags = Vec::from_iter(self.tags()).join("-");
        let tagged = self.label(DEVICE_COLUMNS).or(Some(tags.as_str()).filter(|tags| !tags.is_empty()));
        let (own_device, value) = match (self.entity(), tagged, self.quantity()) {
            (Some(entity), _, Some(quantity)) => (Some(entity), quantity),
            (Some(entity), _, None) if device.is_some() => (None, entity),
            (Some(entity), _, None) => split_off_value(entity, '_'),
            (None, Some(tagged), Some(quantity)) => (Some(tagged), quantity),
            (None, Some(topic), None) if topic.contains('/') => split_off_value(topic, '/'),
            (None, Some(tagged), None) => (Some(tagged), self.measurement().unwrap_or("value")),
            (None, None, Some(address)) if address.contains('/') => split_off_value(address, '/'),
            (None, None, Some(quantity)) => (self.measurement(), quantity),
            (None, None, None) => (None, self.measurement().unwrap_or("value")),
        };
        let is_prose = value.contains(' ') || (value == self.column && !self.unit.is_empty());
        let value = if is_prose { match_key("", value) } else { value.to_owned() };
        let device = device.or(own_device).filter(|device| !device.is_empty() && !value.is_empty())?;
        Some((device.to_owned(), value))
    }
}

fn split_off_value(name: &str, separator: char) -> (Option<&str>, &str) {
    let (device, value) = name.rsplit_once(separator).unwrap_or((name, "value"));
    (Some(device), value)
}

/// Joins the words of a device and a value in lower case, so that `Inside/temperature` equals `inside_temperature`.
pub fn match_key(device: &str, value: &str) -> String {
    let words = [device, value].into_iter().flat_map(|name| name.split(|char: char| !char.is_alphanumeric()));
    Vec::from_iter(words.filter(|word| !word.is_empty())).join("_").to_lowercase()
}
