//! The parameters of a row.

use std::slice::Iter;

use super::Device;
use super::csv::Field;
use super::decimal_comma::{SplitNumber, not_a_number};
use super::excerpt::quoted_excerpt;
use super::object::{Object, number};
use super::task::{Call, Task};
use crate::base::time;

/// What a row has behind the number of its template, read from left to right.
pub(super) struct Parameters<'r> {
    fields: Iter<'r, Field<'r>>,
    /// The field that was read last.
    last: Option<&'r Field<'r>>,
    /// Whom the row is about.
    pub(super) device: &'r Device,
    /// When it arrived.
    pub(super) now: &'r str,
    /// What stands where a time should.
    no_time: Option<&'r str>,
    /// A value with the unit `1`, which may also be a number with a decimal comma.
    ambiguous_unit: Option<SplitNumber<'r>>,
}

impl<'r> Parameters<'r> {
    pub(super) fn new(fields: &'r [Field<'r>], device: &'r Device, now: &'r str) -> Self {
        Self { fields: fields.iter(), last: None, device, now, no_time: None, ambiguous_unit: None }
    }

    /// The next one; none if it is empty.
    pub(super) fn text(&mut self) -> Option<&'r str> {
        self.last = self.fields.next();
        self.last.map(|field| &**field).filter(|text| !text.is_empty())
    }

    /// The fields that have not been read yet.
    pub(super) fn unread(&self) -> &'r [Field<'r>] {
        self.fields.as_slice()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.unread().is_empty()
    }

    pub(super) fn required(&mut self, name: &str) -> Result<&'r str, String> {
        self.text().ok_or_else(|| format!("the parameter '{name}' is missing"))
    }

    pub(super) fn number(&mut self, name: &str) -> Result<Option<String>, String> {
        let number = |text| number(text).ok_or_else(|| not_a_number(name, text));
        self.text().map(number).transpose()
    }

    pub(super) fn required_number(&mut self, name: &str) -> Result<String, String> {
        self.number(name)?.ok_or_else(|| format!("the parameter '{name}' is missing"))
    }

    /// A time; without a usable one, that of arrival, so that nothing is lost.
    pub(super) fn time(&mut self) -> &'r str {
        let Some(text) = self.text() else { return self.now };
        if time::parse_partial(text).is_ok() {
            return text;
        }
        self.no_time = Some(text);
        self.now
    }

    /// As [`Parameters::time`], directly after the number `name`.
    pub(super) fn time_after(&mut self, name: &str) -> Result<&'r str, String> {
        match self.split_number() {
            Some(split) if !split.ends_with_timestamp() => Err(split.error(name)),
            _ => Ok(self.time()),
        }
    }

    /// The unit directly after the number `name`.
    pub(super) fn unit_after(&mut self, name: &str) -> Result<Option<&'r str>, String> {
        match self.split_number() {
            // `1` is the standard unit of counts and ratios.
            Some(split) if split.fraction == "1" => self.ambiguous_unit = Some(split),
            Some(split) => return Err(format!("{}; a numeric unit needs quotes", split.error(name))),
            None => {}
        }
        Ok(self.text())
    }

    /// Refuses a row such as `200,f,s,21,1,C`, in which the real unit has moved to the position of the time.
    pub(super) fn refuse_shifted_unit(&self, name: &str) -> Result<(), String> {
        let is_unit = self.no_time.is_some_and(|text| !text.starts_with(|first: char| first.is_ascii_digit()));
        self.ambiguous_unit.filter(|_| is_unit).map_or(Ok(()), |split| Err(split.error(name)))
    }

    /// Refuses digits after the number `name` that was just read, where the template expects no number.
    pub(super) fn refuse_decimal_comma(&self, name: &str) -> Result<(), String> {
        self.split_number().map_or(Ok(()), |split| Err(split.error(name)))
    }

    fn split_number(&self) -> Option<SplitNumber<'r>> {
        SplitNumber::of(self.last?, self.unread().first()?)
    }

    /// All further ones but empty ones.
    pub(super) fn rest(&mut self) -> impl Iterator<Item = &'r str> + use<'r> {
        std::mem::take(&mut self.fields).map(|field| &**field).filter(|text| !text.is_empty())
    }

    /// All further ones in groups of `N`; what the last one lacks is empty.
    pub(super) fn groups<const N: usize>(&mut self) -> Vec<[&'r str; N]> {
        let fields = std::mem::take(&mut self.fields);
        let group = |group: &'r [Field<'r>]| std::array::from_fn(|at| group.get(at).map_or("", |field| &**field));
        fields.as_slice().chunks(N).map(group).collect()
    }

    /// The next ones as members of these names; empty ones are left out.
    pub(super) fn texts(&mut self, names: &[&str]) -> Object {
        names.iter().fold(Object::default(), |object, name| match self.text() {
            Some(text) => object.text(name, text),
            None => object,
        })
    }

    /// Members with null for all further ones, which removes these fragments.
    pub(super) fn removed(&mut self) -> Result<Object, String> {
        let removed = self.rest().fold(Object::default(), |object, name| object.value(name, "null"));
        if removed.is_empty() { Err("the parameter 'fragment' is missing".to_owned()) } else { Ok(removed) }
    }

    /// What the device should know although the row is carried out.
    pub(super) fn notes(mut self) -> Vec<String> {
        let no_time = self
            .no_time
            .map(|text| format!("{} is no time in ISO 8601, so the time of arrival was stored", quoted_excerpt(text)));
        let unread = self.rest().next().map(|more| {
            format!("the template has no parameter for {}; a text with a comma needs quotes", quoted_excerpt(more))
        });
        let unit = self.ambiguous_unit.map(|_| {
            "'1' was stored as the unit; if it is one, put it in quotes; a value needs a decimal point, not a comma"
                .to_owned()
        });
        unit.into_iter().chain(no_time).chain(unread).collect()
    }

    /// Completes the reason why the row is not carried out: who leaves out the time moves all that comes after it.
    pub(super) fn explain(&self, error: String) -> String {
        match self.no_time {
            Some(text) => format!("{error}; {} stands where the time should, which can be empty", quoted_excerpt(text)),
            None => error,
        }
    }

    /// A change of the device.
    pub(super) fn update(&self, change: &Object) -> Task {
        Task::Send(vec![Call::put(self.device.path(), change)])
    }
}
