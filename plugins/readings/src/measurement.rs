//! Builds measurements that the gateway's API accepts, whatever names a payload uses.

use std::borrow::Cow;

use crate::Object;
use crate::body::{Body, Reading, Span, TypedMeasurement, start_json};
use crate::text::push_string;

/// The API allows 1,000 fields, including those that are not fragments.
pub const MAX_SERIES: usize = 990;
/// The maximum number of numbers in one message.
pub const MAX_NUMBERS: usize = 10_000;
/// The default of `plugins.results_per_message`.
pub const MAX_OBJECTS: usize = 1000;
/// Half the default of `plugins.output_bytes`, because [`Budget`] only estimates punctuation and escapes.
pub const MAX_OUTPUT_BYTES: usize = 512 << 10;
/// The API allows 256 characters, and a name may still get a suffix.
pub const MAX_NAME_BYTES: usize = 250;
/// Roughly what JSON adds to the names and the number of a series.
const SERIES_PUNCTUATION_BYTES: usize = 18;

/// Top-level fields that the API interprets or ignores.
pub const RESERVED_FRAGMENTS: [&str; 7] = ["id", "self", "source", "type", "time", "creationTime", "lastUpdated"];
/// The name that a series cannot have.
pub const RESERVED_SERIES: &str = "value";

/// Appends a key to a name, after a `_` unless it is the first. Replaces the characters that Cumulocity refuses in
/// names or that JSON would have to escape, and stops at [`MAX_NAME_BYTES`].
pub fn push_key(key: &str, name: &mut String) {
    if !name.is_empty() && name.len() < MAX_NAME_BYTES {
        name.push('_');
    }
    let key = if key.is_empty() { "_" } else { key };
    if name.len() + key.len() <= MAX_NAME_BYTES && key.bytes().all(is_allowed_ascii) {
        return name.push_str(key);
    }
    for char in key.chars() {
        let is_allowed =
            if char.is_ascii() { is_allowed_ascii(char as u8) } else { !char.is_whitespace() && !char.is_control() };
        let char = if is_allowed { char } else { '_' };
        if name.len() + char.len_utf8() > MAX_NAME_BYTES {
            break;
        }
        name.push(char);
    }
}

/// Returns the name of a value as a user writes it in the settings.
#[must_use]
pub fn selector<'a>(fragment: &'a str, series: &str) -> Cow<'a, str> {
    if fragment == series { fragment.into() } else { [fragment, ".", series].concat().into() }
}

/// Returns the name of the value that [`Measurement::add`] makes of these names.
#[must_use]
pub fn series_name(fragment: &str, series: &str) -> String {
    let fragment_suffix = if RESERVED_FRAGMENTS.contains(&fragment) { "_" } else { "" };
    let series_suffix = if series == RESERVED_SERIES { "_" } else { "" };
    if fragment_suffix.is_empty() && series_suffix.is_empty() {
        return selector(fragment, series).into_owned();
    }
    selector(&[fragment, fragment_suffix].concat(), &[series, series_suffix].concat()).into_owned()
}

fn is_allowed_ascii(byte: u8) -> bool {
    static ALLOWED: [bool; 256] = {
        let mut allowed = [false; 256];
        let mut byte = b'!';
        while byte <= b'~' {
            allowed[byte as usize] =
                !matches!(byte, b'.' | b',' | b'*' | b'[' | b']' | b'(' | b')' | b'@' | b'$' | b'"' | b'\\');
            byte += 1;
        }
        allowed
    };
    ALLOWED[usize::from(byte)]
}

/// Counts what one message has produced.
#[derive(Debug, Default)]
pub struct Budget {
    numbers: usize,
    objects: usize,
    bytes: usize,
}

impl Budget {
    /// Counts a number, whether or not it becomes a series.
    ///
    /// # Errors
    /// Beyond [`MAX_NUMBERS`].
    pub fn count_number(&mut self) -> Result<(), String> {
        self.numbers += 1;
        if self.numbers > MAX_NUMBERS {
            return Err(format!("the payload has more than {MAX_NUMBERS} numbers"));
        }
        Ok(())
    }

