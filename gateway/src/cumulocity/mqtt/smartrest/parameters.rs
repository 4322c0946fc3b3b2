//! The parameters of a row.

use std::borrow::Cow;
use std::slice::Iter;

use super::Device;
use super::object::{Object, number};
use super::task::{Call, Task};
use crate::base::time;

/// What a row has behind the number of its template, read from left to right.
pub(super) struct Parameters<'r> {
    fields: Iter<'r, Cow<'r, str>>,
    /// Whom the row is about.
    pub(super) device: &'r Device,
    /// When it arrived.
    pub(super) now: &'r str,
    /// What stands where a time should.
    no_time: Option<&'r str>,
    /// A unit that consists of digits.
    numeric_unit: Option<&'r str>,
}

impl<'r> Parameters<'r> {
    pub(super) fn new(fields: &'r [Cow<'r, str>], device: &'r Device, now: &'r str) -> Self {
        Self { fields: fields.iter(), device, now, no_time: None, numeric_unit: None }
    }

    /// The next one; none if it is empty.
    pub(super) fn text(&mut self) -> Option<&'r str> {
        self.fields.next().map(|field| &**field).filter(|text| !text.is_empty())
    }

    pub(super) fn required(&mut self, name: &str) -> Result<&'r str, String> {
        self.text().ok_or_else(|| format!("the parameter '{name}' is missing"))
    }

    pub(super) fn number(&mut self, name: &str) -> Result<Option<String>, String> {
        let number = |text| number(text).ok_or_else(|| format!("{name}: {} is no number", shown(text)));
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

    /// Notes a unit that is probably the fraction of a value with a decimal comma.
    pub(super) fn check_unit(&mut self, unit: Option<&'r str>) -> Option<&'r str> {
        let numeric = unit.filter(|unit| unit.bytes().all(|byte| byte.is_ascii_digit()));
        self.numeric_unit = self.numeric_unit.or(numeric);
        unit
    }

    /// All further ones but empty ones.
    pub(super) fn rest(&mut self) -> impl Iterator<Item = &'r str> + use<'r> {
        std::mem::take(&mut self.fields).map(|field| &**field).filter(|text| !text.is_empty())
    }

    /// All further ones in groups of `N`; what the last one lacks is empty.
    pub(super) fn groups<const N: usize>(&mut self) -> Vec<[&'r str; N]> {
        let fields = std::mem::take(&mut self.fields);
        let group = |group: &'r [Cow<'r, str>]| std::array::from_fn(|at| group.get(at).map_or("", |field| &**field));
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
            .map(|text| format!("{} is no time in ISO 8601, so the time of arrival was stored", shown(text)));
        let unread = self
            .rest()
            .next()
            .map(|more| format!("the template has no parameter for {}; a text with a comma needs quotes", shown(more)));
        let unit = self
            .numeric_unit
            .map(|unit| format!("{} was stored as the unit; a value needs a decimal point, not a comma", shown(unit)));
        unit.into_iter().chain(no_time).chain(unread).collect()
    }

    /// Completes the reason why the row is not carried out: who leaves out the time moves all that comes after it.
    pub(super) fn explain(&self, error: String) -> String {
        match self.no_time {
            Some(text) => format!("{error}; {} stands where the time should, which can be empty", shown(text)),
            None => error,
        }
    }

    /// A change of the device.
    pub(super) fn update(&self, change: &Object) -> Task {
        Task::Send(vec![Call::put(self.device.path(), change)])
    }
}

/// A field as messages quote it.
pub(super) fn shown(text: &str) -> String {
    const MOST_CHARS: usize = 40;
    match text.char_indices().nth(MOST_CHARS) {
        Some((end, _)) => format!("'{}…'", &text[..end]),
        None => format!("'{text}'"),
    }
}
