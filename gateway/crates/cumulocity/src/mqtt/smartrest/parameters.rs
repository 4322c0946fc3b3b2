//! The parameters of a row.

use std::slice::Iter;

use tidegate_base::time::timestamps;

use super::TargetDevice;
use super::csv::CsvField;
use super::decimal_comma::{SplitNumber, not_a_number};
use super::excerpt::quoted_excerpt;
use super::json_builder::{JsonBuilder, to_json_number};
use super::task::{ApiCall, RowTask};

/// The fields that follow a row's template number, read from left to right.
pub(super) struct RowParameters<'r> {
    fields: Iter<'r, CsvField<'r>>,
    /// The field that was read last.
    last_field: Option<&'r CsvField<'r>>,
    /// The device that the row applies to.
    pub(super) device: &'r TargetDevice,
    /// The time at which the row arrived.
    pub(super) now: &'r str,
    /// The text in the position of the time, if it was not a valid time.
    invalid_time: Option<&'r str>,
    /// A value with the unit `1`, which may also be a number with a decimal comma.
    ambiguous_unit: Option<SplitNumber<'r>>,
}

impl<'r> RowParameters<'r> {
    pub(super) fn new(fields: &'r [CsvField<'r>], device: &'r TargetDevice, now: &'r str) -> Self {
        Self { fields: fields.iter(), last_field: None, device, now, invalid_time: None, ambiguous_unit: None }
    }

    /// Returns the next field, or `None` if it is empty.
    pub(super) fn next_text(&mut self) -> Option<&'r str> {
        self.last_field = self.fields.next();
        self.last_field.map(|field| &**field).filter(|text| !text.is_empty())
    }

    /// The fields that have not been read yet.
    pub(super) fn unread(&self) -> &'r [CsvField<'r>] {
        self.fields.as_slice()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.unread().is_empty()
    }

    pub(super) fn next_required(&mut self, name: &str) -> Result<&'r str, String> {
        self.next_text().ok_or_else(|| format!("the parameter '{name}' is missing"))
    }

    pub(super) fn next_number(&mut self, name: &str) -> Result<Option<String>, String> {
        let number = |text| to_json_number(text).ok_or_else(|| not_a_number(name, text));
        self.next_text().map(number).transpose()
    }

    pub(super) fn next_required_number(&mut self, name: &str) -> Result<String, String> {
        self.next_number(name)?.ok_or_else(|| format!("the parameter '{name}' is missing"))
    }

    /// Reads a time. Falls back to the arrival time if it is missing or invalid, so that no data is lost.
    pub(super) fn next_time(&mut self) -> &'r str {
        let Some(text) = self.next_text() else { return self.now };
        if timestamps::parse_partial(text).is_ok() {
            return text;
        }
        self.invalid_time = Some(text);
        self.now
    }

    /// Like [`RowParameters::next_time`], directly after the number `name`.
    pub(super) fn time_after(&mut self, name: &str) -> Result<&'r str, String> {
        match self.split_number() {
            Some(split) if !split.ends_with_timestamp() => Err(split.error(name)),
            _ => Ok(self.next_time()),
        }
    }

    /// Reads the unit directly after the number `name`.
    pub(super) fn unit_after(&mut self, name: &str) -> Result<Option<&'r str>, String> {
        match self.split_number() {
            // `1` is the standard unit of counts and ratios.
            Some(split) if split.fraction == "1" => self.ambiguous_unit = Some(split),
            Some(split) => return Err(format!("{}; a numeric unit needs quotes", split.error(name))),
            None => {}
        }
        Ok(self.next_text())
    }

    /// Refuses a row such as `200,f,s,21,1,C`, in which the real unit has moved to the position of the time.
    pub(super) fn refuse_shifted_unit(&self, name: &str) -> Result<(), String> {
        let is_unit = self.invalid_time.is_some_and(|text| !text.starts_with(|first: char| first.is_ascii_digit()));
        self.ambiguous_unit.filter(|_| is_unit).map_or(Ok(()), |split| Err(split.error(name)))
    }

    /// Refuses digits after the number `name` that was just read, where the template expects no number.
    pub(super) fn refuse_decimal_comma(&self, name: &str) -> Result<(), String> {
        self.split_number().map_or(Ok(()), |split| Err(split.error(name)))
    }

    fn split_number(&self) -> Option<SplitNumber<'r>> {
        SplitNumber::detect(self.last_field?, self.unread().first()?)
    }

    /// Consumes the remaining fields, skipping empty ones.
    pub(super) fn take_rest(&mut self) -> impl Iterator<Item = &'r str> + use<'r> {
        std::mem::take(&mut self.fields).map(|field| &**field).filter(|text| !text.is_empty())
    }

    /// Consumes the remaining fields in groups of `N`. The last group is padded with empty strings.
    pub(super) fn take_groups<const N: usize>(&mut self) -> Vec<[&'r str; N]> {
        let fields = std::mem::take(&mut self.fields);
        let group =
            |group: &'r [CsvField<'r>]| std::array::from_fn(|index| group.get(index).map_or("", |field| &**field));
        fields.as_slice().chunks(N).map(group).collect()
    }

    /// Reads the next fields into an object with these field names, omitting empty ones.
    pub(super) fn next_texts(&mut self, names: &[&str]) -> JsonBuilder {
        names.iter().fold(JsonBuilder::default(), |object, name| match self.next_text() {
            Some(text) => object.text(name, text),
            None => object,
        })
    }

    /// Builds a patch that removes the fragments named by the remaining fields.
    pub(super) fn take_removal_patch(&mut self) -> Result<JsonBuilder, String> {
        let patch = self.take_rest().fold(JsonBuilder::default(), |object, name| object.value(name, "null"));
        if patch.is_empty() { Err("the parameter 'fragment' is missing".to_owned()) } else { Ok(patch) }
    }

    /// Returns the warnings for a row that is executed nevertheless.
    pub(super) fn into_warnings(mut self) -> Vec<String> {
        let invalid_time = self
            .invalid_time
            .map(|text| format!("{} is not an ISO 8601 time, so the time of arrival was stored", quoted_excerpt(text)));
        let unread = self.take_rest().next().map(|extra| {
            format!("the template has no parameter for {}; a text with a comma needs quotes", quoted_excerpt(extra))
        });
        let unit = self.ambiguous_unit.map(|_| {
            "'1' was stored as the unit; quote it if that is intended, or use a decimal point, not a comma".to_owned()
        });
        unit.into_iter().chain(invalid_time).chain(unread).collect()
    }

    /// Adds a hint to an error if the time was invalid, because omitting the time shifts all later fields.
    pub(super) fn add_time_hint(&self, error: String) -> String {
        match self.invalid_time {
            Some(text) => format!("{error}; expected a time or an empty field instead of {}", quoted_excerpt(text)),
            None => error,
        }
    }

    /// Returns the task that applies `change` to the device.
    pub(super) fn update_device(&self, change: &JsonBuilder) -> RowTask {
        RowTask::Send(vec![ApiCall::put(self.device.path(), change)])
    }
}