    /// Counts an object, with the bytes that are not in its series.
    ///
    /// # Errors
    /// Beyond [`MAX_OBJECTS`] or [`MAX_OUTPUT_BYTES`].
    pub fn count_object(&mut self, bytes: usize) -> Result<(), String> {
        self.objects += 1;
        if self.objects > MAX_OBJECTS {
            return Err(format!("the payload gives more than {MAX_OBJECTS} objects"));
        }
        self.count_bytes(bytes)
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        if self.bytes > MAX_OUTPUT_BYTES {
            return Err(format!("the decoded objects have more than {} KiB", MAX_OUTPUT_BYTES >> 10));
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Series {
    /// Positions in [`Measurement::text`].
    reading: Reading,
    /// The highest suffix that was tried for a duplicate of this series.
    last_suffix: usize,
}

/// The series of one measurement.
#[derive(Debug, Default)]
pub struct Measurement {
    text: String,
    series: Vec<Series>,
    /// Indexes into `series`, sorted by fragment and name.
    order: Vec<u16>,
}

impl Measurement {
    /// Whether there are no series.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    /// Returns the fragment and the name of the first series, if `other` has that series too.
    #[must_use]
    pub fn first_series_in(&self, other: &Self) -> Option<(&str, &str)> {
        let first = self.series.first()?;
        let names = self.names(first);
        other.series.iter().any(|series| other.names(series) == names).then_some(names)
    }

    fn names(&self, series: &Series) -> (&str, &str) {
        (series.reading.fragment.of(&self.text), series.reading.series.of(&self.text))
    }

    /// Adds a series. The names must come from [`push_key`], and `number` must be a finite JSON number.
    ///
    /// # Errors
    /// If a limit is exceeded.
    pub fn add(
        &mut self,
        (fragment, name): (&str, &str),
        number: &str,
        unit: Option<&str>,
        budget: &mut Budget,
    ) -> Result<(), String> {
        if self.series.len() == MAX_SERIES {
            return Err(format!("a measurement would have more than {MAX_SERIES} series"));
        }
        if self.is_empty() {
            self.text.reserve(256);
            self.series.reserve(16);
            self.order.reserve(16);
        }
        let start = self.text.len();
        let fragment = self.push_name(fragment, RESERVED_FRAGMENTS.contains(&fragment));
        let mut name = self.push_name(name, name == RESERVED_SERIES);
        let position = self.make_unique(fragment, &mut name);
        let number = Span::push(number, &mut self.text);
        let unit = unit.map(|unit| Span::push(unit, &mut self.text));
        self.order.insert(position, self.series.len() as u16);
        self.series.push(Series { reading: Reading { fragment, series: name, number, unit }, last_suffix: 1 });
        let punctuation = SERIES_PUNCTUATION_BYTES + unit.map_or(0, |_| r#","unit":"""#.len());
        budget.count_bytes(self.text.len() - start + punctuation)
    }

    fn push_name(&mut self, name: &str, is_reserved: bool) -> Span {
        let mut span = Span::push(name, &mut self.text);
        if is_reserved {
            self.text.push('_');
            span.end += 1;
        }
        span
    }

    /// Gives `name`, which is at the end of the text, a suffix if it is taken. Returns its position in `order`.
    fn make_unique(&mut self, fragment: Span, name: &mut Span) -> usize {
        let first = match self.search(fragment, *name) {
            Ok(position) => usize::from(self.order[position]),
            Err(position) => return position,
        };
        let end = self.text.len();
        loop {
            self.series[first].last_suffix += 1;
            self.text.truncate(end);
            self.text.extend(["_", &self.series[first].last_suffix.to_string()]);
            name.end = self.text.len() as u32;
            if let Err(position) = self.search(fragment, *name) {
                return position;
            }
        }
    }

    fn search(&self, fragment: Span, name: Span) -> Result<usize, usize> {
        let bytes = |span: Span| &self.text.as_bytes()[span.start as usize..span.end as usize];
        let fragment = bytes(fragment);
        let name = bytes(name);
        self.order.binary_search_by(|index| {
            let other = &self.series[usize::from(*index)].reading;
            // Comparing slices would call `memcmp`, although most names differ in their first byte.
            bytes(other.fragment).iter().cmp(fragment).then_with(|| bytes(other.series).iter().cmp(name))
        })
    }

    /// Returns the measurement, with its fragments and series in alphabetical order.
    #[must_use]
    pub fn finish(&self, device: String, kind: &str, time: Option<i64>) -> Object {
        let readings = self.order.iter().map(|index| self.series[usize::from(*index)].reading).collect();
        let measurement = TypedMeasurement { kind: kind.to_owned(), time, text: self.text.clone(), readings };
        Object { api: "measurements", device, body: Body::Typed(measurement) }
    }
}

/// Returns an event of the type `name`.
///
/// # Errors
/// If a limit is exceeded.
pub fn event(device: String, name: &str, time: Option<i64>, text: &str, budget: &mut Budget) -> Result<Object, String> {
    let mut body = start_json(&name[..name.floor_char_boundary(MAX_NAME_BYTES)], time);
    body.push_str(",\"text\":");
    push_string(text, &mut body);
    body.push('}');
    budget.count_object(device.len() + body.len())?;
    Ok(Object { api: "events", device, body: Body::Json(body) })
}
